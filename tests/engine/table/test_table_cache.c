/* Tests the table cache: eviction, missing files and concurrent use. Also compares iterators over a
 * sorted run with the array from which its tables were written. */
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "engine/table/cache.h"
#include "engine/table/hazard.h"
#include "format/filename.h"
#include "prng.h"
#include "suite.h"
#include "table_files.h"

#define TABLES 24u
#define ENTRIES 1200u
#define CACHE_BYTES (8u << 20)

struct fixture {
    struct tmpdir dir;
    struct array array;
    struct table *tables[TABLES]; /* file ids 1 to TABLES; each has an equal share of the array */
    struct memory_budget memory;
    struct block_cache *blocks;
    struct table_cache *cache;
};

static void set_up_cache(struct fixture *f, size_t open_max, size_t cache_bytes,
                         size_t together_bytes)
{
    *f = (struct fixture){0};
    tmpdir_make(&f->dir);
    table_files_fill(&f->array, ENTRIES, 40);
    const size_t share = ENTRIES / TABLES;
    for (size_t i = 0; i < TABLES; i++)
        f->tables[i] = table_files_write(&f->dir, i + 1, &f->array, i * share, share);
    memory_budget_init(&f->memory, SIZE_MAX);
    ck_assert_int_eq(block_cache_new(cache_bytes, together_bytes, &f->memory, &f->blocks),
                     VARVE_OK);
    ck_assert_int_eq(table_cache_new(env_posix(), f->dir.path, open_max, f->blocks, &f->cache),
                     VARVE_OK);
}

static void set_up(struct fixture *f, size_t open_max)
{
    set_up_cache(f, open_max, CACHE_BYTES, CACHE_BYTES);
}

static void tear_down(struct fixture *f)
{
    table_cache_free(f->cache);
    block_cache_free(f->blocks);
    memory_budget_deinit(&f->memory);
    for (size_t i = 0; i < TABLES; i++)
        table_unref(f->tables[i]);
    array_deinit(&f->array);
    tmpdir_remove(&f->dir);
}

static struct table_handle *acquire(struct fixture *f, size_t table)
{
    struct table_handle *handle = NULL;
    struct varve_error error = {0};
    ck_assert_msg(table_cache_acquire(f->cache, f->tables[table], &handle, &error) == VARVE_OK,
                  "%s", error.text);
    ck_assert_uint_eq(sstable_reader_file_id(table_handle_reader(handle)), table + 1);
    return handle;
}

static struct block_cache_stats stats_of(struct fixture *f)
{
    struct block_cache_stats stats = {0};
    block_cache_stats(f->blocks, &stats);
    return stats;
}

TEST(opened_once)
{
    struct fixture f;
    set_up(&f, TABLES);
    struct table_handle *first = acquire(&f, 3), *second = acquire(&f, 3);
    ck_assert_ptr_eq(table_handle_reader(first), table_handle_reader(second));
    ck_assert_uint_eq(table_cache_open_count(f.cache), 1);
    ck_assert_uint_eq(stats_of(&f).charged_bytes,
                      sstable_reader_memory_bytes(table_handle_reader(first)));
    table_cache_release(f.cache, first);
    table_cache_release(f.cache, second);
    ck_assert_uint_eq(table_cache_open_count(f.cache), 1);
    ck_assert_ptr_eq(table_cache_fetcher(f.cache), block_cache_fetcher(f.blocks));
    tear_down(&f);
}

TEST(limit)
{
    struct fixture f;
    set_up(&f, 4);
    for (size_t i = 0; i < 3 * TABLES; i++) {
        table_cache_release(f.cache, acquire(&f, i % TABLES));
        ck_assert_uint_le(table_cache_open_count(f.cache), 4);
    }
    struct table_handle *handles[TABLES];
    for (size_t i = 0; i < TABLES; i++)
        handles[i] = acquire(&f, i);
    ck_assert_uint_eq(table_cache_open_count(f.cache), TABLES);
    for (size_t i = 0; i < TABLES; i++)
        table_cache_release(f.cache, handles[i]);
    ck_assert_uint_eq(table_cache_open_count(f.cache), 4);
    tear_down(&f);
}

