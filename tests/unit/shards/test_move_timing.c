/* Which node drives a move, and when it saves its progress or freezes the slots. */
#include <limits.h>

#include "shards/move_timing.h"
#include "shards/shards.h"
#include "sizes.h"
#include "suite.h"

/* These repeat the constants of move_timing.c. */
#define TAKEOVER_MS 30000u
#define SILENT_MS 4000u
#define SAVE_INTERVAL_MS 10000u
#define SAVE_INTERVAL_BYTES MIB(12)

/* move_watch_driver returns whether any node may take the move over from its driver. */
TEST(any_node_may_take_over_after_thirty_seconds_without_a_new_map)
{
    const uint64_t revision = 5, seen_ms = 100000;
    const struct slot_move move = {.driver = "b"};
    struct driver_watch watch = {0};
    ck_assert(!move_watch_driver(&watch, &move, revision, seen_ms));

    ck_assert(!move_watch_driver(&watch, &move, revision, seen_ms + TAKEOVER_MS - 1));
    ck_assert(move_watch_driver(&watch, &move, revision, seen_ms + TAKEOVER_MS));

    /* A new revision of the map shows that the driver is at work again. */
    ck_assert(!move_watch_driver(&watch, &move, revision + 1, seen_ms + TAKEOVER_MS + 1));
}

/* move_watch_driver returns whether any node may take the move over. A driver that only keeps
 * reporting its problem must not prevent that. */
TEST(a_map_with_a_problem_is_progress_only_if_it_has_a_new_driver)
{
    const uint64_t revision = 5, seen_ms = 100000;
    const struct slot_move stuck_at_b = {.driver = "b", .problem = "stuck"};
    const struct slot_move stuck_at_c = {.driver = "c", .problem = "stuck"};
    struct driver_watch watch = {0};
    ck_assert(!move_watch_driver(&watch, &stuck_at_b, revision, seen_ms));

    ck_assert(move_watch_driver(&watch, &stuck_at_b, revision + 1, seen_ms + TAKEOVER_MS));
    ck_assert(!move_watch_driver(&watch, &stuck_at_c, revision + 2, seen_ms + TAKEOVER_MS + 1));
}

/* A node is alive if it is ready and was seen at most SILENT_MS ago. The last argument of
 * move_choose_driver is the present driver. */
TEST(the_driver_stays_while_it_is_alive_and_then_the_first_living_node_follows)
{
    enum { A, B, C, NODES };
    static struct cluster_node nodes[NODES] = {
        {.name = "a", .state = CLUSTER_READY},
        {.name = "b", .state = CLUSTER_READY},
        {.name = "c", .state = CLUSTER_READY, .seen_ms = SILENT_MS}};
    ck_assert_str_eq(move_choose_driver(nodes, NODES, "c"), "c");
    ck_assert_str_eq(move_choose_driver(nodes, NODES, ""), "a");

    nodes[C].seen_ms = SILENT_MS + 1;
    ck_assert_str_eq(move_choose_driver(nodes, NODES, "c"), "a");

    nodes[A].state = CLUSTER_CUT_OFF;
    ck_assert_str_eq(move_choose_driver(nodes, NODES, "a"), "b");

    nodes[B].state = CLUSTER_FETCHING;
    ck_assert_ptr_null(move_choose_driver(nodes, NODES, "a"));
}

TEST(pauses_after_failures_double_from_100_ms_up_to_3200_ms)
{
    static const uint64_t pauses_ms[] = {0, 100, 200, 400, 800, 1600, 3200, 3200};

    for (unsigned failures = 0; failures < COUNT_OF(pauses_ms); failures++)
        ck_assert_uint_eq(move_retry_pause_ms(failures), pauses_ms[failures]);
    ck_assert_uint_eq(move_retry_pause_ms(UINT_MAX), 3200);
}

