/*
 * The thread that looks after the cluster, once a second: it reads the records of all nodes,
 * compares their hashes with its own, trims the log, and measures the headroom for puts. No
 * request waits for it, so its failures do not move the node to another member.
 */
#include "cluster/replication/maintenance.h"

#include "base/minmax.h"
#include "cluster/etcd/admin.h"
#include "cluster/replication/etcd_link.h"
#include "cluster/replication/node_shared.h"
#include "cluster/replication/thread_entry_points.h"
#include "cluster/supervision/members.h"
#include "os/clock.h"
#include "os/env.h"
#include "os/mutex.h"

#define ROUND_MS 1000u
#define STARTING_ROUND_MS 100u /* a node that has to fetch waits for the list */
#define TRIM_EVERY_MS 10000u
#define BUSY_TRIM_EVERY_MS 2000u /* while etcd holds over a quarter of keep_bytes */
#define IDLE_TRIM_EVERY_MS 60000u
#define RETURN_EVERY_MS 10000u
#define LOG_FULL_FACTOR 4u /* times keep_bytes; puts are refused while etcd holds more */
/* Less than that, so that a slow fetch is given up before puts are refused. */
#define LOG_CATCH_UP_FACTOR 3u
#define MARGIN_DIVISOR 20u
#define MARGIN_BYTES_MAX ((uint64_t)1 << 30)
#define REFUSAL_SHOWN_MS 10000u /* long enough for all nodes to see it in this one's record */
#define RECLAIM_MS 30000u       /* after a shortage, so that it does not return with the next put */

struct maintenance {
    struct link link;
    struct cluster *cluster;
    struct replicated_log_nodes nodes;
    uint64_t log_bytes;
    uint64_t trimmed_ms, trimmed_revision, synced_by_two;
    uint64_t returned_ms;
    uint64_t refused_ms, reclaims_until_ms;
};

/* Detects diverged stores: compares the running hash in each peer's record with this node's own at
 * the same entry. Stops the node if at least two peers differ and it is in the minority; otherwise
 * only warns. It uses the previous round's records, whose entries this node has had time to
 * apply. */
static void compare_hashes(struct cluster *cluster)
{
    unsigned same = 0, differing = 0;
    struct cluster_node other = {0};
    mutex_lock(&cluster->mu.lock);

    /* This node remembers the hashes of the entries from `first` to `last`. */
    uint64_t last = cluster->mu.applied.last_version;
    uint64_t first = max_u64(cluster->mu.applied.first_version, left_of(last + 1, NODE_HASHES));
    for (size_t i = 0; last > 0 && i < cluster->mu.peers.nodes.count; i++) {
        const struct replicated_log_node *node = &cluster->mu.peers.nodes.at[i];
        uint64_t version = node->listed.version;
        if (version < first || version > last ||
            strcmp(node->listed.name, cluster->options.node_name) == 0)
            continue;
        if (node->running_hash == cluster->mu.applied.hashes[version % NODE_HASHES]) {
            same++;
        } else {
            differing++;
            other = node->listed;
        }
    }
    mutex_unlock(&cluster->mu.lock);

    if (differing >= 2 && differing > same)
        (void)node_end(
            cluster, VARVE_CORRUPT,
            "this store differs from those of %u other nodes, such as %s at entry %" PRIu64
            "; empty its directory so that the node fetches a peer's store",
            differing, other.name, other.version);
    else if (differing > 0)
        node_warn(cluster, "the store of %s differs from this one at entry %" PRIu64, other.name,
                  other.version);
}

static uint64_t log_bytes_limit(const struct cluster *cluster)
{
    return LOG_FULL_FACTOR * cluster->options.keep_bytes;
}

struct catch_up maintenance_plan_catch_up(const struct replicated_log_nodes *nodes,
                                          uint64_t trimmed_revision, uint64_t log_bytes,
                                          uint64_t keep_bytes)
{
    struct catch_up plan = {.revision = UINT64_MAX};
    /* Give such nodes up before the log grows so large that puts are refused. */
    if (log_bytes > LOG_CATCH_UP_FACTOR * keep_bytes)
        return plan;

    for (const struct replicated_log_node *node = nodes->at; node < nodes->at + nodes->count;
         node++) {
        /* Skip a node whose position has already been trimmed: keeping the log cannot help it. */
        if (!node->makes_progress || node->is_silent || node->needed_revision < trimmed_revision)
            continue;
        plan.revision = min_u64(plan.revision, node->needed_revision);

        /* A node is also cut off if it applies too slowly, and one bad disk must not slow all. */
        if (log_bytes > keep_bytes && node->listed.state != CLUSTER_CUT_OFF)
            plan.slows_writes = true;
    }
    return plan;
}

