/*
 * A store that is idle or has few writes reclaims the space of deleted, overwritten and expired
 * entries, of entries that only a released snapshot needed, and of its WAL. Scans have the garbage
 * in their way removed. test_costs.c checks that none of this costs too much.
 */
#include <stdio.h>

#include "budget.h"
#include "format/sstable.h"
#include "garbage_rig.h"
#include "suite.h"

/*
 * Deleted keys.
 */

static const struct deletion {
    const char *name;
    enum varve_compaction style;
    bool flushes_tombstones;
} deletions[] = {
    {"tiered, tombstones in tables", VARVE_COMPACTION_TIERED, .flushes_tombstones = true},
    {"leveled, tombstones in tables", VARVE_COMPACTION_LEVELED, .flushes_tombstones = true},
    {"tiered, tombstones not flushed", VARVE_COMPACTION_TIERED, .flushes_tombstones = false},
    {"leveled, tombstones not flushed", VARVE_COMPACTION_LEVELED, .flushes_tombstones = false},
};

/* Tombstones are too small to trigger an ordinary compaction, yet the space must come back. */
TEST_EACH(idle_store_frees_all_space_after_every_key_is_deleted, deletion, deletions)
{
    struct fixture f;
    open_store(&f, deletion->style);
    put_all_keys(&f);
    rig_compact_fully(f.db);

    delete_keys(&f, 0, KEYS);
    if (deletion->flushes_tombstones)
        rig_flush(f.db);
    fixture_pass_seconds(&f, TIME_TO_CLEAN_UP_S);

    ck_assert_uint_eq(table_bytes(&f), 0);
    fixture_close_and_deinit(&f);
}

/* No minimum size may keep a store from cleaning up. */
TEST_EACH(idle_store_frees_its_only_table_after_its_only_key_is_deleted, style, compaction_styles)
{
    struct fixture f;
    open_store(&f, style->compaction);
    put_key(&f, 0);
    rig_flush(f.db);
    fixture_pass_seconds(&f, TIME_TO_CLEAN_UP_S);

    delete_key(&f, 0);
    fixture_pass_seconds(&f, TIME_TO_CLEAN_UP_S);

    ck_assert_uint_eq(table_bytes(&f), 0);
    fixture_close_and_deinit(&f);
}

/* With a put every second, the store is never idle, and its memtable never fills. */
TEST_EACH(store_with_a_trickle_of_writes_frees_the_space_of_deleted_keys, style, compaction_styles)
{
    const unsigned live_keys = KEYS / 100;
    struct fixture f;
    open_store(&f, style->compaction);
    put_all_keys(&f);
    rig_compact_fully(f.db);

    delete_keys(&f, live_keys, KEYS);
    for (unsigned second = 0; second < TIME_TO_CLEAN_UP_S; second++) {
        put_key(&f, second % 10); /* one of the live keys */
        fixture_pass_seconds(&f, 1);
    }

    expect_little_more_space_than_for(&f, live_keys);
    expect_rewriting_has_ended(&f);
    fixture_close_and_deinit(&f);
}

/* A store under load tolerates 40 % of garbage, and one at rest only a seventh. So a third goes
 * only if a put every second still counts as rest. */
TEST_EACH(store_with_a_trickle_of_writes_cleans_up_as_thoroughly_as_at_rest, style,
          compaction_styles)
{
    struct fixture f;
    open_store(&f, style->compaction);
    put_all_keys(&f);
    rig_compact_fully(f.db);

    for (unsigned i = 0; i < KEYS; i += 3)
        delete_key(&f, i);
    for (unsigned second = 0; second < TIME_TO_CLEAN_UP_S; second++) {
        put_key(&f, 1);
        fixture_pass_seconds(&f, 1);
    }

    expect_little_more_space_than_for(&f, KEYS / 3 * 2);
    expect_rewriting_has_ended(&f);
    fixture_close_and_deinit(&f);
}

