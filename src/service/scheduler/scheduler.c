/* Read `decide` first: it has a case for each reason why a request runs again. */
#include "service/scheduler/scheduler.h"

#include "base/hash.h"
#include "base/minmax.h"
#include "engine/core/server_hooks.h"
#include "engine/write/commit_turn.h"
#include "os/clock.h"
#include "service/config/limits.h"
#include "service/state/node.h"
#include "service/transaction/counter.h"

/* An attempt with this much work, such as 120 adds, waits for its rerun among the long ones. */
#define LONG_ATTEMPT_BYTES (WORK_TURN_BYTES / 16)

/* On a node, a request pauses each time that it has lost this many attempts with priority. The
 * first of them shows how long an attempt takes, and the next ones may lose to entries that were
 * already on their way, of which a node has up to eight. It must not pause earlier: other writes
 * would wait for it while it sleeps, or overtake it. */
#define PRIORITY_LOSSES_MAX 8u
/* The pause is a quarter to a half of the time since its first conflict, but at most a second. */
#define BACKOFF_FRACTION 4u
#define BACKOFF_MS_MAX 1000u

void scheduler_init(struct scheduler *scheduler, struct service *service, struct mailbox *mailbox,
                    struct work *work, scheduler_step_fn *step)
{
    scheduler->service = service;
    scheduler->mailbox = mailbox;
    scheduler->work = work;
    scheduler->step = step;
    scheduler->request.write.receiver = &mailbox->receiver;
    if (work != NULL) {
        work->quotas = &service->quotas;
        work->tombstones = &service->tombstones;
        work->caches = &service->caches;
    }
}

/* Deciding */

static enum scheduler_action offload_to(struct scheduler *scheduler,
                                        enum scheduler_destination destination)
{
    scheduler->destination = destination;
    return SCHEDULER_OFFLOAD;
}

static enum scheduler_action wait_for(struct scheduler *scheduler,
                                      enum scheduler_destination destination)
{
    scheduler->destination = destination;
    return SCHEDULER_WAIT;
}

static enum varve_status check_barrier(struct scheduler *scheduler)
{
    return barrier_check(service_db(scheduler->service), scheduler->work);
}

/* A request that is known to read passes its barrier before it leaves the loop. Otherwise the other
 * thread would only send it back. */
static enum scheduler_action offload_reader(struct scheduler *scheduler,
                                            enum scheduler_destination destination)
{
    if (check_barrier(scheduler) == VARVE_PAUSED)
        return wait_for(scheduler, SCHEDULER_TO_BARRIER);
    return offload_to(scheduler, destination);
}

static enum scheduler_action wait_for_slot(struct scheduler *scheduler)
{
    struct routing *routing = &scheduler->work->routing;
    if (!routing->is_overdue)
        return wait_for(scheduler, SCHEDULER_TO_SLOT);

    /* The move takes too long. Nobody is known to serve the slot, so the client tries later. */
    routing->refusal = REFUSAL_FROZEN;
    return SCHEDULER_FINISH;
}

static enum varve_status refuse_for_stall(struct work *work)
{
    work->is_refused_by_stall = true;
    return VARVE_BUSY;
}

enum varve_status scheduler_admit_write(struct scheduler *scheduler)
{
    struct service *service = scheduler->service;

    /* A node that is cut off refuses the write itself, and so that clients turn to another one. */
    if (service_stall_ms(service) >= LIMIT_STALL_MS && !service_is_unready_node(service))
        return refuse_for_stall(scheduler->work);

    /* While few connections are open, few writes can wait. That saves them the lock of the
     * quotas. */
    if (!service_is_crowded(service))
        return VARVE_OK;
    return work_reserve(scheduler->work, RESOURCE_WRITES, 1);
}

enum varve_status scheduler_admit_attempt(struct scheduler *scheduler)
{
    if (scheduler->conflicts == 0)
        return VARVE_OK;
    if (scheduler->backoff.until_ms != 0)
        return work_pause(scheduler->work, RETRY_BACKOFF);

    /* In a cluster etcd sets the order of commits, so a request can only try again. */
    if (service_is_node(scheduler->service))
        return VARVE_OK;

