/*
 * cluster/replication/node_shared.h: what the threads of a node share: its state, its queue, and
 * what it knows of the log and of its peers. Internal to the cluster. `mu.lock` is a leaf lock: no
 * request is delivered, and neither etcd nor the store is waited for, while it is held.
 */
#ifndef CLUSTER_REPLICATION_NODE_SHARED_H
#define CLUSTER_REPLICATION_NODE_SHARED_H

#include <stdatomic.h>

#include "cluster/common/options.h"
#include "cluster/replication/disk_headroom.h"
#include "cluster/replication/node_clock.h"
#include "cluster/replication/node_status.h"
#include "cluster/replication/proposal_queue.h"
#include "os/mutex.h"

#define NODE_HASHES 65536u /* running hashes that a node remembers */
#define NODE_IDLE_AFTER_MS 5000u
#define NODE_CALL_MS 2000u /* the deadline of calls that no request waits for */

enum node_thread {
    NODE_PROPOSER,
    NODE_APPLIER,
    NODE_READ_BARRIER,
    NODE_SYNCER,
    NODE_MAINTENANCE,
    NODE_RESYNC,
    NODE_RESOLVER,
    NODE_TIMER,
    NODE_CHANNEL, /* and the following ones: the proposal channels from 1 on */
    NODE_THREADS = NODE_CHANNEL + REPLICATED_LOG_PROPOSAL_CHANNELS - 1
};

/* Why a node refuses puts. */
enum node_refusal { NODE_TAKES_PUTS, NODE_DISK_IS_FULL, NODE_PEERS_ARE_FULL, NODE_LOG_IS_FULL };

struct cluster {
    struct cluster_options options;
    struct grpc_tls_files tls_files;
    uint64_t boot; /* random; identifies this process in the log */
    pthread_t threads[NODE_THREADS];
    bool thread_runs[NODE_THREADS];

    _Atomic(struct varve_db *) db; /* NULL until the replica is open */
    _Atomic int state;             /* enum cluster_state; written under the lock */
    atomic_bool stop_requested;    /* written under the lock */
    _Atomic int refusal;           /* enum node_refusal */
    _Atomic uint32_t format;       /* in which it writes; only grows. 0 until the origin is read */
    atomic_size_t member_count;    /* of `mu.members`; written under the lock */
    _Atomic uint64_t member_index; /* only grows; modulo `member_count`, the member in use */
    _Atomic uint64_t wait_ms;      /* how long a member has for an entry */
    _Atomic uint64_t transferred_bytes;
    _Atomic uint64_t out_of_space_ms; /* for cluster_out_of_space_ms; the applier writes it */
    atomic_size_t started_channels;   /* beside channel 0 */
    atomic_bool reclaim_requested;    /* asks the syncer to have garbage removed */
    struct mutex tokens_lock; /* held while the node takes a new list; comes before `mu.lock` */

    struct {
        struct mutex lock;
        struct {
            struct cond wake;  /* there may be something to send */
            uint64_t wakes_ms; /* when its thread wakes by itself; 0: it is not waiting */
        } channels[REPLICATED_LOG_PROPOSAL_CHANNELS];
        struct cond changed;      /* the state has changed, or the node stops */
        struct cond barrier_wake; /* reads have arrived, or an entry has been applied */
        struct proposal_queue queue;
        struct varve_error end; /* for cluster_end_reason */
        uint64_t warned_ms;
        struct node_member {
            char url[CLUSTER_URL_BYTES]; /* only of a child's cluster */
            struct url address;
            struct grpc_sockets sockets; /* the last ones that its name stood for */
        } members[CLUSTER_MEMBERS_MAX];

        uint64_t history;         /* of the store's log, or of the origin; 0: not known yet */
        uint64_t origin_revision; /* 0 until the origin has been checked */

        /* The state of this process's entries in etcd. The proposal channels write it. */
        struct {
            uint64_t claim_revision; /* the first fence of all proposal channels */
            struct {
                uint64_t number, revision, at_ms;
            } committed;              /* its latest entry that is known to be in the log */
            uint64_t counted_timeout; /* the `member_index` of the last timeout, plus 1; 0: none */
            bool is_resending;        /* the last attempt to send an entry has failed */
            bool is_etcd_full;        /* because etcd has reached its quota */
        } proposed;

