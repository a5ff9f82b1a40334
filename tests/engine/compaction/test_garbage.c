/*
 * A store that is idle or has few writes reclaims the space of deleted, overwritten and expired
 * entries, and of entries that only a released snapshot needed. It must not rewrite the same tables
 * again and again. Each test runs with both compaction styles. Time passes only when a test
 * advances the clock, usually with seconds_pass().
 */
#include <stdio.h>
#include <string.h>

#include "crash_env.h"
#include "fake_clock.h"
#include "fault_env.h"
#include "must.h"
#include "store_rig.h"
#include "suite.h"

#define KEYS 3000u
#define VALUE_BYTES 200u
#define START_S 1700000000u

struct world {
    struct crash_env *crash;
    struct env_ops *ops;
    struct varve_options options;
    struct varve_db *db;
    struct prng prng;
};

static void world_init(struct world *world, int style)
{
    *world = (struct world){.crash = crash_env_new(1), .prng = prng_make(1)};
    struct env *env = crash_env_env(world->crash);
    world->ops = fake_clock_install(env, 0);
    clock_us = 1000000;
    crash_env_set_wall_ms(world->crash, START_S * 1000ull);
    rig_options(&world->options);
    world->options.compaction = style == 0 ? VARVE_COMPACTION_TIERED : VARVE_COMPACTION_LEVELED;
    world->db = rig_open(env, &world->options);
}

static void world_deinit(struct world *world)
{
    ck_assert_int_eq(varve_close(world->db), VARVE_OK);
    crash_env_free(world->crash);
}

static struct varve_slice key_of(unsigned i)
{
    static char key[16];
    return varve_slice_of(key, (size_t)snprintf(key, sizeof key, "k%06u", i));
}

/* Puts a value that does not compress. If `expires_at_s` is 0, the key never expires. */
static void put(struct world *world, unsigned i, uint64_t expires_at_s)
{
    uint8_t value[VALUE_BYTES];
    struct varve_batch *batch = NULL;
    for (size_t b = 0; b < sizeof value; b++)
        value[b] = (uint8_t)prng_next(&world->prng);
    must_ok(varve_batch_new(&batch));
    const struct varve_attributes attributes = {.expires_at_ms = expires_at_s * 1000};
    must_ok(
        varve_batch_put_with(batch, key_of(i), varve_slice_of(value, sizeof value), &attributes));
    must_ok(varve_write(world->db, batch, VARVE_SYNC_OFF, NULL));
    varve_batch_free(batch);
}

static void fill(struct world *world)
{
    for (unsigned i = 0; i < KEYS; i++)
        put(world, i * 7919 % KEYS, 0);
}

static void delete_from(struct world *world, unsigned first)
{
    for (unsigned i = first; i < KEYS; i++)
        must_ok(varve_delete(world->db, key_of(i), VARVE_SYNC_OFF, NULL));
}

static void seconds_pass(struct world *world, unsigned seconds)
{
    for (; seconds > 0; seconds--) {
        clock_us += 1000000;
        crash_env_pass_ms(world->crash, 1000);
        db_idle(world->db);
        rig_run_jobs(world->db);
    }
}

static struct varve_stats stats_of(struct world *world)
{
    return rig_stats(world->db);
}

static uint64_t compactions_of(struct world *world)
{
    uint64_t count = 0;
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        for (size_t r = 0; r < COMPACTION_REASONS; r++)
            count += world->db->core.counters.compactions[l][r].count;
    return count;
}

/* Checks that the tables take at most 1.3 times the space of `keys` live entries, and that no
 * further compaction starts. */
static void expect_live(struct world *world, unsigned keys)
{
    uint64_t live = (uint64_t)keys * (VALUE_BYTES + 20), bytes = stats_of(world).table_bytes;
    ck_assert_msg(bytes <= live * 13 / 10 + 2000, "%llu bytes for %u keys",
                  (unsigned long long)bytes, keys);
    uint64_t compactions = compactions_of(world);
    seconds_pass(world, 120);
    ck_assert_uint_eq(compactions_of(world), compactions);
}

