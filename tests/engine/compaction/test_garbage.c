/*
 * A store that is idle or has few writes reclaims the space of deleted, overwritten and expired
 * entries, and of entries that only a released snapshot needed. It must not rewrite the same tables
 * again and again. Each test runs with both compaction styles. Time passes only when a test
 * advances the clock, usually with fixture_pass_seconds().
 */
#include <stdio.h>
#include <string.h>

#include "base/hash.h"
#include "base/minmax.h"
#include "budget.h"
#include "engine/compaction/probe.h"
#include "fixture.h"
#include "format/sstable.h"
#include "must.h"
#include "suite.h"
#include "workloads.h"

#define KEYS 3000u
#define VALUE_BYTES 200u
#define START_S 1700000000u

static void set_up(struct fixture *f, int style)
{
    fixture_prepare(f);
    fixture_add_clock(f);
    crash_env_set_wall_ms(f->crash, START_S * 1000ull);
    f->options.compaction = style == 0 ? VARVE_COMPACTION_TIERED : VARVE_COMPACTION_LEVELED;
    fixture_open(f);
}

/* Puts a value that does not compress. If `expires_at_s` is 0, the key never expires. */
static void put(struct fixture *f, unsigned i, uint64_t expires_at_s)
{
    uint8_t value[VALUE_BYTES];
    struct varve_batch *batch = NULL;
    for (size_t b = 0; b < sizeof value; b++)
        value[b] = (uint8_t)prng_next(&f->prng);
    must_ok(varve_batch_new(&batch));
    const struct varve_attributes attributes = {.expires_at_ms = expires_at_s * 1000};
    must_ok(varve_batch_put_with(batch, rig_key_slice(i), varve_slice_of(value, sizeof value),
                                 &attributes));
    must_ok(varve_write(f->db, batch, VARVE_SYNC_OFF, NULL));
    varve_batch_free(batch);
}

static void fill(struct fixture *f)
{
    for (unsigned i = 0; i < KEYS; i++)
        put(f, i * 7919 % KEYS, 0);
}

static void delete_from(struct fixture *f, unsigned first)
{
    for (unsigned i = first; i < KEYS; i++)
        must_ok(varve_delete(f->db, rig_key_slice(i), VARVE_SYNC_OFF, NULL));
}

static uint64_t compactions_of(struct fixture *f)
{
    uint64_t count = 0;
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        for (size_t r = 0; r < COMPACTION_REASONS; r++)
            count += f->db->core.counters.compactions[l][r].count;
    return count;
}

/* Checks that the tables take at most 1.3 times the space of `keys` live entries, and that no
 * further compaction starts. */
static void expect_live(struct fixture *f, unsigned keys)
{
    uint64_t live = (uint64_t)keys * (VALUE_BYTES + 20), bytes = rig_stats(f->db).table_bytes;
    ck_assert_msg(bytes <= live * 13 / 10 + 2000, "%llu bytes for %u keys",
                  (unsigned long long)bytes, keys);
    uint64_t compactions = compactions_of(f);
    fixture_pass_seconds(f, 120);
    ck_assert_uint_eq(compactions_of(f), compactions);
}

/* The tombstones are flushed to tables if `_i` / 2 is 0, and otherwise stay in the memtable. */
TEST_LOOP(deleted_keys_are_compacted, 0, 4)
{
    struct fixture f;
    set_up(&f, _i % 2);
    fill(&f);
    rig_compact_fully(f.db);
    delete_from(&f, 0);
    if (_i / 2 == 0)
        rig_flush(f.db);
    fixture_pass_seconds(&f, 60);
    ck_assert_uint_eq(rig_stats(f.db).table_bytes, 0);
    fixture_close_and_deinit(&f);
}

TEST_LOOP(compaction_beside_few_writes, 0, 2)
{
    struct fixture f;
    set_up(&f, _i);
    fill(&f);
    rig_compact_fully(f.db);
    delete_from(&f, KEYS / 100);
    for (unsigned second = 0; second < 60; second++) {
        put(&f, second % 10, 0);
        fixture_pass_seconds(&f, 1);
    }
    expect_live(&f, KEYS / 100);
    fixture_close_and_deinit(&f);
}

/* A third of each table is deleted, which a store under load would keep. */
TEST_LOOP(store_with_few_writes_is_at_rest, 0, 2)
{
    struct fixture f;
    set_up(&f, _i);
    fill(&f);
    rig_compact_fully(f.db);
    for (unsigned i = 0; i < KEYS; i += 3)
        must_ok(varve_delete(f.db, rig_key_slice(i), VARVE_SYNC_OFF, NULL));
    for (unsigned second = 0; second < 60; second++) {
        put(&f, 1, 0);
        fixture_pass_seconds(&f, 1);
    }
    expect_live(&f, KEYS / 3 * 2);
    fixture_close_and_deinit(&f);
}

static bool is_skipped_quickly(struct fixture *f)
{
    struct varve_iterator *it = NULL;
    const struct varve_iterator_options options = {.max_hidden = 200};
    must_ok(varve_iterator_new(f->db, &options, &it));
    enum varve_status status = varve_iterator_seek_first(it);
    ck_assert(status == VARVE_OK || status == VARVE_BUSY);
    varve_iterator_free(it);
    return status == VARVE_OK;
}

