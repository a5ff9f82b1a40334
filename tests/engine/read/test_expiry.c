/*
 * Keys that expire: absent from their expiry on, still visible in older snapshots, removed
 * from disk by the next compaction, and never visible again. The clock only changes when a test
 * sets it. Seconds count from the start of the test.
 */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "fixture.h"
#include "must.h"
#include "suite.h"

#include "budget.h"
#include "engine/core/core.h"
#include "engine/write/batch.h"

#define START_S 1700000000u
#define MS_AT(second) ((START_S + (uint64_t)(second)) * 1000)

static void set_up(struct fixture *f)
{
    fixture_prepare(f);
    crash_env_set_wall_ms(f->crash, START_S * 1000ull);
    fixture_open(f);
}

/* clock_before sets the clock to one millisecond before `second`, and clock_at exactly to it. */
static void clock_before(struct fixture *f, uint64_t second)
{
    crash_env_set_wall_ms(f->crash, (START_S + second) * 1000 - 1);
}
static void clock_at(struct fixture *f, uint64_t second)
{
    crash_env_set_wall_ms(f->crash, (START_S + second) * 1000);
}

static void restart(struct fixture *f)
{
    fixture_close(f);
    fixture_open(f);
}

/* Cuts the power, which loses unsynced data, and reopens the store. */
static void restart_after_power_cut(struct fixture *f)
{
    fixture_cut_power(f, CRASH_LOSE_UNSYNCED);
    fixture_open(f);
}

static void process_dies(struct fixture *f)
{
    fixture_kill(f);
    fixture_open(f);
}

static void put_until(struct fixture *f, const char *key, const char *value, uint64_t second)
{
    rig_put_expiring_at(f->db, key, value, MS_AT(second));
}

static void put(struct fixture *f, const char *key, const char *value)
{
    rig_put(f->db, key, value, VARVE_SYNC_ON);
}

/*
 * Reads the key by get and with every way to position an iterator. The key must have this value and
 * expire at `second` (never, if that is 0). If `value` is NULL, the key must be absent.
 */
static void expect(struct fixture *f, const struct varve_snapshot *snapshot, const char *key,
                   const char *value, uint64_t second)
{
    const struct varve_iterator_options options = {.snapshot = snapshot};
    uint64_t expires_at_ms = second != 0 ? MS_AT(second) : 0;
    struct varve_slice key_slice = varve_slice_str(key);
    struct varve_value found = {0};
    struct varve_iterator *it = NULL;

    ck_assert_int_eq(varve_get(f->db, key_slice, snapshot, &found),
                     value != NULL ? VARVE_OK : VARVE_NOT_FOUND);
    if (value != NULL) {
        ck_assert(varve_slice_compare(found.data, varve_slice_str(value)) == 0);
        ck_assert_uint_eq(found.attributes.expires_at_ms, expires_at_ms);
    }
    varve_value_release(&found);

    ck_assert_int_eq(varve_iterator_new(f->db, &options, &it), VARVE_OK);
    for (unsigned way = 0; way < 4; way++) {
        enum varve_status status = way == 0   ? varve_iterator_seek(it, key_slice)
                                   : way == 1 ? varve_iterator_seek_for_prev(it, key_slice)
                                   : way == 2 ? varve_iterator_seek_first(it)
                                              : varve_iterator_seek_last(it);
        while (way >= 2 && status == VARVE_OK &&
               varve_slice_compare(varve_iterator_key(it), key_slice) != 0)
            status = way == 2 ? varve_iterator_next(it) : varve_iterator_prev(it);
        bool there =
            status == VARVE_OK && varve_slice_compare(varve_iterator_key(it), key_slice) == 0;
        ck_assert_msg(there == (value != NULL), "%s, way %u: %s", key, way,
                      there ? "exists" : "is absent");
        if (!there)
            continue;
        ck_assert(varve_slice_compare(varve_iterator_value(it), varve_slice_str(value)) == 0);
        ck_assert_uint_eq(varve_iterator_attributes(it).expires_at_ms, expires_at_ms);
    }
    varve_iterator_free(it);
}

