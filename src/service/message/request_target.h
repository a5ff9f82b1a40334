/*
 * service/message/request_target.h: parses a raw request target: its path and its query. The key in
 * a path under /kv/ or /raw/ is decoded exactly once; '.', '..' and '//' in it have no special
 * meaning. Decoded parameters are in one buffer that is never reallocated; text without escapes is
 * borrowed from the raw query. On any status other than VARVE_OK `ret_problem` is set. Not thread
 * safe.
 */
#ifndef SERVICE_MESSAGE_REQUEST_TARGET_H
#define SERVICE_MESSAGE_REQUEST_TARGET_H

#include <stddef.h>
#include <stdint.h>

#include <varve/slice.h>

#include "base/buf.h"
#include "base/slice.h"
#include "base/status.h"
#include "service/config/limits.h"
#include "service/counters/request_meter.h"
#include "service/message/problem.h"
#include "json/value_encoding.h"

struct query_param {
    struct varve_slice name, value;
    bool is_bytes; /* query_get_bytes has decoded the value from base64url */
};

struct query {
    struct query_param params[LIMIT_QUERY_PARAMS];
    size_t count;
    struct buf decoded; /* owned; large enough for all decoded text */
};
void query_deinit(struct query *query); /* accepts a zeroed struct */

/* Decodes %XX once, and '+' as a space if `form`. Returns `raw` itself if there is nothing to
 * decode, otherwise a slice of `decoded`, to which the text is appended. Reserve raw.size bytes
 * there, or `decoded` may be reallocated. VARVE_INVALID: a malformed escape. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status percent_decode(struct varve_slice raw, bool form, struct buf *decoded,
                                            struct varve_slice *ret);

/* Parses a decimal number. Returns false unless the text is only digits, and the number fits into
 * 64 bits. */
bool decimal_parse(struct varve_slice text, uint64_t *ret_number);

/* Splits and decodes the text after the '?'. Borrows `raw` until query_deinit. Duplicate parameters
 * are refused, empty ones (`a=1&&b=2`) are ignored. `query` must be zeroed. */
MUST_CHECK enum varve_status query_parse(struct query *query, struct varve_slice raw,
                                         struct problem *ret_problem);

/* Returns NULL if there is no such parameter. Borrowed until query_deinit. */
const struct query_param *query_find(const struct query *query, const char *name);
/* Removes the parameter, and returns its value. The value's data is NULL only if there is no such
 * parameter. */
struct varve_slice query_take(struct query *query, const char *name);

/* Refuses parameters that are not in `names`, a list that ends with NULL. */
MUST_CHECK enum varve_status query_check_known(const struct query *query, const char *const *names,
                                               struct problem *ret_problem);

/* If the parameter is absent, the query_get functions below succeed and leave their outputs
 * unchanged, except that query_get_bound sets `*ret_bound` to an empty slice. */
MUST_CHECK enum varve_status query_get_bool(const struct query *query, const char *name,
                                            bool *ret_value, struct problem *ret_problem);
/* Reads a decimal parameter, and refuses one outside `min` to `max`. */
MUST_CHECK enum varve_status query_get_uint(const struct query *query, const char *name,
                                            uint64_t min, uint64_t max, uint64_t *ret_value,
                                            struct problem *ret_problem);
/* Reads a parameter that takes no value, such as `raw`. */
MUST_CHECK enum varve_status query_get_flag(const struct query *query, const char *name,
                                            bool *ret_set, struct problem *ret_problem);
MUST_CHECK enum varve_status query_get_encoding(const struct query *query, const char *name,
                                                enum value_encoding *ret_encoding,
                                                struct problem *ret_problem);
/* Sets `ret_bytes` to the value of parameter `name`, or to the base64url-decoded value of parameter
 * `name64`, and sets `ret_given`. Without either, both stay unchanged. Refuses requests that have
 * both. */
MUST_CHECK enum varve_status query_get_bytes(struct query *query, const char *name,
                                             const char *name64, struct varve_slice *ret_bytes,
                                             bool *ret_given, struct problem *ret_problem);
/* Reads a range bound with query_get_bytes, and refuses one longer than VARVE_KEY_BYTES_MAX. */
MUST_CHECK enum varve_status query_get_bound(struct query *query, const char *name,
                                             const char *name64, struct varve_slice *ret_bound,
                                             bool *ret_given, struct problem *ret_problem);

/* Returns the method with this case-sensitive name, or METHOD_OTHER. */
enum request_method request_method_parse(const char *text);

enum target_kind {
    TARGET_OTHER, /* neither under /kv nor /raw/; see `path` */
    TARGET_KEY,
    TARGET_RAW,   /* /raw/<key>; the `query` of a read has only the parameters that it knows */
    TARGET_RANGE, /* GET|HEAD /kv/range, or DELETE /kv with bounds */
    TARGET_BATCH, /* POST /kv/batch */
};

struct target {
    enum request_method method;
    enum target_kind kind;
    struct varve_slice path; /* as sent, without the query */
    struct varve_slice key;  /* TARGET_KEY, TARGET_RAW: 1 to VARVE_KEY_BYTES_MAX bytes */
    struct query query;      /* including `key` and `key64` */
    bool key_from_query;     /* the path is /kv */
    struct buf decoded;      /* owned */
};

/* Parses `raw`, the target as it was in the request line, and borrows it until target_deinit.
 * Refuses: a target that is too long, a malformed escape, a key that is empty or too long, a method
 * that the /kv path does not support (the problem has `allow`), and `/kv` without exactly one of
 * `key` and `key64`. `target` must be zeroed; deinit it in any case. */
MUST_CHECK enum varve_status target_parse(struct target *target, enum request_method method,
                                          struct varve_slice raw, struct problem *ret_problem);
void target_deinit(struct target *target); /* accepts a zeroed target */

#define TARGET_TOKEN_PARAM "access_token" /* RFC 6750 */

/* Returns the beginning of a raw target that is safe to log. It ends before the first parameter
 * value that may be secret: a token, or a "value" that a client has put into the query by mistake.
 * The target may be malformed. */
struct varve_slice target_for_log(struct varve_slice raw);

/* Sets a 405. `allow` is static. */
enum varve_status target_refuse_method(struct problem *ret_problem, const char *allow);

/* Returns the host[:port] of a raw target in absolute form. The slice is empty, with NULL as data,
 * if the target has another form. */
struct varve_slice target_authority(struct varve_slice raw);

/* Like query_check_known, but also accepts `key` and `key64` if the path is /kv, and adds advice
 * that fits the request to a refusal. */
MUST_CHECK enum varve_status target_check_params(const struct target *target,
                                                 const char *const *names,
                                                 struct problem *ret_problem);

#endif