    RETURN_UNLESS_OK(scheduler_admit_write(scheduler));
    return work_pause(scheduler->work, RETRY_IN_COMMIT);
}

enum varve_status scheduler_admit_job(struct scheduler *scheduler)
{
    const enum scheduler_destination destination = scheduler->destination;
    const bool is_job = destination == SCHEDULER_TO_SLOW_WORKER ||
                        destination == SCHEDULER_TO_WRITER ||
                        destination == SCHEDULER_TO_TOKENS_OF_ALL;
    if (!is_job || work_reserve(scheduler->work, RESOURCE_JOBS, 1) == VARVE_OK)
        return VARVE_OK;

    scheduler->destination = SCHEDULER_TO_NOBODY;
    return VARVE_BUSY;
}

/* Returns whether a write stall keeps the request from getting the resource that it has been
 * denied, and has lasted too long to be waited for. */
static bool is_denied_by_stall(const struct scheduler *scheduler)
{
    return resource_is_held_by_writes(scheduler->work->waiter.resource) &&
           service_stall_refuses_waits(scheduler->service);
}

static enum scheduler_action wait_for_resource(struct scheduler *scheduler,
                                               enum varve_status *status)
{
    if (is_denied_by_stall(scheduler)) {
        *status = refuse_for_stall(scheduler->work);
        return SCHEDULER_FINISH;
    }
    if (scheduler->work->has_given_up) {
        *status = work_is_cancelled(scheduler->work) ? VARVE_CANCELLED : VARVE_BUSY;
        return SCHEDULER_FINISH;
    }
    scheduler->work->waiter.until_ms = 0; /* wait for request_timeout */
    return wait_for(scheduler, SCHEDULER_TO_WAIT_QUEUE);
}

/* Decides what follows when this node's slot map has refused a request with VARVE_MOVED. That map
 * may be outdated, so the request may first have to wait for a barrier or for the slot. With
 * SCHEDULER_FINISH the refusal stands, unless `*status` now has the failure of the barrier. */
static enum scheduler_action confirm_refusal(struct scheduler *scheduler, enum varve_status *status)
{
    const struct routing *routing = &scheduler->work->routing;

    /* The protocol forwards the request to another group, which checks it again. So the map has to
     * be confirmed only if a group has already sent the request back (`doubts_hints`). */
    if (routing_is_forwarded(routing) && !routing->doubts_hints)
        return SCHEDULER_FINISH;

    /* This node may be behind. After a barrier its map is the group's present one. */
    const enum varve_status barrier = check_barrier(scheduler);
    if (barrier == VARVE_PAUSED)
        return wait_for(scheduler, SCHEDULER_TO_BARRIER);
    if (barrier != VARVE_OK) {
        *status = barrier;
        return SCHEDULER_FINISH;
    }

    /* The source of a move may have given the slot away already, and would send the client back
     * here. So the request waits until the source has been asked. */
    if (routing->refusal == REFUSAL_WRONG_GROUP && routing_is_incoming(routing) &&
        !routing->has_polled_source)
        return wait_for_slot(scheduler);
    return SCHEDULER_FINISH;
}

/* Plans a pause for a request that keeps losing although its keys are reserved, as to expiries. The
 * pauses grow with its time, and so exponentially, and have jitter. */
static void plan_backoff(struct scheduler *scheduler, uint64_t now_ms, uint64_t last_attempt_ms)
{
    const uint64_t age_ms = now_ms - scheduler->first_conflict_ms;
    const uint64_t half_ms = min_u64(age_ms / BACKOFF_FRACTION, BACKOFF_MS_MAX / 2);
    const uint64_t jitter_ms = monotonic_us() % (half_ms + 1);
    scheduler->backoff.until_ms = min_u64(now_ms + half_ms + jitter_ms, last_attempt_ms);

    /* It also gives up its rank. Otherwise no other request could get the reservation. */
    scheduler->conflicts = 1;
    scheduler->priority_losses = 0;
}

