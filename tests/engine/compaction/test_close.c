/*
 * A close waits for compactions only if the store has not caught up with them since it was opened.
 * Most stores here have no threads, so a job runs only while time passes or a call waits for it.
 */
#include "base/minmax.h"
#include "fixture.h"
#include "must.h"
#include "sizes.h"
#include "suite.h"

#define KEYS 200u
#define VALUE_BYTES 200u
#define LEVEL0_TRIGGER 3u /* the number of runs at which level 0 is due for a compaction */

static void open_new_store(struct fixture *f)
{
    fixture_prepare(f);
    fixture_add_clock(f);
    f->options.level0_trigger = LEVEL0_TRIGGER;
    f->options.compression_bottom = VARVE_COMPRESSION_NONE;
    fixture_open(f);
}

/* Writes the same keys each time, so that all runs overlap. They fit into one memtable. */
static void put_all_keys(struct fixture *f)
{
    static const uint8_t value[VALUE_BYTES];
    for (unsigned i = 0; i < KEYS; i++)
        must_ok(varve_put(f->db, rig_key_slice(i), varve_slice_of(value, sizeof value),
                          VARVE_SYNC_OFF, NULL));
}

/* Reopens the store with three runs in level 0, and so with a compaction that is due. Each is
 * flushed by the recovery after a kill, which runs no job. */
static void kill_until_level0_is_due(struct fixture *f)
{
    for (unsigned run = 0; run < LEVEL0_TRIGGER; run++) {
        put_all_keys(f);
        fixture_kill(f);
        fixture_open(f);
    }
    ck_assert_uint_eq(rig_stats(f->db).levels[0].runs, LEVEL0_TRIGGER);
}

/* Closes the store, and returns the statistics of what that has left. */
static struct varve_stats close_and_reopen(struct fixture *f)
{
    fixture_close(f);
    fixture_open(f);
    return rig_stats(f->db);
}

/* If each close cancelled it, a program that always runs briefly would never compact its store. */
TEST(close_finishes_the_compaction_that_was_due_at_the_open)
{
    struct fixture f;
    open_new_store(&f);
    kill_until_level0_is_due(&f);

    rig_put(f.db, "new", "value", VARVE_SYNC_OFF);
    const struct varve_stats left = close_and_reopen(&f);

    ck_assert_uint_eq(left.levels[0].runs, 0);
    fixture_close_and_deinit(&f);
}

/* It has added no work, so the compaction that is due is left to the next writer. */
TEST(close_does_not_wait_in_a_program_that_has_only_read)
{
    struct fixture f;
    open_new_store(&f);
    kill_until_level0_is_due(&f);

    const struct varve_stats left = close_and_reopen(&f);

    ck_assert_uint_eq(left.levels[0].runs, LEVEL0_TRIGGER);
    fixture_close_and_deinit(&f);
}

/* A store has caught up if no compaction was due at some moment since its open. */
TEST(close_does_not_wait_once_the_store_has_caught_up)
{
    struct fixture f;
    open_new_store(&f);
    fixture_pass_seconds(&f, 1); /* it has nothing to do, and its first sample confirms that */
    for (unsigned run = 0; run < LEVEL0_TRIGGER - 1; run++) {
        put_all_keys(&f);
        rig_flush(f.db);
    }

    put_all_keys(&f); /* the close flushes one more run, which makes level 0 due */
    const struct varve_stats left = close_and_reopen(&f);

    ck_assert_uint_eq(left.levels[0].runs, LEVEL0_TRIGGER);
    fixture_close_and_deinit(&f);
}

/* A sample reads blocks of all tables, which would make each close of a large store slow. */
TEST(close_after_a_small_write_reads_no_table_if_no_compaction_is_due)
{
    const struct fault_rule reads = {.operations = FAULT_READ, .pattern = "*.sst"};
    struct fixture f;
    fixture_prepare(&f);
    fixture_add_faults(&f);
    fixture_open(&f);
    put_all_keys(&f);
    (void)close_and_reopen(&f);
    rig_put(f.db, "new", "value", VARVE_SYNC_OFF);
    fault_env_set_rule(f.fault, &reads);

    fixture_close(&f);

    ck_assert_uint_eq(fault_env_matched_calls(f.fault), 0);
    fixture_deinit(&f);
}

/* It may rewrite the whole store, and its caller has not asked to wait. */
TEST(close_does_not_wait_for_a_manual_compaction)
{
    struct fixture f;
    open_new_store(&f);
    put_all_keys(&f);

    must_ok(varve_compact(f.db, /* wait */ false));
    const struct varve_stats left = close_and_reopen(&f);

    ck_assert_uint_eq(left.levels[0].runs, 1); /* flushed, but not compacted */
    fixture_close_and_deinit(&f);
}

/* A monotonic clock on which everything is slow: each reading takes three seconds. */
static uint64_t clock_that_jumps_3_seconds(struct env *env)
{
    return clock_us += 3 * SECOND_US;
}

/* varved interrupts its store in order to stop in time. Here the two seconds are over at the first
 * look at the clock, so the compaction that is due must not run. */
TEST(close_after_an_interrupt_stops_waiting_after_two_seconds)
{
    struct fixture f;
    open_new_store(&f);
    kill_until_level0_is_due(&f);
    rig_put(f.db, "new", "value", VARVE_SYNC_OFF);
    f.ops->mono_us = clock_that_jumps_3_seconds;

    varve_interrupt(f.db);
    const struct varve_stats left = close_and_reopen(&f);

    ck_assert_uint_eq(left.levels[0].runs, LEVEL0_TRIGGER + 1); /* the flush has added one */
    fixture_close_and_deinit(&f);
}

