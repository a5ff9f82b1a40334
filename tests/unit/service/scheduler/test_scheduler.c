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

TEST(on_a_single_server_a_request_that_has_lost_a_conflict_runs_inside_its_commit)
{
    init_scheduler();
    ck_ok(scheduler_admit_attempt(&scheduler));

    ck_assert_int_eq(action_after_commit(VARVE_CONFLICT, OWN_BATCH), SCHEDULER_RESTART);

    ck_assert_int_eq(action_after(scheduler_admit_attempt(&scheduler)), SCHEDULER_OFFLOAD);
    ck_assert_int_eq(scheduler.destination, SCHEDULER_TO_COMMIT_THREAD);
}

/* The scheduler asks its cluster only this, so a node needs no real one. */
static bool has_priority, others_win;
bool __wrap_cluster_gives_priority(struct cluster *cluster, uint32_t conflicts, uint64_t *ret_ms);
bool __wrap_cluster_gives_priority(struct cluster *cluster, uint32_t conflicts, uint64_t *ret_ms)
{
    *ret_ms = others_win ? monotonic_ms() : 0; /* the time of the last win */
    return has_priority;
}

static void init_scheduler_of_node(void)
{
    init_scheduler();
    service.cluster = (struct cluster *)&has_priority; /* anything but NULL */
}

/* Lets the request lose a conflict. Returns an upper bound of the pause that follows, or 0. */
static uint64_t pause_after_conflict_ms(enum batch_kind batch)
{
    const uint64_t lost_ms = monotonic_ms();
    ck_assert_int_eq(action_after_commit(VARVE_CONFLICT, batch), SCHEDULER_RESTART);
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

TEST(a_node_gives_up_only_after_request_timeout)
{
    init_scheduler_of_node();
    for (unsigned i = 0; i < MANY_CONFLICTS; i++)
        ck_assert_int_eq(action_after_commit(VARVE_CONFLICT, OWN_BATCH), SCHEDULER_RESTART);

    scheduler.first_conflict_ms -= TIMEOUT_MS + 1;

    ck_assert_int_eq(action_after_commit(VARVE_CONFLICT, OWN_BATCH), SCHEDULER_FINISH);
}

/* Makes the request one that has had priority for so long, and has lost many attempts with it. */
static void pretend_priority_since(uint64_t ago_ms)
{
    scheduler.first_conflict_ms = scheduler.priority_ms = monotonic_ms() - ago_ms;
    scheduler.conflicts = MANY_CONFLICTS;
}

static const struct backoff {
    const char *name;
    uint64_t with_priority_ms; /* so long ago it has first got priority */
    bool has_priority, others_win;
    enum batch_kind batch;
    uint64_t pause_ms_min; /* a sixteenth of that time, up to half a second; 0: no pause */
} backoffs[] = {
    {"priority is new", 0, .has_priority = true},
    {"priority helps nobody", 800, .has_priority = true, .pause_ms_min = 50},
    {"pauses grow", 3200, .has_priority = true, .pause_ms_min = 200},
    {"pauses stop growing", 16000, .has_priority = true, .pause_ms_min = 500},
    {"others of its rank win one by one", 800, .has_priority = true, .others_win = true},
    {"only others win, for long", 16000, .has_priority = true, .others_win = true,
     .pause_ms_min = 500},
    {"another request has the priority now", 800},
    {"it may be a plain put in a shared batch", 800, .has_priority = true, .batch = SHARED_BATCH},
};

/* A request that pauses gives up its priority, so that others do not wait for it meanwhile. */
TEST_EACH(on_a_node_a_request_pauses_only_once_priority_has_failed, row, backoffs)
{
    init_scheduler_of_node();
    has_priority = row->has_priority;
    others_win = row->others_win;
    if (row->with_priority_ms > 0)
        pretend_priority_since(row->with_priority_ms);

    const uint64_t pause_ms = pause_after_conflict_ms(row->batch);

    ck_assert_uint_ge(pause_ms, row->pause_ms_min);
    ck_assert_int_eq(pause_ms > 0, row->pause_ms_min > 0);
    ck_assert_uint_eq(scheduler_rank(&scheduler), pause_ms > 0 ? 0 : scheduler.conflicts);
}

/* One attempt of a large batch takes longer than a small one has for all of its attempts. */
TEST(a_request_keeps_its_priority_for_three_attempts_however_long_they_take)
{
    init_scheduler_of_node();
    has_priority = true;
    others_win = false;
    ck_assert_uint_eq(pause_after_conflict_ms(OWN_BATCH), 0); /* this loss gives it priority */

    scheduler.first_conflict_ms -= 2000;
    scheduler.priority_ms -= 2000;

    ck_assert_uint_eq(pause_after_conflict_ms(OWN_BATCH), 0);
    ck_assert_uint_eq(pause_after_conflict_ms(OWN_BATCH), 0);
    ck_assert_uint_gt(pause_after_conflict_ms(OWN_BATCH), 0);
}

/* Its priority may have failed in an election. Without any, it would lose to a counter forever. */
TEST(a_starving_request_asks_for_priority_again_once_its_age_has_doubled)
{
    const uint64_t age_ms = 60000;
    init_scheduler_of_node();
    has_priority = true;
    others_win = false;
    pretend_priority_since(age_ms);
    ck_assert_uint_gt(pause_after_conflict_ms(OWN_BATCH), 0);
    ck_assert_uint_ge(scheduler.starving_until_ms, scheduler.first_conflict_ms + 2 * age_ms);

    scheduler.starving_until_ms = monotonic_ms() - 1;

    ck_assert_uint_eq(pause_after_conflict_ms(OWN_BATCH), 0);
    ck_assert_uint_eq(scheduler_rank(&scheduler), scheduler.conflicts);
    ck_assert_uint_eq(pause_after_conflict_ms(OWN_BATCH), 0); /* it has all its time again */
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
