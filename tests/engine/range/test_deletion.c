/*
 * The rules of src/engine/range/README.md, each on a store whose content is known. Random mixtures
 * are in the folder `model`.
 */
#include <stdio.h>

#include "base/slice.h"
#include "engine/backup/backup.h"
#include "engine/recovery/verify.h"
#include "fake_clock.h"
#include "must.h"
#include "recovery_rig.h"
#include "suite.h"

#define KEYS 20000u

static void keys_put(struct fixture *f, unsigned first, unsigned end)
{
    for (unsigned i = first; i < end; i++) {
        char value[40];
        uint64_t revision = 0;
        snprintf(value, sizeof value, "%u %x", i, i * 2654435761u);
        must_ok(
            varve_put(f->db, rig_key_slice(i), varve_slice_str(value), VARVE_SYNC_OFF, &revision));
        model_put(&f->model, rig_key_slice(i), varve_slice_str(value), revision);
    }
}

static enum varve_status keys_delete(struct fixture *f, unsigned first, unsigned end)
{
    return rig_delete_range(f->db, rig_key(first), rig_key(end), VARVE_SYNC_OFF, &f->model);
}

/* A store with KEYS keys in tables of the last level. */
static void set_up(struct fixture *f)
{
    fixture_open_new_store(f);
    fixture_kill(f);
    fake_clock_install(f->env, 1);
    f->options.memtable_entries = 4000;
    f->options.memtable_bytes = 1 << 20;
    fixture_open(f);
    keys_put(f, 0, KEYS / 2);
    keys_put(f, 0, KEYS); /* overlaps, so that tables are rewritten */
    rig_compact_fully(f->db);
    rig_run_jobs(f->db);
}

static void tear_down(struct fixture *f)
{
    rig_expect_model(f->db, &f->model);
    fixture_kill(f);
    ck_ok(store_verify(f->env, RIG_STORE, NULL, NULL, NULL, NULL));
    fixture_open(f);
    rig_expect_model(f->db, &f->model);
    fixture_deinit(f);
}

static struct varve_stats flushed(struct fixture *f)
{
    rig_flush(f->db);
    rig_run_jobs(f->db);
    return rig_stats(f->db);
}

static struct varve_stats after_a_quiet_minute(struct fixture *f)
{
    for (int i = 0; i < 60; i++) {
        clock_us += 1000000;
        rig_run_idle_work(f->db);
    }
    return rig_stats(f->db);
}

static const struct run *last_run(const struct fixture *f)
{
    const struct version *version = f->db->versions.manifest.mu.state.version;
    size_t level = VARVE_LEVELS_MAX - 1;
    while (version->levels[level].run_count == 0)
        level--;
    return &version->levels[level].runs[0];
}

TEST(bad_ranges_leave_the_batch_unchanged)
{
    static const uint8_t long_key[VARVE_KEY_BYTES_MAX + 1];
    const struct varve_slice a = varve_slice_str("a"), b = varve_slice_str("b"), open = {0};
    const struct varve_slice too_long = varve_slice_of(long_key, sizeof long_key);
    struct varve_batch *batch = NULL;
    ck_ok(varve_batch_new(&batch));
    ck_status(varve_batch_delete_range(batch, a, a), VARVE_INVALID);
    ck_status(varve_batch_delete_range(batch, b, a), VARVE_INVALID);
    ck_status(varve_batch_delete_range(batch, too_long, open), VARVE_TOO_LARGE);
    ck_status(varve_batch_delete_range(batch, open, too_long), VARVE_TOO_LARGE);
    ck_assert_uint_eq(varve_batch_count(batch), 0);
    for (unsigned i = 0; i < VARVE_BATCH_RANGES_MAX; i++)
        ck_ok(varve_batch_delete_range(batch, a, b));
    ck_status(varve_batch_delete_range(batch, a, b), VARVE_TOO_LARGE);
    varve_batch_clear(batch);
    ck_ok(varve_batch_delete_range(batch, open, open));
    varve_batch_free(batch);
}

