/* Tests the table cache: eviction, missing files and concurrent use. Also compares iterators over a
 * sorted run with the array from which its tables were written. */
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "engine/table/hazard_pointers.h"
#include "engine/table/table_cache.h"
#include "format/filename.h"
#include "prng.h"
#include "suite.h"
#include "table_files.h"

#define TABLES 24u
#define ENTRIES 1200u
#define ENTRIES_PER_TABLE (ENTRIES / TABLES)
#define VALUE_BYTES 40u
#define CACHE_BYTES (8u << 20)
#define OPEN_MIN 16u /* as in table_cache.c: so many tables stay open, however short memory is */
#define FILL true    /* the blocks that are read enter the cache */
#define NOT_POSITIONED SIZE_MAX

struct fixture {
    struct tmpdir dir;
    struct array array;
    struct table *tables[TABLES]; /* file ids 1 to TABLES; each has an equal share of the array */
    struct memory_budget memory;
    struct block_cache *blocks;
    struct table_cache *cache;
};

struct limits {
    size_t open_max;
    size_t cache_bytes;    /* 0: CACHE_BYTES, which is plenty */
    size_t together_bytes; /* for open tables and blocks; 0: `cache_bytes` */
};

static uint64_t file_id_of(size_t table)
{
    return table + 1;
}

static void set_up(struct fixture *f, struct limits limits)
{
    const size_t cache_bytes = limits.cache_bytes != 0 ? limits.cache_bytes : CACHE_BYTES;
    const size_t together_bytes = limits.together_bytes != 0 ? limits.together_bytes : cache_bytes;
    *f = (struct fixture){0};
    tmpdir_make(&f->dir);
    table_files_fill(&f->array, ENTRIES, VALUE_BYTES);
    for (size_t i = 0; i < TABLES; i++)
        f->tables[i] = table_files_write(&f->dir, file_id_of(i), &f->array, i * ENTRIES_PER_TABLE,
                                         ENTRIES_PER_TABLE);
    memory_budget_init(&f->memory, SIZE_MAX);
    ck_ok(block_cache_new(cache_bytes, together_bytes, &f->memory, &f->blocks));
    ck_ok(table_cache_new(env_posix(), f->dir.path, limits.open_max, f->blocks, &f->cache));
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
    ck_assert_uint_eq(sstable_reader_file_id(table_handle_reader(handle)), file_id_of(table));
    return handle;
}

static struct block_cache_stats stats_of(struct fixture *f)
{
    struct block_cache_stats stats = {0};
    block_cache_stats(f->blocks, &stats);
    return stats;
}

static void acquire_and_release(struct fixture *f, size_t table)
{
    table_cache_release(f->cache, acquire(f, table));
}

static void table_path(const struct fixture *f, size_t table, char path[FILENAME_BYTES_MAX])
{
    ck_ok(filename_path(path, f->dir.path, FILE_TABLE, file_id_of(table)));
}

static void remove_table_file(const struct fixture *f, size_t table)
{
    char path[FILENAME_BYTES_MAX];
    table_path(f, table, path);
    ck_assert_int_eq(unlink(path), 0);
}

