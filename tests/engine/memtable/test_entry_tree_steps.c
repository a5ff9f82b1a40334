/* Interleaves searches of the entry tree with an insert, step by step: between two loads of the
 * search, any number of stores of the insert can happen. First the insert runs, and its stores are
 * recorded and undone. Then a search runs, and before each of its loads some of the stores are
 * redone. The search must find everything that was in the tree before the insert, and nothing else
 * except the inserted entries. */
#include <stdlib.h>

#include "base/hash.h"
#include "prng.h"
#include "suite.h"

#include <stdatomic.h>

static void before_load(void);
static void record_store(volatile void *at, size_t size);

/* Intercepts all loads and stores of the tree that other threads can observe. */
#undef atomic_load_explicit
#undef atomic_store_explicit
#define atomic_load_explicit(at, order) (before_load(), *(at))
#define atomic_store_explicit(at, value, order) (record_store(at, sizeof *(at)), *(at) = (value))
#include "engine/memtable/entry_tree.c"

enum {
    ENTRIES = 5000,
    INSERTS_MAX = 40,
    STORES_MAX = 10000,
    SEARCHES = 30,
    CHUNK_BYTES = 1 << 16,
    KEY_BYTES_MAX = 16
};

static struct store {
    void *at;
    size_t size;
    uint8_t before[sizeof(uint64_t)], after[sizeof(uint64_t)];
} stores[STORES_MAX];
static size_t store_count, stores_redone;
static bool is_recording;

/*
 * Controls when the recorded memory stores are redone during a search. The first `switch_to` stores
 * are redone before load number `switch_at`. With `is_mixed`, some stores are redone before each
 * load.
 */
static struct schedule {
    bool runs, is_mixed;
    size_t loads, switch_at, switch_to;
    struct prng prng;
} schedule;

static void record_store(volatile void *at, size_t size)
{
    if (!is_recording)
        return;
    ck_assert_uint_lt(store_count, STORES_MAX);
    struct store *store = &stores[store_count++];
    *store = (struct store){.at = (void *)at, .size = size};
    memcpy(store->before, store->at, size);
}

static void redo_stores(size_t end)
{
    for (; stores_redone < end; stores_redone++)
        memcpy(stores[stores_redone].at, stores[stores_redone].after, stores[stores_redone].size);
}

static void undo_stores(void)
{
    for (stores_redone = store_count; stores_redone > 0; stores_redone--)
        memcpy(stores[stores_redone - 1].at, stores[stores_redone - 1].before,
               stores[stores_redone - 1].size);
}

static void before_load(void)
{
    if (!schedule.runs)
        return;
    if (schedule.is_mixed && prng_chance(&schedule.prng, 30))
        redo_stores(prng_between(&schedule.prng, stores_redone, store_count));
    else if (!schedule.is_mixed && schedule.loads == schedule.switch_at)
        redo_stores(schedule.switch_to);
    schedule.loads++;
}

struct fixture {
    struct arena arena;
    struct entry_tree tree;
    struct prng prng;
    size_t key_bytes;
    uint64_t keys[ENTRIES + INSERTS_MAX]; /* keys as numbers, in order */
    size_t count;
    uint64_t inserted[INSERTS_MAX]; /* inserted while searches run; not in `keys` yet */
    size_t inserted_count;
    uint64_t highest, lowest;
};

/*
 * Builds the key for `number`. The key ends with the number in big-endian order. A 16-byte key
 * starts with the number's top byte and seven zeros, so that many keys share their first eight
 * bytes.
 */
static void key_of(const struct fixture *f, uint64_t number, uint8_t *key)
{
    memset(key, 0, f->key_bytes);
    key[0] = (uint8_t)(number >> 56);
    number = __builtin_bswap64(number);
    memcpy(key + f->key_bytes - sizeof number, &number, sizeof number);
}

