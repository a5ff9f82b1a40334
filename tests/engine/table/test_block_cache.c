/* The block cache: which blocks it keeps and evicts, that pinned blocks stay valid, and
 * concurrent use. */
#include <pthread.h>
#include <stdlib.h>

#include "engine/table/block_cache.h"
#include "engine/table/hazard.h"
#include "format/filename.h"
#include "os/pages.h"
#include "prng.h"
#include "suite.h"
#include "table_files.h"

#define SHARDS 16u
#define ADMISSION_PERIOD 8 /* a full shard admits only every Nth block */
#define TABLES 2u
#define ENTRIES 2000u
#define BLOCK_BYTES_MAX (2 * TABLE_FILES_BLOCK_BYTES) /* includes the cache's overhead */
#define ROOMY_BYTES (64u << 20)

struct fixture {
    struct tmpdir dir;
    struct array array;
    struct table *tables[TABLES];
    struct sstable_reader *readers[TABLES];
    struct block_handle *blocks[TABLES];
    size_t block_count; /* of each table */
    struct memory_budget memory;
    struct block_cache *cache;
    struct block_fetcher *fetcher;
};

static void set_up_together(struct fixture *f, size_t budget_bytes, size_t together_bytes)
{
    *f = (struct fixture){0};
    tmpdir_make(&f->dir);
    table_files_fill(&f->array, ENTRIES, 100);
    for (size_t i = 0; i < TABLES; i++) {
        uint64_t file_id = 10 + i;
        char path[FILENAME_BYTES_MAX];
        f->tables[i] = table_files_write(&f->dir, file_id, &f->array, 0, ENTRIES);
        ck_assert_int_eq(filename_path(path, f->dir.path, FILE_TABLE, file_id), VARVE_OK);
        ck_assert_int_eq(sstable_reader_open(env_posix(), path, file_id,
                                             f->tables[i]->meta.file_bytes, &f->readers[i], NULL),
                         VARVE_OK);
        f->blocks[i] = table_files_blocks(f->readers[i], &f->block_count);
    }
    ck_assert_uint_gt(f->block_count, 300);
    memory_budget_init(&f->memory, SIZE_MAX);
    ck_assert_int_eq(block_cache_new(budget_bytes, together_bytes, &f->memory, &f->cache),
                     VARVE_OK);
    f->fetcher = block_cache_fetcher(f->cache);
}

static void set_up(struct fixture *f, size_t budget_bytes)
{
    set_up_together(f, budget_bytes, budget_bytes);
}

static void tear_down(struct fixture *f)
{
    block_cache_free(f->cache);
    memory_budget_deinit(&f->memory);
    for (size_t i = 0; i < TABLES; i++) {
        free(f->blocks[i]);
        sstable_reader_free(f->readers[i]);
        table_unref(f->tables[i]);
    }
    array_deinit(&f->array);
    tmpdir_remove(&f->dir);
}

static struct block_ref fetch(struct fixture *f, size_t table, size_t block, bool fill)
{
    struct block_ref ref = {0};
    ck_assert_int_eq(
        f->fetcher->fetch(f->fetcher, f->readers[table], f->blocks[table][block], fill, &ref),
        VARVE_OK);
    return ref;
}

static enum varve_status fetch_at(struct fixture *f, size_t table, size_t block, bool fill,
                                  struct block_ref *ret)
{
    struct sstable_reader *reader = f->readers[table];
    return block_fetch_at(f->fetcher, reader, sstable_reader_index(reader), block, fill, ret);
}

static void release(struct fixture *f, struct block_ref *ref)
{
    f->fetcher->release(f->fetcher, ref);
    ck_assert_ptr_null(ref->pin);
    f->fetcher->release(f->fetcher, ref); /* releasing a zeroed reference is allowed */
}

