/*
 * A sweep frees space on a full disk, by rewriting one table at a time without its garbage. It
 * removes only entries that no snapshot can see, and is safe against power cuts.
 */
#include <stdio.h>
#include <string.h>

#include "engine/compaction/manual.h"
#include "fake_clock.h"
#include "must.h"
#include "recovery_rig.h"
#include "sizes.h"
#include "suite.h"

/* Long enough for a sweep of a tiny table to pay. */
#define TEN(text) text text text text text text text text text text
#define LONG_VALUE TEN(TEN("v."))

static void reopen_with_changed_options(struct fixture *f)
{
    fixture_kill(f);
    fixture_open(f);
}

static void open_store(struct fixture *f, enum varve_compaction style)
{
    fixture_open_new_store(f);
    f->options.compaction = style;
    reopen_with_changed_options(f);
}

static void delete_key(struct fixture *f, const char *key, enum varve_sync sync)
{
    must_ok(varve_delete(f->db, varve_slice_str(key), sync, NULL));
}

/* The memtable then waits for its flush, as it does on a full disk. */
static void rotate_memtable_without_flush(struct fixture *f)
{
    uint64_t segment_id = 0;
    must_ok(manual_flush_begin(&f->db->manual, &segment_id));
}

/* Runs a sweep, and returns whether that has rewritten or removed a table. */
static bool sweep_frees_space(struct fixture *f)
{
    return sweep_free_space(&f->db->sweep);
}

static uint64_t level0_entries(struct fixture *f)
{
    return rig_stats(f->db).levels[0].entries;
}

/* Shrinks the disk to what is in use, and returns that size. */
static uint64_t take_all_free_space(struct fixture *f)
{
    const uint64_t capacity = MIB(1);
    crash_env_set_capacity(f->crash, capacity);
    const uint64_t used_bytes = capacity - crash_env_free_bytes(f->crash);
    crash_env_set_capacity(f->crash, used_bytes);
    return used_bytes;
}

TEST_EACH(sweep_keeps_a_deleted_entry_for_as_long_as_a_snapshot_sees_it, style, compaction_styles)
{
    struct fixture f;
    const struct varve_snapshot *snapshot = NULL;
    struct model seen_by_snapshot = {0}, seen_at_end = {0};
    open_store(&f, style->compaction);
    rig_put(f.db, "a", LONG_VALUE, VARVE_SYNC_OFF);
    rig_put(f.db, "b", LONG_VALUE, VARVE_SYNC_OFF);
    rig_flush(f.db);
    rig_put(f.db, "a", "before the snapshot", VARVE_SYNC_OFF);
    must_ok(varve_snapshot_acquire(f.db, &snapshot));
    must_ok(rig_try_read(f.db, snapshot, &seen_by_snapshot));
    delete_key(&f, "b", VARVE_SYNC_OFF);
    rig_put(f.db, "a", "after the snapshot", VARVE_SYNC_OFF);
    rotate_memtable_without_flush(&f);

    /* The table's "a" is garbage for everybody, but the snapshot still sees its "b". */
    ck_assert(sweep_frees_space(&f));
    rig_expect_snapshot(f.db, snapshot, &seen_by_snapshot);

    /* Without the snapshot, "b" goes too. */
    varve_snapshot_release(f.db, snapshot);
    delete_key(&f, "c", VARVE_SYNC_OFF); /* a write makes the next sweep due */
    rotate_memtable_without_flush(&f);
    ck_assert(sweep_frees_space(&f));
    must_ok(rig_try_read(f.db, NULL, &seen_at_end));
    ck_assert_uint_eq(seen_at_end.count, 1);
    rig_expect_value(f.db, "a", "after the snapshot");
    model_deinit(&seen_by_snapshot);
    model_deinit(&seen_at_end);
    fixture_deinit(&f);
}

/* The files of small tables consist mostly of metadata. A sweep must not take that for garbage, and
 * keep rewriting tables whose entries are all live. */
TEST_EACH(sweep_of_tiny_tables_ends_until_a_delete_makes_new_garbage, style, compaction_styles)
{
    const unsigned tables = 20;
    struct fixture f;
    fixture_open_new_store(&f);
    f.options.compaction = style->compaction;
    f.options.level0_trigger = 60; /* no compaction is due */
    f.options.level0_stop = 100;
    reopen_with_changed_options(&f);
    for (unsigned i = 0; i < tables; i++) { /* each has its own key, and a version of "shared" */
        rig_put(f.db, rig_key(i), "v", VARVE_SYNC_OFF);
        rig_put(f.db, "shared", LONG_VALUE, VARVE_SYNC_OFF);
        rig_flush(f.db);
    }
    rig_put(f.db, "a", "v", VARVE_SYNC_OFF); /* a memtable that spans all keys, but hides none */
    rig_put(f.db, "z", "v", VARVE_SYNC_OFF);
    rotate_memtable_without_flush(&f);
    const uint64_t entries_before = level0_entries(&f);

    /* The first sweep leaves only the newest "shared", and the second finds nothing. */
    ck_assert(sweep_frees_space(&f));
    ck_assert_uint_eq(level0_entries(&f), entries_before - (tables - 1));
    const uint64_t tables_before = rig_stats(f.db).levels[0].tables;
    ck_assert(!sweep_frees_space(&f));

    /* An unflushed delete of a table's last key frees that table, and nothing else. */
    delete_key(&f, rig_key(7), VARVE_SYNC_OFF);
    rotate_memtable_without_flush(&f);
    ck_assert(sweep_frees_space(&f));
    ck_assert_uint_eq(rig_stats(f.db).levels[0].tables, tables_before - 1);
    fixture_kill(&f);
    fixture_open(&f);
    rig_expect_absent(f.db, rig_key(7));
    rig_expect_value(f.db, rig_key(6), "v");
    rig_expect_value(f.db, "shared", LONG_VALUE);
    fixture_deinit(&f);
}