/* The tombstones are flushed to tables if `_i` / 2 is 0, and otherwise stay in the memtable. */
TEST_LOOP(deleted_keys_are_compacted, 0, 4)
{
    struct world world;
    world_init(&world, _i % 2);
    fill(&world);
    must_ok(varve_compact(world.db, true));
    delete_from(&world, 0);
    if (_i / 2 == 0)
        must_ok(varve_flush(world.db, true));
    seconds_pass(&world, 60);
    ck_assert_uint_eq(stats_of(&world).table_bytes, 0);
    world_deinit(&world);
}

TEST_LOOP(compaction_beside_few_writes, 0, 2)
{
    struct world world;
    world_init(&world, _i);
    fill(&world);
    must_ok(varve_compact(world.db, true));
    delete_from(&world, KEYS / 100);
    for (unsigned second = 0; second < 60; second++) {
        put(&world, second % 10, 0);
        seconds_pass(&world, 1);
    }
    expect_live(&world, KEYS / 100);
    world_deinit(&world);
}

static bool is_skipped_quickly(struct world *world)
{
    struct varve_iterator *it = NULL;
    const struct varve_iterator_options options = {.max_hidden = 200};
    must_ok(varve_iterator_new(world->db, &options, &it));
    enum varve_status status = varve_iterator_seek_first(it);
    ck_assert(status == VARVE_OK || status == VARVE_BUSY);
    varve_iterator_free(it);
    return status == VARVE_OK;
}

/*
 * In a busy store, deleted keys are compacted only after a scan has skipped many of them. The
 * tombstones are in tables if `_i` / 2 is 0, and otherwise in the memtable.
 */
TEST_LOOP(deleted_keys_skipped_by_scans_are_compacted, 0, 4)
{
    struct world world;
    struct varve_iterator *it = NULL;
    world_init(&world, _i % 2);
    fill(&world);
    must_ok(varve_compact(world.db, true));
    for (unsigned i = 0; i < KEYS / 2; i++)
        must_ok(varve_delete(world.db, key_of(i), VARVE_SYNC_OFF, NULL));
    if (_i / 2 == 0)
        must_ok(varve_flush(world.db, true));
    for (unsigned second = 0; second < 20; second++) {
        if (second == 10) {
            ck_assert(!is_skipped_quickly(&world));
            must_ok(varve_iterator_new(world.db, NULL, &it));
            must_ok(varve_iterator_seek_first(it));
            varve_iterator_free(it);
        }
        for (unsigned i = 0; i < 100; i++)
            put(&world, KEYS - 1 - i, 0);
        seconds_pass(&world, 1);
    }
    ck_assert(is_skipped_quickly(&world));

    /* Leftover garbage that does not justify another compaction must not keep housekeeping busy. */
    for (unsigned i = KEYS / 2; i < KEYS - 200; i++)
        must_ok(varve_delete(world.db, key_of(i), VARVE_SYNC_OFF, NULL));
    ck_assert(!is_skipped_quickly(&world));
    must_ok(varve_iterator_new(world.db, NULL, &it));
    must_ok(varve_iterator_seek_first(it));
    varve_iterator_free(it);
    seconds_pass(&world, 60);
    ck_assert(!housekeeping_run(&world.db->housekeeping));
    world_deinit(&world);
}

/* Values are overwritten with empty ones, so small new entries make much data obsolete. */
TEST_LOOP(small_values_overwrite_large_ones, 0, 2)
{
    struct world world;
    world_init(&world, _i);
    fill(&world);
    must_ok(varve_compact(world.db, true));
    for (unsigned i = 0; i < KEYS; i++)
        must_ok(varve_put(world.db, key_of(i), varve_slice_of(NULL, 0), VARVE_SYNC_OFF, NULL));
    must_ok(varve_flush(world.db, true));
    seconds_pass(&world, 60);
    ck_assert_uint_lt(stats_of(&world).table_bytes, KEYS * 40);
    world_deinit(&world);
}

/*
 * Entries that only released snapshots needed are compacted away. `_i` / 2 selects how: in an idle
 * store (0), under a light write load (1), or by a manual compaction (2).
 */
