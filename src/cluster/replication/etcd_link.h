/*
 * cluster/replication/etcd_link.h: how the threads of a node reach etcd: the addresses of its
 * members, the member in use, and each thread's connection to it. A link belongs to one thread.
 */
#ifndef CLUSTER_REPLICATION_ETCD_LINK_H
#define CLUSTER_REPLICATION_ETCD_LINK_H

#include "cluster/replication/node_shared.h"

/* Waits until the node has the addresses of etcd's members. If etcd is a child, its member has then
 * been found to belong to the cluster. Call it before the first connection. Returns false if the
 * node stops. */
bool node_wait_for_members(struct cluster *cluster);

/* Makes the node use the nearest member of etcd, the first in its list. Does nothing if its
 * `member_index` is no longer `from_index`. */
void node_move_to_nearest(struct cluster *cluster, uint64_t from_index);

/* A thread's connection to the member in use. Its calls are interrupted when the node stops or
 * moves to another member. */
struct link {
    struct grpc_channel channel;
    struct cluster *cluster;
    uint64_t member_index;
    char url[CLUSTER_URL_BYTES]; /* of the last connection, as in struct node_member */
    struct url address;          /* the same */
    bool is_reachable;           /* the member has accepted the last connection */
    unsigned failures;           /* since link_succeeded */
    unsigned objectors; /* a bit for each member that has stopped the link's work since then */
};
void link_init(struct link *link, struct cluster *cluster);
/* What interrupts the calls of a link, unless its owner replaces `channel.is_interrupted`. */
bool link_is_interrupted(void *link);
/* Connects, unless the link is connected to the member in use, and makes sure that the member has
 * the log that the store follows. Each step gets `wait_ms`. */
MUST_CHECK enum varve_status link_connect(struct link *link, uint64_t wait_ms);
/* Opens a new connection to the member of etcd at `index`, modulo their number, and checks that it
 * has the log that the store follows. VARVE_IO: that member cannot be used. VARVE_CORRUPT: it lacks
 * that log. Also fails like grpc_connect. */
MUST_CHECK enum varve_status link_connect_to(struct link *link, uint64_t index, uint64_t wait_ms);
/* Checks that the connected member is known to have the same data as the others. If not, closes the
 * connection: VARVE_IO. */
MUST_CHECK enum varve_status link_check_verified(struct link *link);
/* Handles a failed call to etcd: closes the connection, warns, and moves the whole node to the next
 * member of etcd. After VARVE_CORRUPT, stops the node instead if a majority of the members has
 * failed in that way. */
void link_fail_over(struct link *link, enum varve_status status);
/* Forgets earlier failures and objections, after a member has done the link's work. */
void link_succeeded(struct link *link);

/* Objections. A member objects if it shows something with which the node cannot continue. One
 * member may be damaged, so the node stops only if a majority of them objects. */

/* Records an objection of the connected member. Returns whether a majority of the members has
 * objected since link_succeeded. */
bool link_confirm_objection(struct link *link);
/* Records that the connected member has shown something with which the node cannot continue. If a
 * majority of the members has done so, stops the node with `status` and the text, like node_end.
 * Otherwise moves the node to the next member, and returns VARVE_IO with the text as the channel's
 * error. */
enum varve_status link_end_if_confirmed(struct link *link, enum varve_status status,
                                        const char *format, ...) PRINTF_LIKE(3, 4);

/* Like node_raise_format, for a format that the connected member has shown. If this build does not
 * know it, this fails like link_end_if_confirmed. */
MUST_CHECK enum varve_status link_follow_format(struct link *link, uint32_t format);
/* The same with the newest format that any node uses. */
MUST_CHECK enum varve_status link_follow_nodes_format(struct link *link,
                                                      const struct replicated_log_nodes *nodes);

/* Reads the origin, the record in etcd that creates a cluster, and returns its history (the id of
 * the first store) and its revision. Retries until a member responds. Unless `history` is 0, first
 * creates an origin if there is none, with that history and the format of the node's store.
 * VARVE_NOT_FOUND: there is none. VARVE_CANCELLED: the node stops, perhaps because the origin is
 * another cluster's. */
MUST_CHECK enum varve_status link_read_origin(struct link *link, uint64_t history,
                                              uint64_t *ret_history, uint64_t *ret_revision);

#endif
