/*
 * GET /changes. A subscriber that keeps up is served on the event loop, from the store's memory.
 * One that is behind, or meets a large commit, gets steps on a scanner, and comes back to the loop
 * after each. With nothing to send it sleeps. Only the loop decides how a response continues.
 *
 * A stream has one chunk, which is filled when the last one has been sent. So nothing is done or
 * queued for a client that does not read. A long poll is charged to the budget for responses.
 */
#include "service/routes/routes.h"

#include <stdlib.h>

#include "base/minmax.h"
#include "service/feed/subscriber.h"
#include "service/http/sleep.h"
#include "service/http/stream.h"
#include "service/message/headers.h"

/* A stream leaves the line after this time, and joins it again. Meanwhile it sends its heartbeat,
 * and learns of a drain. */
#define STREAM_IN_LINE_MS 1000u
/* Heartbeats are sent at multiples of this time, so that idle subscribers wake the loop together.
 */
#define HEARTBEAT_STEP_MS 250u

static const char *const form_types[] = {
    [FEED_NDJSON] = "application/x-ndjson",
    [FEED_EVENTS] = "text/event-stream",
    [FEED_POLL] = "application/json",
};

struct following {
    struct feed_subscriber subscriber;
    uint64_t heartbeat_ms;  /* when a stream that has sent nothing else sends "progress" */
    uint64_t counted_lines; /* those of the subscriber that are in the metrics */
};

static struct feed_subscriber *subscriber_of(struct exchange *exchange)
{
    return &((struct following *)exchange->state)->subscriber;
}

static void following_free(void *state)
{
    struct following *following = state;
    subscriber_deinit(&following->subscriber);
    free(following);
}

static void count_lines(struct exchange *exchange)
{
    struct following *following = exchange->state;
    meter_add(&exchange->loop->meter.changes_sent,
              following->subscriber.lines - following->counted_lines);
    following->counted_lines = following->subscriber.lines;
}

/* Sends the problem for a failure of the store. */
static enum exchange_outcome fail(struct exchange *exchange, enum varve_status status)
{
    struct problem *problem = &exchange->problem;
    const enum exchange_outcome outcome = exchange_fail(exchange, status);
    if (status == VARVE_HISTORY_CHANGED && exchange->work.routing.placement != NULL)
        (void)problem_set(problem, PROBLEM_HISTORY_CHANGED,
                          "slots have moved since this position, or the group was restored; begin "
                          "again with initial=true");
    if (status == VARVE_HISTORY_GONE || status == VARVE_HISTORY_CHANGED) {
        struct varve_history history;
        varve_history_read(exchange->db, &history);
        problem->history = history.id;
        problem->oldest_revision = history.oldest_revision;
    }
    return outcome;
}

/* Streams */

static enum varve_status fill_chunk(struct exchange *exchange, enum work_place place)
{
    work_begin(&exchange->work, place);
    return subscriber_fill(subscriber_of(exchange), stream_chunk(exchange));
}

/* Here and in run_collect a pause becomes VARVE_OK, so that the loop gets each step's result. */
static enum varve_status run_fill_chunk(struct exchange *exchange)
{
    enum varve_status status = fill_chunk(exchange, WORK_ON_WORKER);
    return status == VARVE_PAUSED ? VARVE_OK : status;
}

static void delay_heartbeat(struct exchange *exchange)
{
    struct following *following = exchange->state;
    const uint64_t at_ms = exchange->loop->now_ms + 1000 * following->subscriber.query.heartbeat_s;
    following->heartbeat_ms = at_ms - at_ms % HEARTBEAT_STEP_MS + HEARTBEAT_STEP_MS;
}

static enum exchange_outcome end_stream(struct exchange *exchange, enum problem_code code)
{
    struct feed_subscriber *subscriber = subscriber_of(exchange);
    if (code == PROBLEM_HISTORY_GONE)
        meter_add(&exchange->loop->meter.subscribers_lost, 1);
    exchange->stream.ended = true;
    if (subscriber->in_line ||
        subscriber_end_stream(subscriber, code, stream_chunk(exchange)) != VARVE_OK)
        return EXCHANGE_DROPS;
    return EXCHANGE_DONE;
}

static exchange_then_fn produce;

/* However the wait in a queue has ended, the stream tries again. */
static enum exchange_outcome produce_after_line(struct exchange *exchange, enum varve_status status)
{
    return produce(exchange, VARVE_OK);
}

/* Makes the stream's next chunk. `status` is that of a scanner's step, or else VARVE_OK. */
static enum exchange_outcome produce(struct exchange *exchange, enum varve_status status)
{
    struct following *following = exchange->state;
    struct feed_subscriber *subscriber = &following->subscriber;
    struct buf *chunk = stream_chunk(exchange);
    const uint64_t now_ms = exchange->loop->now_ms;
    enum problem_code code;

