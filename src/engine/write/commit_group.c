/*
 * The order is fixed: first do everything that may run out of space or memory. Then write one WAL
 * frame and sync it, insert into the memtable, and finally publish the visible sequence. See
 * "Failures" in DESIGN.md.
 */
#include "engine/write/commit_group.h"

#include <assert.h>

#include "engine/core/core.h"
#include "engine/write/conditions.h"
#include "engine/write/stall.h"

/* The maximum number of attempts to read a batch's condition keys without the lock. If a flush
 * makes every attempt stale, the keys are read under the lock. */
#define CONDITION_READS_MAX 4u

void commit_group_count(struct commit_group *group, struct varve_write_request *request,
                        bool sync_by_default)
{
    struct pending *pending = pending_of(request);
    struct write_size *size = &group->size;
    pending->decision = COMMIT_ACCEPTED;
    group->conditional = group->conditional || request->batch->conditions.count > 0;
    size->count++;
    size->bytes += pending->sealed.bytes.size;
    size->entries += pending->sealed.op_count;
    size->entry_bytes += pending->sealed.entry_bytes;
    size->ranges += pending->sealed.ranges;
    size->puts = size->puts || pending->sealed.puts;
    size->sync = size->sync || request_syncs(request, sync_by_default);
}

/* Refuses the group's requests that contain a put, and keeps those that only delete. */
static void group_keep_deletes(struct commit_group *group, bool sync_by_default)
{
    struct commit_group deletes = {.requests = group->requests,
                                   .began_us = group->began_us,
                                   .conditional = group->conditional};
    for (struct varve_write_request *r = group->requests.first; r != NULL; r = r->next) {
        if (!pending_of(r)->sealed.puts) {
            commit_group_count(&deletes, r, sync_by_default);
            continue;
        }
        pending_of(r)->decision = COMMIT_REFUSED;
        r->status = status_raise(VARVE_NO_SPACE);
    }
    *group = deletes;
}

static enum varve_status group_find_room_locked(struct commit_env *env, struct commit_group *group)
{
    enum varve_status status = env->find_room(env, &group->size);
    if (status != VARVE_NO_SPACE || !group->size.puts)
        return status;
    group_keep_deletes(group, env->core->options.sync_writes);
    return group->size.count > 0 ? env->find_room(env, &group->size) : status;
}

/* Validates the conditions of one request. If the read of its condition keys is stale, the decision
 * is COMMIT_AGAIN; after CONDITION_READS_MAX reads, this function rereads the keys itself. */
static enum varve_status member_validate_locked(struct commit_env *env, struct varve_batch *batch,
                                                const struct read_state *read_state,
                                                uint64_t last_sequence,
                                                const struct key_index *pending,
                                                enum commit_decision *ret_decision)
{
    enum varve_status status = VARVE_OK;
    bool hold = false;

    if (!conditions_are_covered(batch, read_state, last_sequence)) {
        if (batch->conditions.reads < CONDITION_READS_MAX) {
            *ret_decision = COMMIT_AGAIN;
            return VARVE_OK;
        }
        status = env->observe(env, batch, false);
    }
    if (status == VARVE_OK)
        status =
            conditions_validate(batch, read_state, pending, core_store_time_ms(env->core), &hold);
    if (status == VARVE_OK)
        *ret_decision = hold ? COMMIT_ACCEPTED : COMMIT_CONFLICT;
    return status;
}

/* Validates all members in order, each as if the accepted ones before it were committed already.
 * Refuses those whose range deletions do not fit into the list of tombstones. */