/* The deleted values hardly count by their own size, but they are most of the compressed tables. */
TEST_EACH(garbage_among_compressible_values_counts_with_its_size_on_disk, style, compaction_styles)
{
    static const uint8_t zeros[10 * VALUE_BYTES];
    struct fixture f;
    open_store(&f, style->compaction);
    f.options.compression = VARVE_COMPRESSION_LZ4;
    f.options.block_bytes = KIB(8); /* so that both kinds of values share each block */
    reopen_with_large_memtables(&f);
    for (unsigned i = 0; i < KEYS; i += 2) {
        put_key(&f, i); /* a short random value */
        must_ok(varve_put(f.db, rig_key_slice(i + 1), varve_slice_of(zeros, sizeof zeros),
                          VARVE_SYNC_OFF, NULL));
    }
    rig_compact_fully(f.db);

    for (unsigned i = 0; i < KEYS; i += 2)
        delete_key(&f, i);
    fixture_pass_seconds(&f, TIME_TO_CLEAN_UP_S);

    /* At rest, tables take at most 1.3 times what a full compaction leaves. */
    const uint64_t bytes_at_rest = table_bytes(&f);
    rig_compact_fully(f.db);
    ck_assert_uint_le(bytes_at_rest, table_bytes(&f) * 13 / 10);
    fixture_close_and_deinit(&f);
}

/* Groups of thirty keys share a prefix of 200 bytes, which a table stores once. One key of each is
 * deleted. Its tombstone has to spell the prefix out, and so is far larger than what it hides. */
TEST(tombstones_are_removed_even_if_they_are_much_larger_than_what_they_hide)
{
    const unsigned groups = 1000, keys_per_group = 30, deleted_member = 7;
    struct fixture f;
    char key[240];
    open_store(&f, VARVE_COMPACTION_LEVELED);
    f.options.compression_bottom = VARVE_COMPRESSION_NONE;
    f.options.block_bytes = KIB(8);
    reopen_with_large_memtables(&f);
    for (unsigned i = 0; i < groups * keys_per_group; i++) {
        snprintf(key, sizeof key, "%04u%0200u", i / keys_per_group, i % keys_per_group);
        rig_put(f.db, key, "", VARVE_SYNC_OFF);
    }
    rig_compact_fully(f.db);

    for (unsigned group = 0; group < groups; group++) {
        snprintf(key, sizeof key, "%04u%0200u", group, deleted_member);
        must_ok(varve_delete(f.db, varve_slice_str(key), VARVE_SYNC_OFF, NULL));
    }
    rig_flush(f.db);
    fixture_pass_seconds(&f, TIME_TO_CLEAN_UP_S);

    ck_assert_uint_eq(rig_stats(f.db).levels[0].tables, 0); /* the table of tombstones is gone */
    fixture_close_and_deinit(&f);
}

/* A store at rest tolerates a seventh of garbage, so the deleted eighth alone would stay. But the
 * keys have no values, so their tombstones are as large again. */
TEST(tombstones_themselves_count_towards_the_limit_on_garbage)
{
    const unsigned keys = 40000;
    struct fixture f;
    open_store(&f, VARVE_COMPACTION_LEVELED);
    f.options.compression_bottom = VARVE_COMPRESSION_NONE;
    f.options.table_bytes = ONE_TABLE_PER_RUN;
    reopen_with_large_memtables(&f);
    for (unsigned i = 0; i < keys; i++)
        rig_put(f.db, rig_key(i), "", VARVE_SYNC_OFF);
    rig_compact_fully(f.db);
    const uint64_t bytes_before = table_bytes(&f);

    for (unsigned i = 0; i < keys; i += 8)
        delete_key(&f, i);
    fixture_pass_seconds(&f, TIME_TO_CLEAN_UP_S);

    ck_assert_uint_lt(table_bytes(&f), bytes_before);
    fixture_close_and_deinit(&f);
}

static const struct damaged_table {
    const char *name;
    enum varve_compaction style;
    bool is_newest; /* otherwise it is the first of the run that has the deleted keys */
} damaged_tables[] = {
    {"tiered, a new table that spans all keys", VARVE_COMPACTION_TIERED, .is_newest = true},
    {"leveled, a new table that spans all keys", VARVE_COMPACTION_LEVELED, .is_newest = true},
    {"tiered, the first of the old tables", VARVE_COMPACTION_TIERED, .is_newest = false},
    {"leveled, the first of the old tables", VARVE_COMPACTION_LEVELED, .is_newest = false},
};

