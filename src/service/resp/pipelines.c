/*
 * Only one commit is in flight at a time. Further writes wait for it, but reads do not. A single
 * client may cause a whole batch to fail, so the clients of a failed batch retry in separate
 * transactions.
 *
 * A batch with hundreds of conditions would nearly always conflict with another loop's batch. So a
 * transaction with many reads is committed in parts, which succeed or fail independently. If a
 * pipeline has read another pipeline's uncommitted write, both go into the same part, as do all
 * pipelines between them. Every other read becomes a commit condition of the reader's part. So the
 * parts are serializable in any order.
 *
 * In a cluster a batch may lose often, or be held back, which must not delay writes to other keys.
 * So there each pipeline first commits by itself. Only those that have lost on one and the same key
 * share the loop's transaction.
 */
#include "service/resp/pipelines.h"

#include <assert.h>
#include <stddef.h>

#include "base/minmax.h"
#include "engine/core/server_hooks.h"
#include "engine/replica/checked_keys.h"
#include "service/config/limits.h"
#include "service/resp/command_log.h"
#include "service/resp/dispatch.h"
#include "service/state/node.h"
#include "service/transaction/counter.h"

/* In a cluster, one of this many attempts of a pipeline commits by itself, beginning with the
 * first. So a pipeline does not keep losing because of another one in its batch. */
#define ATTEMPTS_PER_OWN_COMMIT 8u
#define PART_CONDITIONS 16u /* a part grows until it has at least this many conditions */

static bool any_member_may_have_left(struct varve_sender *sender)
{
    const struct command_part *part =
        container_of(sender, struct command_part, scheduler.hold.sender);
    struct session *session = part->first_member;
    for (size_t i = 0; i < part->member_count; i++, session = session->next_waiting)
        if (session->scheduler.hold.sender.may_have_left(&session->scheduler.hold.sender))
            return true;
    return false;
}

/* Returns the earlier of two values of `held_at`, where 0 stands for "not held back". */
static uint64_t earlier_hold(uint64_t a, uint64_t b)
{
    return a == 0 || b == 0 ? a + b : min_u64(a, b);
}

void pipelines_init(struct pipelines *pipelines, struct event_loop *loop,
                    struct session_list *ready)
{
    *pipelines = (struct pipelines){.loop = loop, .ready = ready};
    pipelines->transaction.max_value_bytes = loop->service->config->engine.max_value_bytes;
    session_list_init(&pipelines->members);
    session_list_init(&pipelines->waiting);
    for (size_t i = 0; i < COMMAND_PARTS_MAX; i++)
        scheduler_init(&pipelines->parts[i].scheduler, loop->service, &loop->mailbox, NULL, NULL);
}

void pipelines_deinit(struct pipelines *pipelines)
{
    transaction_deinit(&pipelines->transaction);
    for (size_t i = 0; i < COMMAND_PARTS_MAX; i++)
        varve_batch_free(pipelines->parts[i].scheduler.request.write.batch);
}

/* Returns whether the next pipeline of a session on a node may use the loop's transaction. */
static bool shares_transaction(const struct pipelines *pipelines, const struct session *session)
{
    const bool has_lost = session->in_at < session->lost_until;
    if (!has_lost || session->scheduler.conflicts % ATTEMPTS_PER_OWN_COMMIT == 0)
        return false;
    const struct session *member = pipelines->members.first;
    return member == NULL || member->lost_key_hash == session->lost_key_hash;
}

struct transaction *pipelines_transaction(struct pipelines *pipelines, struct session *session)
{
    /* A client that has hung up may be about to send a newer write on another connection. So its
     * writes go to the store immediately, and never share a batch with that write. */
    if (session->has_hung_up)
        return &session->transaction;
    if (service_is_node(pipelines->loop->service) && !shares_transaction(pipelines, session))
        return &session->transaction;

    struct transaction *transaction = &pipelines->transaction;
    if (pipelines->pending > 0 || transaction_is_full(transaction) ||
        transaction_write_count(transaction) > LIMIT_BATCH_OPS ||
        (pipelines->alone > 0 && pipelines->members.first != NULL))
        return NULL;
    transaction->db = service_db(pipelines->loop->service);
    transaction->depends_on = SIZE_MAX;
    return transaction;
}