/*
 * A busy store keeps a fifth of deleted keys, until a scan has skipped them. The tombstones are in
 * tables if `_i` / 2 is 0, and otherwise in the memtable.
 */
TEST_LOOP(deleted_keys_skipped_by_scans_are_compacted, 0, 4)
{
    struct fixture f;
    struct varve_iterator *it = NULL;
    set_up(&f, _i % 2);
    fixture_close(&f);
    f.options.table_bytes = (uint64_t)64 << 20; /* so that no table is mostly garbage */
    fixture_open(&f);
    fill(&f);
    rig_compact_fully(f.db);
    for (unsigned i = 0; i < KEYS / 5; i++)
        must_ok(varve_delete(f.db, rig_key_slice(i), VARVE_SYNC_OFF, NULL));
    if (_i / 2 == 0)
        rig_flush(f.db);
    for (unsigned second = 0; second < 20; second++) {
        if (second == 10) {
            ck_assert(!is_skipped_quickly(&f));
            must_ok(varve_iterator_new(f.db, NULL, &it));
            must_ok(varve_iterator_seek_first(it));
            varve_iterator_free(it);
        }
        for (unsigned i = 0; i < 100; i++)
            put(&f, KEYS - 1 - i, 0);
        fixture_pass_seconds(&f, 1);
    }
    ck_assert(is_skipped_quickly(&f));

    /* Leftover garbage that does not justify another compaction must not keep housekeeping busy. */
    for (unsigned i = KEYS / 5; i < KEYS - 200; i++)
        must_ok(varve_delete(f.db, rig_key_slice(i), VARVE_SYNC_OFF, NULL));
    ck_assert(!is_skipped_quickly(&f));
    must_ok(varve_iterator_new(f.db, NULL, &it));
    must_ok(varve_iterator_seek_first(it));
    varve_iterator_free(it);
    fixture_pass_seconds(&f, 60);
    ck_assert(!housekeeping_run(&f.db->housekeeping));
    fixture_close_and_deinit(&f);
}

/* Values are overwritten with empty ones, so small new entries make much data obsolete. */
TEST_LOOP(small_values_overwrite_large_ones, 0, 2)
{
    struct fixture f;
    set_up(&f, _i);
    fill(&f);
    rig_compact_fully(f.db);
    for (unsigned i = 0; i < KEYS; i++)
        must_ok(varve_put(f.db, rig_key_slice(i), varve_slice_of(NULL, 0), VARVE_SYNC_OFF, NULL));
    rig_flush(f.db);
    fixture_pass_seconds(&f, 60);
    ck_assert_uint_lt(rig_stats(f.db).table_bytes, KEYS * 40);
    fixture_close_and_deinit(&f);
}

/*
 * Entries that only released snapshots needed are compacted away. `_i` / 2 selects how: in an idle
 * store (0), under a light write load (1), or by a manual compaction (2).
 */
TEST_LOOP(entries_of_released_snapshots_are_compacted, 0, 6)
{
    struct fixture f;
    const struct varve_snapshot *snapshots[3];
    set_up(&f, _i % 2);
    fill(&f);
    for (size_t s = 0; s < 3; s++) {
        must_ok(varve_snapshot_acquire(f.db, &snapshots[s]));
        fill(&f);
        rig_compact_fully(f.db);
    }
    fixture_pass_seconds(&f, 60);
    uint64_t held = rig_stats(f.db).table_bytes;
    ck_assert_uint_gt(held, 4 * KEYS * VALUE_BYTES);
    uint64_t compactions = compactions_of(&f);
    fixture_pass_seconds(&f, 60);
    ck_assert_uint_eq(compactions_of(&f), compactions);

    varve_snapshot_release(f.db, snapshots[2]); /* snapshots[0] still pins the entries */
    fixture_pass_seconds(&f, 60);
    ck_assert_uint_eq(rig_stats(f.db).table_bytes, held);
    varve_snapshot_release(f.db, snapshots[0]);
    varve_snapshot_release(f.db, snapshots[1]);
    if (_i / 2 == 2)
        rig_compact_fully(f.db);
    for (unsigned second = 0; _i / 2 < 2 && second < 60; second++) {
        if (_i / 2 == 1)
            put(&f, second, 0);
        fixture_pass_seconds(&f, 1);
    }
    expect_live(&f, KEYS);
    fixture_close_and_deinit(&f);
}

/* Three of four keys live for a minute, the others forever, in the same tables. */
TEST_LOOP(expired_keys_are_compacted, 0, 4)
{
    struct fixture f;
    set_up(&f, _i % 2);
    for (unsigned i = 0; i < KEYS; i++)
        put(&f, i, i % 4 == 0 ? 0 : START_S + 60 + i % 10);
    must_ok(_i / 2 == 0 ? varve_compact(f.db, true) : varve_flush(f.db, true));
    fixture_pass_seconds(&f, 50);
    ck_assert_uint_gt(rig_stats(f.db).table_bytes, KEYS * VALUE_BYTES);
    fixture_pass_seconds(&f, 80);
    expect_live(&f, KEYS / 4);
    fixture_close_and_deinit(&f);
}

