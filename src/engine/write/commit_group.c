/*
 * The order is fixed: first do everything that may run out of space or memory. Then write one WAL
 * frame and sync it, insert into the memtable, and finally publish the visible sequence. See
 * "Failures" in DESIGN.md.
 */
#include "engine/write/commit_group.h"

#include <assert.h>

#include "engine/core/core.h"
#include "engine/write/conditions.h"
#include "engine/write/later_writes.h"
#include "engine/write/stall.h"

void commit_group_count(struct commit_group *group, struct varve_write_request *request,
                        bool sync_by_default)
{
    struct pending *pending = pending_of(request);
    struct write_size *size = &group->size;
    pending->decision = COMMIT_ACCEPTED;
    group->conditional = group->conditional || batch_needs_validation(request->batch);
    group->has_delayed = group->has_delayed || pending->was_delayed;
    size->count++;
    size->bytes += pending->sealed.bytes.size;
    size->entries += pending->sealed.op_count;
    size->entry_bytes += pending->sealed.entry_bytes;
    size->ranges += pending->sealed.ranges;
    size->puts = size->puts || pending->sealed.puts;
    size->sync = size->sync || request_syncs(request, sync_by_default);
}

/* Refuses the group's requests that contain a put, and keeps those that only delete. */
static void group_refuse_puts(struct commit_group *group, bool sync_by_default)
{
    group->size = (struct write_size){0};
    for (struct varve_write_request *r = group->requests.first; r != NULL; r = r->next) {
        if (pending_of(r)->decision != COMMIT_ACCEPTED)
            continue;
        if (!pending_of(r)->sealed.puts) {
            commit_group_count(group, r, sync_by_default);
            continue;
        }
        pending_of(r)->decision = COMMIT_REFUSED;
        r->status = status_raise(VARVE_NO_SPACE);
    }
}

/* Makes room for the group. If the disk is full, refuses its puts and tries again for the rest. */
static enum varve_status group_find_room_locked(struct commit_env *env, struct commit_group *group)
    REQUIRES(env->lock)
{
    enum varve_status status = env->find_room(env, &group->size);
    if (status != VARVE_NO_SPACE || !group->size.puts)
        return status;
    group_refuse_puts(group, env->core->options.sync_writes);
    if (group->size.count == 0)
        return VARVE_NO_SPACE;
    return env->find_room(env, &group->size);
}

/* The state against which the members of a group are validated. */
struct validation {
    struct read_state *read_state;
    uint64_t last_sequence;
    uint64_t time_ms;         /* at which expiry is judged */
    struct key_index pending; /* the writes of the members that have been accepted so far */
};

static struct recent_writes recent_writes_of(const struct validation *state)
{
    return (struct recent_writes){state->read_state, state->last_sequence, &state->pending};
}

/* Validates the conditions of one request. Its decision becomes COMMIT_ACCEPTED,
 * COMMIT_CONFLICT, or COMMIT_AGAIN if it has to read its condition keys again. */
static enum varve_status member_validate_locked(struct commit_env *env, struct varve_batch *batch,
                                                const struct validation *state,
                                                struct pending *pending) REQUIRES(env->lock)
{
    /* The keys were read before the request was queued, and later writes are looked up in the
     * memtables. If a flush has taken some of those writes away, the read is stale. */
    if (!conditions_are_covered(batch, state->read_state, state->last_sequence)) {
        if (batch->conditions.reads < CONDITION_READS_MAX) {
            pending->decision = COMMIT_AGAIN;
            batch_hold_back(batch, state->last_sequence + 1); /* it loses its place in the queue */
            return VARVE_OK;
        }

        /* That has happened too often. Read the keys under the lock, which ends the race. */
        RETURN_UNLESS_OK(env->observe(env, batch, /* must_not_wait */ false));
    }

    bool hold = false;
    RETURN_UNLESS_OK(
        conditions_validate(batch, state->read_state, &state->pending, state->time_ms, &hold));
    hold = hold && !watched_key_may_be_written(batch, recent_writes_of(state));
    pending->decision = hold ? COMMIT_ACCEPTED : COMMIT_CONFLICT;
    return VARVE_OK;
}

/* Decides whether a request joins the members that `group->size` counts so far, and records that in
 * the request. Refuses it with VARVE_BUSY if it is superseded, or if the store would have too many
 * range tombstones. */
static void member_decide_locked(struct commit_env *env, struct commit_group *group,
                                 struct varve_write_request *request, struct validation *state)
    REQUIRES(env->lock)
{
    struct pending *pending = pending_of(request);
    struct varve_batch *batch = request->batch;
    const size_t ranges = group->size.ranges + pending->sealed.ranges;
    enum varve_status status = VARVE_OK;

    if (pending->was_delayed && batch->conditions.check_fn != NULL)
        status = batch->conditions.check_fn(batch->conditions.context, /* bytes */ 0);
    if (status == VARVE_OK && batch_is_superseded(batch, recent_writes_of(state)))
        status = status_raise(VARVE_BUSY);

    if (status == VARVE_OK && pending->sealed.ranges > 0 &&
        read_state_range_count(state->read_state) + ranges > RANGE_TOMBSTONES_MAX)
        status = status_raise(VARVE_BUSY);
    if (status == VARVE_OK && batch->conditions.count > 0)
        status = member_validate_locked(env, batch, state, pending);

    /* The conditions of later members must see what this one writes. */
    if (status == VARVE_OK && pending->decision == COMMIT_ACCEPTED && group->conditional)
        status = key_index_set_batch(&state->pending, pending->sealed.bytes,
                                     state->last_sequence + group->size.count + 1);

    request->status = status;
    if (status != VARVE_OK)
        pending->decision = COMMIT_REFUSED;
    if (pending->decision != COMMIT_ACCEPTED)
        return;
    commit_group_count(group, request, env->core->options.sync_writes);
    group->needs_time_held |= batch->conditions.count > 0 && batch->conditions.needs_time_held;
}