TEST(table_is_opened_and_charged_once_and_stays_open_after_its_release)
{
    const size_t table = 3;
    struct fixture f;
    set_up(&f, (struct limits){.open_max = TABLES});

    struct table_handle *first = acquire(&f, table), *second = acquire(&f, table);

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

TEST(limit_on_open_tables_is_exceeded_only_while_more_are_in_use)
{
    enum { OPEN_MAX = 4, PASSES = 3 };
    struct fixture f;
    struct table_handle *in_use[TABLES];
    set_up(&f, (struct limits){.open_max = OPEN_MAX});

    for (size_t i = 0; i < PASSES * TABLES; i++) {
        acquire_and_release(&f, i % TABLES);
        ck_assert_uint_le(table_cache_open_count(f.cache), OPEN_MAX);
    }

    for (size_t i = 0; i < TABLES; i++)
        in_use[i] = acquire(&f, i);
    ck_assert_uint_eq(table_cache_open_count(f.cache), TABLES);

    for (size_t i = 0; i < TABLES; i++)
        table_cache_release(f.cache, in_use[i]);
    ck_assert_uint_eq(table_cache_open_count(f.cache), OPEN_MAX);
    tear_down(&f);
}

/* Opens the first `count` tables in a roomy cache, and returns the memory that they take. */
static size_t measure_open_tables(size_t count)
{
    struct fixture f;
    set_up(&f, (struct limits){.open_max = TABLES});
    for (size_t i = 0; i < count; i++)
        acquire_and_release(&f, i);
    ck_assert_uint_eq(table_cache_open_count(f.cache), count);
    const size_t bytes = stats_of(&f).charged_bytes;
    tear_down(&f);
    return bytes;
}

/* Open tables may take seven eighths of the cache; the rest is for blocks. */
TEST(cache_closes_tables_that_do_not_fit_into_memory_but_keeps_a_minimum_open)
{
    enum { FITTING = TABLES - 4, PASSES = 3 };
    const size_t all_bytes = measure_open_tables(TABLES), one_bytes = all_bytes / TABLES;
    const size_t room = all_bytes - (TABLES - FITTING) * one_bytes + one_bytes / 2;
    struct fixture f;
    set_up(&f, (struct limits){.open_max = TABLES, .cache_bytes = room * 8 / 7});

    for (size_t i = 0; i < PASSES * TABLES; i++) {
        acquire_and_release(&f, i % TABLES);
        ck_assert_uint_le(table_cache_open_count(f.cache), FITTING);
    }
    ck_assert_uint_eq(table_cache_open_count(f.cache), FITTING);

    /* When memtables take all of the store's memory, the next trim closes all tables that it may.
     */
    f.memory.limit_bytes = 2 * all_bytes;
    memory_budget_charge(&f.memory, MEMORY_MEMTABLES, (int64_t)f.memory.limit_bytes);
    ck_assert_uint_eq(table_cache_open_count(f.cache), FITTING);
    table_cache_trim(f.cache, 0);
    ck_assert_uint_eq(table_cache_open_count(f.cache), OPEN_MIN);
    memory_budget_charge(&f.memory, MEMORY_MEMTABLES, -(int64_t)f.memory.limit_bytes);
    tear_down(&f);
}

/* `together_bytes` is the limit for open tables and blocks in sum. Of that, an eighth of the cache
 * size remains reserved for blocks. */
TEST(open_tables_may_exceed_the_cache_size_while_the_store_has_memory_to_spare)
{
    const size_t slack_bytes = 16; /* the tables differ a little in size */
    const size_t all_bytes = TABLES * (measure_open_tables(1) + slack_bytes);
    const size_t cache_bytes = all_bytes / 2;
    struct fixture f;
    set_up(&f, (struct limits){.open_max = TABLES,
                               .cache_bytes = cache_bytes,
                               .together_bytes = all_bytes + cache_bytes / 8});

    for (size_t i = 0; i < TABLES; i++)
        acquire_and_release(&f, i);
    ck_assert_uint_eq(table_cache_open_count(f.cache), TABLES);
    ck_assert_uint_gt(stats_of(&f).charged_bytes, cache_bytes);
    table_cache_trim(f.cache, 0);
    ck_assert_uint_eq(table_cache_open_count(f.cache), TABLES);

    /* Memtables and caches may use 90 % of the store's memory, so now a few tables must close. */
    f.memory.limit_bytes = 2 * all_bytes;
    memory_budget_charge(&f.memory, MEMORY_MEMTABLES, (int64_t)all_bytes);
    table_cache_trim(f.cache, 0);
    ck_assert_uint_lt(table_cache_open_count(f.cache), TABLES);
    ck_assert_uint_gt(table_cache_open_count(f.cache), OPEN_MIN);
    memory_budget_charge(&f.memory, MEMORY_MEMTABLES, -(int64_t)all_bytes);
    tear_down(&f);
}

/* The hot table's file is removed. If the cache ever closed it, the next acquire would fail. */
TEST(frequently_used_table_stays_open_while_others_come_and_go)
{
    enum { HOT, WARM_1, WARM_2, FIRST_COLD, ROUNDS = 10 * TABLES };
    struct fixture f;
    set_up(&f, (struct limits){.open_max = FIRST_COLD + 1}); /* room for one cold table */
    acquire_and_release(&f, HOT);
    remove_table_file(&f, HOT);

    for (size_t i = 0; i < ROUNDS; i++) {
        acquire_and_release(&f, HOT);
        acquire_and_release(&f, i % 2 == 0 ? WARM_1 : WARM_2);
        if (i % 4 == 0)
            acquire_and_release(&f, FIRST_COLD + i % (TABLES - FIRST_COLD));
    }
    tear_down(&f);
}

static struct block_ref pin_first_block(struct fixture *f, struct table_handle *handle)
{
    struct sstable_reader *reader = table_handle_reader(handle);
    struct block_fetcher *fetcher = table_cache_fetcher(f->cache);
    struct block_ref ref = {0};
    ck_ok(fetcher->fetch(fetcher, reader, sstable_index_handle(sstable_reader_index(reader), 0),
                         FILL, &ref));
    return ref;
}

static void release_block(struct fixture *f, struct block_ref ref)
{
    struct block_fetcher *fetcher = table_cache_fetcher(f->cache);
    fetcher->release(fetcher, &ref);
}

/* A table is dropped when a compaction has replaced it, so its blocks would only waste the cache.
 */
TEST(dropping_a_table_evicts_its_unpinned_blocks_and_closes_it_after_its_last_use)
{
    enum { UNPINNED = 2, PINNED = 4, OTHER = 5 }; /* three tables, with one cached block each */
    struct fixture f;
    set_up(&f, (struct limits){.open_max = TABLES});
    struct table_handle *unpinned = acquire(&f, UNPINNED), *pinned = acquire(&f, PINNED),
                        *other = acquire(&f, OTHER);
    release_block(&f, pin_first_block(&f, unpinned));
    const struct block_ref pinned_block = pin_first_block(&f, pinned);
    release_block(&f, pin_first_block(&f, other));
    const size_t three_blocks = stats_of(&f).bytes;

    table_cache_drop(f.cache, file_id_of(UNPINNED));
    const size_t two_blocks = stats_of(&f).bytes;
    ck_assert_uint_lt(two_blocks, three_blocks);
    table_cache_drop(f.cache, file_id_of(PINNED));
    ck_assert_uint_eq(stats_of(&f).bytes, two_blocks);
    release_block(&f, pinned_block);
    const struct block_ref other_block = pin_first_block(&f, other);
    ck_assert(!other_block.was_read); /* it is still cached */
    release_block(&f, other_block);

    /* Of the three dropped tables, only the one that is still in use stays open. */
    table_cache_release(f.cache, pinned);
    table_cache_release(f.cache, other);
    table_cache_drop(f.cache, file_id_of(OTHER));
    ck_assert_uint_eq(table_cache_open_count(f.cache), 1);
    ck_assert_uint_eq(sstable_reader_file_id(table_handle_reader(unpinned)), file_id_of(UNPINNED));
    table_cache_release(f.cache, unpinned);
    ck_assert_uint_eq(table_cache_open_count(f.cache), 0);
    ck_assert_uint_eq(stats_of(&f).charged_bytes, 0);
    table_cache_drop(f.cache, file_id_of(UNPINNED)); /* dropping a closed table is harmless */
    tear_down(&f);
}

/* The first acquire opens the table, the second sets the hint to it, and the third uses that. */
#define ACQUIRES_UNTIL_HINT 3

static struct table_handle *pin_through_hint(struct fixture *f, size_t table)
{
    for (int i = 1; i < ACQUIRES_UNTIL_HINT; i++)
        acquire_and_release(f, table);
    struct table_handle *pinned = acquire(f, table);
    ck_assert_ptr_nonnull(pin_slot(pinned));
    return pinned;
}

/* Uses each table but the first about twice, often enough in a row to go through its hint. */
static void use_other_tables_and_expect_open_at_most(struct fixture *f, size_t open_max)
{
    for (size_t i = 0; i < 2 * ACQUIRES_UNTIL_HINT * TABLES; i++) {
        acquire_and_release(f, 1 + i / ACQUIRES_UNTIL_HINT % (TABLES - 1));
        ck_assert_uint_le(table_cache_open_count(f->cache), open_max);
    }
}

/* A hint lets a reader pin a table by a hazard slot, without the cache's lock or a reference; see
 * "Pins" in engine/table/README.md. The cache must notice such a pin before it closes the table. */
TEST(table_that_is_pinned_through_a_hint_survives_eviction_and_a_drop)
{
    enum { FIRST_TABLE = 0, OPEN_MAX = 2 };
    struct fixture f;
    set_up(&f, (struct limits){.open_max = OPEN_MAX});

    struct table_handle *pinned = pin_through_hint(&f, FIRST_TABLE);
    use_other_tables_and_expect_open_at_most(&f, OPEN_MAX);
    ck_assert_uint_eq(sstable_reader_file_id(table_handle_reader(pinned)), file_id_of(FIRST_TABLE));
    table_cache_release(f.cache, pinned);

    pinned = pin_through_hint(&f, FIRST_TABLE);
    table_cache_drop(f.cache, file_id_of(FIRST_TABLE));
    use_other_tables_and_expect_open_at_most(&f, OPEN_MAX);
    ck_assert_uint_eq(sstable_reader_file_id(table_handle_reader(pinned)), file_id_of(FIRST_TABLE));
    table_cache_release(f.cache, pinned);
    ck_assert_uint_eq(table_cache_open_count(f.cache), OPEN_MAX - 1); /* now the drop closes it */
    tear_down(&f);
}

/* The manifest names the table, so its absence is damage, and not VARVE_NOT_FOUND. */
TEST(missing_or_exchanged_table_file_is_damage_until_the_right_one_is_back)
{
    enum { TABLE = 1, ANOTHER = 2 };
    struct fixture f;
    char path[FILENAME_BYTES_MAX], another_path[FILENAME_BYTES_MAX];
    struct table_handle *handle = NULL;
    struct varve_error error = {0};
    set_up(&f, (struct limits){.open_max = TABLES});
    table_path(&f, TABLE, path);
    table_path(&f, ANOTHER, another_path);
    const char *aside = tmpdir_path(&f.dir, "aside");

    ck_assert_int_eq(rename(path, aside), 0);
    ck_status(table_cache_acquire(f.cache, f.tables[TABLE], &handle, &error), VARVE_CORRUPT);
    ck_assert_str_eq(error.path, path);
    ck_status(error.status, VARVE_CORRUPT);
    ck_status(table_cache_acquire(f.cache, f.tables[TABLE], &handle, NULL), VARVE_CORRUPT);

    ck_assert_int_eq(rename(another_path, path), 0);
    ck_status(table_cache_acquire(f.cache, f.tables[TABLE], &handle, NULL), VARVE_CORRUPT);
    ck_assert_ptr_null(handle);
    ck_assert_uint_eq(table_cache_open_count(f.cache), 0);

    ck_assert_int_eq(rename(aside, path), 0);
    acquire_and_release(&f, TABLE); /* must succeed */
    tear_down(&f);
}

enum { THREADS = 4, READS = 1500, READS_PER_DROP = 50 };

struct worker {
    struct fixture *f;
    uint64_t seed;
    uint64_t failed_or_wrong;
};

static bool finds_smallest_key(struct fixture *f, struct table_handle *handle,
                               const struct table *table)
{
    struct block_fetcher *fetcher = table_cache_fetcher(f->cache);
    uint64_t tag = 0;
    struct varve_slice value = {0};
    struct block_ref pin = {0};
    if (sstable_reader_get(table_handle_reader(handle), fetcher, table_smallest(table), FILL, &tag,
                           &value, &pin) != VARVE_OK)
        return false;
    fetcher->release(fetcher, &pin);
    return tag == entry_tag(1, ENTRY_PUT) && value.size == VALUE_BYTES;
}

static void *read_and_drop_random_tables(void *context)
{
    struct worker *worker = context;
    struct fixture *f = worker->f;
    struct prng prng = prng_make(worker->seed);
    for (int i = 0; i < READS; i++) {
        const struct table *table = f->tables[prng_below(&prng, TABLES)];
        struct table_handle *handle = NULL;
        if (table_cache_acquire(f->cache, table, &handle, NULL) != VARVE_OK) {
            worker->failed_or_wrong++;
            continue;
        }
        worker->failed_or_wrong += !finds_smallest_key(f, handle, table);
        if (i % READS_PER_DROP == 0)
            table_cache_drop(f->cache, table->meta.file_id);
        table_cache_release(f->cache, handle);
    }
    return NULL;
}

TEST(threads_read_the_right_tables_while_the_cache_closes_and_drops_them)
{
    const size_t open_max = 5; /* far fewer than TABLES */
    struct fixture f;
    pthread_t ids[THREADS];
    struct worker workers[THREADS];
    set_up(&f, (struct limits){.open_max = open_max});

    for (size_t i = 0; i < THREADS; i++) {
        workers[i] = (struct worker){.f = &f, .seed = i};
        ck_assert_int_eq(pthread_create(&ids[i], NULL, read_and_drop_random_tables, &workers[i]),
                         0);
    }
    for (size_t i = 0; i < THREADS; i++)
        pthread_join(ids[i], NULL);

    for (size_t i = 0; i < THREADS; i++)
        ck_assert_uint_eq(workers[i].failed_or_wrong, 0);
    ck_assert_uint_le(table_cache_open_count(f.cache), open_max);
    tear_down(&f);
}

/* `run` must outlive the iterator. */
static struct entry_iterator *iterator_over_all_tables(struct fixture *f, struct run *run)
{
    *run = (struct run){.id = 1, .table_count = TABLES, .tables = f->tables};
    struct entry_iterator *it = NULL;
    ck_ok(run_iterator_new(f->cache, run, FILL, &it));
    ck_assert(!it->valid);
    return it;
}

/* The tables were written from `f.array`. A table in use cannot be closed, so the limit of one open
 * table shows that the iterator releases each before it opens the next. */
TEST(run_iterator_shows_all_entries_in_both_directions_with_one_open_table)
{
    struct fixture f;
    struct run run;
    set_up(&f, (struct limits){.open_max = 1});
    struct entry_iterator *it = iterator_over_all_tables(&f, &run);

    it->ops->seek_first(it);
    for (size_t i = 0; i <= f.array.count; i++) { /* the last round checks the end */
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
    array_expect_at(&f.array, it, NOT_POSITIONED);
    entry_iterator_free(it);
    tear_down(&f);
}

/* Seeks just before or just after a key. That may also lie between two entries, or behind the last
 * one. Returns the index in the array at which the iterator should be. */
static size_t seek_random_target(struct fixture *f, struct entry_iterator *it, struct prng *prng)
{
    char key[16 + ENTRY_TAG_BYTES];
    const char *suffix = prng_chance(prng, 20) ? "x" : "";
    int size = snprintf(key, 16, "k%06u%s", (unsigned)prng_below(prng, ENTRIES + 3), suffix);
    fixed64_encode((uint8_t *)key + size, prng_chance(prng, 50) ? UINT64_MAX : 0);
    const struct varve_slice target = varve_slice_of(key, (size_t)size + ENTRY_TAG_BYTES);
    it->ops->seek(it, target);
    return array_lower_bound(&f->array, target);
}

/* The tables were written from `f.array`. */
TEST(random_seeks_and_steps_over_a_run_show_the_same_as_its_sorted_entries)
{
    enum { SEED = 21, MOVES = 20000 };
    struct fixture f;
    struct run run;
    struct prng prng = prng_make(SEED);
    set_up(&f, (struct limits){.open_max = 3}); /* so that tables are reopened all the time */
    struct entry_iterator *it = iterator_over_all_tables(&f, &run);

    size_t expected_index = NOT_POSITIONED;
    for (int i = 0; i < MOVES; i++) {
        const uint64_t roll = prng_below(&prng, 10); /* 5 go forward, 4 backward, and 1 seeks */
        if (it->valid && roll < 5) {
            it->ops->next(it);
            expected_index++;
        } else if (it->valid && roll < 9) {
            it->ops->prev(it);
            expected_index--;
        } else {
            expected_index = seek_random_target(&f, it, &prng);
        }
        array_expect_at(&f.array, it, expected_index);
    }
    entry_iterator_free(it);
    tear_down(&f);
}

/* Returns `at` if it is in [low, high). Otherwise the iterator must be invalid. */
static size_t place_within(size_t at, size_t low, size_t high)
{
    return at >= low && at < high ? at : NOT_POSITIONED;
}

/* Behind the last entry, returns an empty key, which means "no bound". */
static struct varve_slice entry_key_at(const struct fixture *f, size_t at)
{
    return at < f->array.count ? buf_slice(&f->array.entries[at].key) : (struct varve_slice){0};
}

static void move_randomly_and_expect_only_entries_within(struct fixture *f,
                                                         struct entry_iterator *it,
                                                         struct prng *prng, size_t low, size_t high)
{
    enum { MOVES = 40 };
    size_t at = NOT_POSITIONED;
    for (int i = 0; i < MOVES; i++) {
        uint64_t roll = prng_below(prng, 12); /* 5 go forward, 4 backward, and 3 seek */
        if (it->valid && roll < 9) {
            (roll < 5 ? it->ops->next : it->ops->prev)(it);
            at = place_within(roll < 5 ? at + 1 : at - 1, low, high);
        } else if (roll == 9) {
            it->ops->seek_first(it);
            at = place_within(low, low, high);
        } else if (roll == 10) {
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

/* The bounds are random entries of `f.array`, from which the tables were written. Half of the
 * ranges are tiny or empty, and some are open at one end. */
TEST(run_iterator_with_bounds_shows_only_the_entries_between_them)
{
    enum { SEED = 22, RANGES = 2000, TINY = 5 };
    struct fixture f;
    struct prng prng = prng_make(SEED);
    set_up(&f, (struct limits){.open_max = 3}); /* so that tables are reopened all the time */
    const struct run run = {.id = 1, .table_count = TABLES, .tables = f.tables};

    for (int i = 0; i < RANGES; i++) {
        struct entry_iterator *it = NULL;
        const size_t low = prng_below(&prng, ENTRIES);
        const size_t length = prng_below(&prng, prng_chance(&prng, 50) ? TINY : ENTRIES);
        const size_t high = low + length < ENTRIES ? low + length : ENTRIES;
        const struct varve_slice start = low > 0 ? entry_key_at(&f, low) : (struct varve_slice){0};
        ck_ok(run_iterator_new_within(f.cache, &run, FILL, start, entry_key_at(&f, high), &it));

        move_randomly_and_expect_only_entries_within(&f, it, &prng, low, high);
        entry_iterator_free(it);
    }
    tear_down(&f);
}

static size_t count_forward(struct entry_iterator *it)
{
    size_t count = 0;
    for (it->ops->seek_first(it); it->valid; it->ops->next(it))
        count++;
    return count;
}

static size_t count_backward(struct entry_iterator *it)
{
    size_t count = 0;
    for (it->ops->seek_last(it); it->valid; it->ops->prev(it))
        count++;
    return count;
}

/* If it reported the end of the run instead, the caller would take a part of the keys for all. */
TEST(run_iterator_fails_at_a_missing_table_but_can_still_read_the_others)
{
    enum { MISSING = 5, TABLES_BEFORE = MISSING, TABLES_AFTER = TABLES - MISSING - 1 };
    struct fixture f;
    struct run run;
    set_up(&f, (struct limits){.open_max = TABLES});
    remove_table_file(&f, MISSING);
    struct entry_iterator *it = iterator_over_all_tables(&f, &run);

    ck_assert_uint_eq(count_forward(it), TABLES_BEFORE * ENTRIES_PER_TABLE);
    ck_status(it->status, VARVE_CORRUPT);
    ck_assert_uint_eq(count_backward(it), TABLES_AFTER * ENTRIES_PER_TABLE);
    ck_status(it->status, VARVE_CORRUPT);
    it->ops->seek(it, table_largest(f.tables[MISSING]));
    ck_assert(!it->valid);
    ck_status(it->status, VARVE_CORRUPT);

    it->ops->seek(it, table_smallest(f.tables[MISSING + 1]));
    array_expect_at(&f.array, it, (MISSING + 1) * ENTRIES_PER_TABLE);
    entry_iterator_free(it);
    tear_down(&f);
}

static void damage_first_block(const struct fixture *f, size_t table)
{
    char path[FILENAME_BYTES_MAX];
    struct env_file *file = NULL;
    table_path(f, table, path);
    ck_ok(env_open(env_posix(), path, ENV_OPEN_WRITE, &file));
    ck_ok(env_file_write(file, SSTABLE_HEADER_BYTES + 20, varve_slice_str("damage")));
    ck_ok(env_file_close(file));
}

TEST(run_iterator_fails_at_a_damaged_block_instead_of_continuing_with_the_next_table)
{
    enum { DAMAGED = 5, TABLES_BEFORE = DAMAGED, TABLES_AFTER = TABLES - DAMAGED - 1 };
    struct fixture f;
    struct run run;
    set_up(&f, (struct limits){.open_max = TABLES});
    damage_first_block(&f, DAMAGED);
    struct entry_iterator *it = iterator_over_all_tables(&f, &run);

    ck_assert_uint_eq(count_forward(it), TABLES_BEFORE * ENTRIES_PER_TABLE);
    ck_status(it->status, VARVE_CORRUPT);

    /* From the other side, the scan also shows the intact blocks of the damaged table. */
    const size_t shown = count_backward(it);
    ck_status(it->status, VARVE_CORRUPT);
    ck_assert_uint_gt(shown, TABLES_AFTER * ENTRIES_PER_TABLE);
    ck_assert_uint_lt(shown, (TABLES_AFTER + 1) * ENTRIES_PER_TABLE);
    entry_iterator_free(it);
    tear_down(&f);
}

TEST(no_seek_finds_an_entry_in_a_run_without_tables)
{
    struct fixture f;
    struct run empty = {.id = 1};
    struct entry_iterator *it = NULL;
    set_up(&f, (struct limits){.open_max = TABLES});
    ck_ok(run_iterator_new(f.cache, &empty, FILL, &it));

    it->ops->seek_first(it);
    array_expect_at(&f.array, it, NOT_POSITIONED);
    it->ops->seek_last(it);
    array_expect_at(&f.array, it, NOT_POSITIONED);
    it->ops->seek(it, table_smallest(f.tables[0])); /* any valid key */
    array_expect_at(&f.array, it, NOT_POSITIONED);
    entry_iterator_free(it);
    tear_down(&f);
}
