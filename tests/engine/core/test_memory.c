/*
 * Tests the memory budget: its accounting, that each component releases all that it was charged,
 * and what is freed first when memory is short. The tests run background jobs themselves, so they
 * are deterministic.
 */
#include <malloc.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "crash_env.h"
#include "engine/core/memory_budget.h"
#include "engine/core/options.h"
#include "engine/write/batch.h"
#include "fake_clock.h"
#include "fault_env.h"
#include "must.h"
#include "os/env_posix.h"
#include "os/heap.h"
#include "sizes.h"
#include "store_rig.h"
#include "suite.h"
#include "tmpdir.h"

TEST(budget_accounting)
{
    struct memory_budget memory;
    _Atomic size_t queued = 0;
    memory_budget_init(&memory, 1000);
    memory_budget_attach(&memory, MEMORY_QUEUE, &queued);
    ck_assert_uint_eq(memory_budget_used(&memory), 0);
    for (int kind = 0; kind < MEMORY_KIND_COUNT; kind++) {
        memory_budget_charge(&memory, (enum memory_kind)kind, 10 << kind);
        ck_assert_uint_eq(memory_budget_used_by(&memory, (enum memory_kind)kind), 10 << kind);
        ck_assert_uint_eq(memory_budget_used(&memory), (10 << (kind + 1)) - 10);
    }
    atomic_store(&queued, 70);
    ck_assert_uint_eq(memory_budget_used_by(&memory, MEMORY_QUEUE), (10 << MEMORY_QUEUE) + 70);
    ck_assert_uint_eq(memory_budget_used(&memory), 700);
    /* The near-limit threshold is 900 (90 %). Of the 700 bytes used, the cache's 20 and the tables'
     * 40 are reclaimable, which leaves 640. */
    ck_assert(!memory_budget_is_near(&memory, 200));
    ck_assert(memory_budget_is_near(&memory, 201));
    ck_assert(!memory_budget_is_over(&memory, 300));
    ck_assert(memory_budget_is_over(&memory, 301));
    ck_assert_uint_eq(memory_budget_cache_room(&memory, 0), 900 - 640);
    ck_assert_uint_eq(memory_budget_cache_room(&memory, 100), 900 - 740);
    struct memory_meter *meter = memory_budget_meter(&memory, MEMORY_READS);
    memory_meter_charge(meter, 5000);
    ck_assert_uint_eq(memory_budget_used_by(&memory, MEMORY_READS), (10 << MEMORY_READS) + 5000);
    ck_assert_uint_eq(memory_budget_cache_room(&memory, 0), 0);
    memory_meter_charge(meter, -5000);
    memory_meter_charge(NULL, 1);
    atomic_store(&queued, 0);
    for (int kind = 0; kind < MEMORY_KIND_COUNT; kind++)
        memory_budget_charge(&memory, (enum memory_kind)kind, -(10 << kind));
    memory_budget_deinit(&memory);
}

/* Sets a 1 MiB cache, 256 KiB memtables with 32 KiB chunks, and a 4 MiB budget (90 % is 3.6
 * MiB). */
static void options_make(struct varve_options *options)
{
    rig_options(options);
    options->memtable_bytes = KIB(256);
    options->memtable_entries = 1000000;
    options->max_memtables = 8;
    options->memory_budget_bytes = MIB(4);
}

#define VALUE_BYTES 1000u

static enum varve_status put(struct varve_db *db, uint64_t number)
{
    uint8_t value[VALUE_BYTES];
    struct prng prng = prng_make(number);
    prng_bytes(&prng, value, sizeof value);
    uint64_t key = __builtin_bswap64(number);
    return varve_put(db, varve_slice_of(&key, sizeof key), varve_slice_of(value, sizeof value),
                     VARVE_SYNC_OFF, NULL);
}

static void put_many(struct varve_db *db, uint64_t from, uint64_t count)
{
    for (uint64_t i = from; i < from + count; i++)
        ck_assert_int_eq(put(db, i), VARVE_OK);
}

static void get(struct varve_db *db, uint64_t number)
{
    struct varve_value value = {0};
    uint64_t key = __builtin_bswap64(number);
    ck_assert_int_eq(varve_get(db, varve_slice_of(&key, sizeof key), NULL, &value), VARVE_OK);
    ck_assert_uint_eq(value.data.size, VALUE_BYTES);
    varve_value_release(&value);
}

