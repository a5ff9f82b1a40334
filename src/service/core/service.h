/*
 * service/core/service.h: the state that all event loops and handlers share: the store, the
 * settings, the memory budgets. It has no per-request state. The server owns it. Apart from `mu`,
 * `disk_space` and `backups`, fields that are not atomic do not change while an event loop runs.
 */
#ifndef SERVICE_CORE_SERVICE_H
#define SERVICE_CORE_SERVICE_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <time.h>

#include "cluster/cluster.h"
#include "cluster/shards.h"
#include "os/sync.h"
#include "os/thread_pool.h"
#include "service/config/config.h"
#include "service/config/tokens.h"
#include "service/core/resources.h"
#include "service/core/work.h"
#include "service/log/logger.h"

struct meter;
struct router;
struct scan_cursors;
struct settings;
struct varve_db;

enum service_state {
    SERVICE_RECOVERING, /* listening; the store is not open yet */
    SERVICE_READY,
    SERVICE_DRAINING, /* shutting down; the listener closes after drain_delay_ms */
};

struct service {
    const struct service_config *config; /* borrowed: the configuration at the start */
    const struct logger *logger;         /* borrowed */
    const struct router *router;         /* static */
    size_t loop_count;                   /* event loops of each port */
    const struct meter **meters;         /* of all event loops: first HTTP's, then resp_listen's */
    size_t meter_count;
    struct scan_cursors *scan_cursors; /* shared, because SCAN may continue on any connection */
    struct thread_pool *workers;       /* for requests that would block an event loop */
    struct thread_pool *scanners;      /* runs scans, one step per job */
    /* File descriptor budget for connections (config/budgets.h); 0: unlimited. */
    size_t connection_files;
    uint64_t random;                      /* identifies this process */
    bool on_local_socket;                 /* the server listens on a Unix socket */
    time_t started_at;                    /* wall clock */
    char resp_address[CLUSTER_URL_BYTES]; /* of a node, for its clients; empty: it has none */

    struct {
        struct mutex lock;
        struct settings *settings; /* holds a reference */
    } mu;
    _Atomic(struct settings *) settings_now; /* equals mu.settings; to detect changes lock-free */
    /* Copies of two settings, for worker threads, which hold no reference to the settings. */
    _Atomic size_t max_body_bytes, request_timeout_ms;

    struct cluster *cluster;       /* NULL: a single node; outlives the event loops */
    struct shards *shards;         /* the same */
    _Atomic(struct varve_db *) db; /* NULL until the store is open; outlives the event loops */
    _Atomic int state;             /* enum service_state */

    _Atomic uint64_t reloads, reloads_failed;
    struct disk_space disk_space; /* the main thread refreshes it every few seconds */

    struct {
        struct thread_job job;
        struct env_lock *lock;      /* owned: locks the folder; NULL until a backup is first due */
        uint64_t rest_until_ms;     /* earliest retry after a failure (monotonic_ms) */
        _Atomic bool is_busy;       /* the job is queued or runs, and owns the fields above */
        _Atomic uint64_t newest_ms; /* wall-clock time of the newest backup; 0: there is none */
    } backups;                      /* for backup_folder.c */

    /* The process's memory limit; 0: unknown. Set it before calling service_set_settings. */
    uint64_t memory_limit;

    _Atomic size_t connections;         /* open connections of all event loops */
    _Atomic size_t clients;             /* those of them that count towards max_connections */
    _Atomic size_t scans;               /* running long scans: counts and multi-step pages */
    _Atomic size_t streams;             /* running streams */
    _Atomic size_t waiting;             /* followers, long polls and reads that wait */
    _Atomic size_t body_bytes;          /* bytes reserved for request bodies */
    _Atomic size_t body_bytes_max;      /* limit for body_bytes, from the settings */
    _Atomic size_t response_bytes;      /* bytes reserved for large responses */
    _Atomic size_t response_bytes_max;  /* limit for response_bytes, from the settings */
    _Atomic uint64_t responses_refused; /* refused because the response budget was used up */
    _Atomic bool has_several_tokens;
    /* The parts of body_bytes and response_bytes that each token's account holds. */
    _Atomic size_t account_body_bytes[TOKEN_ACCOUNTS], account_response_bytes[TOKEN_ACCOUNTS];
    _Atomic size_t account_waiting[TOKEN_ACCOUNTS]; /* the same for `waiting` */
};

