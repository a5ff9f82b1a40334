/*
 * service/quota/resource_quota.h: the resources that all clients share, and what each token may
 * hold of them. Both ports charge everything here. A request that does not fit waits in its token's
 * wait queue, and the wait queues take turns. "Shared resources" in README.md explains the design.
 * Thread safe; a reservation is changed by one thread at a time.
 */
#ifndef SERVICE_QUOTA_RESOURCE_QUOTA_H
#define SERVICE_QUOTA_RESOURCE_QUOTA_H

#include <stdatomic.h>
#include <stddef.h>
#include <stdint.h>

#include <varve/async.h>

#include "base/status.h"
#include "os/mutex.h"
#include "service/config/limits.h"
#include "service/config/token_auth.h"
#include "json/slot_map.h"

/* X(name, label in the metrics, the limit as an error names it). A request takes them in this
 * order, so two requests never wait for each other. */
#define RESOURCE_MAP(X)                                                                            \
    X(CONNECTIONS, "connections", "the limit of connections (max_connections)")                    \
    X(SUBSCRIBERS, "followers",                                                                    \
      "the limit of subscribers and waiting reads (three quarters of max_connections)")            \
    X(FORWARDS, "forwards",                                                                        \
      "the limit of requests that wait for other groups (a third of max_connections)")             \
    X(FORWARDED, "forwarded_bytes",                                                                \
      "the memory limit for requests to other groups (bodies_in_flight_bytes)")                    \
    X(SMALL_BODIES, "small_body_bytes",                                                            \
      "the memory limit for small batches (bodies_in_flight_bytes)")                               \
    X(BODIES, "body_bytes", "the memory limit for request bodies (bodies_in_flight_bytes)")        \
    X(STREAMS, "streams", "the limit of streams (max_streams)")                                    \
    X(SCANS, "scans", "the limit of long scans (max_streams)")                                     \
    X(CHUNKS, "stream_bytes",                                                                      \
      "the memory limit for the buffers of streams (responses_in_flight_bytes)")                   \
    X(FEED, "feed_bytes", "the memory limit for large commits that subscribers read")              \
    X(SMALL_RESPONSES, "small_response_bytes",                                                     \
      "the memory limit for small responses (responses_in_flight_bytes)")                          \
    X(RESPONSES, "response_bytes", "the memory limit for responses (responses_in_flight_bytes)")   \
    X(COMMITS, "commit_bytes", "the limit of large writes that wait for their commit")             \
    X(RANGE_TOMBSTONES, "range_tombstones",                                                        \
      "the limit of deleted ranges that compaction has not removed yet")                           \
    X(WRITES, "writes",                                                                            \
      "the limit of writes that wait for their commit (a quarter of max_connections)")             \
    X(JOBS, "jobs",                                                                                \
      "the limit of flushes, backups and other jobs that wait (an eighth of max_connections)")

enum resource {
#define RESOURCE_ENUM(name, label, text) RESOURCE_##name,
    RESOURCE_MAP(RESOURCE_ENUM)
#undef RESOURCE_ENUM
        RESOURCE_COUNT
};

/* Returns whether writes keep the resource until their commit, so that a write stall uses it up. */
static inline bool resource_is_held_by_writes(enum resource resource)
{
    return resource == RESOURCE_SMALL_BODIES || resource == RESOURCE_BODIES ||
           resource >= RESOURCE_COMMITS;
}

/* Both return static text. */
const char *resource_name(enum resource resource);
const char *resource_limit_text(enum resource resource);

/* What one token holds of one resource, and its requests that wait for more. */
struct quota_account {
    size_t used;
    struct quota_waiter *first, *last; /* the wait queue; `last` is valid if there is a first */
    size_t waiting;
    uint64_t served_at; /* when the wait queue was last served, by quota_pool.serve_count */
    uint64_t refused;   /* requests that have not got what they asked for */
};

/* What one request or connection holds of one resource. A zeroed one holds nothing. */
struct reservation {
    _Atomic size_t amount; /* any thread may read it */
    unsigned token;        /* whom `amount` is charged to: an index into quotas.mu.names */
};

/* Returns the memory that a request holds for its body. `held` has its reservations, by
 * resource. */
static inline size_t reserved_body_bytes(const struct reservation *held)
{
    return held[RESOURCE_FORWARDED].amount + held[RESOURCE_SMALL_BODIES].amount +
           held[RESOURCE_BODIES].amount;
}

/* A request in a wait queue. */
struct quota_waiter {
    /* Set by quota_take, when it fails. All pointers are borrowed. */
    enum resource resource;
    struct reservation *reservation;
    const char *token;
    size_t amount; /* that the reservation is to hold in all */

    /* Set by the caller of quota_wait. */
    uint64_t until_ms; /* by monotonic_ms */
    const _Atomic int *cancel;
    struct varve_write_request *request;

    struct quota_waiter *next;
};

/* After a reload, requests of the tokens before it may still run beside those of the new ones. The
 * groups that are waited for have accounts too, for RESOURCE_FORWARDS. */
#define QUOTA_TOKENS_MAX (2 * LIMIT_TOKENS + 2 + SLOT_GROUPS_MAX)