TEST(a_batch_deletes_its_earlier_writes_only)
{
    const struct varve_slice a = varve_slice_str("a"), b = varve_slice_str("b"),
                             c = varve_slice_str("c");
    struct fixture f;
    struct varve_batch *batch = NULL;
    fixture_open_new_store(&f);
    rig_put(f.db, "b", "old", VARVE_SYNC_OFF);
    ck_ok(varve_batch_new(&batch));
    ck_ok(varve_batch_put(batch, a, a));
    ck_ok(varve_batch_put(batch, c, c));
    ck_ok(varve_batch_delete_range(batch, a, b));
    ck_ok(varve_batch_delete_range(batch, a, c));
    ck_ok(varve_batch_delete_range(batch, a, c));
    ck_ok(varve_batch_put(batch, b, b));
    ck_ok(varve_write(f.db, batch, VARVE_SYNC_OFF, NULL));
    varve_batch_free(batch);
    ck_assert_uint_eq(rig_stats(f.db).range_deletes, 1);
    ck_assert_uint_eq(rig_stats(f.db).range_tombstones, 1);
    for (int i = 0; i < 2; i++) {
        rig_expect_absent(f.db, "a");
        rig_expect_value(f.db, "b", "b");
        rig_expect_value(f.db, "c", "c");
        rig_flush(f.db);
    }
    fixture_deinit(&f);
}

static void deliver(struct varve_write_receiver *receiver, struct varve_write_request *list)
{
}

/* Both conditions are read before the deletion is committed, and all three are queued together. */
TEST(conditions_see_a_deletion_that_overtakes_their_read)
{
    struct fixture f;
    struct varve_write_receiver receiver = {deliver};
    struct varve_write_request requests[3] = {{0}};
    set_up(&f);
    keys_put(&f, 5, 6);
    const struct varve_slice key = varve_slice_str(rig_key(5));
    const uint64_t revisions[] = {0, model_get(&f.model, key)->revision, 0};
    for (size_t i = 0; i < 3; i++) {
        requests[i] = (struct varve_write_request){.receiver = &receiver,
                                                   .next = i < 2 ? &requests[i + 1] : NULL};
        ck_ok(varve_batch_new(&requests[i].batch));
        if (i == 0)
            continue;
        ck_ok(varve_batch_check(requests[i].batch,
                                &(struct varve_check){key, VARVE_CHECK_IS, &revisions[i], 1}));
        ck_ok(varve_batch_delete(requests[i].batch, varve_slice_str("other")));
    }
    ck_ok(varve_batch_delete_range(requests[0].batch, key, varve_slice_str(rig_key(9))));
    model_delete_range(&f.model, key, varve_slice_str(rig_key(9)));
    varve_write_async_list(f.db, requests);
    for (size_t i = 0; i < 3; i++) {
        ck_status(requests[i].status, i == 1 ? VARVE_CONFLICT : VARVE_OK);
        varve_batch_free(requests[i].batch);
    }
    tear_down(&f);
}

/* A scan that steps over the deleted keys would pause, and read their blocks. */
TEST_LOOP(scans_seek_over_the_gap, 0, 2)
{
    struct fixture f;
    struct varve_iterator *it = NULL;
    set_up(&f);
    keys_put(&f, 100, 3000);
    ck_ok(keys_delete(&f, 1, KEYS - 1));
    if (_i == 1)
        rig_flush(f.db);
    const uint64_t lookups = rig_stats(f.db).cache_lookups;
    ck_ok(varve_iterator_new(f.db, &(struct varve_iterator_options){.max_hidden = 5}, &it));
    ck_ok(varve_iterator_seek_first(it));
    ck_ok(varve_iterator_next(it));
    ck_assert(slice_is(varve_iterator_key(it), rig_key(KEYS - 1)));
    ck_ok(varve_iterator_prev(it));
    ck_assert(slice_is(varve_iterator_key(it), rig_key(0)));
    varve_iterator_free(it);
    ck_assert_uint_lt(rig_stats(f.db).cache_lookups - lookups, 20);
    tear_down(&f);
}

