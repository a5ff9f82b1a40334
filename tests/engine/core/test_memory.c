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

#include "engine/core/memory_budget.h"
#include "engine/core/options.h"
#include "engine/write/batch.h"
#include "fixture.h"
#include "kernel.h"
#include "must.h"
#include "os/env_posix.h"
#include "os/memory/heap.h"
#include "sizes.h"
#include "suite.h"
#include "tmpdir.h"

/*
 * The account by itself.
 */

TEST(budget_counts_each_kind_separately_and_adds_them_up)
{
    struct memory_budget budget;
    memory_budget_init(&budget, /* limit_bytes */ 1000);
    ck_assert_uint_eq(memory_budget_used(&budget), 0);

    size_t total = 0;
    for (enum memory_kind kind = 0; kind < MEMORY_KIND_COUNT; kind++) {
        const size_t bytes = (size_t)10 << kind; /* different for each kind */
        memory_budget_charge(&budget, kind, (int64_t)bytes);
        total += bytes;
        ck_assert_uint_eq(memory_budget_used_by(&budget, kind), bytes);
        ck_assert_uint_eq(memory_budget_used(&budget), total);
    }

    for (enum memory_kind kind = 0; kind < MEMORY_KIND_COUNT; kind++)
        memory_budget_charge(&budget, kind, -(10 << kind));
    ck_assert_uint_eq(memory_budget_used(&budget), 0);
    memory_budget_deinit(&budget);
}

/* The write queue has a counter of its own, and code that does not know the budget gets a meter. */
TEST(attached_counter_and_meter_add_to_the_usage_of_their_kind)
{
    struct memory_budget budget;
    _Atomic size_t queued = 0;
    memory_budget_init(&budget, /* limit_bytes */ 1000);
    memory_budget_attach(&budget, MEMORY_QUEUE, &queued);
    struct memory_meter *read_meter = memory_budget_meter(&budget, MEMORY_READS);
    memory_budget_charge(&budget, MEMORY_QUEUE, 300);
    memory_budget_charge(&budget, MEMORY_READS, 80);

    atomic_store(&queued, 70);
    memory_meter_charge(read_meter, 5000);
    memory_meter_charge(NULL, 1); /* having no meter is allowed */

    ck_assert_uint_eq(memory_budget_used_by(&budget, MEMORY_QUEUE), 300 + 70);
    ck_assert_uint_eq(memory_budget_used_by(&budget, MEMORY_READS), 80 + 5000);
    ck_assert_uint_eq(memory_budget_used(&budget), 300 + 70 + 80 + 5000);
    atomic_store(&queued, 0); /* deinit asserts that everything is given back */
    memory_meter_charge(read_meter, -5000);
    memory_budget_charge(&budget, MEMORY_QUEUE, -300);
    memory_budget_charge(&budget, MEMORY_READS, -80);
    memory_budget_deinit(&budget);
}

TEST(budget_is_near_above_90_percent_of_its_limit_and_over_above_the_limit)
{
    const size_t limit = 1000, near = 900, used = 700;
    struct memory_budget budget;
    memory_budget_init(&budget, limit);

    memory_budget_charge(&budget, MEMORY_MEMTABLES, used);

    /* The second argument is what the caller is about to allocate. */
    ck_assert(!memory_budget_is_near(&budget, near - used));
    ck_assert(memory_budget_is_near(&budget, near - used + 1));
    ck_assert(!memory_budget_is_over(&budget, limit - used));
    ck_assert(memory_budget_is_over(&budget, limit - used + 1));
    memory_budget_charge(&budget, MEMORY_MEMTABLES, -(int64_t)used);
    memory_budget_deinit(&budget);
}

/* What cached blocks and open tables use now does not reduce their own room. */
TEST(room_for_the_cache_is_what_other_kinds_leave_of_90_percent_of_the_limit)
{
    const size_t limit = 1000, near = 900, others = 4 * 160;
    const int64_t charges[MEMORY_KIND_COUNT] = {
        [MEMORY_CACHE] = 20,  [MEMORY_TABLES] = 40,   [MEMORY_MEMTABLES] = 160,
        [MEMORY_READS] = 160, [MEMORY_WRITERS] = 160, [MEMORY_QUEUE] = 160};
    struct memory_budget budget;
    memory_budget_init(&budget, limit);
    for (enum memory_kind kind = 0; kind < MEMORY_KIND_COUNT; kind++)
        memory_budget_charge(&budget, kind, charges[kind]);

    ck_assert_uint_eq(memory_budget_cache_room(&budget, /* more_bytes */ 0), near - others);
    ck_assert_uint_eq(memory_budget_cache_room(&budget, /* more_bytes */ 100), near - others - 100);

    memory_budget_charge(&budget, MEMORY_READS, 5 * limit); /* the room must not wrap around */
    ck_assert_uint_eq(memory_budget_cache_room(&budget, /* more_bytes */ 0), 0);
    memory_budget_charge(&budget, MEMORY_READS, -5 * (int64_t)limit);
    for (enum memory_kind kind = 0; kind < MEMORY_KIND_COUNT; kind++)
        memory_budget_charge(&budget, kind, -charges[kind]);
    memory_budget_deinit(&budget);
}

