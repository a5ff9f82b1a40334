/* A position is written as REVISION, or as HISTORY.REVISION with sixteen hexadecimal digits. */
#include "service/feed/feed_query.h"

#include "service/config/limits.h"
#include "json/digits.h"

static enum varve_status parse_position(struct varve_slice text, const char *name,
                                        struct feed_position *ret_position,
                                        struct problem *ret_problem)
{
    struct feed_position position = {.is_given = true};
    bool is_valid = true;
    if (text.size > HEX_DIGITS_ALL && text.data[HEX_DIGITS_ALL] == '.') {
        for (size_t i = 0; i < HEX_DIGITS_ALL; i++) {
            const int digit = hex_digit_value(text.data[i]);
            is_valid = is_valid && digit >= 0;
            position.history = position.history << 4 | (uint64_t)(digit & 0xf);
        }
        position.has_history = true;
        text = slice_skip(text, HEX_DIGITS_ALL + 1);
    }
    if (!is_valid || !decimal_parse(text, &position.revision))
        return problem_set(ret_problem, PROBLEM_INVALID_PARAMETER,
                           "%s must be a position such as 9f3c2a51d0b7e846.1200, or a revision",
                           name);
    *ret_position = position;
    return VARVE_OK;
}

/* Returns what is wrong with the combination of parameters, or NULL. */
static const char *find_conflict(const struct feed_query *feed, const struct query *query)
{
    if (feed->initial && query_find(query, "since") != NULL)
        return "\"initial\" and \"since\" cannot be combined";
    if (feed->form != FEED_POLL)
        return query_find(query, "limit") != NULL ? "\"limit\" is only for long polls (\"wait\")"
                                                  : NULL;
    if (feed->initial || query_find(query, "heartbeat") != NULL)
        return "\"initial\" and \"heartbeat\" are only for streams, not with \"wait\"";
    return NULL;
}

enum varve_status feed_query_parse(struct feed_query *ret_feed, struct query *query,
                                   const struct fields *fields, enum feed_form form,
                                   struct problem *ret_problem)
{
    const struct query_param *since = query_find(query, "since");
    const struct header *event = fields_find(fields, FIELD_LAST_EVENT_ID);
    ret_feed->form = form;
    ret_feed->heartbeat_s = LIMIT_HEARTBEAT_S_DEFAULT;
    ret_feed->limit = LIMIT_RANGE_ITEMS_MAX;

    enum varve_status status =
        range_query_parse_followed(&ret_feed->range, query, &ret_feed->one_key, ret_problem);
    if (ret_feed->range.encoding == VALUE_JSON && form != FEED_POLL)
        ret_feed->range.encoding = VALUE_JSON_LINE;
    if (status == VARVE_OK)
        status = query_get_bool(query, "initial", &ret_feed->initial, ret_problem);
    if (status == VARVE_OK)
        status = query_get_uint(query, "heartbeat", 1, LIMIT_HEARTBEAT_S_MAX,
                                &ret_feed->heartbeat_s, ret_problem);
    if (status == VARVE_OK)
        status =
            query_get_uint(query, "limit", 1, LIMIT_RANGE_ITEMS_MAX, &ret_feed->limit, ret_problem);
    if (status == VARVE_OK && since != NULL)
        status = parse_position(since->value, "\"since\"", &ret_feed->since, ret_problem);
    if (status == VARVE_OK && form == FEED_EVENTS && event != NULL && event->value.size > 0)
        status = parse_position(slice_trim(event->value), "Last-Event-ID", &ret_feed->since,
                                ret_problem);
    const char *conflict = status == VARVE_OK ? find_conflict(ret_feed, query) : NULL;
    return conflict != NULL ? problem_set(ret_problem, PROBLEM_INVALID_PARAMETER, "%s", conflict)
                            : status;
}