static size_t kinds_sum(const struct varve_stats *stats)
{
    return stats->memory_memtable_bytes + stats->memory_cache_bytes + stats->memory_table_bytes +
           stats->memory_read_bytes + stats->memory_writer_bytes + stats->memory_queue_bytes;
}

/* Each counter grows and shrinks with the memory that it counts. Closing a store asserts that
 * all are 0. */
TEST(counters_of_each_kind)
{
    struct crash_env *crash = crash_env_new(1);
    struct varve_options options;
    options_make(&options);
    struct varve_db *db = rig_open(crash_env_env(crash), &options);
    struct varve_stats empty = rig_stats(db);
    ck_assert_uint_eq(empty.memory_budget_bytes, MIB(4));
    ck_assert_uint_eq(empty.memory_used_bytes, kinds_sum(&empty));
    ck_assert_uint_eq(empty.memory_writer_bytes + empty.memory_table_bytes, 0);

    put_many(db, 0, 200);
    struct varve_stats filled = rig_stats(db);
    ck_assert_uint_ge(filled.memory_memtable_bytes, 200 * VALUE_BYTES);
    ck_assert_uint_ge(filled.memory_memtable_bytes, filled.memtable_bytes);
    ck_assert_uint_eq(filled.memory_queue_bytes, 0);
    rig_flush(db);

    struct varve_iterator *it = NULL;
    struct varve_iterator_options unkept = {.fill_cache = false};
    ck_assert_int_eq(varve_iterator_new(db, &unkept, &it), VARVE_OK);
    ck_assert_int_eq(varve_iterator_seek_first(it), VARVE_OK);
    struct varve_stats reading = rig_stats(db);
    ck_assert_uint_ge(reading.memory_read_bytes, VALUE_BYTES);
    ck_assert_uint_ge(reading.memory_table_bytes, 200 * 10 / 8); /* at least the filter */
    ck_assert_uint_eq(reading.memory_cache_bytes, empty.memory_cache_bytes);
    ck_assert_int_eq(varve_iterator_next(it), VARVE_OK);
    varve_iterator_free(it);
    ck_assert_uint_eq(rig_stats(db).memory_read_bytes, 0);

    get(db, 7);
    struct varve_stats cached = rig_stats(db);
    ck_assert_uint_ge(cached.memory_cache_bytes, empty.memory_cache_bytes + VALUE_BYTES);
    ck_assert_uint_eq(cached.memory_read_bytes, 0);
    ck_assert_uint_eq(cached.memory_used_bytes, kinds_sum(&cached));
    ck_assert_uint_eq(cached.memory_writer_bytes, 0);
    ck_assert_int_eq(varve_close(db), VARVE_OK);
    crash_env_free(crash);
}

/* A pinned block outlives its table, and stays charged to the cache until it is released. */
TEST(pinned_blocks_of_dropped_tables)
{
    struct crash_env *crash = crash_env_new(1);
    struct varve_options options;
    options_make(&options);
    struct varve_db *db = rig_open(crash_env_env(crash), &options);
    put_many(db, 0, 200);
    rig_flush(db);
    struct varve_value value = {0};
    uint64_t key = __builtin_bswap64(5);
    ck_assert_int_eq(varve_get(db, varve_slice_of(&key, sizeof key), NULL, &value), VARVE_OK);
    ck_assert_uint_eq(rig_stats(db).memory_read_bytes, 0);
    put_many(db, 0, 200);
    rig_compact_fully(db); /* replaces the table */
    ck_assert_uint_ge(rig_stats(db).memory_cache_bytes, VALUE_BYTES);
    ck_assert_uint_eq(rig_stats(db).memory_read_bytes, 0);
    ck_assert_uint_eq(value.data.size, VALUE_BYTES);
    varve_value_release(&value);
    ck_assert_int_eq(varve_close(db), VARVE_OK);
    crash_env_free(crash);
}

/* varve_value_pinned_bytes returns how much memory a value keeps in use: all memtables, or its
 * block. */
