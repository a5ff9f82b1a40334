/*
 * service/node_lifecycle.h: starts, watches and stops the parts that make a server a node of a
 * cluster: its member of etcd, its replication and its shards. server.c calls these functions in
 * the order of this file. On a single server they do nothing, and return false, NULL or VARVE_OK.
 * For the main thread, unless a function says otherwise.
 *
 * If a node's store fails while it has an etcd of its own, a second server follows the first one in
 * the same process. It has no store, and only says why, while etcd keeps its vote. So one bad block
 * here and one lost machine elsewhere do not cost the quorum.
 */
#ifndef SERVICE_NODE_LIFECYCLE_H
#define SERVICE_NODE_LIFECYCLE_H

#include "service/state/service.h"

/* A process has one, which outlives its servers. Zero it, and set the first four members. */
struct node_lifecycle {
    const struct credentials *credentials; /* borrowed; NULL: there is no secret */
    struct log log;
    /* Called on any thread when the state of the node or of its member may have changed. */
    void (*changed)(void *context);
    void *context;

    struct members *members;      /* NULL: a single server */
    struct service_config config; /* as at the first start; `members` borrows its texts */
    struct varve_error end;       /* why the node has ended by itself; VARVE_OK: it has not */
    bool has_lost_member;         /* the reason is its member of etcd, and not its store */
    char failure[768];            /* why the store has failed; empty: it has not */
};

/* Starting */

/* Creates the service's `members`, `cluster` and `shards`, if its settings make it a node.
 * `adapts_entries` says that etcd_entry_bytes is "auto". After a failure, the functions for
 * stopping free what was created. */
MUST_CHECK enum varve_status node_lifecycle_create(struct node_lifecycle *node,
                                                   struct service *service, bool adapts_entries,
                                                   struct varve_error *ret_error);

/* Sets the address at which clients can reach the Redis port of this node: the host of peer_url,
 * with the port of `address`, on which it listens. */
void node_lifecycle_advertise_resp(struct service *service, const char *address);

/* Begins to supervise the node's member of etcd. The HTTP port must be serving. */
MUST_CHECK enum varve_status node_lifecycle_start_member(struct node_lifecycle *node,
                                                         struct varve_error *ret_error);

/* Takes the place of varve_open, and is only for a node. It may fetch the store from a peer first.
 * For the thread that opens the store; service_stop_node interrupts it. */
MUST_CHECK enum varve_status node_lifecycle_open_store(struct service *service,
                                                       const struct varve_options *options,
                                                       struct varve_db **ret_db,
                                                       struct varve_error *ret_error);

/* Starts the work on slots, once the service has its store. For the thread that has opened it. */
MUST_CHECK enum varve_status node_lifecycle_start_shards(struct service *service);

/* Watching */

/* Returns the name of the node's state in its cluster, or NULL if it is ready. */
const char *node_lifecycle_unready_state(struct service *service);

/* Returns whether the node has lost its connection to the quorum. */
bool node_lifecycle_is_cut_off(struct service *service);

/* Returns whether the node cannot continue in its cluster, and stores the reason in `node->end`.
 * The status VARVE_HISTORY_GONE there means that it can continue with a peer's store. */
bool node_lifecycle_has_ended(struct node_lifecycle *node, struct service *service);

/* Sets `node->failure` if `error` says that the store is damaged, and the node has an etcd of its
 * own that should stay up. */
void node_lifecycle_note_failure(struct node_lifecycle *node, const struct varve_error *error);

/* Stopping. It begins with service_stop_node. */

/* Waits for the node's threads. The thread that opens the store must have ended. */
void node_lifecycle_join(struct service *service);

/* Frees the service's `cluster` and `shards`. Call it after the workers have ended, and before the
 * store is closed. */
void node_lifecycle_free_parts(struct service *service);

/* Discards the closed store of a node, so that its next start fetches a peer's. */
MUST_CHECK enum varve_status node_lifecycle_discard_store(const struct node_lifecycle *node,
                                                          struct varve_error *ret_error);

/* Stops the node's own etcd, and frees `node->members`. Call it when the last server has ended. */
void node_lifecycle_deinit(struct node_lifecycle *node);

#endif