        /* How far this process has applied the log. The applier writes it. */
        struct {
            uint64_t first_version, last_version; /* 0: it has applied none */
            uint64_t *hashes; /* owned: the running hash of version v is at v % NODE_HASHES */
            enum varve_status failure; /* why the applier is stuck, or VARVE_OK */
            uint64_t own_sent_ms;      /* when it sent the newest of its own that it has applied */
            uint64_t timed_ms;         /* when it last applied any node's entry that had a time */
            uint64_t active_ms; /* when it last applied a batch, or saw a node that was starting */
        } applied;

        /* The records of all nodes, as last read from etcd. The maintenance thread writes it. */
        struct {
            struct replicated_log_nodes nodes;
            uint64_t seen_at_ms[CLUSTER_NODES_MAX]; /* when each record was first seen as it is */
        } peers;

        /* The fetching of a peer's store. The thread in cluster_open writes it, and later the
         * resync thread. */
        struct {
            uint64_t revision; /* the requested checkpoint has the log up to here; or 0 */
            bool lacks_space;  /* the last attempt has failed for a full disk */
        } transfer;

        /* The list of tokens in use. Written under both locks. */
        struct {
            uint64_t revision;   /* of its put */
            uint64_t generation; /* the revision as of which it was read; 0: none was read yet */
        } tokens;
        struct cluster_settings settings;

        struct node_clock clock;

        struct headroom headroom;
        struct { /* the maintenance thread's numbers for this node's record; see record.proto */
            uint64_t headroom_bytes, headroom_version, refused_bytes;
        } space;

        struct cluster_stats stats;
    } mu GUARDED;
};

static inline bool node_stop_requested(struct cluster *cluster)
{
    return atomic_load(&cluster->stop_requested);
}

void node_set_state_locked(struct cluster *cluster, enum cluster_state state)
    REQUIRES(cluster->mu.lock);

/* Wakes the proposal channel whose turn it is, if it has work sooner than it would wake by itself.
 * Call it after each change of the queue. */
void node_wake_channel_locked(struct cluster *cluster) REQUIRES(cluster->mu.lock);

/* Decides how many bytes of puts the node may have in flight (the queue's write quota), or why it
 * refuses all puts (`refusal`). Call it after the free disk space or the size of etcd's log has
 * changed. */
void node_update_quota_locked(struct cluster *cluster) REQUIRES(cluster->mu.lock);

/* True if a node whose record has not changed for `seen_ms` is probably down or cut off. */
static inline bool node_is_silent(const struct cluster *cluster, uint64_t seen_ms)
{
    return seen_ms > cluster->options.timeout_ms + NODE_CALL_MS;
}

/* True if nothing has happened lately that the nodes' records would have to report soon. */
static inline bool node_is_idle_locked(const struct cluster *cluster, uint64_t now_ms)
    REQUIRES(cluster->mu.lock)
{
    return now_ms > cluster->mu.applied.active_ms + NODE_IDLE_AFTER_MS;
}

/* Sleeps. Returns false, possibly early, if the node stops. */
bool node_sleep(struct cluster *cluster, uint64_t ms);

/* Tells the threads to end, and cancels all waiting requests. `reason` is kept for
 * cluster_end_reason, unless it is NULL or the node has stopped already. */
void node_stop(struct cluster *cluster, const struct varve_error *reason);

/* Like node_stop, with a reason made of the status and the text. Always returns VARVE_CANCELLED,
 * which a caller may pass on or ignore. */
enum varve_status node_end(struct cluster *cluster, enum varve_status status, const char *format,
                           ...) PRINTF_LIKE(3, 4);

/* Logs a warning. If the node has logged one in the last few seconds, uses the level debug. */
void node_warn(struct cluster *cluster, const char *format, ...) PRINTF_LIKE(2, 3);

/* True if the node may begin the log with its store. */
bool node_may_create(struct cluster *cluster);

/* Makes the node write its entries and files in `format`, which this build knows, unless it uses a
 * newer one. If that fails, the node ends: VARVE_CANCELLED. */
MUST_CHECK enum varve_status node_raise_format(struct cluster *cluster, uint32_t format);

#endif
