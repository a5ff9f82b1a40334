/*
 * shards/local_group_node.h: what the threads of this layer know of their node, and how they reach
 * other nodes and change their group's map. Thread safe.
 */
#ifndef SHARDS_LOCAL_GROUP_NODE_H
#define SHARDS_LOCAL_GROUP_NODE_H

#include <varve/client.h>

#include "cluster/cluster.h"
#include "shards/backup_pace.h"
#include "shards/placement.h"

/* All members are borrowed. */
struct group_node {
    struct cluster *cluster;
    const struct cluster_options *options;
    struct placements *placements;
    struct backup_reports *backups;
    struct varve_db *db;
    const atomic_bool *stop_requested;
    const atomic_bool *sees_two_owners; /* by the claims that the monitors have read */
};

/* Opens a client for the node at `url`. It authenticates with this node's peer token, which is read
 * from its file now. Fails like varve_client_open, and with VARVE_INVALID if this node uses
 * https:// and `url` does not, unless `insecure` is set. */
MUST_CHECK enum varve_status group_node_connect(const struct group_node *node, const char *url,
                                                uint64_t timeout_ms,
                                                struct varve_client **ret_client,
                                                struct varve_error *ret_error);

/* Lists this group's present members and their addresses, as a map would. Returns false if this
 * node knows of none, or if they do not fit into a map. */
bool group_node_list_members(const struct group_node *node, struct slot_group *ret_group);

/* Replaces the group's map `current` by `map`, and waits for the commit. `ret_revision` may be
 * NULL. VARVE_MOVED: the group has another map by now. Also fails like placement_propose and
 * cluster_submit. */
MUST_CHECK enum varve_status group_node_commit(const struct group_node *node,
                                               const struct placement *current,
                                               struct slot_map *map, uint64_t *ret_revision);

#endif