static const struct version *version_now(const struct fixture *f)
{
    return f->db->versions.read_state.rw.read_state->version;
}

/* Statistics summed over all tables. counts_read checks that the manifest and the tables agree on
 * them. */
struct counts {
    uint64_t tables, entries, tombstones, expiring, expiry_min_ms, expiry_max_ms;
};

static void counts_compare(struct fixture *f, const struct table *table)
{
    struct table_handle *handle = NULL;
    ck_assert_int_eq(table_cache_acquire(f->db->tables, table, &handle, NULL), VARVE_OK);
    const struct sstable_properties *own = sstable_reader_properties(table_handle_reader(handle));
    ck_assert_uint_eq(own->entry_count, table->meta.entry_count);
    ck_assert_uint_eq(own->tombstone_count, table->meta.tombstone_count);
    ck_assert_uint_eq(own->expiring_count, table->meta.expiring_count);
    ck_assert_uint_eq(own->expiry_min_ms, table->meta.expiry_min_ms);
    ck_assert_uint_eq(own->expiry_max_ms, table->meta.expiry_max_ms);
    table_cache_release(f->db->tables, handle);
}

static struct counts counts_read(struct fixture *f)
{
    struct counts counts = {0};
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        for (size_t r = 0; r < version_now(f)->levels[l].run_count; r++) {
            const struct run *run = &version_now(f)->levels[l].runs[r];
            for (size_t t = 0; t < run->table_count; t++) {
                const struct manifest_table *meta = &run->tables[t]->meta;
                counts_compare(f, run->tables[t]);
                counts.tables++;
                counts.entries += meta->entry_count;
                counts.tombstones += meta->tombstone_count;
                counts.expiring += meta->expiring_count;
                if (counts.expiry_min_ms == 0 ||
                    (meta->expiring_count > 0 && meta->expiry_min_ms < counts.expiry_min_ms))
                    counts.expiry_min_ms = meta->expiry_min_ms;
                if (meta->expiry_max_ms > counts.expiry_max_ms)
                    counts.expiry_max_ms = meta->expiry_max_ms;
            }
        }
    return counts;
}

static void expect_counts(struct fixture *f, uint64_t tables, uint64_t entries, uint64_t tombstones,
                          uint64_t expiring)
{
    struct counts counts = counts_read(f);
    ck_assert_uint_eq(counts.tables, tables);
    ck_assert_uint_eq(counts.entries, entries);
    ck_assert_uint_eq(counts.tombstones, tombstones);
    ck_assert_uint_eq(counts.expiring, expiring);
}