void pipelines_wait(struct pipelines *pipelines, struct session *session)
{
    session->is_waiting = true;
    session_list_add_waiting(&pipelines->waiting, session);
}

void pipelines_wake(struct pipelines *pipelines)
{
    for (struct session *s = session_list_take(&pipelines->waiting), *next = NULL; s != NULL;
         s = next) {
        next = s->next_waiting;
        s->is_waiting = false;
        session_list_add_ready(pipelines->ready, s);
    }
}

/* Empties the shared transaction after its commit, and wakes the sessions that have waited for
 * that. Batches are kept for the next commit unless they have grown large. */
static void reset_transaction(struct pipelines *pipelines)
{
    transaction_clear(&pipelines->transaction, 2 * COMMANDS_TRANSACTION_BYTES);
    for (size_t i = 0; i < pipelines->part_count; i++) {
        struct varve_batch **batch = &pipelines->parts[i].scheduler.request.write.batch;
        size_t kept_bytes =
            i == 0 ? COMMANDS_TRANSACTION_BYTES : COMMANDS_TRANSACTION_BYTES / COMMAND_PARTS_MAX;
        if (*batch != NULL && varve_batch_bytes(*batch) > kept_bytes) {
            varve_batch_free(*batch);
            *batch = NULL;
        }
    }
    pipelines->part_count = 0;
    pipelines_wake(pipelines);
}

/* Ends one client's pipeline after its commit. After a failure, rewinds it so that its commands run
 * again or report the failure. `is_shared`: the batch had other pipelines too. */
static void end_pipeline(struct pipelines *pipelines, struct session *session,
                         const struct varve_write_request *commit, bool is_shared)
{
    struct scheduler *scheduler = &session->scheduler;
    enum varve_status status = commit->status;
    session_audit_deletion(session, status, commit->revision);
    work_end_commit(&session->work, status, commit->revision);
    if (status == VARVE_OK) {
        session_finish_pipeline(session, commit->revision);
        command_log_flush(session, commit->revision);
        return;
    }

    /* Either way its commands are served once more: to run again, or to report the failure. */
    session->outcome = COMMANDS_YIELD;
    if (status == VARVE_CONFLICT) {
        meter_add(&pipelines->loop->meter.command_conflicts, 1);
        session->lost_until = max_u64(session->lost_until, session->in_at);
    }
    if (scheduler_decide_commit(scheduler, &status, is_shared) == SCHEDULER_FINISH) {
        session_refuse_pipeline(session, status);
        return;
    }
    session_rewind_pipeline(session);

    /* If other clients may be the cause, limit an upcoming transaction to one session. In a batch
     * of its own, no other client can make it fail. */
    if (is_shared && scheduler->reason == RETRY_SHARED_FAILURE)
        pipelines->alone++;
}

/*
 * Returns whether `part` can be committed separately from `before`. Both must contain writes,
 * because the store does not commit a batch that has none.
 */
static bool can_split(const struct pipelines *pipelines, const struct command_part *before,
                      const struct command_part *part)
{
    return before->end.conditions - before->begin.conditions >= PART_CONDITIONS &&
           before->end.writes > before->begin.writes && part->end.writes > part->begin.writes &&
           pipelines->transaction.depends_on >= part->begin.writes &&
           pipelines->part_count < COMMAND_PARTS_MAX;
}

/* Plans the commit of the batch in the session's own transaction. pipelines_take_back frees it. */
static void plan_own_commit(struct session *session)
{
    scheduler_plan_commit(&session->scheduler, &session->transaction, VARVE_SYNC_DEFAULT);
    session->transaction.batch = NULL;
}

/* Commits a pipeline that has run in its session's own transaction. The result arrives in the
 * loop's mailbox, for pipelines_take_back. Without a batch to submit, the pipeline ends at once. */
static void commit_own_transaction(struct pipelines *pipelines, struct session *session)
{
    struct transaction *transaction = &session->transaction;
    const bool has_writes = transaction_write_count(transaction) > 0;
    const enum varve_status status =
        has_writes ? transaction_fill(transaction, (struct transaction_mark){0},
                                      transaction_mark(transaction), &transaction->batch)
                   : transaction_validate_reads(transaction);

    if (has_writes && status == VARVE_OK) {
        plan_own_commit(session);
        scheduler_hand_over(&session->scheduler);
    } else {
        /* This must not go through the mailbox. The next command may have planned a wait, such as a
         * read barrier, and the scheduler would take the delivery for the end of that. */
        const struct varve_write_request result = {.status = status};
        end_pipeline(pipelines, session, &result, /* is_shared */ false);
        session_list_add_ready(pipelines->ready, session);
    }
    transaction_deinit(transaction);
}

