/* The rare paths of any server. Each function pretends only what could be true at that moment. */
#include "base/hash.h"
#include "base/minmax.h"
#include "engine/core/server_hooks.h"
#include "engine/write/batch.h"
#include "engine/write/commit_group.h"
#include "forced.h"
#include "service/scheduler/scheduler.h"
#include "service/state/node.h"
#include "service/transaction/transaction_follow.h"

/*
 * The disk.
 */

WRAP(varve_get_with);
enum varve_status __wrap_varve_get_with(struct varve_db *db, struct varve_slice key,
                                        const struct varve_snapshot *snapshot, unsigned flags,
                                        struct varve_value *ret_value)
{
    if ((flags & VARVE_GET_CACHED) != 0 && is_forced(READ_WOULD_BLOCK))
        return VARVE_WOULD_BLOCK;
    return __real_varve_get_with(db, key, snapshot, flags, ret_value);
}

WRAP(varve_iterator_new_cached);
enum varve_status __wrap_varve_iterator_new_cached(struct varve_db *db,
                                                   const struct varve_iterator_options *options,
                                                   struct varve_iterator **ret_iterator)
{
    if (is_forced(READ_WOULD_BLOCK))
        return VARVE_WOULD_BLOCK;
    return __real_varve_iterator_new_cached(db, options, ret_iterator);
}

WRAP(varve_write_async_list);
void __wrap_varve_write_async_list(struct varve_db *db, struct varve_write_request *list)
{
    for (struct varve_write_request **link = &list; *link != NULL;) {
        if ((*link)->batch->conditions.count > 0 && is_forced(CONDITIONS_WOULD_BLOCK))
            refuse_request(link, VARVE_WOULD_BLOCK);
        else
            link = &(*link)->next;
    }
    if (list != NULL)
        __real_varve_write_async_list(db, list);
}

WRAP(varve_changes_open_with);
enum varve_status __wrap_varve_changes_open_with(struct varve_db *db,
                                                 const struct varve_changes_options *options,
                                                 const struct varve_changes_hooks *hooks,
                                                 struct varve_changes **ret_changes)
{
    if (options->must_not_wait && is_forced(SUBSCRIPTION_WOULD_BLOCK))
        return VARVE_WOULD_BLOCK;
    return __real_varve_changes_open_with(db, options, hooks, ret_changes);
}

WRAP(varve_changes_next_cached);
enum varve_status __wrap_varve_changes_next_cached(struct varve_changes *changes,
                                                   struct varve_change *ret_change)
{
    if (is_forced(CHANGE_WOULD_BLOCK))
        return VARVE_WOULD_BLOCK;
    return __real_varve_changes_next_cached(changes, ret_change);
}

/*
 * Steps and pauses. A step may end after any key that a request reads, puts, lists or follows.
 */

static enum varve_status maybe_end_step(struct work *work, enum varve_status status)
{
    if (is_forced(STEP_IS_OVER))
        work_charge(work, WORK_STEP_BYTES);
    return status;
}

WRAP(upcoming_keys_get);
enum varve_status __wrap_upcoming_keys_get(struct upcoming_keys *upcoming, const struct work *work,
                                           struct varve_db *db, struct varve_slice key,
                                           const struct varve_snapshot *snapshot, unsigned flags,
                                           struct varve_value *ret_value)
{
    return maybe_end_step(
        (struct work *)work,
        __real_upcoming_keys_get(upcoming, work, db, key, snapshot, flags, ret_value));
}

WRAP(transaction_put);
enum varve_status __wrap_transaction_put(struct transaction *transaction, struct varve_slice key,
                                         struct varve_slice value,
                                         struct varve_attributes attributes)
{
    return maybe_end_step(transaction->work,
                          __real_transaction_put(transaction, key, value, attributes));
}

WRAP(transaction_finish_move);
enum varve_status __wrap_transaction_finish_move(struct varve_db *db, struct work *work,
                                                 struct varve_iterator *iterator, bool reverse,
                                                 enum varve_status status)
{
    return maybe_end_step(work,
                          __real_transaction_finish_move(db, work, iterator, reverse, status));
}

WRAP(transaction_next_change);
enum varve_status __wrap_transaction_next_change(struct transaction *transaction,
                                                 struct varve_changes *changes,
                                                 struct varve_change *ret_change)
{
    return maybe_end_step(transaction->work,
                          __real_transaction_next_change(transaction, changes, ret_change));
}

WRAP(varve_iterator_new);
enum varve_status __wrap_varve_iterator_new(struct varve_db *db,
                                            const struct varve_iterator_options *options,
                                            struct varve_iterator **ret_iterator)
{
    struct varve_iterator_options chosen = *options;
    if (options->max_hidden > 0 && is_forced(ITERATOR_PAUSES))
        chosen.max_hidden = 1;
    return __real_varve_iterator_new(db, &chosen, ret_iterator);
}

/*
 * Waits.
 */

/* A denial lasts until its request joins the queue. So a request that only asks again, or that
 * waits for some other event, hangs. A reservation may replace another, whose denial ends early. */
static _Atomic(const struct reservation *) *denial_of(const struct reservation *reservation)
{
    static _Atomic(const struct reservation *) denials[4096];
    return &denials[hash_mix((uintptr_t)reservation) % ARRAY_COUNT(denials)];
}

