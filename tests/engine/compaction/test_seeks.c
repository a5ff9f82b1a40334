/* Merges for seeks: a store that is read by ranges merges its runs, once that pays. */
#include "base/minmax.h"
#include "fixture.h"
#include "must.h"
#include "sizes.h"
#include "suite.h"

#define KEYS 4000u
#define VALUE_BYTES 100u
#define BYTES_PER_RUN_SEARCH 100u /* as in picker/seek_merges.c */

static uint64_t run_count(struct varve_db *db)
{
    const struct varve_stats stats = rig_stats(db);
    uint64_t runs = 0;
    for (size_t level = 0; level < VARVE_LEVELS_MAX; level++)
        runs += stats.levels[level].runs;
    return runs;
}

/* Flushes a run with about one key in 200, from all over the store. Each of the next few runs has
 * other keys, so that it doesn't hide this one. */
static void add_small_run(struct varve_db *db)
{
    const unsigned step = 200 - (unsigned)(rig_stats(db).flushes % 10);
    rig_put_and_flush(db, (struct rig_keys){'k', KEYS / 200, step, VALUE_BYTES});
    rig_run_jobs(db);
}

/* Opens a store with one large run, and three small ones in level 0. */
static void open_with_four_runs(struct fixture *f, enum varve_compaction style)
{
    fixture_prepare(f);
    f->options.compaction = style;
    f->options.level0_trigger = 4;
    f->options.memtable_bytes = KIB(256); /* in the leveled style, level 1 can hold all keys */
    f->options.compression_bottom = VARVE_COMPRESSION_NONE;
    fixture_open(f);
    rig_put_and_flush(f->db, (struct rig_keys){'k', KEYS, /* step */ 1, VALUE_BYTES});
    rig_compact_fully(f->db);
    for (int i = 0; i < 3; i++)
        add_small_run(f->db);
    ck_assert_uint_eq(run_count(f->db), 4);
}

/* Seeks with a single iterator, and then lets the store act on that. */
static void seek_and_settle(struct varve_db *db, uint64_t seeks)
{
    struct varve_iterator *it = NULL;
    must_ok(varve_iterator_new(db, NULL, &it));
    for (; seeks > 0; seeks--)
        must_ok(varve_iterator_seek(it, varve_slice_str("k")));
    varve_iterator_free(it);
    rig_run_idle_work(db);
}

/* The number of seeks that lose as much time in one run as rewriting all tables takes. */
static uint64_t seeks_worth_a_rewrite(struct varve_db *db)
{
    return rig_stats(db).table_bytes / BYTES_PER_RUN_SEARCH + 1;
}

TEST_EACH(small_runs_merge_before_the_large_one, style, compaction_styles)
{
    struct fixture f;
    open_with_four_runs(&f, style->compaction);
    const uint64_t level0_bytes = rig_stats(f.db).levels[0].bytes;
    const uint64_t seeks = seeks_worth_a_rewrite(f.db);

    seek_and_settle(f.db, 1);
    ck_assert_uint_eq(run_count(f.db), 4);

    seek_and_settle(f.db, seeks / 2);
    ck_assert_uint_eq(run_count(f.db), 2);
    ck_assert_uint_le(rig_stats(f.db).compacted_for_seeks_bytes, level0_bytes);

    seek_and_settle(f.db, seeks / 2);
    ck_assert_uint_eq(run_count(f.db), 1);
    ck_assert_uint_eq(rig_table_entries(f.db), KEYS);
    fixture_close_and_deinit(&f);
}

TEST_EACH(reopened_store_merges_without_any_write, style, compaction_styles)
{
    struct fixture f;
    open_with_four_runs(&f, style->compaction);
    fixture_close(&f);
    fixture_open(&f);

    seek_and_settle(f.db, seeks_worth_a_rewrite(f.db));

    const struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_eq(run_count(f.db), 1);
    ck_assert_uint_eq(stats.compacted_for_seeks_bytes, stats.compaction_bytes_written);
    for (size_t level = 0; level < VARVE_LEVELS_MAX; level++)
        ck_assert_uint_eq(stats.compactions_by_level[level][COMPACTION_GARBAGE].count, 0);
    fixture_close_and_deinit(&f);
}

TEST(gets_merge_nothing)
{
    struct fixture f;
    open_with_four_runs(&f, VARVE_COMPACTION_TIERED);

    for (uint64_t left = seeks_worth_a_rewrite(f.db); left > 0; left--)
        rig_expect_absent(f.db, "k");
    rig_run_idle_work(f.db);

    ck_assert_uint_eq(run_count(f.db), 4);
    fixture_close_and_deinit(&f);
}

