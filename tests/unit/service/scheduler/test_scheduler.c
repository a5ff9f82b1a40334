/* Tests the scheduler's actions. The tests of the daemon follow requests through their waits. */
#include "service/scheduler/scheduler.h"

#include "service/config/limits.h"
#include "support.h"

#define TIMEOUT_MS 3600000u

static struct service service;
static struct mailbox mailbox;
static struct work work;
static struct scheduler scheduler;

/* A stale read needs no barrier, so these requests need no store. */
static void init_scheduler(void)
{
    service.request_timeout_ms = TIMEOUT_MS;
    work = (struct work){.reads_stale = true};
    scheduler = (struct scheduler){0};
    scheduler_init(&scheduler, &service, &mailbox, &work, NULL);
}

static enum scheduler_action action_after(enum varve_status status)
{
    return scheduler_decide(&scheduler, &status);
}

enum batch_kind { OWN_BATCH, SHARED_BATCH /* also has the writes of other clients */ };

static enum scheduler_action action_after_commit(enum varve_status status, enum batch_kind batch)
{
    return scheduler_decide_commit(&scheduler, &status, batch == SHARED_BATCH);
}

TEST(only_a_request_that_needs_more_than_a_whole_time_slice_goes_to_a_worker)
{
    init_scheduler();

    /* Earlier requests of the connection have used part of the slice, so it gets a fresh one. */
    work.shares_time_slice = true;
    ck_assert_int_eq(action_after(work_pause(&work, RETRY_BUDGET)), SCHEDULER_RESTART);

    work.shares_time_slice = false;
    ck_assert_int_eq(action_after(work_pause(&work, RETRY_BUDGET)), SCHEDULER_OFFLOAD);
    ck_assert_int_eq(scheduler.destination, SCHEDULER_TO_WORKER);
}

TEST(a_request_restarts_after_its_barrier_and_keeps_the_result)
{
    init_scheduler();
    ck_assert_int_eq(action_after(work_pause(&work, RETRY_BARRIER)), SCHEDULER_WAIT);

    /* The barrier fails. The restarted request must see that, and not wait again. */
    scheduler.write.status = VARVE_NO_QUORUM;
    ck_assert_int_eq(action_after(scheduler_take_back(&scheduler)), SCHEDULER_RESTART);
    ck_assert(work.has_barrier);
    ck_status(work.barrier_status, VARVE_NO_QUORUM);

    scheduler_forget_waits(&scheduler);
    ck_assert(!work.has_barrier);
}

/* A slot is frozen while it is handed to another group. Its requests wait instead of failing. */
TEST(a_frozen_slot_is_awaited_until_the_deadline)
{
    init_scheduler();
    work.routing.refusal = REFUSAL_FROZEN;

    ck_assert_int_eq(action_after(VARVE_MOVED), SCHEDULER_WAIT);
    ck_assert_int_eq(scheduler.destination, SCHEDULER_TO_SLOT);

    work.routing.is_overdue = true;
    ck_assert_int_eq(action_after(VARVE_MOVED), SCHEDULER_FINISH);
}

/* From a handler, VARVE_MOVED means the refusal in `work.routing`. From a commit, it means that
 * the slot map has changed; in a Redis pipeline, that refusal may belong to a later command. */
TEST(a_commit_under_an_old_map_restarts_whatever_was_refused_last)
{
    init_scheduler();
    work.routing.refusal = REFUSAL_CROSS_SLOT;

    ck_assert_int_eq(action_after(VARVE_MOVED), SCHEDULER_FINISH);
    ck_assert_int_eq(action_after_commit(VARVE_MOVED, OWN_BATCH), SCHEDULER_RESTART);
}

TEST(conflicting_commit_is_retried_up_to_a_count_or_if_contended_up_to_the_timeout)
{
    enum varve_status status = VARVE_CONFLICT;
    init_scheduler();

    for (unsigned i = 1; i < LIMIT_CONFLICTS; i++)
        ck_assert_int_eq(action_after_commit(VARVE_CONFLICT, OWN_BATCH), SCHEDULER_RESTART);
    ck_assert_int_eq(scheduler_decide_commit(&scheduler, &status, /* is_shared */ false),
                     SCHEDULER_FINISH);
    ck_status(status, VARVE_BUSY);

    /* For a contended request the count no longer matters, only the request timeout. */
    scheduler.is_contended = true;
    ck_assert_int_eq(action_after_commit(VARVE_CONFLICT, OWN_BATCH), SCHEDULER_RESTART);
    scheduler.first_conflict_ms -= TIMEOUT_MS + 1;
    ck_assert_int_eq(action_after_commit(VARVE_CONFLICT, OWN_BATCH), SCHEDULER_FINISH);

    scheduler_forget_conflicts(&scheduler);
    ck_assert_int_eq(action_after_commit(VARVE_CONFLICT, OWN_BATCH), SCHEDULER_RESTART);
}

TEST(a_failed_shared_commit_is_repeated_alone_if_that_is_safe_and_may_help)
{
    init_scheduler();

    /* The failure of a shared batch may be due to another client's write. */
    ck_assert_int_eq(action_after_commit(VARVE_NO_SPACE, SHARED_BATCH), SCHEDULER_RESTART);
    ck_assert_int_eq(action_after_commit(VARVE_NO_SPACE, OWN_BATCH), SCHEDULER_FINISH);

    /* A second commit might write twice, and without a quorum each client would time out again. */
    ck_assert_int_eq(action_after_commit(VARVE_OUTCOME_UNKNOWN, SHARED_BATCH), SCHEDULER_FINISH);
    ck_assert_int_eq(action_after_commit(VARVE_NO_QUORUM, SHARED_BATCH), SCHEDULER_FINISH);
}