/*
 * What a store charges. Closing a store asserts that it has given everything back.
 */

#define BUDGET_BYTES MIB(4)
#define CACHE_BYTES MIB(1) /* from rig_options */
#define MEMTABLE_BYTES KIB(256)
#define MEMTABLE_CHUNK_BYTES (MEMTABLE_BYTES / 8) /* the unit in which a memtable grows */
#define VALUE_BYTES 1000u
#define KEYS_IN_ONE_MEMTABLE 200u

/* Sets the sizes above, and allows eight memtables. */
static void prepare_small_budget(struct fixture *f)
{
    fixture_prepare(f);
    f->options.memtable_bytes = MEMTABLE_BYTES;
    f->options.memtable_entries = 1000000;
    f->options.max_memtables = 8;
    f->options.memory_budget_bytes = BUDGET_BYTES;
}

static void open_with_small_budget(struct fixture *f)
{
    prepare_small_budget(f);
    fixture_open(f);
}

/* Keys are big-endian numbers, so that they sort by number. */
static void put_value(struct varve_db *db, uint64_t number, const uint8_t value[VALUE_BYTES])
{
    const uint64_t key = __builtin_bswap64(number);
    must_ok(varve_put(db, varve_slice_of(&key, sizeof key), varve_slice_of(value, VALUE_BYTES),
                      VARVE_SYNC_OFF, NULL));
}

/* Puts a random value, which does not compress. */
static void put_key(struct varve_db *db, uint64_t number)
{
    uint8_t value[VALUE_BYTES];
    struct prng prng = prng_make(number);
    prng_bytes(&prng, value, sizeof value);
    put_value(db, number, value);
}

static void put_first_keys(struct varve_db *db, uint64_t count)
{
    for (uint64_t number = 0; number < count; number++)
        put_key(db, number);
}

/* Puts `count` keys from *next_number on, and advances that number. */
static void put_more_keys(struct varve_db *db, uint64_t *next_number, uint64_t count)
{
    for (uint64_t i = 0; i < count; i++)
        put_key(db, (*next_number)++);
}

/* The caller releases the value with varve_value_release. */
static struct varve_value get_and_hold(struct varve_db *db, uint64_t number)
{
    struct varve_value value = {0};
    const uint64_t key = __builtin_bswap64(number);
    ck_ok(varve_get(db, varve_slice_of(&key, sizeof key), NULL, &value));
    ck_assert_uint_eq(value.data.size, VALUE_BYTES);
    return value;
}

static void get_key(struct varve_db *db, uint64_t number)
{
    struct varve_value value = get_and_hold(db, number);
    varve_value_release(&value);
}

static size_t sum_of_kinds(const struct varve_stats *stats)
{
    return stats->memory_memtable_bytes + stats->memory_cache_bytes + stats->memory_table_bytes +
           stats->memory_read_bytes + stats->memory_writer_bytes + stats->memory_queue_bytes;
}

TEST(empty_store_reports_its_budget_and_charges_nothing_for_tables)
{
    struct fixture f;

    open_with_small_budget(&f);

    const struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_eq(stats.memory_budget_bytes, f.options.memory_budget_bytes);
    ck_assert_uint_eq(stats.memory_used_bytes, sum_of_kinds(&stats));
    ck_assert_uint_eq(stats.memory_writer_bytes, 0);
    ck_assert_uint_eq(stats.memory_table_bytes, 0);
    fixture_close_and_deinit(&f);
}

TEST(committed_puts_are_charged_to_the_memtables_and_no_longer_to_the_queue)
{
    struct fixture f;
    open_with_small_budget(&f);

    put_first_keys(f.db, KEYS_IN_ONE_MEMTABLE);

    const struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_ge(stats.memory_memtable_bytes, KEYS_IN_ONE_MEMTABLE * VALUE_BYTES);
    ck_assert_uint_ge(stats.memory_memtable_bytes, stats.memtable_bytes); /* whole chunks count */
    ck_assert_uint_eq(stats.memory_queue_bytes, 0);
    fixture_close_and_deinit(&f);
}