static bool holds_block(struct fixture *f, size_t table, size_t block, struct varve_slice data)
{
    uint8_t *expected = NULL;
    size_t size = 0;
    if (sstable_reader_read_block(f->readers[table], f->blocks[table][block], &expected, &size) !=
        VARVE_OK)
        return false;
    bool same = varve_slice_compare(varve_slice_of(expected, size), data) == 0;
    buffer_free(expected);
    return same;
}

static struct block_cache_stats stats_of(struct fixture *f)
{
    struct block_cache_stats stats = {0};
    block_cache_stats(f->cache, &stats);
    return stats;
}

TEST(second_fetch_hits)
{
    struct fixture f;
    set_up(&f, ROOMY_BYTES);
    for (int round = 0; round < 2; round++)
        for (size_t i = 0; i < f.block_count; i++)
            for (size_t t = 0; t < TABLES; t++) {
                struct block_ref ref = fetch(&f, t, i, true), again = fetch(&f, t, i, false);
                ck_assert(holds_block(&f, t, i, ref.data));
                ck_assert_ptr_eq(ref.pin, again.pin);
                release(&f, &ref);
                release(&f, &again);
            }
    struct block_cache_stats stats = stats_of(&f);
    /* Lookups that do not fill the cache are not counted. */
    ck_assert_uint_eq(stats.lookups, 2 * TABLES * f.block_count);
    ck_assert_uint_eq(stats.hits, TABLES * f.block_count);
    ck_assert_uint_eq(stats.block_reads, TABLES * f.block_count);
    ck_assert_uint_gt(stats.block_read_bytes, stats.block_reads * 100);
    ck_assert_uint_ge(stats.bytes, stats.block_read_bytes);
    ck_assert_uint_eq(stats.bytes_max, ROOMY_BYTES);
    ck_assert_uint_eq(stats.evictions, 0);
    tear_down(&f);
}

TEST(blocks_not_admitted)
{
    struct fixture f;
    set_up(&f, ROOMY_BYTES);
    for (int round = 0; round < 3; round++) {
        struct block_ref ref = fetch(&f, 0, 5, false);
        ck_assert(holds_block(&f, 0, 5, ref.data));
        release(&f, &ref);
    }
    ck_assert_uint_eq(stats_of(&f).block_reads, 3);
    ck_assert_uint_eq(stats_of(&f).bytes, 0);
    tear_down(&f);
}

TEST(budget_is_kept)
{
    struct fixture f;
    const size_t budget = SHARDS * 4 * BLOCK_BYTES_MAX;
    set_up(&f, budget);
    struct block_ref pinned[3];
    for (size_t i = 0; i < 3; i++)
        pinned[i] = fetch(&f, 0, i, true);
    for (size_t i = 0; i < ADMISSION_PERIOD * f.block_count; i++) {
        struct block_ref ref = fetch(&f, 1, i % f.block_count, true);
        release(&f, &ref);
        ck_assert_uint_le(stats_of(&f).bytes, budget);
    }
    struct block_cache_stats stats = stats_of(&f);
    ck_assert_uint_gt(stats.evictions, f.block_count / 2);
    ck_assert_uint_gt(stats.bytes, budget / 4);
    for (size_t i = 0; i < 3; i++) {
        ck_assert(holds_block(&f, 0, i, pinned[i].data));
        struct block_ref ref = fetch(&f, 0, i, true);
        ck_assert_ptr_eq(ref.pin, pinned[i].pin); /* it was never evicted */
        release(&f, &ref);
        release(&f, &pinned[i]);
    }
    tear_down(&f);
}

/* A frequently used block survives a scan of others. */
TEST(second_chance)
{
    struct fixture f;
    set_up(&f, SHARDS * 8 * BLOCK_BYTES_MAX);
    size_t misses = 0;
    for (size_t i = 0; i < ADMISSION_PERIOD * f.block_count; i++) {
        uint64_t reads = stats_of(&f).block_reads;
        struct block_ref hot = {0};
        ck_assert_int_eq(fetch_at(&f, 0, 7, true, &hot), VARVE_OK);
        release(&f, &hot);
        misses += stats_of(&f).block_reads != reads;
        struct block_ref ref = fetch(&f, 1, i % f.block_count, true);
        release(&f, &ref);
    }
    ck_assert_uint_gt(stats_of(&f).evictions, 100);
    ck_assert_uint_eq(misses, 1);
    tear_down(&f);
}

