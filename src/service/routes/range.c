/*
 * A page is read from one iterator, so it shows one snapshot. It ends after `limit` items, or
 * before the item that would exceed the byte limit. Pages are read by scanner threads, because
 * there may be any number of deleted keys between two items. Most pages need only one step. A page
 * that needs more takes one of the permits for long scans, and the part that is ready is charged
 * to the budget for responses.
 *
 * Long scans take turns. They end early when the client disconnects, when they exceed their time
 * limit, or when the server drains.
 */
#include "service/routes/routes.h"

#include "service/http/exchange.h"
#include "service/http/range_response.h"
#include "service/http/sleep.h"
#include "service/http/stream.h"
#include "service/message/headers.h"
#include "service/scan/range_query.h"
#include "service/scan/scan.h"

static enum varve_status prepare_range(struct exchange *exchange)
{
    static const enum representation forms[] = {REPRESENTATION_JSON, REPRESENTATION_NDJSON};
    const char *const types[] = {representation_types[forms[0]], representation_types[forms[1]]};
    size_t choice = 0;
    bool counts = false;
    enum varve_status status =
        query_get_bool(&exchange->target.query, "count_only", &counts, &exchange->problem);
    if (status == VARVE_OK)
        status = sleep_read_wait(exchange);
    if (status != VARVE_OK)
        return status;
    if (routing_is_of_move(&exchange->work.routing)) {
        exchange->range_form = RANGE_PAGE;
        return VARVE_OK;
    }

    status = exchange_choose_type(exchange, types, counts ? 1 : 2, &choice);
    if (counts)
        exchange->range_form = RANGE_COUNT;
    else
        exchange->range_form = forms[choice] == REPRESENTATION_NDJSON ? RANGE_STREAM : RANGE_PAGE;
    return status;
}

/* Pages of one group from before and after a move would leave out the keys that have moved. So the
 * cursor of a request with `group` holds only for as long as that group keeps its slots. */
static enum varve_status check_epoch(struct exchange *exchange, struct range_query *range)
{
    const struct routing *routing = &exchange->work.routing;
    const uint64_t of_cursor = range->epoch;
    range->epoch = routing->group.data != NULL ? routing->placement->metadata->epoch : 0;
    if (of_cursor == 0 || range->epoch == 0 || of_cursor == range->epoch)
        return VARVE_OK;
    return problem_set(&exchange->problem, PROBLEM_HISTORY_CHANGED,
                       "the group's slots have moved since this cursor; begin again, or leave out "
                       "\"group\"");
}

/* Creates the exchange's scan. On failure the problem is set. */
static enum varve_status begin_scan(struct exchange *exchange)
{
    enum varve_status status = exchange_new_scan(exchange);
    if (status != VARVE_OK)
        return status;
    struct range_query *range = &exchange->scan->range;
    status =
        range_query_parse(range, &exchange->target.query, exchange->range_form, &exchange->problem);

    /* The iterator would check rights and slots too, but HEAD may end without one. */
    if (status == VARVE_OK)
        status = exchange_admit(exchange, range->start, &range->end);
    if (status == VARVE_OK)
        status = check_epoch(exchange, range);
    if (status != VARVE_OK)
        return status;
    status = routing_check_range(&exchange->work.routing, range->start, range->end, false);
    if (status != VARVE_OK)
        return exchange_set_status(exchange, status);

    return range->is_empty ? VARVE_OK : sleep_watch(exchange, range->start, &range->end);
}

static enum varve_status run_count(struct exchange *exchange)
{
    return scan_count(exchange->scan);
}

/* A page that needs another step becomes a long scan. If it has to wait in a queue for that, it
 * gives up its iterator, and begins again afterwards. */
static enum varve_status run_page(struct exchange *exchange)
{
    struct buf *body = &exchange->response.body;
    const enum varve_status status = routing_is_of_move(&exchange->work.routing)
                                         ? scan_move_page(exchange->scan, body)
                                         : scan_page(exchange->scan, body);
    if (status == VARVE_PAUSED && (work_reserve(&exchange->work, RESOURCE_SCANS, 1) != VARVE_OK ||
                                   exchange_reserve_response(exchange, body->size) != VARVE_OK))
        scan_close(exchange->scan);
    return status;
}

static enum exchange_outcome handle_range(struct exchange *exchange)
{
    /* Pages and counts begin again if they meet a key that is due to expire. The others cannot. */
    const bool needs_time =
        exchange->range_form == RANGE_STREAM || routing_is_of_move(&exchange->work.routing);
    enum varve_status status = needs_time ? barrier_require_time(exchange->db, &exchange->work)
                                          : barrier_check(exchange->db, &exchange->work);
    if (status == VARVE_PAUSED)
        return exchange_ask_scheduler(exchange, status);
    if (status != VARVE_OK)
        return exchange_fail(exchange, status);

    status = begin_scan(exchange);
    if (status != VARVE_OK)
        return exchange_refuse_or_proxy(exchange, status);
    if (exchange->range_form == RANGE_PAGE)
        return exchange_scan(exchange, run_page, range_respond);
    if (exchange->method == METHOD_HEAD)
        return range_respond_head(exchange);

    const bool counts = exchange->range_form == RANGE_COUNT;
    status = work_reserve(&exchange->work, counts ? RESOURCE_SCANS : RESOURCE_STREAMS, 1);
    if (status != VARVE_OK)
        return exchange_ask_scheduler(exchange, status);
    return counts ? exchange_scan(exchange, run_count, range_respond) : stream_begin(exchange);
}

const struct route range_route = {
    .meter = METER_RANGE,
    .scopes = TOKEN_READ,
    .needs_store = true,
    .may_be_stale = true,
    .prepare = prepare_range,
    .handle = handle_range,
    .combine = COMBINE_MERGE_RANGES,
};