/* Counts a conflict, and returns whether the request may try once more. */
static bool count_conflict_and_may_retry(struct scheduler *scheduler)
{
    scheduler->conflicts++;
    scheduler->is_long |= scheduler->work->spent >= LONG_ATTEMPT_BYTES;
    if (!service_is_node(scheduler->service)) /* its next attempt cannot lose */
        return true;

    const uint64_t now_ms = monotonic_ms();
    if (scheduler->conflicts == 1)
        scheduler->first_conflict_ms = now_ms;
    const uint64_t deadline_ms =
        scheduler->first_conflict_ms + atomic_load(&scheduler->service->request_timeout_ms);
    if (now_ms > deadline_ms)
        return false;

    if (service_has_lost_with_priority(scheduler->service, scheduler->conflicts))
        scheduler->priority_losses++;
    if (scheduler->priority_losses == PRIORITY_LOSSES_MAX)
        plan_backoff(scheduler, now_ms, /* last_attempt_ms */ deadline_ms + 1);
    return true;
}

/* Returns what the protocol has to do with a request that could not finish, for this `reason`:
 * restart it, wait, move it to another thread, or respond. Sets the destination of a wait or a
 * move. If the request has to give up, replaces `*status` with the failure for the response. */
static enum scheduler_action decide(struct scheduler *scheduler, enum retry_reason reason,
                                    enum varve_status *status)
{
    scheduler->reason = reason;
    switch (reason) {
    case RETRY_NONE: /* the status is final */
        break;

    /* An event loop serves many clients, so it never waits for the disk or works for long. */
    case RETRY_DISK:
    case RETRY_LONG_WORK:
        return offload_to(scheduler, SCHEDULER_TO_WORKER);
    case RETRY_CONDITIONS_ON_DISK:
        return offload_to(scheduler, SCHEDULER_TO_STORE_BY_WORKER);
    case RETRY_SCAN:
        return offload_reader(scheduler, SCHEDULER_TO_SCANNER);

    /* The time slice on the loop is over. Only a request for which a whole time slice is too little
     * goes to a worker, where run_step gives it one step after the other. */
    case RETRY_BUDGET:
        if (scheduler->work->shares_time_slice)
            return SCHEDULER_RESTART; /* in a new time slice */
        return offload_reader(scheduler, SCHEDULER_TO_WORKER);

    /* This waits for the disk like a write, and so is refused like one. */
    case RETRY_SYNC:
        if (!service_stall_refuses_waits(scheduler->service))
            return offload_to(scheduler, SCHEDULER_TO_WRITER);
        *status = refuse_for_stall(scheduler->work);
        break;

    /* Writers have outrun the evictor. During a write stall, its deletes wait too. */
    case RETRY_CACHE_FULL:
        if (!service_stall_refuses_waits(scheduler->service))
            return wait_for(scheduler, SCHEDULER_TO_CACHE);
        *status = refuse_for_stall(scheduler->work);
        break;

    /* This node may not have all acknowledged writes yet, or may not serve the key just now. */
    case RETRY_BARRIER:
        return wait_for(scheduler, SCHEDULER_TO_BARRIER);
    case RETRY_SLOT_FROZEN:
        return wait_for_slot(scheduler);
    case RETRY_NOT_HERE:
        return confirm_refusal(scheduler, status);

    /* The resource is used up, or the request's token already holds its share. */
    case RETRY_QUOTA:
        return wait_for_resource(scheduler, status);

    /* What has stopped the last attempt is gone, or may not concern this request. */
    case RETRY_WAIT_IS_OVER:
    case RETRY_MAP_CHANGED:
    case RETRY_SHARED_FAILURE:
        return SCHEDULER_RESTART;

    /* A key that the request has read has changed before its commit. The protocol discards that
     * attempt, and scheduler_admit_attempt then gives one of the next two reasons. */
    case RETRY_CONFLICT:
        if (count_conflict_and_may_retry(scheduler))
            return SCHEDULER_RESTART;
        break;
    case RETRY_IN_COMMIT:
        return offload_to(scheduler, SCHEDULER_TO_COMMIT_THREAD);
    case RETRY_BACKOFF:
        return wait_for(scheduler, SCHEDULER_TO_TIMER);
    }
    return SCHEDULER_FINISH;
}

/* Returns why a request that the slot map has refused should run again; RETRY_NONE: it should
 * not. */