TEST(block_of_a_scan_that_bypasses_the_cache_is_charged_to_reads_until_it_ends)
{
    struct fixture f;
    open_with_small_budget(&f);
    const uint64_t empty_cache_bytes = rig_stats(f.db).memory_cache_bytes; /* its hash tables */
    put_first_keys(f.db, KEYS_IN_ONE_MEMTABLE);
    rig_flush(f.db);

    struct varve_iterator *it = NULL;
    ck_ok(varve_iterator_new(f.db, &(struct varve_iterator_options){.fill_cache = false}, &it));
    ck_ok(varve_iterator_seek_first(it));

    const struct varve_stats reading = rig_stats(f.db);
    const uint64_t filter_bytes = KEYS_IN_ONE_MEMTABLE * f.options.bloom_bits_per_key / 8;
    ck_assert_uint_ge(reading.memory_read_bytes, VALUE_BYTES);
    ck_assert_uint_ge(reading.memory_table_bytes, filter_bytes); /* the table is open now */
    ck_assert_uint_eq(reading.memory_cache_bytes, empty_cache_bytes);
    ck_ok(varve_iterator_next(it));
    varve_iterator_free(it);
    ck_assert_uint_eq(rig_stats(f.db).memory_read_bytes, 0);
    fixture_close_and_deinit(&f);
}

TEST(block_of_a_get_is_charged_to_the_cache_alone)
{
    struct fixture f;
    open_with_small_budget(&f);
    const uint64_t empty_cache_bytes = rig_stats(f.db).memory_cache_bytes; /* its hash tables */
    put_first_keys(f.db, KEYS_IN_ONE_MEMTABLE);
    rig_flush(f.db);

    get_key(f.db, /* number */ 7);

    const struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_ge(stats.memory_cache_bytes, empty_cache_bytes + VALUE_BYTES);
    ck_assert_uint_eq(stats.memory_read_bytes, 0);
    ck_assert_uint_eq(stats.memory_writer_bytes, 0); /* the flush has given its memory back */
    ck_assert_uint_eq(stats.memory_used_bytes, sum_of_kinds(&stats));
    fixture_close_and_deinit(&f);
}

TEST(block_that_a_value_pins_stays_charged_to_the_cache_after_its_table_is_gone)
{
    struct fixture f;
    open_with_small_budget(&f);
    put_first_keys(f.db, KEYS_IN_ONE_MEMTABLE);
    rig_flush(f.db);
    struct varve_value pinned = get_and_hold(f.db, /* number */ 5);
    ck_assert_uint_eq(rig_stats(f.db).memory_read_bytes, 0);

    put_first_keys(f.db, KEYS_IN_ONE_MEMTABLE);
    rig_compact_fully(f.db); /* replaces the table */

    ck_assert_uint_ge(rig_stats(f.db).memory_cache_bytes, VALUE_BYTES);
    ck_assert_uint_eq(rig_stats(f.db).memory_read_bytes, 0);
    ck_assert_uint_eq(pinned.data.size, VALUE_BYTES);
    varve_value_release(&pinned);
    fixture_close_and_deinit(&f);
}

/* The service copies a value that pins much more than its own size, so it needs this number. */
TEST(value_pins_all_memtables_before_a_flush_and_only_its_block_afterwards)
{
    struct fixture f;
    const struct varve_value no_value = {0};
    ck_assert_uint_eq(varve_value_pinned_bytes(&no_value), 0);
    open_with_small_budget(&f);
    put_first_keys(f.db, 2 * KEYS_IN_ONE_MEMTABLE);
    ck_assert_uint_eq(rig_stats(f.db).memtables, 2);

    struct varve_value from_memtable = get_and_hold(f.db, /* number */ 5);
    ck_assert_uint_eq(varve_value_pinned_bytes(&from_memtable), rig_stats(f.db).memtable_bytes);
    varve_value_release(&from_memtable);

    rig_flush(f.db);
    struct varve_value from_table = get_and_hold(f.db, /* number */ 5);
    /* A block of 1 KiB has one or two values. */
    ck_assert_uint_ge(varve_value_pinned_bytes(&from_table), VALUE_BYTES);
    ck_assert_uint_lt(varve_value_pinned_bytes(&from_table), 3 * VALUE_BYTES);
    varve_value_release(&from_table);
    fixture_close_and_deinit(&f);
}

/*
 * What yields when memory is short.
 */

#define NEAR_BUDGET_BYTES (BUDGET_BYTES / 10 * 9)
#define PIN_ATTEMPTS 24u /* memtables of 200 KiB; the budget holds about 20 */

struct idle_iterators {
    struct varve_iterator *opened[PIN_ATTEMPTS];
    size_t count, refused;
};

/* PIN_ATTEMPTS times: fills a memtable, tries to pin it with an iterator, and flushes it. Checks
 * that no flush is early below 90 % of the budget, and that iterators are refused only above it. */
