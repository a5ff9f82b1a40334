/*
 * service/counters/request_meter.h: the counters of an event loop. Each loop has its own meter, so
 * that counting causes no contention; readers add up the meters of all loops. Only the loop's own
 * thread may record, any thread may read. This file leaves formatting to
 * service/metrics/metrics_export.h.
 */
#ifndef SERVICE_COUNTERS_REQUEST_METER_H
#define SERVICE_COUNTERS_REQUEST_METER_H

#include <stdatomic.h>
#include <stdint.h>

#include "base/histogram.h"

/* Reasons for which the work of a request is cancelled: name, label in the metrics */
#define CANCEL_REASON_MAP(X)                                                                       \
    X(CLIENT_GONE, "client_gone")                                                                  \
    X(TIMED_OUT, "timeout")                                                                        \
    X(STUCK, "idle")                                                                               \
    X(SLOW, "slow")                                                                                \
    X(NO_SPACE, "no_space")                                                                        \
    X(DRAINED, "drain")                                                                            \
    X(REVOKED, "revoked")                                                                          \
    X(FAILED, "error")

enum cancel_reason {
    CANCEL_NONE,
#define CANCEL_REASON_ENUM(name, label) CANCEL_##name,
    CANCEL_REASON_MAP(CANCEL_REASON_ENUM)
#undef CANCEL_REASON_ENUM
        CANCEL_REASON_COUNT
};

/* Cancels work by setting its flag to `reason`. Any thread may call it. The first reason stays. */
static inline void cancel_set(_Atomic int *flag, enum cancel_reason reason)
{
    int none = CANCEL_NONE;
    atomic_compare_exchange_strong_explicit(flag, &none, (int)reason, memory_order_relaxed,
                                            memory_order_relaxed);
}

static inline enum cancel_reason cancel_get(const _Atomic int *flag)
{
    return (enum cancel_reason)atomic_load_explicit(flag, memory_order_relaxed);
}

/* Keys under /kv have the methods before METHOD_POST, and only /raw/ has those after it. */
enum request_method {
    METHOD_GET,
    METHOD_HEAD,
    METHOD_PUT,
    METHOD_PATCH,
    METHOD_DELETE,
    METHOD_POST,
    METHOD_LOCK,
    METHOD_UNLOCK,
    METHOD_OTHER, /* including OPTIONS, TRACE, CONNECT */
};

/* X(name, the route's label in the metrics) */
#define METER_ROUTE_MAP(X)                                                                         \
    X(KEY, "/kv/:key")                                                                             \
    X(RAW, "/raw/:key")                                                                            \
    X(RANGE, "/kv/range")                                                                          \
    X(BATCH, "/kv/batch")                                                                          \
    X(CHANGES, "/changes")                                                                         \
    X(HEALTH, "/health")                                                                           \
    X(STATS, "/stats")                                                                             \
    X(METRICS, "/metrics")                                                                         \
    X(VERSION, "/version")                                                                         \
    X(OPENAPI, "/openapi.json")                                                                    \
    X(TOKEN, "/token")                                                                             \
    X(CONSOLE, "/ui")                                                                              \
    X(CLUSTER, "/cluster")                                                                         \
    X(OFFSITE, "/offsite")                                                                         \
    X(ADMIN, "/admin")                                                                             \
    X(OTHER, "other")

enum meter_route {
#define METER_ROUTE_ENUM(name, path) METER_##name,
    METER_ROUTE_MAP(METER_ROUTE_ENUM)
#undef METER_ROUTE_ENUM
        METER_ROUTE_COUNT
};
#define METER_METHOD_COUNT (METHOD_OTHER + 1)

/* The operations on data. Each has its own latency histogram. */
enum meter_op {
    METER_OP_GET,
    METER_OP_PUT,
    METER_OP_DELETE,
    METER_OP_RANGE,
    METER_OP_BATCH,
    METER_OP_SCAN, /* a count or stream of a whole range */
    METER_OP_COUNT,
    METER_OP_NONE = METER_OP_COUNT
};

/* The HTTP status codes that are counted separately. All others count as METER_STATUS_REST. */
#define METER_STATUS_MAP(X)                                                                        \
    X(200)                                                                                         \
    X(202)                                                                                         \
    X(204)                                                                                         \
    X(206)                                                                                         \
    X(304)                                                                                         \
    X(400)                                                                                         \
    X(401)                                                                                         \
    X(403)                                                                                         \
    X(404)                                                                                         \
    X(405)                                                                                         \
    X(406)                                                                                         \
    X(409)                                                                                         \
    X(410)                                                                                         \
    X(411)                                                                                         \
    X(412)                                                                                         \
    X(413)                                                                                         \
    X(414)                                                                                         \
    X(415)                                                                                         \
    X(416)                                                                                         \
    X(417)                                                                                         \
    X(421)                                                                                         \
    X(423)                                                                                         \
    X(429)                                                                                         \
    X(431)                                                                                         \
    X(500)                                                                                         \
    X(503)                                                                                         \
    X(507)