void pipelines_add(struct pipelines *pipelines, struct session *session,
                   struct transaction *transaction)
{
    if (transaction == &session->transaction) {
        commit_own_transaction(pipelines, session);
        return;
    }

    assert(session->in_pipeline && pipelines->pending == 0);
    assert(pipelines->part_count < COMMAND_PARTS_MAX); /* can_split keeps the last one free */
    struct command_part *part = &pipelines->parts[pipelines->part_count];

    /* The pipeline begins as a new part: all that the transaction has gained since the last one. */
    part->begin = part > pipelines->parts ? part[-1].end : (struct transaction_mark){0};
    part->end = transaction_mark(transaction);

    /* With a hot key it is bound to lose, and would take the other pipelines of its part along. So
     * it leaves for its rerun at once, which also saves it the wait for a sync. */
    if (scheduler_abandon_if_hot(&session->scheduler, transaction, part->begin)) {
        const struct varve_write_request lost = {.status = VARVE_CONFLICT};
        transaction_go_back(transaction, part->begin);
        end_pipeline(pipelines, session, &lost, /* is_shared */ false);
        session_list_add_ready(pipelines->ready, session);
        return;
    }

    session_list_add_waiting(&pipelines->members, session);
    pipelines->part_count++;
    part->first_member = session;
    part->member_count = 1;
    hold_begin_if_late(&session->scheduler.hold);
    session->scheduler.hold.is_checked = false; /* the part's sender stands in for its own */
    part->scheduler.hold.sender =
        (struct varve_sender){any_member_may_have_left, session->scheduler.hold.sender.held_at};
    part->conflicts = session->scheduler.conflicts;
    part->scheduler.token_generation = session->scheduler.token_generation;

    /* Merge it into the part before for as long as the two cannot be committed separately. A part
     * needs the oldest token generation of its members, which the earlier part has already. */
    for (; part > pipelines->parts && !can_split(pipelines, part - 1, part);
         part--, pipelines->part_count--) {
        part[-1].end = part->end;
        part[-1].member_count += part->member_count;
        uint64_t *held_at = &part[-1].scheduler.hold.sender.held_at;
        *held_at = earlier_hold(*held_at, part->scheduler.hold.sender.held_at);
        part[-1].conflicts = (unsigned)max_u64(part[-1].conflicts, part->conflicts);
    }
}

/* Ends the pipeline of each member with the result of its part, and makes the sessions ready. Call
 * it when all parts have their results. The members are listed in the order of the parts. */
static void end_all_pipelines(struct pipelines *pipelines)
{
    assert(pipelines->pending == 0);
    struct session *session = session_list_take(&pipelines->members);
    if (pipelines->alone > 0) /* this was one of the transactions with a single session */
        pipelines->alone--;

    for (size_t i = 0; i < pipelines->part_count; i++) {
        const struct command_part *part = &pipelines->parts[i];
        for (size_t member = 0; member < part->member_count; member++) {
            if (part->scheduler.hold.sender.held_at != 0)
                hold_begin(&session->scheduler.hold);
            end_pipeline(pipelines, session, &part->scheduler.request.write,
                         part->member_count > 1);
            session_list_add_ready(pipelines->ready, session);
            session = session->next_waiting;
        }
    }
    reset_transaction(pipelines);
}

/*
 * Queues the part's batch for submission. If that fails or there is nothing to write, sets the
 * part's final status instead.
 */
