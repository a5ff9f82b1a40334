/*
 * Retention deletes all keys of a series before a cutoff, again and again. A pass must cost only
 * what it newly deletes, and no key may come back. See "Keys that are already deleted" in
 * src/engine/range_del/README.md. A year of it is in compaction/test_bounds.c.
 */
#include "fixture.h"
#include "must.h"
#include "sizes.h"
#include "suite.h"

/* With rig_options, a range is small if it deletes at most 100 entries. */
#define KEYS_PER_PASS 20u
#define LARGE_RANGE_KEYS 200u
#define SERIES_KEYS 2000u

static void put_keys(struct fixture *f, unsigned first, unsigned end)
{
    const struct varve_slice value = varve_slice_str("a measurement of some length");
    for (unsigned i = first; i < end; i++) {
        must_ok(varve_put(f->db, rig_key_slice(i), value, VARVE_SYNC_OFF, &f->revision));
        model_put(&f->model, rig_key_slice(i), value, f->revision);
    }
}

static void delete_range(struct fixture *f, unsigned first, unsigned end)
{
    must_ok(rig_delete_range(f->db, rig_key(first), rig_key(end), VARVE_SYNC_OFF, &f->model));
}

/* Opens a store with `keys` keys in its last level. No compaction and no sample of garbage follows,
 * so deleted entries stay, and all reads of tables are those of flushes. */
static void open_store_with_keys(struct fixture *f, unsigned keys)
{
    fixture_prepare(f);
    fixture_add_faults(f);
    f->options.level0_trigger = 60;
    f->options.level0_stop = 64;
    f->options.compression_bottom = VARVE_COMPRESSION_NONE;
    f->options.table_bytes = MIB(1);
    fixture_open(f);
    atomic_store(&f->db->garbage.is_off, true);
    put_keys(f, 0, keys);
    rig_compact_fully(f->db);
}

static const struct history {
    const char *name;
    bool has_snapshot, is_killed, begins_with_large_range;
} histories[] = {
    {"each pass is flushed", .is_killed = false},
    {"a snapshot from before the first pass is open", .has_snapshot = true},
    {"each pass is flushed by the recovery after a kill", .is_killed = true},
    {"the first pass stays a range", .begins_with_large_range = true},
    {"the first pass stays a range, with kills", .is_killed = true,
     .begins_with_large_range = true},
};

/* From the sixth pass on, the range contains more keys than a small one may delete. */
TEST_EACH(pass_writes_tombstones_only_for_the_keys_that_it_newly_deletes, history, histories)
{
    const unsigned passes = 20;
    const unsigned first_cutoff = history->begins_with_large_range ? LARGE_RANGE_KEYS : 0;
    struct fixture f;
    struct model at_snapshot = {0};
    const struct varve_snapshot *snapshot = NULL;
    open_store_with_keys(&f, SERIES_KEYS);
    model_clone(&f.model, &at_snapshot);
    if (history->has_snapshot)
        must_ok(varve_snapshot_acquire(f.db, &snapshot));
    if (history->begins_with_large_range) {
        delete_range(&f, 0, LARGE_RANGE_KEYS);
        rig_flush(f.db);
    }

    for (unsigned pass = 1; pass <= passes; pass++) {
        delete_range(&f, 0, first_cutoff + pass * KEYS_PER_PASS);
        if (history->is_killed) {
            fixture_kill(&f);
            fixture_open(&f);
            atomic_store(&f.db->garbage.is_off, true);
        }
        rig_flush(f.db);
        ck_assert_uint_eq(rig_stats(f.db).levels[0].entries, pass * KEYS_PER_PASS);
    }

    ck_assert_uint_eq(rig_stats(f.db).range_tombstones, history->begins_with_large_range ? 1 : 0);
    rig_expect_model(f.db, &f.model);
    if (history->has_snapshot)
        rig_expect_snapshot(f.db, snapshot, &at_snapshot);
    varve_snapshot_release(f.db, snapshot);
    model_deinit(&at_snapshot);
    fixture_deinit(&f);
}

/* Deletes the keys before `cutoff`, flushes, and returns how many blocks that has read. */
static uint64_t blocks_of_a_pass(struct fixture *f, unsigned cutoff)
{
    const uint64_t before = rig_stats(f->db).block_reads;
    delete_range(f, 0, cutoff);
    rig_flush(f->db);
    return rig_stats(f->db).block_reads - before;
}

/* The deleted entries and their tombstones all stay in the tables. A flush that read them would
 * take ever longer, and would at last give up and keep the ranges. */
TEST(pass_does_not_read_what_earlier_passes_have_deleted)
{
    const unsigned passes = 50;
    struct fixture f;
    open_store_with_keys(&f, SERIES_KEYS);
    (void)blocks_of_a_pass(&f, KEYS_PER_PASS);
    const uint64_t second_pass = blocks_of_a_pass(&f, 2 * KEYS_PER_PASS);
    ck_assert_uint_gt(second_pass, 0);

    /* The factor allows for ranges that happen to lie across the end of a block. */
    for (unsigned pass = 3; pass <= passes; pass++)
        ck_assert_uint_le(blocks_of_a_pass(&f, pass * KEYS_PER_PASS), 2 * second_pass);

    rig_expect_model(f.db, &f.model);
    fixture_deinit(&f);
}

