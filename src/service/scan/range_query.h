/*
 * service/scan/range_query.h: the parameters of a scan: bounds, direction, limits and the position
 * to continue from. It reads no keys. On any status other than VARVE_OK `ret_problem` is set. Not
 * thread safe.
 */
#ifndef SERVICE_SCAN_RANGE_QUERY_H
#define SERVICE_SCAN_RANGE_QUERY_H

#include <stddef.h>
#include <stdint.h>

#include <varve/slice.h>

#include "base/buf.h"
#include "base/status.h"
#include "service/message/problem.h"
#include "service/message/request_target.h"

/* The form of the response. It decides which values of the parameter "limit" are valid. */
enum range_form {
    RANGE_PAGE,
    RANGE_STREAM, /* the whole range, or up to a limit of any size */
    RANGE_COUNT,  /* only the number of keys: no limit, no cursor */
};

struct range_query {
    /* The remaining range. With a cursor, it begins after the last key of the previous page. */
    struct varve_slice start; /* inclusive; empty: no bound */
    struct varve_slice end;   /* exclusive; empty: no bound */
    bool is_empty;            /* the bounds exclude every key, so nothing is read */
    bool reverse;
    bool keys_only;
    enum value_encoding encoding;
    bool skip_damaged;            /* streams only */
    struct varve_slice delimiter; /* pages only; empty: none */
    size_t prefix_bytes;          /* of the parameter "prefix"; delimiters in it are ignored */
    uint64_t limit;
    uint64_t behind_hash; /* for cursors: hash of the bound where the scan began */
    uint64_t epoch;       /* for cursors: epoch of the slots of the one group scanned; or 0 */
    struct buf bound, after, cursor_bytes; /* owned: memory that the slices may point to */
};

/* Reads all parameters of a scan, including the cursor, and refuses unknown ones. On failure
 * `ret_problem` is set. The slices in `ret_range` are valid until it or `query` is deinited.
 * `ret_range` must be zeroed; deinit it even after a failure. */
MUST_CHECK enum varve_status range_query_parse(struct range_query *ret_range, struct query *query,
                                               enum range_form form, struct problem *ret_problem);
/* Reads which keys a change feed follows: either bounds, or the single `key`, for which it sets
 * `*ret_one_key`. Also reads `keys_only` and `encoding`. Otherwise like range_query_parse. */
MUST_CHECK enum varve_status range_query_parse_followed(struct range_query *ret_range,
                                                        struct query *query, bool *ret_one_key,
                                                        struct problem *ret_problem);
void range_query_deinit(struct range_query *range); /* accepts a zeroed struct */

/* Returns the part of the key up to and including the first delimiter after the requested prefix.
 * All keys that begin with that part are listed as one item. Returns an empty slice if there is no
 * such delimiter; the key is then listed on its own. */
struct varve_slice range_query_common_prefix(const struct range_query *range,
                                             struct varve_slice key);
/* Sets `ret` to the key at which the scan continues after all keys with this prefix. In reverse it
 * is the greatest key before them. `ret` is empty if there is no such key. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status range_query_pass_prefix(const struct range_query *range,
                                                     struct varve_slice prefix, struct buf *ret);

/* Appends the cursor of the next page, which begins after `last_key`. If `is_prefix` is set, the
 * page begins after all keys with that prefix. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status range_query_next_cursor(const struct range_query *range,
                                                     struct varve_slice last_key, bool is_prefix,
                                                     struct buf *out);

/*
 * A cursor says where the next page of a scan begins. It is opaque to clients, and the server keeps
 * no state for it. It is the base64url encoding of a version, the direction, the last key, the
 * bound that the scan still moves towards, a hash of the other bound, and a checksum. (A request
 * target has no room for both bounds in full.)
 *
 * The checksum detects mistakes, not forgery. But a forged cursor reaches only keys that the client
 * could also request with `start` and `end`, and the same rights are checked. Thread safe.
 */

/* The longest cursor: two keys, version, flags, lengths, hash, epoch and checksum, as base64url. */
#define CURSOR_TEXT_BYTES_MAX 10958u

struct cursor {
    bool reverse;
    bool is_prefix;              /* last_key stands for all keys that begin with it */
    bool has_delimiter;          /* the scan groups keys by a delimiter */
    struct varve_slice last_key; /* the next page begins after it */
    struct varve_slice ahead;    /* the scan's `end`, or `start` if reverse; empty: no bound */
    uint64_t behind_hash;        /* cursor_bound_hash of `start`, or of `end` if reverse */
    uint64_t epoch;              /* as in struct range_query */
};

uint64_t cursor_bound_hash(struct varve_slice bound);

/* Appends the cursor to `out` as base64url text. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status cursor_encode(const struct cursor *cursor, struct buf *out);

/* Decodes `text` into `ret_cursor`, whose slices point into `storage`. The previous content of
 * `storage` is replaced. VARVE_INVALID: cursor_encode did not write this text, or a key is empty or
 * too long. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status cursor_decode(struct varve_slice text, struct buf *storage,
                                           struct cursor *ret_cursor);

#endif