static struct catch_up plan_catch_up(const struct maintenance *maintenance)
{
    return maintenance_plan_catch_up(&maintenance->nodes, maintenance->trimmed_revision,
                                     maintenance->log_bytes,
                                     maintenance->cluster->options.keep_bytes);
}

/* Shows the other threads the nodes' records and the size of etcd's log, as this round has read
 * them. */
static void publish_nodes(struct maintenance *maintenance)
{
    struct cluster *cluster = maintenance->cluster;
    uint64_t seen_at_ms[CLUSTER_NODES_MAX] = {0};
    mutex_lock(&cluster->mu.lock);

    /* A record with the same revision as before keeps the time at which it was first seen. A node
     * whose record stays the same for long is silent: probably down or cut off. */
    for (size_t i = 0; i < maintenance->nodes.count; i++) {
        seen_at_ms[i] = monotonic_ms();
        for (size_t old = 0; old < cluster->mu.peers.nodes.count; old++) {
            if (cluster->mu.peers.nodes.at[old].revision == maintenance->nodes.at[i].revision)
                seen_at_ms[i] = cluster->mu.peers.seen_at_ms[old];
        }
        maintenance->nodes.at[i].is_silent =
            node_is_silent(cluster, monotonic_ms() - seen_at_ms[i]);
    }
    cluster->mu.peers.nodes = maintenance->nodes;
    memcpy(cluster->mu.peers.seen_at_ms, seen_at_ms, sizeof seen_at_ms);
    cluster->mu.stats.log_bytes = maintenance->log_bytes;
    cluster->mu.stats.log_bytes_limit = log_bytes_limit(cluster);
    headroom_set_nodes(&cluster->mu.headroom, &maintenance->nodes);
    cluster->mu.queue.is_slowed = plan_catch_up(maintenance).slows_writes;
    mutex_unlock(&cluster->mu.lock);
}

uint64_t maintenance_trim_revision(const struct replicated_log_nodes *nodes, bool is_too_large,
                                   uint64_t *synced_by_two)
{
    /* Find the lowest revision that any node needs, and the two highest that nodes have synced. */
    uint64_t lowest = UINT64_MAX, highest = 0, second = 0;
    for (const struct replicated_log_node *node = nodes->at; node < nodes->at + nodes->count;
         node++) {
        lowest = min_u64(lowest, node->needed_revision);
        if (node->listed.synced_version == 0) /* it has no store yet */
            continue;
        second = max_u64(second, min_u64(highest, node->needed_revision));
        highest = max_u64(highest, node->needed_revision);
    }

    /* What is trimmed must be on two disks, unless only one node has a store. */
    const uint64_t previously_synced = *synced_by_two;
    *synced_by_two = second != 0 ? second : highest;

    /* Normally keep what the slowest node needs. If the log is too large, trim up to what two nodes
     * had synced at the previous call. That gives up the nodes that lag, but not one that merely
     * syncs a moment after the others. */
    const uint64_t revision = is_too_large ? max_u64(lowest, previously_synced) : lowest;
    return min_u64(*synced_by_two, revision);
}

/* Trims the entries that the nodes no longer need from etcd's log, if it is time for that. A large
 * log is trimmed more often. */
static enum varve_status trim_if_due(struct maintenance *maintenance)
{
    struct cluster *cluster = maintenance->cluster;
    uint64_t keep_bytes = cluster->options.keep_bytes, now_ms = monotonic_ms();
    uint64_t every_ms =
        maintenance->log_bytes > keep_bytes / 4 ? BUSY_TRIM_EVERY_MS : TRIM_EVERY_MS;

    /* Once an idle log has been trimmed, trimming again would write more than it frees. */
    mutex_lock(&cluster->mu.lock);
    if (every_ms == TRIM_EVERY_MS && node_is_idle_locked(cluster, maintenance->trimmed_ms))
        every_ms = IDLE_TRIM_EVERY_MS;
    mutex_unlock(&cluster->mu.lock);
    if (now_ms < maintenance->trimmed_ms + every_ms)
        return VARVE_OK;
    maintenance->trimmed_ms = now_ms;

    uint64_t revision = maintenance_trim_revision(
        &maintenance->nodes, maintenance->log_bytes > keep_bytes, &maintenance->synced_by_two);
    revision = min_u64(revision, plan_catch_up(maintenance).revision);
    if (revision <= maintenance->trimmed_revision)
        return VARVE_OK;

    RETURN_UNLESS_OK(
        replicated_log_trim(&maintenance->link.channel, revision, now_ms + NODE_CALL_MS));
    maintenance->trimmed_revision = revision;
    mutex_lock(&cluster->mu.lock);
    cluster->mu.stats.trims++;
    mutex_unlock(&cluster->mu.lock);
    return VARVE_OK;
}

/* Returns the disk space that is kept free as a margin, for writes that the nodes' numbers do not
 * show yet. */