static enum retry_reason reason_of_refusal(enum refusal refusal)
{
    switch (refusal) {
    case REFUSAL_OUTDATED:
        return RETRY_MAP_CHANGED;
    case REFUSAL_FROZEN:
        return RETRY_SLOT_FROZEN;
    case REFUSAL_CROSS_SLOT:
    case REFUSAL_NEEDS_GROUP:
        return RETRY_NONE; /* only a group with all slots would take it, so none is waited for */
    default:
        return RETRY_NOT_HERE;
    }
}

enum scheduler_action scheduler_decide(struct scheduler *scheduler, enum varve_status *status)
{
    switch (*status) {
    case VARVE_PAUSED: /* the handler has left the reason in its work */
        return decide(scheduler, work_end_pause(scheduler->work), status);
    case VARVE_MOVED: /* the slot map has refused a key */
        return decide(scheduler, reason_of_refusal(scheduler->work->routing.refusal), status);
    case VARVE_WOULD_BLOCK: /* only from a commit; a read returns VARVE_PAUSED instead */
        return decide(scheduler, RETRY_CONDITIONS_ON_DISK, status);
    default:
        return decide(scheduler, RETRY_NONE, status);
    }
}

enum scheduler_action scheduler_decide_commit(struct scheduler *scheduler,
                                              enum varve_status *status, bool is_shared)
{
    switch (*status) {
    case VARVE_CONFLICT:
        return decide(scheduler, RETRY_CONFLICT, status);
    case VARVE_PAUSED: /* a rerun has read a write that was not committed; nothing is written */
        return decide(scheduler, RETRY_SHARED_FAILURE, status);
    case VARVE_MOVED: /* the slot map or the list of tokens has changed; nothing is written */
        return decide(scheduler, RETRY_MAP_CHANGED, status);
    case VARVE_OUTCOME_UNKNOWN: /* a second commit might write twice */
    case VARVE_NO_QUORUM:       /* each client would wait for its own timeout */
        return decide(scheduler, RETRY_NONE, status);
    default: /* in a shared batch another client may be the cause, so try again alone */
        return decide(scheduler, is_shared ? RETRY_SHARED_FAILURE : RETRY_NONE, status);
    }
}

bool scheduler_abandon_if_hot(struct scheduler *scheduler, const struct transaction *transaction,
                              struct transaction_mark since)
{
    struct service *service = scheduler->service;
    if (!transaction_has_read_hot_key(transaction, &service->hot_keys, since))
        return false;

    /* The store would have delayed this attempt if compactions are behind, and delays no rerun. So
     * the request pauses for as long before its rerun. */
    const struct transaction_mark end = transaction_mark(transaction);
    const uint64_t delay_us =
        varve_charge_write(transaction->db, end.bytes - since.bytes, end.writes - since.writes);
    if (delay_us > 0)
        scheduler->backoff.until_ms = monotonic_ms() + delay_us / 1000;
    return true;
}

void scheduler_forget_conflicts(struct scheduler *scheduler)
{
    scheduler->conflicts = scheduler->priority_losses = 0;
    scheduler->has_used_worker = scheduler->is_long = scheduler->has_been_rerun = false;
    scheduler->backoff.until_ms = 0;
}

void scheduler_forget_waits(struct scheduler *scheduler)
{
    scheduler->work->has_barrier = scheduler->work->needs_time = false;
    scheduler->work->has_given_up = scheduler->work->is_refused_by_stall = false;
    routing_forget_waits(&scheduler->work->routing);
    scheduler->work->cache_waiter.outcome = CACHE_NOT_WAITED;
}

/* Handing over */

void scheduler_plan_commit(struct scheduler *scheduler, struct transaction *transaction,
                           enum varve_sync sync)
{
    scheduler->request.write.batch = transaction->batch;
    scheduler->request.write.sync = sync;
    hold_begin_if_late(&scheduler->hold);
    scheduler->hold.is_checked = transaction_replaces_values(
        transaction, (struct transaction_mark){0}, transaction_mark(transaction));
    if (scheduler->hold.is_checked)
        varve_batch_set_sender(transaction->batch, &scheduler->hold.sender);
    if (work_is_rerun(transaction->work)) { /* it is inside its commit already */
        scheduler->request.write.status = transaction_join_turn(transaction);
        return;
    }