/* Damages the first table of the newest or of the oldest run. */
static void damage_and_quarantine(struct fixture *f, const struct damaged_table *damaged)
{
    char path[FILENAME_BYTES_MAX];
    const struct version *version = f->db->versions.manifest.mu.state.version;
    size_t level = damaged->is_newest ? 0 : VARVE_LEVELS_MAX - 1;
    while (version->levels[level].run_count == 0)
        level--;
    must_ok(filename_path(path, RIG_STORE, FILE_TABLE,
                          version->levels[level].runs[0].tables[0]->meta.file_id));
    ck_assert(crash_env_flip_byte(f->crash, path, SSTABLE_HEADER_BYTES + 10, /* mask */ 1));
    ck_status(varve_compact(f->db, /* wait */ true), VARVE_CORRUPT);
}

/* A damaged table can be neither rewritten nor removed. The store has about ten tables. */
TEST_EACH(one_damaged_table_does_not_keep_the_garbage_of_the_others, damaged, damaged_tables)
{
    struct fixture f;
    open_store(&f, damaged->style);
    put_all_keys(&f);
    rig_compact_fully(f.db);
    put_key(&f, 0);
    put_key(&f, KEYS - 1);
    rig_flush(f.db);
    damage_and_quarantine(&f, damaged);
    reopen_with_large_memtables(&f);

    delete_keys(&f, KEYS / 10, KEYS);
    fixture_pass_seconds(&f, TIME_TO_CLEAN_UP_S);

    /* A tenth is live. The rest of these bounds is for the damaged table, and for tombstones. */
    ck_assert_uint_eq(rig_stats(f.db).tables_damaged, 1);
    ck_assert_uint_lt(table_bytes(&f), KEYS * VALUE_BYTES / 3);
    if (!damaged->is_newest) /* only the tombstones in that table's narrow range have to stay */
        ck_assert_uint_lt(rig_table_entries(f.db), KEYS / 4);
    pass_seconds_and_expect_no_compaction(&f, 10 * TIME_TO_CLEAN_UP_S);
    fixture_close_and_deinit(&f);
}

/*
 * Overwritten and expired values.
 */

/* The new entries are too small to trigger an ordinary compaction, yet the space must come back. */
TEST_EACH(idle_store_frees_values_that_empty_ones_have_overwritten, style, compaction_styles)
{
    const uint64_t empty_entry_bytes_max = 40; /* twice what a key, tag and header take */
    struct fixture f;
    open_store(&f, style->compaction);
    put_all_keys(&f);
    rig_compact_fully(f.db);

    for (unsigned i = 0; i < KEYS; i++)
        rig_put(f.db, rig_key(i), "", VARVE_SYNC_OFF);
    rig_flush(f.db);
    fixture_pass_seconds(&f, TIME_TO_CLEAN_UP_S);

    ck_assert_uint_lt(table_bytes(&f), KEYS * empty_entry_bytes_max);
    fixture_close_and_deinit(&f);
}

static const struct release {
    const char *name;
    enum varve_compaction style;
    enum { THEN_IDLE, THEN_A_TRICKLE, THEN_A_MANUAL_COMPACTION } then;
} releases[] = {
    {"tiered, idle", VARVE_COMPACTION_TIERED, THEN_IDLE},
    {"leveled, idle", VARVE_COMPACTION_LEVELED, THEN_IDLE},
    {"tiered, a put every second", VARVE_COMPACTION_TIERED, THEN_A_TRICKLE},
    {"leveled, a put every second", VARVE_COMPACTION_LEVELED, THEN_A_TRICKLE},
    {"tiered, a manual compaction", VARVE_COMPACTION_TIERED, THEN_A_MANUAL_COMPACTION},
    {"leveled, a manual compaction", VARVE_COMPACTION_LEVELED, THEN_A_MANUAL_COMPACTION},
};

