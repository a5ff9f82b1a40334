/* Read `decide` first: it has a case for each reason why a request runs again. */
#include "service/core/driver.h"

#include "os/sync.h"
#include "service/config/limits.h"

void driver_init(struct driver *driver, struct service *service, struct mailbox *mailbox,
                 struct work *work, driver_step_fn *step)
{
    driver->service = service;
    driver->mailbox = mailbox;
    driver->work = work;
    driver->step = step;
    driver->write.receiver = &mailbox->receiver;
    if (work != NULL) {
        work->quotas = &service->quotas;
        work->tombstones = &service->tombstones;
        work->caches = &service->caches;
    }
}

/* Deciding */

static enum driver_verdict offload_to(struct driver *driver, enum driver_destination destination)
{
    driver->destination = destination;
    return DRIVER_OFFLOAD;
}

static enum driver_verdict wait_for(struct driver *driver, enum driver_destination destination)
{
    driver->destination = destination;
    return DRIVER_WAIT;
}

static enum varve_status check_barrier(struct driver *driver)
{
    return transaction_check_barrier(service_db(driver->service), driver->work);
}

/* A request that is known to read passes its barrier before it leaves the loop. Otherwise the other
 * thread would only send it back. */
static enum driver_verdict offload_reader(struct driver *driver,
                                          enum driver_destination destination)
{
    if (check_barrier(driver) == VARVE_PAUSED)
        return wait_for(driver, DRIVER_TO_BARRIER);
    return offload_to(driver, destination);
}

static enum driver_verdict wait_for_slot(struct driver *driver)
{
    struct routing *routing = &driver->work->routing;
    if (!routing->is_overdue)
        return wait_for(driver, DRIVER_TO_SLOT);

    /* The move takes too long. Nobody is known to serve the slot, so the client tries later. */
    routing->refusal = REFUSAL_FROZEN;
    return DRIVER_FINISH;
}

static enum driver_verdict wait_in_line(struct driver *driver, enum varve_status *status)
{
    if (driver->work->has_given_up) {
        *status = work_is_cancelled(driver->work) ? VARVE_CANCELLED : VARVE_BUSY;
        return DRIVER_FINISH;
    }
    driver->work->waiter.until_ms = 0;
    return wait_for(driver, DRIVER_TO_LINE);
}

/* Refuses a request that this node's map does not allow, once that map is known to be right. */
static enum driver_verdict confirm_refusal(struct driver *driver, enum varve_status *status)
{
    const struct routing *routing = &driver->work->routing;

    /* The group that gets a forwarded request checks it, so a first try needs no certainty. */
    if (routing_is_forwarded(routing) && !routing->doubts_hints)
        return DRIVER_FINISH;

    /* This node may be behind. After a barrier its map is the group's present one. */
    const enum varve_status barrier = check_barrier(driver);
    if (barrier == VARVE_PAUSED)
        return wait_for(driver, DRIVER_TO_BARRIER);
    if (barrier != VARVE_OK) {
        *status = barrier;
        return DRIVER_FINISH;
    }

    /* The source of a move may have given the slot away already, and would send the client back
     * here. So the request waits until the source has been asked. */
    if (routing->refusal == REFUSAL_WRONG_GROUP && routing_is_incoming(routing) &&
        !routing->has_asked)
        return wait_for_slot(driver);
    return DRIVER_FINISH;
}

/* Counts a conflict, and returns whether the request may try once more. */
static bool survives_conflict(struct driver *driver)
{
    const uint64_t now_ms = monotonic_ms();
    if (driver->conflicts == 0)
        driver->first_conflict_ms = now_ms;
    driver->conflicts++;
    if (driver->conflicts < LIMIT_CONFLICTS)
        return true;

    /* Among requests that take turns, each conflict is another one's success. */
    return driver->takes_turns &&
           now_ms - driver->first_conflict_ms <= atomic_load(&driver->service->request_timeout_ms);
}