    /* The nodes of a cluster use the tries to let a batch win that keeps losing conflicts. */
    const struct transaction_mark size = transaction_mark(transaction);
    scheduler->request.tries = size.conditions > 0 ? scheduler->conflicts + 1 : 0;

    /* Submitting looks at each key, for duplicates and for its revision. With many keys that takes
     * too long for an event loop. */
    const bool is_large =
        (size.writes + size.conditions) * WORK_ENTRY_BYTES > WORK_TIME_SLICE_BYTES;
    scheduler->destination = is_large ? SCHEDULER_TO_STORE_BY_WORKER : SCHEDULER_TO_STORE;
}

void scheduler_plan_enqueue(struct scheduler *scheduler, uint64_t until_ms)
{
    scheduler->reason = RETRY_NONE;
    scheduler->destination = SCHEDULER_TO_WAIT_QUEUE;
    scheduler->work->waiter.until_ms = until_ms;
}

void scheduler_leave_queue(struct scheduler *scheduler)
{
    struct work *work = scheduler->work;
    cancel_set(&work->cancel, CANCEL_CLIENT_GONE); /* any reason ends a wait */
    quota_expire(work->quotas, work->waiter.resource, monotonic_ms());
}

void scheduler_deliver(struct scheduler *scheduler, enum varve_status status)
{
    struct varve_write_request *write = &scheduler->request.write;
    write->status = status;
    write->next = NULL;
    write->receiver->deliver(write->receiver, write);
}

/* Submits the planned commit, on a worker. It does not wait for the commit, so that a write stall
 * holds no worker. */
static void run_commit(struct thread_job *job)
{
    struct scheduler *scheduler = container_of(job, struct scheduler, job);
    service_submit(scheduler->service, &scheduler->request, WORK_ON_WORKER,
                   scheduler->token_generation);
}

/* Runs one step of the request on a worker or scanner. Then commits, queues the next step, or sends
 * the request back to its event loop. */
static void run_step(struct thread_job *job)
{
    struct scheduler *scheduler = container_of(job, struct scheduler, job);
    work_begin(scheduler->work, WORK_ON_WORKER);
    const enum varve_status status = scheduler->step(scheduler);
    scheduler->has_used_worker = true;
    scheduler->is_long |= scheduler->work->spent >= LONG_ATTEMPT_BYTES;

    if (scheduler_is_committing(scheduler))
        run_commit(job);
    else if (work_has_next_step(scheduler->work, status))
        scheduler_hand_over(scheduler); /* to the end of the same queue, so that jobs take turns */
    else
        scheduler_deliver(scheduler, status);
}

static void submit_job(struct scheduler *scheduler, struct thread_pool *pool,
                       enum thread_job_priority priority, void (*run)(struct thread_job *job))
{
    /* Tokens take turns, so that many jobs of one token do not delay those of another. */
    const struct access *access = scheduler->work != NULL ? scheduler->work->access : NULL;
    scheduler->job.owner = access != NULL ? hash_slice(varve_slice_str(access->name)) : 0;

    scheduler->job.run = run;
    scheduler->job.priority = priority;
    thread_pool_submit(pool, &scheduler->job);
}

/* Runs one request in the turn, and leaves its status and its batch in its `request`. */
static void run_in_turn(struct scheduler *scheduler, struct transaction_turn *turn)
{
    struct service *service = scheduler->service;
    struct work *work = scheduler->work;
    const uint64_t began_us = monotonic_us();

    work_begin(work, WORK_ON_WORKER);
    work->turn = turn;
    scheduler->request.write.status =
        VARVE_OK; /* unless scheduler_plan_commit finds a failed condition */
    const enum varve_status status = scheduler->step(scheduler);
    work->turn = NULL;
    scheduler->has_been_rerun = true;
    turn->spent += work->spent;
    if (status != VARVE_OK)
        scheduler->request.write.status = status;

    /* If the store pauses the request after all, an earlier batch of the turn has failed. */
    if (status != VARVE_PAUSED)
        (void)!work_pause(work, RETRY_SHARED_FAILURE);

    meter_add(&service->reruns, 1);
    meter_add(&service->rerun_us, monotonic_us() - began_us);
}