/* The old versions share their tables with the live ones, so no ordinary compaction is ever due. */
TEST_EACH(old_versions_are_removed_only_once_the_oldest_snapshot_is_released, release, releases)
{
    enum { OLDEST, MIDDLE, NEWEST, SNAPSHOTS };
    struct fixture f;
    const struct varve_snapshot *snapshots[SNAPSHOTS];
    open_store(&f, release->style);
    put_all_keys(&f);
    for (size_t i = 0; i < SNAPSHOTS; i++) {
        must_ok(varve_snapshot_acquire(f.db, &snapshots[i]));
        put_all_keys(&f);
        rig_compact_fully(f.db);
    }
    fixture_pass_seconds(&f, TIME_TO_CLEAN_UP_S);
    const uint64_t bytes_of_all_versions = table_bytes(&f);
    ck_assert_uint_gt(bytes_of_all_versions, (SNAPSHOTS + 1) * KEYS * VALUE_BYTES);
    pass_seconds_and_expect_no_compaction(&f, TIME_TO_CLEAN_UP_S);

    /* Only garbage from before the oldest snapshot is worth a rewrite. */
    varve_snapshot_release(f.db, snapshots[NEWEST]);
    fixture_pass_seconds(&f, TIME_TO_CLEAN_UP_S);
    ck_assert_uint_eq(table_bytes(&f), bytes_of_all_versions);

    varve_snapshot_release(f.db, snapshots[OLDEST]);
    varve_snapshot_release(f.db, snapshots[MIDDLE]);
    if (release->then == THEN_A_MANUAL_COMPACTION) {
        rig_compact_fully(f.db);
    } else {
        for (unsigned second = 0; second < TIME_TO_CLEAN_UP_S; second++) {
            if (release->then == THEN_A_TRICKLE)
                put_key(&f, second);
            fixture_pass_seconds(&f, 1);
        }
    }
    expect_little_more_space_than_for(&f, KEYS);
    expect_rewriting_has_ended(&f);
    fixture_close_and_deinit(&f);
}

static const struct layout {
    const char *name;
    enum varve_compaction style;
    bool is_fully_compacted;
} layouts[] = {
    {"tiered, fully compacted", VARVE_COMPACTION_TIERED, .is_fully_compacted = true},
    {"leveled, fully compacted", VARVE_COMPACTION_LEVELED, .is_fully_compacted = true},
    {"tiered, only flushed", VARVE_COMPACTION_TIERED, .is_fully_compacted = false},
    {"leveled, only flushed", VARVE_COMPACTION_LEVELED, .is_fully_compacted = false},
};

/* Nothing is written when a key expires, so the store has to notice that by itself. Every table
 * also has keys that stay, so none can just be dropped. */
TEST_EACH(idle_store_frees_the_space_of_keys_after_they_have_expired, layout, layouts)
{
    struct fixture f;
    open_store(&f, layout->style);
    for (unsigned i = 0; i < KEYS; i++) {
        if (i % 4 == 0)
            put_key(&f, i);
        else
            put_key_expiring_at(&f, i, START_S + 60 + i % 10); /* after 60 to 69 seconds */
    }
    if (layout->is_fully_compacted)
        rig_compact_fully(f.db);
    else
        rig_flush(f.db);

    fixture_pass_seconds(&f, 50); /* none has expired yet */
    ck_assert_uint_gt(table_bytes(&f), KEYS * VALUE_BYTES);

    fixture_pass_seconds(&f, 20 + TIME_TO_CLEAN_UP_S);
    expect_little_more_space_than_for(&f, KEYS / 4);
    expect_rewriting_has_ended(&f);
    fixture_close_and_deinit(&f);
}

#define LARGE_VALUE_DISTANCE 100u /* in keys */