static enum driver_verdict decide(struct driver *driver, enum retry_reason reason,
                                  enum varve_status *status)
{
    driver->reason = reason;
    switch (reason) {
    case RETRY_NONE:
        break;

    /* An event loop serves many clients, so it never waits for the disk or works for long. */
    case RETRY_DISK:
    case RETRY_LONG_WORK:
        return offload_to(driver, DRIVER_TO_WORKER);
    case RETRY_CONDITIONS_ON_DISK:
        return offload_to(driver, DRIVER_TO_STORE_BY_WORKER);
    case RETRY_SCAN:
        return offload_reader(driver, DRIVER_TO_SCANNER);

    /* The turn on the loop is over. Only a request for which a whole turn is too little goes to a
     * worker, where run_step gives it one step after the other. */
    case RETRY_BUDGET:
        if (driver->work->shares_turn)
            return DRIVER_RESTART;
        return offload_reader(driver, DRIVER_TO_WORKER);

    /* Writers have outrun the evictor. */
    case RETRY_CACHE_FULL:
        return wait_for(driver, DRIVER_TO_CACHE);

    /* This node may not have all acknowledged writes yet, or may not serve the key just now. */
    case RETRY_BARRIER:
        return wait_for(driver, DRIVER_TO_BARRIER);
    case RETRY_SLOT_FROZEN:
        return wait_for_slot(driver);
    case RETRY_NOT_HERE:
        return confirm_refusal(driver, status);

    /* The resource is used up, or the request's token already holds its share. */
    case RETRY_QUOTA:
        return wait_in_line(driver, status);

    /* What has stopped the last attempt is gone, or may not concern this request. */
    case RETRY_WAIT_IS_OVER:
    case RETRY_MAP_CHANGED:
    case RETRY_SHARED_FAILURE:
        return DRIVER_RESTART;

    /* A key that the request has read has changed before its commit. */
    case RETRY_CONFLICT:
        if (survives_conflict(driver))
            return DRIVER_RESTART;
        *status = VARVE_BUSY;
        break;
    }
    return DRIVER_FINISH;
}

static enum retry_reason reason_of_refusal(enum refusal refusal)
{
    switch (refusal) {
    case REFUSAL_OUTDATED:
        return RETRY_MAP_CHANGED;
    case REFUSAL_FROZEN:
        return RETRY_SLOT_FROZEN;
    case REFUSAL_CROSS_SLOT:
    case REFUSAL_NEEDS_GROUP:
        return RETRY_NONE; /* no map would allow the request */
    default:
        return RETRY_NOT_HERE;
    }
}

enum driver_verdict driver_decide(struct driver *driver, enum varve_status *status)
{
    switch (*status) {
    case VARVE_PAUSED:
        return decide(driver, driver->work->reason, status);
    case VARVE_MOVED:
        return decide(driver, reason_of_refusal(driver->work->routing.refusal), status);
    case VARVE_WOULD_BLOCK: /* only a commit says so; a read pauses */
        return decide(driver, RETRY_CONDITIONS_ON_DISK, status);
    default:
        return decide(driver, RETRY_NONE, status);
    }
}

enum driver_verdict driver_decide_commit(struct driver *driver, enum varve_status *status,
                                         bool is_shared)
{
    switch (*status) {
    case VARVE_CONFLICT:
        return decide(driver, RETRY_CONFLICT, status);
    case VARVE_MOVED:
        return decide(driver, RETRY_MAP_CHANGED, status);
    case VARVE_OUTCOME_UNKNOWN: /* a second commit might write twice */
    case VARVE_NO_QUORUM:       /* each client would wait for its own timeout */
        return decide(driver, RETRY_NONE, status);
    default:
        return decide(driver, is_shared ? RETRY_SHARED_FAILURE : RETRY_NONE, status);
    }
}

void driver_forget_conflicts(struct driver *driver)
{
    driver->conflicts = 0;
}

void driver_forget_waits(struct driver *driver)
{
    driver->work->has_barrier = false;
    driver->work->has_given_up = false;
    routing_forget_waits(&driver->work->routing);
    driver->work->cache_waiter.outcome = CACHE_NOT_WAITED;
}

/* Handing over */

void driver_plan_commit(struct driver *driver, const struct transaction *transaction,
                        enum varve_sync sync)
{
    driver->write.batch = transaction->batch;
    driver->write.sync = sync;
    driver->write.tries = transaction_has_read(transaction) ? driver->conflicts + 1 : 0;

    /* Submitting looks at each key: for duplicates, and for its revision. */
    const struct transaction_mark size = transaction_mark(transaction);
    const bool is_large = (size.writes + size.conditions) * WORK_ENTRY_BYTES > WORK_TURN_BYTES;
    driver->destination = is_large ? DRIVER_TO_STORE_BY_WORKER : DRIVER_TO_STORE;
}

void driver_plan_wait_in_line(struct driver *driver, uint64_t until_ms)
{
    driver->reason = RETRY_NONE;
    driver->destination = DRIVER_TO_LINE;
    driver->work->waiter.until_ms = until_ms;
}