TEST_LOOP(entries_of_released_snapshots_are_compacted, 0, 6)
{
    struct world world;
    const struct varve_snapshot *snapshots[3];
    world_init(&world, _i % 2);
    fill(&world);
    for (size_t s = 0; s < 3; s++) {
        must_ok(varve_snapshot_acquire(world.db, &snapshots[s]));
        fill(&world);
        must_ok(varve_compact(world.db, true));
    }
    seconds_pass(&world, 60);
    uint64_t held = stats_of(&world).table_bytes;
    ck_assert_uint_gt(held, 4 * KEYS * VALUE_BYTES);
    uint64_t compactions = compactions_of(&world);
    seconds_pass(&world, 60);
    ck_assert_uint_eq(compactions_of(&world), compactions);

    varve_snapshot_release(world.db, snapshots[2]); /* snapshots[0] still pins the entries */
    seconds_pass(&world, 60);
    ck_assert_uint_eq(stats_of(&world).table_bytes, held);
    varve_snapshot_release(world.db, snapshots[0]);
    varve_snapshot_release(world.db, snapshots[1]);
    if (_i / 2 == 2)
        must_ok(varve_compact(world.db, true));
    for (unsigned second = 0; _i / 2 < 2 && second < 60; second++) {
        if (_i / 2 == 1)
            put(&world, second, 0);
        seconds_pass(&world, 1);
    }
    expect_live(&world, KEYS);
    world_deinit(&world);
}

/* Three of four keys live for a minute, the others forever, in the same tables. */
TEST_LOOP(expired_keys_are_compacted, 0, 4)
{
    struct world world;
    world_init(&world, _i % 2);
    for (unsigned i = 0; i < KEYS; i++)
        put(&world, i, i % 4 == 0 ? 0 : START_S + 60 + i % 10);
    must_ok(_i / 2 == 0 ? varve_compact(world.db, true) : varve_flush(world.db, true));
    seconds_pass(&world, 50);
    ck_assert_uint_gt(stats_of(&world).table_bytes, KEYS * VALUE_BYTES);
    seconds_pass(&world, 80);
    expect_live(&world, KEYS / 4);
    world_deinit(&world);
}

static void reopen_with_large_memtables(struct world *world)
{
    struct env *env = world->db->core.env;
    must_ok(varve_close(world->db));
    world->options.memtable_bytes = (size_t)64 << 20;
    world->options.memtable_entries = 1000000;
    world->db = rig_open(env, &world->options);
}

/* Only the scan can trigger the flush of these deletes: the memtable is not full and the store is
 * not idle. */
TEST_LOOP(scans_have_deletes_flushed, 0, 2)
{
    struct world world;
    struct varve_iterator *it = NULL;
    world_init(&world, _i);
    fill(&world);
    reopen_with_large_memtables(&world);
    delete_from(&world, 0);
    seconds_pass(&world, 1);
    ck_assert(!is_skipped_quickly(&world));
    must_ok(varve_iterator_new(world.db, NULL, &it));
    ck_assert_int_eq(varve_iterator_seek_first(it), VARVE_END);
    varve_iterator_free(it);
    seconds_pass(&world, 2);
    ck_assert_uint_eq(stats_of(&world).flushes, 1);
    ck_assert_uint_eq(stats_of(&world).table_bytes, 0);
    world_deinit(&world);
}

/* Simulates a queue: each key is deleted right after its put. The WAL must hold only a few seconds
 * of writes, and an idle store must keep no spare segments. */
TEST_LOOP(log_size_follows_the_load, 0, 2)
{
    struct world world;
    world_init(&world, _i);
    reopen_with_large_memtables(&world);
    ck_assert_uint_lt(stats_of(&world).wal_live_bytes + stats_of(&world).wal_spare_bytes, 32768);
    ck_assert_uint_lt(stats_of(&world).reserve_bytes, 1 << 18);
    for (unsigned i = 0; i < 150000; i++) {
        put(&world, i, 0);
        must_ok(varve_delete(world.db, key_of(i), VARVE_SYNC_OFF, NULL));
        if (i < 140000 && i % 5000 == 0) /* the last 10,000 rounds are one burst */
            seconds_pass(&world, 1);
        ck_assert_uint_lt(stats_of(&world).wal_live_bytes + stats_of(&world).wal_spare_bytes,
                          20 << 20);
    }
    for (unsigned second = 0; second < 60; second++) { /* few writes */
        put(&world, 0, 0);
        seconds_pass(&world, 1);
    }
    ck_assert_uint_lt(stats_of(&world).wal_live_bytes + stats_of(&world).wal_spare_bytes, 262144);
    seconds_pass(&world, 60);
    ck_assert_uint_lt(stats_of(&world).wal_live_bytes + stats_of(&world).wal_spare_bytes, 65536);
    world_deinit(&world);
}

