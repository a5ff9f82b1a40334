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

static struct memory_budget memory; /* each test initializes it */

static void add(struct memtable *memtable, uint64_t sequence, enum entry_kind kind,
                struct varve_slice key, struct varve_slice value)
{
    struct batch_op op = {.kind = kind, .key = key, .value = value};
    ck_assert_int_eq(memtable_reserve(memtable, 1, key.size + PUT_HEADER_BYTES_MAX + value.size),
                     VARVE_OK);
    memtable_add(memtable, sequence, &op);
}

static enum varve_status get(struct memtable *memtable, struct varve_slice key, uint64_t sequence,
                             uint64_t *ret_tag, struct varve_slice *ret_value)
{
    uint8_t target[64];
    memcpy(target, key.data, key.size);
    fixed64_encode(target + key.size, entry_tag(sequence, ENTRY_KIND_SEEK));
    return memtable_get(memtable, varve_slice_of(target, key.size + ENTRY_TAG_BYTES), ret_tag,
                        ret_value);
}

TEST(gets_and_counters)
{
    struct memtable_pool *pool = NULL;
    memory_budget_init(&memory, SIZE_MAX);
    struct memtable *memtable = NULL;
    ck_assert_int_eq(memtable_pool_new(CHUNK_BYTES, 0, FILTER_BYTES, &memory, &pool), VARVE_OK);
    ck_assert_int_eq(memtable_new(pool, 17, varve_slice_of(NULL, 0), &memtable), VARVE_OK);
    uint64_t first = 1, last = 1, tag = 0;
    memtable_sequences(memtable, &first, &last);
    ck_assert_uint_eq(first, 0);
    ck_assert_uint_eq(last, 0);
    ck_assert_uint_eq(memtable_entry_count(memtable), 0);
    ck_assert_uint_eq(memtable_segment_id(memtable), 17);
    size_t bytes = memtable_used_bytes(memtable);

    struct varve_slice key = varve_slice_str("key"), value = {0};
    add(memtable, 5, ENTRY_PUT, key, varve_slice_str("five"));
    add(memtable, 7, ENTRY_DELETE, key, varve_slice_of(NULL, 0));
    add(memtable, 9, ENTRY_PUT, key, varve_slice_str("nine"));
    ck_assert_int_eq(get(memtable, key, 4, &tag, &value), VARVE_NOT_FOUND);
    ck_assert_int_eq(get(memtable, key, 6, &tag, &value), VARVE_OK);
    ck_assert_uint_eq(tag, entry_tag(5, ENTRY_PUT));
    ck_assert_int_eq(varve_slice_compare(value, varve_slice_of("\0five", 5)), 0);
    ck_assert_int_eq(get(memtable, key, 7, &tag, &value), VARVE_OK);
    ck_assert_uint_eq(tag, entry_tag(7, ENTRY_DELETE));
    ck_assert_uint_eq(value.size, 0);
    ck_assert_int_eq(get(memtable, key, 100, &tag, &value), VARVE_OK);
    ck_assert_uint_eq(tag, entry_tag(9, ENTRY_PUT));
    ck_assert_uint_eq(value.size, 5);
    ck_assert_int_eq(get(memtable, varve_slice_str("ke"), 100, &tag, &value), VARVE_NOT_FOUND);
    ck_assert_int_eq(get(memtable, varve_slice_str("key2"), 100, &tag, &value), VARVE_NOT_FOUND);

    memtable_sequences(memtable, &first, &last);
    ck_assert_uint_eq(first, 5);
    ck_assert_uint_eq(last, 9);
    ck_assert_uint_eq(memtable_entry_count(memtable), 3);
    ck_assert_uint_gt(memtable_used_bytes(memtable), bytes + 3 * 11 + 10);
    memtable_unref(memtable);
    memtable_unref(NULL);
    memtable_pool_free(pool);
    memory_budget_deinit(&memory);
    memtable_pool_free(NULL);
}