static void reopen_with_large_memtables(struct fixture *f)
{
    fixture_close(f);
    f->options.memtable_bytes = (size_t)64 << 20;
    f->options.memtable_entries = 1000000;
    fixture_open(f);
}

/* Only the scan can trigger the flush of these deletes: the memtable is not full and the store is
 * not idle. */
TEST_LOOP(scans_have_deletes_flushed, 0, 2)
{
    struct fixture f;
    struct varve_iterator *it = NULL;
    set_up(&f, _i);
    reopen_with_large_memtables(&f);
    fill(&f);
    rig_flush(f.db);
    delete_from(&f, 0);
    fixture_pass_seconds(&f, 1);
    ck_assert(!is_skipped_quickly(&f));
    must_ok(varve_iterator_new(f.db, NULL, &it));
    ck_assert_int_eq(varve_iterator_seek_first(it), VARVE_END);
    varve_iterator_free(it);
    fixture_pass_seconds(&f, 2);
    ck_assert_uint_eq(rig_stats(f.db).flushes, 2);
    ck_assert_uint_eq(rig_stats(f.db).table_bytes, 0);
    fixture_close_and_deinit(&f);
}

/* Simulates a queue: each key is deleted right after its put. The WAL must hold only a few seconds
 * of writes, and an idle store must keep no spare segments. */
TEST_LOOP(log_size_follows_the_load, 0, 2)
{
    if (!budget_includes(_i))
        return;
    struct fixture f;
    set_up(&f, _i);
    reopen_with_large_memtables(&f);
    ck_assert_uint_lt(rig_stats(f.db).wal_live_bytes + rig_stats(f.db).wal_spare_bytes, 32768);
    ck_assert_uint_lt(rig_stats(f.db).reserve_bytes, 1 << 18);
    for (unsigned i = 0; i < 150000; i++) {
        put(&f, i, 0);
        must_ok(varve_delete(f.db, rig_key_slice(i), VARVE_SYNC_OFF, NULL));
        if (i < 140000 && i % 5000 == 0) /* the last 10,000 rounds are one burst */
            fixture_pass_seconds(&f, 1);
        ck_assert_uint_lt(rig_stats(f.db).wal_live_bytes + rig_stats(f.db).wal_spare_bytes,
                          20 << 20);
    }
    for (unsigned second = 0; second < 60; second++) { /* few writes */
        put(&f, 0, 0);
        fixture_pass_seconds(&f, 1);
    }
    ck_assert_uint_lt(rig_stats(f.db).wal_live_bytes + rig_stats(f.db).wal_spare_bytes, 262144);
    fixture_pass_seconds(&f, 60);
    ck_assert_uint_lt(rig_stats(f.db).wal_live_bytes + rig_stats(f.db).wal_spare_bytes, 65536);
    fixture_close_and_deinit(&f);
}

/*
 * WAL space that was just preallocated must not be eligible for trimming. Otherwise a quiet store
 * would trim it and write the same zeros again and again.
 */
TEST(preallocation_is_not_trimmed)
{
    struct fixture f;
    set_up(&f, 0);
    reopen_with_large_memtables(&f);
    for (unsigned i = 0; i < 20000; i++) {
        put(&f, i, 0);
        must(!wal_can_trim(&f.db->wal));
    }
    fixture_close_and_deinit(&f);
}

/*
 * No background job runs here, so one memtable keeps waiting for its flush. Writes must not stall
 * while the active memtable has room, although the WAL grows long.
 */
TEST_LOOP(long_log_stalls_no_writes, 0, 2)
{
    if (!budget_includes(_i))
        return;
    struct fixture f;
    set_up(&f, _i);
    reopen_with_large_memtables(&f);
    for (unsigned i = 0; i < 100000; i++) {
        put(&f, i, 0);
        clock_us += 200;
    }
    ck_assert_uint_eq(atomic_load(&f.db->core.figures.waiting_memtables), 1);
    ck_assert_uint_eq(rig_stats(f.db).stalls, 0);
    fixture_close_and_deinit(&f);
}

/*
 * Most bytes are in a few large values. `_i` / 2 selects whether these values are deleted, are
 * overwritten, expire, or stay live. Nothing is rewritten while a snapshot can read them.
 */
TEST_LOOP(large_values_among_small_ones, 0, 8)
{
    if (!budget_includes(_i))
        return;
    enum { DELETED, OVERWRITTEN, EXPIRED, LIVE, STEP = 100 };
    static uint8_t large[200000];
    const int fate = _i / 2;
    const struct varve_snapshot *snapshot = NULL;
    struct varve_batch *batch = NULL;
    struct fixture f;
    set_up(&f, _i % 2);
    reopen_with_large_memtables(&f);
    fill(&f);
    must_ok(varve_batch_new(&batch));
    for (size_t b = 0; b < sizeof large; b++)
        large[b] = (uint8_t)prng_next(&f.prng);
    for (unsigned i = 0; i < KEYS; i += STEP)
        must_ok(varve_batch_put_with(
            batch, rig_key_slice(i), varve_slice_of(large, sizeof large),
            &(struct varve_attributes){.expires_at_ms =
                                           (START_S + (fate == EXPIRED ? 30 : 9000)) * 1000ull}));
    must_ok(varve_write(f.db, batch, VARVE_SYNC_OFF, NULL));
    varve_batch_free(batch);
    rig_compact_fully(f.db);
    must_ok(varve_snapshot_acquire(f.db, &snapshot));
    for (unsigned i = 0; i < KEYS; i += STEP) {
        if (fate == DELETED)
            must_ok(varve_delete(f.db, rig_key_slice(i), VARVE_SYNC_OFF, NULL));
        else if (fate == OVERWRITTEN)
            put(&f, i, 0);
    }
    const uint64_t compactions = compactions_of(&f);
    fixture_pass_seconds(&f, 60);
    ck_assert_uint_eq(compactions_of(&f), compactions);
    varve_snapshot_release(f.db, snapshot);
    fixture_pass_seconds(&f, 60);
    if (fate == LIVE)
        ck_assert_uint_eq(compactions_of(&f), compactions);
    else
        expect_live(&f, KEYS);
    const uint64_t lookups = rig_stats(f.db).cache_lookups;
    fixture_pass_seconds(&f, 120);
    ck_assert_uint_eq(rig_stats(f.db).cache_lookups, lookups);
    fixture_close_and_deinit(&f);
}