/* The cache closes tables to stay within its memory limit, but keeps a minimum number open. */
TEST(memory)
{
    struct fixture f;
    set_up(&f, TABLES);
    for (size_t i = 0; i < TABLES; i++)
        table_cache_release(f.cache, acquire(&f, i));
    ck_assert_uint_eq(table_cache_open_count(f.cache), TABLES);
    const size_t all = stats_of(&f).charged_bytes, one = all / TABLES;
    tear_down(&f);

    const size_t cache_bytes = (all - 4 * one + one / 2) * 8 / 7;
    set_up_cache(&f, TABLES, cache_bytes, cache_bytes);
    for (size_t i = 0; i < 3 * TABLES; i++) {
        table_cache_release(f.cache, acquire(&f, i % TABLES));
        ck_assert_uint_le(table_cache_open_count(f.cache), TABLES - 4);
    }
    ck_assert_uint_eq(table_cache_open_count(f.cache), TABLES - 4);

    /* Memory that memtables use is not available to the cache. */
    f.memory.limit_bytes = 2 * all;
    memory_budget_charge(&f.memory, MEMORY_MEMTABLES, (int64_t)(2 * all));
    ck_assert_uint_eq(table_cache_open_count(f.cache), TABLES - 4);
    table_cache_trim(f.cache, 0);
    ck_assert_uint_eq(table_cache_open_count(f.cache), 16);
    memory_budget_charge(&f.memory, MEMORY_MEMTABLES, -(int64_t)(2 * all));
    tear_down(&f);
}

/* The memory of open tables may exceed the cache size if the total memory budget allows it. An
 * eighth of the cache size remains reserved for blocks. */
TEST(memory_beyond_the_cache)
{
    struct fixture f;
    set_up(&f, TABLES);
    table_cache_release(f.cache, acquire(&f, 0));
    const size_t one = stats_of(&f).charged_bytes, all = TABLES * (one + 16);
    tear_down(&f);

    const size_t cache_bytes = all / 2;
    set_up_cache(&f, TABLES, cache_bytes, all + cache_bytes / 8);
    for (size_t i = 0; i < TABLES; i++)
        table_cache_release(f.cache, acquire(&f, i));
    ck_assert_uint_eq(table_cache_open_count(f.cache), TABLES);
    ck_assert_uint_gt(stats_of(&f).charged_bytes, cache_bytes);
    table_cache_trim(f.cache, 0);
    ck_assert_uint_eq(table_cache_open_count(f.cache), TABLES);

    /* Memory that memtables use is available neither to tables nor to blocks. */
    f.memory.limit_bytes = 2 * all;
    memory_budget_charge(&f.memory, MEMORY_MEMTABLES, (int64_t)all);
    table_cache_trim(f.cache, 0);
    const size_t open = table_cache_open_count(f.cache);
    ck_assert_uint_lt(open, TABLES);
    ck_assert_uint_gt(open, 16);
    memory_budget_charge(&f.memory, MEMORY_MEMTABLES, -(int64_t)all);
    tear_down(&f);
}

/* A frequently used table stays open. */
TEST(second_chance)
{
    struct fixture f;
    set_up(&f, 4);
    table_cache_release(f.cache, acquire(&f, 0));
    ck_assert_int_eq(unlink(tmpdir_path(&f.dir, "000001.sst")), 0); /* it cannot be reopened */
    for (size_t i = 0; i < 10 * TABLES; i++) {
        table_cache_release(f.cache, acquire(&f, 0));
        table_cache_release(f.cache, acquire(&f, 1 + i % 2));
        if (i % 4 == 0)
            table_cache_release(f.cache, acquire(&f, 3 + i % (TABLES - 3)));
    }
    tear_down(&f);
}

static struct block_ref fetch_first(struct fixture *f, struct table_handle *handle)
{
    struct sstable_reader *reader = table_handle_reader(handle);
    struct block_fetcher *fetcher = table_cache_fetcher(f->cache);
    struct block_ref ref = {0};
    ck_assert_int_eq(fetcher->fetch(fetcher, reader,
                                    sstable_index_handle(sstable_reader_index(reader), 0), true,
                                    &ref),
                     VARVE_OK);
    return ref;
}