/*
 * WAL space that was just preallocated must not be eligible for trimming. Otherwise a quiet store
 * would trim it and write the same zeros again and again.
 */
TEST(preallocation_is_not_trimmed)
{
    struct world world;
    world_init(&world, 0);
    reopen_with_large_memtables(&world);
    for (unsigned i = 0; i < 20000; i++) {
        put(&world, i, 0);
        must(!wal_can_trim(&world.db->wal));
    }
    world_deinit(&world);
}

/*
 * No background job runs here, so one memtable keeps waiting for its flush. Writes must not stall
 * while the active memtable has room, although the WAL grows long.
 */
TEST_LOOP(long_log_stalls_no_writes, 0, 2)
{
    struct world world;
    world_init(&world, _i);
    reopen_with_large_memtables(&world);
    for (unsigned i = 0; i < 100000; i++) {
        put(&world, i, 0);
        clock_us += 200;
    }
    ck_assert_uint_eq(atomic_load(&world.db->core.figures.waiting_memtables), 1);
    ck_assert_uint_eq(stats_of(&world).stalls, 0);
    world_deinit(&world);
}

/*
 * Most bytes are in a few large values. `_i` / 2 selects whether these values are deleted, are
 * overwritten, expire, or stay live. Nothing is rewritten while a snapshot can read them.
 */
TEST_LOOP(large_values_among_small_ones, 0, 8)
{
    enum { DELETED, OVERWRITTEN, EXPIRED, LIVE, STEP = 100 };
    static uint8_t large[200000];
    const int fate = _i / 2;
    const struct varve_snapshot *snapshot = NULL;
    struct varve_batch *batch = NULL;
    struct world world;
    world_init(&world, _i % 2);
    reopen_with_large_memtables(&world);
    fill(&world);
    must_ok(varve_batch_new(&batch));
    for (size_t b = 0; b < sizeof large; b++)
        large[b] = (uint8_t)prng_next(&world.prng);
    for (unsigned i = 0; i < KEYS; i += STEP)
        must_ok(varve_batch_put_with(
            batch, key_of(i), varve_slice_of(large, sizeof large),
            &(struct varve_attributes){.expires_at_ms =
                                           (START_S + (fate == EXPIRED ? 30 : 9000)) * 1000ull}));
    must_ok(varve_write(world.db, batch, VARVE_SYNC_OFF, NULL));
    varve_batch_free(batch);
    must_ok(varve_compact(world.db, true));
    must_ok(varve_snapshot_acquire(world.db, &snapshot));
    for (unsigned i = 0; i < KEYS; i += STEP) {
        if (fate == DELETED)
            must_ok(varve_delete(world.db, key_of(i), VARVE_SYNC_OFF, NULL));
        else if (fate == OVERWRITTEN)
            put(&world, i, 0);
    }
    const uint64_t compactions = compactions_of(&world);
    seconds_pass(&world, 60);
    ck_assert_uint_eq(compactions_of(&world), compactions);
    varve_snapshot_release(world.db, snapshot);
    seconds_pass(&world, 60);
    if (fate == LIVE)
        ck_assert_uint_eq(compactions_of(&world), compactions);
    else
        expect_live(&world, KEYS);
    const uint64_t lookups = stats_of(&world).cache_lookups;
    seconds_pass(&world, 120);
    ck_assert_uint_eq(stats_of(&world).cache_lookups, lookups);
    world_deinit(&world);
}

/* Turns half of the bytes in tables into garbage that only housekeeping's sampling of entries can
 * detect. */