/* Turns half of the bytes in tables into garbage that only housekeeping's sampling of entries can
 * detect. */
static void overwrite_large_values(struct fixture *f)
{
    static uint8_t large[200000];
    fill(f);
    for (size_t b = 0; b < sizeof large; b++)
        large[b] = (uint8_t)prng_next(&f->prng);
    for (unsigned i = 0; i < KEYS; i += 100)
        must_ok(varve_put(f->db, rig_key_slice(i), varve_slice_of(large, sizeof large),
                          VARVE_SYNC_OFF, NULL));
    rig_compact_fully(f->db);
    fixture_pass_seconds(f, 60);
    for (unsigned i = 0; i < KEYS; i += 200)
        put(f, i, 0);
    rig_flush(f->db);
}

/* A read fails after sampling has already found enough garbage. The aborted sample must not start a
 * compaction. */
TEST_LOOP(aborted_sample_starts_no_compaction, 0, 2)
{
    const struct fault_rule rule = {
        .operations = FAULT_READ, .pattern = "*.sst", .nth_call = 20, .status = VARVE_NO_MEMORY};
    struct fixture f;
    set_up(&f, _i);
    f.options.table_bytes = (uint64_t)64 << 20;
    f.options.block_cache_bytes = 32 << 10; /* so that each point of the sample reads the file */
    reopen_with_large_memtables(&f);
    must_ok(varve_close(f.db));
    struct fault_env *fault = fault_env_new(crash_env_env(f.crash));
    f.db = rig_open(fault_env_env(fault), &f.options);
    overwrite_large_values(&f);
    const uint64_t compactions = compactions_of(&f);
    fault_env_set_rule(fault, &rule);
    for (unsigned second = 0; fault_env_selected_calls(fault) == 0; second++) {
        ck_assert_uint_lt(second, 60);
        fixture_pass_seconds(&f, 1);
    }
    fixture_pass_seconds(&f, 3);
    ck_assert_uint_eq(compactions_of(&f), compactions);
    fixture_pass_seconds(&f, 60);
    ck_assert_uint_gt(compactions_of(&f), compactions);
    must_ok(varve_close(f.db));
    fault_env_free(fault);
    crash_env_free(f.crash);
}

static enum varve_status plenty_of_space(struct env *env, const char *path, uint64_t *ret_free,
                                         uint64_t *ret_total)
{
    *ret_free = *ret_total = (uint64_t)1 << 40;
    return VARVE_OK;
}

/*
 * A quota leaves no space for the compaction. Each attempt fills the disk, so retries must be rare.
 */
TEST_LOOP(failed_compactions_of_samples_become_rare, 0, 2)
{
    struct fixture f;
    set_up(&f, _i);
    f.options.table_bytes = (uint64_t)64 << 20;
    reopen_with_large_memtables(&f);
    overwrite_large_values(&f);
    const uint64_t bytes = rig_stats(f.db).table_bytes;
    f.ops->space = plenty_of_space;
    crash_env_set_capacity(f.crash, bytes * 3 / 2);
    unsigned attempts = 0;
    for (unsigned i = 0; i < 40; i++) {
        const uint64_t lookups = rig_stats(f.db).cache_lookups;
        fixture_pass_seconds(&f, 25);
        attempts += rig_stats(f.db).cache_lookups != lookups;
    }
    ck_assert_uint_gt(rig_stats(f.db).table_bytes, bytes * 9 / 10);
    ck_assert_uint_le(attempts, 12);
    crash_env_set_capacity(f.crash, 0);
    fixture_pass_seconds(&f, 2000);
    ck_assert_uint_lt(rig_stats(f.db).table_bytes, bytes * 7 / 10);
    fixture_close_and_deinit(&f);
}

static uint64_t runs_of(struct fixture *f)
{
    const struct varve_stats stats = rig_stats(f->db);
    uint64_t runs = 0;
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        runs += stats.levels[l].runs;
    return runs;
}

