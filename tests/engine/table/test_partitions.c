/*
 * A store whose indexes and filters are several times as large as its cache. Long keys make the
 * indexes large.
 */
#include <pthread.h>
#include <string.h>

#include "crash_env.h"
#include "engine/table/table_cache.h"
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
#define SMALL_CACHE_BYTES MIB(1) /* the indexes have about 7.5 MB */
#define MEMORY_BUDGET_BYTES MIB(64)
#define ALL_TABLES 100u /* more than the store has */
#define KEYS_PER_TABLE 750u
#define OLDEST_KEY 0u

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

struct limits {
    size_t cache_bytes, max_open_tables;
};

/* Opens the store with memtable limits that exceed the memory budget, so that indexes and filters
 * get no memory beyond the block cache. */
static void open_store(struct limits limits)
{
    struct varve_options options;
    rig_options(&options);
    options.memtable_bytes = options.table_bytes = MIB(2);
    options.max_memtables = 64;
    options.level0_trigger = 64;
    options.level0_stop = 65;
    options.compression = VARVE_COMPRESSION_LZ4;
    options.memory_budget_bytes = MEMORY_BUDGET_BYTES;
    options.block_cache_bytes = limits.cache_bytes;
    options.max_open_tables = limits.max_open_tables;
    db = rig_open(fault_env_env(fault), &options);
}

static void open_with_cache_far_smaller_than_the_indexes(void)
{
    open_store((struct limits){SMALL_CACHE_BYTES, ALL_TABLES});
}