enum meter_status {
#define METER_STATUS_ENUM(code) METER_STATUS_##code,
    METER_STATUS_MAP(METER_STATUS_ENUM)
#undef METER_STATUS_ENUM
        METER_STATUS_REST,
    METER_STATUS_COUNT
};

/* The reasons for denying a request access: X(name, label in the metrics) */
#define METER_DENIAL_MAP(X)                                                                        \
    X(MISSING_TOKEN, "missing_token")                                                              \
    X(INVALID_TOKEN, "invalid_token")                                                              \
    X(INSUFFICIENT_SCOPE, "insufficient_scope")                                                    \
    X(FOREIGN_ORIGIN, "foreign_origin")                                                            \
    X(UNKNOWN_HOST, "unknown_host")

enum meter_denial {
#define METER_DENIAL_ENUM(name, label) METER_DENIAL_##name,
    METER_DENIAL_MAP(METER_DENIAL_ENUM)
#undef METER_DENIAL_ENUM
        METER_DENIAL_COUNT
};

/* Upper bounds of the buckets of a histogram of durations. */
#define METER_BOUND_COUNT 19
extern const uint64_t meter_bounds_us[METER_BOUND_COUNT];

struct meter_requests {
    _Atomic uint64_t count, sum_us;
    _Atomic uint64_t buckets[METER_BOUND_COUNT + 1]; /* not cumulative; the last has no bound */
};

struct meter {
    struct meter_requests requests[METER_ROUTE_COUNT][METER_METHOD_COUNT][METER_STATUS_COUNT];
    _Atomic uint64_t bytes_in, bytes_out; /* request and response bodies */
    _Atomic uint64_t connections_accepted, connections_refused, connections_timed_out;
    _Atomic uint64_t denials[METER_DENIAL_COUNT];
    _Atomic uint64_t request_conflicts; /* attempts of requests that have lost to other writes */
    _Atomic uint64_t streams_started, stream_items;
    _Atomic uint64_t changes_sent;
    _Atomic uint64_t subscribers_lost;               /* streams that fell behind the retained WAL */
    _Atomic uint64_t scans_cut[CANCEL_REASON_COUNT]; /* cancelled scans, by reason */
    _Atomic uint64_t deferred[METER_OP_COUNT];       /* reads that ran on a worker */
    struct histogram latency_us[METER_OP_COUNT];
    /* for clients of resp_listen */
    _Atomic uint64_t commands, commands_failed; /* commands served, and error replies sent */
    _Atomic uint64_t commands_deferred;         /* commands that ran on a worker */
    _Atomic uint64_t command_conflicts;         /* attempts of pipelines that have lost */
    _Atomic uint64_t command_bytes_in, command_bytes_out;
    struct meter_requests command_times;
};

struct meter_event {
    enum meter_route route;
    enum request_method method;
    unsigned status;
    uint64_t bytes_in, bytes_out, duration_us;
    bool is_scan; /* the request counted or streamed a whole range */
};
void meter_record(struct meter *meter, const struct meter_event *event);

/* Adds `count` commands of resp_listen, which have each taken that long, to their histogram. */
void meter_record_commands(struct meter *meter, uint64_t count, uint64_t duration_us);

/* Counts a request whose reads ran on a worker, because they would have waited for the disk. */
void meter_record_deferred(struct meter *meter, enum meter_route route, enum request_method method);

/* Adds to a counter that only this thread changes. */
static inline void meter_add(_Atomic uint64_t *counter, uint64_t amount)
{
    uint64_t now = atomic_load_explicit(counter, memory_order_relaxed);
    atomic_store_explicit(counter, now + amount, memory_order_relaxed);
}

/* Adds `from` to `into`. No other thread may use `into`. */
void meter_merge(struct meter *into, const struct meter *from);

const char *meter_route_path(enum meter_route route);
const char *meter_method_name(enum request_method method);
unsigned meter_status_code(enum meter_status status); /* 0 for METER_STATUS_REST */
const char *meter_op_name(enum meter_op op);
const char *meter_denial_name(enum meter_denial denial);

#endif
