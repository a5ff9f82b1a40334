/* When a node restarts its etcd (the child) because that runs but does not work. */
#include "cluster/supervision/watchdog.h"
#include "suite.h"

#define TIMEOUT_MS 5000u          /* the default of cluster_timeout */
#define LIMIT_MS (3 * TIMEOUT_MS) /* how long a child may fail its checks before a restart */
#define CHECK_EVERY_MS 2000u      /* as in watchdog.c */
#define STARTED_MS 100000u        /* when the child was started */

/* Returns whether the child that was started at STARTED_MS, and still runs, is due for a check. */
static bool is_check_due(struct watchdog *watchdog, uint64_t now_ms)
{
    return watchdog_begin_check(watchdog, STARTED_MS, /* child_runs */ true, now_ms);
}

/* These two record a check, and return whether the watchdog now wants a restart. */

static bool restarts_after_failed_check(struct watchdog *watchdog, uint64_t now_ms)
{
    return watchdog_record_check(watchdog, /* has_failed */ true, TIMEOUT_MS, now_ms);
}

static bool restarts_after_good_check(struct watchdog *watchdog, uint64_t now_ms)
{
    return watchdog_record_check(watchdog, /* has_failed */ false, TIMEOUT_MS, now_ms);
}

TEST(a_child_is_checked_every_two_seconds_but_only_while_it_runs)
{
    struct watchdog watchdog = {0};
    const uint64_t first_ms = STARTED_MS + CHECK_EVERY_MS, second_ms = first_ms + CHECK_EVERY_MS;

    ck_assert(!is_check_due(&watchdog, STARTED_MS));
    ck_assert(!is_check_due(&watchdog, first_ms - 1));
    ck_assert(is_check_due(&watchdog, first_ms));

    ck_assert(!is_check_due(&watchdog, second_ms - 1));
    ck_assert(!watchdog_begin_check(&watchdog, STARTED_MS, /* child_runs */ false, second_ms));
    ck_assert(is_check_due(&watchdog, second_ms));
}

/* A restart doubles the time that the next child gets. All else that the watchdog knows of the old
 * child must be forgotten, or the new one would be restarted for the old one's failures. */
TEST(a_new_child_inherits_only_the_doubled_limit)
{
    const uint64_t long_ago_ms = 1;
    struct watchdog watchdog = {.started_ms = long_ago_ms, .has_responded = true};
    restarts_after_failed_check(&watchdog, long_ago_ms + 1);
    watchdog_record_restart(&watchdog);

    ck_assert(!is_check_due(&watchdog, STARTED_MS)); /* the watchdog first sees the new child */

    /* This child has never responded, so its silence is no hang. This is also its first failure. */
    ck_assert(!watchdog_sees_hang(&watchdog, /* is_down */ true, /* missed_lists */ 0));
    ck_assert(!restarts_after_failed_check(&watchdog, STARTED_MS + CHECK_EVERY_MS));
    ck_assert_uint_eq(watchdog_limit_ms(&watchdog, TIMEOUT_MS), 2 * LIMIT_MS);
}

static const struct silence {
    const char *name;
    bool has_responded, is_down;
    unsigned missed_lists; /* how often another member has given the list of members in its place */
    bool is_hang;
} silences[] = {
    {"a starting child is silent", .is_down = true, .is_hang = false},
    {"the others have a quorum without the child", .missed_lists = 1, .is_hang = true},
    {"a child falls silent", .has_responded = true, .is_down = true, .is_hang = true},
    {"a child still responds", .has_responded = true, .is_hang = false},
};

/* A starting etcd serves nobody until it has found a quorum, and a restart would not help it. */
TEST_EACH(silence_is_a_hang_only_after_a_response_or_beside_a_quorum, silence, silences)
{
    const struct watchdog watchdog = {.has_responded = silence->has_responded};

    const bool is_hang = watchdog_sees_hang(&watchdog, silence->is_down, silence->missed_lists);

    ck_assert(is_hang == silence->is_hang);
}

TEST(a_child_is_restarted_once_it_has_failed_its_checks_for_three_timeouts)
{
    struct watchdog watchdog = {.started_ms = STARTED_MS};
    const uint64_t first_failure_ms = STARTED_MS + CHECK_EVERY_MS;

    ck_assert(!restarts_after_failed_check(&watchdog, first_failure_ms));

    ck_assert(!restarts_after_failed_check(&watchdog, first_failure_ms + 3 * TIMEOUT_MS - 1));
    ck_assert(restarts_after_failed_check(&watchdog, first_failure_ms + 3 * TIMEOUT_MS));
}

TEST(a_child_gets_ten_seconds_even_if_three_timeouts_are_shorter)
{
    const struct watchdog watchdog = {.started_ms = STARTED_MS};

    ck_assert_uint_eq(watchdog_limit_ms(&watchdog, /* timeout_ms */ 1000), 10 * 1000);
}