TEST(pinned_bytes_of_a_value)
{
    struct crash_env *crash = crash_env_new(1);
    struct varve_options options;
    options_make(&options);
    struct varve_db *db = rig_open(crash_env_env(crash), &options);
    struct varve_value value = {0};
    uint64_t key = __builtin_bswap64(5);
    ck_assert_uint_eq(varve_value_pinned_bytes(&value), 0);
    put_many(db, 0, 400); /* more than fits into one memtable */
    ck_assert_int_eq(varve_get(db, varve_slice_of(&key, sizeof key), NULL, &value), VARVE_OK);
    ck_assert_uint_eq(rig_stats(db).memtables, 2);
    ck_assert_uint_eq(varve_value_pinned_bytes(&value), rig_stats(db).memtable_bytes);
    varve_value_release(&value);
    rig_flush(db);
    ck_assert_int_eq(varve_get(db, varve_slice_of(&key, sizeof key), NULL, &value), VARVE_OK);
    ck_assert_uint_ge(varve_value_pinned_bytes(&value), VALUE_BYTES);
    ck_assert_uint_lt(varve_value_pinned_bytes(&value), 3 * VALUE_BYTES);
    varve_value_release(&value);
    ck_assert_int_eq(varve_close(db), VARVE_OK);
    crash_env_free(crash);
}

static struct varve_iterator *pin(struct varve_db *db)
{
    struct varve_iterator *it = NULL;
    ck_assert_int_eq(varve_iterator_new(db, NULL, &it), VARVE_OK);
    return it;
}

/* Idle iterators pin memtables. Once 90 % of the budget is used, the active memtable is flushed
 * early; above 100 %, new iterators are refused. The store keeps working no matter how much memory
 * the iterators pin, and returns to normal when they move or pause. */
TEST(pinned_memtables)
{
    enum { PINS = 24 };
    struct crash_env *crash = crash_env_new(1);
    struct varve_options options;
    options_make(&options);
    struct varve_db *db = rig_open(crash_env_env(crash), &options);
    struct varve_iterator *pins[PINS];
    uint64_t number = 0;
    size_t near = options.memory_budget_bytes / 10 * 9;
    bool was_near = false;
    size_t refused = 0;

    for (size_t i = 0; i < PINS; i++) {
        uint64_t early = rig_stats(db).early_flushes;
        while (rig_stats(db).memtable_bytes < KIB(200)) {
            put_many(db, number++, 1);
            if (rig_stats(db).early_flushes > early)
                break;
        }
        struct varve_stats stats = rig_stats(db);
        if (!was_near && stats.memory_used_bytes < near - KIB(64))
            ck_assert_uint_eq(stats.early_flushes, 0);
        was_near = was_near || stats.memory_used_bytes >= near;
        bool is_over = rig_stats(db).memory_used_bytes > options.memory_budget_bytes;
        pins[i] = NULL;
        ck_assert_int_eq(varve_iterator_new(db, NULL, &pins[i]), is_over ? VARVE_BUSY : VARVE_OK);
        if (!is_over)
            ck_assert_int_eq(varve_iterator_seek_first(pins[i]), VARVE_OK);
        refused += is_over;
        rig_flush(db);
        rig_run_jobs(db);
    }
    ck_assert_uint_gt(refused, 0);
    ck_assert_uint_lt(refused, PINS / 2);
    ck_assert(was_near);
    struct varve_stats held = rig_stats(db);
    ck_assert_uint_ge(held.early_flushes, 3);
    ck_assert_uint_gt(held.memory_memtable_bytes, near / 2);
    ck_assert_uint_lt(held.cache_bytes_max, options.block_cache_bytes);
    ck_assert_uint_eq(held.cache_bytes_max, options.block_cache_bytes / 4);

    /* Over the memory budget, a write waits only for a pending flush. None is pending here. */
    for (size_t i = 0; i < 2000; i++)
        put_many(db, number++, 1);
    for (uint64_t i = 0; i < number; i += 7)
        get(db, i);
    held = rig_stats(db);
    ck_assert_uint_lt(held.flushes, 2000 / 25); /* does not create many tiny tables */
    for (size_t i = 0; i < PINS - refused; i++) {
        if (i % 2 == 0)
            varve_iterator_pause(pins[i]);
        else
            ck_assert_int_eq(varve_iterator_next(pins[i]), VARVE_OK);
    }
    rig_run_jobs(db);
    struct varve_stats after = rig_stats(db);
    ck_assert_uint_lt(after.memory_used_bytes, near);
    ck_assert_uint_gt(after.cache_bytes_max, options.block_cache_bytes / 4);
    put_many(db, number, 400);
    ck_assert_uint_eq(rig_stats(db).early_flushes, after.early_flushes);
    for (size_t i = 0; i < PINS - refused; i++)
        varve_iterator_free(pins[i]);
    ck_assert_int_eq(varve_close(db), VARVE_OK);
    crash_env_free(crash);
}

