/*
 * service/transaction/transaction_follow.h: subscribers and watches that a request opens through
 * its transaction, which admits their keys. They may outlive the transaction. Only for the thread
 * that owns it.
 */
#ifndef SERVICE_TRANSACTION_TRANSACTION_FOLLOW_H
#define SERVICE_TRANSACTION_TRANSACTION_FOLLOW_H

#include <varve/changes.h>

#include "service/transaction/transaction.h"

/* Checks that the request may read the keys of `options.interest`, and subscribes to their changes
 * like varve_changes_open_with, whose hooks explain `may_hold`.
 * VARVE_PAUSED: the request needs a barrier first, or a worker. */
MUST_CHECK enum varve_status transaction_follow(struct transaction *transaction,
                                                struct varve_changes_options options,
                                                bool (*may_hold)(void *context, size_t bytes),
                                                struct varve_changes **ret_changes);
/* Like transaction_snapshot, for a transaction without one. Moves `changes` to its revision. */
MUST_CHECK enum varve_status transaction_follow_snapshot(struct transaction *transaction,
                                                         struct varve_changes *changes);
/* Reads the next change like varve_changes_next, and charges the request for it. VARVE_PAUSED: that
 * would make the event loop wait for the disk. VARVE_CANCELLED: the request has been cancelled. */
MUST_CHECK enum varve_status transaction_next_change(struct transaction *transaction,
                                                     struct varve_changes *changes,
                                                     struct varve_change *ret_change);
/* Arms `*watch`, or opens it with varve_watch_open if it is NULL. */
MUST_CHECK enum varve_status transaction_watch(struct transaction *transaction,
                                               const struct varve_interest *interest,
                                               struct varve_watch **watch);

#endif