TEST(one_good_check_resets_the_time_until_a_restart)
{
    struct watchdog watchdog = {.started_ms = STARTED_MS};
    ck_assert(!restarts_after_failed_check(&watchdog, STARTED_MS));

    const uint64_t good_ms = STARTED_MS + LIMIT_MS; /* a failure now would cause a restart */
    ck_assert(!restarts_after_good_check(&watchdog, good_ms));

    const uint64_t next_failure_ms = good_ms + CHECK_EVERY_MS;
    ck_assert(!restarts_after_failed_check(&watchdog, next_failure_ms));
    ck_assert(!restarts_after_failed_check(&watchdog, next_failure_ms + LIMIT_MS - 1));
    ck_assert(restarts_after_failed_check(&watchdog, next_failure_ms + LIMIT_MS));
}

#define MEGABYTE 1000000u

/* Gives the watchdog the samples of two checks in a row. Returns whether it has seen progress in
 * between. */
static bool sees_progress(struct watchdog watchdog, struct progress_sample first,
                          struct progress_sample second)
{
    first.at_ms = STARTED_MS;
    second.at_ms = STARTED_MS + CHECK_EVERY_MS;
    watchdog.sample = first;
    watchdog_record_sample(&watchdog, &second);
    return watchdog.progress_ms == second.at_ms;
}

static const struct watchdog is_starting = {0}, has_served = {.has_responded = true};

TEST(a_snapshot_is_progress_however_slowly_it_grows)
{
    const struct progress_sample before = {.snapshot_bytes = MEGABYTE};
    const struct progress_sample after = {.snapshot_bytes = MEGABYTE + 1};

    ck_assert(sees_progress(has_served, before, after));
    ck_assert(!sees_progress(has_served, before, before));
}

/* A starting etcd replays its WAL. Only more than 16 KB/s counts, which is 32 KB between two
 * checks, because heartbeats and probes alone make it read a little. */
TEST(reading_much_is_progress_while_a_child_starts)
{
    const struct progress_sample nothing = {0}, wal = {.read_bytes = MEGABYTE};
    const struct progress_sample heartbeats = {.read_bytes = 10000};

    ck_assert(sees_progress(is_starting, nothing, wal));
    ck_assert(!sees_progress(is_starting, nothing, heartbeats));
}

/* An etcd that hangs may still receive each new entry. So its reading counts only if it responds,
 * and lacks entries that the others had at the previous check. */
TEST(reading_is_progress_for_a_running_child_only_while_it_is_behind)
{
    const struct progress_sample before = {.others_index = 500};
    const struct progress_sample behind = {
        .read_bytes = MEGABYTE, .responds = true, .own_index = before.others_index - 1};
    const struct progress_sample without_leader = {.read_bytes = MEGABYTE, .responds = true};
    const struct progress_sample keeps_up = {
        .read_bytes = MEGABYTE, .responds = true, .own_index = before.others_index};
    const struct progress_sample silent = {.read_bytes = MEGABYTE, .responds = false};

    ck_assert(sees_progress(has_served, before, behind));
    ck_assert(sees_progress(has_served, before, without_leader));
    ck_assert(!sees_progress(has_served, before, keeps_up));
    ck_assert(!sees_progress(has_served, before, silent));
}

/* A child that catches up fails its checks, and a restart would throw its work away. */
TEST(the_time_until_a_restart_counts_from_the_last_progress)
{
    struct watchdog watchdog = {.started_ms = STARTED_MS};
    restarts_after_failed_check(&watchdog, STARTED_MS);

    watchdog.progress_ms = STARTED_MS + 4 * LIMIT_MS; /* long after the first failure */

    ck_assert(!restarts_after_failed_check(&watchdog, watchdog.progress_ms + LIMIT_MS - 1));
    ck_assert(restarts_after_failed_check(&watchdog, watchdog.progress_ms + LIMIT_MS));
}

/* Each restart doubles the limit, up to a maximum. That is higher for a child that has never
 * responded, because it may be loading a large snapshot. */
TEST(the_limit_doubles_twice_or_eight_times_if_the_child_has_never_responded)
{
    struct watchdog responded = {.has_responded = true}, starting = {0};

    for (int restart = 0; restart < 20; restart++) { /* more than either maximum */
        watchdog_record_restart(&responded);
        watchdog_record_restart(&starting);
    }

    ck_assert_uint_eq(watchdog_limit_ms(&responded, TIMEOUT_MS), LIMIT_MS << 2);
    ck_assert_uint_eq(watchdog_limit_ms(&starting, TIMEOUT_MS), LIMIT_MS << 8);
}

TEST(a_doubled_limit_is_reset_once_a_child_has_worked_for_longer_than_the_steady_time)
{
    const unsigned doublings = 2;
    struct watchdog watchdog = {.started_ms = STARTED_MS, .doublings = doublings};

    restarts_after_good_check(&watchdog, STARTED_MS + ROUND_STEADY_MS);
    ck_assert_uint_eq(watchdog_limit_ms(&watchdog, TIMEOUT_MS), LIMIT_MS << doublings);

    restarts_after_good_check(&watchdog, STARTED_MS + ROUND_STEADY_MS + 1);
    ck_assert_uint_eq(watchdog_limit_ms(&watchdog, TIMEOUT_MS), LIMIT_MS);
}