/* Dropping a table evicts its cached blocks, except a pinned one. Blocks of other tables stay. */
TEST(dropped_table)
{
    struct fixture f;
    set_up(&f, TABLES);
    struct block_fetcher *fetcher = table_cache_fetcher(f.cache);
    struct table_handle *handle = acquire(&f, 2), *pinned = acquire(&f, 4), *other = acquire(&f, 5);
    struct block_ref first = fetch_first(&f, handle), used = fetch_first(&f, pinned),
                     kept = fetch_first(&f, other);
    fetcher->release(fetcher, &first);
    fetcher->release(fetcher, &kept);
    const size_t bytes = stats_of(&f).bytes;
    table_cache_drop(f.cache, 3);
    const size_t less = stats_of(&f).bytes;
    ck_assert_uint_lt(less, bytes);
    table_cache_drop(f.cache, 5);
    ck_assert_uint_eq(stats_of(&f).bytes, less);
    fetcher->release(fetcher, &used);
    table_cache_release(f.cache, pinned);
    kept = fetch_first(&f, other);
    ck_assert(!kept.was_read);
    fetcher->release(fetcher, &kept);
    table_cache_release(f.cache, other);
    table_cache_drop(f.cache, 6);
    ck_assert_uint_eq(table_cache_open_count(f.cache), 1); /* `handle` keeps its table open */
    ck_assert_uint_eq(sstable_reader_file_id(table_handle_reader(handle)), 3);
    table_cache_release(f.cache, handle);
    ck_assert_uint_eq(table_cache_open_count(f.cache), 0);
    ck_assert_uint_eq(stats_of(&f).charged_bytes, 0);
    table_cache_drop(f.cache, 3); /* dropping a closed table is harmless */
    tear_down(&f);
}

/* The third acquire goes through the hint. */
TEST(pins_through_hints_keep_tables_open)
{
    struct fixture f;
    set_up(&f, 2);
    for (int dropped = 0; dropped < 2; dropped++) {
        table_cache_release(f.cache, acquire(&f, 0));
        table_cache_release(f.cache, acquire(&f, 0));
        struct table_handle *pinned = acquire(&f, 0);
        ck_assert_ptr_nonnull(pin_slot(pinned));
        if (dropped)
            table_cache_drop(f.cache, 1);
        for (size_t i = 0; i < 6 * TABLES; i++) {
            table_cache_release(f.cache, acquire(&f, 1 + i / 3 % (TABLES - 1)));
            ck_assert_uint_le(table_cache_open_count(f.cache), 2);
        }
        ck_assert_uint_eq(sstable_reader_file_id(table_handle_reader(pinned)), 1);
        table_cache_release(f.cache, pinned);
    }
    ck_assert_uint_eq(table_cache_open_count(f.cache), 1);
    tear_down(&f);
}

static void table_path(const struct fixture *f, size_t table, char path[FILENAME_BYTES_MAX])
{
    ck_assert_int_eq(filename_path(path, f->dir.path, FILE_TABLE, table + 1), VARVE_OK);
}

/* A table that cannot be opened counts as damaged, and the next read tries again. */
TEST(missing_and_exchanged_files)
{
    struct fixture f;
    char path[FILENAME_BYTES_MAX], other[FILENAME_BYTES_MAX];
    set_up(&f, TABLES);
    table_path(&f, 1, path);
    table_path(&f, 2, other);
    const char *aside = tmpdir_path(&f.dir, "aside");
    ck_assert_int_eq(rename(path, aside), 0);
    struct table_handle *handle = NULL;
    struct varve_error error = {0};
    ck_assert_int_eq(table_cache_acquire(f.cache, f.tables[1], &handle, &error), VARVE_CORRUPT);
    ck_assert_str_eq(error.path, path);
    ck_assert_int_eq(error.status, VARVE_CORRUPT);
    ck_assert_int_eq(table_cache_acquire(f.cache, f.tables[1], &handle, NULL), VARVE_CORRUPT);
    ck_assert_int_eq(rename(other, path), 0);
    ck_assert_int_eq(table_cache_acquire(f.cache, f.tables[1], &handle, NULL), VARVE_CORRUPT);
    ck_assert_ptr_null(handle);
    ck_assert_uint_eq(table_cache_open_count(f.cache), 0);
    ck_assert_int_eq(rename(aside, path), 0);
    table_cache_release(f.cache, acquire(&f, 1));
    tear_down(&f);
}

enum { THREADS = 4, ROUNDS = 1500 };

struct worker {
    struct fixture *f;
    uint64_t seed;
    uint64_t errors;
};

static bool get_smallest(struct fixture *f, struct table_handle *handle, const struct table *table)
{
    struct block_fetcher *fetcher = table_cache_fetcher(f->cache);
    uint64_t tag = 0;
    struct varve_slice value = {0};
    struct block_ref pin = {0};
    if (sstable_reader_get(table_handle_reader(handle), fetcher, table_smallest(table), true, &tag,
                           &value, &pin) != VARVE_OK)
        return false;
    fetcher->release(fetcher, &pin);
    return tag == entry_tag(1, ENTRY_PUT) && value.size == 40;
}