/* A repeated scan over more blocks than the cache holds still gets many hits. Plain LRU would evict
 * each block before its next use. */
TEST(loop_over_more_than_fits)
{
    struct fixture f;
    set_up(&f, SHARDS * 8 * BLOCK_BYTES_MAX);
    const size_t rounds = 10;
    for (size_t i = 0; i < rounds * f.block_count; i++) {
        struct block_ref ref = fetch(&f, 1, i % f.block_count, true);
        ck_assert(holds_block(&f, 1, i % f.block_count, ref.data));
        release(&f, &ref);
    }
    struct block_cache_stats stats = stats_of(&f);
    ck_assert_uint_gt(stats.evictions, f.block_count / 2);
    ck_assert_uint_gt(stats.hits, f.block_count);
    tear_down(&f);
}

/* Fetches succeed even if all cached blocks are pinned or the budget is too small for one block. */
TEST(memory_exhausted)
{
    static const size_t budgets[] = {0, SHARDS * 100, SHARDS * 2 * BLOCK_BYTES_MAX};
    for (size_t b = 0; b < sizeof budgets / sizeof *budgets; b++) {
        struct fixture f;
        set_up(&f, budgets[b]);
        struct block_ref *refs = calloc(f.block_count, sizeof *refs);
        ck_assert_ptr_nonnull(refs);
        for (size_t i = 0; i < f.block_count; i++)
            refs[i] = fetch(&f, 0, i, true);
        ck_assert_uint_le(stats_of(&f).bytes, budgets[b]);
        for (size_t i = 0; i < f.block_count; i++) {
            ck_assert(holds_block(&f, 0, i, refs[i].data));
            release(&f, &refs[i]);
        }
        free(refs);
        tear_down(&f);
    }
}

TEST(charges_reduce_the_capacity)
{
    struct fixture f;
    const int64_t budget = SHARDS * 16 * BLOCK_BYTES_MAX;
    set_up(&f, (size_t)budget);
    for (size_t i = 0; i < f.block_count; i++) {
        struct block_ref ref = fetch(&f, 0, i, true);
        release(&f, &ref);
    }
    ck_assert_uint_gt(stats_of(&f).bytes, (uint64_t)budget / 2);
    block_cache_charge(f.cache, budget * 3 / 4);
    ck_assert_uint_eq(stats_of(&f).charged_bytes, (uint64_t)budget * 3 / 4);
    ck_assert_uint_le(stats_of(&f).bytes, (uint64_t)budget / 4);
    block_cache_charge(f.cache, budget);
    ck_assert_uint_eq(stats_of(&f).bytes, 0);
    struct block_ref ref = fetch(&f, 0, 1, true);
    release(&f, &ref);
    ck_assert_uint_eq(stats_of(&f).bytes, 0);
    block_cache_charge(f.cache, -budget);
    block_cache_charge(f.cache, -budget * 3 / 4);
    ck_assert_uint_eq(stats_of(&f).charged_bytes, 0);
    ref = fetch(&f, 0, 1, true);
    release(&f, &ref);
    ck_assert_uint_gt(stats_of(&f).bytes, 0);
    tear_down(&f);
}

static void fetch_all(struct fixture *f)
{
    for (size_t t = 0; t < TABLES; t++)
        for (size_t i = 0; i < f->block_count; i++) {
            struct block_ref ref = fetch(f, t, i, true);
            release(f, &ref);
        }
}

/* If indexes and filters exceed the cache's budget, an eighth of the cache remains for blocks, as
 * long as the total memory budget allows it. */
