/*
 * service/message/target.h: parses a raw request target. The key in a path under /kv/ is decoded
 * exactly once; '.', '..' and '//' in it have no special meaning. This module does not choose the
 * handler. On any status other than VARVE_OK `ret_problem` is set. Not thread safe.
 */
#ifndef SERVICE_MESSAGE_TARGET_H
#define SERVICE_MESSAGE_TARGET_H

#include <stdbool.h>

#include <varve/slice.h>

#include "base/buf.h"
#include "base/status.h"
#include "service/core/meter.h"
#include "service/message/problem.h"
#include "service/message/query.h"

enum request_method request_method_parse(const char *text); /* case-sensitive */

enum target_kind {
    TARGET_OTHER, /* not under /kv; see `path` */
    TARGET_KEY,
    TARGET_RANGE, /* GET|HEAD /kv/range */
    TARGET_BATCH, /* POST /kv/batch */
};

struct target {
    enum target_kind kind;
    struct varve_slice path; /* as sent, without the query */
    struct varve_slice key;  /* TARGET_KEY: 1 to VARVE_KEY_BYTES_MAX bytes */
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

/* Returns the host[:port] of a raw target in absolute form. The slice is empty, with NULL as data,
 * if the target has another form. */
struct varve_slice target_authority(struct varve_slice raw);

/* Like query_check_known, but also accepts `key` and `key64` if the path is /kv. */
MUST_CHECK enum varve_status target_check_params(const struct target *target,
                                                 const char *const *names,
                                                 struct problem *ret_problem);

#endif