struct quotas {
    _Atomic size_t waiting[RESOURCE_COUNT];      /* changed under the lock, and read without it */
    _Atomic uint64_t requests[QUOTA_TOKENS_MAX]; /* of each token in `names`, on both ports */
    struct {
        struct mutex lock;
        bool has_several_tokens;
        unsigned token_count;
        char names[QUOTA_TOKENS_MAX][TOKEN_NAME_BYTES]; /* "": the clients without a token */
        uint64_t looked_up_at[QUOTA_TOKENS_MAX]; /* `lookup_count` at each name's last lookup */
        uint64_t lookup_count;
        struct quota_pool {
            size_t limit, used;
            bool is_memory;  /* a limit of bytes may be exceeded; a limit of items may not */
            bool is_blocked; /* the request whose turn it is does not fit, and none may pass it */
            uint64_t serve_count;
            struct quota_account accounts[QUOTA_TOKENS_MAX];
        } pools[RESOURCE_COUNT];
    } mu GUARDED;
};

/* For a zeroed struct. All limits are 0 until they are set. */
void quotas_init(struct quotas *quotas);
void quotas_deinit(struct quotas *quotas);

/* Nothing is taken away from a request that holds more than the new rules allow. */
void quotas_set_limit(struct quotas *quotas, enum resource resource, size_t limit);
void quotas_set_shared(struct quotas *quotas, bool has_several_tokens);
size_t quotas_limit(struct quotas *quotas, enum resource resource);

/* Returns the memory for responses of all sizes, which is responses_in_flight_bytes. */
static inline size_t quotas_response_limit(struct quotas *quotas)
{
    return quotas_limit(quotas, RESOURCE_SMALL_RESPONSES) +
           quotas_limit(quotas, RESOURCE_RESPONSES);
}

/* Opens the token's accounts, so that the report has it before its first request. */
void quotas_add_token(struct quotas *quotas, const char *name);

/* Counts requests for the token that a connection has shown. `place` is the connection's
 * reservation, with which quota_take has been called for that token. It takes no lock. */
static inline void quota_count_requests(struct quotas *quotas, const struct reservation *place,
                                        uint64_t count)
{
    atomic_fetch_add_explicit(&quotas->requests[place->token], count, memory_order_relaxed);
}

/* Raises the reservation to `amount`, and charges that to the token of that name. Returns false,
 * and changes nothing, if that does not fit, exceeds the token's share, or if it is another
 * request's turn. It then fills `ret_waiter` for quota_wait. If `ret_waiter` is NULL, the request
 * counts as refused. */
MUST_CHECK bool quota_take(struct quotas *quotas, enum resource resource, const char *token,
                           struct reservation *reservation, size_t amount,
                           struct quota_waiter *ret_waiter);

/* Changes the reservation to `amount` without asking: to give some back, or to account for what
 * is in use anyway. `token` is used only if the reservation is empty. */
void quota_set(struct quotas *quotas, enum resource resource, const char *token,
               struct reservation *reservation, size_t amount);

/* Gives back what the reservation holds above `amount`. */
static inline void quota_reduce(struct quotas *quotas, enum resource resource,
                                struct reservation *reservation, size_t amount)
{
    if (atomic_load_explicit(&reservation->amount, memory_order_relaxed) > amount)
        quota_set(quotas, resource, "", reservation, amount);
}

/* Puts a request into its token's wait queue. `waiter->request` is delivered exactly once, perhaps
 * before this returns, and until then the waiter and its reservation belong to the wait queue.
 * VARVE_OK: the reservation holds the amount. VARVE_BUSY: the time is up. VARVE_CANCELLED. */
void quota_wait(struct quotas *quotas, struct quota_waiter *waiter);
/* Ends the waits that are cancelled, or whose time is up. Call it regularly. */
void quotas_expire(struct quotas *quotas, uint64_t now_ms);
/* The same for one resource. With UINT64_MAX as `now_ms`, it ends all waits for that. */
void quota_expire(struct quotas *quotas, enum resource resource, uint64_t now_ms);

/* Returns whether a request waits because of what the reservation holds: one of the same token, or
 * one for which the whole resource has no room. */
bool quota_is_awaited(struct quotas *quotas, enum resource resource,
                      const struct reservation *reservation);
/* The same for the memory of a response. `held` has its request's reservations, by resource. */
bool quota_response_is_awaited(struct quotas *quotas, const struct reservation *held);
/* Returns whether any request waits for the resource. It takes no lock. */
static inline bool quota_has_waiters(const struct quotas *quotas, enum resource resource)
{
    return quotas->waiting[resource] > 0;
}
/* Returns whether half of the resource would still be free if the reservation held `amount`. */
bool quota_leaves_half(struct quotas *quotas, enum resource resource,
                       const struct reservation *reservation, size_t amount);
/* Returns whether the reservation's token holds more than it could take now. */
bool quota_is_above_share(struct quotas *quotas, enum resource resource,
                          const struct reservation *reservation);

/* The statistics of all resources at one time. It is large. */
struct quota_report {
    struct quota_figures {
        uint64_t used, waiting, refused;
    } totals[RESOURCE_COUNT], accounts[QUOTA_TOKENS_MAX][RESOURCE_COUNT];
    uint64_t limits[RESOURCE_COUNT];
    unsigned token_count;
    char names[QUOTA_TOKENS_MAX][TOKEN_NAME_BYTES];
    uint64_t requests[QUOTA_TOKENS_MAX];
};
/* Copies the limits, and the usage of each token and in total, into a zeroed report. */
void quotas_report(struct quotas *quotas, struct quota_report *report);

#endif