/* An iterator keeps the memtable alive and returns entries that are added meanwhile. */
TEST(iterator_holds_a_reference)
{
    struct memtable_pool *pool = NULL;
    memory_budget_init(&memory, SIZE_MAX);
    struct memtable *memtable = NULL;
    struct entry_iterator *it = NULL;
    ck_assert_int_eq(memtable_pool_new(CHUNK_BYTES, 0, FILTER_BYTES, &memory, &pool), VARVE_OK);
    ck_assert_int_eq(memtable_new(pool, 1, varve_slice_of(NULL, 0), &memtable), VARVE_OK);
    ck_assert_int_eq(memtable_iterator_new(memtable, &it), VARVE_OK);
    it->ops->seek_first(it);
    ck_assert(!it->valid);
    add(memtable, 1, ENTRY_PUT, varve_slice_str("a"), varve_slice_str("1"));
    add(memtable, 2, ENTRY_PUT, varve_slice_str("c"), varve_slice_str("2"));
    it->ops->seek_last(it);
    ck_assert(it->valid);
    add(memtable, 3, ENTRY_PUT, varve_slice_str("b"), varve_slice_str("3"));
    memtable_unref(memtable);
    it->ops->prev(it);
    ck_assert_uint_eq(it->value.data[PUT_FLAGS_BYTES], '3');
    it->ops->prev(it);
    ck_assert_uint_eq(it->value.data[PUT_FLAGS_BYTES], '1');
    it->ops->prev(it);
    ck_assert(!it->valid);
    ck_assert_int_eq(it->status, VARVE_OK);
    it->ops->seek_first(it);
    it->ops->next(it);
    it->ops->next(it);
    ck_assert_uint_eq(it->value.data[PUT_FLAGS_BYTES], '2');
    entry_iterator_free(it);
    memtable_pool_free(pool);
    memory_budget_deinit(&memory);
}

/* The next memtable reuses the chunks, but starts empty. */
TEST(recycled_chunks_start_empty)
{
    struct memtable_pool *pool = NULL;
    memory_budget_init(&memory, SIZE_MAX);
    ck_assert_int_eq(memtable_pool_new(CHUNK_BYTES, 8 * CHUNK_BYTES, FILTER_BYTES, &memory, &pool),
                     VARVE_OK);
    static uint8_t value[10000];
    for (int round = 0; round < 4; round++) {
        struct memtable *memtable = NULL;
        ck_assert_int_eq(memtable_new(pool, 1, varve_slice_of(NULL, 0), &memtable), VARVE_OK);
        ck_assert_uint_lt(memtable_used_bytes(memtable), 1000);
        for (uint64_t i = 1; i <= 100; i++) {
            add(memtable, i, ENTRY_PUT, varve_slice_str("key"),
                varve_slice_of(value, sizeof value));
            ck_assert_uint_lt(memtable_used_bytes(memtable), 1000 + i * (sizeof value + 200));
        }
        ck_assert_uint_ge(memtable_used_bytes(memtable), 100 * sizeof value);
        memtable_unref(memtable);
    }
    memtable_pool_free(pool);
    memory_budget_deinit(&memory);
}

/* The pool preallocates one chunk once a memtable uses its second chunk. It preallocates nothing
 * for a smaller memtable, or if memory is short. */
TEST_LOOP(chunks_are_allocated_ahead, 0, 2)
{
    const bool short_of_memory = _i == 1;
    struct memtable_pool *pool = NULL;
    struct thread_pool *workers = NULL;
    struct memtable *memtable = NULL;
    memory_budget_init(&memory, short_of_memory ? (size_t)4 * CHUNK_BYTES : SIZE_MAX);
    ck_assert_int_eq(thread_pool_new(&(struct thread_pool_options){.name = "test"}, &workers),
                     VARVE_OK);
    ck_assert_int_eq(memtable_pool_new(CHUNK_BYTES, 8 * CHUNK_BYTES, FILTER_BYTES, &memory, &pool),
                     VARVE_OK);
    memtable_pool_preallocate(pool, workers);
    ck_assert_int_eq(memtable_new(pool, 1, varve_slice_of(NULL, 0), &memtable), VARVE_OK);
    /* Three chunks fit into 90 % of the limit. This charge and the memtable's two chunks leave no
     * room to preallocate another. */
    if (short_of_memory)
        memory_budget_charge(&memory, MEMORY_READS, CHUNK_BYTES);
    static uint8_t value[1000];
    uint64_t sequence = 0;
    size_t held = 0;
    while ((held = memory_budget_used_by(&memory, MEMORY_MEMTABLES)) < 2 * CHUNK_BYTES) {
        ck_assert(!thread_pool_step(workers));
        sequence++;
        add(memtable, sequence, ENTRY_PUT, varve_slice_str("key"),
            varve_slice_of(value, sizeof value));
    }
    ck_assert(thread_pool_step(workers));
    ck_assert(!thread_pool_step(workers));
    const size_t ahead = short_of_memory ? 0 : CHUNK_BYTES;
    ck_assert_uint_eq(memory_budget_used_by(&memory, MEMORY_MEMTABLES), held + ahead);
    size_t had = 0; /* the loop ends when the third chunk is in use and the fourth is requested */
    do {
        ck_assert_uint_lt(memtable_used_bytes(memtable), 3 * CHUNK_BYTES);
        had = memory_budget_used_by(&memory, MEMORY_MEMTABLES);
        ck_assert_uint_eq(had, held + ahead);
        sequence++;
        add(memtable, sequence, ENTRY_PUT, varve_slice_str("key"),
            varve_slice_of(value, sizeof value));
        had = memory_budget_used_by(&memory, MEMORY_MEMTABLES);
    } while (!thread_pool_step(workers));
    ck_assert_uint_eq(had, held + CHUNK_BYTES);
    memtable_unref(memtable);
    if (!short_of_memory) { /* all chunks of the memtable are spare now */
        ck_assert_uint_eq(memory_budget_used_by(&memory, MEMORY_MEMTABLES), 4 * CHUNK_BYTES);
        ck_assert_int_eq(memtable_new(pool, 2, varve_slice_of(NULL, 0), &memtable), VARVE_OK);
        while (memtable_used_bytes(memtable) < CHUNK_BYTES + CHUNK_BYTES / 2)
            add(memtable, ++sequence, ENTRY_PUT, varve_slice_str("key"),
                varve_slice_of(value, sizeof value));
        ck_assert(!thread_pool_step(workers));
        memtable_unref(memtable);
    }
    thread_pool_free(workers);
    memtable_pool_free(pool);
    if (short_of_memory)
        memory_budget_charge(&memory, MEMORY_READS, -(int64_t)CHUNK_BYTES);
    memory_budget_deinit(&memory);
}