static void submit_part(struct pipelines *pipelines, struct command_part *part)
{
    struct varve_write_request *write = &part->scheduler.request.write;
    if (transaction_write_count(&pipelines->transaction) == 0) {
        write->status = transaction_validate_reads(&pipelines->transaction);
        return;
    }
    write->status =
        transaction_fill(&pipelines->transaction, part->begin, part->end, &write->batch);
    if (write->status != VARVE_OK)
        return;
    if (transaction_replaces_values(&pipelines->transaction, part->begin, part->end))
        varve_batch_set_sender(write->batch, &part->scheduler.hold.sender);

    /* A cluster uses the tries to let a batch win that keeps losing conflicts. Only a batch with
     * conditions can lose one. */
    const bool has_conditions = part->end.conditions > part->begin.conditions;
    part->scheduler.request.tries = has_conditions ? part->conflicts + 1 : 0;
    pipelines->pending++;
    scheduler_plan(&part->scheduler, SCHEDULER_TO_STORE);
    scheduler_hand_over(&part->scheduler);
}

size_t pipelines_commit(struct pipelines *pipelines)
{
    size_t sessions = 0;
    if (pipelines->pending > 0 || pipelines->members.first == NULL)
        return 0;
    for (size_t i = 0; i < pipelines->part_count; i++) {
        submit_part(pipelines, &pipelines->parts[i]);
        sessions += pipelines->parts[i].member_count;
    }
    if (pipelines->pending > 0)
        return sessions;

    /* Nothing was submitted, so all parts have their results already. */
    end_all_pipelines(pipelines);
    return 0;
}

bool pipelines_on_delivered(struct pipelines *pipelines, struct varve_write_request *write)
{
    /* VARVE_WOULD_BLOCK: checking the conditions needs the disk, so a worker submits the batch
     * again. That also applies to a session's own transaction. */
    struct scheduler *scheduler = container_of(write, struct scheduler, request.write);
    if (write->status == VARVE_WOULD_BLOCK && scheduler_is_committing(scheduler)) {
        enum varve_status status = scheduler_take_back(scheduler);
        if (scheduler_decide(scheduler, &status) == SCHEDULER_OFFLOAD) {
            scheduler_hand_over(scheduler);
            return true;
        }
    }

    const bool is_in_parts =
        (uintptr_t)write - (uintptr_t)pipelines->parts < sizeof pipelines->parts;
    if (!is_in_parts)
        return false;

    (void)!scheduler_take_back(scheduler); /* end_pipeline handles a failure for each member */
    pipelines->pending--;
    if (pipelines->pending == 0)
        end_all_pipelines(pipelines);
    return true;
}

/* Commands on other threads */

/* Makes the batch of the commands that have run on another thread. Never pauses: they have replied,
 * and each write has reserved what its commit needs. */
static enum varve_status seal_offloaded(struct session *session)
{
    /* transaction_seal would reserve more for the replies of reads that follow in a rerun. */
    struct transaction *transaction = &session->transaction;
    if (!work_is_rerun(&session->work))
        return transaction_seal(transaction);
    return transaction_fill(transaction, (struct transaction_mark){0},
                            transaction_mark(transaction), &transaction->batch);
}

/* Runs a step of an offloaded command, or a rerun. After the last step, plans the
 * commit of its writes, if it has any. */
enum varve_status pipelines_run_step(struct scheduler *scheduler)
{
    struct session *session = container_of(scheduler, struct session, scheduler);
    struct transaction *transaction = &session->transaction;
    enum varve_status status = commands_run_step(session);
    if (work_has_next_step(&session->work, status))
        return status;
    if (status == VARVE_OK && work_is_rerun(&session->work))
        commands_rerun_rest(session);

    /* Without writes there is nothing to validate, because all reads saw one snapshot. */
    if (transaction_write_count(transaction) > 0) {
        status = seal_offloaded(session);
        if (status == VARVE_OK)
            plan_own_commit(session);
    }
    transaction_deinit(transaction);
    return status;
}

enum varve_status pipelines_take_back(struct pipelines *pipelines, struct session *session)
{
    struct scheduler *scheduler = &session->scheduler;
    const enum varve_status status = scheduler_take_back(scheduler);
    if (status == VARVE_CONFLICT && scheduler->request.write.batch != NULL)
        session->lost_key_hash = checked_keys_hash_of_failed(scheduler->request.write.batch);
    varve_batch_free(scheduler->request.write.batch);
    scheduler->request.write.batch = NULL;
    if (!session->in_pipeline)
        return status;

    end_pipeline(pipelines, session, &scheduler->request.write, /* is_shared */ false);
    return VARVE_OK;
}