WRAP(quota_take);
bool __wrap_quota_take(struct quotas *quotas, enum resource resource, const char *token,
                       struct reservation *reservation, size_t amount,
                       struct quota_waiter *ret_waiter)
{
    /* The other resources have no queues, so their denial would be a refusal. */
    const bool has_queue = resource >= RESOURCE_FORWARDED && resource != RESOURCE_JOBS;
    if (has_queue && ret_waiter != NULL && amount > reservation->amount) {
        /* A request that grows item by item, and had to begin again each time, would take long. */
        const bool has_doubled = amount / 2 >= reservation->amount;
        if (*denial_of(reservation) == reservation || (has_doubled && is_forced(QUOTA_IS_DENIED))) {
            *denial_of(reservation) = reservation;
            *ret_waiter = (struct quota_waiter){resource, reservation, token, amount};
            return false;
        }
    }
    return __real_quota_take(quotas, resource, token, reservation, amount, ret_waiter);
}

WRAP(quota_wait);
void __wrap_quota_wait(struct quotas *quotas, struct quota_waiter *waiter)
{
    forced_trace("the request queues for %s", resource_name(waiter->resource));
    *denial_of(waiter->reservation) = NULL;
    __real_quota_wait(quotas, waiter);
}

WRAP(scheduler_admit_write);
enum varve_status __wrap_scheduler_admit_write(struct scheduler *scheduler)
{
    RETURN_UNLESS_OK(__real_scheduler_admit_write(scheduler));
    if (is_forced(SERVER_IS_CROWDED))
        return work_reserve(scheduler->work, RESOURCE_WRITES, 1);
    return VARVE_OK;
}

#define PRETENDED_CACHE CACHES_MAX

/* A server with real caches is left alone, because a put that has waited may overfill them. */
WRAP(caches_admit_put);
enum varve_status __wrap_caches_admit_put(struct caches *caches, struct varve_slice key,
                                          size_t value_bytes, struct cache_waiter *waiter)
{
    if (caches_rules(caches)->count == 0 && waiter->outcome == CACHE_NOT_WAITED &&
        is_forced(CACHE_IS_FULL)) {
        waiter->cache = PRETENDED_CACHE;
        return VARVE_PAUSED;
    }
    return __real_caches_admit_put(caches, key, value_bytes, waiter);
}

WRAP(caches_hold);
void __wrap_caches_hold(struct caches *caches, struct cache_waiter *waiter)
{
    if (waiter->cache != PRETENDED_CACHE) {
        __real_caches_hold(caches, waiter);
        return;
    }
    waiter->outcome = CACHE_ADMITTED;
    deliver_request(waiter->request, VARVE_OK);
}

/*
 * Conflicts.
 */

/* Only the condition of a read has `read.since`. It gets a revision that its key does not have, as
 * if another client had written the key since. Later conditions are left alone, or a large batch
 * would never win on a node. */
WRAP(varve_batch_check_since);
enum varve_status __wrap_varve_batch_check_since(struct varve_batch *batch,
                                                 const struct varve_check *check,
                                                 struct varve_earlier_read read)
{
    const size_t early_conditions = 3;
    const uint64_t other_revision = UINT64_MAX - 1;
    if (read.since != 0 && batch->conditions.count < early_conditions && is_forced(COMMIT_LOSES))
        return varve_batch_check(
            batch, &(struct varve_check){check->key, VARVE_CHECK_IS, &other_revision, 1});
    return __real_varve_batch_check_since(batch, check, read);
}

WRAP(hot_keys_have);
bool __wrap_hot_keys_have(struct hot_keys *keys, struct varve_slice key)
{
    const bool has_turns = !service_is_node(container_of(keys, struct service, hot_keys));
    return __real_hot_keys_have(keys, key) || (has_turns && is_forced(KEY_IS_HOT));
}

WRAP(varve_charge_write);
uint64_t __wrap_varve_charge_write(struct varve_db *db, size_t bytes, size_t op_count)
{
    const uint64_t delay_us = __real_varve_charge_write(db, bytes, op_count);
    return max_u64(delay_us, is_forced(WRITES_ARE_SLOWED) ? 1 : 0);
}

/* The store finds that the revisions are not those on which the turn has counted. */
WRAP(commit_group_run_locked);
void __wrap_commit_group_run_locked(struct commit_env *env, struct commit_group *group)
{
    if (group->turn.count > 0 && is_forced(TURN_FAILS))
        group->turn.sequence = UINT64_MAX;
    __real_commit_group_run_locked(env, group);
}

/* The batch of a loop's Redis clients fails, as if because of another client in it. */
WRAP(transaction_fill);
enum varve_status __wrap_transaction_fill(const struct transaction *transaction,
                                          struct transaction_mark begin,
                                          struct transaction_mark end, struct varve_batch **batch)
{
    const bool is_shared = batch != &transaction->batch;
    if (is_shared && is_forced(SHARED_BATCH_FAILS))
        return is_forced(COMMIT_LOSES) ? VARVE_CONFLICT : VARVE_PAUSED;
    return __real_transaction_fill(transaction, begin, end, batch);
}