/*
 * The pool frees released chunks while the store is idle. Once writes resume, it keeps them for
 * reuse again.
 */
TEST(idle_pool_frees_chunks)
{
    static uint8_t value[1000];
    struct memtable_pool *pool = NULL;
    memory_budget_init(&memory, SIZE_MAX);
    ck_assert_int_eq(memtable_pool_new(CHUNK_BYTES, 8 * CHUNK_BYTES, FILTER_BYTES, &memory, &pool),
                     VARVE_OK);
    for (int round = 0; round < 2; round++) {
        struct memtable *memtable = NULL;
        ck_assert_int_eq(memtable_new(pool, 1, varve_slice_of(NULL, 0), &memtable), VARVE_OK);
        for (uint64_t i = 1; memtable_used_bytes(memtable) < 5 * CHUNK_BYTES; i++)
            add(memtable, i, ENTRY_PUT, varve_slice_str("key"),
                varve_slice_of(value, sizeof value));
        ck_assert(!memtable_pool_is_trimmed(pool));
        if (round == 0)
            memtable_pool_trim_to(pool, 2 * CHUNK_BYTES);
        ck_assert(memtable_pool_is_trimmed(pool) == (round == 0));
        memtable_unref(memtable);
        const size_t rests = memory_budget_used_by(&memory, MEMORY_MEMTABLES);
        if (round == 0)
            ck_assert_uint_eq(rests, 2 * CHUNK_BYTES);
        else
            ck_assert_uint_ge(rests, 5 * CHUNK_BYTES);
    }
    memtable_pool_trim_to(pool, CHUNK_BYTES);
    ck_assert_uint_eq(memory_budget_used_by(&memory, MEMORY_MEMTABLES), CHUNK_BYTES);
    memtable_pool_free(pool);
    memory_budget_deinit(&memory);
}

/* After one reservation a whole commit group fits, and uses at most the reserved memory. */
TEST(reserve_for_many)
{
    struct memtable_pool *pool = NULL;
    memory_budget_init(&memory, SIZE_MAX);
    struct memtable *memtable = NULL;
    ck_assert_int_eq(memtable_pool_new(CHUNK_BYTES, 0, FILTER_BYTES, &memory, &pool), VARVE_OK);
    ck_assert_int_eq(memtable_new(pool, 1, varve_slice_of(NULL, 0), &memtable), VARVE_OK);
    uint64_t sequence = 0;
    for (int group = 0; group < 20; group++) {
        ck_assert_int_eq(memtable_reserve(memtable, 1000, 1000 * (8 + 100)), VARVE_OK);
        const size_t held = memory_budget_used_by(&memory, MEMORY_MEMTABLES);
        for (int i = 0; i < 1000; i++) {
            static uint8_t value[100];
            uint64_t key = hash_mix(++sequence);
            struct batch_op op = {.kind = ENTRY_PUT,
                                  .key = varve_slice_of(&key, sizeof key),
                                  .value = varve_slice_of(value, sizeof value)};
            memtable_add(memtable, sequence, &op);
        }
        ck_assert_uint_eq(memory_budget_used_by(&memory, MEMORY_MEMTABLES), held);
    }
    ck_assert_uint_eq(memtable_entry_count(memtable), 20000);
    memtable_unref(memtable);
    memtable_pool_free(pool);
    memory_budget_deinit(&memory);
}

/* The filter has no false negatives, even in reused memory. With two bytes per entry, its false
 * positive rate is at most 2 %. */