static void overwrite_large_values(struct world *world)
{
    static uint8_t large[200000];
    fill(world);
    for (size_t b = 0; b < sizeof large; b++)
        large[b] = (uint8_t)prng_next(&world->prng);
    for (unsigned i = 0; i < KEYS; i += 100)
        must_ok(varve_put(world->db, key_of(i), varve_slice_of(large, sizeof large), VARVE_SYNC_OFF,
                          NULL));
    must_ok(varve_compact(world->db, true));
    seconds_pass(world, 60);
    for (unsigned i = 0; i < KEYS; i += 200)
        put(world, i, 0);
    must_ok(varve_flush(world->db, true));
}

/* A read fails after sampling has already found enough garbage. The aborted sample must not start a
 * compaction. */
TEST_LOOP(aborted_sample_starts_no_compaction, 0, 2)
{
    const struct fault_rule rule = {
        .operations = FAULT_READ, .pattern = "*.sst", .at = 90, .status = VARVE_NO_MEMORY};
    struct world world;
    world_init(&world, _i);
    world.options.table_bytes = (uint64_t)64 << 20;
    world.options.block_cache_bytes = 32
                                      << 10; /* so that each point of the sample reads the file */
    reopen_with_large_memtables(&world);
    must_ok(varve_close(world.db));
    struct fault_env *fault = fault_env_new(crash_env_env(world.crash));
    world.db = rig_open(fault_env_env(fault), &world.options);
    overwrite_large_values(&world);
    const uint64_t compactions = compactions_of(&world);
    fault_env_set_rule(fault, &rule);
    for (unsigned second = 0; fault_env_chosen(fault) == 0; second++) {
        ck_assert_uint_lt(second, 60);
        seconds_pass(&world, 1);
    }
    seconds_pass(&world, 3);
    ck_assert_uint_eq(compactions_of(&world), compactions);
    seconds_pass(&world, 60);
    ck_assert_uint_gt(compactions_of(&world), compactions);
    must_ok(varve_close(world.db));
    fault_env_free(fault);
    crash_env_free(world.crash);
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
    struct world world;
    world_init(&world, _i);
    world.options.table_bytes = (uint64_t)64 << 20;
    reopen_with_large_memtables(&world);
    overwrite_large_values(&world);
    const uint64_t bytes = stats_of(&world).table_bytes;
    world.ops->space = plenty_of_space;
    crash_env_set_capacity(world.crash, bytes * 3 / 2);
    unsigned attempts = 0;
    for (unsigned i = 0; i < 40; i++) {
        const uint64_t lookups = stats_of(&world).cache_lookups;
        seconds_pass(&world, 25);
        attempts += stats_of(&world).cache_lookups != lookups;
    }
    ck_assert_uint_gt(stats_of(&world).table_bytes, bytes * 9 / 10);
    ck_assert_uint_le(attempts, 12);
    crash_env_set_capacity(world.crash, 0);
    seconds_pass(&world, 2000);
    ck_assert_uint_lt(stats_of(&world).table_bytes, bytes * 7 / 10);
    world_deinit(&world);
}

static uint64_t runs_of(struct world *world)
{
    const struct varve_stats stats = stats_of(world);
    uint64_t runs = 0;
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        runs += stats.levels[l].runs;
    return runs;
}

static void seek_often(struct world *world, unsigned seeks)
{
    struct varve_iterator *it = NULL;
    must_ok(varve_iterator_new(world->db, NULL, &it));
    for (unsigned i = 0; i < seeks; i++)
        must_ok(varve_iterator_seek(it, key_of(0)));
    varve_iterator_free(it);
    seconds_pass(world, 2);
}

TEST_LOOP(many_seeks_merge_the_last_runs_of_an_idle_store, 0, 2)
{
    struct world world;
    world_init(&world, _i);
    fill(&world);
    must_ok(varve_compact(world.db, true));
    put(&world, KEYS / 2, 0);
    must_ok(varve_flush(world.db, true));
    seek_often(&world, 10000); /* it is not idle yet */
    seconds_pass(&world, 10);
    seek_often(&world, 1000);
    ck_assert_uint_ge(runs_of(&world), 2);
    seek_often(&world, 8000);
    ck_assert_uint_eq(runs_of(&world), 1);
    const uint64_t compactions = compactions_of(&world);
    seek_often(&world, 10000);
    ck_assert_uint_eq(compactions_of(&world), compactions);
    world_deinit(&world);
}
