/*
 * The thread that gives up a store which the node cannot continue with; "Snapshot transfer" in
 * README.md explains the design. It only decides: it stops the node, and the server then discards
 * the store and starts again. A peer may take minutes for its checkpoint, so the maintenance thread
 * cannot do this.
 */
#include "cluster/replication/resync.h"

#include "base/minmax.h"
#include "cluster/replication/etcd_link.h"
#include "cluster/replication/node_shared.h"
#include "cluster/replication/peer_fetch.h"
#include "cluster/replication/thread_entry_points.h"
#include "os/clock.h"
#include "os/env.h"

#define ROUND_MS 250u
#define NO_SPACE_MS 10000u        /* sweeps and compactions often end a shortage sooner */
#define TOO_LARGE_PAUSE_MS 60000u /* each checkpoint makes a peer read its whole store */
#define LOCK_PAUSE_MS 2000u       /* another node may hold the key for hours */
#define WITNESS_MS 15000u         /* an entry, its sync and the news of that, in an idle cluster */
#define RELEASE_EVERY_MS 10000u
#define SPARE_DIVISOR 16u /* a store needs this part of its size again, for its reserve */

enum fault { FAULT_NONE, FAULT_TRIMMED, FAULT_DAMAGED, FAULT_NO_SPACE };

struct resync {
    struct link link;
    struct cluster *cluster;
    struct replicated_log_nodes nodes;
    uint64_t no_space_ms; /* since when the applier has had no space; 0: it has */
    uint64_t attempt_ms;  /* when the next attempt is due */
    uint32_t checkpoint_wait_ms;

    uint64_t release_ms; /* when it next makes sure that it does not hold the key `healing` */
};

static const char *fault_text(enum fault fault)
{
    if (fault == FAULT_TRIMMED)
        return "this node is too far behind to follow the log";
    return fault == FAULT_DAMAGED ? "this node has a damaged table"
                                  : "this node has no space to apply the log";
}

/* Returns the fault for which the node would replace its store by a peer's, or FAULT_NONE. Also
 * reads the store's statistics into `ret_stats`. */
static enum fault find_fault(struct resync *resync, struct varve_stats *ret_stats)
{
    struct cluster *cluster = resync->cluster;
    const uint64_t now_ms = monotonic_ms();
    varve_stats_read(atomic_load(&cluster->db), ret_stats);
    mutex_lock(&cluster->mu.lock);
    const enum varve_status failure = cluster->mu.applied.failure;
    mutex_unlock(&cluster->mu.lock);

    /* A full disk counts only after NO_SPACE_MS, since a compaction often ends it sooner. */
    if (failure != VARVE_NO_SPACE)
        resync->no_space_ms = 0;
    else if (resync->no_space_ms == 0)
        resync->no_space_ms = now_ms;

    if (failure == VARVE_HISTORY_GONE)
        return FAULT_TRIMMED;
    if (failure == VARVE_CORRUPT || ret_stats->tables_damaged > 0)
        return FAULT_DAMAGED;
    if (failure == VARVE_NO_SPACE && now_ms >= resync->no_space_ms + NO_SPACE_MS)
        return FAULT_NO_SPACE;
    return FAULT_NONE;
}

static void publish_fault(struct cluster *cluster, enum fault fault)
{
    mutex_lock(&cluster->mu.lock);
    cluster->mu.stats.needs_resync = fault != FAULT_NONE;
    mutex_unlock(&cluster->mu.lock);
}

bool resync_has_witnesses(const struct replicated_log_nodes *nodes, const char *own_name,
                          uint64_t revision)
{
    size_t witnesses = 0;
    for (const struct replicated_log_node *node = nodes->at; node < nodes->at + nodes->count;
         node++) {
        const bool has_synced =
            node->listed.synced_version > 0 && node->needed_revision >= revision;
        if (has_synced && !node->is_silent && strcmp(node->listed.name, own_name) != 0)
            witnesses++;
    }
    return revision != 0 && witnesses >= 2;
}

/* Waits until two other nodes, the witnesses, are known to have all of this node's data, so that it
 * may discard its store. The proof is that they have synced an entry that it sends from now on. An
 * older entry would prove too little, because a node with a damaged table may have applied much
 * since. Returns NULL then, or else why the node has to keep its store. */
static const char *await_witnesses(struct resync *resync)
{
    struct cluster *cluster = resync->cluster;
    const char *name = cluster->options.node_name;
    const uint64_t until_ms = monotonic_ms() + WITNESS_MS;
    uint64_t revision = 0;
    mutex_lock(&cluster->mu.lock);
    const uint64_t last_number = cluster->mu.queue.last_number;
    mutex_unlock(&cluster->mu.lock);

    do {
        mutex_lock(&cluster->mu.lock);
        /* `revision` stays 0 until such an entry is in the log. */
        if (revision == 0 && cluster->mu.proposed.committed.number > last_number)
            revision = cluster->mu.proposed.committed.revision;
        resync->nodes = cluster->mu.peers.nodes;
        mutex_unlock(&cluster->mu.lock);

        if (resync_has_witnesses(&resync->nodes, name, revision))
            return NULL;

        /* Waiting is of no use unless two running nodes have synced anything at all. */
        if (!resync_has_witnesses(&resync->nodes, name, 1))
            break;
    } while (monotonic_ms() < until_ms && node_sleep(cluster, ROUND_MS));
    return "fewer than two other nodes are known to have all its data";
}

