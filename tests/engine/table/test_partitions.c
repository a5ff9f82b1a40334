/*
 * A store whose indexes and filters are several times as large as its cache. Long keys make the
 * indexes large.
 */
#include <pthread.h>
#include <string.h>

#include "crash_env.h"
#include "engine/table/cache.h"
#include "fault_env.h"
#include "must.h"
#include "sizes.h"
#include "store_rig.h"
#include "suite.h"

#define KEYS 30000u
#define KEY_BYTES 250u
#define VALUE_BYTES 780u /* each entry fills a block */
#define GETS 2000u

/* A get reads at most one filter partition, one index partition and one data block. */
#define GET_BYTES_MAX (2048 + 4400 + 1100)

/* All tests read the same store. */
static struct crash_env *crash;
static struct fault_env *fault;
static struct varve_db *db;

/* The store contains only keys with even numbers. Most neighbours differ only in the last byte. */
static struct varve_slice key_of(uint64_t number, uint8_t key[KEY_BYTES])
{
    memset(key, 'k', KEY_BYTES);
    key[0] = (uint8_t)(number >> 14);
    key[1] = (uint8_t)(number >> 6); /* so that the index finds no common prefix to leave out */
    key[KEY_BYTES - 1] = (uint8_t)number;
    return varve_slice_of(key, KEY_BYTES);
}

/* Opens the store with memtable limits that exceed the memory budget, so that indexes and filters
 * get no memory beyond the block cache. */
static void store_open(size_t cache_bytes, size_t max_open_tables)
{
    struct varve_options options;
    rig_options(&options);
    options.memtable_bytes = options.table_bytes = MIB(2);
    options.max_memtables = 64;
    options.level0_trigger = 64;
    options.level0_stop = 65;
    options.compression = VARVE_COMPRESSION_LZ4;
    options.memory_budget_bytes = MIB(64);
    options.block_cache_bytes = cache_bytes;
    options.max_open_tables = max_open_tables;
    db = rig_open(fault_env_env(fault), &options);
}

static void store_make(void)
{
    uint8_t key[KEY_BYTES], value[VALUE_BYTES] = {0};
    crash = crash_env_new(1);
    fault = fault_env_new(crash_env_env(crash));
    store_open(MIB(1), 100);
    for (uint64_t i = 0; i < KEYS; i++) {
        fixed64_encode(value, 2 * i);
        must_ok(varve_put(db, key_of(2 * i, key), varve_slice_of(value, sizeof value),
                          VARVE_SYNC_OFF, NULL));
        if (i % 750 == 749)
            rig_flush(db);
    }
    must_ok(varve_close(db));
}

static void store_free(void)
{
    /* If a failed test left its store open, freeing would abort and hide the test's message. */
    if (fault_env_open_handles(fault) != 0)
        return;
    fault_env_free(fault);
    crash_env_free(crash);
}

static enum varve_status get(uint64_t number, bool may_wait)
{
    uint8_t key[KEY_BYTES];
    struct varve_value value = {0};
    enum varve_status status =
        varve_get_with(db, key_of(number, key), NULL, may_wait ? 0 : VARVE_GET_CACHED, &value);
    must(status != VARVE_OK || fixed64_decode(value.data.data) == number);
    varve_value_release(&value);
    return status;
}

/* Looks up `count` random keys, and returns the average number of bytes read from disk per get. */
static uint64_t get_random(uint64_t seed, unsigned count, bool missing)
{
    struct prng prng = prng_make(seed);
    const uint64_t before = fault_env_read_bytes(fault);
    for (unsigned i = 0; i < count; i++)
        must(get(2 * prng_below(&prng, KEYS) + missing, true) ==
             (missing ? VARVE_NOT_FOUND : VARVE_OK));
    return (fault_env_read_bytes(fault) - before) / count;
}

SERIAL_TEST(bytes_per_get)
{
    store_open(MIB(1), 100);
    (void)get_random(1, GETS, false);
    const uint64_t opens = fault_env_calls(fault, FAULT_OPEN);
    ck_assert_uint_le(get_random(2, GETS, false), GET_BYTES_MAX);
    ck_assert_uint_le(get_random(3, GETS, true), 500);
    ck_assert_uint_eq(fault_env_calls(fault, FAULT_OPEN), opens);
    ck_assert_uint_le(rig_stats(db).cache_bytes, MIB(1));

    /* Partitions that are used again and again stay in the cache. */
    for (int round = 0; round < 100; round++)
        (void)get_random(4, 10, false);
    ck_assert_uint_eq(get_random(4, 10, false), 0);
    must_ok(varve_close(db));
}

/* Opening a table reads only its partition map, even if the index would fit. With these keys the
 * map is a sixteenth of the index. */
SERIAL_TEST(more_tables_than_may_be_open)
{
    store_open(MIB(16), 16);
    ck_assert_uint_ge(rig_stats(db).tables, 32);
    (void)get_random(1, GETS, false);
    ck_assert_uint_le(get_random(2, GETS, false), GET_BYTES_MAX + 14000);
    must_ok(varve_close(db));
}