static uint64_t number_of(const struct tree_entry *entry)
{
    uint64_t number = 0;
    memcpy(&number, entry->data + entry->user_key_bytes - sizeof number, sizeof number);
    return __builtin_bswap64(number);
}

/* The index of the first key that is not less than this number. */
static size_t lower_bound(const struct fixture *f, uint64_t number)
{
    size_t at = 0;
    for (size_t end = f->count; at < end;) {
        size_t middle = at + (end - at) / 2;
        if (f->keys[middle] < number)
            at = middle + 1;
        else
            end = middle;
    }
    return at;
}

static bool is_inserted(const struct fixture *f, uint64_t number)
{
    for (size_t i = 0; i < f->inserted_count; i++)
        if (f->inserted[i] == number)
            return true;
    return false;
}

static bool is_known(const struct fixture *f, uint64_t number)
{
    size_t at = lower_bound(f, number);
    return (at < f->count && f->keys[at] == number) || is_inserted(f, number);
}

enum key_order { RANDOM, RISING, FALLING, CLUSTERED };

static uint64_t next_number(struct fixture *f, enum key_order order)
{
    if (order == RISING)
        return f->highest += 2;
    if (order == FALLING)
        return f->lowest -= 2;
    if (order == CLUSTERED && f->count >= 200) /* densely, in the middle of 200 random keys */
        return f->keys[100] + 1 + (prng_next(&f->prng) >> 30);
    return prng_next(&f->prng) >> 1;
}

static void insert_recorded(struct fixture *f, uint64_t number)
{
    uint8_t key[KEY_BYTES_MAX];
    key_of(f, number, key);
    ck_ok(entry_tree_reserve(&f->tree, 1, f->key_bytes));
    is_recording = true;
    entry_tree_insert(&f->tree, varve_slice_of(key, f->key_bytes), entry_tag(1, ENTRY_PUT),
                      varve_slice_of(NULL, 0), varve_slice_of(NULL, 0));
    is_recording = false;
    f->inserted[f->inserted_count++] = number;
}

/* Inserts one or more entries, recording each memory store, and then undoes these stores. */
static void record_and_undo_inserts(struct fixture *f, enum key_order order)
{
    store_count = 0;
    f->inserted_count = 0;
    size_t inserts = prng_chance(&f->prng, 50) ? 1 : prng_between(&f->prng, 2, INSERTS_MAX);
    while (f->inserted_count < inserts) {
        uint64_t number = next_number(f, order);
        if (!is_known(f, number))
            insert_recorded(f, number);
    }
    for (size_t i = store_count; i-- > 0;) {
        memcpy(stores[i].after, stores[i].at, stores[i].size);
        memcpy(stores[i].at, stores[i].before, stores[i].size);
    }
    stores_redone = 0;
}

static void add_inserted_to_keys(struct fixture *f)
{
    for (size_t i = 0; i < f->inserted_count; i++) {
        size_t at = lower_bound(f, f->inserted[i]);
        memmove(&f->keys[at + 1], &f->keys[at], (f->count - at) * sizeof *f->keys);
        f->keys[at] = f->inserted[i];
        f->count++;
    }
}

/* Seeks a number, steps back one entry, and finds the last entry, while the inserts are redone.
 * Each result may be an old key or a new one, but must not skip an old one. */