/* If flushes are slow, writes stall above the memory limit, but not below it. */
TEST(writes_wait_for_flushes)
{
    struct crash_env *crash = crash_env_new(1);
    struct varve_options options;
    options_make(&options);
    options.memtable_bytes = MIB(1);
    options.max_memtables = 64;
    options.block_cache_bytes = MIB(1);
    struct varve_db *db = rig_open(crash_env_env(crash), &options);
    uint64_t number = 0;
    while (rig_stats(db).memory_stalls == 0 && number < 20000)
        put_many(db, number++, 1);
    struct varve_stats stats = rig_stats(db);
    ck_assert_uint_eq(stats.memory_stalls, 1);
    ck_assert_uint_eq(stats.stalls, 1);
    ck_assert_uint_gt(stats.memory_used_bytes, options.memory_budget_bytes / 2);
    ck_assert_uint_le(stats.memory_used_bytes, options.memory_budget_bytes);
    ck_assert_uint_ge(number * VALUE_BYTES, options.memory_budget_bytes / 2);
    for (uint64_t i = 0; i < 20000; i++) {
        put_many(db, number++, 1);
        if (i % 100 == 0)
            ck_assert_uint_le(rig_stats(db).memory_used_bytes, options.memory_budget_bytes);
    }
    ck_assert_int_eq(varve_close(db), VARVE_OK);
    crash_env_free(crash);
}

/* When memory is short, the store shrinks a full cache instead of flushing a memtable early. */
TEST(cache_shrinks_first)
{
    struct crash_env *crash = crash_env_new(1);
    struct varve_options options;
    options_make(&options);
    options.block_cache_bytes = MIB(3);
    struct varve_db *db = rig_open(crash_env_env(crash), &options);
    put_many(db, 0, 4000);
    rig_flush(db);
    rig_run_jobs(db);
    for (uint64_t i = 0; i < 4000; i++)
        get(db, i);
    struct varve_stats full = rig_stats(db);
    ck_assert_uint_gt(full.memory_cache_bytes, MIB(2));
    struct varve_iterator *pins[4];
    uint64_t number = 4000;
    for (size_t i = 0; i < 4; i++) {
        put_many(db, number, 200);
        number += 200;
        pins[i] = pin(db);
        rig_flush(db);
    }
    put_many(db, number, 100);
    struct varve_stats tight = rig_stats(db);
    ck_assert_uint_lt(tight.memory_cache_bytes, full.memory_cache_bytes - KIB(200));
    ck_assert_uint_lt(tight.cache_bytes_max, full.cache_bytes_max);
    ck_assert_uint_le(tight.memory_used_bytes, options.memory_budget_bytes);
    ck_assert_uint_eq(tight.early_flushes, full.early_flushes);
    for (size_t i = 0; i < 4; i++)
        varve_iterator_free(pins[i]);
    ck_assert_int_eq(varve_close(db), VARVE_OK);
    crash_env_free(crash);
}

#define LONG_KEY_BYTES 400u
#define LONG_KEYS_ALIKE 16u

/* Makes keys that differ from their neighbours only in the last byte, so the index can hardly
 * shorten them. */
static struct varve_slice long_key(uint64_t number, uint8_t key[LONG_KEY_BYTES])
{
    const uint64_t alike = __builtin_bswap64(number / LONG_KEYS_ALIKE);
    struct prng prng = prng_make(alike);
    memcpy(key, &alike, sizeof alike);
    prng_bytes(&prng, key + sizeof alike, LONG_KEY_BYTES - sizeof alike);
    key[LONG_KEY_BYTES - 1] = (uint8_t)(number % LONG_KEYS_ALIKE);
    return varve_slice_of(key, LONG_KEY_BYTES);
}

static void put_long(struct varve_db *db, uint64_t number)
{
    uint8_t key[LONG_KEY_BYTES];
    ck_assert_int_eq(varve_put(db, long_key(number, key), varve_slice_of(&number, sizeof number),
                               VARVE_SYNC_OFF, NULL),
                     VARVE_OK);
}

static void get_long(struct varve_db *db, uint64_t number)
{
    uint8_t key[LONG_KEY_BYTES];
    struct varve_value value = {0};
    ck_assert_int_eq(varve_get(db, long_key(number, key), NULL, &value), VARVE_OK);
    ck_assert_uint_eq(value.data.size, sizeof number);
    ck_assert_int_eq(memcmp(value.data.data, &number, sizeof number), 0);
    varve_value_release(&value);
}

#define LONG_KEYS 14000u
#define LARGE_BYTES 150000u