void driver_deliver(struct driver *driver, enum varve_status status)
{
    struct varve_write_request *write = &driver->write;
    write->status = status;
    write->next = NULL;
    write->receiver->deliver(write->receiver, write);
}

/* Runs on a worker. It does not wait for the commit, so that a write stall holds no worker. */
static void run_commit(struct thread_job *job)
{
    struct driver *driver = container_of(job, struct driver, job);
    service_submit(driver->service, &driver->write, WORK_ON_WORKER);
}

/* Runs on a worker or scanner. */
static void run_step(struct thread_job *job)
{
    struct driver *driver = container_of(job, struct driver, job);
    work_begin(driver->work, WORK_ON_WORKER);
    const enum varve_status status = driver->step(driver);

    if (driver_is_committing(driver))
        run_commit(job);
    else if (work_has_next_step(driver->work, status))
        driver_hand_over(driver); /* to the end of the same queue, so that jobs take turns */
    else
        driver_deliver(driver, status);
}

static void submit_job(struct driver *driver, struct thread_pool *pool,
                       enum thread_job_priority priority, void (*run)(struct thread_job *job))
{
    driver->job.run = run;
    driver->job.priority = priority;
    thread_pool_submit(pool, &driver->job);
}

static void join_line(struct driver *driver)
{
    struct quota_waiter *waiter = &driver->work->waiter;
    if (waiter->until_ms == 0)
        waiter->until_ms = monotonic_ms() + atomic_load(&driver->service->request_timeout_ms);
    waiter->cancel = &driver->work->cancel;
    waiter->request = &driver->write;
    quota_wait(&driver->service->quotas, waiter);
}

static void hold_for_cache(struct driver *driver)
{
    struct cache_waiter *waiter = &driver->work->cache_waiter;
    waiter->until_ms = monotonic_ms() + atomic_load(&driver->service->request_timeout_ms);
    waiter->cancel = &driver->work->cancel;
    waiter->request = &driver->write;
    caches_hold(driver->work->caches, waiter);
}

void driver_hand_over(struct driver *driver)
{
    struct service *service = driver->service;
    switch (driver->destination) {
    case DRIVER_TO_NOBODY: /* the request sleeps until somebody calls driver_deliver */
        break;
    case DRIVER_TO_WORKER:
        submit_job(driver, service->workers, THREAD_JOB_HIGH, run_step);
        break;
    case DRIVER_TO_SLOW_WORKER:
        submit_job(driver, service->workers, THREAD_JOB_LOW, run_step);
        break;
    case DRIVER_TO_SCANNER:
        submit_job(driver, service->scanners, THREAD_JOB_HIGH, run_step);
        break;
    case DRIVER_TO_STORE:
        /* A node compresses a batch when it is submitted, which may take longer than a turn. */
        if (service->cluster != NULL &&
            varve_batch_bytes(driver->write.batch) > WORK_TURN_BYTES / 4)
            submit_job(driver, service->workers, THREAD_JOB_HIGH, run_commit);
        else
            mailbox_gather(driver->mailbox, &driver->write);
        break;
    case DRIVER_TO_STORE_BY_WORKER:
        submit_job(driver, service->workers, THREAD_JOB_HIGH, run_commit);
        break;
    case DRIVER_TO_CACHE:
        hold_for_cache(driver);
        break;
    case DRIVER_TO_BARRIER:
        driver->write.batch = NULL; /* a barrier is a write without a batch */
        mailbox_gather(driver->mailbox, &driver->write);
        break;
    case DRIVER_TO_SLOT:
        shards_hold(service->shards, &driver->work->routing, &driver->write);
        break;
    case DRIVER_TO_LINE:
        join_line(driver);
        break;
    }
}

enum varve_status driver_take_back(struct driver *driver)
{
    const enum driver_destination origin = driver->destination;
    driver->destination = DRIVER_TO_NOBODY;

    /* If the barrier has failed, the request's next read fails with that status. */
    if (origin == DRIVER_TO_BARRIER) {
        driver->work->has_barrier = true;
        driver->work->barrier_status = driver->write.status;
    }

    /* If it has waited in vain, its next attempt is its last. */
    if (origin == DRIVER_TO_LINE)
        driver->work->has_given_up = driver->write.status != VARVE_OK;

    if (origin == DRIVER_TO_BARRIER || origin == DRIVER_TO_CACHE || origin == DRIVER_TO_SLOT ||
        (origin == DRIVER_TO_LINE && driver->reason == RETRY_QUOTA))
        return work_pause(driver->work, RETRY_WAIT_IS_OVER);
    return driver->write.status;
}