TEST(batches_with_expiries)
{
    struct fixture f;
    struct varve_batch *batch = NULL;
    uint8_t key[VARVE_KEY_BYTES_MAX + 1];
    struct varve_slice value = varve_slice_str("value");
    set_up(&f);
    memset(key, 'k', sizeof key);
    ck_assert_int_eq(varve_batch_new(&batch), VARVE_OK);
    ck_assert_int_eq(varve_batch_put_with(batch, varve_slice_of(NULL, 0), value,
                                          &(struct varve_attributes){.expires_at_ms = MS_AT(9)}),
                     VARVE_INVALID);
    ck_assert_int_eq(varve_batch_put_with(batch, varve_slice_of(key, sizeof key), value,
                                          &(struct varve_attributes){.expires_at_ms = 1 * 1000ull}),
                     VARVE_TOO_LARGE);
    ck_assert_uint_eq(varve_batch_count(batch), 0);
    /* The last write of a key wins, whatever its kind is. */
    static const char *const keys[] = {"a", "b", "c", "d"};
    for (size_t i = 0; i < 4; i++) {
        struct varve_slice name = varve_slice_str(keys[i]);
        if (i == 0)
            ck_assert_int_eq(varve_batch_put(batch, name, value), VARVE_OK);
        if (i == 3)
            ck_assert_int_eq(varve_batch_delete(batch, name), VARVE_OK);
        ck_assert_int_eq(
            varve_batch_put_with(batch, name, value,
                                 &(struct varve_attributes){.expires_at_ms = MS_AT(9)}),
            VARVE_OK);
        if (i == 1)
            ck_assert_int_eq(varve_batch_put(batch, name, value), VARVE_OK);
        if (i == 2)
            ck_assert_int_eq(varve_batch_delete(batch, name), VARVE_OK);
    }
    ck_assert_uint_eq(batch->scratch.capacity, 0); /* values are copied only once */
    /*
     * Adds an empty value, and lowers the value size limit to the size of "value". The batch must
     * still be accepted, because the expiry time does not count towards the limit.
     */
    f.options.max_value_bytes = 5;
    restart(&f);
    ck_assert_int_eq(varve_batch_put_with(batch, varve_slice_str("e"), varve_slice_of(NULL, 0),
                                          &(struct varve_attributes){.expires_at_ms = MS_AT(9)}),
                     VARVE_OK);
    ck_assert_int_eq(varve_write(f.db, batch, VARVE_SYNC_ON, NULL), VARVE_OK);
    expect(&f, NULL, "a", "value", 9);
    expect(&f, NULL, "b", "value", 0);
    expect(&f, NULL, "c", NULL, 0);
    expect(&f, NULL, "d", "value", 9);
    expect(&f, NULL, "e", "", 9);
    clock_at(&f, 9);
    expect(&f, NULL, "a", NULL, 0);
    expect(&f, NULL, "b", "value", 0);
    expect(&f, NULL, "d", NULL, 0);
    expect(&f, NULL, "e", NULL, 0);
    varve_batch_clear(batch);
    ck_assert_int_eq(varve_batch_put_with(batch, varve_slice_str("e"), varve_slice_str("123456"),
                                          &(struct varve_attributes){.expires_at_ms = MS_AT(20)}),
                     VARVE_OK);
    ck_assert_int_eq(varve_write(f.db, batch, VARVE_SYNC_ON, NULL), VARVE_TOO_LARGE);
    varve_batch_free(batch);
    fixture_close_and_deinit(&f);
}

/* What happens between a write and a read. */
enum move { STAY, FLUSH, COMPACT, REOPEN, DIE, CUT, MOVES };
static void move(struct fixture *f, enum move how)
{
    switch (how) {
    case STAY:
    case MOVES:
        break;
    case FLUSH:
        rig_flush(f->db);
        break;
    case COMPACT:
        rig_compact_fully(f->db);
        break;
    case REOPEN:
        restart(f);
        break;
    case DIE:
        process_dies(f);
        break;
    case CUT:
        restart_after_power_cut(f);
        break;
    }
}

/*
 * A key is visible until just before its expiry second. The test includes the extremes: a key that
 * expires at once, and the greatest possible expiry time.
 */
TEST_LOOP(absent_from_the_expiry_second_on, 0, MOVES)
{
    struct fixture f;
    set_up(&f);
    put(&f, "a", "always");
    put_until(&f, "k", "value", 10);
    put_until(&f, "past", "value", 0);
    put_until(&f, "late", "value", UINT64_MAX / 1000 - START_S);
    put(&f, "z", "always");
    move(&f, (enum move)_i);
    clock_before(&f, 10);
    expect(&f, NULL, "k", "value", 10);
    expect(&f, NULL, "past", NULL, 0);
    clock_at(&f, 10);
    expect(&f, NULL, "k", NULL, 0);
    expect(&f, NULL, "late", "value", UINT64_MAX / 1000 - START_S);
    expect(&f, NULL, "a", "always", 0);
    expect(&f, NULL, "z", "always", 0);
    fixture_close_and_deinit(&f);
}