static void group_validate_locked(struct commit_env *env, struct commit_group *group)
{
    struct commit_group accepted = {.requests = group->requests,
                                    .began_us = group->began_us,
                                    .conditional = group->conditional};
    struct key_index pending = {0};
    uint64_t last_sequence = 0;
    struct read_state *read_state = read_state_slot_acquire(env->read_state, &last_sequence);

    for (struct varve_write_request *r = group->requests.first; r != NULL; r = r->next) {
        enum commit_decision decision = COMMIT_ACCEPTED;
        enum varve_status status = VARVE_OK;
        if (pending_of(r)->decision == COMMIT_REFUSED)
            continue;

        if (pending_of(r)->sealed.ranges > 0 && read_state_range_count(read_state) +
                                                        accepted.size.ranges +
                                                        pending_of(r)->sealed.ranges >
                                                    RANGE_TOMBSTONES_MAX)
            status = status_raise(VARVE_BUSY);
        else if (r->batch->conditions.count > 0)
            status = member_validate_locked(env, r->batch, read_state, last_sequence, &pending,
                                            &decision);

        /* The conditions of later members must see what this one writes. */
        if (status == VARVE_OK && decision == COMMIT_ACCEPTED && group->conditional)
            status = key_index_set_batch(&pending, pending_of(r)->sealed.bytes,
                                         last_sequence + accepted.size.count + 1);
        if (status == VARVE_OK && decision == COMMIT_ACCEPTED)
            commit_group_count(&accepted, r, env->core->options.sync_writes);

        r->status = status;
        pending_of(r)->decision = status == VARVE_OK ? decision : COMMIT_REFUSED;
    }

    key_index_deinit(&pending);
    read_state_unref(read_state);
    *group = accepted;
}

static void results_set(struct commit_group *group, enum varve_status status)
{
    for (struct varve_write_request *r = group->requests.first; r != NULL; r = r->next) {
        enum commit_decision decision = pending_of(r)->decision;
        /* If the group failed, conflicting requests get its error too: the conflict may be with an
         * earlier member that was never committed. */
        if (decision == COMMIT_ACCEPTED || (decision == COMMIT_CONFLICT && status != VARVE_OK))
            r->status = status;
        else if (decision == COMMIT_CONFLICT)
            r->status = VARVE_CONFLICT;
        if (r->status != VARVE_OK)
            r->revision = 0;
    }
}

void commit_group_account(struct commit_env *env, const struct commit_group *group,
                          enum varve_status status)
{
    struct core *core = env->core;
    if (status == VARVE_OK && group->size.puts)
        core_space_back(core, CORE_NO_SPACE_LOG);
    if (status == VARVE_OK)
        histogram_record(&core->latencies[VARVE_LATENCY_GROUP],
                         env_mono_us(core->env) - group->began_us);
    stall_account_group(env->stall, status);
}

void commit_group_run_locked(struct commit_env *env, struct commit_group *group)
{
    struct core *core = env->core;
    assert(mutex_is_held(env->lock));
    if (group->requests.first == NULL)
        return;
    atomic_store_explicit(&core->figures.last_commit_us, group->began_us, memory_order_relaxed);
    enum varve_status status = group_find_room_locked(env, group);
    if (status == VARVE_OK && (group->conditional || group->size.ranges > 0)) {
        group_validate_locked(env, group);
        if (group->size.count == 0) {
            results_set(group, VARVE_OK);
            return;
        }
    }
    if (status == VARVE_OK)
        status = env->write(env, group);
    if (status == VARVE_OK)
        env->publish(env, group);
    commit_group_account(env, group, status);
    results_set(group, status);
}

struct request_list commit_group_take_again(struct commit_group *group, size_t *ret_count)
{
    struct request_list again = {0}, done = {0};
    size_t count = 0;
    if (!group->conditional)
        return again;

    /* A blocking caller rereads its keys itself, so its request is returned like the others. */
    while (group->requests.first != NULL) {
        struct varve_write_request *request = request_list_pop(&group->requests);
        bool goes_again =
            request->receiver != NULL && pending_of(request)->decision == COMMIT_AGAIN;
        request_list_push(goes_again ? &again : &done, request);
        if (goes_again)
            count++;
    }
    group->requests = done;
    *ret_count = count;
    return again;
}