TEST(a_snapshot_keeps_the_keys_until_it_is_released)
{
    struct fixture f;
    struct model before = {0};
    const struct varve_snapshot *snapshot = NULL;
    set_up(&f);
    ck_ok(varve_snapshot_acquire(f.db, &snapshot));
    model_clone(&f.model, &before);
    ck_ok(keys_delete(&f, 0, 10));
    ck_ok(keys_delete(&f, 10, KEYS));
    rig_compact_fully(f.db);
    ck_assert_uint_eq(after_a_quiet_minute(&f).range_tombstones, 1);
    rig_expect_snapshot(f.db, snapshot, &before);
    rig_expect_model(f.db, &f.model);
    varve_snapshot_release(f.db, snapshot);
    const struct varve_stats stats = after_a_quiet_minute(&f);
    ck_assert_uint_eq(stats.range_tombstones, 0);
    ck_assert_uint_eq(stats.tables, 0);
    model_deinit(&before);
    tear_down(&f);
}

TEST(covered_tables_are_removed_unread)
{
    struct fixture f;
    set_up(&f);
    const struct varve_stats before = rig_stats(f.db);
    ck_assert_uint_gt(before.tables, 3);
    ck_ok(rig_delete_range(f.db, "", "", VARVE_SYNC_OFF, &f.model));
    garbage_sample_and_act(&f.db->garbage);
    ck_assert_uint_lt(rig_stats(f.db).live_bytes_estimate, before.table_bytes / 100);
    const struct varve_stats after = after_a_quiet_minute(&f);
    ck_assert_uint_eq(after.tables, 0);
    ck_assert_uint_eq(after.range_tombstones, 0);
    ck_assert_uint_eq(after.compaction_bytes_read, before.compaction_bytes_read);
    ck_assert_uint_eq(count_files(&f, RIG_STORE, ".sst"), 0);
    tear_down(&f);
}

/* The range lies within the first table, and has a tenth or nine tenths of its keys. */
TEST_LOOP(tables_that_are_mostly_covered_are_rewritten, 0, 2)
{
    struct fixture f;
    set_up(&f);
    f.db->core.options.memtable_entries = 1000; /* so that a tenth is no small range */
    const unsigned entries = (unsigned)last_run(&f)->tables[0]->meta.entry_count;
    ck_ok(keys_delete(&f, 10, 10 + entries / 10 * (_i == 0 ? 1 : 9)));
    rig_flush(f.db);
    const struct varve_stats before = rig_stats(f.db);
    ck_assert_uint_eq(before.range_tombstones, 1);
    const struct varve_stats stats = after_a_quiet_minute(&f);
    ck_assert_uint_eq(stats.range_tombstones, _i == 0);
    ck_assert_uint_lt(stats.live_bytes_estimate, before.live_bytes_estimate);
    ck_assert_int_eq(stats.compaction_bytes_written == before.compaction_bytes_written, _i == 0);
    rig_compact_fully(f.db);
    ck_assert_uint_eq(rig_stats(f.db).range_tombstones, 0);
    ck_assert_uint_eq(last_run(&f)->totals.entries, f.model.count);
    tear_down(&f);
}

/* By a flush, and by a recovery. Overlapping ranges give a key only one point tombstone. */
TEST_LOOP(small_ranges_become_point_tombstones, 0, 2)
{
    struct fixture f;
    set_up(&f);
    for (unsigned i = 1; i <= 30; i++)
        ck_ok(keys_delete(&f, 0, 10 * i));
    if (_i == 1) {
        fixture_kill(&f);
        fixture_open(&f);
    }
    const struct varve_stats stats = flushed(&f);
    ck_assert_uint_eq(stats.range_tombstones, 0);
    ck_assert_uint_eq(stats.levels[0].entries, 300);
    tear_down(&f);
}

/* Each range is small, and has all keys of the one before it but one. */
TEST(a_flush_does_not_read_the_same_keys_for_many_ranges)
{
    struct fixture f;
    const struct fault_rule reads = {.operations = FAULT_READ,
                                     .pattern = "*.sst",
                                     .nth_call = 1,
                                     .every = 1,
                                     .status = VARVE_OK};
    set_up(&f);
    fixture_kill(&f);
    fixture_add_faults(&f);
    fixture_open(&f);
    for (unsigned i = 0; i < 400; i++)
        ck_ok(keys_delete(&f, i, i + 300));
    fault_env_set_rule(f.fault, &reads);
    rig_flush(f.db);
    ck_assert_uint_lt(fault_env_selected_calls(f.fault), 100);
    fault_env_set_rule(f.fault, NULL);
    tear_down(&f);
}

