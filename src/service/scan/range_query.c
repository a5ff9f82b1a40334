/*
 * A prefix, `after` and a cursor each narrow the bounds, so a scan only needs a start, an end and a
 * direction. The successor of a key, or of all keys with a prefix, is chosen such that it never
 * exceeds the maximum key length.
 */
#include "service/scan/range_query.h"

#include <string.h>

#include <varve/options.h>

#include "base/coding.h"
#include "base/crc32c.h"
#include "base/hash.h"
#include "base/key_bounds.h"
#include "base/slice.h"
#include "service/config/limits.h"
#include "json/base64.h"

static const char *const known_params[] = {
    "start",        "start64",   "end",         "end64",     "after",    "after64", "prefix",
    "prefix64",     "limit",     "reverse",     "keys_only", "encoding", "cursor",  "count_only",
    "skip_damaged", "delimiter", "consistency", "wait",      NULL,
};

/* Which parameters the request itself has. A cursor must agree with those. */
struct bounds_given {
    bool start, end, reverse;
};

void range_query_deinit(struct range_query *range)
{
    buf_deinit(&range->bound);
    buf_deinit(&range->after);
    buf_deinit(&range->cursor_bytes);
    *range = (struct range_query){0};
}

/* Sets `ret` to the smallest key that is greater than all keys with this prefix. `ret` is empty if
 * there is no such key. */
static enum varve_status prefix_successor(struct varve_slice prefix, struct buf *ret)
{
    RETURN_UNLESS_OK(buf_assign(ret, prefix));
    ret->size = slice_prefix_end(buf_slice(ret), ret->data).size;
    return VARVE_OK;
}

/* Sets `ret` to the smallest key that is greater than `key`, or clears it if there is none. */
static enum varve_status key_successor(struct varve_slice key, struct buf *ret)
{
    buf_clear(ret);
    RETURN_UNLESS_OK(buf_reserve(ret, key.size + 1));
    ret->size = bounds_key_successor(key, ret->data).size;
    return VARVE_OK;
}

/* Sets `ret` to the greatest key that is less than `key`, or clears it if there is none. */
static enum varve_status key_predecessor(struct varve_slice key, struct buf *ret)
{
    const uint8_t last = key.data[key.size - 1];
    RETURN_UNLESS_OK(buf_assign(ret, varve_slice_of(key.data, key.size - 1)));
    if (last == 0) /* no key lies between "a" and "a\0" */
        return VARVE_OK;

    /* Decrement the last byte, and fill up to the longest key: "b" becomes "a\xff\xff...". */
    const size_t padding = VARVE_KEY_BYTES_MAX - key.size;
    RETURN_UNLESS_OK(buf_reserve(ret, padding + 1));
    ret->data[ret->size++] = (uint8_t)(last - 1);
    memset(ret->data + ret->size, 0xff, padding);
    ret->size += padding;
    return VARVE_OK;
}

/* Narrows the range to the keys behind `key` in the direction of the scan. With `is_prefix`, those
 * are the keys behind all that begin with it. The new bound may point into `key` or `storage`. */
static enum varve_status continue_behind(struct range_query *range, struct varve_slice key,
                                         bool is_prefix, struct buf *storage)
{
    if (range->reverse) {
        /* The end is exclusive, and no key with a prefix is below that prefix. */
        range->end = bounds_narrower_end(range->end, key);
    } else {
        RETURN_UNLESS_OK(is_prefix ? prefix_successor(key, storage) : key_successor(key, storage));
        range->start = bounds_narrower_start(range->start, buf_slice(storage));
        range->is_empty |= storage->size == 0; /* no key can follow */
    }
    range->is_empty |= bounds_are_empty(range->start, range->end);
    return VARVE_OK;
}

/* Applies the parameter "after". The direction and the delimiter must be known by now. */
static enum varve_status parse_after(struct range_query *range, struct query *query,
                                     struct bounds_given *given, struct problem *ret_problem)
{
    struct varve_slice after = {0};
    bool *bound_given = range->reverse ? &given->end : &given->start;
    RETURN_UNLESS_OK(query_get_bound(query, "after", "after64", &after, bound_given, ret_problem));
    if (after.size == 0)
        return VARVE_OK;