static struct idle_iterators pin_memtables_beyond_the_budget(struct varve_db *db,
                                                             uint64_t *next_number)
{
    struct idle_iterators iterators = {0};
    bool was_near = false;
    for (size_t i = 0; i < PIN_ATTEMPTS; i++) {
        const uint64_t early_flushes = rig_stats(db).early_flushes;
        while (rig_stats(db).memtable_bytes < KIB(200) &&
               rig_stats(db).early_flushes == early_flushes)
            put_more_keys(db, next_number, 1);

        const struct varve_stats stats = rig_stats(db);
        if (!was_near && stats.memory_used_bytes < NEAR_BUDGET_BYTES - 2 * MEMTABLE_CHUNK_BYTES)
            ck_assert_uint_eq(stats.early_flushes, 0);
        was_near = was_near || stats.memory_used_bytes >= NEAR_BUDGET_BYTES;

        struct varve_iterator *it = NULL;
        if (stats.memory_used_bytes > BUDGET_BYTES) {
            ck_status(varve_iterator_new(db, NULL, &it), VARVE_BUSY);
            iterators.refused++;
        } else {
            ck_ok(varve_iterator_new(db, NULL, &it));
            ck_ok(varve_iterator_seek_first(it));
            iterators.opened[iterators.count++] = it;
        }
        rig_flush(db);
        rig_run_jobs(db);
    }
    ck_assert(was_near);
    return iterators;
}

/* An idle iterator keeps its memtables alive. Above 90 % of the budget the store flushes early and
 * shrinks its cache, and above 100 % it refuses new iterators. But it must never stop working. */
TEST(store_keeps_working_while_idle_iterators_pin_its_budget_and_then_recovers)
{
    const uint64_t cache_floor = CACHE_BYTES / 4; /* the cache never shrinks further */
    struct fixture f;
    uint64_t keys = 0;
    open_with_small_budget(&f);

    const struct idle_iterators iterators = pin_memtables_beyond_the_budget(f.db, &keys);
    const struct varve_stats pinned = rig_stats(f.db);
    ck_assert_uint_gt(iterators.refused, 0);
    ck_assert_uint_lt(iterators.refused, iterators.count);
    ck_assert_uint_ge(pinned.early_flushes, 3); /* the last few of 24 memtables */
    ck_assert_uint_gt(pinned.memory_memtable_bytes, NEAR_BUDGET_BYTES / 2);
    ck_assert_uint_eq(pinned.cache_bytes_max, cache_floor);

    /* Writes and reads still succeed. An early flush takes at least an eighth of a memtable, so
     * there is no flood of tiny tables. */
    const uint64_t more_keys = 2000, keys_per_flush_min = 25;
    put_more_keys(f.db, &keys, more_keys);
    for (uint64_t number = 0; number < keys; number += 7)
        get_key(f.db, number);
    ck_assert_uint_lt(rig_stats(f.db).flushes, more_keys / keys_per_flush_min);

    /* An iterator releases flushed memtables when it pauses, and also when it moves. */
    for (size_t i = 0; i < iterators.count; i++) {
        if (i % 2 == 0)
            varve_iterator_pause(iterators.opened[i]);
        else
            ck_ok(varve_iterator_next(iterators.opened[i]));
    }
    rig_run_jobs(f.db);
    const struct varve_stats released = rig_stats(f.db);
    ck_assert_uint_lt(released.memory_used_bytes, NEAR_BUDGET_BYTES);
    ck_assert_uint_gt(released.cache_bytes_max, cache_floor);
    put_more_keys(f.db, &keys, 2 * KEYS_IN_ONE_MEMTABLE);
    ck_assert_uint_eq(rig_stats(f.db).early_flushes, released.early_flushes);

    for (size_t i = 0; i < iterators.count; i++)
        varve_iterator_free(iterators.opened[i]);
    fixture_close_and_deinit(&f);
}

/* The store has no threads, so a flush runs only when a write waits for it. That is the slowest
 * possible flush, and only the budget keeps memtables from piling up. */
TEST(writes_wait_for_a_slow_flush_instead_of_exceeding_the_budget)
{
    const uint64_t keys_of_five_budgets = 20000;
    struct fixture f;
    uint64_t keys = 0;
    prepare_small_budget(&f);
    f.options.memtable_bytes = BUDGET_BYTES / 4;
    f.options.max_memtables = 64;
    fixture_open(&f);

    /* The first wait comes late: more than half of the budget is in use even after its flush. */
    while (rig_stats(f.db).memory_stalls == 0 && keys < keys_of_five_budgets)
        put_more_keys(f.db, &keys, 1);
    const struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_eq(stats.memory_stalls, 1);
    ck_assert_uint_eq(stats.stalls, 1); /* there was none for another reason */
    ck_assert_uint_ge(keys * VALUE_BYTES, BUDGET_BYTES / 2);
    ck_assert_uint_gt(stats.memory_used_bytes, BUDGET_BYTES / 2);
    ck_assert_uint_le(stats.memory_used_bytes, BUDGET_BYTES);

    for (uint64_t i = 0; i < keys_of_five_budgets; i++) {
        put_more_keys(f.db, &keys, 1);
        if (i % 100 == 0)
            ck_assert_uint_le(rig_stats(f.db).memory_used_bytes, BUDGET_BYTES);
    }
    fixture_close_and_deinit(&f);
}

