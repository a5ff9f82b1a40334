/*
 * A sweep removes only entries that no snapshot can see, and is safe against power cuts.
 */
#include <stdio.h>
#include <string.h>

#include "engine/compaction/manual.h"
#include "fake_clock.h"
#include "must.h"
#include "recovery_rig.h"
#include "suite.h"

/* Long enough for a sweep of a tiny table to pay. */
#define TEN(text) text text text text text text text text text text
#define LONG_VALUE TEN(TEN("v."))

/* A sweep keeps the entries that a snapshot sees. Within one table it drops older versions by the
 * same rules as a compaction. */
TEST_EACH(sweep_keeps_entries_of_snapshots, style, compaction_styles)
{
    struct fixture f;
    const struct varve_snapshot *snapshot = NULL;
    struct model before = {0}, after = {0};
    uint64_t segment_id = 0;
    fixture_open_new_store(&f);
    f.options.compaction = style->compaction;
    fixture_kill(&f);
    fixture_open(&f);
    rig_put(f.db, "a", LONG_VALUE, VARVE_SYNC_OFF);
    rig_put(f.db, "b", LONG_VALUE, VARVE_SYNC_OFF);
    rig_flush(f.db);
    rig_put(f.db, "a", "2", VARVE_SYNC_OFF);
    must_ok(varve_snapshot_acquire(f.db, &snapshot));
    must_ok(rig_try_read(f.db, snapshot, &before));
    must_ok(varve_delete(f.db, varve_slice_str("b"), VARVE_SYNC_OFF, NULL));
    rig_put(f.db, "a", "3", VARVE_SYNC_OFF);
    must_ok(manual_flush_begin(&f.db->manual, &segment_id));
    ck_assert(sweep_free_space(&f.db->sweep)); /* removes only the first "a" */
    rig_expect_snapshot(f.db, snapshot, &before);
    varve_snapshot_release(f.db, snapshot);
    must_ok(varve_delete(f.db, varve_slice_str("c"), VARVE_SYNC_OFF, NULL));
    must_ok(manual_flush_begin(&f.db->manual, &segment_id));
    ck_assert(sweep_free_space(&f.db->sweep)); /* no snapshot sees "b" now */
    must_ok(rig_try_read(f.db, NULL, &after));
    ck_assert_uint_eq(after.count, 1);
    rig_expect_value(f.db, "a", "3");
    model_deinit(&before);
    model_deinit(&after);
    fixture_deinit(&f);
}

/* The files of small tables consist mostly of metadata. A sweep must not keep rewriting such tables
 * when all their entries are visible. */
TEST_EACH(sweep_ends, style, compaction_styles)
{
    struct fixture f;
    struct varve_stats before = {0}, after = {0};
    uint64_t segment_id = 0;
    fixture_open_new_store(&f);
    f.options.compaction = style->compaction;
    f.options.level0_trigger = 60;
    f.options.level0_stop = 100;
    fixture_kill(&f);
    fixture_open(&f);
    for (unsigned i = 0; i < 20; i++) {
        char key[32];
        snprintf(key, sizeof key, "key-%06u", i);
        rig_put(f.db, key, "v", VARVE_SYNC_OFF);
        rig_put(f.db, "shared", LONG_VALUE, VARVE_SYNC_OFF);
        rig_flush(f.db);
    }
    rig_put(f.db, "a", "v", VARVE_SYNC_OFF);
    rig_put(f.db, "z", "v", VARVE_SYNC_OFF);
    must_ok(manual_flush_begin(&f.db->manual, &segment_id));
    varve_stats_read(f.db, &before);
    ck_assert(sweep_free_space(&f.db->sweep)); /* removes old versions of "shared" */
    varve_stats_read(f.db, &after);
    ck_assert_uint_eq(after.levels[0].entries, before.levels[0].entries - 19);
    ck_assert(!sweep_free_space(&f.db->sweep));

    must_ok(varve_delete(f.db, varve_slice_str("key-000007"), VARVE_SYNC_OFF, NULL));
    must_ok(manual_flush_begin(&f.db->manual, &segment_id));
    ck_assert(sweep_free_space(&f.db->sweep)); /* the unflushed delete frees a table */
    varve_stats_read(f.db, &before);
    ck_assert_uint_eq(before.levels[0].tables, after.levels[0].tables - 1);
    fixture_kill(&f);
    fixture_open(&f);
    rig_expect_value(f.db, "key-000006", "v");
    rig_expect_absent(f.db, "key-000007");
    rig_expect_value(f.db, "shared", LONG_VALUE);
    fixture_deinit(&f);
}

/* The delete must be durable before the entry that it hides is removed. Otherwise a power cut
 * could lose both the delete and the write before it. */
TEST_EACH(sweep_waits_for_the_log, style, compaction_styles)
{
    struct fixture f;
    uint64_t segment_id = 0;
    fixture_open_new_store(&f);
    f.options.compaction = style->compaction;
    fixture_kill(&f);
    fixture_open(&f);
    rig_put(f.db, "a", "old", VARVE_SYNC_ON);
    rig_flush(f.db);
    rig_put(f.db, "b", "new", VARVE_SYNC_OFF);
    must_ok(varve_delete(f.db, varve_slice_str("a"), VARVE_SYNC_OFF, NULL));
    must_ok(manual_flush_begin(&f.db->manual, &segment_id));
    ck_assert(sweep_free_space(&f.db->sweep));
    struct crash_env *image = crash_env_copy_after_power_cut(f.crash, 1, CRASH_LOSE_UNSYNCED);
    struct varve_db *db = rig_open(crash_env_env(image), &f.options);
    rig_expect_absent(db, "a");
    rig_expect_value(db, "b", "new");
    db_abandon(db);
    crash_env_free(image);
    fixture_deinit(&f);
}

