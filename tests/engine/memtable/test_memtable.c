/* Memtables: lookups, counters, the memory pool, and concurrent readers, which must see each
 * published entry completely and in order. */
#include <pthread.h>
#include <stdatomic.h>
#include <stdlib.h>

#include "engine/memtable/memtable.h"
#include "prng.h"
#include "suite.h"

#define CHUNK_BYTES (64u << 10)
#define FILTER_BYTES 4096u

#define NO_SPARE_CHUNKS 0
#define EIGHT_SPARE_CHUNKS (8 * CHUNK_BYTES)
#define ANY_SEGMENT 1

/* Each test has one pool of chunks, which is charged to this budget. */
static struct memory_budget memory;
static struct memtable_pool *pool;

static void make_pool_with_budget(size_t spare_bytes_max, size_t budget_bytes)
{
    memory_budget_init(&memory, budget_bytes);
    ck_ok(memtable_pool_new(CHUNK_BYTES, spare_bytes_max, FILTER_BYTES, &memory, &pool));
}

static void make_pool(size_t spare_bytes_max)
{
    make_pool_with_budget(spare_bytes_max, SIZE_MAX);
}

/* Also asserts that all memory has been given back. */
static void free_pool(void)
{
    memtable_pool_free(pool);
    memory_budget_deinit(&memory);
}

/* The bytes of all chunks, in use or spare. */
static size_t allocated_bytes(void)
{
    return memory_budget_used_by(&memory, MEMORY_MEMTABLES);
}

/* The caller releases it with memtable_unref. */
static struct memtable *new_memtable(uint64_t segment_id)
{
    struct memtable *memtable = NULL;
    ck_ok(memtable_new(pool, segment_id, /* guessed prefix */ varve_slice_of(NULL, 0), &memtable));
    return memtable;
}

static void add_entry(struct memtable *memtable, uint64_t sequence, enum entry_kind kind,
                      struct varve_slice key, struct varve_slice value)
{
    struct batch_op op = {.kind = kind, .key = key, .value = value};
    ck_ok(
        memtable_reserve(memtable, /* entries */ 1, key.size + PUT_HEADER_BYTES_MAX + value.size));
    memtable_add(memtable, sequence, &op);
}

static void put_at(struct memtable *memtable, uint64_t sequence, const char *key, const char *value)
{
    add_entry(memtable, sequence, ENTRY_PUT, varve_slice_str(key), varve_slice_str(value));
}

static void delete_at(struct memtable *memtable, uint64_t sequence, const char *key)
{
    add_entry(memtable, sequence, ENTRY_DELETE, varve_slice_str(key), varve_slice_of(NULL, 0));
}

/* Adds another version of one key, with a value of at most 10,000 bytes. */
static void add_bytes(struct memtable *memtable, size_t value_bytes)
{
    static const uint8_t value[10000];
    add_entry(memtable, memtable_entry_count(memtable) + 1, ENTRY_PUT, varve_slice_str("key"),
              varve_slice_of(value, value_bytes));
}

static void fill_to(struct memtable *memtable, size_t used_bytes)
{
    while (memtable_used_bytes(memtable) < used_bytes)
        add_bytes(memtable, 1000);
}

/* Looks the key up as a reader at `sequence` would. */
static enum varve_status get_at(struct memtable *memtable, struct varve_slice key,
                                uint64_t sequence, uint64_t *ret_tag, struct varve_slice *ret_value)
{
    uint8_t target[64];
    memcpy(target, key.data, key.size);
    fixed64_encode(target + key.size, entry_tag(sequence, ENTRY_KIND_SEEK));
    return memtable_get(memtable, varve_slice_of(target, key.size + ENTRY_TAG_BYTES), ret_tag,
                        ret_value);
}

