/*
 * service/state/service.h: the state that all event loops and handlers share: the store, the
 * settings, the quotas. It has no per-request state. The server owns it. Apart from `mu`,
 * `managed`, `loaded`, `disk_space`, `caches`, `backups`, `checkpoints`, `quotas` and
 * `tombstones`, fields that are not atomic do not change while an event loop runs.
 */
#ifndef SERVICE_STATE_SERVICE_H
#define SERVICE_STATE_SERVICE_H

#include <stdatomic.h>
#include <stddef.h>
#include <stdint.h>
#include <time.h>

#include "cluster/common/types.h"
#include "cluster/transfer/peer_checkpoints.h"
#include "os/mutex.h"
#include "os/thread_pool.h"
#include "service/config/config.h"
#include "service/config/current_settings.h"
#include "service/config/token_auth.h"
#include "service/counters/system_stats.h"
#include "service/log/logger.h"
#include "service/transaction/hot_keys.h"
#include "service/transaction/work_context.h"

struct cluster;
struct members;
struct meter;
struct proxy_hooks;
struct router;
struct scan_cursors;
struct settings;
struct shards;
struct varve_db;

enum service_state {
    SERVICE_RECOVERING, /* listening; the store is not open yet */
    SERVICE_READY,
    SERVICE_DRAINING, /* shutting down; the listener closes after drain_delay */
};

struct service {
    const struct service_config *config; /* borrowed: the values in use at the start */
    const struct logger *logger;         /* borrowed */
    const struct router *router;         /* static */
    const struct proxy_hooks *proxy;     /* static */
    size_t loop_count;                   /* event loops of each port */
    const struct meter **meters;         /* of all event loops: first HTTP's, then resp_listen's */
    size_t meter_count;
    struct scan_cursors *scan_cursors;    /* shared, because SCAN may continue on any connection */
    struct thread_pool *workers;          /* for requests that would block an event loop */
    struct thread_pool *scanners;         /* runs scans, one step per job */
    struct thread_pool *writers;          /* for short jobs that wait for a write of their own */
    size_t extra_connections;             /* accepted beyond max_connections, to get a 503 */
    size_t transaction_bytes_max;         /* for each Redis command or EXEC; 0: no limit */
    uint64_t random;                      /* identifies this process */
    bool on_local_socket;                 /* the server listens on a Unix socket */
    time_t started_at;                    /* wall clock */
    char resp_address[CLUSTER_URL_BYTES]; /* of a node, for its clients; empty: it has none */

    struct {
        struct mutex lock;
        struct settings *settings; /* holds a reference */
        uint64_t ticked_ms;        /* when service_tick last ran */
        uint64_t logged_stall_ms;  /* how long the stall had lasted at its last line in the log */
    } mu GUARDED;
    _Atomic uint64_t seen_stall_ms; /* service_stall_ms at the last tick; written under `mu.lock` */
    _Atomic(struct settings *) settings_now; /* equals mu.settings; to detect changes lock-free */
    /* Copies of two settings, for worker threads, which hold no reference to the settings. */
    _Atomic size_t max_body_bytes, request_timeout_ms;

    /* Holds a reference: the settings of the last reload, without the managed tokens. The main
     * thread writes it under `managed.lock`, so only other threads need that to read it. */
    struct settings *loaded;
    struct {
        struct mutex lock; /* comes before `mu.lock`, and is held while the file is written */
        struct buf text;
        uint64_t generation;
        atomic_bool is_unsaved; /* a node's mirror lacks the text */
    } managed GUARDED;          /* for managed_tokens.c */

    /* These three are NULL on a single server, and outlive the event loops. The request path uses
     * them only through node.h. */
    struct cluster *cluster;
    struct shards *shards;
    struct members *members;
    /* Borrowed: why this node has closed its store, and only keeps its etcd running. Else NULL. */
    const char *failure;
    _Atomic(struct varve_db *) db; /* NULL until the store is open; outlives the event loops */
    _Atomic int state;             /* enum service_state */

    struct caches caches;
    struct hot_keys hot_keys;
    /* Written by the commit thread: the requests that it has run again, and its time for that. */
    _Atomic uint64_t reruns, rerun_us;

    _Atomic uint64_t reloads, reloads_failed;
    atomic_bool is_file_unusable[SETTINGS_FILES]; /* at its last periodic reading */
    struct disk_space disk_space; /* the main thread refreshes it every few seconds */

    struct {
        struct thread_job scan;         /* examines the folder once, after the start */
        _Atomic uint64_t newest_ms;     /* wall-clock time of the newest backup; 0: there is none */
        _Atomic uint64_t copying_bytes; /* the size of the backups that are being copied */
        struct log log;                 /* for `checkpoints` */
        struct thread_job expiry;       /* removes the unused `checkpoints` */
        atomic_bool is_expiring;        /* true while `expiry` is queued or running */
    } backups;                          /* for backup/backup_dir.c */
    struct checkpoints checkpoints;
    /* Wall-clock time of the newest state that `varve backup to` has reported as restorable; 0: no
     * report since the start. */
    _Atomic uint64_t offsite_ms;
    _Atomic bool is_offsite_failing; /* by its last report, bases or pruning keep failing */

    _Atomic size_t connections; /* open sockets of all event loops, also those that are refused */
    _Atomic size_t uncrowded_connections; /* with more of those, the server is crowded */
    _Atomic size_t shared_connections;    /* of the loops that share systemd's listener */
    struct quotas quotas;
    struct tombstone_quota tombstones;
};

/* For a zeroed struct. service_deinit also releases the settings. */
void service_init(struct service *service);
void service_deinit(struct service *service);

/* Publishes the store, once it is open. */
void service_set_store(struct service *service, struct varve_db *db);

/* Ends the waits for a quota that are overdue, for which the store has made room, or that a write
 * stall makes pointless, and logs long stalls. Each event loop calls this twice a second. */
void service_tick(struct service *service, uint64_t now_ms);

/* Replaces the current settings. Takes ownership of the reference. One thread at a time. */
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

/* Returns whether so many connections are open that waiting writes could use up the rest. */
static inline bool service_is_crowded(struct service *service)
{
    return atomic_load_explicit(&service->connections, memory_order_relaxed) >
           atomic_load_explicit(&service->uncrowded_connections, memory_order_relaxed);
}

/* Returns for how long writes have waited without any of them ending; 0 if none waits. */
uint64_t service_stall_ms(struct service *service);
/* Returns whether writes have been stalled for so long that none may wait for its turn to be
 * submitted. "Write stalls" in service/scheduler/README.md has the rule. */
bool service_stall_refuses_waits(struct service *service);

#endif