static void expect_searches_are_right(struct fixture *f, uint64_t sought)
{
    uint8_t target[KEY_BYTES_MAX + ENTRY_TAG_BYTES];
    key_of(f, sought, target);
    fixed64_encode(target + f->key_bytes, entry_tag(ENTRY_SEQUENCE_MAX, ENTRY_KIND_MAX));

    schedule.loads = 0;
    schedule.runs = true;
    const struct tree_entry *found =
        entry_tree_seek(&f->tree, varve_slice_of(target, f->key_bytes + ENTRY_TAG_BYTES));
    /* The step starts from the slot at which a seek just past `found` has ended. */
    const struct tree_entry *prev = NULL;
    if (found != NULL) {
        struct tree_place place;
        key_of(f, number_of(found), target);
        fixed64_encode(target + f->key_bytes, 0);
        (void)entry_tree_seek_before(
            &f->tree, varve_slice_of(target, f->key_bytes + ENTRY_TAG_BYTES), &place);
        prev = entry_tree_prev(&f->tree, found, &place);
    }
    const struct tree_entry *last = entry_tree_last(&f->tree);
    schedule.runs = false;

    size_t at = lower_bound(f, sought);
    ck_assert(found != NULL || at == f->count);
    if (found != NULL) {
        const uint64_t number = number_of(found);
        ck_assert(is_known(f, number) && number >= sought);
        ck_assert(at == f->count || number <= f->keys[at]);
        at = lower_bound(f, number);
        ck_assert(prev != NULL || at == 0);
        ck_assert(prev == NULL || (is_known(f, number_of(prev)) && number_of(prev) < number));
        ck_assert(prev == NULL || at == 0 || number_of(prev) >= f->keys[at - 1]);
    }
    ck_assert(last != NULL || f->count == 0);
    if (last != NULL) {
        ck_assert(is_known(f, number_of(last)));
        ck_assert(f->count == 0 || number_of(last) >= f->keys[f->count - 1]);
    }
}

/* Usually returns a number close to an inserted one. */
static uint64_t number_to_seek(struct fixture *f)
{
    uint64_t inserted = f->inserted[prng_below(&f->prng, f->inserted_count)];
    if (prng_chance(&f->prng, 10))
        return inserted;
    size_t at = lower_bound(f, inserted) + prng_below(&f->prng, 40);
    at = at > 20 ? at - 20 : 0;
    if (prng_chance(&f->prng, 12))
        at = prng_below(&f->prng, f->count + 1);
    return at < f->count ? f->keys[at] + prng_below(&f->prng, 2) : inserted;
}

/* Chooses at random which of the recorded stores the next search sees, and from when on. */
static void choose_random_schedule(struct fixture *f)
{
    const size_t latest_switch = 60; /* in loads of the search */
    schedule.is_mixed = prng_chance(&f->prng, 50);
    schedule.prng = prng_make(prng_next(&f->prng));
    schedule.switch_at = prng_below(&f->prng, latest_switch);
    schedule.switch_to = prng_between(&f->prng, 0, store_count);
}

static const struct insertion {
    const char *name;
    enum key_order order;
    size_t key_bytes;
    uint64_t seed;
    bool learns_prefix; /* all keys begin with the same eight bytes, which are zeros */
} insertions[] = {
    {"random short keys", RANDOM, .key_bytes = 8, .seed = 1},
    {"rising short keys", RISING, .key_bytes = 8, .seed = 2},
    {"falling short keys", FALLING, .key_bytes = 8, .seed = 3},
    {"clustered short keys", CLUSTERED, .key_bytes = 8, .seed = 4},
    {"random long keys", RANDOM, .key_bytes = 16, .seed = 5},
    {"rising long keys", RISING, .key_bytes = 16, .seed = 6, .learns_prefix = true},
    {"falling long keys", FALLING, .key_bytes = 16, .seed = 7, .learns_prefix = true},
    {"clustered long keys", CLUSTERED, .key_bytes = 16, .seed = 8},
};

/* Readers take no lock, so a search must be right between any two memory stores of an insert. The
 * test has one thread: it records the stores, undoes them, and redoes them during each search. */
