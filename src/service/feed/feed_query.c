/* A position is written as REVISION, or as HISTORY.REVISION with sixteen hexadecimal digits. */
#include "service/feed/feed_query.h"

#include "base/text/hex.h"
#include "service/config/limits.h"

/* Parses a position in the feed: REVISION, or HISTORY.REVISION, where HISTORY is the store's id in
 * hexadecimal. `name` says in the problem where the text has come from. */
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
    if (feed->physical && (feed->form != FEED_NDJSON || feed->initial || feed->one_key))
        return "\"physical\" is only for NDJSON streams, without \"initial\" or \"key\"";
    if (feed->form != FEED_POLL && query_find(query, "limit") != NULL)
        return "\"limit\" is only for long polls (\"wait\")";
    if (feed->form == FEED_POLL && (feed->initial || query_find(query, "heartbeat") != NULL))
        return "\"initial\" and \"heartbeat\" are only for streams, not with \"wait\"";
    return NULL;
}

enum varve_status feed_query_parse(struct feed_query *ret_feed, struct query *query,
                                   const struct fields *fields, enum feed_form form,
                                   struct problem *ret_problem)
{
    const struct query_param *since = query_find(query, "since");
    const struct header *last_event = fields_find(fields, FIELD_LAST_EVENT_ID);
    ret_feed->form = form;
    ret_feed->heartbeat_s = LIMIT_HEARTBEAT_S_DEFAULT;
    ret_feed->limit = LIMIT_RANGE_ITEMS_MAX;

    RETURN_UNLESS_OK(
        range_query_parse_followed(&ret_feed->range, query, &ret_feed->one_key, ret_problem));
    if (ret_feed->range.encoding == VALUE_JSON && form != FEED_POLL) /* one change is one line */
        ret_feed->range.encoding = VALUE_JSON_LINE;
    RETURN_UNLESS_OK(query_get_bool(query, "initial", &ret_feed->initial, ret_problem));
    RETURN_UNLESS_OK(query_get_bool(query, "physical", &ret_feed->physical, ret_problem));
    RETURN_UNLESS_OK(query_get_uint(query, "heartbeat", 1, LIMIT_HEARTBEAT_S_MAX,
                                    &ret_feed->heartbeat_s, ret_problem));
    RETURN_UNLESS_OK(
        query_get_uint(query, "limit", 1, LIMIT_RANGE_ITEMS_MAX, &ret_feed->limit, ret_problem));
    if (since != NULL)
        RETURN_UNLESS_OK(parse_position(since->value, "\"since\"", &ret_feed->since, ret_problem));

    /* A browser reconnects with the same URL, so its Last-Event-ID overrides "since". */
    if (form == FEED_EVENTS && last_event != NULL && last_event->value.size > 0)
        RETURN_UNLESS_OK(parse_position(slice_trim(last_event->value), "Last-Event-ID",
                                        &ret_feed->since, ret_problem));

    const char *conflict = find_conflict(ret_feed, query);
    if (conflict != NULL)
        return problem_set(ret_problem, PROBLEM_INVALID_PARAMETER, "%s", conflict);
    return VARVE_OK;
}
