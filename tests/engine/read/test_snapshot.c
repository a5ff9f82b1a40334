/*
 * Writes, flushes, compactions and table moves do not change what snapshots and iterators see.
 * Entries that no snapshot needs are removed from disk. A compaction drops a tombstone only if the
 * tombstone hides no older entry.
 */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "fixture.h"
#include "must.h"
#include "suite.h"

static void set_up(struct fixture *f, enum varve_compaction style)
{
    fixture_prepare(f);
    fixture_add_faults(f);
    f->options.compaction = style;
    f->options.level0_trigger = 60; /* only manual compactions run */
    f->options.level0_stop = 64;
    f->options.compression_bottom = VARVE_COMPRESSION_NONE; /* so that tables can be moved there */
    fixture_open(f);
}

static void key_delete(struct fixture *f, const char *key)
{
    ck_assert_int_eq(varve_delete(f->db, varve_slice_str(key), VARVE_SYNC_OFF, NULL), VARVE_OK);
}

/* Each round overwrites or deletes every key, then flushes. Every second round also compacts. */
static void turn_over(struct fixture *f, unsigned rounds)
{
    char key[32], value[32];
    for (unsigned round = 0; round < rounds; round++) {
        for (unsigned i = 0; i < 100; i++) {
            snprintf(key, sizeof key, "key-%03u", i);
            snprintf(value, sizeof value, "%u of round %u", i, round);
            if ((i + round) % 5 == 0)
                key_delete(f, key);
            else
                rig_put(f->db, key, value, VARVE_SYNC_OFF);
        }
        rig_flush(f->db);
        if (round % 2 == 1)
            rig_compact_fully(f->db);
    }
}

TEST_LOOP(snapshots_do_not_change, 0, 2)
{
    struct fixture f;
    const struct varve_snapshot *snapshots[5] = {NULL};
    struct model models[5] = {{0}};
    set_up(&f, _i == 0 ? VARVE_COMPACTION_TIERED : VARVE_COMPACTION_LEVELED);
    for (size_t i = 0; i < 5; i++) {
        turn_over(&f, 3);
        rig_put(f.db, "unflushed", "yes", VARVE_SYNC_OFF);
        ck_assert_int_eq(varve_snapshot_acquire(f.db, &snapshots[i]), VARVE_OK);
        ck_assert_uint_eq(varve_snapshot_revision(snapshots[i]), rig_stats(f.db).revision);
        ck_assert_int_eq(rig_try_read(f.db, NULL, &models[i]), VARVE_OK);
    }
    turn_over(&f, 4);
    ck_assert_uint_eq(rig_stats(f.db).snapshots, 5);
    static const size_t order[] = {2, 0, 4, 1, 3};
    for (size_t i = 0; i < 5; i++) {
        for (size_t k = i; k < 5; k++)
            rig_expect_snapshot(f.db, snapshots[order[k]], &models[order[k]]);
        varve_snapshot_release(f.db, snapshots[order[i]]);
        turn_over(&f, 2);
    }
    for (size_t i = 0; i < 5; i++)
        model_deinit(&models[i]);
    fixture_close_and_deinit(&f);
}

TEST(entries_of_released_snapshots_are_dropped)
{
    struct fixture f;
    const struct varve_snapshot *snapshot = NULL;
    set_up(&f, VARVE_COMPACTION_TIERED);
    turn_over(&f, 1);
    ck_assert_int_eq(varve_snapshot_acquire(f.db, &snapshot), VARVE_OK);
    turn_over(&f, 2);
    rig_compact_fully(f.db);
    uint64_t held = rig_table_entries(f.db);
    ck_assert_uint_gt(held, 100);
    varve_snapshot_release(f.db, snapshot);
    rig_put(f.db, "key-000", "x", VARVE_SYNC_OFF);
    rig_put(f.db, "key-099", "x", VARVE_SYNC_OFF);
    rig_compact_fully(f.db);
    ck_assert_uint_le(rig_table_entries(f.db), 100);
    fixture_close_and_deinit(&f);
}

/* A snapshot keeps one version of each key, however many are written after it. */
TEST(versions_between_snapshots_are_dropped)
{
    enum { SNAPSHOTS = 70, KEYS = 100 }; /* more snapshots than a compaction tracks individually */
    struct fixture f;
    const struct varve_snapshot *snapshots[SNAPSHOTS] = {NULL};
    struct model models[SNAPSHOTS] = {{0}};
    set_up(&f, VARVE_COMPACTION_TIERED);
    turn_over(&f, 1);
    ck_assert_int_eq(varve_snapshot_acquire(f.db, &snapshots[0]), VARVE_OK);
    ck_assert_int_eq(rig_try_read(f.db, NULL, &models[0]), VARVE_OK);
    turn_over(&f, 20);
    rig_compact_fully(f.db);
    ck_assert_uint_le(rig_table_entries(f.db), 2 * KEYS);
    rig_expect_snapshot(f.db, snapshots[0], &models[0]);
    for (size_t i = 1; i < SNAPSHOTS; i++) {
        rig_put(f.db, i % 2 == 0 ? "key-000" : "key-099", "x", VARVE_SYNC_OFF);
        rig_put(f.db, "key-050", i % 3 == 0 ? "y" : "z", VARVE_SYNC_OFF);
        ck_assert_int_eq(varve_snapshot_acquire(f.db, &snapshots[i]), VARVE_OK);
        ck_assert_int_eq(rig_try_read(f.db, NULL, &models[i]), VARVE_OK);
    }
    turn_over(&f, 4);
    for (size_t i = 0; i < SNAPSHOTS; i++) {
        rig_expect_snapshot(f.db, snapshots[i], &models[i]);
        varve_snapshot_release(f.db, snapshots[i]);
        model_deinit(&models[i]);
    }
    fixture_close_and_deinit(&f);
}