TEST_EACH(search_misses_no_older_key_at_any_step_of_a_concurrent_insert, insertion, insertions)
{
    struct fixture *f = must_calloc(1, sizeof *f);
    f->prng = prng_make(insertion->seed);
    f->lowest = UINT32_MAX; /* where falling keys begin */
    f->key_bytes = insertion->key_bytes;
    arena_init(&f->arena, CHUNK_BYTES);
    ck_ok(entry_tree_init(&f->tree, &f->arena, /* guessed prefix */ varve_slice_of(NULL, 0)));

    while (f->count < ENTRIES) {
        record_and_undo_inserts(f, insertion->order);
        for (int i = 0; i < SEARCHES; i++) {
            choose_random_schedule(f);
            expect_searches_are_right(f, number_to_seek(f));
            redo_stores(store_count);
            undo_stores();
        }
        redo_stores(store_count);
        add_inserted_to_keys(f);
    }

    /* The searches have met the hard steps: splits of inner nodes, and the change of the prefix. */
    const bool has_learned_prefix = tree_base(&f->tree) == &f->tree.learned;
    ck_assert_uint_ge(f->tree.levels, 3);
    ck_assert_int_eq(has_learned_prefix, insertion->learns_prefix);
    arena_deinit(&f->arena, NULL, 0);
    free(f);
}

/* Counts the slots below `node` that have the prefix of their predecessor, and checks the order. */
static size_t ties_below(const struct tree_node *node)
{
    size_t ties = 0;
    for (size_t at = 0; at < node_count(node); at++) {
        if (at > 0)
            ck_assert_uint_ge(node_prefix(node, at), node_prefix(node, at - 1));
        ties += at > 0 && node_prefix(node, at) == node_prefix(node, at - 1);
        ties += node->is_leaf ? 0 : ties_below(node_child(node, at));
    }
    return ties;
}

#define FAMILY_NAME_BYTES 16u
#define FAMILY_KEY_BYTES (FAMILY_NAME_BYTES + sizeof(uint64_t))

/* Makes an internal key that begins with one of four long names, and ends with a hash. */
static void make_family_key(uint64_t number, uint8_t key[FAMILY_KEY_BYTES + ENTRY_TAG_BYTES])
{
    memcpy(key, "? is a long name", FAMILY_NAME_BYTES);
    key[0] = (uint8_t)('a' + number % 4);
    fixed64_encode(key + FAMILY_NAME_BYTES, hash_mix(number));
    fixed64_encode(key + FAMILY_KEY_BYTES, entry_tag(1, ENTRY_PUT));
}

static void expect_family_key_is_found(const struct entry_tree *tree, uint64_t number)
{
    uint8_t key[FAMILY_KEY_BYTES + ENTRY_TAG_BYTES];
    make_family_key(number, key);
    const struct tree_entry *found = entry_tree_seek(tree, varve_slice_of(key, sizeof key));
    ck_assert(found != NULL && memcmp(found->data, key, sizeof key) == 0);
}

/* A slot has eight bytes of its key. Within a family of keys with a long common name, those would
 * all tie, and searches would compare whole keys. So each node skips what its own keys share. */
TEST(slots_tell_keys_apart_even_in_several_families_with_long_common_names)
{
    const struct varve_slice none = {0};
    struct arena arena;
    struct entry_tree tree;
    arena_init(&arena, CHUNK_BYTES);
    ck_ok(entry_tree_init(&tree, &arena, /* guessed prefix */ none));

    for (uint64_t number = 0; number < ENTRIES; number++) {
        uint8_t key[FAMILY_KEY_BYTES + ENTRY_TAG_BYTES];
        make_family_key(number, key);
        ck_ok(entry_tree_reserve(&tree, /* entries */ 1, FAMILY_KEY_BYTES));
        entry_tree_insert(&tree, varve_slice_of(key, FAMILY_KEY_BYTES), entry_tag(1, ENTRY_PUT),
                          none, none);
        expect_family_key_is_found(&tree, number);
    }

    for (uint64_t number = 0; number < ENTRIES; number++)
        expect_family_key_is_found(&tree, number);
    /* Few slots tie with their neighbor. Without the skipping, nearly all would. */
    ck_assert_uint_lt(ties_below(base_root(tree_base(&tree))), ENTRIES / 10);
    arena_deinit(&arena, NULL, 0);
}