/* Takes a request of a turn out of its group, because what it may have read is not committed. One
 * that is refused anyway keeps its failure. */
static void member_pause(struct varve_write_request *request)
{
    if (pending_of(request)->decision == COMMIT_REFUSED)
        return;
    pending_of(request)->decision = COMMIT_REFUSED;
    request->status = VARVE_PAUSED;
}

/* Decides which members of the group are written, and reduces group->size to those. Validates them
 * in order, each as if the accepted ones before it were committed already. */
static void group_validate_locked(struct commit_env *env, struct commit_group *group)
    REQUIRES(env->lock)
{
    struct store_clock *clock = &env->core->clock;
    struct validation state = {0};
    state.read_state = read_state_slot_acquire(env->read_state, &state.last_sequence);

    /* Readers must not see a key expire that a member finds alive, and may renew. Whether there is
     * such a key is known only afterwards, so the time is held in any case until then. */
    state.time_ms = store_clock_hold(clock, core_store_time_ms(env->core));

    /* A turn's requests count on the revisions after its snapshot. The first write after a recovery
     * on a full disk may skip some. Each also counts on the turn's batches before it. */
    bool turn_has_failed = state.last_sequence != group->turn.sequence;

    group->size = (struct write_size){0};
    size_t index = 0;
    for (struct varve_write_request *r = group->requests.first; r != NULL; r = r->next, index++) {
        if (index < group->turn.count && turn_has_failed)
            member_pause(r);
        if (pending_of(r)->decision == COMMIT_ACCEPTED)
            member_decide_locked(env, group, r, &state);
        if (pending_of(r)->decision == COMMIT_REFUSED)
            turn_has_failed = true;
    }

    if (!group->needs_time_held)
        store_clock_release(clock);
    key_index_deinit(&state.pending);
    read_state_unref(state.read_state);
}

/* Gives each member its result, after the group has been committed or has failed with `status`. A
 * member that was refused keeps its own failure. */
static void results_set(struct commit_group *group, enum varve_status status)
{
    bool follows_failure = false;
    for (struct varve_write_request *r = group->requests.first; r != NULL; r = r->next) {
        enum commit_decision decision = pending_of(r)->decision;
        /* If the group failed, conflicting requests get its error too: the conflict may be with an
         * earlier member that was never committed. */
        if (decision == COMMIT_ACCEPTED || (decision == COMMIT_CONFLICT && status != VARVE_OK))
            r->status = status;
        else if (decision == COMMIT_CONFLICT)
            r->status = VARVE_CONFLICT;
        else if (decision == COMMIT_NO_BATCH && follows_failure)
            member_pause(r);

        if (decision != COMMIT_NO_BATCH && r->status != VARVE_OK)
            follows_failure = true;
        if (decision == COMMIT_NO_BATCH || r->status != VARVE_OK)
            r->revision = 0;
    }
}

void commit_group_account(struct commit_env *env, const struct commit_group *group,
                          enum varve_status status)
{
    struct core *core = env->core;
    if (status == VARVE_OK)
        histogram_record(&core->latencies[VARVE_LATENCY_GROUP],
                         env_mono_us(core->env) - group->began_us);
    stall_account_group(env->stall, status);
}

/* Writes the group's accepted members, and returns their status. */
static enum varve_status group_commit_locked(struct commit_env *env, struct commit_group *group)
    REQUIRES(env->lock)
{
    atomic_store_explicit(&env->core->gauges.last_commit_us, group->began_us, memory_order_relaxed);
    enum varve_status status = group_find_room_locked(env, group);

    /* A member's conditions may fail, its range deletions may exceed the store's limit, it may be
     * cancelled, or it may depend on a member that has been refused. */
    const bool may_shrink =
        group->conditional || group->has_delayed || group->size.ranges > 0 || group->turn.count > 0;
    if (status == VARVE_OK && may_shrink) {
        group_validate_locked(env, group);
        if (group->size.count == 0) /* no member is left to write */
            return VARVE_OK;
    }

    if (status == VARVE_OK)
        status = env->write(env, group);
    if (status == VARVE_OK)
        env->publish(env, group);
    commit_group_account(env, group, status);
    return status;
}

void commit_group_run_locked(struct commit_env *env, struct commit_group *group)
{
    assert(mutex_is_held(env->lock));
    const enum varve_status status =
        group->size.count > 0 ? group_commit_locked(env, group) : VARVE_OK;
    if (group->needs_time_held)
        store_clock_release(&env->core->clock);
    results_set(group, status);
}

struct request_list commit_group_take_again(struct commit_group *group, size_t *ret_count)
{
    struct request_list again = {0}, done = {0};
    size_t count = 0;
    if (!group->conditional) /* only conditions are ever reread */
        return again;

    /* A blocking caller rereads its keys itself, so its request is returned like the others. */
    while (group->requests.first != NULL) {
        struct varve_write_request *request = request_list_pop(&group->requests);
        bool needs_reread =
            request->receiver != NULL && pending_of(request)->decision == COMMIT_AGAIN;
        request_list_push(needs_reread ? &again : &done, request);
        if (needs_reread)
            count++;
    }
    group->requests = done;
    *ret_count = count;
    return again;
}