TEST(full_cache_shrinks_before_a_memtable_is_flushed_early)
{
    struct fixture f;
    uint64_t keys = 0;
    prepare_small_budget(&f);
    f.options.block_cache_bytes = BUDGET_BYTES / 4 * 3;
    fixture_open(&f);
    put_more_keys(f.db, &keys, 4000); /* 4 MB, which is more than the cache holds */
    rig_flush(f.db);
    rig_run_jobs(f.db);
    for (uint64_t number = 0; number < keys; number++)
        get_key(f.db, number);
    const struct varve_stats before = rig_stats(f.db);
    ck_assert_uint_gt(before.memory_cache_bytes, BUDGET_BYTES / 2);

    /* Iterators pin four memtables of 200 KiB, and a fifth one begins to fill. */
    struct varve_iterator *pins[4];
    for (size_t i = 0; i < COUNT_OF(pins); i++) {
        put_more_keys(f.db, &keys, KEYS_IN_ONE_MEMTABLE);
        ck_ok(varve_iterator_new(f.db, NULL, &pins[i]));
        rig_flush(f.db);
    }
    put_more_keys(f.db, &keys, KEYS_IN_ONE_MEMTABLE / 2);

    const struct varve_stats after = rig_stats(f.db);
    ck_assert_uint_lt(after.memory_cache_bytes, before.memory_cache_bytes - KIB(200));
    ck_assert_uint_lt(after.cache_bytes_max, before.cache_bytes_max);
    ck_assert_uint_le(after.memory_used_bytes, BUDGET_BYTES);
    ck_assert_uint_eq(after.early_flushes, before.early_flushes);
    for (size_t i = 0; i < COUNT_OF(pins); i++)
        varve_iterator_free(pins[i]);
    fixture_close_and_deinit(&f);
}

/*
 * Indexes and filters. Long keys make them large.
 */

#define TABLES_NEVER_CLOSED 16u /* no shortage of memory closes the last 16 open tables */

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

static void put_long_key(struct varve_db *db, uint64_t number)
{
    uint8_t key[LONG_KEY_BYTES];
    ck_assert_int_eq(varve_put(db, long_key(number, key), varve_slice_of(&number, sizeof number),
                               VARVE_SYNC_OFF, NULL),
                     VARVE_OK);
}

static void get_long_key(struct varve_db *db, uint64_t number)
{
    uint8_t key[LONG_KEY_BYTES];
    struct varve_value value = {0};
    ck_assert_int_eq(varve_get(db, long_key(number, key), NULL, &value), VARVE_OK);
    ck_assert_uint_eq(value.data.size, sizeof number);
    ck_assert_int_eq(memcmp(value.data.data, &number, sizeof number), 0);
    varve_value_release(&value);
}

#define LONG_KEYS 14000u

static void put_and_flush_all_long_keys(struct varve_db *db)
{
    for (uint64_t i = 0; i < LONG_KEYS; i++)
        put_long_key(db, i);
    rig_flush(db);
    rig_run_jobs(db);
}

static void get_all_long_keys(struct varve_db *db)
{
    for (uint64_t i = 0; i < LONG_KEYS; i++)
        get_long_key(db, i);
}

/* Opening a table for a get would be slow. If the budget has room, indexes and filters may exceed
 * the cache. If not, they are read in partitions like blocks, and the tables still stay open. */
TEST(gets_open_no_table_even_if_the_indexes_are_larger_than_the_cache)
{
    struct fixture f;
    prepare_small_budget(&f);
    fixture_add_faults(&f); /* to count calls */
    f.options.block_restart_interval = 1;
    f.options.memory_budget_bytes = 0; /* the default budget, which has room */
    fixture_open(&f);
    put_and_flush_all_long_keys(f.db);
    get_all_long_keys(f.db);
    const struct varve_stats roomy = rig_stats(f.db);
    ck_assert_uint_gt(roomy.memory_table_bytes, CACHE_BYTES / 2 * 3);
    ck_assert_uint_le(roomy.cache_bytes, roomy.cache_bytes_max);
    ck_assert_uint_eq(roomy.tables_open, roomy.tables);

    /* With room, a get opens nothing, and reads at most its one data block. */
    uint64_t opens = fault_env_calls(f.fault, FAULT_OPEN);
    const uint64_t reads = fault_env_calls(f.fault, FAULT_READ);
    get_all_long_keys(f.db);
    ck_assert_uint_eq(fault_env_calls(f.fault, FAULT_OPEN), opens);
    ck_assert_uint_le(fault_env_calls(f.fault, FAULT_READ), reads + LONG_KEYS);

    /* Without room, it opens nothing either, once gets in a scattered order have opened all. */
    fixture_close(&f);
    f.options.memory_budget_bytes = BUDGET_BYTES;
    fixture_open(&f);
    for (uint64_t i = 0; i < LONG_KEYS; i++)
        get_long_key(f.db, i * 101 % LONG_KEYS);
    opens = fault_env_calls(f.fault, FAULT_OPEN);
    get_all_long_keys(f.db);
    const struct varve_stats tight = rig_stats(f.db);
    ck_assert_uint_eq(fault_env_calls(f.fault, FAULT_OPEN), opens);
    ck_assert_uint_eq(tight.tables_open, tight.tables);
    ck_assert_uint_gt(tight.tables, TABLES_NEVER_CLOSED);
    ck_assert_uint_le(tight.cache_bytes, CACHE_BYTES);
    fixture_close_and_deinit(&f);
}