/* A put without attributes is stored as a byte of flags, which is 0, and its value. */
static void expect_stored_put(struct varve_slice stored, const char *value)
{
    ck_assert_uint_eq(stored.size, PUT_FLAGS_BYTES + strlen(value));
    ck_assert_uint_eq(stored.data[0], 0);
    ck_assert_mem_eq(stored.data + PUT_FLAGS_BYTES, value, strlen(value));
}

/*
 * Entries.
 */

TEST(get_finds_the_newest_entry_of_its_key_up_to_the_readers_sequence)
{
    const struct varve_slice key = varve_slice_str("key");
    make_pool(NO_SPARE_CHUNKS);
    struct memtable *memtable = new_memtable(ANY_SEGMENT);
    put_at(memtable, 5, "key", "five");
    delete_at(memtable, 7, "key");
    put_at(memtable, 9, "key", "nine");

    uint64_t tag = 0;
    struct varve_slice value = {0};
    ck_status(get_at(memtable, key, 4, &tag, &value), VARVE_NOT_FOUND);

    ck_ok(get_at(memtable, key, 6, &tag, &value));
    ck_assert_uint_eq(tag, entry_tag(5, ENTRY_PUT));
    expect_stored_put(value, "five");

    ck_ok(get_at(memtable, key, 7, &tag, &value)); /* a tombstone is an entry too */
    ck_assert_uint_eq(tag, entry_tag(7, ENTRY_DELETE));
    ck_assert_uint_eq(value.size, 0);

    ck_ok(get_at(memtable, key, 100, &tag, &value));
    ck_assert_uint_eq(tag, entry_tag(9, ENTRY_PUT));
    expect_stored_put(value, "nine");

    /* Neither a shorter key nor a longer one matches. */
    ck_status(get_at(memtable, varve_slice_str("ke"), 100, &tag, &value), VARVE_NOT_FOUND);
    ck_status(get_at(memtable, varve_slice_str("key2"), 100, &tag, &value), VARVE_NOT_FOUND);
    memtable_unref(memtable);
    free_pool();
}

TEST(new_memtable_has_its_segment_id_but_no_entries_and_no_sequences)
{
    const uint64_t segment_id = 17;
    make_pool(NO_SPARE_CHUNKS);

    struct memtable *memtable = new_memtable(segment_id);

    uint64_t first = UINT64_MAX, last = UINT64_MAX;
    memtable_sequences(memtable, &first, &last);
    ck_assert_uint_eq(first, 0);
    ck_assert_uint_eq(last, 0);
    ck_assert_uint_eq(memtable_entry_count(memtable), 0);
    ck_assert_uint_eq(memtable_segment_id(memtable), segment_id);
    memtable_unref(memtable);
    free_pool();
}

TEST(memtable_counts_the_entries_bytes_and_sequences_of_every_version)
{
    make_pool(NO_SPARE_CHUNKS);
    struct memtable *memtable = new_memtable(ANY_SEGMENT);
    const size_t empty_bytes = memtable_used_bytes(memtable);

    put_at(memtable, /* sequence */ 5, "key", "five");
    delete_at(memtable, /* sequence */ 7, "key");
    put_at(memtable, /* sequence */ 9, "key", "nine");

    const size_t key_bytes = 3 * (strlen("key") + ENTRY_TAG_BYTES);
    const size_t value_bytes = 2 * PUT_FLAGS_BYTES + strlen("five") + strlen("nine");
    uint64_t first = 0, last = 0;
    memtable_sequences(memtable, &first, &last);
    ck_assert_uint_eq(first, 5);
    ck_assert_uint_eq(last, 9);
    ck_assert_uint_eq(memtable_entry_count(memtable), 3);
    ck_assert_uint_gt(memtable_used_bytes(memtable), empty_bytes + key_bytes + value_bytes);
    memtable_unref(memtable);
    free_pool();
}

TEST(releasing_a_memtable_or_a_pool_accepts_null)
{
    memtable_unref(NULL);
    memtable_pool_free(NULL);
}

