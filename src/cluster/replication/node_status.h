/*
 * cluster/replication/node_status.h: how a node and its peers are doing. Other layers get these
 * functions through cluster.h. Thread safe.
 */
#ifndef CLUSTER_REPLICATION_NODE_STATUS_H
#define CLUSTER_REPLICATION_NODE_STATUS_H

#include "cluster/common/types.h"

/* The advice for a node whose store is damaged. */
#define CLUSTER_DAMAGE_ADVICE                                                                      \
    "if another node is ready, start this one with an empty directory (`varve-tool cluster join "  \
    "--again`) so that it fetches a peer's store"

struct cluster;

const char *cluster_state_name(enum cluster_state state);
enum cluster_state cluster_state(struct cluster *cluster);
/* Returns NULL if the node is ready, and otherwise a static text with the cause and the operator's
 * next step. A node whose etcd does not vote is not ready, even in CLUSTER_READY. */
const char *cluster_why_not_ready(struct cluster *cluster);
/* Returns NULL if the node takes puts, and otherwise a static text with the cause and the next
 * step. */
const char *cluster_why_no_puts(struct cluster *cluster);
/* Since when, by monotonic_ms, a full disk keeps the node from applying the log; 0: it does not. */
uint64_t cluster_out_of_space_ms(struct cluster *cluster);

/* Copies the nodes of the cluster as last read from etcd, sorted by name. Returns their number. */
size_t cluster_nodes(struct cluster *cluster, struct cluster_node ret_nodes[CLUSTER_NODES_MAX]);

#endif