static void put_all_long(struct varve_db *db)
{
    for (uint64_t i = 0; i < LONG_KEYS; i++)
        put_long(db, i);
    rig_flush(db);
    rig_run_jobs(db);
}

static void get_all_long(struct varve_db *db)
{
    for (uint64_t i = 0; i < LONG_KEYS; i++)
        get_long(db, i);
}

/* The indexes and filters of all tables need more memory than the cache has. If the budget has
 * memory for them, no get has to open a table. Otherwise the tables still stay open, but load their
 * indexes and filters one partition at a time. */
TEST(indexes_larger_than_the_cache)
{
    struct crash_env *crash = crash_env_new(1);
    struct fault_env *calls = fault_env_new(crash_env_env(crash));
    struct varve_options options;
    options_make(&options);
    options.block_restart_interval = 1;
    options.memory_budget_bytes = 0;
    struct varve_db *db = rig_open(fault_env_env(calls), &options);
    put_all_long(db);
    get_all_long(db);
    const struct varve_stats roomy = rig_stats(db);
    ck_assert_uint_gt(roomy.memory_table_bytes, options.block_cache_bytes / 2 * 3);
    ck_assert_uint_le(roomy.cache_bytes, roomy.cache_bytes_max);
    ck_assert_uint_eq(roomy.tables_open, roomy.tables);
    uint64_t opens = fault_env_calls(calls, FAULT_OPEN);
    const uint64_t reads = fault_env_calls(calls, FAULT_READ);
    get_all_long(db);
    ck_assert_uint_eq(fault_env_calls(calls, FAULT_OPEN), opens);
    ck_assert_uint_le(fault_env_calls(calls, FAULT_READ), reads + LONG_KEYS);
    ck_assert_int_eq(varve_close(db), VARVE_OK);

    options.memory_budget_bytes = MIB(4); /* leaves tables no memory beyond the cache */
    db = rig_open(fault_env_env(calls), &options);
    /* The stride of 101 visits each table often, so evicted tables are reopened. */
    for (uint64_t i = 0; i < LONG_KEYS; i++)
        get_long(db, i * 101 % LONG_KEYS);
    opens = fault_env_calls(calls, FAULT_OPEN);
    get_all_long(db);
    ck_assert_uint_eq(fault_env_calls(calls, FAULT_OPEN), opens);
    const struct varve_stats tight = rig_stats(db);
    ck_assert_uint_eq(tight.tables_open, tight.tables);
    ck_assert_uint_le(tight.cache_bytes, options.block_cache_bytes);
    ck_assert_uint_gt(tight.tables, 16);
    ck_assert_int_eq(varve_close(db), VARVE_OK);
    fault_env_free(calls);
    crash_env_free(crash);
}

/* If other components use up the memory budget, the store makes room for writes by closing tables,
 * not by flushing early. */
TEST(tables_are_closed_when_memory_is_short)
{
    struct crash_env *crash = crash_env_new(1);
    struct varve_options options;
    options_make(&options);
    options.block_restart_interval = 1;
    options.memory_budget_bytes = MIB(8);
    struct varve_db *db = rig_open(crash_env_env(crash), &options);
    put_all_long(db);
    ck_assert_int_eq(varve_close(db), VARVE_OK);
    db = rig_open(crash_env_env(crash), &options); /* a reopened store has no spare chunks */
    get_all_long(db);
    const struct varve_stats roomy = rig_stats(db);
    ck_assert_uint_gt(roomy.memory_table_bytes, options.block_cache_bytes / 2 * 3);
    const int64_t others = (int64_t)(MIB(8) / 10 * 9 - roomy.memory_used_bytes);
    memory_budget_charge(&db->core.memory, MEMORY_READS, others);
    const uint64_t memtable_bytes = rig_stats(db).memory_memtable_bytes;
    uint8_t *value = must_calloc(1, LARGE_BYTES); /* more than evicting blocks could free */
    for (size_t i = 0; i < 2; i++)
        ck_assert_int_eq(varve_put(db, varve_slice_of(&i, sizeof i),
                                   varve_slice_of(value, LARGE_BYTES), VARVE_SYNC_OFF, NULL),
                         VARVE_OK);
    free(value);
    const struct varve_stats tight = rig_stats(db);
    ck_assert_uint_gt(tight.memory_memtable_bytes, memtable_bytes + LARGE_BYTES);
    ck_assert_uint_lt(tight.tables_open, roomy.tables_open);
    ck_assert_uint_gt(tight.tables_open, 16);
    ck_assert_uint_le(tight.memory_used_bytes, MIB(8) / 10 * 9);
    ck_assert_uint_eq(tight.early_flushes, roomy.early_flushes);
    ck_assert_uint_eq(tight.memory_stalls, roomy.memory_stalls);
    memory_budget_charge(&db->core.memory, MEMORY_READS, -others);
    ck_assert_int_eq(varve_close(db), VARVE_OK);
    crash_env_free(crash);
}