TEST(iterator_sees_later_entries_and_keeps_its_memtable_alive)
{
    struct entry_iterator *it = NULL;
    make_pool(NO_SPARE_CHUNKS); /* so that a freed memtable's memory is really gone */
    struct memtable *memtable = new_memtable(ANY_SEGMENT);
    ck_ok(memtable_iterator_new(memtable, &it));
    it->ops->seek_first(it);
    ck_assert(!it->valid);

    put_at(memtable, /* sequence */ 1, "a", "first");
    put_at(memtable, /* sequence */ 2, "c", "last");
    it->ops->seek_last(it);
    ck_assert(it->valid);
    put_at(memtable, /* sequence */ 3, "b", "middle");
    memtable_unref(memtable); /* now the iterator has the only reference */

    it->ops->prev(it);
    expect_stored_put(it->value, "middle");
    it->ops->prev(it);
    expect_stored_put(it->value, "first");
    it->ops->prev(it);
    ck_assert(!it->valid);
    ck_ok(it->status);
    it->ops->seek_first(it);
    it->ops->next(it);
    it->ops->next(it);
    expect_stored_put(it->value, "last");
    entry_iterator_free(it);
    free_pool();
}

/* A commit group reserves its memory before it writes to the WAL, and must not fail afterwards. */
TEST(entries_of_a_commit_group_need_no_allocation_after_one_reservation)
{
    const size_t groups = 20, entries_per_group = 1000;
    static const uint8_t value[100];
    make_pool(NO_SPARE_CHUNKS);
    struct memtable *memtable = new_memtable(ANY_SEGMENT);

    uint64_t sequence = 0, key = 0;
    for (size_t group = 0; group < groups; group++) {
        ck_ok(memtable_reserve(memtable, entries_per_group,
                               entries_per_group * (sizeof key + sizeof value)));
        const size_t allocated_before = allocated_bytes();
        for (size_t i = 0; i < entries_per_group; i++) {
            key = hash_mix(++sequence);
            struct batch_op op = {.kind = ENTRY_PUT,
                                  .key = varve_slice_of(&key, sizeof key),
                                  .value = varve_slice_of(value, sizeof value)};
            memtable_add(memtable, sequence, &op);
        }
        ck_assert_uint_eq(allocated_bytes(), allocated_before);
    }

    ck_assert_uint_eq(memtable_entry_count(memtable), groups * entries_per_group);
    memtable_unref(memtable);
    free_pool();
}

/* Returns a different key for each number and round. */
static uint64_t key_of_round(uint64_t round, uint64_t number)
{
    return hash_mix(number + (round << 32));
}

static bool filter_passes(const struct memtable *memtable, uint64_t key)
{
    return memtable_may_contain(memtable, hash_bytes(&key, sizeof key));
}

/* Later rounds reuse the memory of earlier memtables, whose filter bits must have been cleared. */
TEST(filter_passes_every_added_key_and_at_most_2_percent_of_others)
{
    const uint64_t added = FILTER_BYTES / 2; /* two bytes for each entry, as in a full memtable */
    const uint64_t others = 10 * added;
    make_pool(EIGHT_SPARE_CHUNKS);

    for (uint64_t round = 0; round < 3; round++) {
        struct memtable *memtable = new_memtable(ANY_SEGMENT);
        for (uint64_t i = 1; i <= added; i++) {
            const uint64_t key = key_of_round(round, i);
            const enum entry_kind kind = i % 5 == 0 ? ENTRY_DELETE : ENTRY_PUT; /* both count */
            add_entry(memtable, i, kind, varve_slice_of(&key, sizeof key), varve_slice_str("v"));
        }

        size_t false_positives = 0;
        for (uint64_t i = 1; i <= added; i++)
            ck_assert(filter_passes(memtable, key_of_round(round, i)));
        for (uint64_t i = added + 1; i <= added + others; i++)
            false_positives += filter_passes(memtable, key_of_round(round, i));
        ck_assert_uint_le(false_positives, others * 2 / 100);
        memtable_unref(memtable);
    }
    free_pool();
}