    /* Taken as a key, a cursor would lead to the same page again and again. Its checksum tells it
     * from any ordinary key, and after64 accepts all keys. */
    struct cursor cursor;
    if (query_find(query, "after") != NULL &&
        cursor_decode(after, &range->cursor_bytes, &cursor) == VARVE_OK)
        return problem_set(ret_problem, PROBLEM_INVALID_PARAMETER,
                           "\"after\" takes a key, but this is a cursor; send it as \"cursor\"");

    const bool names_folder = range_query_common_prefix(range, after).size == after.size;
    const enum varve_status status = continue_behind(range, after, names_folder, &range->after);
    if (status != VARVE_OK)
        return problem_set_status(ret_problem, status);
    return VARVE_OK;
}

/* Reads the parameter "delimiter", with which a page lists common prefixes as in S3. */
static enum varve_status parse_delimiter(struct range_query *range, const struct query *query,
                                         enum range_form form, struct bounds_given *given,
                                         struct problem *ret_problem)
{
    const struct query_param *delimiter = query_find(query, "delimiter");
    if (delimiter == NULL)
        return VARVE_OK;
    if (form != RANGE_PAGE)
        return problem_set(ret_problem, PROBLEM_INVALID_PARAMETER,
                           "\"delimiter\" is only for paginated scans, not for streams or counts");
    if (delimiter->value.size == 0)
        return problem_set(ret_problem, PROBLEM_INVALID_PARAMETER, "\"delimiter\" is empty");
    range->delimiter = delimiter->value;

    /* Treat both bounds as given, so that a cursor is checked against them. With a delimiter, the
     * client must repeat the bounds with every cursor, because a cursor does not contain the
     * prefix. */
    given->start = given->end = true;
    return VARVE_OK;
}

/* Sets the range's bounds to the keys that satisfy all of "start", "end" and "prefix". */
static enum varve_status parse_bounds(struct range_query *range, struct query *query,
                                      struct bounds_given *given, struct problem *ret_problem)
{
    struct varve_slice prefix = {0};
    bool prefix_given = false;
    RETURN_UNLESS_OK(
        query_get_bound(query, "start", "start64", &range->start, &given->start, ret_problem));
    RETURN_UNLESS_OK(query_get_bound(query, "end", "end64", &range->end, &given->end, ret_problem));
    RETURN_UNLESS_OK(
        query_get_bound(query, "prefix", "prefix64", &prefix, &prefix_given, ret_problem));

    if (range->end.size > 0 && varve_slice_compare(range->start, range->end) > 0)
        return problem_set(ret_problem, PROBLEM_INVALID_PARAMETER,
                           "\"start\" is greater than \"end\"");

    if (prefix_given) {
        const enum varve_status status = prefix_successor(prefix, &range->bound);
        if (status != VARVE_OK)
            return problem_set_status(ret_problem, status);
        range->start = bounds_narrower_start(range->start, prefix);
        range->end = bounds_narrower_end(range->end, buf_slice(&range->bound));
        range->prefix_bytes = prefix.size;
        given->start = given->end = true;
    }

    /* If the bounds miss the prefix, put the empty range at the prefix. Its bounds are then in
     * order, and rights and slots are checked for the keys that the client has asked about. */
    range->is_empty = bounds_are_empty(range->start, range->end);
    if (range->is_empty && prefix.size > 0)
        range->start = range->end = prefix;
    return VARVE_OK;
}

/* Returns whether the cursor comes from a scan with the request's direction, bounds and use of a
 * delimiter. A direction or bound that the request leaves out is not compared. */
static bool cursor_matches_request(const struct cursor *cursor, const struct range_query *range,
                                   const struct bounds_given *given)
{
    if (given->reverse && range->reverse != cursor->reverse)
        return false;
    if (cursor->has_delimiter != (range->delimiter.size > 0))
        return false;

    /* A cursor has neither the prefix nor the delimiter, which decide what a folder is. So check
     * that this request would list the cursor's last item as the same folder, or as the same key.
     */
    const size_t folder_bytes = range_query_common_prefix(range, cursor->last_key).size;
    if (folder_bytes != (cursor->is_prefix ? cursor->last_key.size : 0))
        return false;

    /* A cursor has the bound that the scan moves towards, and only a hash of the one behind it. */
    if (cursor->reverse)
        return (!given->start || varve_slice_compare(range->start, cursor->ahead) == 0) &&
               (!given->end || cursor_bound_hash(range->end) == cursor->behind_hash);
    return (!given->end || varve_slice_compare(range->end, cursor->ahead) == 0) &&
           (!given->start || cursor_bound_hash(range->start) == cursor->behind_hash);
}