/* Runs the requests of a queue in their order, until the turn has done so much work. */
static void run_queue(struct transaction_turn *turn, enum commit_turn_queue queue, size_t bytes)
{
    while (!turn->is_full && turn->spent < bytes) {
        struct varve_write_request *write = commit_turn_next(turn->commit, queue);
        if (write == NULL)
            return;
        struct scheduler *scheduler = container_of(write, struct scheduler, request.write);
        turn->hot_keys = &scheduler->service->hot_keys;
        run_in_turn(scheduler, turn);
    }
}

static void build_turn(struct commit_source *source, struct commit_turn *commit)
{
    /* Short requests go first, but leave half of the turn, so that neither kind starves. */
    struct transaction_turn turn = {.commit = commit};
    run_queue(&turn, COMMIT_TURN_SHORT, WORK_TURN_BYTES / 2);
    run_queue(&turn, COMMIT_TURN_LONG, WORK_TURN_BYTES);
    run_queue(&turn, COMMIT_TURN_SHORT, WORK_TURN_BYTES);
    transaction_deinit(&turn.earlier);
}

/* Queues the request for the commit thread, which runs it, commits it and delivers it. */
static void submit_rerun(struct scheduler *scheduler)
{
    static struct commit_source source = {.build = build_turn};

    /* A request that has had to leave a turn returns with its priority. */
    varve_write_in_turn(service_db(scheduler->service), &source, &scheduler->request.write,
                        scheduler->is_long ? COMMIT_TURN_LONG : COMMIT_TURN_SHORT,
                        /* goes_first */ scheduler->has_been_rerun);
}

static void enqueue(struct scheduler *scheduler)
{
    struct quota_waiter *waiter = &scheduler->work->waiter;
    if (waiter->until_ms == 0)
        waiter->until_ms = monotonic_ms() + atomic_load(&scheduler->service->request_timeout_ms);
    waiter->cancel = &scheduler->work->cancel;
    waiter->request = &scheduler->request.write;
    quota_wait(&scheduler->service->quotas, waiter);
}

static void hold_for_cache(struct scheduler *scheduler)
{
    struct cache_waiter *waiter = &scheduler->work->cache_waiter;
    waiter->until_ms = monotonic_ms() + atomic_load(&scheduler->service->request_timeout_ms);
    waiter->cancel = &scheduler->work->cancel;
    waiter->request = &scheduler->request.write;
    caches_hold(scheduler->work->caches, waiter);
}