/*
 * The pool of chunks.
 */

/* The used bytes decide when a memtable is full, so spare room in its chunks must not count. */
TEST(memtable_in_recycled_chunks_counts_only_its_own_entries_as_used)
{
    const size_t entries = 100, value_bytes = 10000;
    const size_t empty_bytes_max = 1000, overhead_per_entry_max = 200; /* generous bounds */
    make_pool(EIGHT_SPARE_CHUNKS);

    for (int round = 0; round < 4; round++) {
        struct memtable *memtable = new_memtable(ANY_SEGMENT);
        ck_assert_uint_lt(memtable_used_bytes(memtable), empty_bytes_max);
        for (size_t added = 1; added <= entries; added++) {
            add_bytes(memtable, value_bytes);
            ck_assert_uint_lt(memtable_used_bytes(memtable),
                              empty_bytes_max + added * (value_bytes + overhead_per_entry_max));
        }
        ck_assert_uint_ge(memtable_used_bytes(memtable), entries * value_bytes);
        memtable_unref(memtable); /* its chunks go to the next round */
    }
    free_pool();
}

/* Lets the pool preallocate. Returns workers without threads, whose jobs run by thread_pool_step.
 * The caller frees them with thread_pool_free. */
static struct thread_pool *enable_preallocation(void)
{
    struct thread_pool *workers = NULL;
    ck_ok(thread_pool_new(&(struct thread_pool_options){.name = "test"}, &workers));
    memtable_pool_preallocate(pool, workers);
    return workers;
}

/* Fills the memtable until it takes its second chunk. Checks that only then a job is queued, and
 * runs that job. */
static void fill_into_second_chunk_and_run_job(struct memtable *memtable,
                                               struct thread_pool *workers)
{
    while (allocated_bytes() < 2 * CHUNK_BYTES) {
        ck_assert(!thread_pool_step(workers));
        add_bytes(memtable, 1000);
    }
    ck_assert_uint_eq(allocated_bytes(), 2 * CHUNK_BYTES);
    ck_assert(thread_pool_step(workers));
    ck_assert(!thread_pool_step(workers));
}

/* Goes on until the memtable takes its third chunk, which queues the next job, and runs that job.
 * Checks that nothing is allocated earlier, and that just three chunks exist before the job. */
static void fill_into_third_chunk_and_run_job(struct memtable *memtable,
                                              struct thread_pool *workers)
{
    const size_t allocated_at_start = allocated_bytes();
    size_t allocated_before_job = 0;
    do {
        ck_assert_uint_lt(memtable_used_bytes(memtable), 3 * CHUNK_BYTES);
        ck_assert_uint_eq(allocated_bytes(), allocated_at_start);
        add_bytes(memtable, 1000);
        allocated_before_job = allocated_bytes();
    } while (!thread_pool_step(workers));
    ck_assert_uint_eq(allocated_before_job, 3 * CHUNK_BYTES);
}

/* That spares the writer the page faults of a new chunk. A small memtable needs no such help. */
TEST(worker_keeps_one_chunk_ahead_of_a_memtable_from_its_second_chunk_on)
{
    make_pool(EIGHT_SPARE_CHUNKS);
    struct thread_pool *workers = enable_preallocation();
    struct memtable *memtable = new_memtable(ANY_SEGMENT);

    fill_into_second_chunk_and_run_job(memtable, workers);
    ck_assert_uint_eq(allocated_bytes(), (2 + 1) * CHUNK_BYTES);

    fill_into_third_chunk_and_run_job(memtable, workers);
    memtable_unref(memtable);
    ck_assert_uint_eq(allocated_bytes(), (3 + 1) * CHUNK_BYTES); /* all of them are spare now */

    /* The next memtable finds spare chunks, so it asks for no job. */
    memtable = new_memtable(ANY_SEGMENT);
    fill_to(memtable, CHUNK_BYTES + CHUNK_BYTES / 2);
    ck_assert(!thread_pool_step(workers));
    memtable_unref(memtable);
    thread_pool_free(workers);
    free_pool();
}