TEST(visible_in_older_snapshots)
{
    struct fixture f;
    const struct varve_snapshot *early = NULL, *late = NULL;
    struct varve_iterator *it = NULL;
    set_up(&f);
    put_until(&f, "k", "value", 10);
    clock_before(&f, 10);
    ck_assert_int_eq(varve_snapshot_acquire(f.db, &early), VARVE_OK);
    ck_assert_int_eq(varve_iterator_new(f.db, NULL, &it), VARVE_OK);
    clock_at(&f, 10);
    ck_assert_int_eq(varve_snapshot_acquire(f.db, &late), VARVE_OK);
    for (unsigned i = 0; i < 3; i++) {
        expect(&f, early, "k", "value", 10);
        expect(&f, late, "k", NULL, 0);
        expect(&f, NULL, "k", NULL, 0);
        ck_assert_int_eq(varve_iterator_seek_first(it), VARVE_OK);
        ck_assert_uint_eq(varve_iterator_attributes(it).expires_at_ms, MS_AT(10));
        if (i == 0)
            rig_flush(f.db);
        else
            rig_compact_fully(f.db);
    }
    expect_counts(&f, 1, 1, 0, 1);
    varve_iterator_free(it);
    varve_snapshot_release(f.db, early);
    rig_compact_fully(f.db);
    expect(&f, late, "k", NULL, 0);
    expect_counts(&f, 0, 0, 0, 0);
    varve_snapshot_release(f.db, late);
    fixture_close_and_deinit(&f);
}

/*
 * The first compaction turns an expired entry into a tombstone. The tombstone is dropped once no
 * older run can contain the key.
 */
TEST(expired_keys_are_dropped_like_tombstones)
{
    struct fixture f;
    set_up(&f);
    f.options.level0_trigger = 2;
    restart(&f);
    put(&f, "k", "older");
    for (char key[2] = "a"; key[0] < 'z'; key[0]++)
        put(&f, key, "much more than the tiers' share of the last level");
    rig_compact_fully(f.db);
    expect_counts(&f, 1, 25, 0, 0);
    put_until(&f, "k", "value", 10);
    rig_flush(f.db);
    expect_counts(&f, 2, 26, 0, 1);
    clock_at(&f, 10);
    put(&f, "l", "newer");
    rig_flush(f.db);
    ck_assert_uint_eq(version_now(&f)->levels[0].run_count, 2);
    /* Compacts level 0 into level 1. The old "k" stays in the last level. */
    while (version_now(&f)->levels[0].run_count > 0)
        ck_assert(db_step(f.db));
    ck_assert_uint_eq(version_now(&f)->levels[1].run_count, 1);
    expect_counts(&f, 2, 27, 1, 0);
    expect(&f, NULL, "k", NULL, 0);
    restart(&f);
    expect(&f, NULL, "k", NULL, 0);
    rig_compact_fully(f.db);
    expect_counts(&f, 1, 24, 0, 0);
    expect(&f, NULL, "k", NULL, 0);
    expect(&f, NULL, "l", "newer", 0);
    fixture_close_and_deinit(&f);
}

/* A flush turns expired entries into tombstones and never drops them. */
TEST(flush_keeps_a_tombstone)
{
    struct fixture f;
    set_up(&f);
    put(&f, "k", "older");
    rig_compact_fully(f.db);
    put_until(&f, "k", "value", 10);
    clock_at(&f, 10);
    rig_flush(f.db);
    expect_counts(&f, 2, 2, 1, 0);
    expect(&f, NULL, "k", NULL, 0);
    rig_compact_fully(f.db);
    expect_counts(&f, 0, 0, 0, 0);
    fixture_close_and_deinit(&f);
}

/* Writes 100 keys to the last level. Key number i expires at second i + 1. */
static void garbage_fill(struct fixture *f)
{
    char key[8];
    for (unsigned i = 0; i < 100; i++) {
        snprintf(key, sizeof key, "k%03u", i);
        put_until(f, key, "value", i + 1);
    }
    rig_compact_fully(f->db);
    expect_counts(f, 1, 100, 0, 100);
}

static uint64_t garbage_compactions(struct fixture *f)
{
    uint64_t count = 0;
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        count += f->db->core.counters.compactions[l][COMPACTION_GARBAGE].count;
    return count;
}

/* Lets a minute pass for housekeeping, while the time that expires keys stands still. */
static void housekeep_for_a_minute(struct fixture *f)
{
    for (unsigned i = 0; i < 6; i++) {
        clock_us += 10000000;
        rig_run_idle_work(f->db);
    }
}