TEST_LOOP(seeks_cause_no_compaction, 0, 2)
{
    struct fixture f;
    struct varve_iterator *it = NULL;
    set_up(&f, _i);
    fill(&f);
    rig_compact_fully(f.db);
    put(&f, KEYS / 2, 0);
    rig_flush(f.db);
    fixture_pass_seconds(&f, 10);
    ck_assert_uint_ge(runs_of(&f), 2);

    const uint64_t compactions = compactions_of(&f);
    must_ok(varve_iterator_new(f.db, NULL, &it));
    for (unsigned i = 0; i < 20000; i++)
        must_ok(varve_iterator_seek(it, rig_key_slice(0)));
    varve_iterator_free(it);
    fixture_pass_seconds(&f, 10);
    ck_assert_uint_eq(compactions_of(&f), compactions);
    fixture_close_and_deinit(&f);
}

/* Tiny keys come and go in the middle of one large table, and scans pass their tombstones. Each
 * compaction for those scans rewrites the table, which is far more than a round writes. */
static void scan_past_tiny_deletes(struct fixture *f)
{
    char key[16];
    for (unsigned round = 0; round < 30; round++) {
        struct varve_iterator *it = NULL;
        for (unsigned i = 0; i < 1100; i++) {
            snprintf(key, sizeof key, "q%c%c", '0' + i / 40, '0' + i % 40);
            must_ok(varve_delete(f->db, varve_slice_str(key), VARVE_SYNC_OFF, NULL));
        }
        must_ok(varve_iterator_new(f->db, NULL, &it));
        must_ok(varve_iterator_seek(it, varve_slice_str("q")));
        varve_iterator_free(it);

        /* No time passes, so no idle compaction runs, and a compaction seems to cost nothing. */
        for (unsigned i = 0; i < 2; i++) {
            rig_run_idle_work(f->db);
        }
    }
}

TEST_LOOP(writes_pay_for_the_compactions_of_scans, 0, 2)
{
    struct fixture f;
    set_up(&f, _i);
    f.options.table_bytes = (uint64_t)64 << 20;
    reopen_with_large_memtables(&f);
    for (unsigned i = 0; i < KEYS; i++)
        put(&f, i, 0);
    rig_put(f.db, "z", "", VARVE_SYNC_OFF);
    rig_compact_fully(f.db);
    reopen_with_large_memtables(&f); /* so that the load above pays for nothing */
    const uint64_t table_bytes = rig_stats(f.db).table_bytes;

    scan_past_tiny_deletes(&f);
    const struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_gt(stats.compaction_bytes_written, table_bytes);
    ck_assert_uint_le(stats.compaction_bytes_written, 20 * stats.user_write_bytes);
    fixture_close_and_deinit(&f);
}

/* Reads cannot spend what a load of long ago has paid. */
TEST_LOOP(earlier_writes_pay_for_no_scans, 0, 2)
{
    struct fixture f;
    set_up(&f, _i);
    f.options.table_bytes = (uint64_t)64 << 20;
    reopen_with_large_memtables(&f);
    fill(&f);
    rig_put(f.db, "z", "", VARVE_SYNC_OFF);
    rig_compact_fully(f.db);
    const struct varve_stats before = rig_stats(f.db);

    scan_past_tiny_deletes(&f);
    const struct varve_stats after = rig_stats(f.db);
    ck_assert_uint_le(after.compaction_bytes_written - before.compaction_bytes_written,
                      2 * before.table_bytes +
                          20 * (after.user_write_bytes - before.user_write_bytes));
    fixture_close_and_deinit(&f);
}

/* Keys come and go beside data at rest, or in a store that has nothing else. */
TEST_LOOP(slow_queue_causes_no_flush, 0, 4)
{
    struct fixture f;
    struct workload queue = {WORKLOAD_QUEUE, .prefix = 'j', .value_bytes = 100, .capacity = 3};
    set_up(&f, _i % 2);
    reopen_with_large_memtables(&f);
    struct workload_client client = {.db = f.db, .prng = prng_make(1)};
    if (_i / 2 == 0)
        fill(&f);
    workload_step(&queue, &client);
    rig_compact_fully(f.db);
    const struct varve_stats before = rig_stats(f.db);
    for (unsigned second = 0; second < 200; second++) {
        workload_step(&queue, &client);
        fixture_pass_seconds(&f, 1);
    }
    ck_assert_uint_eq(rig_stats(f.db).flushes, before.flushes);
    ck_assert_uint_eq(rig_stats(f.db).compactions, before.compactions);
    fixture_close_and_deinit(&f);
}

TEST_LOOP(store_of_one_key_goes_to_nothing, 0, 2)
{
    struct fixture f;
    set_up(&f, _i);
    put(&f, 0, 0);
    rig_flush(f.db);
    fixture_pass_seconds(&f, 60);
    must_ok(varve_delete(f.db, rig_key_slice(0), VARVE_SYNC_OFF, NULL));
    fixture_pass_seconds(&f, 60);
    ck_assert_uint_eq(rig_stats(f.db).table_bytes, 0);
    fixture_close_and_deinit(&f);
}