    const bool is_ended = sleep_is_ended(exchange, &code);
    if (!is_ended && work_is_cancelled(&exchange->work))
        return EXCHANGE_DROPS;

    /* A stream that has to end still completes its line, so that the last line can follow. */
    if (status == VARVE_OK && chunk->size == 0 && (!is_ended || subscriber->in_line))
        status = fill_chunk(exchange, WORK_ON_LOOP);
    count_lines(exchange);
    if (subscriber->scan == NULL) { /* the initial keys are sent, so their permit is free */
        exchange_end_scan(exchange);
        work_release(&exchange->work, RESOURCE_STREAMS);
    }
    if (status_failed(status) || (is_ended && !subscriber->in_line))
        return end_stream(exchange, is_ended ? code : problem_code_of(status));

    /* A silent stream shows its position now and then, so that nobody takes it for dead. */
    if (chunk->size == 0 && now_ms >= following->heartbeat_ms &&
        subscriber_is_at_position(subscriber) && subscriber_progress(subscriber, chunk) != VARVE_OK)
        return EXCHANGE_DROPS;
    if (chunk->size > 0) {
        delay_heartbeat(exchange);
        return EXCHANGE_DONE;
    }

    /* There is more, but the loop cannot get it. */
    if (status != VARVE_END && status != VARVE_BUSY)
        return exchange_scan(exchange, run_fill_chunk, produce);

    /* It waits for the memory to read a large commit, or for the next commit. */
    buf_deinit(chunk);
    if (status == VARVE_BUSY)
        return exchange_enqueue(exchange, now_ms + STREAM_IN_LINE_MS, produce_after_line);
    return sleep_until(exchange, following->heartbeat_ms, produce);
}

/* `waited` is the status of a wait in a queue, or else VARVE_OK. */
static enum exchange_outcome begin_stream(struct exchange *exchange, enum varve_status waited)
{
    struct feed_subscriber *subscriber = subscriber_of(exchange);
    if (waited != VARVE_OK)
        return fail(exchange, waited);

    /* While it sends the initial keys, it is a stream like that of a range. */
    exchange->range_form = RANGE_STREAM;
    if (subscriber_needs_scan(subscriber)) {
        if (work_reserve(&exchange->work, RESOURCE_STREAMS, 1) != VARVE_OK)
            return exchange_enqueue(exchange, 0, begin_stream);
        if (exchange_new_scan(exchange) != VARVE_OK)
            return exchange_refuse(exchange);
    }

    enum varve_status status = subscriber_begin(subscriber, exchange->scan, stream_chunk(exchange));
    if (status != VARVE_OK)
        return fail(exchange, status);
    delay_heartbeat(exchange);
    return stream_follow(exchange, form_types[subscriber->query.form], produce);
}

/* Long polls */

/* Adds changes to the response until the budget of work is spent. VARVE_BUSY: it has to wait in a
 * queue, for the memory of its response or of a large commit. */
static enum varve_status collect(struct exchange *exchange, enum work_place place)
{
    struct buf *body = &exchange->response.body;
    enum varve_status status = VARVE_OK;
    work_begin(&exchange->work, place);
    while (status == VARVE_OK) {
        if (exchange_reserve_response(exchange, body->size) != VARVE_OK)
            return VARVE_BUSY;
        status = subscriber_fill(subscriber_of(exchange), body);
    }
    return status;
}

static enum varve_status run_collect(struct exchange *exchange)
{
    enum varve_status status = collect(exchange, WORK_ON_WORKER);
    return status == VARVE_PAUSED ? VARVE_OK : status;
}

static enum exchange_outcome respond_poll(struct exchange *exchange)
{
    enum varve_status status =
        subscriber_end_poll(subscriber_of(exchange), &exchange->response.body);
    const char *type = routing_is_of_move(&exchange->work.routing)
                           ? representation_types[REPRESENTATION_RAW]
                           : form_types[FEED_POLL];
    count_lines(exchange);
    return status == VARVE_OK ? exchange_respond(exchange, HTTP_OK, type) : fail(exchange, status);
}

/* Continues a long poll. `status` is that of a scanner's step or of a wait in a queue, or else
 * VARVE_OK. Whole commits that came before a failure are sent; the next poll meets the failure
 * again. */
static enum exchange_outcome poll_on(struct exchange *exchange, enum varve_status status)
{
    const struct feed_subscriber *subscriber = subscriber_of(exchange);
    const bool was_on_scanner = exchange->work.place == WORK_ON_WORKER;
    enum problem_code code;

