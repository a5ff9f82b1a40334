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
