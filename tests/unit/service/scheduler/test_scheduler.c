/* Tests the scheduler's actions. The tests of the daemon follow requests through their waits. */
#include "service/scheduler/scheduler.h"

#include "os/clock.h"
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
    service.cluster = NULL;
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
    scheduler.request.write.status = VARVE_NO_QUORUM;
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

TEST(on_a_single_server_a_request_that_has_lost_a_conflict_runs_inside_its_commit)
{
    init_scheduler();
    ck_ok(scheduler_admit_attempt(&scheduler));

    ck_assert_int_eq(action_after_commit(VARVE_CONFLICT, OWN_BATCH), SCHEDULER_RESTART);

    ck_assert_int_eq(action_after(scheduler_admit_attempt(&scheduler)), SCHEDULER_OFFLOAD);
    ck_assert_int_eq(scheduler.destination, SCHEDULER_TO_COMMIT_THREAD);
}

/* The scheduler asks its cluster only this, so a node needs no real one. */
static bool has_priority;
bool __wrap_cluster_has_lost_with_priority(struct cluster *cluster, uint32_t conflicts);
bool __wrap_cluster_has_lost_with_priority(struct cluster *cluster, uint32_t conflicts)
{
    return has_priority;
}

static void init_scheduler_of_node(void)
{
    init_scheduler();
    service.cluster = (struct cluster *)&has_priority; /* anything but NULL */
}

/* Lets the request lose a conflict. Returns an upper bound of the pause that follows, or 0. */
static uint64_t pause_after_conflict_ms(void)
{
    const uint64_t lost_ms = monotonic_ms();
    ck_assert_int_eq(action_after_commit(VARVE_CONFLICT, OWN_BATCH), SCHEDULER_RESTART);
    const enum varve_status status = scheduler_admit_attempt(&scheduler);
    if (status == VARVE_OK)
        return 0;

    const uint64_t until_ms = scheduler.backoff.until_ms;
    ck_assert_int_eq(action_after(status), SCHEDULER_WAIT);
    ck_assert_int_eq(action_after(scheduler_take_back(&scheduler)), SCHEDULER_RESTART);
    ck_ok(scheduler_admit_attempt(&scheduler));
    return until_ms - lost_ms;
}

#define MANY_CONFLICTS 1000u

/* Among many clients, a request loses often before it is its turn. A pause would cost its place. */
TEST(without_priority_a_request_on_a_node_retries_at_once_until_request_timeout)
{
    init_scheduler_of_node();
    has_priority = false;
    for (unsigned i = 0; i < MANY_CONFLICTS; i++)
        ck_assert_uint_eq(pause_after_conflict_ms(), 0);

    scheduler.first_conflict_ms -= TIMEOUT_MS + 1;

    ck_assert_int_eq(action_after_commit(VARVE_CONFLICT, OWN_BATCH), SCHEDULER_FINISH);
}

#define PRIORITY_LOSSES_MAX 8 /* as in scheduler.c */

static const struct backoff {
    const char *name;
    uint64_t age_ms;       /* since its first conflict */
    uint64_t pause_ms_min; /* a quarter of that, up to half a second */
} backoffs[] = {
    {"a short pause", 200, 50},
    {"pauses grow", 1200, 300},
    {"pauses stop growing", 16000, 500},
};

TEST_EACH(a_request_that_keeps_losing_with_priority_pauses_and_gives_up_its_rank, row, backoffs)
{
    init_scheduler_of_node();
    has_priority = true;
    for (int loss = 1; loss < PRIORITY_LOSSES_MAX; loss++)
        ck_assert_uint_eq(pause_after_conflict_ms(), 0);
    scheduler.first_conflict_ms = monotonic_ms() - row->age_ms;

    ck_assert_uint_ge(pause_after_conflict_ms(), row->pause_ms_min);

    ck_assert_uint_le(scheduler.conflicts, 1);
    ck_assert_uint_eq(pause_after_conflict_ms(), 0); /* it has all its attempts again */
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
