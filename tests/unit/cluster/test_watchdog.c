/* When a child that runs but does not work is restarted. */
#include "cluster/supervision/watchdog.h"
#include "suite.h"

#define TIMEOUT_MS 5000u
#define STARTED_MS 100000u

static bool fail_check(struct watchdog *watchdog, uint64_t now_ms)
{
    return watchdog_record_check(watchdog, /* has_failed */ true, TIMEOUT_MS, now_ms);
}

static bool pass_check(struct watchdog *watchdog, uint64_t now_ms)
{
    return watchdog_record_check(watchdog, /* has_failed */ false, TIMEOUT_MS, now_ms);
}

TEST(a_running_child_is_checked_every_two_seconds)
{
    struct watchdog watchdog = {0};
    ck_assert(!watchdog_begin_check(&watchdog, STARTED_MS, true, STARTED_MS));
    ck_assert(!watchdog_begin_check(&watchdog, STARTED_MS, true, STARTED_MS + 1999));
    ck_assert(watchdog_begin_check(&watchdog, STARTED_MS, true, STARTED_MS + 2000));
    ck_assert(!watchdog_begin_check(&watchdog, STARTED_MS, true, STARTED_MS + 3999));
    ck_assert(!watchdog_begin_check(&watchdog, STARTED_MS, false, STARTED_MS + 4000));
    ck_assert(watchdog_begin_check(&watchdog, STARTED_MS, true, STARTED_MS + 4000));
}

TEST(a_new_child_inherits_only_the_longer_limit)
{
    struct watchdog watchdog = {.started_ms = 1, .has_responded = true};
    fail_check(&watchdog, 2);
    watchdog_record_restart(&watchdog);

    ck_assert(!watchdog_begin_check(&watchdog, STARTED_MS, true, STARTED_MS));
    ck_assert(!watchdog_sees_hang(&watchdog, /* is_down */ true, 0));
    ck_assert(!fail_check(&watchdog, STARTED_MS + 2000));
    ck_assert_uint_eq(watchdog_limit_ms(&watchdog, TIMEOUT_MS), 30000);
}

TEST(silence_is_a_hang_only_after_a_response_or_beside_a_quorum)
{
    struct watchdog watchdog = {0};
    ck_assert(!watchdog_sees_hang(&watchdog, /* is_down */ true, 0));
    ck_assert(watchdog_sees_hang(&watchdog, /* is_down */ false, 1));
    watchdog.has_responded = true;
    ck_assert(watchdog_sees_hang(&watchdog, /* is_down */ true, 0));
    ck_assert(!watchdog_sees_hang(&watchdog, /* is_down */ false, 0));
}

TEST(a_child_is_restarted_after_three_timeouts_but_at_least_ten_seconds)
{
    struct watchdog watchdog = {.started_ms = STARTED_MS};
    ck_assert(!fail_check(&watchdog, STARTED_MS + 2000));
    ck_assert(!fail_check(&watchdog, STARTED_MS + 16999));
    ck_assert(fail_check(&watchdog, STARTED_MS + 17000));
    ck_assert_uint_eq(watchdog_limit_ms(&watchdog, 1000), 10000);
}

TEST(one_good_check_begins_the_time_anew)
{
    struct watchdog watchdog = {.started_ms = STARTED_MS};
    ck_assert(!fail_check(&watchdog, STARTED_MS));
    ck_assert(!pass_check(&watchdog, STARTED_MS + 15000));
    ck_assert(!fail_check(&watchdog, STARTED_MS + 17000));
    ck_assert(!fail_check(&watchdog, STARTED_MS + 31999));
    ck_assert(fail_check(&watchdog, STARTED_MS + 32000));
}

#define MEGABYTE 1000000u

/* Gives the watchdog two samples, 2 s apart. Returns whether it has seen progress in between. */
static bool sees_progress(struct watchdog watchdog, struct progress_sample first,
                          struct progress_sample second)
{
    first.at_ms = STARTED_MS;
    second.at_ms = STARTED_MS + 2000;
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

TEST(reading_is_progress_while_a_child_starts)
{
    const struct progress_sample nothing = {0}, wal = {.read_bytes = MEGABYTE};
    const struct progress_sample heartbeats = {.read_bytes = 10000};

    ck_assert(sees_progress(is_starting, nothing, wal));
    ck_assert(!sees_progress(is_starting, nothing, heartbeats));
}

TEST(reading_is_progress_for_a_running_child_only_while_it_is_behind)
{
    const struct progress_sample before = {.others_index = 500};
    const struct progress_sample behind = {
        .read_bytes = MEGABYTE, .responds = true, .own_index = 499};
    const struct progress_sample without_leader = {.read_bytes = MEGABYTE, .responds = true};
    const struct progress_sample keeps_up = {
        .read_bytes = MEGABYTE, .responds = true, .own_index = 500};
    const struct progress_sample silent = {.read_bytes = MEGABYTE};

    ck_assert(sees_progress(has_served, before, behind));
    ck_assert(sees_progress(has_served, before, without_leader));
    ck_assert(!sees_progress(has_served, before, keeps_up));
    ck_assert(!sees_progress(has_served, before, silent));
}

TEST(the_time_until_a_restart_counts_from_the_last_progress)
{
    struct watchdog watchdog = {.started_ms = STARTED_MS};
    fail_check(&watchdog, STARTED_MS);
    watchdog.progress_ms = STARTED_MS + 60000;

    ck_assert(!fail_check(&watchdog, watchdog.progress_ms + 3 * TIMEOUT_MS - 1));
    ck_assert(fail_check(&watchdog, watchdog.progress_ms + 3 * TIMEOUT_MS));
}

TEST(the_limit_grows_further_for_a_child_that_has_never_responded)
{
    struct watchdog responded = {.has_responded = true}, starting = {0};
    for (int i = 0; i < 20; i++) {
        watchdog_record_restart(&responded);
        watchdog_record_restart(&starting);
    }
    ck_assert_uint_eq(watchdog_limit_ms(&responded, TIMEOUT_MS), 4 * 15000);
    ck_assert_uint_eq(watchdog_limit_ms(&starting, TIMEOUT_MS), 256 * 15000);
}

TEST(the_limit_shrinks_back_once_a_child_has_worked_for_long)
{
    struct watchdog watchdog = {.started_ms = STARTED_MS, .doublings = 2};
    pass_check(&watchdog, STARTED_MS + ROUND_STEADY_MS);
    ck_assert_uint_eq(watchdog_limit_ms(&watchdog, TIMEOUT_MS), 60000);
    pass_check(&watchdog, STARTED_MS + ROUND_STEADY_MS + 1);
    ck_assert_uint_eq(watchdog_limit_ms(&watchdog, TIMEOUT_MS), 15000);
}