/* An iterator still returns its original content after all its tables were compacted or moved.
 * Freeing the iterator removes no file. */
TEST(iterators_outlive_compactions)
{
    struct fixture f;
    set_up(&f, VARVE_COMPACTION_TIERED);
    for (unsigned backwards = 0; backwards < 2; backwards++) {
        struct varve_iterator *it = NULL;
        struct model model = {0};
        turn_over(&f, 3);
        rig_put(f.db, "unflushed", "yes", VARVE_SYNC_OFF);
        ck_assert_int_eq(rig_try_read(f.db, NULL, &model), VARVE_OK);
        ck_assert_int_eq(varve_iterator_new(f.db, NULL, &it), VARVE_OK);
        ck_assert_uint_eq(varve_iterator_view_revision(it), rig_stats(f.db).revision);
        enum varve_status status =
            backwards ? varve_iterator_seek_last(it) : varve_iterator_seek_first(it);
        for (size_t i = 0; i < model.count; i++) {
            const struct model_entry *entry = model.entries[backwards ? model.count - 1 - i : i];
            ck_assert_int_eq(status, VARVE_OK);
            ck_assert(varve_slice_compare(varve_iterator_key(it), entry->key) == 0);
            ck_assert(varve_slice_compare(varve_iterator_value(it), entry->value) == 0);
            if (i % 20 == 0) {
                turn_over(&f, 2);
                if (i == 40)
                    varve_iterator_pause(it);
                turn_over(&f, 2);
            }
            if (i == 40)
                ck_assert_int_eq(varve_iterator_resume(it), VARVE_OK);
            status = backwards ? varve_iterator_prev(it) : varve_iterator_next(it);
        }
        ck_assert_int_eq(status, VARVE_END);
        uint64_t files = fault_env_calls(f.fault, FAULT_REMOVE);
        varve_iterator_free(it);
        ck_assert_uint_eq(fault_env_calls(f.fault, FAULT_REMOVE), files);
        model_deinit(&model);
    }
    fixture_close_and_deinit(&f);
}

/* An iterator can still read a table that it has not opened yet, even after that table was moved to
 * a deeper level and then replaced by a compaction. */
TEST(moved_table_stays_for_older_iterators)
{
    struct fixture f;
    struct varve_iterator *it = NULL;
    set_up(&f, VARVE_COMPACTION_TIERED);
    rig_put(f.db, "a", "1", VARVE_SYNC_OFF);
    rig_flush(f.db);
    ck_assert_int_eq(varve_iterator_new(f.db, NULL, &it), VARVE_OK);
    rig_compact_fully(f.db);
    ck_assert_uint_eq(rig_stats(f.db).trivial_moves, 1);
    rig_put(f.db, "a", "2", VARVE_SYNC_OFF);
    rig_flush(f.db);
    rig_compact_fully(f.db);
    ck_assert_int_eq(varve_iterator_seek_first(it), VARVE_OK);
    ck_assert(varve_slice_compare(varve_iterator_value(it), varve_slice_str("1")) == 0);
    varve_iterator_free(it);
    ck_assert_uint_eq(rig_stats(f.db).tables, 1);
    fixture_close_and_deinit(&f);
}

TEST(values_stay_valid_after_a_delete)
{
    struct fixture f;
    struct varve_value in_memory = {0}, in_table = {0};
    set_up(&f, VARVE_COMPACTION_TIERED);
    rig_put(f.db, "t", "of a table", VARVE_SYNC_OFF);
    rig_flush(f.db);
    rig_put(f.db, "m", "of a memtable", VARVE_SYNC_OFF);
    ck_assert_int_eq(varve_get(f.db, varve_slice_str("t"), NULL, &in_table), VARVE_OK);
    ck_assert_int_eq(varve_get(f.db, varve_slice_str("m"), NULL, &in_memory), VARVE_OK);
    key_delete(&f, "t");
    key_delete(&f, "m");
    rig_compact_fully(f.db);
    turn_over(&f, 4);
    ck_assert(varve_slice_compare(in_table.data, varve_slice_str("of a table")) == 0);
    ck_assert(varve_slice_compare(in_memory.data, varve_slice_str("of a memtable")) == 0);
    varve_value_release(&in_table);
    varve_value_release(&in_memory);
    rig_expect_absent(f.db, "t");
    fixture_close_and_deinit(&f);
}

/* A tombstone is kept while an older table may contain its key. The tombstone and the older entry
 * are dropped together. */
TEST(tombstones_are_dropped_when_nothing_is_below)
{
    struct fixture f;
    set_up(&f, VARVE_COMPACTION_TIERED);
    rig_put(f.db, "a", "1", VARVE_SYNC_OFF);
    rig_put(f.db, "b", "1", VARVE_SYNC_OFF);
    rig_flush(f.db);
    key_delete(&f, "a");
    rig_flush(f.db);
    ck_assert_uint_eq(rig_table_entries(f.db), 3);
    rig_expect_absent(f.db, "a");
    rig_compact_fully(f.db);
    ck_assert_uint_eq(rig_table_entries(f.db), 1);
    rig_expect_absent(f.db, "a");
    rig_expect_value(f.db, "b", "1");
    key_delete(&f, "b");
    rig_compact_fully(f.db);
    ck_assert_uint_eq(rig_table_entries(f.db), 0);
    ck_assert_uint_eq(rig_stats(f.db).tables, 0);
    rig_expect_absent(f.db, "b");
    fixture_close_and_deinit(&f);
}