static uint64_t margin_bytes(const struct cluster *cluster)
{
    uint64_t free_bytes = 0, total_bytes = 0;
    if (env_space(env_posix(), cluster->options.data_dir, &free_bytes, &total_bytes) != VARVE_OK)
        return MARGIN_BYTES_MAX;
    return min_u64(total_bytes / MARGIN_DIVISOR, MARGIN_BYTES_MAX);
}

void maintenance_measure_headroom(struct cluster *cluster)
{
    struct varve_db *db = atomic_load(&cluster->db);
    struct varve_position position = {0};

    /* Read the position before the free space. An entry that is applied in between then counts
     * twice, which is safer than not at all. */
    varve_replica_position(db, &position, NULL);
    uint64_t bytes = left_of(varve_replica_headroom_bytes(db), margin_bytes(cluster));

    /* If etcd is on the same disk, reserve the space by which its log may still grow. */
    const bool shares_disk = members_share_disk(cluster->options.members);
    mutex_lock(&cluster->mu.lock);
    if (shares_disk)
        bytes = left_of(bytes, left_of(log_bytes_limit(cluster), cluster->mu.stats.log_bytes));
    cluster->mu.space.headroom_bytes = bytes;
    cluster->mu.space.headroom_version = position.version;
    headroom_set_own(&cluster->mu.headroom, position.version, bytes);
    node_update_quota_locked(cluster);
    mutex_unlock(&cluster->mu.lock);
}

/* Returns the size of this node's next entries. */
static size_t choose_entry_bytes_locked(const struct cluster *cluster) REQUIRES(cluster->mu.lock)
{
    if (!cluster->mu.queue.is_link_fast) /* requests would time out behind large entries */
        return CLUSTER_ENTRY_BYTES_MIN;
    if (!cluster->options.adapts_entries)
        return cluster->options.entry_bytes;

    /* The smallest offer wins, because every member of etcd keeps all entries in memory. */
    const struct replicated_log_nodes *nodes = &cluster->mu.peers.nodes;
    size_t bytes = nodes->count > 0 ? CLUSTER_ENTRY_BYTES_MAX : 0;
    for (size_t i = 0; i < nodes->count; i++)
        bytes = min_u64(bytes, nodes->at[i].entry_bytes);
    return max_u64(bytes, CLUSTER_ENTRY_BYTES_MIN);
}

/* Fails the waiting puts that no longer fit the disks. Also publishes the size of the largest
 * refused put in this node's record in etcd for REFUSAL_SHOWN_MS, so that the other nodes remove
 * garbage to make room for it. */
static void refuse_puts_locked(struct maintenance *maintenance, uint64_t now_ms,
                               struct requests *finished) REQUIRES(maintenance->cluster->mu.lock)
{
    struct cluster *cluster = maintenance->cluster;
    struct proposal_queue *queue = &cluster->mu.queue;
    proposals_refuse_puts(queue, finished);
    if (queue->refused_bytes > 0)
        maintenance->refused_ms = now_ms;
    if (queue->refused_bytes > 0 || now_ms > maintenance->refused_ms + REFUSAL_SHOWN_MS)
        cluster->mu.space.refused_bytes = queue->refused_bytes;
    queue->refused_bytes = 0;
}

/* Measures the disk space for puts, fails the waiting ones that no longer fit, and adopts the size
 * of entries that all nodes allow. If space is short, asks the syncer thread to remove garbage from
 * the store. */
static void check_headroom(struct maintenance *maintenance)
{
    struct cluster *cluster = maintenance->cluster;
    struct requests finished = {0};
    const uint64_t now_ms = monotonic_ms();
    maintenance_measure_headroom(cluster);

    mutex_lock(&cluster->mu.lock);
    cluster->mu.queue.entry_bytes = choose_entry_bytes_locked(cluster);
    refuse_puts_locked(maintenance, now_ms, &finished);
    const uint64_t write_quota_bytes = headroom_own_write_quota(&cluster->mu.headroom);
    const uint64_t headroom_bytes = cluster->mu.space.headroom_bytes;
    mutex_unlock(&cluster->mu.lock);
    requests_deliver(&finished);

    /* Space is short if this disk takes no puts, or is too full for one that any node has
     * refused. */
    bool is_short = write_quota_bytes == 0;
    for (size_t i = 0; i < maintenance->nodes.count; i++) {
        const struct replicated_log_node *node = &maintenance->nodes.at[i];
        if (!node->is_silent && node->refused_bytes > write_quota_bytes)
            is_short = true;
    }

    /* After a shortage, continue to remove garbage for up to RECLAIM_MS while there is little room,
     * so that the shortage does not return with the next put. */
    if (is_short)
        maintenance->reclaims_until_ms = now_ms + RECLAIM_MS;
    atomic_store(&cluster->reclaim_requested,
                 is_short || (now_ms < maintenance->reclaims_until_ms &&
                              headroom_bytes < margin_bytes(cluster)));
}