/* Replaces the current settings. Takes ownership of the reference. */
void service_set_settings(struct service *service, struct settings *settings);
/* Returns a reference to the current settings. Caller releases it with settings_unref. */
struct settings *service_get_settings(struct service *service);
/* If `*settings` is outdated, replaces it with a reference to the current settings. */
void service_follow_settings(struct service *service, struct settings **settings);

static inline enum service_state service_state(struct service *service)
{
    return (enum service_state)atomic_load_explicit(&service->state, memory_order_acquire);
}

static inline size_t service_max_body_bytes(struct service *service)
{
    return atomic_load_explicit(&service->max_body_bytes, memory_order_relaxed);
}

/* Returns NULL while the store is being opened. */
static inline struct varve_db *service_db(struct service *service)
{
    return atomic_load_explicit(&service->db, memory_order_acquire);
}

/* Returns whether this is a node that has not been ready yet. It serves only stale reads. */
static inline bool service_is_joining(struct service *service)
{
    return service->cluster != NULL && cluster_state(service->cluster) < CLUSTER_READY;
}

/* The way of all writes: like transaction_submit, or in a cluster like cluster_submit, where a
 * request without a batch is a read barrier. Every request has a receiver. */
void service_submit(struct service *service, struct varve_write_request *list,
                    enum work_place place);
/* Waits for a barrier, if this is a node. Not for an event loop. Fails like cluster_submit. */
MUST_CHECK enum varve_status service_wait_for_barrier(struct service *service);

/* Begins an attempt of a request with the group's map, like routing_begin. The store is open. */
MUST_CHECK static inline enum varve_status service_route(struct service *service, struct work *work)
{
    return service->shards != NULL
               ? routing_begin(&work->routing, shards_placements(service->shards),
                               service_db(service))
               : VARVE_OK;
}

/* What one request or session holds of a memory budget. A zeroed one holds nothing. */
struct reservation {
    size_t bytes;
    unsigned account; /* of the token to which they are charged */
};

/*
 * The memory budgets for request bodies and for responses. Reserving adds `size` bytes to the
 * reservation, and fails (false) if the budget has less left. It also fails if the server has
 * several tokens and that of `access` would hold more than half of the budget, unless this is its
 * only reservation. A response of any size is allowed while there is no other. Releasing empties
 * the reservation. Thread safe.
 */
bool service_reserve_body(struct service *service, const struct access *access,
                          struct reservation *reservation, size_t size);
void service_release_body(struct service *service, struct reservation *reservation);
bool service_reserve_response(struct service *service, const struct access *access,
                              struct reservation *reservation, size_t size);
void service_release_response(struct service *service, struct reservation *reservation);

/* Registers another scan or stream. Returns false if `limit` of them are running already. */
bool service_begin_scan(struct service *service, bool is_stream, size_t limit);
void service_end_scan(struct service *service, bool is_stream);

/* Gives a request that waits for a change one of `limit` places, which `reservation` then holds. As
 * with the memory budgets, one of several tokens gets half. Ending accepts an empty reservation. */
bool service_begin_waiting(struct service *service, const struct access *access,
                           struct reservation *reservation, size_t limit);
void service_end_waiting(struct service *service, struct reservation *reservation);
/* A quarter of the connections is left to others, such as the writers for whom these wait. */
static inline size_t service_waiting_max(size_t connections_max)
{
    return connections_max * 3 / 4;
}

#endif