TEST(charges_beyond_the_budget)
{
    struct fixture f;
    const int64_t budget = SHARDS * 64 * BLOCK_BYTES_MAX;
    set_up_together(&f, (size_t)budget, (size_t)budget * 2);
    block_cache_charge(f.cache, budget * 5 / 4); /* leaves room for budget / 8 of blocks */
    fetch_all(&f);
    ck_assert_uint_le(stats_of(&f).bytes, (uint64_t)budget / 8);
    ck_assert_uint_gt(stats_of(&f).bytes, (uint64_t)budget / 32);
    ck_assert_uint_eq(stats_of(&f).bytes_max, (uint64_t)budget * 2);
    block_cache_charge(f.cache, budget / 2);
    ck_assert(!block_cache_tables_are_over(f.cache, 0));
    f.memory.limit_bytes = (size_t)budget * 3;
    ck_assert(!block_cache_tables_are_over(f.cache, 0));
    ck_assert(block_cache_tables_are_over(f.cache, (size_t)budget));
    f.memory.limit_bytes = (size_t)budget / 4 * 7; /* the charges exceed 90 % of this limit */
    block_cache_trim(f.cache, 0);
    ck_assert(block_cache_tables_are_over(f.cache, 0));
    ck_assert_uint_eq(stats_of(&f).bytes, 0);
    f.memory.limit_bytes = SIZE_MAX;
    block_cache_charge(f.cache, budget * 9 / 64);
    ck_assert(block_cache_tables_are_over(f.cache, 0));
    fetch_all(&f);
    ck_assert_uint_le(stats_of(&f).bytes, (uint64_t)budget * 7 / 64);
    ck_assert_uint_gt(stats_of(&f).bytes, 0);
    block_cache_charge(f.cache, budget * 7 / 64);
    ck_assert_uint_eq(stats_of(&f).bytes, 0);
    block_cache_charge(f.cache, -2 * budget);
    ck_assert(!block_cache_tables_are_over(f.cache, 0));
    tear_down(&f);
}

TEST(failed_read_is_not_cached)
{
    struct fixture f;
    set_up(&f, ROOMY_BYTES);
    struct block_handle bad = f.blocks[0][2];
    bad.offset++; /* the checksum includes the block's offset */
    for (int i = 0; i < 2; i++) {
        struct block_ref ref = {0};
        ck_assert_int_eq(f.fetcher->fetch(f.fetcher, f.readers[0], bad, true, &ref), VARVE_CORRUPT);
        ck_assert_ptr_null(ref.pin);
    }
    ck_assert_uint_eq(stats_of(&f).bytes, 0);
    tear_down(&f);
}

/* The first fetch reads the block and the second offers it. */
static struct block_ref fetch_by_hint(struct fixture *f, size_t table, size_t block)
{
    struct block_ref ref = {0};
    for (int i = 0; i < 3; i++) {
        release(f, &ref);
        ck_assert_int_eq(fetch_at(f, table, block, true, &ref), VARVE_OK);
    }
    ck_assert(holds_block(f, table, block, ref.data));
    return ref;
}

static void evict_all(struct fixture *f)
{
    block_cache_charge(f->cache, ROOMY_BYTES);
    block_cache_charge(f->cache, -(int64_t)ROOMY_BYTES);
}