/* Overwrites every hundredth key with 200,000 bytes, in one batch. Those are 90 % of the data. */
static void put_large_values(struct fixture *f, uint64_t lifetime_s)
{
    static uint8_t value[200000];
    const struct varve_attributes attributes = {.expires_at_ms = (START_S + lifetime_s) * 1000};
    struct varve_batch *batch = NULL;
    fill_randomly(f, value, sizeof value);
    must_ok(varve_batch_new(&batch));
    for (unsigned i = 0; i < KEYS; i += LARGE_VALUE_DISTANCE)
        must_ok(varve_batch_put_with(batch, rig_key_slice(i), varve_slice_of(value, sizeof value),
                                     &attributes));
    must_ok(varve_write(f->db, batch, VARVE_SYNC_OFF, NULL));
    varve_batch_free(batch);
}

static const struct large_values {
    const char *name;
    enum varve_compaction style;
    enum { ARE_DELETED, ARE_OVERWRITTEN, EXPIRE, STAY_LIVE } fate;
} large_values[] = {
    {"tiered, they are deleted", VARVE_COMPACTION_TIERED, ARE_DELETED},
    {"leveled, they are deleted", VARVE_COMPACTION_LEVELED, ARE_DELETED},
    {"tiered, they are overwritten", VARVE_COMPACTION_TIERED, ARE_OVERWRITTEN},
    {"leveled, they are overwritten", VARVE_COMPACTION_LEVELED, ARE_OVERWRITTEN},
    {"tiered, they expire", VARVE_COMPACTION_TIERED, EXPIRE},
    {"leveled, they expire", VARVE_COMPACTION_LEVELED, EXPIRE},
    {"tiered, they stay live", VARVE_COMPACTION_TIERED, STAY_LIVE},
    {"leveled, they stay live", VARVE_COMPACTION_LEVELED, STAY_LIVE},
};

/* They are 1 % of the keys but 90 % of the bytes, so an estimate by entries would overlook them. */
TEST_EACH(few_large_values_are_freed_exactly_when_nobody_can_read_them, values, large_values)
{
    if (!budget_includes_row(values, large_values))
        return;
    const uint64_t beyond_the_test_s = 9000;
    const struct varve_snapshot *snapshot = NULL;
    struct fixture f;
    open_store(&f, values->style);
    reopen_with_large_memtables(&f);
    put_all_keys(&f);
    put_large_values(&f, /* lifetime_s */ values->fate == EXPIRE ? 30 : beyond_the_test_s);
    rig_compact_fully(f.db);
    must_ok(varve_snapshot_acquire(f.db, &snapshot));

    /* They meet their fate, but the snapshot can still read them. */
    for (unsigned i = 0; i < KEYS; i += LARGE_VALUE_DISTANCE) {
        if (values->fate == ARE_DELETED)
            delete_key(&f, i);
        else if (values->fate == ARE_OVERWRITTEN)
            put_key(&f, i);
    }
    pass_seconds_and_expect_no_compaction(&f, TIME_TO_CLEAN_UP_S);

    varve_snapshot_release(f.db, snapshot);
    if (values->fate == STAY_LIVE) {
        pass_seconds_and_expect_no_compaction(&f, TIME_TO_CLEAN_UP_S);
    } else {
        fixture_pass_seconds(&f, TIME_TO_CLEAN_UP_S);
        expect_little_more_space_than_for(&f, KEYS);
        expect_rewriting_has_ended(&f);
    }

    /* Nothing changes any more, so no further sample may read a block. */
    const uint64_t block_lookups = rig_stats(f.db).cache_lookups;
    fixture_pass_seconds(&f, 2 * TIME_TO_CLEAN_UP_S);
    ck_assert_uint_eq(rig_stats(f.db).cache_lookups, block_lookups);
    fixture_close_and_deinit(&f);
}

/*
 * Garbage in the way of scans. A move that passes 1,000 hidden entries reports them.
 */

/* True if more than 200 hidden entries come before the first key. This look is too short to report
 * them. */
static bool first_key_is_behind_garbage(struct fixture *f)
{
    struct varve_iterator *it = NULL;
    /* A scan that skips damage doesn't seek past dead spans, so it meets all garbage. */
    const struct varve_iterator_options options = {.max_hidden = 200, .skip_damaged = true};
    must_ok(varve_iterator_new(f->db, &options, &it));
    enum varve_status status = varve_iterator_seek_first(it);
    ck_assert(status == VARVE_OK || status == VARVE_BUSY);
    varve_iterator_free(it);
    return status == VARVE_BUSY;
}