static void *work(void *context)
{
    struct worker *worker = context;
    struct fixture *f = worker->f;
    struct prng prng = prng_make(worker->seed);
    for (int i = 0; i < ROUNDS; i++) {
        const struct table *table = f->tables[prng_below(&prng, TABLES)];
        struct table_handle *handle = NULL;
        if (table_cache_acquire(f->cache, table, &handle, NULL) != VARVE_OK) {
            worker->errors++;
            continue;
        }
        worker->errors += !get_smallest(f, handle, table);
        if (i % 50 == 0)
            table_cache_drop(f->cache, table->meta.file_id);
        table_cache_release(f->cache, handle);
    }
    return NULL;
}

TEST(threads)
{
    struct fixture f;
    set_up(&f, 5);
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
    ck_assert_uint_le(table_cache_open_count(f.cache), 5);
    tear_down(&f);
}

static struct entry_iterator *run_pass(struct fixture *f, struct run *run)
{
    *run = (struct run){.id = 1, .table_count = TABLES, .tables = f->tables};
    struct entry_iterator *it = NULL;
    ck_assert_int_eq(run_iterator_new(f->cache, run, true, &it), VARVE_OK);
    ck_assert(!it->valid);
    return it;
}

TEST(run_forwards_and_backwards)
{
    struct fixture f;
    set_up(&f, 1);
    struct run run;
    struct entry_iterator *it = run_pass(&f, &run);
    it->ops->seek_first(it);
    for (size_t i = 0; i <= f.array.count; i++) {
        array_expect_at(&f.array, it, i);
        ck_assert_uint_le(table_cache_open_count(f.cache), 1);
        if (it->valid)
            it->ops->next(it);
    }
    it->ops->seek_last(it);
    for (size_t i = f.array.count; i-- > 0;) {
        array_expect_at(&f.array, it, i);
        ck_assert_uint_le(table_cache_open_count(f.cache), 1);
        it->ops->prev(it);
    }
    array_expect_at(&f.array, it, SIZE_MAX);
    entry_iterator_free(it);
    tear_down(&f);
}

TEST(run_random_moves)
{
    struct fixture f;
    set_up(&f, 3);
    struct run run;
    struct entry_iterator *it = run_pass(&f, &run);
    struct prng prng = prng_make(21);
    size_t at = SIZE_MAX;
    for (int i = 0; i < 20000; i++) {
        uint64_t which = prng_below(&prng, 10);
        if (it->valid && which < 9) {
            bool forward = which < 5;
            (forward ? it->ops->next : it->ops->prev)(it);
            at = forward ? at + 1 : at - 1;
        } else {
            char key[16 + ENTRY_TAG_BYTES];
            int size = snprintf(key, 16, "k%06u%s", (unsigned)prng_below(&prng, ENTRIES + 3),
                                prng_chance(&prng, 20) ? "x" : "");
            uint64_t tag = prng_chance(&prng, 50) ? UINT64_MAX : 0;
            fixed64_encode((uint8_t *)key + size, tag);
            struct varve_slice target = varve_slice_of(key, (size_t)size + ENTRY_TAG_BYTES);
            it->ops->seek(it, target);
            at = array_lower_bound(&f.array, target);
        }
        array_expect_at(&f.array, it, at);
    }
    entry_iterator_free(it);
    tear_down(&f);
}

/* Returns `at` if it is in [low, high). Otherwise returns SIZE_MAX, which means that the iterator
 * must be invalid. */
static size_t place_within(size_t at, size_t low, size_t high)
{
    return at >= low && at < high ? at : SIZE_MAX;
}

static struct varve_slice entry_key_at(const struct fixture *f, size_t at)
{
    return at < f->array.count ? buf_slice(&f->array.entries[at].key) : (struct varve_slice){0};
}

static void move_within(struct fixture *f, struct entry_iterator *it, struct prng *prng, size_t low,
                        size_t high)
{
    size_t at = SIZE_MAX;
    for (int i = 0; i < 40; i++) {
        uint64_t which = prng_below(prng, 12);
        if (it->valid && which < 9) {
            (which < 5 ? it->ops->next : it->ops->prev)(it);
            at = place_within(which < 5 ? at + 1 : at - 1, low, high);
        } else if (which == 9) {
            it->ops->seek_first(it);
            at = place_within(low, low, high);
        } else if (which == 10) {
            it->ops->seek_last(it);
            at = place_within(high - 1, low, high);
        } else {
            size_t target = prng_below(prng, f->array.count);
            it->ops->seek(it, entry_key_at(f, target));
            at = place_within(target > low ? target : low, low, high);
        }
        array_expect_at(&f->array, it, at);
    }
}

