/*
 * cluster/replication/tokens.h: reading and changing the list of managed tokens in etcd. Other
 * layers get this through cluster.h. Thread safe.
 */
#ifndef CLUSTER_REPLICATION_TOKENS_H
#define CLUSTER_REPLICATION_TOKENS_H

#include "base/buf.h"
#include "base/status.h"

struct cluster;
struct link;
struct replicated_log_nodes;

/* Replaces `text` by an edit of the list that `tokens.take` got last. `may_be_done`: an earlier
 * edit for the same change may have taken effect. Any status but VARVE_OK ends the change. */
typedef enum varve_status cluster_edit_fn(void *context, bool may_be_done, struct buf *text);

/* Changes the cluster's list of access tokens in etcd, and waits some seconds for all nodes to use
 * the new list. `edit` computes that list from the present one, and is called again if the
 * compare-and-set has to be repeated. The node must have been ready at some time. A dry run
 * ends once `edit` has succeeded, and changes nothing.
 *
 * VARVE_OK: the list has changed. `unconfirmed` then has the names of the nodes that may still use
 * the old one, each with a NUL. A failure of `edit` is returned as it is. The other failures set
 * `ret_error`. VARVE_NO_QUORUM: etcd has not responded, or the list kept changing, and nothing was
 * written. VARVE_OUTCOME_UNKNOWN: the new list was sent, but etcd has not confirmed it.
 * VARVE_NO_MEMORY: nothing was written. */
MUST_CHECK enum varve_status cluster_change_tokens(struct cluster *cluster, cluster_edit_fn *edit,
                                                   void *context, bool is_dry_run,
                                                   struct buf *unconfirmed,
                                                   struct varve_error *ret_error);

/* For the node's own threads */

/* Reads the newest list of access tokens through a connected link. If that differs from the node's,
 * adopts it, and rejects the queued requests, which the old list has authorized. Returns the list's
 * revision. Fails like replicated_log_read_tokens. */
MUST_CHECK enum varve_status link_refresh_tokens(struct link *link, uint64_t *ret_revision);
/* Connects, reads the nodes' records, and then calls link_refresh_tokens. Closes the connection
 * after a failure. */
MUST_CHECK enum varve_status link_read_nodes_and_tokens(struct link *link,
                                                        struct replicated_log_nodes *ret_nodes,
                                                        uint64_t *ret_revision);

#endif