static size_t together_bytes(const struct varve_options *options)
{
    struct memory_budget unused = {0};
    memory_budget_init(&unused, limits_memory_bytes(options));
    const size_t bytes = limits_cache_bytes(options, &unused);
    memory_budget_deinit(&unused);
    return bytes;
}

/* Cached blocks and open tables together may exceed block_cache_bytes by 64 MiB, if the memory
 * budget has room for that. */
TEST(limit_of_blocks_and_tables)
{
    struct varve_options options;
    varve_options_init(&options);
    ck_assert_uint_eq(together_bytes(&options), MIB(256 + 64));
    options.memory_budget_bytes = MIB(1024);
    ck_assert_uint_eq(together_bytes(&options), MIB(256 + 64));
    /* 90 % is 720 MiB. Memtables take 256 and the write queue 200, which leaves 264. */
    options.memory_budget_bytes = MIB(800);
    ck_assert_uint_eq(together_bytes(&options), MIB(264));
    options.memory_budget_bytes = MIB(700);
    ck_assert_uint_eq(together_bytes(&options), MIB(256));
}

TEST(too_small_budgets_are_rejected)
{
    struct varve_options options;
    struct varve_error error = {0};
    varve_options_init(&options);
    ck_assert_uint_eq(options.memory_budget_bytes, 0);
    size_t least = options.block_cache_bytes + 2 * options.memtable_bytes;
    options.memory_budget_bytes = least;
    ck_assert_int_eq(varve_options_check(&options, &error), VARVE_OK);
    options.memory_budget_bytes = least - 1;
    ck_assert_int_eq(varve_options_check(&options, &error), VARVE_INVALID);
    ck_assert_ptr_nonnull(strstr(error.text, "memory_budget_bytes"));
    ck_assert_ptr_nonnull(strstr(error.text, "block_cache_bytes"));
    options.memory_budget_bytes = 1;
    ck_assert_int_eq(varve_options_check(&options, &error), VARVE_INVALID);
}

/* The default budget is the sum of what all parts may use, so nothing is flushed early. */
TEST(default_budget)
{
    struct crash_env *crash = crash_env_new(1);
    struct varve_options options;
    options_make(&options);
    options.memory_budget_bytes = 0;
    struct varve_db *db = rig_open(crash_env_env(crash), &options);
    ck_assert_uint_eq(rig_stats(db).memory_budget_bytes, 8 * KIB(256) + options.block_cache_bytes +
                                                             MIB(64) + options.write_queue_bytes);
    ck_assert_int_eq(varve_close(db), VARVE_OK);
    crash_env_free(crash);
}

/*
 * A busy store keeps the chunks of several memtables for reuse. An idle store keeps only enough for
 * one memtable.
 */
TEST(spare_chunks_are_freed_when_idle)
{
    const uint64_t idle_us = 5000000;
    struct crash_env *crash = crash_env_new(1);
    struct env *env = crash_env_env(crash);
    fake_clock_install(env, 0);
    clock_us = 1000000;
    struct varve_options options;
    options_make(&options);
    struct varve_db *db = rig_open(env, &options);
    put_many(db, 0, 3 * KIB(256) / VALUE_BYTES);
    ck_assert_uint_gt(rig_stats(db).memory_memtable_bytes, 3 * KIB(256));
    rig_flush(db);
    rig_run_jobs(db);
    clock_us += idle_us - 1;
    db_idle(db);
    ck_assert_uint_gt(rig_stats(db).memory_memtable_bytes, 3 * KIB(256));
    clock_us += 1;
    db_idle(db);
    ck_assert_uint_le(rig_stats(db).memory_memtable_bytes, KIB(256) + 2 * KIB(32));
    ck_assert_uint_ge(rig_stats(db).memory_memtable_bytes, KIB(256));
    ck_assert_int_eq(varve_close(db), VARVE_OK);
    crash_env_free(crash);
}