/* The flush passes over the range of the first pass, but only in tables that are older than it. */
TEST(pass_deletes_a_key_that_was_written_behind_the_previous_cutoff)
{
    const unsigned late_key = 5;
    struct fixture f;
    open_store_with_keys(&f, SERIES_KEYS);
    delete_range(&f, 0, KEYS_PER_PASS);
    put_keys(&f, late_key, late_key + 1);
    rig_flush(f.db);

    delete_range(&f, 0, 2 * KEYS_PER_PASS);
    rig_flush(f.db);

    ck_assert_uint_eq(rig_stats(f.db).range_tombstones, 0);
    rig_expect_absent(f.db, rig_key(late_key));
    rig_expect_model(f.db, &f.model);
    fixture_deinit(&f);
}

static void run_sweep(void *fixture)
{
    (void)sweep_free_space(&((struct fixture *)fixture)->db->sweep);
}

/* The sweep runs when the flush has already decided to rely on the tombstones of the first pass.
 * The second range hides those, but it is about to go. The values under them stay, because they are
 * too small a part of their table for a rewrite. */
TEST(sweep_beside_a_flush_keeps_the_tombstones_that_the_flush_relies_on)
{
    struct fixture f;
    const struct fault_rule sweep_at_the_sync_of_the_table = {.operations = FAULT_SYNC,
                                                              .pattern = "*.sst",
                                                              .nth_call = 1,
                                                              .status = VARVE_OK,
                                                              .hook = run_sweep,
                                                              .context = &f};
    open_store_with_keys(&f, SERIES_KEYS);
    delete_range(&f, 0, KEYS_PER_PASS);
    rig_flush(f.db);
    delete_range(&f, 0, 2 * KEYS_PER_PASS);

    fault_env_set_rule(f.fault, &sweep_at_the_sync_of_the_table);
    rig_flush(f.db);

    ck_assert_uint_eq(fault_env_selected_calls(f.fault), 1);
    ck_assert_uint_eq(rig_stats(f.db).range_tombstones, 0);
    rig_expect_model(f.db, &f.model);
    fixture_deinit(&f);
}

/* The sweep drops the first tombstones because newer values hide them, and those values because the
 * second range does. Then only that range hides the oldest values, so its flush must not take them
 * for deleted by the first. */
TEST(pass_deletes_the_old_values_that_a_sweep_has_uncovered)
{
    struct fixture f;
    open_store_with_keys(&f, SERIES_KEYS);
    delete_range(&f, 0, KEYS_PER_PASS);
    rig_flush(f.db);
    put_keys(&f, 0, KEYS_PER_PASS);
    rig_flush(f.db);
    delete_range(&f, 0, 2 * KEYS_PER_PASS);
    run_sweep(&f);
    ck_assert_uint_eq(rig_table_entries(f.db), SERIES_KEYS); /* only the oldest values are left */

    rig_flush(f.db);

    ck_assert_uint_eq(rig_stats(f.db).range_tombstones, 0);
    rig_expect_model(f.db, &f.model);
    fixture_deinit(&f);
}

/* A user can get rid of damage by deleting its range. That needs a range tombstone, so the flush
 * must meet the damage, although an earlier pass has deleted all keys of the table. */
TEST(pass_drops_a_damaged_table_whose_keys_are_already_deleted)
{
    struct fixture f;
    struct varve_value value = {0};
    const struct varve_snapshot *snapshot = NULL;
    char path[FILENAME_BYTES_MAX];
    open_store_with_keys(&f, KEYS_PER_PASS);
    const struct table *table = f.db->versions.manifest.mu.state.version->by_id.tables[0];
    must_ok(filename_path(path, RIG_STORE, FILE_TABLE, table->meta.file_id));
    must_ok(varve_snapshot_acquire(f.db, &snapshot)); /* only it can still read the table */
    delete_range(&f, 0, KEYS_PER_PASS);
    rig_flush(f.db);
    ck_assert(crash_env_flip_byte(f.crash, path, SSTABLE_HEADER_BYTES + 1, /* mask */ 4));
    table_cache_drop(f.db->tables, table->meta.file_id);
    ck_status(varve_get(f.db, rig_key_slice(0), snapshot, &value), VARVE_CORRUPT);
    rig_run_jobs(f.db);
    varve_snapshot_release(f.db, snapshot);
    ck_assert_uint_eq(rig_stats(f.db).tables_damaged, 1);

    delete_range(&f, 0, 2 * KEYS_PER_PASS);
    rig_flush(f.db);
    rig_run_jobs(f.db);

    ck_assert_uint_eq(rig_stats(f.db).tables_damaged, 0);
    fixture_deinit(&f);
}

/* The ranges fill the list while an earlier memtable, which has none, waits for its flush. Their
 * own memtable is rotated only after that flush, so the writer has to wait for both. */
TEST(pass_over_many_series_waits_for_the_flush_of_the_puts_before_it)
{
    struct fixture f;
    fixture_prepare(&f);
    f.options.memtable_bytes = MIB(1);
    f.options.memtable_entries = 4 * VARVE_RANGE_TOMBSTONES_MAX;
    fixture_open(&f);
    put_keys(&f, 0, SERIES_KEYS);
    must_ok(varve_flush(f.db, /* wait */ false));
    ck_assert_uint_eq(rig_stats(f.db).memtables, 2);

    for (unsigned series = 0; series <= VARVE_RANGE_TOMBSTONES_MAX; series++)
        ck_ok(
            rig_delete_range(f.db, rig_key(series), rig_key(series + 1), VARVE_SYNC_OFF, &f.model));

    rig_expect_model(f.db, &f.model);
    fixture_deinit(&f);
}
