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
 */
#include "service/resp/pipelines.h"

#include <stddef.h>

#include "base/minmax.h"
#include "service/config/limits.h"
#include "service/core/service.h"
#include "service/resp/dispatch.h"

/* After this many consecutive conflicts, a client retries in a transaction of its own. */
#define CONFLICTS_MAX 3u
#define PART_CONDITIONS 16u /* a part grows until it has at least this many conditions */

void pipelines_init(struct pipelines *pipelines, struct event_loop *loop, struct mailbox *mailbox,
                    struct session_list *ready)
{
    *pipelines = (struct pipelines){.loop = loop, .mailbox = mailbox, .ready = ready};
    pipelines->transaction.max_value_bytes = loop->service->config->engine.max_value_bytes;
    session_list_init(&pipelines->members);
    session_list_init(&pipelines->waiting);
}

void pipelines_deinit(struct pipelines *pipelines)
{
    transaction_deinit(&pipelines->transaction);
    for (size_t i = 0; i < COMMAND_PARTS_MAX; i++)
        varve_batch_free(pipelines->parts[i].write.batch);
}

struct transaction *pipelines_open(struct pipelines *pipelines)
{
    struct transaction *transaction = &pipelines->transaction;
    if (pipelines->pending > 0 || transaction_is_full(transaction) ||
        transaction_write_count(transaction) > LIMIT_BATCH_OPS ||
        (pipelines->alone > 0 && pipelines->members.first != NULL))
        return NULL;
    transaction->db = service_db(pipelines->loop->service);
    transaction->depends_on = SIZE_MAX;
    return transaction;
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

void pipelines_add(struct pipelines *pipelines, struct session *session)
{
    session_list_add_waiting(&pipelines->members, session);
    struct command_part *part = &pipelines->parts[pipelines->part_count++];
    part->begin = part > pipelines->parts ? part[-1].end : (struct transaction_mark){0};
    part->end = transaction_mark(&pipelines->transaction);
    part->member_count = 1;
    part->conflicts = session->conflicts;
    for (; part > pipelines->parts && !can_split(pipelines, part - 1, part);
         part--, pipelines->part_count--) {
        part[-1].end = part->end;
        part[-1].member_count += part->member_count;
        part[-1].conflicts = (unsigned)max_u64(part[-1].conflicts, part->conflicts);
    }
}

void pipelines_wait(struct pipelines *pipelines, struct session *session)
{
    session->is_waiting = true;
    session_list_add_waiting(&pipelines->waiting, session);
}

static void clear(struct pipelines *pipelines)
{
    transaction_clear(&pipelines->transaction, 2 * COMMANDS_TRANSACTION_BYTES);
    for (size_t i = 0; i < pipelines->part_count; i++) {
        struct varve_batch **batch = &pipelines->parts[i].write.batch;
        size_t kept_bytes =
            i == 0 ? COMMANDS_TRANSACTION_BYTES : COMMANDS_TRANSACTION_BYTES / COMMAND_PARTS_MAX;
        if (*batch != NULL && varve_batch_bytes(*batch) > kept_bytes) {
            varve_batch_free(*batch);
            *batch = NULL;
        }
    }
    pipelines->part_count = 0;
    for (struct session *s = session_list_take(&pipelines->waiting), *next = NULL; s != NULL;
         s = next) {
        next = s->next_waiting;
        s->is_waiting = false;
        session_list_add_ready(pipelines->ready, s);
    }
}

/* Handles one client's pipeline after the commit of its part has failed. */
static void fail_pipeline(struct pipelines *pipelines, struct session *session,
                          enum varve_status status, bool is_alone)
{
    uint64_t now_ms = pipelines->loop->now_ms;
    session->outcome = COMMANDS_ENOUGH; /* its remaining commands must still be served */
    if (status == VARVE_CONFLICT) {
        pipelines->alone += ++session->conflicts % CONFLICTS_MAX == 0 && !is_alone;
        if (session->conflicts_since_ms == 0)
            session->conflicts_since_ms = now_ms;
        if (now_ms - session->conflicts_since_ms <=
            pipelines->loop->settings->config.request_timeout_ms)
            session_go_back(session);
        else
            session_refuse_pipeline(session, VARVE_BUSY);
    } else if (status == VARVE_MOVED) {
        session_go_back(session);
    } else if (is_alone || status == VARVE_OUTCOME_UNKNOWN || status == VARVE_NO_QUORUM) {
        session_refuse_pipeline(session, status);
    } else {
        pipelines->alone++;
        session_go_back(session);
    }
}

static void finish(struct pipelines *pipelines)
{
    struct session *session = session_list_take(&pipelines->members);
    pipelines->alone -= pipelines->alone > 0;
    for (struct command_part *part = pipelines->parts;
         part < pipelines->parts + pipelines->part_count; part++) {
        if (part->write.status == VARVE_CONFLICT)
            meter_add(&pipelines->loop->meter.command_conflicts, 1);
        for (size_t i = 0; i < part->member_count; i++, session = session->next_waiting) {
            if (part->write.status == VARVE_OK)
                session_finish_pipeline(session);
            else
                fail_pipeline(pipelines, session, part->write.status, part->member_count == 1);
            session_list_add_ready(pipelines->ready, session);
        }
    }
    clear(pipelines);
}

/* Runs on a worker and resubmits a part whose conditions cannot be checked without blocking. */
static void run_commit(struct thread_job *job)
{
    struct command_part *part = container_of(job, struct command_part, job);
    service_submit(part->service, &part->write, WORK_ON_WORKER);
}

/* Checks that the reads of pipelines that have written nothing saw one state of the store. This
 * repeats reads that the pipelines have been charged for, and that have passed their barriers. */
static enum varve_status validate(struct transaction *transaction)
{
    enum varve_status status = VARVE_OK;
    if (transaction_mark(transaction).conditions < 2)
        return status;
    struct work work;
    transaction->work = &work;
    do {
        work = (struct work){.has_barrier = true};
        status = transaction_seal(transaction);
    } while (status == VARVE_WOULD_BLOCK && work_is_spent(&work));
    transaction->work = NULL;
    return status == VARVE_WOULD_BLOCK ? VARVE_CONFLICT : status;
}

/*
 * Queues the part's batch for submission. If that fails or there is nothing to write, sets the
 * part's final status instead.
 */
static void gather(struct pipelines *pipelines, struct command_part *part)
{
    struct varve_write_request *write = &part->write;
    *write = (struct varve_write_request){.batch = write->batch,
                                          .receiver = &pipelines->mailbox->receiver,
                                          .sync = VARVE_SYNC_DEFAULT};
    if (transaction_write_count(&pipelines->transaction) == 0) {
        write->status = validate(&pipelines->transaction);
        return;
    }
    write->status =
        transaction_fill(&pipelines->transaction, part->begin, part->end, &write->batch);
    if (write->status != VARVE_OK)
        return;
    write->tries = part->end.conditions > part->begin.conditions ? part->conflicts + 1 : 0;
    pipelines->pending++;
    mailbox_gather(pipelines->mailbox, write);
}

size_t pipelines_commit(struct pipelines *pipelines)
{
    size_t sessions = 0;
    if (pipelines->pending > 0 || pipelines->members.first == NULL)
        return 0;
    for (size_t i = 0; i < pipelines->part_count; i++) {
        gather(pipelines, &pipelines->parts[i]);
        sessions += pipelines->parts[i].member_count;
    }
    if (pipelines->pending > 0)
        return sessions;
    finish(pipelines);
    return 0;
}

/* Ends the pipeline that a session has had on a worker, if its command has written, or its wait
 * for a barrier. */
static struct session *take_back(struct pipelines *pipelines, struct session *session)
{
    enum varve_status status = session->delivery.status;
    if (session->outcome == COMMANDS_NEED_BARRIER)
        work_end_barrier(&session->work, status);
    varve_batch_free(session->delivery.batch);
    session->delivery = (struct varve_write_request){0};
    if (session->is_joined && status == VARVE_OK)
        session_finish_pipeline(session);
    else if (session->is_joined)
        fail_pipeline(pipelines, session, status, true);
    return session;
}

struct session *pipelines_on_delivered(struct pipelines *pipelines,
                                       struct varve_write_request *write)
{
    if ((uintptr_t)write - (uintptr_t)pipelines->parts >= sizeof pipelines->parts)
        return take_back(pipelines, container_of(write, struct session, delivery));
    struct command_part *part = container_of(write, struct command_part, write);
    if (write->status == VARVE_WOULD_BLOCK) {
        part->service = pipelines->loop->service;
        part->job.run = run_commit;
        part->job.priority = THREAD_JOB_HIGH;
        thread_pool_submit(pipelines->loop->service->workers, &part->job);
    } else if (--pipelines->pending == 0) {
        finish(pipelines);
    }
    return NULL;
}

/* Other threads. The slices of a command take turns with other jobs. Its writes are submitted
 * without waiting, so that a write stall holds no worker. */

static void run_slice(struct thread_job *job)
{
    struct session *session = container_of(job, struct session, job);
    struct service *service = session->loop->service;
    struct transaction *transaction = &session->transaction;
    struct varve_write_request *delivery = &session->delivery;
    enum commands_outcome outcome = commands_serve(session, transaction, WORK_ON_WORKER);
    if (outcome == COMMANDS_NEED_DISK || outcome == COMMANDS_NEED_WALK) {
        thread_pool_submit(outcome == COMMANDS_NEED_WALK ? service->scanners : service->workers,
                           job);
        return;
    }
    /* Without writes there is nothing to validate, because all reads saw one snapshot. */
    if (transaction_write_count(transaction) > 0)
        delivery->status = transaction_seal(transaction);
    if (transaction_write_count(transaction) > 0 && delivery->status == VARVE_OK) {
        delivery->batch = transaction->batch;
        delivery->tries = transaction->conditions.size > 0 ? session->conflicts + 1 : 0;
        transaction->batch = NULL;
    }
    transaction_deinit(transaction);
    if (delivery->batch != NULL)
        service_submit(service, delivery, WORK_ON_WORKER);
    else
        delivery->receiver->deliver(delivery->receiver, delivery);
}

void command_workers_serve(struct session *session, bool walks,
                           struct varve_write_receiver *receiver)
{
    struct service *service = session->loop->service;
    session->delivery.receiver = receiver;
    session->job.run = run_slice;
    session->job.priority = THREAD_JOB_HIGH;
    thread_pool_submit(walks ? service->scanners : service->workers, &session->job);
}