/* The flush of a large range deletion writes no table, so it never makes a compaction due. The
 * close has to look for that garbage itself. */
TEST(close_frees_the_space_of_a_deleted_range)
{
    enum { COUNT = 50000 }; /* a flush turns a range of up to 10,000 keys into point tombstones */
    struct fixture f;
    open_new_store(&f);
    /* All keys get into one table, which the range does not hide as a whole. */
    f.options.table_bytes = f.options.memtable_bytes = MIB(64);
    f.options.memtable_entries = 2 * COUNT;
    (void)close_and_reopen(&f);
    rig_put(f.db, "z", "stays", VARVE_SYNC_OFF);
    rig_put_and_flush(
        f.db, (struct rig_keys){.letter = 'a', .count = COUNT, .step = 1, .value_bytes = 20});
    rig_compact_fully(f.db);
    const uint64_t all_bytes = close_and_reopen(&f).table_bytes;

    must_ok(rig_delete_range(f.db, "a", "b", VARVE_SYNC_OFF, NULL));
    const struct varve_stats left = close_and_reopen(&f);

    ck_assert_uint_lt(left.table_bytes, all_bytes / 100); /* only "z" is left */
    fixture_close_and_deinit(&f);
}

/* Ends the housekeeping of a store with threads. Returns true if that has already started a sample
 * of garbage, as it does if this process is delayed. */
static bool stop_sampling(struct varve_db *db)
{
    atomic_store(&db->garbage.is_off, true);
    commit_stop(&db->commit);
    mutex_lock(&db->background.mu.lock);
    const bool is_sampling = db->background.mu.sample.queued;
    mutex_unlock(&db->background.mu.lock);
    return is_sampling || garbage_is_within_limit(&db->garbage);
}

/* With threads, the close may see the result of its flush before the flush job has requested a
 * compaction. That is a race, so a hundred short programs run, each of which flushes one run. */
TEST(close_with_threads_leaves_no_compaction_due)
{
    struct fixture f;
    fixture_prepare(&f);
    f.options.level0_trigger = LEVEL0_TRIGGER;

    for (unsigned program = 0; program < 100; program++) {
        must_ok(db_open(RIG_STORE, &f.options, f.env, /* stepped */ false, &f.db, NULL));
        rig_put(f.db, "key", "value", VARVE_SYNC_OFF);
        /* A store that has caught up once may rightly leave a compaction due. */
        const bool may_have_caught_up = stop_sampling(f.db);
        fixture_close(&f);

        fixture_open(&f);
        ck_assert(may_have_caught_up || rig_stats(f.db).levels[0].runs < LEVEL0_TRIGGER);
        fixture_close(&f);
    }
    fixture_deinit(&f);
}

/* The tombstones are too small to make any merge with the deleted values due. */
TEST(short_lived_programs_free_the_space_of_deleted_keys)
{
    struct fixture f;
    open_new_store(&f);
    put_all_keys(&f);
    rig_compact_fully(f.db);
    const uint64_t all_bytes = close_and_reopen(&f).table_bytes;

    /* Three programs delete 30 % of the keys each. The third makes level 0 due. */
    struct varve_stats left = {0};
    for (unsigned program = 0; program < 3; program++) {
        for (unsigned i = 0; i < KEYS * 3 / 10; i++)
            must_ok(varve_delete(f.db, rig_key_slice(program * KEYS * 3 / 10 + i), VARVE_SYNC_OFF,
                                 NULL));
        left = close_and_reopen(&f);
    }

    ck_assert_uint_lt(left.table_bytes, all_bytes / 4); /* a tenth is live */
    fixture_close_and_deinit(&f);
}

/* Each of a hundred tables is two thirds garbage, which is far beyond the bound on space. A close
 * waits for 16 tables' worth of rewrites, and for the one that passes that amount. */
TEST(each_close_does_a_limited_part_of_the_overdue_work_until_none_is_left)
{
    enum { COUNT = 1500 };
    static const uint8_t value[4000];
    struct fixture f;
    open_new_store(&f);
    for (unsigned i = 0; i < COUNT; i++)
        must_ok(varve_put(f.db, rig_key_slice(i), varve_slice_of(value, sizeof value),
                          VARVE_SYNC_OFF, NULL));
    rig_compact_fully(f.db);
    for (unsigned i = 0; i < COUNT; i++)
        if (i % 3 != 0)
            must_ok(varve_delete(f.db, rig_key_slice(i), VARVE_SYNC_OFF, NULL));
    fixture_kill(&f);
    fixture_open(&f);
    uint64_t bytes = rig_stats(f.db).table_bytes, most_freed = 0;

    for (unsigned program = 0; program < 30; program++) {
        rig_put(f.db, "new", "value", VARVE_SYNC_OFF);
        const uint64_t left = close_and_reopen(&f).table_bytes;
        most_freed = max_u64(most_freed, left_of(bytes, left));
        bytes = left;
    }

    ck_assert_uint_le(most_freed, 17 * f.options.table_bytes);
    ck_assert_uint_le(bytes,
                      2 * (COUNT / 3) * sizeof value); /* twice the live data, from 3 times */
    fixture_close_and_deinit(&f);
}
