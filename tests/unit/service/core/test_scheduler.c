/* Tests the scheduler's actions. The tests of the daemon follow requests through their waits. */
#include "service/core/scheduler.h"

#include "service/config/limits.h"
#include "support.h"

#define TIMEOUT_MS 3600000u

static struct service service;
static struct mailbox mailbox;
static struct work work;
static struct scheduler scheduler;

/* A stale read needs no barrier, so these requests need no store. */
static void begin(void)
{
    service.request_timeout_ms = TIMEOUT_MS;
    work = (struct work){.reads_stale = true};
    scheduler = (struct scheduler){0};
    scheduler_init(&scheduler, &service, &mailbox, &work, NULL);
}

static enum scheduler_action after(enum varve_status status)
{
    return scheduler_decide(&scheduler, &status);
}

static enum scheduler_action after_commit(enum varve_status status, bool is_shared)
{
    return scheduler_decide_commit(&scheduler, &status, is_shared);
}

TEST(only_a_request_that_needs_more_than_a_turn_leaves_the_loop)
{
    begin();
    work.shares_time_slice = true;
    ck_assert_int_eq(after(work_pause(&work, RETRY_BUDGET)), SCHEDULER_RESTART);
    work.shares_time_slice = false;
    ck_assert_int_eq(after(work_pause(&work, RETRY_BUDGET)), SCHEDULER_OFFLOAD);
    ck_assert_int_eq(scheduler.destination, SCHEDULER_TO_WORKER);
}

TEST(a_request_restarts_after_its_barrier_and_keeps_the_result)
{
    begin();
    ck_assert_int_eq(after(work_pause(&work, RETRY_BARRIER)), SCHEDULER_WAIT);
    scheduler.write.status = VARVE_NO_QUORUM;
    ck_assert_int_eq(after(scheduler_take_back(&scheduler)), SCHEDULER_RESTART);
    ck_assert(work.has_barrier);
    ck_status(work.barrier_status, VARVE_NO_QUORUM);
    scheduler_forget_waits(&scheduler);
    ck_assert(!work.has_barrier);
}

TEST(a_frozen_slot_is_awaited_until_the_deadline)
{
    begin();
    work.routing.refusal = REFUSAL_FROZEN;
    ck_assert_int_eq(after(VARVE_MOVED), SCHEDULER_WAIT);
    ck_assert_int_eq(scheduler.destination, SCHEDULER_TO_SLOT);
    work.routing.is_overdue = true;
    ck_assert_int_eq(after(VARVE_MOVED), SCHEDULER_FINISH);
}

/* In a Redis pipeline, the refusal may be that of a later command. */
TEST(a_commit_under_an_old_map_restarts_whatever_was_refused_last)
{
    begin();
    work.routing.refusal = REFUSAL_CROSS_SLOT;
    ck_assert_int_eq(after(VARVE_MOVED), SCHEDULER_FINISH);
    ck_assert_int_eq(after_commit(VARVE_MOVED, false), SCHEDULER_RESTART);
}

TEST(conflicts_end_by_their_number_or_by_time)
{
    enum varve_status status = VARVE_CONFLICT;
    begin();
    for (unsigned i = 1; i < LIMIT_CONFLICTS; i++)
        ck_assert_int_eq(after_commit(VARVE_CONFLICT, false), SCHEDULER_RESTART);
    ck_assert_int_eq(scheduler_decide_commit(&scheduler, &status, false), SCHEDULER_FINISH);
    ck_status(status, VARVE_BUSY);

    scheduler.is_contended = true;
    ck_assert_int_eq(after_commit(VARVE_CONFLICT, false), SCHEDULER_RESTART);
    scheduler.first_conflict_ms -= TIMEOUT_MS + 1;
    ck_assert_int_eq(after_commit(VARVE_CONFLICT, false), SCHEDULER_FINISH);

    scheduler_forget_conflicts(&scheduler);
    ck_assert_int_eq(after_commit(VARVE_CONFLICT, false), SCHEDULER_RESTART);
}

TEST(a_shared_commit_is_repeated_only_if_it_has_written_nothing)
{
    begin();
    ck_assert_int_eq(after_commit(VARVE_NO_SPACE, true), SCHEDULER_RESTART);
    ck_assert_int_eq(after_commit(VARVE_NO_SPACE, false), SCHEDULER_FINISH);
    ck_assert_int_eq(after_commit(VARVE_OUTCOME_UNKNOWN, true), SCHEDULER_FINISH);
    ck_assert_int_eq(after_commit(VARVE_NO_QUORUM, true), SCHEDULER_FINISH);
}
