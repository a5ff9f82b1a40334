/*
 * cluster/replication/tokens.h: changing the list of managed tokens in etcd. Other layers get this
 * through cluster.h. Thread safe.
 */
#ifndef CLUSTER_REPLICATION_TOKENS_H
#define CLUSTER_REPLICATION_TOKENS_H

#include "base/buf.h"
#include "base/status.h"

struct cluster;

/* Replaces `text` by an edit of the list that `tokens.take` got last. `may_be_done`: an earlier
 * edit for the same change may have taken effect. `node_of_0_2_0` names a node that does not know
 * the scope metrics, or did not when it last ran; NULL: there is none. Any status but VARVE_OK ends
 * the change. */
typedef enum varve_status cluster_edit_fn(void *context, bool may_be_done,
                                          const char *node_of_0_2_0, struct buf *text);

/*
 * Changes the list of tokens by compare-and-set, and waits until the nodes use the new list. Fills
 * `unconfirmed` with the names of those that do not say so in time, each with a NUL. The node must
 * have been ready.
 *
 * Returns the status of `edit`, or else sets `ret_error`. VARVE_CONFLICT: a node runs 0.1.0.
 * VARVE_NO_QUORUM, VARVE_NO_MEMORY: nothing has changed. VARVE_OUTCOME_UNKNOWN.
 */
MUST_CHECK enum varve_status cluster_change_tokens(struct cluster *cluster, cluster_edit_fn *edit,
                                                   void *context, struct buf *unconfirmed,
                                                   struct varve_error *ret_error);

#endif
