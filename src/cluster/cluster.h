/*
 * cluster/cluster.h: one node of a replicated store. etcd keeps one ordered log, and every node
 * applies it to its own store; README.md explains the design. Thread safe, except where noted.
 */
#ifndef CLUSTER_CLUSTER_H
#define CLUSTER_CLUSTER_H

#include <stdatomic.h>

#include <varve/varve.h>

#include "base/status.h"
#include "cluster/common/options.h"
#include "cluster/common/types.h"
#include "cluster/replication/node_status.h"
#include "cluster/replication/request.h"
#include "cluster/replication/tokens.h"

/* Checks the options and the files that they name, without the network. VARVE_INVALID. */
MUST_CHECK enum varve_status cluster_check(const struct cluster_options *options,
                                           struct varve_error *ret_error);

/* Creates a node, but starts nothing yet. Fails like cluster_check, or with VARVE_NO_MEMORY. Caller
 * frees with cluster_free. */
MUST_CHECK enum varve_status cluster_new(const struct cluster_options *options,
                                         struct cluster **ret_cluster,
                                         struct varve_error *ret_error);

/* Opens the node's store and starts its threads. A store that is a replica of the cluster already
 * opens at once, also without etcd. Any other node waits for etcd, and then creates the cluster or
 * downloads a peer's store. Call it once. Fails like varve_open, like cluster_end_reason, and with
 * VARVE_CANCELLED after cluster_stop. The caller closes `*ret_db` after cluster_join. */
MUST_CHECK enum varve_status cluster_open(struct cluster *cluster,
                                          const struct varve_options *options,
                                          struct varve_db **ret_db, struct varve_error *ret_error);

/* Ends all waiting requests, refuses new ones with VARVE_CANCELLED, interrupts cluster_open, and
 * tells the threads to end. Does not wait. */
void cluster_stop(struct cluster *cluster);
/* Interrupts the store (varve_interrupt), and waits for the threads. Call it after cluster_stop,
 * when cluster_open has returned. */
void cluster_join(struct cluster *cluster);
void cluster_free(struct cluster *cluster); /* after cluster_join; accepts NULL */

/* Returns the node's copy of the options that cluster_new got; borrowed until cluster_free. */
const struct cluster_options *cluster_get_options(const struct cluster *cluster);
/* Returns a flag that is set once the node stops. A request to a peer can watch it. */
const atomic_bool *cluster_stop_flag(const struct cluster *cluster);

/*
 * Returns why the node has stopped by itself, and sets `ret_error`; VARVE_OK if it has not.
 * VARVE_INVALID: its settings or its name do not fit the cluster. VARVE_CORRUPT, VARVE_UNSUPPORTED:
 * it cannot be sure that it has the same data as its peers. VARVE_HISTORY_GONE: it cannot continue
 * with its store, and a peer has one; close the store, call snapshot_transfer_discard_store, and
 * start again.
 */
MUST_CHECK enum varve_status cluster_end_reason(struct cluster *cluster,
                                                struct varve_error *ret_error);

/*
 * Queues a list of requests for the replicated log. As with varve_write_async_list, each request is
 * delivered to its receiver exactly once: after this node has applied it, or when it has failed.
 * Never waits, and never delivers VARVE_WOULD_BLOCK.
 *
 * A request without a batch is a read barrier: when it is delivered with VARVE_OK, the store has
 * every write that was acknowledged, by any node, before this call. Log time has also reached this
 * node's clock as of this call, unless `sync` is VARVE_SYNC_OFF, which may save an entry.
 *
 * VARVE_NO_QUORUM: the node is not ready, or the time is up; nothing is written.
 * VARVE_OUTCOME_UNKNOWN: the time is up after the batch was sent. VARVE_NO_SPACE: it has a put, for
 * which etcd, this node or most nodes lack the headroom. VARVE_CANCELLED, and the failures of
 * varve_batch_encode.
 *
 * `token_generation` is the version of the oldest list of access tokens that has authorized one of
 * the requests. VARVE_MOVED, also for a barrier: that list has changed since, so nothing is
 * written, and the request has to be authorized again.
 */
void cluster_submit(struct cluster *cluster, struct cluster_request *requests,
                    uint64_t token_generation);
#define CLUSTER_NO_TOKEN UINT64_MAX /* the generation of the server's own requests */

/* Returns whether a batch of this node has just lost for the `conflicts`-th time, although its keys
 * were reserved for it ("Contention" in replication/README.md). */
bool cluster_has_lost_with_priority(struct cluster *cluster, uint32_t conflicts);

/* Submits one of the server's own requests, without a receiver, and waits for it. Returns its
 * status, which for a barrier is never VARVE_MOVED. */
enum varve_status cluster_submit_and_wait(struct cluster *cluster, struct cluster_request *request);

/* Sets what this node tells the others of its settings. Call it before cluster_open, and after each
 * change. `count` must not be 0. */
void cluster_set_settings(struct cluster *cluster, struct cluster_settings settings);

/* Collects the statistics of this node, and what it knows of its peers and of etcd. Does not use
 * the network. */
void cluster_stats_read(struct cluster *cluster, struct cluster_stats *ret_stats);

/* Returns whether `node`, one of cluster_nodes, is ready and has renewed its record lately. */
bool cluster_node_is_ready(const struct cluster *cluster, const struct cluster_node *node);

/* Compares the settings of `node`, one of cluster_nodes, with this node's. Returns a mask with bit
 * i set if their digests i differ. */
unsigned cluster_node_differences(struct cluster *cluster, const struct cluster_node *node);

/* The next two wait for etcd, and set `ret_error`. VARVE_CONFLICT: it is refused. VARVE_NO_QUORUM:
 * it may or may not have happened, and can be repeated. */

/* Removes another node from the cluster: its record, so that no log is kept for it, and its member
 * of etcd, unless the operator runs etcd. The node exits if it is running. VARVE_NOT_FOUND: no node
 * has that name. */
MUST_CHECK enum varve_status cluster_remove_node(struct cluster *cluster, struct varve_slice name,
                                                 struct varve_error *ret_error);

/* Makes the cluster write the newest format of this build, if all nodes read that. */
MUST_CHECK enum varve_status cluster_raise_format(struct cluster *cluster,
                                                  struct varve_error *ret_error);

#endif