TEST(write_that_needs_memory_closes_tables_instead_of_flushing_early_or_waiting)
{
    const uint64_t budget_bytes = MIB(8), near_budget_bytes = budget_bytes / 10 * 9;
    struct fixture f;
    prepare_small_budget(&f);
    f.options.block_restart_interval = 1;
    f.options.memory_budget_bytes = budget_bytes;
    fixture_open(&f);
    put_and_flush_all_long_keys(f.db);
    fixture_close(&f);
    fixture_open(&f); /* a reopened store has no spare chunks for its memtable */
    get_all_long_keys(f.db);
    const struct varve_stats before = rig_stats(f.db);
    ck_assert_uint_gt(before.memory_table_bytes, CACHE_BYTES / 2 * 3); /* large indexes are open */
    /* Readers take everything up to 90 % of the budget, where the store begins to make room. */
    const int64_t readers_bytes = (int64_t)(near_budget_bytes - before.memory_used_bytes);
    memory_budget_charge(&f.db->core.memory, MEMORY_READS, readers_bytes);

    static uint8_t value[150000]; /* more than evicting blocks could free */
    for (size_t key = 0; key < 2; key++)
        ck_ok(varve_put(f.db, varve_slice_of(&key, sizeof key), varve_slice_of(value, sizeof value),
                        VARVE_SYNC_OFF, NULL));

    const struct varve_stats after = rig_stats(f.db);
    ck_assert_uint_gt(after.memory_memtable_bytes, before.memory_memtable_bytes + sizeof value);
    ck_assert_uint_lt(after.tables_open, before.tables_open);
    ck_assert_uint_gt(after.tables_open, TABLES_NEVER_CLOSED);
    ck_assert_uint_le(after.memory_used_bytes, near_budget_bytes);
    ck_assert_uint_eq(after.early_flushes, before.early_flushes);
    ck_assert_uint_eq(after.memory_stalls, before.memory_stalls);
    memory_budget_charge(&f.db->core.memory, MEMORY_READS, -readers_bytes);
    fixture_close_and_deinit(&f);
}

/*
 * Limits that follow from the options.
 */

#define TABLES_BEYOND_CACHE_BYTES MIB(64)

static const struct cache_limit {
    const char *name;
    uint64_t budget_bytes, expected_bytes;
} cache_limits[] = {
    {"the default budget", 0, MIB(256) + TABLES_BEYOND_CACHE_BYTES},
    {"a budget with room for all", MIB(1024), MIB(256) + TABLES_BEYOND_CACHE_BYTES},
    /* Of 90 % of the budget, four memtables take 256 MiB, and the write queue 800 / 4. */
    {"a budget with room for some", MIB(800), MIB(720 - 256 - 200)},
    {"a budget without room", MIB(700), MIB(256)},
};

/* Cached blocks and open tables together get block_cache_bytes, 256 MiB by default. They get up to
 * 64 MiB more if full memtables and a full write queue leave that much of 90 % of the budget. */
TEST_EACH(blocks_and_tables_may_exceed_the_cache_size_as_far_as_the_budget_allows, limit,
          cache_limits)
{
    struct varve_options options;
    struct memory_budget unused_budget = {0};
    varve_options_init(&options);
    options.memory_budget_bytes = limit->budget_bytes;
    memory_budget_init(&unused_budget, limits_memory_bytes(&options));

    const size_t bytes = limits_cache_bytes(&options, &unused_budget);

    ck_assert_uint_eq(bytes, limit->expected_bytes);
    memory_budget_deinit(&unused_budget);
}

/* One memtable is filled while the other is flushed. */
TEST(budget_must_hold_the_cache_and_two_memtables)
{
    struct varve_options options;
    struct varve_error error = {0};
    varve_options_init(&options);
    ck_assert_uint_eq(options.memory_budget_bytes, 0); /* by default there is none */
    const size_t least = options.block_cache_bytes + 2 * options.memtable_bytes;

    options.memory_budget_bytes = least;
    ck_ok(varve_options_check(&options, &error));

    options.memory_budget_bytes = least - 1;
    ck_status(varve_options_check(&options, &error), VARVE_INVALID);
    ck_assert_ptr_nonnull(strstr(error.text, "memory_budget_bytes"));
    ck_assert_ptr_nonnull(strstr(error.text, "block_cache_bytes"));

    options.memory_budget_bytes = 1;
    ck_status(varve_options_check(&options, &error), VARVE_INVALID);
}