/* Decodes the cursor `text`, checks it against the request, and makes the range continue there. */
static enum varve_status apply_cursor(struct range_query *range, struct varve_slice text,
                                      const struct bounds_given *given, struct problem *ret_problem)
{
    struct cursor cursor = {0};
    enum varve_status status = cursor_decode(text, &range->cursor_bytes, &cursor);
    if (status == VARVE_INVALID)
        return problem_set(ret_problem, PROBLEM_INVALID_CURSOR, "the cursor is malformed");
    if (status != VARVE_OK)
        return problem_set_status(ret_problem, status);
    if (!cursor_matches_request(&cursor, range, given))
        return problem_set(ret_problem, PROBLEM_INVALID_CURSOR,
                           "the cursor is from a scan with different bounds, direction, or "
                           "delimiter; send it with all the parameters of the first request");

    range->reverse = cursor.reverse;
    range->behind_hash = cursor.behind_hash;
    range->epoch = cursor.epoch;
    if (cursor.reverse)
        range->start = cursor.ahead;
    else
        range->end = cursor.ahead;

    /* The bound at which the scan begins only moves inwards, so it holds even for a forged cursor.
     * Going forward, the end no longer points into `bound`, so that can be reused. */
    status = continue_behind(range, cursor.last_key, cursor.is_prefix, &range->bound);
    if (status != VARVE_OK)
        return problem_set_status(ret_problem, status);
    return VARVE_OK;
}

/* Reads the parameter "limit". A page has a default and a maximum, a stream has neither, and a
 * count always covers the whole range. */
static enum varve_status parse_limit(struct range_query *range, const struct query *query,
                                     enum range_form form, struct problem *ret_problem)
{
    if (form == RANGE_PAGE) {
        range->limit = LIMIT_RANGE_ITEMS_DEFAULT;
        return query_get_uint(query, "limit", 1, LIMIT_RANGE_ITEMS_MAX, &range->limit, ret_problem);
    }
    range->limit = UINT64_MAX;
    if (form == RANGE_STREAM)
        return query_get_uint(query, "limit", 1, UINT64_MAX, &range->limit, ret_problem);
    if (query_find(query, "limit") != NULL || query_find(query, "cursor") != NULL)
        return problem_set(ret_problem, PROBLEM_INVALID_PARAMETER,
                           "\"count_only\" cannot be combined with \"limit\" or \"cursor\"");
    return VARVE_OK;
}

enum varve_status range_query_parse(struct range_query *ret_range, struct query *query,
                                    enum range_form form, struct problem *ret_problem)
{
    struct bounds_given given = {.reverse = query_find(query, "reverse") != NULL};
    const struct query_param *cursor = query_find(query, "cursor");

    RETURN_UNLESS_OK(query_check_known(query, known_params, ret_problem));
    RETURN_UNLESS_OK(parse_limit(ret_range, query, form, ret_problem));
    RETURN_UNLESS_OK(query_get_bool(query, "reverse", &ret_range->reverse, ret_problem));
    RETURN_UNLESS_OK(query_get_bool(query, "keys_only", &ret_range->keys_only, ret_problem));
    RETURN_UNLESS_OK(query_get_encoding(query, "encoding", &ret_range->encoding, ret_problem));
    if (ret_range->encoding == VALUE_JSON && form == RANGE_STREAM) /* one item is one line */
        ret_range->encoding = VALUE_JSON_LINE;
    RETURN_UNLESS_OK(query_get_bool(query, "skip_damaged", &ret_range->skip_damaged, ret_problem));

    /* Only a stream can report what was skipped, in its last line. Only a page can be held back
     * until it changes. */
    if (ret_range->skip_damaged && form != RANGE_STREAM)
        return problem_set(ret_problem, PROBLEM_INVALID_PARAMETER,
                           "\"skip_damaged\" is only for streams (Accept: application/x-ndjson)");
    if (form != RANGE_PAGE && query_find(query, "wait") != NULL)
        return problem_set(ret_problem, PROBLEM_INVALID_PARAMETER,
                           "\"wait\" is only for paginated scans, not for streams or counts");