/* Each restart flushes a run of two keys, whose range covers the whole store. */
TEST_LOOP(restarts_do_not_rewrite_the_store, 0, 3)
{
    struct fixture f;
    uint64_t written = 0;
    set_up(&f, _i % 2);
    if (_i == 2)
        f.options.max_levels = 2; /* level 0 has no tier to go to */
    reopen_with_large_memtables(&f);
    fill(&f);
    rig_compact_fully(f.db);
    const uint64_t table_bytes = rig_stats(f.db).table_bytes;
    for (unsigned i = 0; i < 60; i++) {
        put(&f, i, 0);
        put(&f, KEYS - 1 - i, 0);
        reopen_with_large_memtables(&f);
        fixture_pass_seconds(&f, 30);
        written += rig_stats(f.db).compaction_bytes_written;
    }
    ck_assert_uint_lt(written, table_bytes);
    fixture_close_and_deinit(&f);
}

/* Checks that the store at rest has at most 1.3 times what a full compaction leaves. */
static void expect_little_garbage(struct fixture *f)
{
    fixture_pass_seconds(f, 60);
    const uint64_t bytes = rig_stats(f->db).table_bytes;
    rig_compact_fully(f->db);
    ck_assert_uint_le(bytes, rig_stats(f->db).table_bytes * 13 / 10);
}

/* Small random values are deleted from among long ones that compress to almost nothing. */
TEST_LOOP(garbage_counts_with_its_compressed_size, 0, 2)
{
    static const uint8_t zeros[10 * VALUE_BYTES];
    struct fixture f;
    set_up(&f, _i);
    f.options.compression = VARVE_COMPRESSION_LZ4;
    f.options.block_bytes = 8192;
    reopen_with_large_memtables(&f);
    for (unsigned i = 0; i < KEYS; i += 2) {
        put(&f, i, 0);
        must_ok(varve_put(f.db, rig_key_slice(i + 1), varve_slice_of(zeros, sizeof zeros),
                          VARVE_SYNC_OFF, NULL));
    }
    rig_compact_fully(f.db);
    for (unsigned i = 0; i < KEYS; i += 2)
        must_ok(varve_delete(f.db, rig_key_slice(i), VARVE_SYNC_OFF, NULL));
    expect_little_garbage(&f);
    fixture_close_and_deinit(&f);
}

/* Either part of a block of equal values compresses to nearly the size of the whole. */
TEST(a_few_deletes_among_equal_values_cause_no_rewrite)
{
    struct fixture f;
    char value[400];
    for (size_t i = 0; i < sizeof value; i++)
        value[i] = (char)hash_mix(i);
    set_up(&f, 0);
    f.options.block_bytes = 8192;
    reopen_with_large_memtables(&f);
    for (unsigned i = 0; i < KEYS; i++)
        must_ok(varve_put(f.db, rig_key_slice(i), varve_slice_of(value, sizeof value),
                          VARVE_SYNC_OFF, NULL));
    rig_compact_fully(f.db);
    const uint64_t compactions = compactions_of(&f);
    for (unsigned i = 0; i < KEYS; i += 20)
        must_ok(varve_delete(f.db, rig_key_slice(i), VARVE_SYNC_OFF, NULL));
    fixture_pass_seconds(&f, 60);
    ck_assert_uint_eq(compactions_of(&f), compactions);
    fixture_close_and_deinit(&f);
}

/* Groups of thirty keys share a long prefix, and one of each is deleted. Its tombstone has to spell
 * the prefix out, and so is much larger than the entry. */
TEST(long_tombstones_of_short_entries_are_compacted)
{
    struct fixture f;
    char key[240];
    set_up(&f, 1);
    f.options.compression_bottom = VARVE_COMPRESSION_NONE;
    f.options.block_bytes = 8192;
    reopen_with_large_memtables(&f);
    for (unsigned i = 0; i < 30 * 1000; i++) {
        snprintf(key, sizeof key, "%04u%0200u", i / 30, i % 30);
        rig_put(f.db, key, "", VARVE_SYNC_OFF);
    }
    rig_compact_fully(f.db);
    for (unsigned group = 0; group < 1000; group++) {
        snprintf(key, sizeof key, "%04u%0200u", group, 7);
        must_ok(varve_delete(f.db, varve_slice_str(key), VARVE_SYNC_OFF, NULL));
    }
    rig_flush(f.db);
    fixture_pass_seconds(&f, 60);
    ck_assert_uint_eq(rig_stats(f.db).levels[0].tables, 0);
    fixture_close_and_deinit(&f);
}

/* Ascending keys, and a flush after each, as backups or restarts of an append-only store cause. */
TEST_LOOP(tiny_flushes_leave_few_files, 0, 2)
{
    struct fixture f;
    set_up(&f, _i);
    f.options.compression = f.options.compression_bottom; /* so that tables could be moved */
    f.options.table_bytes = (uint64_t)64 << 20;
    reopen_with_large_memtables(&f);
    for (unsigned i = 0; i < 200; i++) {
        put(&f, i, 0);
        rig_flush(f.db);
        rig_run_jobs(f.db);
    }
    ck_assert_uint_lt(rig_stats(f.db).tables, 5);
    fixture_close_and_deinit(&f);
}

/* The keys have no values, so their tombstones are as large as they are. The deleted eighth alone
 * would not be worth a rewrite. */
