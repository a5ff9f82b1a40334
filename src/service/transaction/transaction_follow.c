/* Implements transaction_follow.h. */
#include "service/transaction/transaction_follow.h"

#include "engine/core/server_hooks.h"
#include "service/transaction/replica_rules.h"

/* Returns whether `key` is in one of the slots that a subscriber follows. Those stay the same for
 * as long as it may continue (service/feed/handover_tracker.h). */
static bool is_covered(void *routing, struct varve_slice key)
{
    return slot_set_has(routing_cover(routing), slot_of_key(key));
}

enum varve_status transaction_follow(struct transaction *transaction,
                                     struct varve_changes_options options,
                                     bool (*may_hold)(void *context, size_t bytes),
                                     struct varve_changes **ret_changes)
{
    struct work *work = transaction->work;
    RETURN_UNLESS_OK(transaction_admit_interest(transaction, &options.interest));

    /* On a cluster node, a stream needs a barrier that also advances the replicated log's time,
     * because it could not begin again if it met a key that is due to expire. */
    RETURN_UNLESS_OK(barrier_require_time(transaction->db, work));

    /* In a sharded store, the subscriber sees only the keys of the slots that it covers. */
    const struct varve_changes_hooks hooks = {
        .selects = routing_cover(&work->routing) != NULL ? is_covered : NULL,
        .selection = &work->routing,
        .may_hold = may_hold};
    options.must_not_wait = work->place == WORK_ON_LOOP;
    const enum varve_status status =
        varve_changes_open_with(transaction->db, &options, &hooks, ret_changes);
    if (transaction_confirm_map(transaction) == VARVE_OK)
        return status == VARVE_WOULD_BLOCK ? work_pause(work, RETRY_SYNC) : status;

    /* The slot map has changed meanwhile, so the request has to be routed again. */
    if (status == VARVE_OK)
        varve_changes_close(*ret_changes);
    *ret_changes = NULL;
    return VARVE_MOVED;
}

enum varve_status transaction_follow_snapshot(struct transaction *transaction,
                                              struct varve_changes *changes)
{
    enum varve_status status = varve_changes_snapshot(changes, &transaction->snapshot);
    if (status == VARVE_OK)
        transaction->revision = varve_snapshot_revision(transaction->snapshot);
    return status;
}

enum varve_status transaction_next_change(struct transaction *transaction,
                                          struct varve_changes *changes,
                                          struct varve_change *ret_change)
{
    struct work *work = transaction->work;
    if (work_is_cancelled(work))
        return VARVE_CANCELLED;

    enum varve_status status = VARVE_OK;
    if (work->place == WORK_ON_LOOP)
        status = varve_changes_next_cached(changes, ret_change);
    else
        status = varve_changes_next(changes, ret_change);
    if (status == VARVE_OK)
        work_charge(work, WORK_ENTRY_BYTES + ret_change->read_bytes);
    return work_pause_if_would_block(work, status);
}

enum varve_status transaction_watch(struct transaction *transaction,
                                    const struct varve_interest *interest,
                                    struct varve_watch **watch)
{
    RETURN_UNLESS_OK(transaction_admit_interest(transaction, interest));
    if (*watch == NULL)
        return varve_watch_open(transaction->db, interest, watch);
    varve_watch_arm(*watch);
    return VARVE_OK;
}