static enum varve_status scan_to_first_key(struct fixture *f)
{
    struct varve_iterator *it = NULL;
    must_ok(varve_iterator_new(f->db, NULL, &it));
    const enum varve_status status = varve_iterator_seek_first(it);
    varve_iterator_free(it);
    return status;
}

/* Overwrites the last hundred keys each second, which is more than a trickle. */
static void stay_busy_for_10_seconds(struct fixture *f)
{
    for (unsigned second = 0; second < 10; second++) {
        for (unsigned i = 0; i < 100; i++)
            put_key(f, KEYS - 1 - i);
        fixture_pass_seconds(f, 1);
    }
}

/* A busy store tolerates a fifth of garbage. But a scan that has to pass it gets slow. */
TEST_EACH(busy_store_removes_deleted_keys_once_a_scan_has_had_to_pass_them, deletion, deletions)
{
    struct fixture f;
    open_store(&f, deletion->style);
    fixture_close(&f);
    f.options.table_bytes = ONE_TABLE_PER_RUN; /* so that no table is mostly garbage */
    fixture_open(&f);
    put_all_keys(&f);
    rig_compact_fully(f.db);
    delete_keys(&f, 0, KEYS / 5);
    if (deletion->flushes_tombstones)
        rig_flush(f.db);
    stay_busy_for_10_seconds(&f);
    ck_assert(first_key_is_behind_garbage(&f));

    ck_ok(scan_to_first_key(&f));
    stay_busy_for_10_seconds(&f);
    ck_assert(!first_key_is_behind_garbage(&f));

    /* After the report of one more scan, housekeeping must run out of work, so that it can sleep.
     */
    const unsigned kept_keys = 200;
    delete_keys(&f, KEYS / 5, KEYS - kept_keys);
    ck_assert(first_key_is_behind_garbage(&f));
    ck_ok(scan_to_first_key(&f));
    fixture_pass_seconds(&f, TIME_TO_CLEAN_UP_S);
    const bool has_work_ahead = housekeeping_run(&f.db->housekeeping);
    ck_assert(!has_work_ahead);
    fixture_close_and_deinit(&f);
}

/* Nothing else can flush these deletes within three seconds: the memtable is far from full, and a
 * store is idle only after five. */
TEST_EACH(scan_past_unflushed_deletes_has_them_flushed_and_compacted_at_once, style,
          compaction_styles)
{
    struct fixture f;
    open_store(&f, style->compaction);
    reopen_with_large_memtables(&f);
    put_all_keys(&f);
    rig_flush(f.db);
    delete_keys(&f, 0, KEYS);
    fixture_pass_seconds(&f, 1);
    ck_assert(first_key_is_behind_garbage(&f));

    ck_status(scan_to_first_key(&f), VARVE_END);
    fixture_pass_seconds(&f, 2);

    ck_assert_uint_eq(rig_stats(f.db).flushes, 2); /* that of the puts, and that of the deletes */
    ck_assert_uint_eq(table_bytes(&f), 0);
    fixture_close_and_deinit(&f);
}

/* Every tenth key stays, so the expired ones form no long span that scans could seek past. */
TEST(scan_past_unflushed_expired_keys_has_them_flushed_and_compacted)
{
    struct fixture f;
    open_store(&f, VARVE_COMPACTION_TIERED);
    reopen_with_large_memtables(&f);
    for (unsigned i = 0; i < KEYS; i++)
        rig_put_expiring_at(f.db, rig_key(i), "",
                            i % 10 == 0 ? 0 : varve_expiry_after_ms(f.db, 500));
    fixture_pass_seconds(&f, 1);
    struct model listed = {0};

    ck_ok(rig_try_read(f.db, NULL, &listed));
    fixture_pass_seconds(&f, 2);

    ck_assert_uint_eq(rig_table_entries(f.db), KEYS / 10);
    model_deinit(&listed);
    fixture_close_and_deinit(&f);
}