/* Sanitizers keep freed memory, and add their own. */
static size_t resident_bytes(void)
{
    unsigned long pages = 0;
#if !defined(__SANITIZE_ADDRESS__) && !defined(__SANITIZE_THREAD__)
    FILE *file = fopen("/proc/self/statm", "r");
    must(file != NULL && fscanf(file, "%*u %lu", &pages) == 1 && fclose(file) == 0);
#endif
    return pages * (size_t)sysconf(_SC_PAGESIZE);
}

/* The values compress to nothing, so the files are small. Each is read three times in a row, so
 * that its block is reached through a hint. */
TEST(ten_times_the_cache_is_read_within_the_budget_and_returned)
{
    static const uint8_t value[VALUE_BYTES];
    const size_t cache_bytes = MIB(8), keys = 10 * cache_bytes / VALUE_BYTES;
    struct tmpdir dir;
    struct varve_options options;
    struct varve_db *db = NULL;
    varve_options_init(&options);
    options.compression = VARVE_COMPRESSION_LZ4;
    options.memtable_bytes = MIB(2);
    options.block_cache_bytes = cache_bytes;
    options.memory_budget_bytes = MIB(16);
    tmpdir_make(&dir);
    const size_t before = resident_bytes();
    must_ok(db_open(tmpdir_path(&dir, "store"), &options, env_posix(), true, &db, NULL));
    for (uint64_t i = 0; i < keys; i++) {
        const uint64_t key = __builtin_bswap64(i);
        must_ok(varve_put(db, varve_slice_of(&key, sizeof key), varve_slice_of(value, sizeof value),
                          VARVE_SYNC_OFF, NULL));
    }
    for (uint64_t i = 0; i < 3 * keys / 2; i++) {
        get(db, i / 3 * 7919 % keys);
        if (i % 1000 != 0)
            continue;
        const struct varve_stats stats = rig_stats(db);
        ck_assert_uint_le(stats.memory_used_bytes, options.memory_budget_bytes);
        ck_assert_uint_le(stats.memory_cache_bytes, cache_bytes + cache_bytes / 64);
    }
    ck_assert_uint_gt(rig_stats(db).memory_cache_bytes, cache_bytes / 2);
    ck_assert_uint_le(resident_bytes(), before + options.memory_budget_bytes + MIB(8));
    void *behind = must_calloc(1, KIB(100)); /* keeps the heap from shrinking by itself */
    must_ok(varve_close(db));
    ck_assert_uint_le(resident_bytes(), before + cache_bytes / 2);
    free(behind);
    tmpdir_remove(&dir);
}

/* Paused iterators */

#define PAUSED_VALUE_BYTES MIB(1)

/* Opens a store with a budget of 16 MiB. Its only key has a large value, in the memtable. */
static struct varve_db *open_with_large_value(struct crash_env *crash, struct varve_slice value)
{
    struct varve_options options;
    rig_options(&options);
    options.memtable_bytes = MIB(4);
    options.memory_budget_bytes = MIB(16);
    struct varve_db *db = rig_open(crash_env_env(crash), &options);
    must_ok(varve_put(db, varve_slice_str("large"), value, VARVE_SYNC_OFF, NULL));
    return db;
}

/* Returns PAUSED_VALUE_BYTES random bytes, in static storage. */
static struct varve_slice make_large_value(void)
{
    static uint8_t bytes[PAUSED_VALUE_BYTES];
    struct prng prng = prng_make(1);
    prng_bytes(&prng, bytes, sizeof bytes);
    return varve_slice_of(bytes, sizeof bytes);
}

/* Each iterator reads its own copy of the value's block. All copies would take twice the budget. */
TEST(paused_iterators_keep_at_most_an_eighth_of_the_budget)
{
    const struct varve_slice value = make_large_value();
    struct crash_env *crash = crash_env_new(1);
    struct varve_db *db = open_with_large_value(crash, value);
    rig_flush(db);

    struct varve_iterator *iterators[32];
    for (size_t i = 0; i < ARRAY_COUNT(iterators); i++) {
        must_ok(varve_iterator_new(db, NULL, &iterators[i]));
        must_ok(varve_iterator_seek_first(iterators[i]));
        varve_iterator_pause(iterators[i]);
    }

    ck_assert_uint_le(rig_stats(db).memory_read_bytes, MIB(16) / 8);
    for (size_t i = 0; i < ARRAY_COUNT(iterators); i++) {
        must_ok(varve_iterator_resume(iterators[i]));
        ck_assert_int_eq(varve_slice_compare(varve_iterator_value(iterators[i]), value), 0);
        varve_iterator_free(iterators[i]);
    }
    must_ok(varve_close(db));
    crash_env_free(crash);
}

