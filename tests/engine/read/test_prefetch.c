/*
 * The disk reads of many gets, of conditions and of the runs of a seek overlap. The tests count the
 * round trips of a simulated disk (fault_env.h). table/test_readahead.c has those of long scans.
 */
#include <string.h>

#include "engine/table/table_cache.h"
#include "fixture.h"
#include "must.h"
#include "sizes.h"
#include "suite.h"

#define RUNS 8u
#define KEY_BYTES 200u

static const struct layout {
    const char *name;
    unsigned key_count;
    size_t value_bytes;
    bool is_partitioned;
    unsigned reads_of_a_get, reads_of_a_seek; /* that depend on each other */
} layouts[] = {
    {"data blocks", 8000, 500, .reads_of_a_get = 1, .reads_of_a_seek = 1},
    {"data blocks and value blocks", 800, 20000, .reads_of_a_get = 2, .reads_of_a_seek = 1},
    {"partitions of filters and indexes, and data blocks", 48000, 100, .is_partitioned = true,
     .reads_of_a_get = 3, .reads_of_a_seek = 2},
};
static const struct layout *const data_blocks = &layouts[0];

/* Long keys with a common prefix make large indexes. The key is valid until the test ends. */
static struct varve_slice key_of(unsigned number)
{
    static uint8_t keys[48000][KEY_BYTES];
    uint8_t *key = keys[number];
    memset(key, 'k', KEY_BYTES);
    key[0] = (uint8_t)(number >> 15);
    key[1] = (uint8_t)(number >> 7);
    key[KEY_BYTES - 1] = (uint8_t)(number & 127);
    return varve_slice_of(key, KEY_BYTES);
}

/* Opens a store in which key n is in run n % RUNS. Its tables are open and have their filters, and
 * hardly any block is in memory. */
static void open_cold_store(struct fixture *f, const struct layout *layout)
{
    static const uint8_t zeros[MIB(1)];
    fixture_prepare(f);
    fixture_add_faults(f);
    f->options.block_bytes = KIB(1);
    f->options.memtable_bytes = f->options.table_bytes = MIB(8);
    f->options.memtable_entries = layout->key_count;
    f->options.compression = VARVE_COMPRESSION_NONE;
    f->options.level0_trigger = RUNS + 1;
    f->options.level0_stop = RUNS + 2;
    f->options.max_value_bytes = sizeof zeros;
    f->options.max_open_tables = 100;
    fixture_open(f);
    for (unsigned run = 0; run < RUNS; run++) {
        for (unsigned n = run; n < layout->key_count; n += RUNS)
            must_ok(varve_put(f->db, key_of(n), varve_slice_of(zeros, layout->value_bytes),
                              VARVE_SYNC_OFF, NULL));
        rig_flush(f->db);
    }
    fixture_close(f);

    /* If the memtables may take the whole budget, indexes have to fit into the block cache. */
    f->options.block_cache_bytes = layout->is_partitioned ? KIB(256) : MIB(16);
    f->options.max_memtables = 64;
    f->options.memory_budget_bytes = MIB(256);
    fixture_open(f);

    /* The first tables are opened as resident ones, and only later as partitioned ones. */
    struct varve_value value;
    for (unsigned i = 0; i < 40 * RUNS; i++)
        must_ok(varve_get_with(f->db, key_of(RUNS + i % RUNS), NULL, VARVE_GET_NO_VALUE, &value));
    fault_env_empty_page_cache(f->fault);
}

/* Returns the number of the i-th of 100 keys that lie all over the store, and in all runs. */
static unsigned spread(const struct layout *layout, unsigned i)
{
    return 3 * RUNS + i * ((layout->key_count / 100 - 1) | 1);
}

static void expect_get(struct fixture *f, struct varve_slice key, size_t value_bytes)
{
    struct varve_value value = {0};
    ck_ok(varve_get(f->db, key, NULL, &value));
    ck_assert_uint_eq(value.data.size, value_bytes);
    varve_value_release(&value);
}

/* A false positive of a filter leads to a block that was not needed, and hides the right one from
 * the prefetch. Of 100 keys in eight runs, a few have one, and then wait like single gets. */
#define FALSE_POSITIVES_MAX 4u