    /* A drain only shortens the wait. The poll then responds with what it has. */
    const bool is_ended = sleep_is_ended(exchange, &code);
    if (is_ended && code != PROBLEM_DRAINING)
        return sleep_refuse(exchange, code);
    if (work_is_cancelled(&exchange->work))
        return EXCHANGE_DROPS;

    if (status == VARVE_OK)
        status = collect(exchange, WORK_ON_LOOP);

    /* A response must not end inside a commit. During a drain the poll gets one step on a scanner,
     * and further ones only to reach the end of a commit. */
    const bool can_respond = subscriber_is_at_position(subscriber);
    if (status == VARVE_PAUSED && !(is_ended && was_on_scanner && can_respond))
        return exchange_scan(exchange, run_collect, poll_on);

    if (can_respond && subscriber->lines > 0)
        return respond_poll(exchange);
    if (status_failed(status) || (status == VARVE_BUSY && exchange->work.has_given_up))
        return fail(exchange, status);
    if (status == VARVE_BUSY)
        return exchange_enqueue(exchange, 0, poll_on);
    if (is_ended || sleep_is_over(exchange))
        return respond_poll(exchange);

    /* It has no changes yet. */
    if (sleep_admit(exchange) != VARVE_OK)
        return exchange_refuse(exchange);
    return sleep_until(exchange, exchange->sleeper.until_ms, poll_on);
}

/* The request */

static enum varve_status prepare_changes(struct exchange *exchange)
{
    struct query *query = &exchange->target.query;
    const bool is_of_move = routing_is_of_move(&exchange->work.routing);
    const enum feed_form first =
        is_of_move || query_find(query, "wait") != NULL ? FEED_POLL : FEED_NDJSON;
    size_t choice = 0;
    struct following *following = exchange_new_state(exchange, sizeof *following, following_free);
    if (following == NULL)
        return VARVE_NO_MEMORY;
    exchange->response.is_live = true;
    struct feed_query *feed = &following->subscriber.query;
    following->subscriber.reader =
        (struct transaction){.db = exchange->db, .work = &exchange->work};

    enum varve_status status = VARVE_OK;
    if (!is_of_move)
        status =
            exchange_choose_type(exchange, &form_types[first], first == FEED_POLL ? 1 : 2, &choice);
    if (status == VARVE_OK)
        status = sleep_read_wait(exchange);
    if (status == VARVE_OK)
        status = feed_query_parse(feed, query, &exchange->fields, (enum feed_form)(first + choice),
                                  &exchange->problem);
    if (status == VARVE_OK)
        status =
            exchange_admit(exchange, feed->range.start, feed->one_key ? NULL : &feed->range.end);
    return status;
}

/* The store calls this on the thread that has the request. */
static bool may_hold_commit(void *context, size_t bytes)
{
    struct work *work = &((struct exchange *)context)->work;
    quota_reduce(work->quotas, RESOURCE_FEED, &work->held[RESOURCE_FEED], bytes);
    return work_reserve(work, RESOURCE_FEED, bytes) == VARVE_OK;
}

static enum varve_status open_subscriber(struct exchange *exchange)
{
    return subscriber_open(subscriber_of(exchange), sleep_wake, may_hold_commit, exchange);
}

static enum exchange_outcome begin(struct exchange *exchange, enum varve_status status)
{
    struct feed_subscriber *subscriber = subscriber_of(exchange);
    work_begin(&exchange->work, WORK_ON_LOOP);
    if (status == VARVE_OK && subscriber->query.form != FEED_POLL)
        return begin_stream(exchange, VARVE_OK);
    if (status == VARVE_OK)
        status = subscriber_begin(subscriber, NULL, &exchange->response.body);
    return status == VARVE_OK ? poll_on(exchange, VARVE_OK) : fail(exchange, status);
}

static enum exchange_outcome handle_changes(struct exchange *exchange)
{
    const enum feed_form form = subscriber_of(exchange)->query.form;
    if (exchange->method == METHOD_HEAD) {
        exchange->response.is_length_only = true;
        exchange->response.length = RESPONSE_LENGTH_UNKNOWN;
        return exchange_respond(exchange, HTTP_OK, form_types[form]);
    }
    if (form != FEED_POLL && sleep_admit(exchange) != VARVE_OK)
        return exchange_refuse(exchange);
    return exchange_execute(exchange, open_subscriber, begin);
}

static const char *const changes_params[] = {
    "key",   "key64",   "prefix",    "prefix64", "start",     "start64", "end",   "end64",
    "since", "initial", "keys_only", "encoding", "heartbeat", "wait",    "limit", NULL,
};
const struct route changes_route = {
    .meter = METER_CHANGES,
    .scopes = TOKEN_READ | TOKEN_BACKUP,
    .needs_store = true,
    .needs_barrier = true,
    .params = changes_params,
    .prepare = prepare_changes,
    .handle = handle_changes,
};