TEST(scans_read_ahead)
{
    struct varve_iterator *it = NULL;
    uint64_t seen = 0;
    store_open(MIB(1), 100);
    const uint64_t reads = fault_env_calls(fault, FAULT_READ);
    must_ok(varve_iterator_new(db, NULL, &it));
    enum varve_status status = varve_iterator_seek_first(it);
    for (; status == VARVE_OK; status = varve_iterator_next(it))
        must(fixed64_decode(varve_iterator_value(it).data) == 2 * seen++);
    ck_assert_int_eq(status, VARVE_END);
    ck_assert_uint_eq(seen, KEYS);
    ck_assert_uint_lt(fault_env_calls(fault, FAULT_READ) - reads, KEYS / 4);
    varve_iterator_free(it);
    ck_assert_uint_eq(rig_stats(db).memory_read_bytes, 0);
    must_ok(varve_close(db));
}

/*
 * Leaves the oldest table open and partitioned, with none of its partitions in the cache. The
 * newest tables have their whole index and filter in memory, because the scan opens them first and
 * pins them.
 */
static void open_by_a_scan(void)
{
    const struct varve_iterator_options options = {.fill_cache = false};
    struct varve_iterator *it = NULL;
    store_open(MIB(1), 100);
    must_ok(varve_iterator_new(db, &options, &it));
    must_ok(varve_iterator_seek_first(it));
    varve_iterator_free(it);
}

TEST(pinned_tables_make_room_later)
{
    open_by_a_scan();
    ck_assert_uint_gt(rig_stats(db).memory_table_bytes, MIB(1));
    for (int i = 0; i < 1000; i++)
        must_ok(get(0, true));
    ck_assert_uint_lt(rig_stats(db).memory_table_bytes, MIB(1));
    must_ok(varve_close(db));
}

/* `_i` selects which read of a get would block: the filter (1), the index (2) or the data (3). */
TEST_LOOP(non_blocking_gets, 1, 4)
{
    open_by_a_scan();
    const uint64_t reads = fault_env_calls(fault, FAULT_READ);
    fault_env_set_rule(fault, &(struct fault_rule){.operations = FAULT_READ_CACHED,
                                                   .nth_call = (uint64_t)_i,
                                                   .status = VARVE_WOULD_BLOCK});
    ck_assert_int_eq(get(0, false), VARVE_WOULD_BLOCK);
    ck_assert_int_eq(get(0, false), VARVE_OK);
    ck_assert_uint_eq(fault_env_calls(fault, FAULT_READ), reads);
    fault_env_set_rule(fault, NULL);
    must_ok(varve_close(db));
}

/*
 * `_i` selects which read returns damaged bytes: the filter (1), the index (2) or the data (3). The
 * get succeeds only if the damage is in the filter.
 */
TEST_LOOP(damaged_reads, 1, 4)
{
    open_by_a_scan();
    fault_env_set_rule(fault, &(struct fault_rule){.operations = FAULT_READ,
                                                   .nth_call = (uint64_t)_i,
                                                   .read = FAULT_READ_DAMAGED});
    ck_assert_int_eq(get(0, true), _i == 1 ? VARVE_OK : VARVE_CORRUPT);
    ck_assert_uint_eq(fault_env_selected_calls(fault), 1);
    ck_assert_int_eq(table_cache_suspected(db->tables, true) != 0, _i != 1);
    fault_env_set_rule(fault, NULL);
    must_ok(varve_close(db));
}

/* Loading a table's whole filter, as compactions do for a quarantined table, charges the memory
 * budget. Loading it again charges nothing more. */
TEST(whole_filters_are_charged)
{
    struct table_handle *handle = NULL;
    open_by_a_scan();
    const struct version *version = db->versions.manifest.mu.state.version;
    const struct run *oldest = &version->levels[0].runs[version->levels[0].run_count - 1];
    must_ok(table_cache_acquire(db->tables, oldest->tables[0], &handle, NULL));
    const struct partition_map *map = sstable_reader_partitions(table_handle_reader(handle));
    const uint64_t expected =
        rig_stats(db).memory_table_bytes + map->filter.size + SSTABLE_BLOCK_TRAILER_BYTES;
    for (int i = 0; i < 2; i++) {
        must_ok(table_cache_load_filter(db->tables, handle));
        ck_assert_uint_eq(rig_stats(db).memory_table_bytes, expected);
    }
    table_cache_release(db->tables, handle);
    must_ok(varve_close(db));
}

static void others_take(int64_t bytes)
{
    memory_budget_charge(&db->core.memory, MEMORY_READS, bytes);
    table_cache_trim(db->tables, 0);
}

static void *reader_run(void *seed)
{
    (void)get_random((uintptr_t)seed, 4 * GETS, false);
    return NULL;
}

TEST(room_comes_and_goes)
{
    store_open(MIB(12), 100);
    (void)get_random(1, GETS, false);
    const uint64_t resident = rig_stats(db).memory_table_bytes;
    ck_assert_uint_gt(resident, MIB(7));

    others_take((int64_t)MIB(64));
    (void)get_random(2, GETS, false);
    ck_assert_uint_lt(rig_stats(db).memory_table_bytes, MIB(3));
    ck_assert_uint_eq(rig_stats(db).tables_open, rig_stats(db).tables);

    others_take(-(int64_t)MIB(64));
    pthread_t threads[2];
    for (uintptr_t i = 0; i < 2; i++)
        ck_assert_int_eq(pthread_create(&threads[i], NULL, reader_run, (void *)i), 0);
    for (size_t i = 0; i < 2; i++)
        pthread_join(threads[i], NULL);
    ck_assert_uint_eq(rig_stats(db).memory_table_bytes, resident);
    must_ok(varve_close(db));
}

int main(void)
{
    store_make();
    int code = suite_run(NULL, NULL);
    store_free();
    return code;
}