TEST(run_within_bounds)
{
    struct fixture f;
    set_up(&f, 3);
    const struct run run = {.id = 1, .table_count = TABLES, .tables = f.tables};
    struct prng prng = prng_make(22);
    for (int i = 0; i < 2000; i++) {
        struct entry_iterator *it = NULL;
        size_t low = prng_below(&prng, f.array.count);
        size_t high = low + prng_below(&prng, prng_chance(&prng, 50) ? 5 : f.array.count);
        struct varve_slice start = low > 0 ? entry_key_at(&f, low) : (struct varve_slice){0};
        high = high < f.array.count ? high : f.array.count;
        ck_assert_int_eq(
            run_iterator_new_within(f.cache, &run, true, start, entry_key_at(&f, high), &it),
            VARVE_OK);
        move_within(&f, it, &prng, low, high);
        entry_iterator_free(it);
    }
    tear_down(&f);
}

/* An iterator that reaches a missing table must fail instead of reporting the end of the run. It
 * can still read the other tables. */
TEST(run_with_a_missing_table)
{
    struct fixture f;
    set_up(&f, TABLES);
    char path[FILENAME_BYTES_MAX];
    table_path(&f, 5, path);
    ck_assert_int_eq(unlink(path), 0);
    const size_t share = ENTRIES / TABLES;
    struct run run;
    struct entry_iterator *it = run_pass(&f, &run);
    size_t count = 0;
    for (it->ops->seek_first(it); it->valid; it->ops->next(it))
        count++;
    ck_assert_int_eq(it->status, VARVE_CORRUPT);
    ck_assert_uint_eq(count, 5 * share);
    count = 0;
    for (it->ops->seek_last(it); it->valid; it->ops->prev(it))
        count++;
    ck_assert_int_eq(it->status, VARVE_CORRUPT);
    ck_assert_uint_eq(count, (TABLES - 6) * share);
    it->ops->seek(it, table_largest(f.tables[5]));
    ck_assert(!it->valid);
    ck_assert_int_eq(it->status, VARVE_CORRUPT);
    it->ops->seek(it, table_smallest(f.tables[6]));
    array_expect_at(&f.array, it, 6 * share);
    entry_iterator_free(it);
    tear_down(&f);
}

/* An iterator that reaches a damaged block must fail instead of continuing with the next table. */
TEST(run_with_a_damaged_block)
{
    struct fixture f;
    set_up(&f, TABLES);
    char path[FILENAME_BYTES_MAX];
    table_path(&f, 5, path);
    struct env_file *file = NULL;
    ck_assert_int_eq(env_open(env_posix(), path, ENV_OPEN_WRITE, &file), VARVE_OK);
    ck_assert_int_eq(env_file_write(file, SSTABLE_HEADER_BYTES + 20, varve_slice_of("damage", 6)),
                     VARVE_OK);
    ck_assert_int_eq(env_file_close(file), VARVE_OK);
    const size_t share = ENTRIES / TABLES;
    struct run run;
    struct entry_iterator *it = run_pass(&f, &run);
    size_t count = 0;
    for (it->ops->seek_first(it); it->valid; it->ops->next(it))
        count++;
    ck_assert_int_eq(it->status, VARVE_CORRUPT);
    ck_assert_uint_eq(count, 5 * share);
    count = 0;
    for (it->ops->seek_last(it); it->valid; it->ops->prev(it))
        count++;
    ck_assert_int_eq(it->status, VARVE_CORRUPT);
    ck_assert_uint_lt(count, (TABLES - 5) * share);
    ck_assert_uint_gt(count, (TABLES - 6) * share);
    entry_iterator_free(it);
    tear_down(&f);
}

TEST(run_without_tables)
{
    struct fixture f;
    set_up(&f, TABLES);
    struct run run = {.id = 1};
    struct entry_iterator *it = NULL;
    ck_assert_int_eq(run_iterator_new(f.cache, &run, true, &it), VARVE_OK);
    it->ops->seek_first(it);
    array_expect_at(&f.array, it, SIZE_MAX);
    it->ops->seek_last(it);
    array_expect_at(&f.array, it, SIZE_MAX);
    it->ops->seek(it, table_smallest(f.tables[0]));
    array_expect_at(&f.array, it, SIZE_MAX);
    entry_iterator_free(it);
    tear_down(&f);
}