static void store_make(void)
{
    uint8_t key[KEY_BYTES], value[VALUE_BYTES] = {0};
    crash = crash_env_new(1);
    fault = fault_env_new(crash_env_env(crash));
    open_with_cache_far_smaller_than_the_indexes();
    for (uint64_t i = 0; i < KEYS; i++) {
        fixed64_encode(value, 2 * i);
        must_ok(varve_put(db, key_of(2 * i, key), varve_slice_of(value, sizeof value),
                          VARVE_SYNC_OFF, NULL));
        if ((i + 1) % KEYS_PER_TABLE == 0)
            must_ok(varve_flush(db, true)); /* Check cannot assert outside a test */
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

static enum varve_status get_with(uint64_t number, unsigned flags)
{
    uint8_t key[KEY_BYTES];
    struct varve_value value = {0};
    enum varve_status status = varve_get_with(db, key_of(number, key), NULL, flags, &value);
    must(status != VARVE_OK || fixed64_decode(value.data.data) == number);
    varve_value_release(&value);
    return status;
}

static enum varve_status get(uint64_t number)
{
    return get_with(number, 0);
}

struct gets {
    uint64_t seed; /* chooses the keys */
    unsigned count;
    bool of_missing_keys;
};

/* Looks up random keys, and returns the average number of bytes read from disk per get. */
static uint64_t bytes_read_per_get(struct gets gets)
{
    struct prng prng = prng_make(gets.seed);
    const uint64_t before = fault_env_read_bytes(fault);
    for (unsigned i = 0; i < gets.count; i++)
        must(get(2 * prng_below(&prng, KEYS) + gets.of_missing_keys) ==
             (gets.of_missing_keys ? VARVE_NOT_FOUND : VARVE_OK));
    return (fault_env_read_bytes(fault) - before) / gets.count;
}

static void get_random_keys(struct gets gets)
{
    (void)bytes_read_per_get(gets);
}

/* If whole indexes do not fit, tables stay open and fetch small parts of their index and filter.
 * GET_BYTES_MAX is one such partition of each, and one data block. */
SERIAL_TEST(get_reads_only_partitions_of_indexes_that_do_not_fit_into_the_cache)
{
    const uint64_t half_a_block = 500; /* a missing key rarely gets past the filter */
    open_with_cache_far_smaller_than_the_indexes();
    get_random_keys((struct gets){.seed = 1, .count = GETS}); /* opens all tables */
    const uint64_t opens = fault_env_calls(fault, FAULT_OPEN);

    const uint64_t per_hit = bytes_read_per_get((struct gets){.seed = 2, .count = GETS});
    const uint64_t per_miss =
        bytes_read_per_get((struct gets){.seed = 3, .count = GETS, .of_missing_keys = true});

    ck_assert_uint_le(per_hit, GET_BYTES_MAX);
    ck_assert_uint_le(per_miss, half_a_block);
    ck_assert_uint_eq(fault_env_calls(fault, FAULT_OPEN), opens);
    ck_assert_uint_le(rig_stats(db).cache_bytes, SMALL_CACHE_BYTES);

    /* Partitions that are used again and again stay in the cache. */
    const struct gets hot_keys = {.seed = 4, .count = 10};
    for (int round = 0; round < 100; round++)
        get_random_keys(hot_keys);
    ck_assert_uint_eq(bytes_read_per_get(hot_keys), 0);
    must_ok(varve_close(db));
}

/* Most gets have to open their table again. The cache has room for all indexes, but reading a whole
 * one of about 190 KB for each get would be slow. */
SERIAL_TEST(at_the_limit_of_open_tables_an_open_reads_only_the_partition_map)
{
    const size_t max_open_tables = 16;
    const uint64_t open_bytes_max =
        14000; /* with these keys, the map is a sixteenth of the index */
    open_store((struct limits){.cache_bytes = MIB(16), .max_open_tables = max_open_tables});
    ck_assert_uint_ge(rig_stats(db).tables, 2 * max_open_tables);
    get_random_keys((struct gets){.seed = 1, .count = GETS}); /* reaches the limit */

    const uint64_t per_get = bytes_read_per_get((struct gets){.seed = 2, .count = GETS});

    ck_assert_uint_le(per_get, GET_BYTES_MAX + open_bytes_max);
    must_ok(varve_close(db));
}

/* Each key fills a block, so a scan without readahead would make one read for each key. */
TEST(scan_of_partitioned_tables_reads_several_blocks_at_a_time)
{
    struct varve_iterator *it = NULL;
    uint64_t seen = 0;
    open_with_cache_far_smaller_than_the_indexes();
    const uint64_t reads_before = fault_env_calls(fault, FAULT_READ);

    must_ok(varve_iterator_new(db, NULL, &it));
    enum varve_status status = varve_iterator_seek_first(it);
    for (; status == VARVE_OK; status = varve_iterator_next(it))
        must(fixed64_decode(varve_iterator_value(it).data) == 2 * seen++); /* the even numbers */

    ck_status(status, VARVE_END);
    ck_assert_uint_eq(seen, KEYS);
    ck_assert_uint_lt(fault_env_calls(fault, FAULT_READ) - reads_before, KEYS / 4);
    varve_iterator_free(it);
    ck_assert_uint_eq(rig_stats(db).memory_read_bytes, 0); /* the readahead buffers are freed */
    must_ok(varve_close(db));
}

/*
 * Leaves the oldest table open and partitioned, with none of its partitions in the cache. The
 * newest tables have their whole index and filter in memory, because the scan opens them first and
 * pins them.
 */
static void open_all_tables_by_a_scan_with_a_small_cache(void)
{
    const struct varve_iterator_options options = {.fill_cache = false};
    struct varve_iterator *it = NULL;
    open_with_cache_far_smaller_than_the_indexes();
    must_ok(varve_iterator_new(db, &options, &it));
    must_ok(varve_iterator_seek_first(it));
    varve_iterator_free(it);
}

/* The scan has pinned tables with their whole index, so they could not be closed when others needed
 * the room. A partitioned table looks at the room again after one use for each KiB of its index. */
TEST(tables_that_were_pinned_beyond_the_cache_size_are_closed_later)
{
    const int plenty_of_uses = 1000;
    open_all_tables_by_a_scan_with_a_small_cache();
    ck_assert_uint_gt(rig_stats(db).memory_table_bytes, SMALL_CACHE_BYTES);

    for (int i = 0; i < plenty_of_uses; i++)
        must_ok(get(OLDEST_KEY)); /* its table is partitioned */

    ck_assert_uint_lt(rig_stats(db).memory_table_bytes, SMALL_CACHE_BYTES);
    must_ok(varve_close(db));
}

/* The three reads of a get from a partitioned table, in their order. */
static const struct table_read {
    const char *name;
    uint64_t nth;
    bool is_filter;
} reads_of_a_get[] = {
    {"filter partition", .nth = 1, .is_filter = true},
    {"index partition", .nth = 2},
    {"data block", .nth = 3},
};

/* A get from a partitioned table reads a part of the filter, a part of the index, and a data block.
 * One of them is missing from the page cache, but only for the first attempt. */
TEST_EACH(non_blocking_get_never_reads_a_partition_from_the_disk, read, reads_of_a_get)
{
    open_all_tables_by_a_scan_with_a_small_cache();
    const uint64_t blocking_reads = fault_env_calls(fault, FAULT_READ);
    fault_env_set_rule(fault, &(struct fault_rule){.operations = FAULT_READ_CACHED,
                                                   .nth_call = read->nth,
                                                   .status = VARVE_WOULD_BLOCK});

    ck_status(get_with(OLDEST_KEY, VARVE_GET_CACHED), VARVE_WOULD_BLOCK);
    ck_ok(get_with(OLDEST_KEY, VARVE_GET_CACHED));

    ck_assert_uint_eq(fault_env_calls(fault, FAULT_READ), blocking_reads);
    fault_env_set_rule(fault, NULL);
    must_ok(varve_close(db));
}

/* A get from a partitioned table reads a part of the filter, a part of the index, and a data block.
 * It can do without the filter. Other damage fails it, and marks the table for a check. */
TEST_EACH(get_survives_a_damaged_read_only_if_that_is_of_the_filter, read, reads_of_a_get)
{
    const bool clears_suspicion = true;
    open_all_tables_by_a_scan_with_a_small_cache();
    fault_env_set_rule(fault, &(struct fault_rule){.operations = FAULT_READ,
                                                   .nth_call = read->nth,
                                                   .read = FAULT_READ_DAMAGED});

    const enum varve_status status = get(OLDEST_KEY);

    ck_assert_uint_eq(fault_env_selected_calls(fault), 1);
    ck_status(status, read->is_filter ? VARVE_OK : VARVE_CORRUPT);
    const bool is_suspected = table_cache_suspected(db->tables, clears_suspicion) != 0;
    ck_assert_int_eq(is_suspected, !read->is_filter);
    fault_env_set_rule(fault, NULL);
    must_ok(varve_close(db));
}

/* The service limits a request by `read_bytes`. An absent key may cost nothing but filters. */
TEST(get_of_an_absent_key_counts_the_partition_of_the_filter_that_it_has_read)
{
    uint8_t key[KEY_BYTES];
    struct varve_value value = {0};
    open_all_tables_by_a_scan_with_a_small_cache();
    const uint64_t before = fault_env_read_bytes(fault);

    ck_status(varve_get(db, key_of(OLDEST_KEY + 1, key), NULL, &value), VARVE_NOT_FOUND);

    ck_assert_uint_gt(value.read_bytes, 0);
    ck_assert_uint_eq(value.read_bytes, fault_env_read_bytes(fault) - before);
    must_ok(varve_close(db));
}

/* Compactions load the whole filter of a quarantined table, even if the table is partitioned. */
TEST(loading_the_whole_filter_of_a_partitioned_table_is_charged_once)
{
    struct table_handle *handle = NULL;
    open_all_tables_by_a_scan_with_a_small_cache(); /* the oldest table is partitioned */
    const struct version *version = db->versions.manifest.mu.state.version;
    const struct run *oldest = &version->levels[0].runs[version->levels[0].run_count - 1];
    must_ok(table_cache_acquire(db->tables, oldest->tables[0], &handle, NULL));
    const struct partition_map *map = sstable_reader_partitions(table_handle_reader(handle));
    const uint64_t filter_bytes = map->filter.size + SSTABLE_BLOCK_TRAILER_BYTES;
    const uint64_t bytes_before = rig_stats(db).memory_table_bytes;

    for (int loads = 0; loads < 2; loads++) {
        must_ok(table_cache_load_filter(db->tables, handle));
        ck_assert_uint_eq(rig_stats(db).memory_table_bytes, bytes_before + filter_bytes);
    }
    table_cache_release(db->tables, handle);
    must_ok(varve_close(db));
}

/* A negative number gives the memory back. */
static void let_others_take_memory(int64_t bytes)
{
    memory_budget_charge(&db->core.memory, MEMORY_READS, bytes);
    table_cache_trim(db->tables, 0);
}

static void *get_many_random_keys(void *seed)
{
    get_random_keys((struct gets){.seed = (uintptr_t)seed, .count = 4 * GETS});
    return NULL;
}

/* A resident table has its whole index in memory, and a partitioned one only a small map. */
TEST(tables_are_partitioned_while_memory_is_short_and_become_resident_again)
{
    const size_t cache_bytes = MIB(12);
    pthread_t threads[2];
    open_store((struct limits){.cache_bytes = cache_bytes, .max_open_tables = ALL_TABLES});
    get_random_keys((struct gets){.seed = 1, .count = GETS});
    const uint64_t all_resident = rig_stats(db).memory_table_bytes;
    ck_assert_uint_gt(all_resident, MIB(7)); /* the indexes have about KEYS * KEY_BYTES */

    /* Without any free memory, the cache keeps a quarter of its size. No table has to close. */
    let_others_take_memory((int64_t)MEMORY_BUDGET_BYTES);
    get_random_keys((struct gets){.seed = 2, .count = GETS});
    ck_assert_uint_lt(rig_stats(db).memory_table_bytes, cache_bytes / 4);
    ck_assert_uint_eq(rig_stats(db).tables_open, rig_stats(db).tables);

    let_others_take_memory(-(int64_t)MEMORY_BUDGET_BYTES);
    for (uintptr_t seed = 0; seed < COUNT_OF(threads); seed++)
        ck_assert_int_eq(pthread_create(&threads[seed], NULL, get_many_random_keys, (void *)seed),
                         0);
    for (size_t i = 0; i < COUNT_OF(threads); i++)
        pthread_join(threads[i], NULL);
    ck_assert_uint_eq(rig_stats(db).memory_table_bytes, all_resident);
    must_ok(varve_close(db));
}

int main(void)
{
    store_make();
    int code = suite_run(NULL, NULL);
    store_free();
    return code;
}