/* One of the hundred keys expires each second. */
TEST(expired_entries_are_compacted_when_that_pays)
{
    struct fixture f;
    const struct varve_snapshot *snapshot = NULL;
    fixture_prepare(&f);
    fixture_add_clock(&f);
    clock_at(&f, 0);
    fixture_open(&f);
    garbage_fill(&f);
    clock_at(&f, 5);
    housekeep_for_a_minute(&f);
    ck_assert_uint_eq(garbage_compactions(&f), 0);
    expect_counts(&f, 1, 100, 0, 100);

    ck_assert_int_eq(varve_snapshot_acquire(f.db, &snapshot), VARVE_OK);
    clock_at(&f, 50);
    housekeep_for_a_minute(&f);
    ck_assert_uint_eq(garbage_compactions(&f), 0); /* the snapshot still sees expired keys */
    expect(&f, snapshot, "k049", "value", 50);
    varve_snapshot_release(f.db, snapshot);

    housekeep_for_a_minute(&f);
    ck_assert_uint_eq(garbage_compactions(&f), 1);
    expect_counts(&f, 1, 50, 0, 50);
    ck_assert_uint_eq(counts_read(&f).expiry_min_ms, MS_AT(51));
    ck_assert_uint_eq(counts_read(&f).expiry_max_ms, MS_AT(100));
    expect(&f, NULL, "k049", NULL, 0);
    expect(&f, NULL, "k050", "value", 51);

    clock_at(&f, 100);
    restart(&f); /* the first housekeeping after an open takes a sample */
    rig_run_idle_work(f.db);
    ck_assert_uint_eq(garbage_compactions(&f), 1);
    expect_counts(&f, 0, 0, 0, 0);
    fixture_close_and_deinit(&f);
}

TEST_LOOP(clock_set_back, 0, 2 * MOVES)
{
    struct fixture f;
    const struct varve_snapshot *snapshot = NULL;
    set_up(&f);
    put(&f, "k", "older");
    rig_compact_fully(f.db);
    put_until(&f, "k", "value", 10);
    put_until(&f, "l", "value", 20);
    if (_i % 2 == 1)
        rig_flush(f.db);
    clock_at(&f, 10);
    expect(&f, NULL, "k", NULL, 0);
    clock_at(&f, 0);
    expect(&f, NULL, "k", NULL, 0); /* a key that was read as expired stays absent */
    ck_assert_int_eq(varve_snapshot_acquire(f.db, &snapshot), VARVE_OK);
    expect(&f, snapshot, "k", NULL, 0);
    varve_snapshot_release(f.db, snapshot);
    put(&f, "other", "value"); /* the frame of this write records the time */
    move(&f, (enum move)(_i / 2));
    expect(&f, NULL, "k", NULL, 0);
    /* "l" had 10 seconds left when the clock was set back to 0, so it reports expiry at 10. A crash
     * takes one of them. */
    const uint64_t lease_s = core_store_time_ms(&f.db->core) / 1000 - (START_S + 10);
    ck_assert_uint_le(lease_s, 1);
    expect(&f, NULL, "l", "value", 10 - lease_s);
    rig_compact_fully(f.db);
    expect(&f, NULL, "k", NULL, 0);
    expect_counts(&f, 1, 2, 0, 1);
    clock_at(&f, 11);
    expect(&f, NULL, "k", NULL, 0);
    expect(&f, NULL, "l", "value", 20);
    fixture_close_and_deinit(&f);
}

/* Each compaction that evaluates expiry records its time in the manifest, even if nothing is
 * written afterwards. */
TEST(clock_set_back_after_a_compaction)
{
    struct fixture f;
    set_up(&f);
    put_until(&f, "k", "value", 10);
    put_until(&f, "l", "value", 20);
    rig_flush(f.db);
    clock_at(&f, 10);
    rig_compact_fully(f.db);
    expect_counts(&f, 1, 1, 0, 1);
    clock_at(&f, 0);
    restart_after_power_cut(&f);
    ck_assert_uint_eq(core_store_time_ms(&f.db->core), MS_AT(10) + STORE_CLOCK_LEASE_MS);
    expect(&f, NULL, "k", NULL, 0);
    expect(&f, NULL, "l", "value", 9);
    fixture_close_and_deinit(&f);
}