/* There are more pins than slots, so the last ones are references. */
TEST(pins_through_hints_prevent_eviction)
{
    struct fixture f;
    struct block_ref refs[PROCESSOR_STRIPES * HAZARD_SLOTS + 1];
    set_up(&f, ROOMY_BYTES);
    for (size_t i = 0; i < ARRAY_COUNT(refs); i++)
        refs[i] = fetch_by_hint(&f, 0, i);
    ck_assert_ptr_nonnull(pin_slot(refs[0].pin));
    const struct block_cache_stats stats = stats_of(&f);
    ck_assert_uint_eq(stats.hits, 2 * ARRAY_COUNT(refs));
    ck_assert_uint_eq(stats.lookups, 3 * ARRAY_COUNT(refs));
    evict_all(&f);
    block_cache_drop(f.cache, 10, f.blocks[0][0].offset);
    ck_assert_uint_eq(stats_of(&f).bytes, stats.bytes);
    for (size_t i = 0; i < ARRAY_COUNT(refs); i++) {
        ck_assert(holds_block(&f, 0, i, refs[i].data));
        release(&f, &refs[i]);
    }
    evict_all(&f);
    ck_assert_uint_eq(stats_of(&f).bytes, 0);
    tear_down(&f);
}

/* The headers that the hints of one table point to are reused for the other. */
TEST(stale_hints_lead_to_no_other_block)
{
    struct fixture f;
    set_up(&f, ROOMY_BYTES);
    for (size_t round = 0; round < 4; round++) {
        evict_all(&f);
        for (size_t i = 0; i < f.block_count; i++) {
            struct block_ref ref = fetch_by_hint(&f, round % TABLES, i);
            release(&f, &ref);
        }
    }
    ck_assert_uint_eq(stats_of(&f).block_reads, 4 * f.block_count);
    tear_down(&f);
}

enum { THREADS = 4, FETCHES = 4000, HELD = 6 };

struct worker {
    struct fixture *f;
    uint64_t seed;
    uint64_t errors;
};

static void *work(void *context)
{
    struct worker *worker = context;
    struct fixture *f = worker->f;
    struct prng prng = prng_make(worker->seed);
    struct block_ref held[HELD] = {{.pin = NULL}};
    for (int i = 0; i < FETCHES; i++) {
        struct block_ref *ref = &held[prng_below(&prng, HELD)];
        f->fetcher->release(f->fetcher, ref);
        size_t table = prng_below(&prng, TABLES);
        size_t block = prng_below(&prng, prng_chance(&prng, 50) ? 10 : f->block_count);
        bool fill = prng_chance(&prng, 80);
        if ((i % 4 == 0 ? f->fetcher->fetch(f->fetcher, f->readers[table], f->blocks[table][block],
                                            fill, ref)
                        : fetch_at(f, table, block, fill, ref)) != VARVE_OK)
            worker->errors++;
        else if (i % 15 == 0)
            worker->errors += !holds_block(f, table, block, ref->data);
        if (i % 100 == 50)
            block_cache_charge(f->cache, 8 * BLOCK_BYTES_MAX);
        if (i % 100 == 99)
            block_cache_charge(f->cache, -8 * (int64_t)BLOCK_BYTES_MAX);
    }
    for (size_t i = 0; i < HELD; i++)
        f->fetcher->release(f->fetcher, &held[i]);
    return NULL;
}

TEST(threads)
{
    struct fixture f;
    set_up(&f, SHARDS * 6 * BLOCK_BYTES_MAX);
    pthread_t ids[THREADS];
    struct worker workers[THREADS];
    for (size_t i = 0; i < THREADS; i++) {
        workers[i] = (struct worker){.f = &f, .seed = i};
        ck_assert_int_eq(pthread_create(&ids[i], NULL, work, &workers[i]), 0);
    }
    for (size_t i = 0; i < THREADS; i++) {
        pthread_join(ids[i], NULL);
        ck_assert_uint_eq(workers[i].errors, 0);
    }
    struct block_cache_stats stats = stats_of(&f);
    ck_assert_uint_gt(stats.lookups, THREADS * FETCHES / 2);
    ck_assert_uint_lt(stats.lookups, THREADS * FETCHES);
    ck_assert_uint_le(stats.lookups, stats.hits + stats.block_reads);
    ck_assert_uint_eq(stats.charged_bytes, 0);
    ck_assert_uint_gt(stats.evictions, 0);
    tear_down(&f);
}
