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

#define KEYS 100u

static void open_without_automatic_compactions(struct fixture *f, enum varve_compaction style)
{
    fixture_prepare(f);
    fixture_add_faults(f);
    f->options.compaction = style;
    f->options.level0_trigger = 60; /* only manual compactions run */
    f->options.level0_stop = 64;
    f->options.compression_bottom = VARVE_COMPRESSION_NONE; /* so that tables can be moved there */
    fixture_open(f);
}

static void delete_key(struct fixture *f, const char *key)
{
    ck_assert_int_eq(varve_delete(f->db, varve_slice_str(key), VARVE_SYNC_OFF, NULL), VARVE_OK);
}

/* Each round overwrites or deletes all KEYS keys, key-000 to key-099, and then flushes. Every
 * second round also compacts. */
static void run_overwrite_rounds(struct fixture *f, unsigned rounds)
{
    char key[32], value[32];
    for (unsigned round = 0; round < rounds; round++) {
        for (unsigned i = 0; i < KEYS; i++) {
            snprintf(key, sizeof key, "key-%03u", i);
            snprintf(value, sizeof value, "%u of round %u", i, round);
            if ((i + round) % 5 == 0)
                delete_key(f, key);
            else
                rig_put(f->db, key, value, VARVE_SYNC_OFF);
        }
        rig_flush(f->db);
        if (round % 2 == 1)
            rig_compact_fully(f->db);
    }
}

/* A round overwrites or deletes every key and flushes, and every second round compacts. */
TEST_EACH(snapshots_keep_their_content_while_others_are_released, style, compaction_styles)
{
    enum { SNAPSHOTS = 5 };
    static const size_t release_order[SNAPSHOTS] = {2, 0, 4, 1, 3}; /* not by age */
    struct fixture f;
    const struct varve_snapshot *snapshots[SNAPSHOTS] = {NULL};
    struct model contents[SNAPSHOTS] = {{0}};
    open_without_automatic_compactions(&f, style->compaction);
    for (size_t i = 0; i < SNAPSHOTS; i++) {
        run_overwrite_rounds(&f, 3);
        rig_put(f.db, "unflushed", "yes", VARVE_SYNC_OFF);
        ck_ok(varve_snapshot_acquire(f.db, &snapshots[i]));
        ck_assert_uint_eq(varve_snapshot_revision(snapshots[i]), rig_stats(f.db).revision);
        ck_ok(rig_try_read(f.db, NULL, &contents[i]));
    }

    run_overwrite_rounds(&f, 4);

    ck_assert_uint_eq(rig_stats(f.db).snapshots, SNAPSHOTS);
    for (size_t released = 0; released < SNAPSHOTS; released++) {
        for (size_t k = released; k < SNAPSHOTS; k++)
            rig_expect_snapshot(f.db, snapshots[release_order[k]], &contents[release_order[k]]);
        varve_snapshot_release(f.db, snapshots[release_order[released]]);
        run_overwrite_rounds(&f, 2);
    }
    for (size_t i = 0; i < SNAPSHOTS; i++)
        model_deinit(&contents[i]);
    fixture_close_and_deinit(&f);
}

/* A round overwrites or deletes each of the KEYS keys. */
TEST(compaction_drops_the_old_versions_once_their_snapshot_is_released)
{
    struct fixture f;
    const struct varve_snapshot *snapshot = NULL;
    open_without_automatic_compactions(&f, VARVE_COMPACTION_TIERED);
    run_overwrite_rounds(&f, 1);
    ck_ok(varve_snapshot_acquire(f.db, &snapshot));
    run_overwrite_rounds(&f, 2);
    rig_compact_fully(f.db);
    ck_assert_uint_gt(rig_table_entries(f.db), KEYS); /* the snapshot keeps its versions */

    varve_snapshot_release(f.db, snapshot);
    /* With the first and the last key, the new data overlaps every table. */
    rig_put(f.db, "key-000", "x", VARVE_SYNC_OFF);
    rig_put(f.db, "key-099", "x", VARVE_SYNC_OFF);
    rig_compact_fully(f.db);

    ck_assert_uint_le(rig_table_entries(f.db), KEYS);
    fixture_close_and_deinit(&f);
}