TEST_EACH(hundred_prefetched_gets_wait_about_as_often_as_one, layout, layouts)
{
    struct varve_slice keys[100];
    struct fixture f;
    open_cold_store(&f, layout);
    for (unsigned i = 0; i < 100; i++)
        keys[i] = key_of(spread(layout, i));
    const uint64_t gets_before = rig_stats(f.db).gets;

    ck_assert_uint_eq(varve_prefetch(f.db, keys, 100, /* flags */ 0), 100);
    for (unsigned i = 0; i < 100; i++)
        expect_get(&f, keys[i], layout->value_bytes);

    const uint64_t round_trips = fault_env_disk_traffic(f.fault).round_trips;
    ck_assert_uint_ge(round_trips, layout->reads_of_a_get);
    ck_assert_uint_le(round_trips, layout->reads_of_a_get * (1 + FALSE_POSITIVES_MAX));
    ck_assert_uint_eq(rig_stats(f.db).gets, gets_before + 100); /* a prefetch is no get */
    fixture_close_and_deinit(&f);
}

TEST_EACH(keys_of_a_hundred_conditions_are_read_together_and_without_values, layout, layouts)
{
    struct varve_batch *batch = NULL;
    struct fixture f;
    open_cold_store(&f, layout);
    must_ok(varve_batch_new(&batch));
    for (unsigned i = 0; i < 100; i++) {
        const struct varve_check is_absent = {
            .key = key_of(spread(layout, i)), .revisions = &(uint64_t){0}, .revision_count = 1};
        must_ok(varve_batch_check(batch, &is_absent));
    }
    must_ok(varve_batch_put(batch, varve_slice_str("new"), varve_slice_str("")));

    ck_status(varve_write(f.db, batch, VARVE_SYNC_OFF, NULL), VARVE_CONFLICT);

    const struct disk_traffic traffic = fault_env_disk_traffic(f.fault);
    ck_assert_uint_le(traffic.round_trips, layout->reads_of_a_get * (1 + FALSE_POSITIVES_MAX));
    ck_assert_uint_lt(traffic.bytes, 100 * 20000); /* the large values */
    varve_batch_free(batch);
    fixture_close_and_deinit(&f);
}

TEST(prefetch_covers_at_most_128_keys_and_passes_over_invalid_ones)
{
    static const uint8_t too_long[VARVE_KEY_BYTES_MAX + 1];
    struct varve_slice keys[200] = {{0}, {too_long, sizeof too_long}};
    struct fixture f;
    open_cold_store(&f, data_blocks);
    for (unsigned i = 2; i < 200; i++)
        keys[i] = key_of(i * 33); /* each in a page of its own */

    ck_assert_uint_eq(varve_prefetch(f.db, keys, 200, /* flags */ 0), 128);

    /* A block of 1 KiB may lie in two pages. */
    ck_assert_uint_le(fault_env_disk_traffic(f.fault).bytes, 126 * KIB(8));
    fixture_close_and_deinit(&f);
}

TEST(prefetch_of_large_values_ends_after_4_mib)
{
    const struct layout large_values = {.key_count = 4 * RUNS, .value_bytes = MIB(1)};
    struct varve_slice keys[4 * RUNS];
    struct fixture f;
    open_cold_store(&f, &large_values);
    for (unsigned i = 0; i < 4 * RUNS; i++)
        keys[i] = key_of(i);

    ck_assert_uint_eq(varve_prefetch(f.db, keys, 4 * RUNS, /* flags */ 0), 4);

    ck_assert_uint_lt(fault_env_disk_traffic(f.fault).bytes, MIB(5));
    fixture_close_and_deinit(&f);
}