/* A backward move copies what it shows, and no budget counts those copies. If `_i` is 1, each
 * iterator has also read the value before its pause. */
TEST_LOOP(paused_backward_scans_of_keys_keep_no_copy_of_a_large_value, 0, 2)
{
    const bool reads_value = _i == 1;
    const struct varve_iterator_options options = {.keys_only = true};
    const struct varve_slice value = make_large_value();
    struct crash_env *crash = crash_env_new(1);
    struct varve_db *db = open_with_large_value(crash, value);
    const size_t before = resident_bytes();

    struct varve_iterator *iterators[64];
    struct varve_slice read = {0};
    for (size_t i = 0; i < ARRAY_COUNT(iterators); i++) {
        must_ok(varve_iterator_new(db, &options, &iterators[i]));
        must_ok(varve_iterator_seek_last(iterators[i]));
        if (reads_value)
            must_ok(varve_iterator_read_value(iterators[i], &read));
        varve_iterator_pause(iterators[i]);
    }

    /* The copies would take 64 MiB. A quarter of that leaves room for what malloc keeps. */
    ck_assert_uint_le(resident_bytes(), before + MIB(16));
    rig_flush(db); /* the value moves into a block of its own */
    for (size_t i = 0; i < ARRAY_COUNT(iterators); i++) {
        must_ok(varve_iterator_resume(iterators[i]));
        ck_assert_uint_eq(varve_iterator_value_bytes(iterators[i]), PAUSED_VALUE_BYTES);
        must_ok(varve_iterator_read_value(iterators[i], &read));
        ck_assert_int_eq(varve_slice_compare(read, value), 0);
        varve_iterator_free(iterators[i]);
    }
    must_ok(varve_close(db));
    crash_env_free(crash);
}

/* An iterator reads one table of each run at the same time, but shows only one value. */
TEST(iterator_releases_a_large_value_when_it_moves_on)
{
    const struct varve_slice value = make_large_value();
    struct crash_env *crash = crash_env_new(1);
    struct varve_db *db = open_with_large_value(crash, value);
    rig_flush(db);

    /* Each table gets a key at either end, so the iterator needs them all until its last keys. */
    const char *const tables[][2] = {{"a1", "z1"}, {"b1", "z2"}, {"c1", "z3"}};
    for (size_t t = 0; t < ARRAY_COUNT(tables); t++) {
        for (size_t k = 0; k < ARRAY_COUNT(tables[t]); k++)
            must_ok(varve_put(db, varve_slice_str(tables[t][k]), value, VARVE_SYNC_OFF, NULL));
        rig_flush(db);
    }

    struct varve_iterator *iterator = NULL;
    must_ok(varve_iterator_new(db, NULL, &iterator));
    enum varve_status status = varve_iterator_seek_first(iterator);
    for (; status == VARVE_OK; status = varve_iterator_next(iterator)) {
        ck_assert_int_eq(varve_slice_compare(varve_iterator_value(iterator), value), 0);
        ck_assert_uint_lt(rig_stats(db).memory_read_bytes, 2 * value.size);
    }
    ck_assert_int_eq(status, VARVE_END);
    varve_iterator_free(iterator);
    must_ok(varve_close(db));
    crash_env_free(crash);
}

static bool is_resident(uint8_t *address)
{
    const size_t page = (size_t)sysconf(_SC_PAGESIZE);
    unsigned char state = 0;
    const bool is_mapped = mincore(address - (uintptr_t)address % page, page, &state) == 0;
    return is_mapped && (state & 1) != 0;
}

/* glibc changes to such settings by itself, once a program has freed a large block. */
TEST(large_batch_returns_its_pages_although_the_heap_keeps_freed_memory)
{
#ifdef __GLIBC__
    (void)mallopt(M_MMAP_THRESHOLD, 4 * HEAP_LARGE_BYTES);
    (void)mallopt(M_TRIM_THRESHOLD, 8 * HEAP_LARGE_BYTES);
    (void)mallopt(M_PERTURB, 0); /* otherwise free() writes to every page */
#endif
    static uint8_t value[HEAP_LARGE_BYTES];
    struct varve_batch *batch = NULL;
    must_ok(varve_batch_new(&batch));
    must_ok(varve_batch_put(batch, varve_slice_str("k"), varve_slice_of(value, sizeof value)));
    uint8_t *middle = batch->bytes.data + batch->bytes.size / 2;
    ck_assert(is_resident(middle));

    varve_batch_free(batch);
    ck_assert(!is_resident(middle));
}