/* A round overwrites or deletes each of the KEYS keys. */
TEST(snapshot_keeps_one_version_of_each_key_however_many_follow)
{
    struct fixture f;
    const struct varve_snapshot *snapshot = NULL;
    struct model content = {0};
    open_without_automatic_compactions(&f, VARVE_COMPACTION_TIERED);
    run_overwrite_rounds(&f, 1);
    ck_ok(varve_snapshot_acquire(f.db, &snapshot));
    ck_ok(rig_try_read(f.db, NULL, &content));

    run_overwrite_rounds(&f, 20);
    rig_compact_fully(f.db);

    ck_assert_uint_le(rig_table_entries(f.db),
                      2 * KEYS); /* the snapshot's version, and the newest */
    rig_expect_snapshot(f.db, snapshot, &content);
    varve_snapshot_release(f.db, snapshot);
    model_deinit(&content);
    fixture_close_and_deinit(&f);
}

/* A compaction knows only SNAPSHOTS_KEPT_MAX snapshots individually. It must not drop the versions
 * that the further ones see. */
TEST(more_snapshots_than_a_compaction_tracks_all_keep_their_content)
{
    enum { SNAPSHOTS = SNAPSHOTS_KEPT_MAX + 6 };
    struct fixture f;
    const struct varve_snapshot *snapshots[SNAPSHOTS] = {NULL};
    struct model contents[SNAPSHOTS] = {{0}};
    open_without_automatic_compactions(&f, VARVE_COMPACTION_TIERED);
    run_overwrite_rounds(&f, 1);
    for (size_t i = 0; i < SNAPSHOTS; i++) {
        ck_ok(varve_snapshot_acquire(f.db, &snapshots[i]));
        ck_ok(rig_try_read(f.db, NULL, &contents[i]));
        /* One key changes after every snapshot, and two others after every second one. */
        rig_put(f.db, "key-050", i % 3 == 0 ? "y" : "z", VARVE_SYNC_OFF);
        rig_put(f.db, i % 2 == 0 ? "key-099" : "key-000", "x", VARVE_SYNC_OFF);
    }

    run_overwrite_rounds(&f, 4); /* overwrites or deletes every key, and compacts twice */

    for (size_t i = 0; i < SNAPSHOTS; i++) {
        rig_expect_snapshot(f.db, snapshots[i], &contents[i]);
        varve_snapshot_release(f.db, snapshots[i]);
        model_deinit(&contents[i]);
    }
    fixture_close_and_deinit(&f);
}

static const struct direction {
    const char *name;
    bool is_backward;
} directions[] = {{"forward", .is_backward = false}, {"backward", .is_backward = true}};

/* Several times during the scan, all keys are overwritten and all tables replaced; once while the
 * iterator is paused. The iterator moves on to the new tables, so it keeps no old file alive. */
TEST_EACH(iterator_shows_its_original_content_after_compactions, direction, directions)
{
    enum { OVERWRITE_EVERY = 20, PAUSE_AT = 2 * OVERWRITE_EVERY };
    const bool backward = direction->is_backward;
    struct fixture f;
    struct varve_iterator *it = NULL;
    struct model original = {0};
    open_without_automatic_compactions(&f, VARVE_COMPACTION_TIERED);
    run_overwrite_rounds(&f, 3);
    rig_put(f.db, "unflushed", "yes", VARVE_SYNC_OFF);
    ck_ok(rig_try_read(f.db, NULL, &original));
    ck_ok(varve_iterator_new(f.db, NULL, &it));
    ck_assert_uint_eq(varve_iterator_view_revision(it), rig_stats(f.db).revision);

    enum varve_status status =
        backward ? varve_iterator_seek_last(it) : varve_iterator_seek_first(it);
    for (size_t i = 0; i < original.count; i++) {
        const struct model_entry *entry = original.entries[backward ? original.count - 1 - i : i];
        ck_ok(status);
        ck_slice_eq(varve_iterator_key(it), entry->key);
        ck_slice_eq(varve_iterator_value(it), entry->value);
        if (i % OVERWRITE_EVERY == 0) {
            run_overwrite_rounds(&f, 2);
            if (i == PAUSE_AT)
                varve_iterator_pause(it);
            run_overwrite_rounds(&f, 2);
            if (i == PAUSE_AT)
                ck_ok(varve_iterator_resume(it));
        }
        status = backward ? varve_iterator_prev(it) : varve_iterator_next(it);
    }
    ck_status(status, VARVE_END);

    const uint64_t removed_files = fault_env_calls(f.fault, FAULT_REMOVE);
    varve_iterator_free(it);
    ck_assert_uint_eq(fault_env_calls(f.fault, FAULT_REMOVE), removed_files);
    model_deinit(&original);
    fixture_close_and_deinit(&f);
}