    RETURN_UNLESS_OK(parse_bounds(ret_range, query, &given, ret_problem));
    RETURN_UNLESS_OK(parse_delimiter(ret_range, query, form, &given, ret_problem));
    RETURN_UNLESS_OK(parse_after(ret_range, query, &given, ret_problem));

    /* A cursor replaces the bound at which the scan begins. That bound's hash stays in the cursor,
     * to tell whether a later request names the same range. */
    ret_range->behind_hash =
        cursor_bound_hash(ret_range->reverse ? ret_range->end : ret_range->start);
    if (cursor == NULL)
        return VARVE_OK;
    return apply_cursor(ret_range, cursor->value, &given, ret_problem);
}

enum varve_status range_query_parse_followed(struct range_query *ret_range, struct query *query,
                                             bool *ret_one_key, struct problem *ret_problem)
{
    struct bounds_given given = {0};
    struct varve_slice key = {0};
    RETURN_UNLESS_OK(query_get_bool(query, "keys_only", &ret_range->keys_only, ret_problem));
    RETURN_UNLESS_OK(query_get_encoding(query, "encoding", &ret_range->encoding, ret_problem));
    RETURN_UNLESS_OK(parse_bounds(ret_range, query, &given, ret_problem));
    if (ret_range->is_empty && ret_range->prefix_bytes > 0) /* no group would own this feed */
        return problem_set(ret_problem, PROBLEM_INVALID_PARAMETER,
                           "no key with this prefix lies between the bounds");
    RETURN_UNLESS_OK(query_get_bound(query, "key", "key64", &key, ret_one_key, ret_problem));
    if (!*ret_one_key)
        return VARVE_OK;
    if (key.size == 0)
        return problem_set(ret_problem, PROBLEM_INVALID_PARAMETER, "\"key\" is empty");
    if (given.start || given.end)
        return problem_set(ret_problem, PROBLEM_INVALID_PARAMETER,
                           "\"key\" cannot be combined with a prefix or bounds");

    /* One key is the range from it to its successor. */
    const enum varve_status status = key_successor(key, &ret_range->bound);
    if (status != VARVE_OK)
        return problem_set_status(ret_problem, status);
    ret_range->start = key;
    ret_range->end = buf_slice(&ret_range->bound);
    return VARVE_OK;
}

struct varve_slice range_query_common_prefix(const struct range_query *range,
                                             struct varve_slice key)
{
    const struct varve_slice none = {0}, delimiter = range->delimiter;
    if (delimiter.size == 0 || key.size < range->prefix_bytes)
        return none;
    const uint8_t *at = memmem(key.data + range->prefix_bytes, key.size - range->prefix_bytes,
                               delimiter.data, delimiter.size);
    if (at == NULL)
        return none;
    return varve_slice_of(key.data, (size_t)(at - key.data) + delimiter.size);
}

enum varve_status range_query_pass_prefix(const struct range_query *range,
                                          struct varve_slice prefix, struct buf *ret)
{
    if (range->reverse)
        return key_predecessor(prefix, ret);
    return prefix_successor(prefix, ret);
}

enum varve_status range_query_next_cursor(const struct range_query *range,
                                          struct varve_slice last_key, bool is_prefix,
                                          struct buf *out)
{
    struct cursor cursor = {
        .reverse = range->reverse,
        .is_prefix = is_prefix,
        .has_delimiter = range->delimiter.size > 0,
        .last_key = last_key,
        .ahead = range->reverse ? range->start : range->end,
        .behind_hash = range->behind_hash,
        .epoch = range->epoch,
    };
    return cursor_encode(&cursor, out);
}

/*
 * The format of a cursor, which is then encoded as base64url:
 *
 *     u8       version, 1
 *     u8       flags: 1 = reverse, 2 = the last key is a prefix, 4 = with a delimiter
 *     varint   length of the last key, then the key
 *     varint   length of the bound that the scan moves towards, then the bound
 *     fixed64  hash of the other bound
 *     fixed64  the epoch, unless that is 0
 *     fixed32  crc32c of all preceding bytes
 *
 * The checksum detects every change of up to 32 adjacent bits, and only canonical base64url without
 * padding is accepted. So every changed character is detected.
 */