TEST(tombstones_count_as_garbage)
{
    enum { COUNT = 40000 };
    struct fixture f;
    set_up(&f, 1);
    f.options.compression_bottom = VARVE_COMPRESSION_NONE;
    f.options.table_bytes = (uint64_t)64 << 20;
    reopen_with_large_memtables(&f);
    for (unsigned i = 0; i < COUNT; i++)
        rig_put(f.db, rig_key(i), "", VARVE_SYNC_OFF);
    rig_compact_fully(f.db);
    const uint64_t all_bytes = rig_stats(f.db).table_bytes;
    for (unsigned i = 0; i < COUNT; i += 8)
        must_ok(varve_delete(f.db, rig_key_slice(i), VARVE_SYNC_OFF, NULL));
    fixture_pass_seconds(&f, 60);
    ck_assert_uint_lt(rig_stats(f.db).table_bytes, all_bytes);
    fixture_close_and_deinit(&f);
}

/* The damaged table is the newest and spans all keys if `_i` / 2 is 0. Otherwise it is the first of
 * the run that has the deleted keys. */
TEST_LOOP(damage_does_not_keep_other_garbage, 0, 4)
{
    struct fixture f;
    char path[FILENAME_BYTES_MAX];
    set_up(&f, _i % 2);
    fill(&f);
    rig_compact_fully(f.db);
    put(&f, 0, 0);
    put(&f, KEYS - 1, 0);
    rig_flush(f.db);
    const struct version *version = f.db->versions.manifest.mu.state.version;
    size_t level = _i / 2 == 0 ? 0 : VARVE_LEVELS_MAX - 1;
    while (version->levels[level].run_count == 0)
        level--;
    must_ok(filename_path(path, RIG_STORE, FILE_TABLE,
                          version->levels[level].runs[0].tables[0]->meta.file_id));
    ck_assert(crash_env_flip_byte(f.crash, path, SSTABLE_HEADER_BYTES + 10, 1));
    ck_assert_int_eq(varve_compact(f.db, true), VARVE_CORRUPT);

    reopen_with_large_memtables(&f);
    delete_from(&f, KEYS / 10);
    fixture_pass_seconds(&f, 60);
    ck_assert_uint_eq(rig_stats(f.db).tables_damaged, 1);
    ck_assert_uint_lt(rig_stats(f.db).table_bytes, KEYS * VALUE_BYTES / 3);
    if (_i / 2 == 1) /* only the tombstones in the range of the damaged table have to stay */
        ck_assert_uint_lt(rig_table_entries(f.db), KEYS / 4);
    const uint64_t compactions = compactions_of(&f);
    fixture_pass_seconds(&f, 600);
    ck_assert_uint_eq(compactions_of(&f), compactions);
    fixture_close_and_deinit(&f);
}

/* Of a log of eighty tables, one event in a hundred stays. */
TEST_LOOP(survivors_do_not_stay_in_tiny_tables, 0, 2)
{
    enum { COUNT = 8 * KEYS };
    struct fixture f;
    set_up(&f, _i);
    for (unsigned i = 0; i < COUNT; i++)
        put(&f, i, 0);
    rig_compact_fully(f.db);
    const uint64_t tables = rig_stats(f.db).tables;
    for (unsigned i = 0; i < COUNT; i++) {
        if (i % 100 != 0)
            must_ok(varve_delete(f.db, rig_key_slice(i), VARVE_SYNC_OFF, NULL));
        if (i % 300 == 299)
            fixture_pass_seconds(&f, 30);
    }
    expect_live(&f, COUNT / 100 + 50);
    ck_assert_uint_lt(rig_stats(f.db).tables, tables / 3);
    fixture_close_and_deinit(&f);
}

/* Samples and rewrites look up the keys of tombstones, which may lie far apart. */
TEST(lookups_of_distant_keys_do_not_read_the_large_values_between_them)
{
    enum { COUNT = 1000, DISTANCE = 50 };
    static const uint8_t value[4000]; /* it fills a data block, but gets no value block */
    struct fixture f;
    struct key_probe probe = {0};
    fixture_prepare(&f);
    fixture_add_faults(&f);
    f.options.memtable_bytes = 16 << 20;
    fixture_open(&f);
    for (unsigned i = 0; i < COUNT; i++)
        must_ok(varve_put(f.db, rig_key_slice(i), varve_slice_of(value, sizeof value),
                          VARVE_SYNC_OFF, NULL));
    rig_flush(f.db);
    const struct run *run = &f.db->versions.manifest.mu.state.version->levels[0].runs[0];
    must_ok(run_iterator_new(f.db->tables, run, /* fill */ false, &probe.iterator));
    const uint64_t read_before = fault_env_read_bytes(f.fault);

    for (unsigned i = 0; i < COUNT; i += DISTANCE) {
        must_ok(key_probe_find(&probe, rig_key_slice(i), ENTRY_SEQUENCE_MAX));
        ck_assert(probe.found);
    }

    /* A lookup steps over three values and then seeks, so it reads four or five of each fifty. */
    ck_assert_uint_lt(fault_env_read_bytes(f.fault) - read_before, COUNT * sizeof value / 5);
    key_probe_deinit(&probe);
    fixture_close_and_deinit(&f);
}

/* Raises the `uint64_t` at `context` to the bytes that a compaction has read, by its log line. */
static void note_largest_compaction(void *context, enum varve_log_level level, const char *line)
{
    uint64_t *most_bytes = context;
    unsigned long long bytes = 0;
    if (sscanf(line, "compacted %*[^:]: %llu bytes read", &bytes) == 1)
        *most_bytes = max_u64(*most_bytes, bytes);
}