/* Three times what the list holds, in less than a memtable. */
TEST(small_deletions_are_never_refused)
{
    struct fixture f;
    set_up(&f);
    const uint64_t stalls = rig_stats(f.db).stalls;
    for (unsigned i = 0; i < 3 * RANGE_TOMBSTONES_MAX; i++) {
        must_ok(keys_delete(&f, 6 * i, 6 * i + 5));
        if (i % 50 == 0)
            rig_run_jobs(f.db);
    }
    ck_assert_uint_eq(rig_stats(f.db).stalls, stalls);
    tear_down(&f);
}

TEST(a_full_list_refuses_only_range_deletions_and_drains)
{
    struct fixture f;
    const struct varve_snapshot *snapshot = NULL;
    set_up(&f);
    f.db->core.options.memtable_entries = 100; /* a range of 11 keys is not small */
    ck_ok(varve_snapshot_acquire(f.db, &snapshot));
    for (unsigned i = 0; i < RANGE_TOMBSTONES_MAX; i++)
        must_ok(keys_delete(&f, 19 * i, 19 * i + 11));
    ck_assert_uint_eq(flushed(&f).range_tombstones, RANGE_TOMBSTONES_MAX);
    ck_status(keys_delete(&f, 0, KEYS), VARVE_BUSY);
    keys_put(&f, 0, 50);
    ck_ok(rig_stats(f.db).writes_failure);
    rig_run_jobs(f.db);
    rig_expect_model(f.db, &f.model);

    varve_snapshot_release(f.db, snapshot);
    ck_ok(keys_delete(&f, 0, 20)); /* asks for the compactions, and waits for the first */
    rig_run_jobs(f.db);
    ck_assert_uint_lt(rig_stats(f.db).range_tombstones, RANGE_TOMBSTONES_MAX / 2);
    tear_down(&f);
}

/* A server that gives a client half of the list sends no further deletion until it has shrunk. */
TEST(many_tombstones_are_retired_without_another_write)
{
    enum { COUNT = RANGE_TOMBSTONES_MAX / 2 - VARVE_BATCH_RANGES_MAX / 2 };
    struct fixture f;
    const struct varve_snapshot *snapshot = NULL;
    uint64_t revisions[COUNT], sum = 0;
    set_up(&f);
    ck_ok(varve_snapshot_acquire(f.db, &snapshot));
    for (unsigned i = 0; i < COUNT; i++)
        must_ok(keys_delete(&f, 40 * i, 40 * i + 11));

    const uint64_t before = varve_snapshot_revision(snapshot);
    ck_assert_uint_eq(varve_range_tombstones_read(f.db, NULL, 0), COUNT);
    ck_assert_uint_eq(varve_range_tombstones_read(f.db, revisions, COUNT), COUNT);
    for (unsigned i = 0; i < COUNT; i++)
        sum += revisions[i] - before;
    ck_assert_uint_eq(sum, COUNT * (COUNT + 1) / 2);

    /* The clock stands still, so nothing happens because the store is quiet. */
    rig_run_idle_work(f.db);
    varve_snapshot_release(f.db, snapshot);
    rig_run_idle_work(f.db);
    ck_assert_uint_lt(rig_stats(f.db).range_tombstones, RANGE_TOMBSTONES_MANY);
    tear_down(&f);
}

/* No job runs unless a write waits for it. A write that must not block is refused instead. */
TEST(a_range_deletion_waits_for_the_flush_that_makes_room)
{
    struct fixture f;
    struct varve_write_receiver receiver = {deliver};
    struct varve_write_request request = {.receiver = &receiver};
    set_up(&f);
    const uint64_t stalls = rig_stats(f.db).stalls;
    for (unsigned i = 0; i < RANGE_TOMBSTONES_MAX; i++)
        must_ok(keys_delete(&f, 6 * i, 6 * i + 5));

    ck_ok(varve_batch_new(&request.batch));
    ck_ok(varve_batch_delete_range(request.batch, rig_key_slice(0), rig_key_slice(KEYS)));
    varve_write_async_list(f.db, &request);
    ck_status(request.status, VARVE_BUSY);
    varve_batch_free(request.batch);
    keys_put(&f, 0, 50);
    ck_assert_uint_eq(rig_stats(f.db).range_tombstones, RANGE_TOMBSTONES_MAX);

    for (unsigned i = RANGE_TOMBSTONES_MAX; i < 3 * RANGE_TOMBSTONES_MAX; i++)
        must_ok(keys_delete(&f, 6 * i, 6 * i + 5));
    ck_assert_uint_eq(rig_stats(f.db).stalls, stalls);
    tear_down(&f);
}

