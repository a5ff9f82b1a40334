/*
 * cluster/replication/maintenance.h: the thread that watches the nodes' records, trims etcd's log,
 * and measures the disk space. Its decisions are functions of their own, so that tests can call
 * them.
 */
#ifndef CLUSTER_REPLICATION_MAINTENANCE_H
#define CLUSTER_REPLICATION_MAINTENANCE_H

#include "cluster/etcd/replicated_log.h"

struct cluster;

/* Measures this node's headroom, the disk space that further puts may take. Publishes it for the
 * node's record in etcd, and updates how many bytes of puts the node admits. The store must be
 * open. */
void maintenance_measure_headroom(struct cluster *cluster);

/* Returns the revision up to which etcd's log may be trimmed, or 0 to trim nothing. A node needs
 * the log from the position that it has synced to its disk. `is_too_large`: the log exceeds
 * etcd_keep_bytes, so nodes that lag lose their part. `*synced_by_two` is the revision that two
 * nodes had synced at the previous call, and is updated. */
uint64_t maintenance_trim_revision(const struct replicated_log_nodes *nodes, bool is_too_large,
                                   uint64_t *synced_by_two);

/* What the cluster does for the nodes that download a store or catch up, and make progress. */
struct catch_up {
    uint64_t revision; /* the oldest of etcd's log that is kept for them; UINT64_MAX: none is */
    bool slows_writes;
};
struct catch_up maintenance_plan_catch_up(const struct replicated_log_nodes *nodes,
                                          uint64_t trimmed_revision, uint64_t log_bytes,
                                          uint64_t keep_bytes);

#endif
