/*
 * service/state/node.h: how requests reach the cluster and the shards on a node. They do so only
 * through these functions, and each of them says what it does on a single server. Thread safe.
 */
#ifndef SERVICE_STATE_NODE_H
#define SERVICE_STATE_NODE_H

#include <stdint.h>

#include "cluster/replication/request.h"
#include "service/state/service.h"

/* Returns whether this is a node of a cluster, and not a single server. */
static inline bool service_is_node(const struct service *service)
{
    return service->cluster != NULL;
}

/* Writes and barriers */

/* Submits writes; all writes of the service pass through here. Every request has a receiver. A
 * single server works like transaction_submit. A node works like cluster_submit, where a request
 * without a batch is a read barrier. */
void service_submit(struct service *service, struct cluster_request *list, enum work_place place,
                    uint64_t token_generation);

/* Waits until the store has every write that any node has acknowledged. Not for an event loop.
 * Fails like cluster_submit. A single server returns at once. */
MUST_CHECK enum varve_status service_wait_for_barrier(struct service *service);

/* Like cluster_has_lost_with_priority. A single server returns false. */
bool service_has_lost_with_priority(struct service *service, uint32_t conflicts);

/* The node's state */

/* Returns whether this is a node that has not been ready yet. It serves only stale reads. A single
 * server returns false. */
bool service_is_joining(struct service *service);

/* Returns whether this is a node that serves only stale reads now: it is joining, or is cut off.
 * When it refuses a request, it also closes the connection, so that a load balancer can send the
 * client to another node. A single server returns false. */
bool service_is_unready_node(struct service *service);

/* Returns whether this is a node whose `settings` may lack a token that its cluster has. A node
 * takes the newest list before it becomes ready. A single server returns false. */
bool service_may_lack_tokens(struct service *service, const struct settings *settings);

/* Returns since when, by monotonic_ms, a full disk keeps the node from applying the replicated log,
 * or 0 if it does not. A single server returns 0. */
uint64_t service_out_of_space_ms(struct service *service);

/* Ends the requests that wait for the cluster, and refuses new ones, like cluster_stop. A single
 * server does nothing. */
void service_stop_node(struct service *service);

/* Slots */

/* Begins an attempt of a request with the group's map of slots, like routing_begin. The store must
 * be open. A single server has all keys, and does nothing. */
MUST_CHECK enum varve_status service_route(struct service *service, struct work *work);

/* Makes a request wait whose slot is being moved, like shards_hold. `write` is delivered when the
 * request is to be tried again. A single server has no slots, and must not call this. */
void service_wait_for_slot(struct service *service, struct work *work,
                           struct varve_write_request *write);

/* Records that `peer`, a node of another group, has addressed this node as a part of its store,
 * like placements_expect_map. A single server does nothing. */
void service_expect_map(struct service *service, struct varve_slice peer);

/* Returns whether this is a node of a group that has lost its map of slots. If so, `ret_text` says
 * that. The store must be open. A single server returns false. */
bool service_describe_lost_map(struct service *service, char ret_text[PLACEMENT_LOSS_BYTES]);

#endif