/* Moves the node back to the nearest member of etcd, the first in its list, if that works again.
 * Tries that every RETURN_EVERY_MS while the node uses another. */
static void return_to_nearest_if_due(struct maintenance *maintenance)
{
    struct cluster *cluster = maintenance->cluster;
    struct grpc_channel *channel = &maintenance->link.channel;
    const uint64_t member_index = maintenance->link.member_index, now_ms = monotonic_ms();
    if (member_index % atomic_load(&cluster->member_count) == 0)
        maintenance->returned_ms = now_ms;
    if (now_ms < maintenance->returned_ms + RETURN_EVERY_MS)
        return;
    maintenance->returned_ms = now_ms;

    /* A linearizable read shows that the member is part of a quorum. */
    const uint64_t wait_ms = atomic_load(&cluster->wait_ms);
    enum varve_status status = link_connect_to(&maintenance->link, 0, wait_ms);
    if (status == VARVE_OK)
        status = replicated_log_read_nodes(channel, monotonic_ms() + wait_ms, &maintenance->nodes);
    if (status == VARVE_OK)
        node_move_to_nearest(cluster, member_index);
    grpc_close(channel);
}

/* Deletes the records of nodes that have failed to join, which would otherwise count as nodes that
 * are down. Such a node has not renewed its record for long, has never reported a store, and is no
 * longer a member of etcd. This applies only if the nodes run etcd themselves. */
static enum varve_status forget_failed_joins(struct maintenance *maintenance)
{
    const struct cluster_options *options = &maintenance->cluster->options;
    const struct replicated_log_nodes *nodes = &maintenance->nodes;
    struct grpc_channel *channel = &maintenance->link.channel;
    for (const struct replicated_log_node *node = nodes->at; node < nodes->at + nodes->count;
         node++) {
        if (!options->runs_etcd || !node->is_silent || node->listed.synced_version > 0)
            continue;

        struct member_list list;
        const uint64_t until_ms = monotonic_ms() + NODE_CALL_MS;
        enum varve_status status = admin_list(channel, until_ms, &list);
        if (status == VARVE_OK && member_list_find(&list, node->listed.member_id) == NULL)
            status = replicated_log_forget(channel, node->listed.name, node->revision, until_ms);

        /* After a conflict the node has returned, or another node has been faster. */
        if (status != VARVE_OK && status != VARVE_CONFLICT)
            return status;
    }
    return VARVE_OK;
}

/* Reads the nodes' records and the size of etcd's log, and does the upkeep that depends on them. */
static enum varve_status run_round(struct maintenance *maintenance)
{
    struct link *link = &maintenance->link;
    struct member_status member;
    RETURN_UNLESS_OK(link_connect(link, NODE_CALL_MS));
    const uint64_t until_ms = monotonic_ms() + NODE_CALL_MS;
    RETURN_UNLESS_OK(replicated_log_read_nodes(&link->channel, until_ms, &maintenance->nodes));
    RETURN_UNLESS_OK(admin_status(&link->channel, until_ms, &member));
    RETURN_UNLESS_OK(link_follow_nodes_format(link, &maintenance->nodes));
    link_succeeded(link);

    maintenance->log_bytes = member.used_bytes;
    compare_hashes(maintenance->cluster);
    publish_nodes(maintenance);
    RETURN_UNLESS_OK(trim_if_due(maintenance));
    RETURN_UNLESS_OK(forget_failed_joins(maintenance));
    return_to_nearest_if_due(maintenance);
    return VARVE_OK;
}

/* The maintenance thread: looks after etcd's log and the disk space, in rounds, until the node
 * stops. */
void *maintenance_main(void *context)
{
    struct cluster *cluster = context;
    struct maintenance maintenance = {.cluster = cluster, .returned_ms = monotonic_ms()};
    link_init(&maintenance.link, cluster);
    do {
        /* Leave etcd alone until the node has claimed its name: it may be another cluster's. */
        enum varve_status status = VARVE_OK;
        if (cluster_state(cluster) != CLUSTER_JOINING)
            status = run_round(&maintenance);
        if (status != VARVE_OK)
            grpc_close(&maintenance.link.channel);
        if (status != VARVE_OK && status != VARVE_CANCELLED)
            node_warn(cluster, "cannot read or trim etcd: %s", maintenance.link.channel.error);

        if (atomic_load(&cluster->db) != NULL)
            check_headroom(&maintenance);
    } while (
        node_sleep(cluster, cluster_state(cluster) < CLUSTER_READY ? STARTING_ROUND_MS : ROUND_MS));
    grpc_close(&maintenance.link.channel);
    return NULL;
}