TEST(default_budget_is_the_sum_of_the_limits_of_all_parts)
{
    struct fixture f;
    prepare_small_budget(&f);
    f.options.memory_budget_bytes = 0; /* the default */

    fixture_open(&f);

    ck_assert_uint_eq(rig_stats(f.db).memory_budget_bytes,
                      f.options.max_memtables * f.options.memtable_bytes +
                          f.options.block_cache_bytes + TABLES_BEYOND_CACHE_BYTES +
                          f.options.write_queue_bytes);
    fixture_close_and_deinit(&f);
}

/*
 * Memory is returned.
 */

/* A busy store keeps the chunks of flushed memtables for reuse, which avoids page faults. */
TEST(idle_store_keeps_spare_chunks_for_only_one_memtable)
{
    struct fixture f;
    prepare_small_budget(&f);
    fixture_add_clock(&f);
    fixture_open(&f);
    put_first_keys(f.db, 3 * MEMTABLE_BYTES / VALUE_BYTES);
    ck_assert_uint_gt(rig_stats(f.db).memory_memtable_bytes, 3 * MEMTABLE_BYTES);
    rig_flush(f.db);
    rig_run_jobs(f.db);

    clock_us += CORE_IDLE_US - 1;
    db_idle(f.db);
    ck_assert_uint_gt(rig_stats(f.db).memory_memtable_bytes, 3 * MEMTABLE_BYTES);

    clock_us += 1;
    db_idle(f.db);
    const uint64_t of_the_empty_active_memtable = 2 * MEMTABLE_CHUNK_BYTES; /* at most */
    ck_assert_uint_ge(rig_stats(f.db).memory_memtable_bytes, MEMTABLE_BYTES);
    ck_assert_uint_le(rig_stats(f.db).memory_memtable_bytes,
                      MEMTABLE_BYTES + of_the_empty_active_memtable);
    fixture_close_and_deinit(&f);
}

/* The resident size of this process. It is 0 under sanitizers, which keep freed memory. */
static size_t resident_bytes(void)
{
    unsigned long pages = 0;
#if !defined(__SANITIZE_ADDRESS__) && !defined(__SANITIZE_THREAD__)
    FILE *file = fopen("/proc/self/statm", "r");
    must(file != NULL && fscanf(file, "%*u %lu", &pages) == 1 && fclose(file) == 0);
#endif
    return pages * (size_t)sysconf(_SC_PAGESIZE);
}

/* This compares the store's account with the resident size of the process, on a real disk. */
TEST(reading_ten_times_the_cache_stays_within_the_budget_and_close_returns_it)
{
    static const uint8_t zeros[VALUE_BYTES]; /* they compress, so the files are small */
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
    const size_t resident_before = resident_bytes();
    must_ok(
        db_open(tmpdir_path(&dir, "store"), &options, env_posix(), /* stepped */ true, &db, NULL));
    for (uint64_t number = 0; number < keys; number++)
        put_value(db, number, zeros);

    /* Half of the keys are read, scattered by a prime. Each is read three times in a row, so that
     * its block is also reached through the cache's shortcut, a hint. */
    const uint64_t repeats = 3, prime = 7919;
    for (uint64_t i = 0; i < repeats * keys / 2; i++) {
        get_key(db, i / repeats * prime % keys);
        if (i % 1000 == 0) {
            const struct varve_stats stats = rig_stats(db);
            ck_assert_uint_le(stats.memory_used_bytes, options.memory_budget_bytes);
            ck_assert_uint_le(stats.memory_cache_bytes, cache_bytes + cache_bytes / 64); /* slack */
        }
    }
    const size_t freed_buffers_bytes = MIB(8); /* the process keeps these, outside any budget */
    ck_assert_uint_gt(rig_stats(db).memory_cache_bytes, cache_bytes / 2); /* the cache was used */
    ck_assert_uint_le(resident_bytes(),
                      resident_before + options.memory_budget_bytes + freed_buffers_bytes);

    void *top_of_heap = must_calloc(1, KIB(100)); /* keeps the heap from shrinking by itself */
    must_ok(varve_close(db));
    ck_assert_uint_le(resident_bytes(), resident_before + cache_bytes / 2);
    free(top_of_heap);
    tmpdir_remove(&dir);
}

/*
 * Iterators and large values.
 */

/* Opens a store with a budget of 16 MiB, and puts its only key. Returns that key's value, which
 * has random bytes in static storage. */
static struct varve_slice open_with_one_value_of_1_mib(struct fixture *f)
{
    static uint8_t bytes[MIB(1)];
    const struct varve_slice value = varve_slice_of(bytes, sizeof bytes);
    fixture_prepare(f);
    f->options.memtable_bytes = MIB(4);
    f->options.memory_budget_bytes = MIB(16);
    fixture_open(f);
    prng_bytes(&f->prng, bytes, sizeof bytes);
    must_ok(varve_put(f->db, varve_slice_str("large"), value, VARVE_SYNC_OFF, NULL));
    return value;
}