/* The tombstone lies in the key range of an older table, but that table no longer has its key. */
TEST(sweep_drops_tombstones_that_hide_nothing)
{
    struct fixture f;
    fixture_open_new_store(&f);
    rig_put(f.db, "a", "v", VARVE_SYNC_OFF);
    rig_put(f.db, "m", LONG_VALUE, VARVE_SYNC_OFF);
    rig_put(f.db, "z", "v", VARVE_SYNC_OFF);
    rig_flush(f.db);
    must_ok(varve_delete(f.db, varve_slice_str("m"), VARVE_SYNC_OFF, NULL));
    rig_flush(f.db);
    ck_assert(sweep_free_space(&f.db->sweep));
    ck_assert_uint_eq(rig_stats(f.db).levels[0].entries, 2);
    rig_expect_absent(f.db, "m");
    fixture_deinit(&f);
}

static void enlarge_disk_after_a_table(void *fixture, enum varve_log_level level, const char *text)
{
    if (strstr(text, "removed garbage from table") != NULL)
        crash_env_set_capacity(((struct fixture *)fixture)->crash, (uint64_t)1 << 40);
}

/* Otherwise it would keep the only worker from compactions for as long as it takes to read all. */
TEST(sweep_ends_when_somebody_else_has_made_room)
{
    struct fixture f;
    fixture_open_new_store(&f);
    f.options.log = enlarge_disk_after_a_table;
    f.options.log_context = &f;
    f.options.level0_trigger = 8;
    fixture_kill(&f);
    fixture_open(&f);
    for (unsigned i = 0; i < 4; i++) {
        rig_put(f.db, "shared", LONG_VALUE, VARVE_SYNC_OFF);
        rig_flush(f.db);
    }

    crash_env_set_capacity(f.crash, (uint64_t)1 << 30);
    ck_assert(sweep_free_space(&f.db->sweep));
    ck_assert_uint_eq(rig_stats(f.db).levels[0].entries, 3);
    fixture_deinit(&f);
}

/*
 * A pass finds no space, as when a flush still holds the tables that it has replaced. Deletes wait
 * for the next one. If that kept the pause, they would take it that there is nothing to free, and
 * use up the space that it needs.
 */
TEST(sweep_for_deletes_starts_once_a_table_fits)
{
    const uint64_t capacity = (uint64_t)1 << 20;
    struct fixture f;
    fixture_open_new_store(&f);
    f.options.memtable_bytes = 256 << 10; /* for a reserve of several blocks */
    fixture_kill(&f);
    fake_clock_install(f.env, 1);
    fixture_open(&f);
    rig_put(f.db, "a", "v", VARVE_SYNC_OFF);
    rig_put(f.db, "b", LONG_VALUE, VARVE_SYNC_OFF);
    rig_flush(f.db);
    must_ok(varve_delete(f.db, varve_slice_str("b"), VARVE_SYNC_ON, NULL));
    rig_run_jobs(f.db);

    /* The reserve is a fraction of the disk, so that must not shrink to the size of the store. */
    static const uint8_t other[512 << 10];
    must_ok(env_replace_file(f.env, "/", "/other", varve_slice_of(other, sizeof other)));
    crash_env_set_capacity(f.crash, capacity);
    while (reserve_free_space(&f.db->reserve))
        continue;
    const uint64_t used = capacity - crash_env_free_bytes(f.crash);
    crash_env_set_capacity(f.crash, used);
    ck_assert(!sweep_free_space(&f.db->sweep));

    crash_env_set_capacity(f.crash, used + 4096);
    ck_assert(reserve_is_low(&f.db->reserve));
    ck_assert(sweep_free_space(&f.db->sweep));
    fixture_deinit(&f);
}

/* No byte is free, and what is left of the only table fits into the reserve. No job is due. */
TEST(idle_store_sweeps_with_the_reserve)
{
    const uint64_t capacity = (uint64_t)1 << 20;
    struct fixture f;
    fixture_open_new_store(&f);
    rig_put(f.db, "a", "v", VARVE_SYNC_OFF);
    rig_put(f.db, "b", LONG_VALUE, VARVE_SYNC_OFF);
    rig_flush(f.db);
    must_ok(varve_delete(f.db, varve_slice_str("b"), VARVE_SYNC_OFF, NULL));
    crash_env_set_capacity(f.crash, capacity);
    crash_env_set_capacity(f.crash, capacity - crash_env_free_bytes(f.crash));
    rig_run_jobs(f.db);
    core_no_space(&f.db->core, CORE_NO_SPACE_LOG, "writing to the WAL");
    rig_run_idle_work(f.db);
    ck_assert_uint_eq(rig_stats(f.db).levels[0].entries, 1);
    rig_expect_value(f.db, "a", "v");
    fixture_deinit(&f);
}
