/* Each text names a cause, and then the next step. config/CLUSTER.md says more about each. */
#include "cluster/node.h"

static const char *why_stuck(enum varve_status failure)
{
    switch (failure) {
    case VARVE_NO_SPACE:
        return "this node cannot apply the log, because its disk is full; make room on the disk";
    case VARVE_HISTORY_GONE:
        return "etcd has trimmed the entries that this node needs, and it waits for a peer's "
               "store; "
               "see that another node is ready";
    default:
        return "this node cannot apply the log, because it lacks memory or file descriptors; see "
               "its log file, and raise the limit";
    }
}

static const char *why_not_ready_locked(struct cluster *cluster)
{
    const enum cluster_state state = cluster_state(cluster);
    if (state == CLUSTER_READY)
        return NULL;
    if (cluster->mu.is_etcd_full)
        return "etcd has reached its quota, and takes no entry; defragment its members, and disarm "
               "the alarm NOSPACE";
    if (state == CLUSTER_JOINING)
        return "this node waits for etcd and its cluster; its log file says which is missing";
    if (state == CLUSTER_FETCHING)
        return "this node fetches the store of a peer; wait, or see its log file if "
               "fetched_bytes does not grow";
    if (cluster->mu.apply_failure != VARVE_OK)
        return why_stuck(cluster->mu.apply_failure);

    /* The entry that it is sending tells the two sides of the log apart. */
    if (cluster->mu.is_resending)
        return "this node cannot write to the log, and only stale reads work; check its network, "
               "and that most members of etcd are running";
    if (!cluster->mu.clock.knows_time && cluster->mu.clock.resumes_from_ms != 0)
        return "after an outage of all nodes, this one waits up to 15 s for a second clock; start "
               "another node";
    if (state == CLUSTER_CATCHING_UP)
        return "this node catches up with the log; wait";
    return "this node is further behind the log than cluster_timeout_ms, and only stale reads "
           "work; give it a faster disk or link, or write less";
}

const char *cluster_why_not_ready(struct cluster *cluster)
{
    mutex_lock(&cluster->mu.lock);
    const char *text = why_not_ready_locked(cluster);
    mutex_unlock(&cluster->mu.lock);
    return text;
}

const char *cluster_why_no_puts(struct cluster *cluster)
{
    switch ((enum node_refusal)atomic_load(&cluster->refusal)) {
    case NODE_TAKES_PUTS:
        break;
    case NODE_DISK_IS_FULL:
        return "puts are refused, because this node's disk is nearly full; delete keys, or make "
               "room on the disk";
    case NODE_LOG_IS_FULL:
        return "puts are refused, because etcd holds over four times etcd_keep_bytes: fewer than "
               "two nodes keep up; start or forget the others";
    }
    return NULL;
}