/* A prefetch reads what is in the page cache, to see whether another read follows. */
TEST(prefetch_of_values_in_the_page_cache_ends_after_4_mib_and_caches_none)
{
    const struct layout large_values = {.key_count = 4 * RUNS, .value_bytes = KIB(250)};
    struct varve_slice keys[4 * RUNS];
    struct fixture f;
    open_cold_store(&f, &large_values);
    for (unsigned i = 0; i < 4 * RUNS; i++)
        keys[i] = key_of(i);
    const struct varve_iterator_options without_cache = {.fill_cache = false};
    struct varve_iterator *it = NULL;
    must_ok(varve_iterator_new(f.db, &without_cache, &it));
    enum varve_status status = varve_iterator_seek_first(it);
    while (status == VARVE_OK) /* brings all values into the page cache */
        status = varve_iterator_next(it);
    varve_iterator_free(it);
    const uint64_t cached_bytes = rig_stats(f.db).memory_cache_bytes;

    ck_assert_uint_eq(varve_prefetch(f.db, keys, 4 * RUNS, /* flags */ 0), 17); /* 4,250 KiB */

    ck_assert_uint_eq(rig_stats(f.db).memory_cache_bytes, cached_bytes);
    fixture_close_and_deinit(&f);
}

/* Seeks in a new iterator over the keys from `start` to `end`, on an empty page cache. Checks the
 * key that it finds, and returns the round trips. */
static uint64_t round_trips_of_seek(struct fixture *f,
                                    enum varve_status (*seek)(struct varve_iterator *it),
                                    struct varve_slice start, struct varve_slice end,
                                    unsigned expected)
{
    const struct varve_iterator_options options = {.start = start, .end = end, .keys_only = true};
    struct varve_iterator *it = NULL;
    fault_env_empty_page_cache(f->fault);
    must_ok(varve_iterator_new(f->db, &options, &it));
    ck_ok(seek(it));
    ck_assert_int_eq(varve_slice_compare(varve_iterator_key(it), key_of(expected)), 0);
    varve_iterator_free(it);
    return fault_env_disk_traffic(f->fault).round_trips;
}

/* One run after the other would take at least eight round trips. */
TEST_EACH(seek_reads_all_runs_together, layout, layouts)
{
    const struct varve_slice none = {0};
    const unsigned middle = layout->key_count / 2, last = layout->key_count - 1;
    struct fixture f;
    open_cold_store(&f, layout);

    /* A run may need the neighbor of its first block too. */
    const uint64_t most = layout->reads_of_a_seek + 1;
    ck_assert_uint_le(round_trips_of_seek(&f, varve_iterator_seek_first, none, none, 0), most);
    ck_assert_uint_le(round_trips_of_seek(&f, varve_iterator_seek_last, none, none, last), most);
    ck_assert_uint_le(
        round_trips_of_seek(&f, varve_iterator_seek_first, key_of(middle), none, middle), most);
    ck_assert_uint_le(
        round_trips_of_seek(&f, varve_iterator_seek_last, none, key_of(middle), middle - 1), most);
    fixture_close_and_deinit(&f);
}

/* Such a kernel cannot tell what is in its page cache. */
TEST(seek_and_prefetch_work_without_non_blocking_reads)
{
    const struct varve_slice key = key_of(4000), none = {0};
    struct fixture f;
    open_cold_store(&f, data_blocks);
    fault_env_set_rule(f.fault, &(struct fault_rule){.operations = FAULT_READ_CACHED,
                                                     .nth_call = 1,
                                                     .is_permanent = true,
                                                     .status = VARVE_WOULD_BLOCK});

    ck_assert_uint_le(round_trips_of_seek(&f, varve_iterator_seek_first, key, none, 4000), 2);
    ck_assert_uint_eq(varve_prefetch(f.db, &key, 1, /* flags */ 0), 1);
    expect_get(&f, key, data_blocks->value_bytes);

    fixture_close_and_deinit(&f);
}

/* A flush may be freeing the runs of a paused iterator while its owner frees their fetcher. */
TEST(iterator_of_a_run_is_freed_without_the_fetcher_of_its_seeks)
{
    struct entry_iterator *it = NULL;
    struct fixture f;
    open_cold_store(&f, data_blocks);
    const struct run *run = &f.db->versions.manifest.mu.state.version->levels[0].runs[0];
    struct cache_fetcher fetcher = block_cache_own_fetcher(f.db->blocks);
    must_ok(run_iterator_new(f.db->tables, run, /* fill */ true, &it));
    run_iterator_use_fetcher(it, &fetcher, /* is_small */ false);
    it->ops->seek_first(it);
    ck_assert(it->valid);

    fetcher = (struct cache_fetcher){0};
    entry_iterator_free(it);

    fixture_close_and_deinit(&f); /* which asserts that no block is still pinned */
}