/* A compaction needs as much free space as it reads. */
TEST(tiny_table_that_spans_all_keys_causes_no_compaction_of_the_whole_store)
{
    enum { COUNT = 10 * KEYS }; /* a hundred tables */
    struct fixture f;
    uint64_t largest_compaction = 0;
    set_up(&f, 0);
    for (unsigned i = 0; i < COUNT; i++)
        put(&f, i, 0);
    rig_compact_fully(f.db);
    const uint64_t store_bytes = rig_stats(f.db).table_bytes;
    f.options.log = note_largest_compaction;
    f.options.log_context = &largest_compaction;
    /* Three runs of a level become one of the next. So 27 tiny runs reach level 3, where the writes
     * below add too few runs to have them merged. */
    for (unsigned restart = 0; restart < 27; restart++) {
        put(&f, 0, 0);
        put(&f, COUNT - 1, 0);
        fixture_close(&f);
        fixture_open(&f);
    }

    for (unsigned i = 0; i < COUNT / 2; i++) { /* twice what the tiers may hold */
        put(&f, (unsigned)prng_below(&f.prng, COUNT), 0);
        rig_run_jobs(f.db);
    }

    ck_assert_uint_gt(rig_stats(f.db).compactions_by_level[6][COMPACTION_SHARE].count, 0);
    ck_assert_uint_gt(largest_compaction, 0);
    ck_assert_uint_lt(largest_compaction, store_bytes / 2);
    fixture_close_and_deinit(&f);
}

/* Two thirds of each table are deleted, which is too little for a cheap rewrite. A few hot keys
 * keep the store busy, but cause no ordinary compaction of those tables. */
TEST_LOOP(busy_store_limits_its_garbage, 0, 2)
{
    struct fixture f;
    set_up(&f, _i);
    f.options.level0_trigger = 20;
    fixture_close(&f);
    fixture_open(&f);
    fill(&f);
    rig_compact_fully(f.db);
    const uint64_t all_bytes = rig_stats(f.db).table_bytes;
    for (unsigned i = 0; i < KEYS; i++)
        if (i % 3 != 0)
            must_ok(varve_delete(f.db, rig_key_slice(i), VARVE_SYNC_OFF, NULL));
    for (unsigned i = 0; i < 6000; i++) {
        put(&f, KEYS + i % 10, 0);
        fixture_pass_seconds(&f, i % 200 == 0);
    }
    ck_assert(!core_is_quiet(&f.db->core));
    ck_assert_uint_lt(rig_stats(f.db).table_bytes, all_bytes / 3 * 2);
    fixture_close_and_deinit(&f);
}

/* Busy caches keep 7 MiB on a disk of 16 MiB. On a large disk, their tables could reach twice that.
 */
TEST_LOOP(small_disk_is_cleaned_before_it_is_full, 0, 2)
{
    if (!budget_includes(_i))
        return;
    struct fixture f;
    struct workload caches[8];
    for (size_t i = 0; i < COUNT_OF(caches); i++)
        caches[i] = (struct workload){WORKLOAD_CACHE, .prefix = (char)('a' + i),
                                      .value_bytes = 4000, .capacity = 230};
    set_up(&f, _i);
    crash_env_set_capacity(f.crash, 16 << 20);
    reopen_with_large_memtables(&f);
    struct workload_client client = {.db = f.db, .prng = prng_make(1)};
    uint64_t most_bytes = 0;
    for (unsigned i = 0; client.bytes < 60 << 20; i++) {
        workload_step(&caches[i % COUNT_OF(caches)], &client); /* fails if a write is refused */
        if (i % 50 == 0)
            fixture_pass_seconds(&f, 1);
        most_bytes = max_u64(most_bytes, rig_stats(f.db).table_bytes);
        ck_assert_int_eq(rig_stats(f.db).state, VARVE_STATE_OK);
    }
    ck_assert_uint_lt(most_bytes, 12 << 20);
    fixture_close_and_deinit(&f);
}

/* A busy store may keep 40 % of garbage, but not on a disk where that is more than is free. */
TEST(crowded_disk_lowers_the_limit_on_garbage)
{
    struct fixture f;
    struct workload records = {WORKLOAD_UPDATES, .prefix = 'a', .value_bytes = 4000,
                               .capacity = 2500};
    struct workload hot = {WORKLOAD_UPDATES, .prefix = 'z', .value_bytes = 4000, .capacity = 2};
    set_up(&f, 0);
    struct workload_client client = {.db = f.db, .prng = prng_make(1)};
    workload_load(&records, &client);
    rig_compact_fully(f.db);
    const uint64_t all_bytes = rig_stats(f.db).table_bytes;
    crash_env_set_capacity(f.crash, all_bytes * 14 / 10);

    workload_purge(&records, &client, 33);
    for (unsigned i = 0; i < 1000; i++) {
        workload_step(&hot, &client);
        fixture_pass_seconds(&f, i % 25 == 0);
    }
    ck_assert(!core_is_quiet(&f.db->core));
    ck_assert_uint_lt(rig_stats(f.db).table_bytes, all_bytes * 95 / 100);
    fixture_close_and_deinit(&f);
}