void scheduler_hand_over(struct scheduler *scheduler)
{
    struct service *service = scheduler->service;

    /* These waits may be long, so a write gives its permit to others meanwhile. */
    const bool may_wait_long = scheduler->destination == SCHEDULER_TO_CACHE ||
                               scheduler->destination == SCHEDULER_TO_SLOT ||
                               scheduler->destination == SCHEDULER_TO_TIMER ||
                               scheduler->destination == SCHEDULER_TO_WAIT_QUEUE;
    if (may_wait_long)
        work_release(scheduler->work, RESOURCE_WRITES);

    /* Later writes can pass a request during such a wait, or while it waits for a worker. */
    if (may_wait_long || scheduler->destination == SCHEDULER_TO_WORKER ||
        scheduler->destination == SCHEDULER_TO_STORE_BY_WORKER)
        hold_begin(&scheduler->hold);

    switch (scheduler->destination) {
    case SCHEDULER_TO_NOBODY: /* the request sleeps until somebody calls scheduler_deliver */
        break;
    case SCHEDULER_TO_WORKER:
        submit_job(scheduler, service->workers, THREAD_JOB_HIGH, run_step);
        break;
    case SCHEDULER_TO_SLOW_WORKER:
        submit_job(scheduler, service->workers, THREAD_JOB_LOW, run_step);
        break;
    case SCHEDULER_TO_SCANNER:
        submit_job(scheduler, service->scanners, THREAD_JOB_HIGH, run_step);
        break;
    case SCHEDULER_TO_WRITER:
        submit_job(scheduler, service->writers, THREAD_JOB_HIGH, run_step);
        break;
    case SCHEDULER_TO_TOKENS_OF_ALL:
        /* This job waits for the token jobs of other groups. Low priority gives it separate
         * threads, or two groups could deadlock. */
        submit_job(scheduler, service->writers, THREAD_JOB_LOW, run_step);
        break;
    case SCHEDULER_TO_STORE:
        /* A node compresses a batch when it is submitted. For a large batch that may take longer
         * than a time slice, so a worker does it. */
        if (service_is_node(service) &&
            varve_batch_bytes(scheduler->request.write.batch) > WORK_TIME_SLICE_BYTES / 4)
            submit_job(scheduler, service->workers, THREAD_JOB_HIGH, run_commit);
        else
            mailbox_gather(scheduler->mailbox, &scheduler->request, scheduler->token_generation);
        break;
    case SCHEDULER_TO_STORE_BY_WORKER:
        submit_job(scheduler, service->workers, THREAD_JOB_HIGH, run_commit);
        break;
    case SCHEDULER_TO_COMMIT_THREAD:
        scheduler->request.write.batch = NULL; /* until the rerun plans a commit */
        submit_rerun(scheduler);
        break;
    case SCHEDULER_TO_TIMER:
        scheduler->backoff.request = &scheduler->request.write;
        mailbox_start_timer(scheduler->mailbox, &scheduler->backoff);
        break;
    case SCHEDULER_TO_CACHE:
        hold_for_cache(scheduler);
        break;
    case SCHEDULER_TO_BARRIER:
        scheduler->request.write.batch = NULL; /* a barrier is a write without a batch */

        /* With VARVE_SYNC_ON it also advances the time of the replicated log. */
        scheduler->request.write.sync =
            scheduler->work->needs_time ? VARVE_SYNC_ON : VARVE_SYNC_OFF;
        mailbox_gather(scheduler->mailbox, &scheduler->request, scheduler->token_generation);
        break;
    case SCHEDULER_TO_SLOT:
        service_wait_for_slot(service, scheduler->work, &scheduler->request.write);
        break;
    case SCHEDULER_TO_WAIT_QUEUE:
        enqueue(scheduler);
        break;
    }
}

enum varve_status scheduler_take_back(struct scheduler *scheduler)
{
    const enum scheduler_destination origin = scheduler->destination;
    scheduler->destination = SCHEDULER_TO_NOBODY;

    /* Record the barrier's result. If it has failed, the request's next read fails with that
     * status. But VARVE_MOVED only means that the list of tokens has changed, so the request then
     * asks for another barrier. */
    if (origin == SCHEDULER_TO_BARRIER && scheduler->request.write.status != VARVE_MOVED)
        barrier_note_delivered(service_db(scheduler->service), scheduler->work,
                               &scheduler->request.write);

    /* If the wait for a quota has failed, the next attempt fails instead of waiting again. */
    if (origin == SCHEDULER_TO_WAIT_QUEUE) {
        scheduler->work->has_given_up = scheduler->request.write.status != VARVE_OK;
        scheduler->work->is_refused_by_stall =
            scheduler->request.write.status == VARVE_BUSY && is_denied_by_stall(scheduler);
    }

    if (origin == SCHEDULER_TO_TIMER)
        scheduler->backoff.until_ms = 0;

    /* After a wait, the request starts again. The exception is a wait that was planned with
     * scheduler_plan_enqueue, which has no retry reason. */
    if (origin == SCHEDULER_TO_BARRIER || origin == SCHEDULER_TO_CACHE ||
        origin == SCHEDULER_TO_SLOT || origin == SCHEDULER_TO_TIMER ||
        (origin == SCHEDULER_TO_WAIT_QUEUE && scheduler->reason == RETRY_QUOTA))
        return work_pause(scheduler->work, RETRY_WAIT_IS_OVER);

    /* No decision follows, so an earlier reason must not outrank that of the next pause. */
    if (scheduler->request.write.status != VARVE_PAUSED && scheduler->work != NULL)
        (void)work_end_pause(scheduler->work);
    return scheduler->request.write.status;
}
