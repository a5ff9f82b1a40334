/* Which node drives a move, and when it saves its progress or freezes the slots. */
#include <limits.h>

#include "shards/move_timing.h"
#include "shards/shards.h"
#include "suite.h"

#define MIB (1u << 20)

TEST(any_node_may_take_over_after_thirty_seconds_without_a_new_map)
{
    struct driver_watch watch = {0};
    const struct slot_move move = {.driver = "b"};
    ck_assert(!move_watch_driver(&watch, &move, 5, 100000));
    ck_assert(!move_watch_driver(&watch, &move, 5, 129999));
    ck_assert(move_watch_driver(&watch, &move, 5, 130000));
    ck_assert(!move_watch_driver(&watch, &move, 6, 130001));
}

TEST(a_map_with_a_problem_is_progress_only_if_it_has_a_new_driver)
{
    struct driver_watch watch = {0};
    const struct slot_move of_b = {.driver = "b", .problem = "stuck"};
    const struct slot_move of_c = {.driver = "c", .problem = "stuck"};
    ck_assert(!move_watch_driver(&watch, &of_b, 5, 100000));
    ck_assert(move_watch_driver(&watch, &of_b, 6, 130000));
    ck_assert(!move_watch_driver(&watch, &of_c, 7, 130001));
}

TEST(the_driver_stays_while_it_is_alive_and_then_the_first_such_node_follows)
{
    static struct cluster_node nodes[] = {{.name = "a", .state = CLUSTER_READY},
                                          {.name = "b", .state = CLUSTER_READY},
                                          {.name = "c", .state = CLUSTER_READY, .seen_ms = 4000}};
    ck_assert_str_eq(move_choose_driver(nodes, 3, "c"), "c");
    ck_assert_str_eq(move_choose_driver(nodes, 3, ""), "a");
    nodes[2].seen_ms++;
    ck_assert_str_eq(move_choose_driver(nodes, 3, "c"), "a");
    nodes[0].state = CLUSTER_CUT_OFF;
    ck_assert_str_eq(move_choose_driver(nodes, 3, "a"), "b");
    nodes[1].state = CLUSTER_FETCHING;
    ck_assert_ptr_null(move_choose_driver(nodes, 3, "a"));
}

TEST(pauses_after_failures_double_up_to_a_limit)
{
    static const uint64_t pauses_ms[] = {0, 100, 200, 400, 800, 1600, 3200, 3200};
    for (unsigned failures = 0; failures < COUNT_OF(pauses_ms); failures++)
        ck_assert_uint_eq(move_retry_pause_ms(failures), pauses_ms[failures]);
    ck_assert_uint_eq(move_retry_pause_ms(UINT_MAX), 3200);
}

TEST(progress_is_saved_every_ten_seconds_or_twelve_mebibytes)
{
    const struct slot_move saved = {.bytes = 5 * MIB};
    ck_assert(!move_save_is_due(&saved, true, 17 * MIB - 1, 1000, 10999));
    ck_assert(move_save_is_due(&saved, true, 17 * MIB, 1000, 1000));
    ck_assert(move_save_is_due(&saved, true, 5 * MIB, 1000, 11000));
}

TEST(copying_clears_a_problem_at_once_and_deleting_only_in_time)
{
    const struct slot_move saved = {.problem = "stuck"};
    ck_assert(move_save_is_due(&saved, true, 0, 1000, 1000));
    ck_assert(!move_save_is_due(&saved, false, 99 * MIB, 1000, 10999));
    ck_assert(move_save_is_due(&saved, false, 0, 1000, 11000));
}

static struct copy_rounds after_rounds(uint64_t first_ms, uint64_t second_ms)
{
    struct copy_rounds rounds = {0};
    move_record_round(&rounds, first_ms);
    ck_assert(!move_is_outrun(&rounds)); /* one round shows no trend */
    move_record_round(&rounds, second_ms);
    return rounds;
}

TEST(only_long_rounds_that_do_not_shrink_cause_an_early_freeze)
{
    static const struct {
        uint64_t first_ms, second_ms;
        bool is_outrun;
    } cases[] = {{4000, 3000, true}, {4000, 2999, false}, {1000, 1000, false}, {0, 1001, true}};
    for (size_t i = 0; i < COUNT_OF(cases); i++) {
        const struct copy_rounds rounds = after_rounds(cases[i].first_ms, cases[i].second_ms);
        ck_assert_int_eq(move_is_outrun(&rounds), cases[i].is_outrun);
    }
}

TEST(the_final_freeze_begins_when_rounds_are_short_or_stop_shrinking)
{
    struct copy_rounds rounds = after_rounds(1000, 201);
    ck_assert(move_needs_another_round(&rounds));
    rounds = after_rounds(1000, 200);
    ck_assert(!move_needs_another_round(&rounds));
    rounds = after_rounds(1000, 750);
    ck_assert(!move_needs_another_round(&rounds));
}

TEST(freezes_grow_but_end_before_the_source_thaws_by_itself)
{
    uint64_t limit_ms = move_next_freeze_ms(MOVE_FREEZE_MS_MIN);
    ck_assert_uint_eq(limit_ms, 1250);
    for (int i = 0; i < 100; i++)
        limit_ms = move_next_freeze_ms(limit_ms);
    ck_assert_uint_eq(limit_ms, 8000);
    ck_assert_uint_lt(limit_ms, SHARDS_THAW_MS);
}