/* Otherwise a power cut could leave "a" removed but lose the earlier put of "b". The store was
 * never in such a state. */
TEST_EACH(sweep_syncs_the_wal_before_it_removes_what_an_unsynced_delete_hides, style,
          compaction_styles)
{
    struct fixture f;
    open_store(&f, style->compaction);
    rig_put(f.db, "a", "old", VARVE_SYNC_ON);
    rig_flush(f.db);
    rig_put(f.db, "b", "new", VARVE_SYNC_OFF);
    delete_key(&f, "a", VARVE_SYNC_OFF);
    rotate_memtable_without_flush(&f);

    ck_assert(sweep_frees_space(&f));
    fixture_cut_power(&f, CRASH_LOSE_UNSYNCED);

    fixture_open(&f);
    rig_expect_absent(f.db, "a");
    rig_expect_value(f.db, "b", "new");
    fixture_deinit(&f);
}

/* Once the sweep has removed "m" from the older table, the tombstone is still within that table's
 * range of keys. Only a lookup shows that it hides nothing any more. */
TEST(sweep_drops_a_deleted_entry_and_then_its_tombstone)
{
    struct fixture f;
    fixture_open_new_store(&f);
    rig_put(f.db, "a", "v", VARVE_SYNC_OFF);
    rig_put(f.db, "m", LONG_VALUE, VARVE_SYNC_OFF);
    rig_put(f.db, "z", "v", VARVE_SYNC_OFF);
    rig_flush(f.db);
    delete_key(&f, "m", VARVE_SYNC_OFF);
    rig_flush(f.db);

    ck_assert(sweep_frees_space(&f));

    ck_assert_uint_eq(level0_entries(&f), 2); /* "a" and "z" */
    rig_expect_absent(f.db, "m");
    fixture_deinit(&f);
}

static void enlarge_disk_after_the_first_table(void *fixture, enum varve_log_level level,
                                               const char *text)
{
    if (strstr(text, "removed garbage from table") != NULL)
        crash_env_set_capacity(((struct fixture *)fixture)->crash, MIB(1024 * 1024));
}

/* Otherwise it would keep the only worker from compactions until it has read the whole store. */
TEST(sweep_stops_early_when_somebody_else_has_made_room)
{
    const unsigned tables = 4; /* of one entry each, and all but the newest are garbage */
    struct fixture f;
    fixture_open_new_store(&f);
    f.options.log = enlarge_disk_after_the_first_table;
    f.options.log_context = &f;
    f.options.level0_trigger = 2 * tables;
    reopen_with_changed_options(&f);
    for (unsigned i = 0; i < tables; i++) {
        rig_put(f.db, "shared", LONG_VALUE, VARVE_SYNC_OFF);
        rig_flush(f.db);
    }
    crash_env_set_capacity(f.crash, MIB(1024));

    ck_assert(sweep_frees_space(&f));

    ck_assert_uint_eq(level0_entries(&f), tables - 1); /* only the first has been removed */
    fixture_deinit(&f);
}

static const struct stopped_writes {
    const char *name;
    bool has_quota, sweeps;
} stopped_writes[] = {{"the compaction fits", false, false},
                      {"a quota has failed the compaction", true, true}};

/* A sweep may begin just after the space has come back. It has the worker that the compaction of
 * level 0 needs, and writes wait for that. */
TEST_EACH(sweep_yields_to_a_compaction_for_which_writes_wait, row, stopped_writes)
{
    const unsigned tables = 4; /* of one entry each, and all but the newest are garbage */
    struct fixture f;
    fixture_prepare(&f);
    fixture_add_faults(&f);
    f.options.level0_trigger = 2 * tables;
    fixture_open(&f);
    for (unsigned i = 0; i < tables; i++) {
        rig_put(f.db, "shared", LONG_VALUE, VARVE_SYNC_OFF);
        rig_flush(f.db);
    }
    f.db->core.options.level0_trigger = f.db->core.options.level0_stop = tables;
    if (row->has_quota) { /* the disk reports space, but the next table cannot be written */
        fault_env_set_rule(f.fault, &(struct fault_rule){FAULT_WRITE, "*.sst*", .nth_call = 1,
                                                         .status = VARVE_NO_SPACE});
        background_schedule_compaction(&f.db->background);
        while (background_failure(&f.db->background, /* level0 */ true) == VARVE_OK)
            ck_assert(thread_pool_step(f.db->core.pool));
    }

    ck_assert(sweep_frees_space(&f) == row->sweeps);

    fixture_deinit(&f);
}

