/*
 * cluster/replication/resync.h: the condition under which a node may discard its store (resync.c):
 * two other nodes have all of its data.
 */
#ifndef CLUSTER_REPLICATION_RESYNC_H
#define CLUSTER_REPLICATION_RESYNC_H

#include "cluster/etcd/replicated_log.h"

/* True if two nodes other than `own_name` have synced the log up to `revision`. */
bool resync_has_witnesses(const struct replicated_log_nodes *nodes, const char *own_name,
                          uint64_t revision);

#endif