/* Two writes of a key, with every combination of events between and after them. */
TEST(overwrites_with_and_without_expiry)
{
    for (unsigned i = 0; i < MOVES * MOVES; i++) {
        struct fixture f;
        set_up(&f);
        put_until(&f, "expiring first", "1", 10);
        put(&f, "expiring last", "1");
        put_until(&f, "longer", "1", 10);
        put_until(&f, "shorter", "1", 20);
        move(&f, (enum move)(i % MOVES));
        put(&f, "expiring first", "2");
        put_until(&f, "expiring last", "2", 10);
        put_until(&f, "longer", "2", 20);
        put_until(&f, "shorter", "2", 10);
        move(&f, (enum move)(i / MOVES));
        expect(&f, NULL, "expiring first", "2", 0);
        expect(&f, NULL, "expiring last", "2", 10);
        clock_at(&f, 10);
        for (unsigned m = 0; m < MOVES; m++) {
            expect(&f, NULL, "expiring first", "2", 0);
            expect(&f, NULL, "expiring last", NULL, 0);
            expect(&f, NULL, "longer", "2", 20);
            expect(&f, NULL, "shorter", NULL, 0);
            move(&f, (enum move)m);
        }
        expect_counts(&f, 1, 2, 0, 1);
        fixture_close_and_deinit(&f);
    }
}

TEST(statistics_of_expiring_entries)
{
    struct fixture f;
    set_up(&f);
    put(&f, "a", "value");
    put_until(&f, "b", "value", 30);
    put_until(&f, "c", "value", 20);
    put_until(&f, "d", "value", 40);
    ck_assert_int_eq(varve_delete(f.db, varve_slice_str("e"), VARVE_SYNC_ON, NULL), VARVE_OK);
    rig_flush(f.db);
    for (unsigned i = 0; i < 3; i++) {
        struct counts counts = counts_read(&f);
        expect_counts(&f, 1, 5, 1, 3);
        ck_assert_uint_eq(counts.expiry_min_ms, MS_AT(20));
        ck_assert_uint_eq(counts.expiry_max_ms, MS_AT(40));
        move(&f, i == 0 ? REOPEN : CUT);
    }
    clock_at(&f, 20);
    rig_compact_fully(f.db);
    struct counts counts = counts_read(&f);
    expect_counts(&f, 1, 3, 0, 2);
    ck_assert_uint_eq(counts.expiry_min_ms, MS_AT(30));
    clock_at(&f, 40);
    rig_compact_fully(f.db);
    expect_counts(&f, 1, 1, 0, 0);
    ck_assert_uint_eq(counts_read(&f).expiry_max_ms, 0);
    fixture_close_and_deinit(&f);
}

/*
 * Many keys expire over 100 seconds. At each step, scans and compacted tables must contain only the
 * keys that are still alive.
 */
TEST(many_keys)
{
    uint64_t keys = budget_is_long() ? 1000000 : 20000, alive = 0;
    struct fixture f;
    struct varve_batch *batch = NULL;
    struct varve_stats stats = {0};
    struct varve_iterator *it = NULL;
    char key[16];
    set_up(&f);
    ck_assert_int_eq(varve_batch_new(&batch), VARVE_OK);
    for (uint64_t i = 0; i < keys; i++) {
        snprintf(key, sizeof key, "%08" PRIu64, i * 7919 % keys);
        ck_assert_int_eq(
            varve_batch_put_with(batch, varve_slice_str(key), varve_slice_str(key),
                                 &(struct varve_attributes){.expires_at_ms = MS_AT(1 + i % 100)}),
            VARVE_OK);
        if (varve_batch_count(batch) < 500)
            continue;
        ck_assert_int_eq(varve_write(f.db, batch, VARVE_SYNC_OFF, NULL), VARVE_OK);
        varve_batch_clear(batch);
    }
    for (uint64_t second = 0; second <= 100; second += 25) {
        clock_at(&f, second);
        for (unsigned merged = 0; merged < 2; merged++) {
            alive = 0;
            ck_assert_int_eq(varve_iterator_new(f.db, NULL, &it), VARVE_OK);
            enum varve_status status = varve_iterator_seek_first(it);
            for (; status == VARVE_OK; status = varve_iterator_next(it), alive++)
                ck_assert_uint_gt(varve_iterator_attributes(it).expires_at_ms, MS_AT(second));
            ck_assert_int_eq(status, VARVE_END);
            varve_iterator_free(it);
            ck_assert_uint_eq(alive, keys / 100 * (100 - second));
            rig_compact_fully(f.db);
        }
        varve_stats_read(f.db, &stats);
        uint64_t entries = 0;
        for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
            entries += stats.levels[l].entries;
        ck_assert_uint_eq(entries, alive);
    }
    ck_assert_uint_eq(stats.table_bytes, 0);
    varve_batch_free(batch);
    fixture_close_and_deinit(&f);
}