/* The active memtable is not flushed early while another one waits. If the scan's compaction waited
 * for that flush all the same, it would hold up each manual request that is queued after it. */
TEST(compaction_for_a_scan_waits_for_no_flush_that_has_not_begun)
{
    struct fixture f;
    open_store(&f, VARVE_COMPACTION_TIERED);
    reopen_with_large_memtables(&f);
    put_all_keys(&f);
    ck_ok(varve_flush(f.db, /* wait */ false));
    for (unsigned i = 0; i < KEYS; i++) /* no job runs meanwhile */
        ck_ok(varve_delete(f.db, rig_key_slice(i), VARVE_SYNC_OFF, NULL));

    ck_status(scan_to_first_key(&f), VARVE_END);
    db_idle(f.db);
    ck_assert(background_has_manual(&f.db->background));
    rig_run_jobs(f.db);

    ck_assert(!background_has_manual(&f.db->background));
    fixture_close_and_deinit(&f);
}

/* Each byte that a client writes allows compactions for scans to rewrite this many. */
#define CREDIT_PER_CLIENT_BYTE 20u

/* Thirty times: deletes tiny keys that begin with "q", and lets a scan pass their tombstones. */
static void scan_past_tiny_tombstones_again_and_again(struct fixture *f)
{
    const unsigned tombstones = 1100; /* just enough for the scan to report them */
    const struct varve_iterator_options walks_dead_spans = {.skip_damaged = true};
    char key[16];
    for (unsigned round = 0; round < 30; round++) {
        struct varve_iterator *it = NULL;
        for (unsigned i = 0; i < tombstones; i++) {
            snprintf(key, sizeof key, "q%c%c", '0' + i / 40, '0' + i % 40);
            must_ok(varve_delete(f->db, varve_slice_str(key), VARVE_SYNC_OFF, NULL));
        }
        must_ok(varve_iterator_new(f->db, &walks_dead_spans, &it));
        must_ok(varve_iterator_seek(it, varve_slice_str("q")));
        varve_iterator_free(it);

        /* No time passes, so no idle compaction runs, and a compaction seems to cost nothing. */
        rig_run_idle_work(f->db);
        rig_run_idle_work(f->db);
    }
}

/* The tombstones lie within the range of one large table. Each compaction for the scans rewrites
 * it, which is far more than the deletes have written. */
TEST_EACH(compactions_for_scans_write_no_more_than_clients_have_paid_for, style, compaction_styles)
{
    struct fixture f;
    open_store(&f, style->compaction);
    f.options.table_bytes = ONE_TABLE_PER_RUN;
    reopen_with_large_memtables(&f);
    for (unsigned i = 0; i < KEYS; i++)
        put_key(&f, i);
    rig_put(f.db, "z", "", VARVE_SYNC_OFF); /* so that the table spans the tombstones */
    rig_compact_fully(f.db);
    reopen_with_large_memtables(&f); /* an open resets both the credit and the statistics */
    const uint64_t one_rewrite_bytes = table_bytes(&f);

    scan_past_tiny_tombstones_again_and_again(&f);

    const struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_gt(stats.compaction_bytes_written, one_rewrite_bytes); /* some did run */
    ck_assert_uint_le(stats.compaction_bytes_written,
                      CREDIT_PER_CLIENT_BYTE * stats.user_write_bytes);
    fixture_close_and_deinit(&f);
}

/* Loading the store would earn the credit for twenty rewrites of it. But credit is capped at about
 * one, so that scans cannot spend what a load of long ago has paid. */
TEST_EACH(earlier_load_pays_for_at_most_two_rewrites_by_later_scans, style, compaction_styles)
{
    struct fixture f;
    open_store(&f, style->compaction);
    f.options.table_bytes = ONE_TABLE_PER_RUN;
    reopen_with_large_memtables(&f);
    put_all_keys(&f);
    rig_put(f.db, "z", "", VARVE_SYNC_OFF); /* so that the table spans the tombstones */
    rig_compact_fully(f.db);
    const struct varve_stats before = rig_stats(f.db);

    scan_past_tiny_tombstones_again_and_again(&f);

    const struct varve_stats after = rig_stats(f.db);
    const uint64_t rewritten = after.compaction_bytes_written - before.compaction_bytes_written;
    const uint64_t new_credit =
        CREDIT_PER_CLIENT_BYTE * (after.user_write_bytes - before.user_write_bytes);
    ck_assert_uint_le(rewritten, 2 * before.table_bytes + new_credit);
    fixture_close_and_deinit(&f);
}