#define CURSOR_VERSION 1u
#define FLAG_REVERSE 1u
#define FLAG_PREFIX 2u
#define FLAG_DELIMITER 4u
#define CHECKSUM_BYTES 4u

uint64_t cursor_bound_hash(struct varve_slice bound)
{
    return hash_slice(bound);
}

/* Writes the cursor in the format above, with its checksum, into the empty buffer `bytes`. */
static enum varve_status append_payload(const struct cursor *cursor, struct buf *bytes)
{
    const uint8_t head[] = {CURSOR_VERSION,
                            (uint8_t)((cursor->reverse ? FLAG_REVERSE : 0) |
                                      (cursor->is_prefix ? FLAG_PREFIX : 0) |
                                      (cursor->has_delimiter ? FLAG_DELIMITER : 0))};
    RETURN_UNLESS_OK(buf_append(bytes, head, sizeof head));
    RETURN_UNLESS_OK(buf_append_prefixed(bytes, cursor->last_key));
    RETURN_UNLESS_OK(buf_append_prefixed(bytes, cursor->ahead));
    RETURN_UNLESS_OK(buf_append_fixed64(bytes, cursor->behind_hash));
    if (cursor->epoch != 0) /* only a scan of one group has one */
        RETURN_UNLESS_OK(buf_append_fixed64(bytes, cursor->epoch));
    return buf_append_fixed32(bytes, crc32c_extend(0, bytes->data, bytes->size));
}

enum varve_status cursor_encode(const struct cursor *cursor, struct buf *out)
{
    struct buf bytes = {0};
    enum varve_status status = append_payload(cursor, &bytes);
    if (status == VARVE_OK)
        status = base64url_encode(buf_slice(&bytes), out);
    buf_deinit(&bytes);
    return status;
}

/* Parses the bytes of a cursor that precede its checksum. Returns false if they are malformed. */
static bool parse_payload(struct varve_slice payload, struct cursor *ret_cursor)
{
    struct cursor cursor = {0};
    uint8_t version = 0, flags = 0;
    if (!slice_take_byte(&payload, &version) || version != CURSOR_VERSION ||
        !slice_take_byte(&payload, &flags) ||
        flags > (FLAG_REVERSE | FLAG_PREFIX | FLAG_DELIMITER) ||
        !slice_take_prefixed(&payload, &cursor.last_key) ||
        !slice_take_prefixed(&payload, &cursor.ahead) ||
        !slice_take_fixed64(&payload, &cursor.behind_hash))
        return false;

    /* Only the epoch may follow, and an epoch of 0 is never written. */
    if (payload.size > 0 &&
        (!slice_take_fixed64(&payload, &cursor.epoch) || cursor.epoch == 0 || payload.size != 0))
        return false;
    if (cursor.last_key.size == 0 || cursor.last_key.size > VARVE_KEY_BYTES_MAX ||
        cursor.ahead.size > VARVE_KEY_BYTES_MAX)
        return false;

    cursor.reverse = (flags & FLAG_REVERSE) != 0;
    cursor.is_prefix = (flags & FLAG_PREFIX) != 0;
    cursor.has_delimiter = (flags & FLAG_DELIMITER) != 0;
    *ret_cursor = cursor;
    return true;
}

enum varve_status cursor_decode(struct varve_slice text, struct buf *storage,
                                struct cursor *ret_cursor)
{
    /* Padding is refused, so that each cursor has only one spelling. */
    if (text.size == 0 || text.size > CURSOR_TEXT_BYTES_MAX || text.data[text.size - 1] == '=')
        return status_raise(VARVE_INVALID);
    buf_clear(storage);
    RETURN_UNLESS_OK(base64url_decode(text, storage));
    if (storage->size < CHECKSUM_BYTES)
        return status_raise(VARVE_INVALID);

    struct varve_slice payload = varve_slice_of(storage->data, storage->size - CHECKSUM_BYTES);
    uint32_t checksum = crc32c_extend(0, payload.data, payload.size);
    if (checksum != fixed32_decode(payload.data + payload.size) ||
        !parse_payload(payload, ret_cursor))
        return status_raise(VARVE_INVALID);
    return VARVE_OK;
}