TEST(progress_is_saved_every_ten_seconds_or_twelve_mebibytes)
{
    const struct slot_move saved = {.bytes = MIB(5)};
    const bool has_copied = true;
    const uint64_t saved_ms = 1000, due_ms = saved_ms + SAVE_INTERVAL_MS;
    const uint64_t due_bytes = saved.bytes + SAVE_INTERVAL_BYTES;

    ck_assert(!move_save_is_due(&saved, has_copied, due_bytes - 1, saved_ms, due_ms - 1));
    ck_assert(move_save_is_due(&saved, has_copied, due_bytes, saved_ms, saved_ms));
    ck_assert(move_save_is_due(&saved, has_copied, saved.bytes, saved_ms, due_ms));
}

/* The save removes the problem from the map, so the operator sees that it is over. */
TEST(copying_after_a_problem_is_saved_at_once)
{
    const struct slot_move saved = {.problem = "stuck"};
    const bool has_copied = true;
    const uint64_t saved_ms = 1000, now_ms = saved_ms;

    ck_assert(move_save_is_due(&saved, has_copied, saved.bytes, saved_ms, now_ms));
}

TEST(a_driver_that_only_deletes_saves_by_time_alone_even_after_a_problem)
{
    const struct slot_move saved = {.problem = "stuck"};
    const bool has_copied = false;
    const uint64_t saved_ms = 1000, due_ms = saved_ms + SAVE_INTERVAL_MS;
    const uint64_t many_bytes = MIB(99);

    ck_assert(!move_save_is_due(&saved, has_copied, many_bytes, saved_ms, due_ms - 1));
    ck_assert(move_save_is_due(&saved, has_copied, saved.bytes, saved_ms, due_ms));
}

/* Returns the record of two rounds of copying that took so long. */
static struct copy_rounds after_two_rounds(uint64_t first_ms, uint64_t second_ms)
{
    struct copy_rounds rounds = {0};
    move_record_round(&rounds, first_ms);
    ck_assert(!move_is_outrun(&rounds)); /* one round shows no trend */
    move_record_round(&rounds, second_ms);
    return rounds;
}

static const struct round_pair {
    const char *name;
    uint64_t first_ms, second_ms;
    bool is_outrun;
} round_pairs[] = {
    {"long, and 3/4 of the round before", 4000, 3000, true},
    {"long, but under 3/4 of the round before", 4000, 2999, false},
    {"not shrinking, but only a second", 1000, 1000, false},
    {"growing, and over a second", 0, 1001, true},
};

/* A round is long above a second, and shrinks if it takes under 3/4 of the one before. */
TEST_EACH(only_long_rounds_that_do_not_shrink_cause_an_early_freeze, pair, round_pairs)
{
    const struct copy_rounds rounds = after_two_rounds(pair->first_ms, pair->second_ms);

    ck_assert_int_eq(move_is_outrun(&rounds), pair->is_outrun);
}

/* Writes wait during the final freeze, so further rounds shorten it while they can. */
TEST(the_final_freeze_begins_when_rounds_are_short_or_stop_shrinking)
{
    const uint64_t first_ms = 1000;
    const uint64_t short_ms = 200, not_shrinking_ms = first_ms * 3 / 4; /* see move_timing.c */

    const struct copy_rounds still_long = after_two_rounds(first_ms, short_ms + 1);
    const struct copy_rounds short_enough = after_two_rounds(first_ms, short_ms);
    const struct copy_rounds not_shrinking = after_two_rounds(first_ms, not_shrinking_ms);

    ck_assert(move_needs_another_round(&still_long));
    ck_assert(!move_needs_another_round(&short_enough));
    ck_assert(!move_needs_another_round(&not_shrinking));
}

TEST(freezes_grow_by_a_quarter_but_end_before_the_source_thaws_by_itself)
{
    uint64_t limit_ms = move_next_freeze_ms(MOVE_FREEZE_MS_MIN);
    ck_assert_uint_eq(limit_ms, 1250); /* a quarter more than the first limit, of a second */

    for (int freeze = 0; freeze < 100; freeze++)
        limit_ms = move_next_freeze_ms(limit_ms);

    ck_assert_uint_eq(limit_ms, 8000); /* FREEZE_MS_MAX in move_timing.c */
    ck_assert_uint_lt(limit_ms, SHARDS_THAW_MS);
}