/*
 * The space of the WAL.
 */

static uint64_t wal_disk_bytes(struct fixture *f)
{
    const struct varve_stats stats = rig_stats(f->db);
    return stats.wal_live_bytes + stats.wal_spare_bytes;
}

/* A queue deletes each key right after its put, so the store holds nothing. Its WAL must not grow
 * to the 64 MiB of a memtable, and must shrink again when the load ends. */
TEST_EACH(wal_grows_only_to_seconds_of_writes_and_shrinks_with_the_load, style, compaction_styles)
{
    if (!budget_includes_row(style, compaction_styles))
        return;
    struct fixture f;
    open_store(&f, style->compaction);
    reopen_with_large_memtables(&f);
    ck_assert_uint_lt(wal_disk_bytes(&f), 2 * WAL_BYTES_MIN);   /* one segment of the least size */
    ck_assert_uint_lt(rig_stats(f.db).reserve_bytes, KIB(256)); /* nor is the reserve large yet */

    /* The load is about 2 MiB of WAL a second, for 28 seconds and then in one burst. */
    const unsigned jobs_per_second = 5000, steady_jobs = 140000, burst_jobs = 10000;
    const uint64_t ten_seconds_of_wal = MIB(20);
    for (unsigned job = 0; job < steady_jobs + burst_jobs; job++) {
        put_key(&f, job);
        delete_key(&f, job);
        if (job < steady_jobs && job % jobs_per_second == 0)
            fixture_pass_seconds(&f, 1);
        ck_assert_uint_lt(wal_disk_bytes(&f), ten_seconds_of_wal);
    }

    /* With a trickle it shrinks to a few small segments, and without writes to even fewer. */
    for (unsigned second = 0; second < TIME_TO_CLEAN_UP_S; second++) {
        put_key(&f, 0);
        fixture_pass_seconds(&f, 1);
    }
    ck_assert_uint_lt(wal_disk_bytes(&f), 16 * WAL_BYTES_MIN);
    fixture_pass_seconds(&f, TIME_TO_CLEAN_UP_S);
    ck_assert_uint_lt(wal_disk_bytes(&f), 4 * WAL_BYTES_MIN);
    fixture_close_and_deinit(&f);
}

/* Otherwise a quiet store would trim that space, and write the same zeros again and again. */
TEST(space_that_a_growing_wal_has_just_preallocated_is_never_trimmed)
{
    struct fixture f;
    open_store(&f, VARVE_COMPACTION_TIERED);
    reopen_with_large_memtables(&f);

    for (unsigned i = 0; i < 20000; i++) { /* about 5 MiB, so the segment grows many times */
        put_key(&f, i);
        must(!wal_can_trim(&f.db->wal));
    }

    fixture_close_and_deinit(&f);
}

/* A memtable is rotated early to keep the WAL short. No job runs here, so that one keeps waiting
 * for its flush. More early rotations would only use up max_memtables, and stall writes. */
TEST_EACH(long_wal_causes_no_further_rotation_while_a_flush_is_waiting, style, compaction_styles)
{
    if (!budget_includes_row(style, compaction_styles))
        return;
    struct fixture f;
    open_store(&f, style->compaction);
    reopen_with_large_memtables(&f);

    for (unsigned i = 0; i < 100000; i++) { /* less than one memtable, over 20 seconds */
        put_key(&f, i);
        clock_us += 200;
    }

    ck_assert_uint_eq(atomic_load(&f.db->core.gauges.waiting_memtables), 1);
    ck_assert_uint_eq(rig_stats(f.db).stalls, 0);
    fixture_close_and_deinit(&f);
}