/* Each iterator reads its own copy of the value's block. All copies would take twice the budget. */
TEST(paused_iterators_keep_at_most_an_eighth_of_the_budget)
{
    struct fixture f;
    const struct varve_slice value = open_with_one_value_of_1_mib(&f);
    rig_flush(f.db);

    struct varve_iterator *iterators[32];
    for (size_t i = 0; i < COUNT_OF(iterators); i++) {
        must_ok(varve_iterator_new(f.db, NULL, &iterators[i]));
        must_ok(varve_iterator_seek_first(iterators[i]));
        varve_iterator_pause(iterators[i]);
    }

    ck_assert_uint_le(rig_stats(f.db).memory_read_bytes, f.options.memory_budget_bytes / 8);
    for (size_t i = 0; i < COUNT_OF(iterators); i++) {
        must_ok(varve_iterator_resume(iterators[i]));
        ck_slice_eq(varve_iterator_value(iterators[i]), value);
        varve_iterator_free(iterators[i]);
    }
    fixture_close_and_deinit(&f);
}

static const struct key_scan {
    const char *name;
    bool reads_value;
} key_scans[] = {
    {"the value was not read", .reads_value = false},
    {"the value was read before the pause", .reads_value = true},
};

/* A backward move copies what it shows, and no budget counts those copies. */
TEST_EACH(paused_backward_scans_of_keys_keep_no_copy_of_a_large_value, scan, key_scans)
{
    const struct varve_iterator_options keys_only = {.keys_only = true};
    struct fixture f;
    const struct varve_slice value = open_with_one_value_of_1_mib(&f);
    const size_t resident_before = resident_bytes();

    struct varve_iterator *iterators[64];
    struct varve_slice read = {0};
    for (size_t i = 0; i < COUNT_OF(iterators); i++) {
        must_ok(varve_iterator_new(f.db, &keys_only, &iterators[i]));
        must_ok(varve_iterator_seek_last(iterators[i]));
        if (scan->reads_value)
            must_ok(varve_iterator_read_value(iterators[i], &read));
        varve_iterator_pause(iterators[i]);
    }

    /* The copies would take 64 MiB. A quarter of that leaves room for what malloc keeps. */
    ck_assert_uint_le(resident_bytes(), resident_before + MIB(16));
    /* Each iterator still finds the value, although it has moved into a table. */
    rig_flush(f.db);
    for (size_t i = 0; i < COUNT_OF(iterators); i++) {
        must_ok(varve_iterator_resume(iterators[i]));
        ck_assert_uint_eq(varve_iterator_value_bytes(iterators[i]), value.size);
        must_ok(varve_iterator_read_value(iterators[i], &read));
        ck_slice_eq(read, value);
        varve_iterator_free(iterators[i]);
    }
    fixture_close_and_deinit(&f);
}

/* An iterator reads one table of each run at the same time, but shows only one value. */
TEST(iterator_releases_a_large_value_when_it_moves_on)
{
    struct fixture f;
    const struct varve_slice value = open_with_one_value_of_1_mib(&f);
    rig_flush(f.db);
    /* Each table gets a key at either end, so the iterator needs them all until its last keys. */
    const char *const tables[][2] = {{"a1", "z1"}, {"b1", "z2"}, {"c1", "z3"}};
    for (size_t t = 0; t < COUNT_OF(tables); t++) {
        for (size_t k = 0; k < COUNT_OF(tables[t]); k++)
            must_ok(varve_put(f.db, varve_slice_str(tables[t][k]), value, VARVE_SYNC_OFF, NULL));
        rig_flush(f.db);
    }

    struct varve_iterator *iterator = NULL;
    must_ok(varve_iterator_new(f.db, NULL, &iterator));
    enum varve_status status = varve_iterator_seek_first(iterator);
    for (; status == VARVE_OK; status = varve_iterator_next(iterator)) {
        ck_slice_eq(varve_iterator_value(iterator), value);
        ck_assert_uint_lt(rig_stats(f.db).memory_read_bytes, 2 * value.size);
    }

    ck_status(status, VARVE_END);
    varve_iterator_free(iterator);
    fixture_close_and_deinit(&f);
}

static bool is_resident(uint8_t *address)
{
    const size_t page = (size_t)sysconf(_SC_PAGESIZE);
    unsigned char state = 0;
    const bool is_mapped = mincore(address - (uintptr_t)address % page, page, &state) == 0;
    return is_mapped && (state & 1) != 0;
}

/* The test tells malloc to put large blocks on the heap, and to keep them when they are freed.
 * glibc changes to such settings by itself, once a program has freed a large block. */
TEST(large_batch_returns_its_pages_although_the_heap_keeps_freed_memory)
{
    if (!kernel_require_mincore())
        return;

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