/* Of a budget of four chunks, 90 % hold three. Readers have one of those, and the memtable two. */
TEST(worker_preallocates_no_chunk_beyond_90_percent_of_the_budget)
{
    make_pool_with_budget(EIGHT_SPARE_CHUNKS, /* budget_bytes */ 4 * CHUNK_BYTES);
    struct thread_pool *workers = enable_preallocation();
    struct memtable *memtable = new_memtable(ANY_SEGMENT);
    memory_budget_charge(&memory, MEMORY_READS, CHUNK_BYTES);

    fill_into_second_chunk_and_run_job(memtable, workers);
    ck_assert_uint_eq(allocated_bytes(), 2 * CHUNK_BYTES);

    fill_into_third_chunk_and_run_job(memtable, workers); /* the memtable allocates it itself */
    ck_assert_uint_eq(allocated_bytes(), 3 * CHUNK_BYTES);

    memtable_unref(memtable);
    thread_pool_free(workers);
    memory_budget_charge(&memory, MEMORY_READS, -(int64_t)CHUNK_BYTES);
    free_pool();
}

/* An idle store trims its pool. Once writes resume, spare chunks are worth keeping again. */
TEST(trimmed_pool_keeps_few_spare_chunks_until_a_memtable_grows_again)
{
    make_pool(EIGHT_SPARE_CHUNKS);
    struct memtable *memtable = new_memtable(ANY_SEGMENT);
    fill_to(memtable, 5 * CHUNK_BYTES);
    ck_assert(!memtable_pool_is_trimmed(pool));

    /* The limit also applies to chunks that are released later. */
    memtable_pool_trim_to(pool, 2 * CHUNK_BYTES);
    ck_assert(memtable_pool_is_trimmed(pool));
    memtable_unref(memtable);
    ck_assert_uint_eq(allocated_bytes(), 2 * CHUNK_BYTES);

    /* A memtable that grows lifts it. */
    memtable = new_memtable(ANY_SEGMENT);
    fill_to(memtable, 5 * CHUNK_BYTES);
    ck_assert(!memtable_pool_is_trimmed(pool));
    memtable_unref(memtable);
    ck_assert_uint_ge(allocated_bytes(), 5 * CHUNK_BYTES);

    /* Chunks that are spare already are freed at once. */
    memtable_pool_trim_to(pool, CHUNK_BYTES);
    ck_assert_uint_eq(allocated_bytes(), CHUNK_BYTES);
    free_pool();
}

/*
 * Concurrent readers.
 */

enum { ENTRIES = 20000, READERS = 3, KEY_BYTES = 24 };

/* All keys have a common prefix, which the memtable detects by itself. */
static const struct workload {
    const char *name;
    uint64_t keys;
    bool is_ordered;
} workloads[] = {
    {"many versions of few keys", .keys = 16},
    {"random keys", .keys = ENTRIES},
    {"ascending keys", .keys = ENTRIES, .is_ordered = true},
};

struct shared {
    struct memtable *memtable;
    struct workload workload;
    _Atomic uint64_t visible;
    uint64_t errors[READERS];
};

static struct varve_slice key_of(const struct shared *shared, uint64_t sequence, uint8_t *at)
{
    uint64_t number = sequence % shared->workload.keys;
    number = shared->workload.is_ordered ? __builtin_bswap64(number) : hash_mix(number);
    memset(at, 'k', KEY_BYTES);
    memcpy(at + KEY_BYTES - sizeof number, &number, sizeof number);
    return varve_slice_of(at, KEY_BYTES);
}

static uint64_t value_of(uint64_t sequence)
{
    return hash_mix(~sequence);
}