/* The ranges of the first flush stay, so only that of the active memtable makes room. */
TEST(a_range_deletion_waits_for_a_second_flush)
{
    struct fixture f;
    const struct varve_snapshot *snapshot = NULL;
    set_up(&f);
    ck_ok(varve_snapshot_acquire(f.db, &snapshot));
    for (unsigned i = 0; i < 300; i++)
        must_ok(keys_delete(&f, i, i + 1000));
    ck_ok(varve_flush(f.db, false));
    for (unsigned i = 300; i <= RANGE_TOMBSTONES_MAX; i++)
        ck_ok(keys_delete(&f, 6 * i, 6 * i + 2));
    varve_snapshot_release(f.db, snapshot);
    tear_down(&f);
}

TEST(deleting_its_keys_gets_rid_of_a_damaged_table)
{
    struct fixture f;
    struct varve_value value = {0};
    char path[FILENAME_BYTES_MAX];
    set_up(&f);
    const struct run *run = last_run(&f);
    const unsigned first = (unsigned)run->tables[0]->meta.entry_count;
    const unsigned end = first + (unsigned)run->tables[1]->meta.entry_count;
    ck_ok(filename_path(path, RIG_STORE, FILE_TABLE, run->tables[1]->meta.file_id));
    fixture_kill(&f);
    ck_assert(crash_env_flip_byte(f.crash, path, SSTABLE_HEADER_BYTES + 1, 4));
    fixture_open(&f);
    ck_status(varve_get(f.db, varve_slice_str(rig_key(first)), NULL, &value), VARVE_CORRUPT);
    rig_run_jobs(f.db);

    ck_ok(keys_delete(&f, first, first + 3)); /* small, but cannot be read */
    rig_flush(f.db);
    const struct varve_stats stats = after_a_quiet_minute(&f);
    ck_assert_uint_eq(stats.tables_damaged, 1);
    ck_assert_uint_eq(stats.range_tombstones, 1);
    rig_expect_absent(f.db, rig_key(first));

    ck_ok(keys_delete(&f, first + 3, end));
    rig_expect_model(f.db, &f.model);
    ck_assert_uint_eq(flushed(&f).tables_damaged, 0);
    ck_assert_uint_eq(rig_stats(f.db).range_tombstones, 0);
    tear_down(&f);
}

/* One tombstone is in the manifest, and one in the log. */
TEST(checkpoints_and_backups_have_the_tombstones)
{
    struct fixture f;
    struct varve_verify_report report = {0};
    const struct varve_snapshot *snapshot = NULL;
    set_up(&f);
    ck_ok(varve_snapshot_acquire(f.db, &snapshot));
    ck_ok(keys_delete(&f, 100, 5000));
    rig_flush(f.db);
    ck_ok(keys_delete(&f, 9000, 15000));
    ck_ok(varve_checkpoint(f.db, "/checkpoint", NULL));
    ck_ok(varve_backup_create(f.db, "/backup", 0, NULL, NULL));
    varve_snapshot_release(f.db, snapshot);
    ck_ok(backup_restore("/backup", "/restored", f.env, NULL, NULL));
    for (int i = 0; i < 2; i++) {
        const char *path = i == 0 ? "/checkpoint" : "/restored";
        struct varve_db *copy = NULL;
        ck_ok(store_verify(f.env, path, NULL, NULL, &report, NULL));
        ck_assert_uint_ge(report.range_tombstones, 1);
        ck_ok(db_open(path, &f.options, f.env, true, &copy, NULL));
        rig_expect_model(copy, &f.model);
        ck_assert_uint_eq(count_files(&f, path, "LIVE"), 1);
        db_abandon(copy);
    }
    tear_down(&f);
}
