/*
 * Says why a node is not ready or refuses puts, and updates its write quota. Each text names a
 * cause, and then the operator's next step. config/guides/troubleshooting.md says more about each.
 */
#include "cluster/replication/node_shared.h"
#include "cluster/supervision/members.h"

/* Returns the text for /health if the applier cannot continue because of `failure`. */
static const char *why_stuck(enum varve_status failure)
{
    switch (failure) {
    case VARVE_NO_SPACE:
        return "this node cannot apply the log because its disk is full; free up disk space, "
               "unless the server log says that the node is healing itself";
    case VARVE_CORRUPT:
        return "this node cannot apply the log because a table is damaged; it will heal itself "
               "once two other nodes are ready";
    case VARVE_HISTORY_GONE:
        return "etcd has trimmed entries that this node needs, so the node is waiting to fetch a "
               "peer's store; make sure that another node is ready";
    default:
        return "this node cannot apply the log because it is out of memory or file descriptors; "
               "see the server log and raise the limit";
    }
}

/* Returns the text for /health of a node whose `state` is not CLUSTER_READY. Several causes may
 * apply at once, and the first one counts. */
static const char *why_not_ready_locked(struct cluster *cluster, enum cluster_state state)
    REQUIRES(cluster->mu.lock)
{
    if (cluster->mu.proposed.is_etcd_full && cluster->options.runs_etcd)
        return "etcd has reached its quota and is rejecting new entries; wait for the nodes to "
               "defragment it";
    if (cluster->mu.proposed.is_etcd_full)
        return "etcd has reached its quota and is rejecting new entries; defragment its members "
               "and disarm the NOSPACE alarm";
    if (state == CLUSTER_JOINING)
        return "this node is waiting for etcd and its cluster; the server log says which is "
               "missing";
    if (state == CLUSTER_FETCHING && cluster->mu.transfer.lacks_space)
        return "this node cannot fetch a peer's store because a disk is too full (the server log "
               "says which); free up space there, or stop and remove this node";
    if (state == CLUSTER_FETCHING)
        return "this node is fetching a peer's store; wait, or see the server log if fetched_bytes "
               "is not growing; if no node has a store, restore a backup";
    if (cluster->mu.applied.failure != VARVE_OK)
        return why_stuck(cluster->mu.applied.failure);

    /* The last attempt to send an entry has failed, so the trouble is in writing to the log. */
    if (cluster->mu.proposed.is_resending)
        return "this node cannot write to the log, so only stale reads work; check its network, "
               "and make sure that a majority of etcd members are running";

    /* No node knows the time, and this one needs a second estimate to resume it. */
    if (!cluster->mu.clock.knows_time && cluster->mu.clock.resumes_from_ms != 0)
        return "all nodes were down, so this node is waiting up to 15 s to compare clocks with a "
               "second node; start another node";
    if (state == CLUSTER_CATCHING_UP)
        return "this node is catching up with the log; wait";
    return "this node is more than cluster_timeout behind the log, so only stale reads work; use a "
           "faster disk or network link, or write less";
}

const char *cluster_why_not_ready(struct cluster *cluster)
{
    struct members *members = cluster->options.members;
    const enum cluster_state state = cluster_state(cluster);
    const bool serves = state == CLUSTER_READY;
    if (serves && members_allows_readiness(members))
        return NULL;

    /* What this machine's member of etcd waits for comes first, since all else follows from it. */
    const char *waiting = members_why_waiting(members);
    if (waiting != NULL)
        return waiting;

    /* A node whose member of etcd has no vote serves through the other members. It must not look
     * ready, or a rolling restart would stop the next machine. */
    if (serves && atomic_load(&cluster->refusal) == NODE_DISK_IS_FULL)
        return "this node cannot vote yet, and its disk is too full for puts; free up disk space, "
               "or lower etcd_keep_bytes if etcd shares the disk";
    if (serves)
        return "this node has the data, but its etcd member is not a voter yet; wait";

    mutex_lock(&cluster->mu.lock);
    const char *text = why_not_ready_locked(cluster, state);
    mutex_unlock(&cluster->mu.lock);
    return text;
}

const char *cluster_why_no_puts(struct cluster *cluster)
{
    switch ((enum node_refusal)atomic_load(&cluster->refusal)) {
    case NODE_TAKES_PUTS:
        break;
    case NODE_DISK_IS_FULL:
        return "puts are rejected because this node's disk is nearly full; delete keys, free up "
               "disk space, or lower etcd_keep_bytes if etcd shares the disk";
    case NODE_PEERS_ARE_FULL:
        return "puts are rejected because the disks of most nodes are nearly full; delete keys or "
               "free up space on those disks";
    case NODE_LOG_IS_FULL:
        return "puts are rejected because etcd holds over four times etcd_keep_bytes: fewer than "
               "two nodes are keeping up; start or remove the others";
    }
    return NULL;
}

uint64_t cluster_out_of_space_ms(struct cluster *cluster)
{
    return atomic_load_explicit(&cluster->out_of_space_ms, memory_order_relaxed);
}

void node_update_quota_locked(struct cluster *cluster)
{
    const uint64_t write_quota_bytes = headroom_write_quota(&cluster->mu.headroom);
    enum node_refusal refusal = NODE_TAKES_PUTS;
    if (headroom_own_write_quota(&cluster->mu.headroom) == 0)
        refusal = NODE_DISK_IS_FULL;
    else if (write_quota_bytes == 0)
        refusal = NODE_PEERS_ARE_FULL;
    else if (cluster->mu.stats.log_bytes > cluster->mu.stats.log_bytes_limit)
        refusal = NODE_LOG_IS_FULL;
    cluster->mu.queue.write_quota_bytes = refusal == NODE_TAKES_PUTS ? write_quota_bytes : 0;

    /* Publish the decision, and log it only if it has changed. */
    if (atomic_exchange(&cluster->refusal, refusal) == (int)refusal)
        return;
    if (refusal == NODE_TAKES_PUTS)
        log_write(&cluster->options.log, VARVE_LOG_INFO, "accepting puts again");
    else
        log_write(&cluster->options.log, VARVE_LOG_WARNING, "%s", cluster_why_no_puts(cluster));
}