TEST(filter_has_no_false_negatives)
{
    enum { KEYS_THERE = FILTER_BYTES / 2, KEYS_ABSENT = 10 * KEYS_THERE };
    struct memtable_pool *pool = NULL;
    memory_budget_init(&memory, SIZE_MAX);
    ck_assert_int_eq(memtable_pool_new(CHUNK_BYTES, 8 * CHUNK_BYTES, FILTER_BYTES, &memory, &pool),
                     VARVE_OK);
    for (uint64_t round = 0; round < 3; round++) {
        struct memtable *memtable = NULL;
        size_t passed = 0;
        ck_assert_int_eq(memtable_new(pool, 1, varve_slice_of(NULL, 0), &memtable), VARVE_OK);
        for (uint64_t i = 1; i <= KEYS_THERE; i++) {
            uint64_t key = hash_mix(i + (round << 32));
            struct varve_slice bytes = varve_slice_of(&key, sizeof key);
            add(memtable, i, i % 5 == 0 ? ENTRY_DELETE : ENTRY_PUT, bytes, varve_slice_str("v"));
        }
        for (uint64_t i = 1; i <= KEYS_THERE + KEYS_ABSENT; i++) {
            uint64_t key = hash_mix(i + (round << 32));
            bool passes = memtable_may_contain(memtable, hash_bytes(&key, sizeof key));
            ck_assert(passes || i > KEYS_THERE);
            passed += passes && i > KEYS_THERE;
        }
        ck_assert_uint_le(passed, KEYS_ABSENT / 50);
        memtable_unref(memtable);
    }
    memtable_pool_free(pool);
    memory_budget_deinit(&memory);
}

enum { ENTRIES = 20000, READERS = 3, KEY_BYTES = 24 };

/* The workloads: many versions of few keys, and one version each of many keys in random or
 * ascending order. All keys have a common prefix, which the memtable detects by itself. */
static const struct workload {
    uint64_t keys;
    bool is_ordered;
} workloads[] = {{16, false}, {ENTRIES, false}, {ENTRIES, true}};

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

/* Looks up a random key at sequence `visible`. Returns true if the lookup finds the key's newest
 * write up to that sequence, with the right value. */
static bool reader_get(struct shared *shared, struct prng *prng, uint64_t visible)
{
    uint64_t sequence =
        visible -
        prng_below(prng, visible < shared->workload.keys ? visible : shared->workload.keys);
    uint8_t key[KEY_BYTES];
    uint64_t tag = 0, value = 0;
    struct varve_slice found = {0};
    if (get(shared->memtable, key_of(shared, sequence, key), visible, &tag, &found) != VARVE_OK)
        return false;
    memcpy(&value, found.data + PUT_FLAGS_BYTES, sizeof value);
    return tag == entry_tag(sequence, ENTRY_PUT) && value == hash_mix(~sequence);
}

/* Scans the memtable. Returns true if the entries are in strict order and include all those with a
 * sequence up to `visible`. */
static bool reader_scan(struct shared *shared, uint64_t visible, bool backward)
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
            shared->errors[reader->number] += !reader_get(shared, &prng, visible);
        shared->errors[reader->number] += !reader_scan(shared, visible, scans++ % 2 != 0);
        if (memtable_entry_count(shared->memtable) > ENTRIES)
            shared->errors[reader->number]++;
    } while (visible < ENTRIES);
    return NULL;
}

TEST_LOOP(concurrent_readers_and_a_writer, 0, COUNT_OF(workloads))
{
    struct memtable_pool *pool = NULL;
    memory_budget_init(&memory, SIZE_MAX);
    struct shared shared = {.workload = workloads[_i]};
    ck_assert_int_eq(memtable_pool_new(CHUNK_BYTES, 0, FILTER_BYTES, &memory, &pool), VARVE_OK);
    ck_assert_int_eq(memtable_new(pool, 1, varve_slice_of(NULL, 0), &shared.memtable), VARVE_OK);
    pthread_t threads[READERS];
    struct reader readers[READERS];
    for (size_t i = 0; i < READERS; i++) {
        readers[i] = (struct reader){&shared, i};
        ck_assert_int_eq(pthread_create(&threads[i], NULL, read_concurrently, &readers[i]), 0);
    }
    for (uint64_t sequence = 1; sequence <= ENTRIES; sequence++) {
        uint8_t key[KEY_BYTES];
        uint64_t value = hash_mix(~sequence);
        add(shared.memtable, sequence, ENTRY_PUT, key_of(&shared, sequence, key),
            varve_slice_of(&value, sizeof value));
        atomic_store_explicit(&shared.visible, sequence, memory_order_release);
    }
    for (size_t i = 0; i < READERS; i++) {
        pthread_join(threads[i], NULL);
        ck_assert_uint_eq(shared.errors[i], 0);
    }
    memtable_unref(shared.memtable);
    memtable_pool_free(pool);
    memory_budget_deinit(&memory);
}