/* Acquires the key `healing` in etcd, a lock that lets only one node at a time discard its store.
 * Returns NULL, or why that has failed. */
static const char *acquire_resync_lock(struct resync *resync)
{
    struct grpc_channel *channel = &resync->link.channel;
    enum varve_status status = link_connect(&resync->link, NODE_CALL_MS);
    if (status == VARVE_OK)
        status = replicated_log_begin_resync(channel, resync->cluster->options.node_name,
                                             &resync->nodes, monotonic_ms() + NODE_CALL_MS);
    grpc_close(channel);
    if (status == VARVE_CONFLICT)
        return "another node is healing";
    return status != VARVE_OK ? channel->error : NULL;
}

/* Checks that a peer can provide its store, and that this fits on the disk once the own store is
 * gone. Returns NULL if so, or else why the node has to keep its store. */
static const char *check_replacement(struct resync *resync, const struct varve_stats *stats)
{
    struct cluster *cluster = resync->cluster;
    uint64_t bytes = 0, free_bytes = 0, total_bytes = 0;
    if (!peer_fetch_probe(cluster, &resync->checkpoint_wait_ms, &bytes))
        return "no ready node has created a checkpoint";
    if (env_space(env_posix(), cluster->options.data_dir, &free_bytes, &total_bytes) != VARVE_OK)
        return "its free disk space cannot be determined";

    const uint64_t own_bytes = stats->table_bytes + stats->wal_live_bytes + stats->wal_spare_bytes +
                               stats->changes_kept_bytes + stats->reserve_bytes;
    /* The new store also needs a fraction of its size as a reserve. */
    if (left_of(free_bytes + own_bytes, bytes / SPARE_DIVISOR) >= bytes)
        return NULL;
    /* Do not ask again soon, since each checkpoint makes the peer read its whole store. */
    resync->attempt_ms = monotonic_ms() + TOO_LARGE_PAUSE_MS;
    return "a peer's store would not fit on its disk";
}

/* Releases the lock that lets one node at a time discard its store, if this node holds it. That is
 * repeated from time to time, because an attempt to acquire it that has timed out may still take
 * effect. */
static void release_resync_lock(struct resync *resync)
{
    struct grpc_channel *channel = &resync->link.channel;
    enum varve_status status = link_connect(&resync->link, NODE_CALL_MS);
    if (status == VARVE_OK)
        status = replicated_log_end_resync(channel, resync->cluster->options.node_name,
                                           monotonic_ms() + NODE_CALL_MS);
    grpc_close(channel);
    resync->release_ms = monotonic_ms() + (status == VARVE_OK ? RELEASE_EVERY_MS : NODE_CALL_MS);
}

/* Stops the node with VARVE_HISTORY_GONE, after which the server discards the store and fetches a
 * peer's, but only if that is safe. Otherwise logs the obstacle. */
static void try_to_resync(struct resync *resync, enum fault fault, struct varve_stats *stats)
{
    struct cluster *cluster = resync->cluster;

    /* A node that is behind the trimmed log has nothing that others lack. Any other may have one of
     * the last copies. So it needs two other nodes (witnesses) that have all its data, and a lock
     * in etcd against nodes that would discard their stores at the same time. */
    const bool needs_lock = fault != FAULT_TRIMMED;
    const char *obstacle = NULL;
    if (needs_lock)
        obstacle = await_witnesses(resync);
    const bool asks_for_lock = needs_lock && obstacle == NULL;
    if (asks_for_lock)
        obstacle = acquire_resync_lock(resync);
    if (obstacle == NULL)
        obstacle = check_replacement(resync, stats);

    /* That check made a peer write a checkpoint, which may have taken long. A witness may be gone
     * or behind by now, and the fault may have passed. */
    if (obstacle == NULL && needs_lock)
        obstacle = await_witnesses(resync);
    if (obstacle == NULL && find_fault(resync, stats) != fault)
        obstacle = "the problem has changed in the meantime";

    if (obstacle == NULL) {
        (void)node_end(cluster, VARVE_HISTORY_GONE, "%s", fault_text(fault));
        return;
    }
    if (!node_stop_requested(cluster))
        node_warn(cluster, "%s; it cannot heal itself yet because %s", fault_text(fault), obstacle);
    if (asks_for_lock) { /* even a failed attempt may have acquired it */
        release_resync_lock(resync);
        resync->attempt_ms = max_u64(resync->attempt_ms, monotonic_ms() + LOCK_PAUSE_MS);
    }
}

/* The resync thread: watches for a fault that the store cannot recover from, and then tries to have
 * it replaced by a peer's. */
void *resync_main(void *context)
{
    struct cluster *cluster = context;
    struct resync resync = {.cluster = cluster};
    link_init(&resync.link, cluster);
    while (node_sleep(cluster, ROUND_MS)) {
        struct varve_stats stats;
        const enum fault fault = find_fault(&resync, &stats);
        publish_fault(cluster, fault);

        /* A resync takes a lock in etcd, and restarts the node. So a node that is ready makes sure
         * from time to time that it no longer holds that lock. */
        const uint64_t now_ms = monotonic_ms();
        if (fault != FAULT_NONE && now_ms >= resync.attempt_ms)
            try_to_resync(&resync, fault, &stats);
        else if (cluster_state(cluster) == CLUSTER_READY && now_ms >= resync.release_ms)
            release_resync_lock(&resync);
    }
    return NULL;
}