/* After a failed sweep, the next one usually pauses. But when the reserve file is nearly used up,
 * clients' deletes wait for that sweep. If it paused, they would conclude that nothing can be
 * freed, and use up the space that it needs. */
TEST(sweep_that_lacked_space_runs_again_without_a_pause_once_its_table_fits)
{
    struct fixture f;
    fixture_open_new_store(&f);
    f.options.memtable_bytes = KIB(256); /* for a reserve of several disk blocks */
    fixture_kill(&f);
    fake_clock_install(f.env, /* step_us */ 1); /* so no pause ever ends */
    fixture_open(&f);
    rig_put(f.db, "a", "v", VARVE_SYNC_OFF);
    rig_put(f.db, "b", LONG_VALUE, VARVE_SYNC_OFF);
    rig_flush(f.db);
    delete_key(&f, "b", VARVE_SYNC_ON);
    rig_run_jobs(f.db);
    /* The reserve is a fraction of the disk, so that must not shrink to the size of the store. */
    static const uint8_t other_file[KIB(512)];
    must_ok(env_replace_file(f.env, "/", "/other", varve_slice_of(other_file, sizeof other_file)));
    crash_env_set_capacity(f.crash, MIB(1));
    while (reserve_free_space(&f.db->reserve))
        continue;
    const uint64_t used_bytes = take_all_free_space(&f);
    ck_assert(!sweep_frees_space(&f));

    crash_env_set_capacity(f.crash, used_bytes + CORE_DISK_BLOCK_BYTES); /* room for "a" */

    ck_assert(reserve_is_low(&f.db->reserve));
    ck_assert(sweep_frees_space(&f));
    fixture_deinit(&f);
}

/* No byte is free and no job is due, so housekeeping has to start the sweep. What is left of the
 * only table fits into the space that the reserve file gives up. */
TEST(idle_store_on_a_full_disk_sweeps_by_using_its_reserve)
{
    struct fixture f;
    fixture_open_new_store(&f);
    rig_put(f.db, "a", "v", VARVE_SYNC_OFF);
    rig_put(f.db, "b", LONG_VALUE, VARVE_SYNC_OFF);
    rig_flush(f.db);
    delete_key(&f, "b", VARVE_SYNC_OFF);
    take_all_free_space(&f);
    rig_run_jobs(f.db);
    core_no_space(&f.db->core, CORE_NO_SPACE_LOG, "writing to the WAL");

    rig_run_idle_work(f.db);

    ck_assert_uint_eq(level0_entries(&f), 1); /* only "a" is left in the table */
    rig_expect_value(f.db, "a", "v");
    fixture_deinit(&f);
}

/* The prime steps keep nearly all keys live, so no sweep can make room for the larger merge. */
TEST(level0_is_compacted_if_only_merge_into_tier_fits)
{
    enum { RUN_KEYS = 2000, VALUE_BYTES = 100 };
    struct fixture f;
    fixture_prepare(&f);
    f.options.compression_bottom = VARVE_COMPRESSION_NONE;
    f.options.memtable_bytes = f.options.table_bytes = MIB(1);
    f.options.memtable_entries = 10 * RUN_KEYS;
    f.options.wal_segments_spare = 0;
    f.options.level0_trigger = 2;
    fixture_open(&f);
    rig_put_and_flush(f.db, (struct rig_keys){'k', 3 * RUN_KEYS, /* step */ 97, VALUE_BYTES});
    rig_compact_fully(f.db);
    rig_put_and_flush(f.db, (struct rig_keys){'k', RUN_KEYS, /* step */ 101, VALUE_BYTES});
    rig_put_and_flush(f.db, (struct rig_keys){'k', RUN_KEYS, /* step */ 103, VALUE_BYTES});
    ck_assert_uint_eq(rig_stats(f.db).levels[0].runs, 2);

    /* A compaction needs about twice its inputs: 4 runs' worth for level 0, and 10 for all. */
    uint64_t free_bytes = 0, total_bytes = 0;
    const uint64_t run_bytes = rig_stats(f.db).levels[0].bytes / 2;
    crash_env_set_capacity(f.crash, MIB(100)); /* only a limited disk reports what is in use */
    must_ok(env_space(f.env, RIG_STORE, &free_bytes, &total_bytes));
    crash_env_set_capacity(f.crash, total_bytes - free_bytes + 6 * run_bytes);
    rig_run_jobs(f.db);

    ck_assert_uint_eq(rig_stats(f.db).levels[0].runs, 0);
    fixture_close_and_deinit(&f);
}