TEST(earlier_seeks_do_not_pay_for_a_new_run)
{
    struct fixture f;
    open_with_four_runs(&f, VARVE_COMPACTION_TIERED);
    seek_and_settle(f.db, 3 * seeks_worth_a_rewrite(f.db));

    add_small_run(f.db);
    seek_and_settle(f.db, 1);

    ck_assert_uint_eq(run_count(f.db), 2);
    fixture_close_and_deinit(&f);
}

/* The store has a long history of writes, which must not have saved up credit. Then each tiny flush
 * is followed by enough seeks to pay for a rewrite of the store. */
TEST_EACH(merges_stay_within_the_write_bound, style, compaction_styles)
{
    struct fixture f;
    open_with_four_runs(&f, style->compaction);
    const struct varve_stats before = rig_stats(f.db);

    uint64_t largest_bytes = 0;
    for (int round = 0; round < 8; round++) {
        add_small_run(f.db);
        largest_bytes = max_u64(largest_bytes, rig_stats(f.db).table_bytes);
        seek_and_settle(f.db, seeks_worth_a_rewrite(f.db));
    }

    /* The bound is that of DESIGN.md. What credit remains still merges the small runs. */
    const struct varve_stats after = rig_stats(f.db);
    ck_assert_uint_le(after.compacted_for_seeks_bytes,
                      10 * (after.flush_bytes - before.flush_bytes) + 2 * largest_bytes);
    ck_assert_uint_le(run_count(f.db), 2);
    fixture_close_and_deinit(&f);
}

TEST(disjoint_runs_of_level_0_merge)
{
    struct fixture f;
    fixture_prepare(&f);
    f.options.level0_trigger = 4;
    fixture_open(&f);
    for (const char *letter = "xyz"; *letter != '\0'; letter++)
        rig_put_and_flush(f.db, (struct rig_keys){*letter, 20, /* step */ 1, VALUE_BYTES});

    seek_and_settle(f.db, seeks_worth_a_rewrite(f.db));

    ck_assert_uint_eq(run_count(f.db), 1);
    fixture_close_and_deinit(&f);
}

TEST(iterator_that_caused_a_merge_releases_its_inputs)
{
    struct fixture f;
    open_with_four_runs(&f, VARVE_COMPACTION_TIERED);
    struct varve_iterator *it = NULL;
    must_ok(varve_iterator_new(f.db, NULL, &it));

    for (int round = 0; round < 2; round++) {
        for (uint64_t left = seeks_worth_a_rewrite(f.db); left > 0; left--)
            must_ok(varve_iterator_seek(it, varve_slice_str("k")));
        rig_run_idle_work(f.db);
    }

    ck_assert_uint_eq(run_count(f.db), 1);
    ck_assert_uint_eq(rig_count_files(f.env, RIG_STORE, ".sst"), rig_stats(f.db).tables);
    varve_iterator_free(it);
    fixture_close_and_deinit(&f);
}

/* As under a quota, the disk reports plenty of space, so the merge starts and then fails. */
TEST(failed_merge_is_not_retried)
{
    struct fixture f;
    open_with_four_runs(&f, VARVE_COMPACTION_TIERED);
    fixture_close(&f);
    fixture_add_clock(&f);
    fixture_add_faults(&f);
    fixture_open(&f);
    fault_env_set_rule(f.fault, &(struct fault_rule){.operations = FAULT_WRITE,
                                                     .pattern = "*.sst",
                                                     .nth_call = 1,
                                                     .is_permanent = true,
                                                     .status = VARVE_NO_SPACE});

    seek_and_settle(f.db, seeks_worth_a_rewrite(f.db) / 2); /* enough for the small runs */
    const uint64_t failed_writes = fault_env_matched_calls(f.fault);
    fixture_pass_seconds(&f, 600);

    ck_assert_uint_gt(failed_writes, 0);
    ck_assert_uint_eq(fault_env_matched_calls(f.fault), failed_writes);
    fixture_close_and_deinit(&f);
}

TEST(merge_that_does_not_fit_leaves_the_store_writable)
{
    struct fixture f;
    open_with_four_runs(&f, VARVE_COMPACTION_TIERED);
    uint64_t free_bytes = 0, total_bytes = 0;
    crash_env_set_capacity(f.crash, MIB(100)); /* only a limited disk reports what is in use */
    must_ok(env_space(f.env, RIG_STORE, &free_bytes, &total_bytes));
    crash_env_set_capacity(f.crash, total_bytes - free_bytes + rig_stats(f.db).table_bytes);

    seek_and_settle(f.db, seeks_worth_a_rewrite(f.db));

    ck_assert_uint_eq(run_count(f.db), 2); /* the small runs did fit */
    ck_assert_int_eq(rig_stats(f.db).state, VARVE_STATE_OK);
    fixture_close_and_deinit(&f);
}
