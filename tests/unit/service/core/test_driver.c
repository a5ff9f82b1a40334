/* Tests the driver's verdicts. The tests of the daemon follow requests through their waits. */
#include "service/core/driver.h"

#include "service/config/limits.h"
#include "support.h"

#define TIMEOUT_MS 3600000u

static struct service service;
static struct mailbox mailbox;
static struct work work;
static struct driver driver;

/* A stale read needs no barrier, so these requests need no store. */
static void begin(void)
{
    service.request_timeout_ms = TIMEOUT_MS;
    work = (struct work){.reads_stale = true};
    driver = (struct driver){0};
    driver_init(&driver, &service, &mailbox, &work, NULL);
}

static enum driver_verdict after(enum varve_status status)
{
    return driver_decide(&driver, &status);
}

static enum driver_verdict after_commit(enum varve_status status, bool is_shared)
{
    return driver_decide_commit(&driver, &status, is_shared);
}

TEST(only_a_request_that_needs_more_than_a_turn_leaves_the_loop)
{
    begin();
    work.shares_turn = true;
    ck_assert_int_eq(after(work_pause(&work, RETRY_BUDGET)), DRIVER_RESTART);
    work.shares_turn = false;
    ck_assert_int_eq(after(work_pause(&work, RETRY_BUDGET)), DRIVER_OFFLOAD);
    ck_assert_int_eq(driver.destination, DRIVER_TO_WORKER);
}

TEST(a_request_restarts_after_its_barrier_and_keeps_the_result)
{
    begin();
    ck_assert_int_eq(after(work_pause(&work, RETRY_BARRIER)), DRIVER_WAIT);
    driver.write.status = VARVE_NO_QUORUM;
    ck_assert_int_eq(after(driver_take_back(&driver)), DRIVER_RESTART);
    ck_assert(work.has_barrier);
    ck_status(work.barrier_status, VARVE_NO_QUORUM);
    driver_forget_waits(&driver);
    ck_assert(!work.has_barrier);
}

TEST(a_frozen_slot_is_awaited_until_the_deadline)
{
    begin();
    work.routing.refusal = REFUSAL_FROZEN;
    ck_assert_int_eq(after(VARVE_MOVED), DRIVER_WAIT);
    ck_assert_int_eq(driver.destination, DRIVER_TO_SLOT);
    work.routing.is_overdue = true;
    ck_assert_int_eq(after(VARVE_MOVED), DRIVER_FINISH);
}

/* In a Redis pipeline, the refusal may be that of a later command. */
TEST(a_commit_under_an_old_map_restarts_whatever_was_refused_last)
{
    begin();
    work.routing.refusal = REFUSAL_CROSS_SLOT;
    ck_assert_int_eq(after(VARVE_MOVED), DRIVER_FINISH);
    ck_assert_int_eq(after_commit(VARVE_MOVED, false), DRIVER_RESTART);
}

TEST(conflicts_end_by_their_number_or_by_time)
{
    enum varve_status status = VARVE_CONFLICT;
    begin();
    for (unsigned i = 1; i < LIMIT_CONFLICTS; i++)
        ck_assert_int_eq(after_commit(VARVE_CONFLICT, false), DRIVER_RESTART);
    ck_assert_int_eq(driver_decide_commit(&driver, &status, false), DRIVER_FINISH);
    ck_status(status, VARVE_BUSY);

    driver.takes_turns = true;
    ck_assert_int_eq(after_commit(VARVE_CONFLICT, false), DRIVER_RESTART);
    driver.first_conflict_ms -= TIMEOUT_MS + 1;
    ck_assert_int_eq(after_commit(VARVE_CONFLICT, false), DRIVER_FINISH);

    driver_forget_conflicts(&driver);
    ck_assert_int_eq(after_commit(VARVE_CONFLICT, false), DRIVER_RESTART);
}

TEST(a_shared_commit_is_repeated_only_if_it_has_written_nothing)
{
    begin();
    ck_assert_int_eq(after_commit(VARVE_NO_SPACE, true), DRIVER_RESTART);
    ck_assert_int_eq(after_commit(VARVE_NO_SPACE, false), DRIVER_FINISH);
    ck_assert_int_eq(after_commit(VARVE_OUTCOME_UNKNOWN, true), DRIVER_FINISH);
    ck_assert_int_eq(after_commit(VARVE_NO_QUORUM, true), DRIVER_FINISH);
}