/* Looks up a random key at sequence `visible`. Returns true if the lookup finds the key's newest
 * write up to that sequence, with the right value. */
static bool get_is_right(struct shared *shared, struct prng *prng, uint64_t visible)
{
    uint64_t sequence =
        visible -
        prng_below(prng, visible < shared->workload.keys ? visible : shared->workload.keys);
    uint8_t key[KEY_BYTES];
    uint64_t tag = 0, value = 0;
    struct varve_slice found = {0};
    if (get_at(shared->memtable, key_of(shared, sequence, key), visible, &tag, &found) != VARVE_OK)
        return false;
    memcpy(&value, found.data + PUT_FLAGS_BYTES, sizeof value);
    return tag == entry_tag(sequence, ENTRY_PUT) && value == value_of(sequence);
}

/* Scans the memtable. Returns true if the entries are in strict order and include all those with a
 * sequence up to `visible`. */
static bool scan_is_right(struct shared *shared, uint64_t visible, bool backward)
{
    struct entry_iterator *it = NULL;
    if (memtable_iterator_new(shared->memtable, &it) != VARVE_OK)
        return false;
    bool right = true;
    uint64_t met = 0;
    struct varve_slice last = {0};
    (backward ? it->ops->seek_last : it->ops->seek_first)(it);
    while (it->valid) {
        int order = last.size != 0 ? entry_key_compare(last, it->key) : 0;
        right = right && (last.size == 0 || (backward ? order > 0 : order < 0));
        met += entry_tag_sequence(entry_key_tag(it->key)) <= visible;
        last = it->key;
        (backward ? it->ops->prev : it->ops->next)(it);
    }
    entry_iterator_free(it);
    return right && met == visible;
}

struct reader {
    struct shared *shared;
    size_t number;
};

static void *read_concurrently(void *context)
{
    struct reader *reader = context;
    struct shared *shared = reader->shared;
    struct prng prng = prng_make(reader->number);
    uint64_t visible = 0, scans = 0;
    do {
        visible = atomic_load_explicit(&shared->visible, memory_order_acquire);
        for (int i = 0; i < 200 && visible > 0; i++)
            shared->errors[reader->number] += !get_is_right(shared, &prng, visible);
        const bool backward = scans++ % 2 != 0;
        shared->errors[reader->number] += !scan_is_right(shared, visible, backward);
        if (memtable_entry_count(shared->memtable) > ENTRIES)
            shared->errors[reader->number]++;
    } while (visible < ENTRIES);
    return NULL;
}

/* Readers take no lock. Each keeps checking gets, and scans in both directions, against the highest
 * sequence that the writer has published, and counts every wrong result as an error. */
TEST_EACH(readers_see_every_published_entry_in_order_while_a_writer_adds_more, workload, workloads)
{
    make_pool(NO_SPARE_CHUNKS);
    struct shared shared = {.memtable = new_memtable(ANY_SEGMENT), .workload = *workload};
    pthread_t threads[READERS];
    struct reader readers[READERS];
    for (size_t i = 0; i < READERS; i++) {
        readers[i] = (struct reader){.shared = &shared, .number = i};
        must(pthread_create(&threads[i], NULL, read_concurrently, &readers[i]) == 0);
    }

    for (uint64_t sequence = 1; sequence <= ENTRIES; sequence++) {
        uint8_t key[KEY_BYTES];
        const uint64_t value = value_of(sequence);
        add_entry(shared.memtable, sequence, ENTRY_PUT, key_of(&shared, sequence, key),
                  varve_slice_of(&value, sizeof value));
        atomic_store_explicit(&shared.visible, sequence, memory_order_release);
    }

    for (size_t i = 0; i < READERS; i++) {
        pthread_join(threads[i], NULL);
        ck_assert_uint_eq(shared.errors[i], 0);
    }
    memtable_unref(shared.memtable);
    free_pool();
}