enum witness { BY_GET, BY_SCAN, BY_REVERSE_SCAN, BY_CONDITION, WITNESSES };

static bool is_seen_as_expired(struct varve_db *db, enum witness witness)
{
    const struct varve_slice key = varve_slice_str("session");
    const uint64_t absent = 0;
    struct varve_value value = {0};
    struct varve_iterator *it = NULL;
    struct varve_batch *batch = NULL;
    bool expired = false;
    if (witness == BY_GET) {
        expired = varve_get(db, key, NULL, &value) == VARVE_NOT_FOUND;
    } else if (witness == BY_CONDITION) {
        must_ok(varve_batch_new(&batch));
        must_ok(varve_batch_check(batch, &(struct varve_check){key, VARVE_CHECK_IS, &absent, 1}));
        expired = varve_write(db, batch, VARVE_SYNC_OFF, NULL) == VARVE_OK;
    } else {
        must_ok(varve_iterator_new(db, NULL, &it));
        expired = (witness == BY_SCAN ? varve_iterator_seek_first(it)
                                      : varve_iterator_seek_last(it)) == VARVE_END;
    }
    varve_value_release(&value);
    varve_iterator_free(it);
    varve_batch_free(batch);
    return expired;
}

static void session_put(struct varve_db *db, uint64_t seconds)
{
    struct varve_batch *batch = NULL;
    must_ok(varve_batch_new(&batch));
    must_ok(varve_batch_put_with(
        batch, varve_slice_str("session"), varve_slice_str("valid"),
        &(struct varve_attributes){.expires_at_ms = varve_expiry_after_ms(db, seconds * 1000ull)}));
    must_ok(varve_write(db, batch, VARVE_SYNC_ON, NULL));
    varve_batch_free(batch);
}

/* The power fails right after the read, before any job has run, and the machine starts with its
 * clock an hour behind; twice. Short lives end within the lease, long ones after it. */
TEST_LOOP(a_key_read_as_expired_stays_so_after_a_crash, 0, 2 * WITNESSES)
{
    for (uint64_t seconds = 1; seconds <= 3; seconds++) {
        struct fixture f;
        set_up(&f);
        session_put(f.db, seconds);
        if (_i >= WITNESSES)
            rig_flush(f.db);
        crash_env_pass_ms(f.crash, seconds * 1000);
        ck_assert(is_seen_as_expired(f.db, (enum witness)(_i % WITNESSES)));
        crash_env_set_wall_ms(f.crash, (START_S - 3600) * 1000ull);
        restart_after_power_cut(&f);
        restart_after_power_cut(&f);
        rig_expect_absent(f.db, "session");
        fixture_close_and_deinit(&f);
    }
}