/* An iterator can still read a table that it has not opened yet, even after that table was moved to
 * a deeper level and then replaced by a compaction. */
TEST(moved_table_stays_for_older_iterators)
{
    struct fixture f;
    struct varve_iterator *it = NULL;
    open_without_automatic_compactions(&f, VARVE_COMPACTION_TIERED);
    rig_put(f.db, "a", "1", VARVE_SYNC_OFF);
    rig_flush(f.db);
    ck_ok(varve_iterator_new(f.db, NULL, &it));

    rig_compact_fully(f.db);
    ck_assert_uint_eq(rig_stats(f.db).trivial_moves, 1);
    rig_put(f.db, "a", "2", VARVE_SYNC_OFF);
    rig_flush(f.db);
    rig_compact_fully(f.db);

    ck_ok(varve_iterator_seek_first(it));
    ck_slice_eq(varve_iterator_value(it), varve_slice_str("1"));
    varve_iterator_free(it);
    ck_assert_uint_eq(rig_stats(f.db).tables, 1);
    fixture_close_and_deinit(&f);
}

/* A get pins its value in the memtable or the block, instead of copying it. */
TEST(value_of_a_get_stays_valid_after_its_key_is_deleted_and_compacted)
{
    struct fixture f;
    struct varve_value in_memory = {0}, in_table = {0};
    open_without_automatic_compactions(&f, VARVE_COMPACTION_TIERED);
    rig_put(f.db, "t", "of a table", VARVE_SYNC_OFF);
    rig_flush(f.db);
    rig_put(f.db, "m", "of a memtable", VARVE_SYNC_OFF);
    ck_ok(varve_get(f.db, varve_slice_str("t"), NULL, &in_table));
    ck_ok(varve_get(f.db, varve_slice_str("m"), NULL, &in_memory));

    delete_key(&f, "t");
    delete_key(&f, "m");
    rig_compact_fully(f.db);
    run_overwrite_rounds(&f, 4); /* of other keys; they would reuse memory that was freed */

    ck_slice_eq(in_table.data, varve_slice_str("of a table"));
    ck_slice_eq(in_memory.data, varve_slice_str("of a memtable"));
    varve_value_release(&in_table);
    varve_value_release(&in_memory);
    rig_expect_absent(f.db, "t");
    fixture_close_and_deinit(&f);
}

TEST(tombstone_stays_until_it_is_dropped_together_with_the_older_value)
{
    struct fixture f;
    open_without_automatic_compactions(&f, VARVE_COMPACTION_TIERED);
    rig_put(f.db, "a", "1", VARVE_SYNC_OFF);
    rig_put(f.db, "b", "1", VARVE_SYNC_OFF);
    rig_flush(f.db);

    delete_key(&f, "a");
    rig_flush(f.db);
    ck_assert_uint_eq(rig_table_entries(f.db), 3); /* a, b, and the tombstone of a */
    rig_expect_absent(f.db, "a");

    rig_compact_fully(f.db);
    ck_assert_uint_eq(rig_table_entries(f.db), 1); /* b */
    rig_expect_absent(f.db, "a");
    rig_expect_value(f.db, "b", "1");

    delete_key(&f, "b");
    rig_compact_fully(f.db);
    ck_assert_uint_eq(rig_table_entries(f.db), 0);
    ck_assert_uint_eq(rig_stats(f.db).tables, 0);
    rig_expect_absent(f.db, "b");
    fixture_close_and_deinit(&f);
}