/* Only a read that meets a newly expired key saves the time, and never one that must not wait. */
TEST(the_time_is_saved_only_when_a_read_depends_on_it)
{
    struct fixture f;
    struct varve_value value = {0};
    set_up(&f);
    session_put(f.db, 60);
    rig_run_jobs(f.db);
    const uint64_t operations = crash_env_operations(f.crash);
    crash_env_pass_ms(f.crash, 59000);
    rig_expect_value(f.db, "session", "valid");
    crash_env_pass_ms(f.crash, 1000);
    ck_status(varve_get_with(f.db, varve_slice_str("session"), NULL, VARVE_GET_CACHED, &value),
              VARVE_WOULD_BLOCK);
    ck_assert_uint_eq(crash_env_operations(f.crash), operations);
    rig_expect_absent(f.db, "session");
    const uint64_t after_saving = crash_env_operations(f.crash);
    crash_env_pass_ms(f.crash, 60000);
    ck_status(varve_get_with(f.db, varve_slice_str("session"), NULL, VARVE_GET_CACHED, &value),
              VARVE_NOT_FOUND);
    ck_assert_uint_eq(crash_env_operations(f.crash), after_saving);

    /* With a clock that is right, a crash costs no key any time. */
    session_put(f.db, 1);
    restart_after_power_cut(&f);
    rig_expect_value(f.db, "session", "valid");
    fixture_close_and_deinit(&f);
}

/* The milliseconds that the key has left; 0 if it is absent. */
static uint64_t ms_left(struct fixture *f, const char *key)
{
    struct varve_value value = {0};
    if (varve_get(f->db, varve_slice_str(key), NULL, &value) == VARVE_NOT_FOUND)
        return 0;
    const uint64_t expires_at_ms = value.attributes.expires_at_ms;
    varve_value_release(&value);
    return expires_at_ms - varve_store_time_ms(f->db);
}

/* In the memtable, in a table, and after a recovery; with a wall clock that was set back or not. */
TEST_LOOP(milliseconds_are_exact, 0, 6)
{
    struct fixture f;
    set_up(&f);
    put(&f, "other", "1");
    if (_i >= 3)
        crash_env_set_wall_ms(f.crash, START_S * 1000ull - 12345);
    rig_put_expiring_at(f.db, "after", "after", varve_expiry_after_ms(f.db, 1500));
    rig_put_expiring_at(f.db, "at", "at", varve_store_time_ms(f.db) + 1500);
    ck_assert_uint_eq(varve_expiry_unix_ms(f.db, varve_expiry_after_ms(f.db, 7)),
                      varve_store_time_ms(f.db) + 7);
    if (_i % 3 == 1)
        rig_compact_fully(f.db);
    if (_i % 3 == 2) {
        rig_flush(f.db); /* saves the step of the clock */
        rig_put_expiring_at(f.db, "at", "at", varve_store_time_ms(f.db) + 1500);
        process_dies(&f);
    }
    crash_env_pass_ms(f.crash, 1499);
    rig_compact_fully(f.db);
    ck_assert_uint_eq(ms_left(&f, "after"), 1);
    ck_assert_uint_eq(ms_left(&f, "at"), 1);
    crash_env_pass_ms(f.crash, 1);
    expect(&f, NULL, "after", NULL, 0);
    expect(&f, NULL, "at", NULL, 0);
    crash_env_pass_ms(f.crash, 1000);
    rig_compact_fully(f.db);
    ck_assert_uint_eq(rig_stats(f.db).expiring_entries, 0);
    fixture_close_and_deinit(&f);
}

/* The step back is too small to count as a step of the clock. The log is so long that recovery
 * writes a table, and so reads the clock, before it has seen the last commit. */
TEST(a_key_that_expired_before_a_commit_stays_expired_to_the_millisecond)
{
    struct fixture f;
    set_up(&f);
    for (size_t i = 0; i <= f.options.memtable_entries; i++)
        put(&f, "k", "");
    rig_put_expiring_at(f.db, "lock", "lock", varve_expiry_after_ms(f.db, 40));
    crash_env_pass_ms(f.crash, 50);
    ck_assert_uint_eq(ms_left(&f, "lock"), 0);
    put(&f, "taken over", "1");
    crash_env_set_wall_ms(f.crash, START_S * 1000ull + 10);
    restart_after_power_cut(&f);
    ck_assert_uint_ge(core_store_time_ms(&f.db->core), START_S * 1000ull + 50);
    ck_assert_uint_eq(ms_left(&f, "lock"), 0);
    fixture_close_and_deinit(&f);
}
