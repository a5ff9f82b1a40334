/*
 * Lists of range tombstones, and the iterator that skips what they hide. Their results are compared
 * with a linear search of all tombstones.
 */
#include <stdio.h>

#include "array_iterator.h"
#include "engine/range_del/tombstone_list.h"
#include "engine/read/db_iterator.h"
#include "format/range_tombstone.h"
#include "must.h"
#include "prng.h"
#include "suite.h"

#define KEYS 60u
#define TOMBSTONES 36u
#define SEEDS 300u
#define NONE varve_slice_of(NULL, 0)

/* Key 0 is the open start, and key KEYS the open end. */
static struct varve_slice key_of(size_t number)
{
    static char keys[KEYS][32];
    if (number == 0 || number == KEYS)
        return NONE;
    snprintf(keys[number], sizeof keys[number], "folder/key%02zu", number);
    return varve_slice_str(keys[number]);
}

/* Random tombstones, both as a plain array and in two lists, which take them in turn. */
struct random_ranges {
    struct prng prng;
    struct {
        size_t start, end;
        bool is_retired;
    } all[TOMBSTONES]; /* tombstone i has the sequence i + 1 */
    struct tombstone_list *lists[2];
    struct tombstone_view view; /* of both lists, at a random sequence */
};

/* Returns tombstone i as the manifest stores it. The caller frees the buffer. */
static struct buf encode_tombstone(const struct random_ranges *ranges, size_t i)
{
    const struct range_tombstone tombstone = {.start = key_of(ranges->all[i].start),
                                              .end = key_of(ranges->all[i].end),
                                              .sequence = i + 1};
    struct buf encoded = {0};
    ck_ok(range_tombstone_encode(&tombstone, &encoded));
    return encoded;
}

static void add_tombstone(struct random_ranges *ranges, size_t i)
{
    struct tombstone_list **list = &ranges->lists[i % 2], *before = *list;
    struct buf encoded = encode_tombstone(ranges, i);
    ck_ok(tombstone_list_apply(before, /* added */ buf_slice(&encoded), /* retired */ NONE, list));
    tombstone_list_unref(before);
    buf_deinit(&encoded);
}

/* Retires tombstone i. It must then be gone, even if it was added twice, so a second attempt must
 * be taken for damage. */
static void retire_tombstone_and_expect_it_gone(struct random_ranges *ranges, size_t i)
{
    struct tombstone_list **list = &ranges->lists[i % 2], *before = *list, *unused = NULL;
    struct buf encoded = encode_tombstone(ranges, i);
    ck_ok(tombstone_list_apply(before, /* added */ NONE, /* retired */ buf_slice(&encoded), list));
    tombstone_list_unref(before);
    ck_status(tombstone_list_apply(*list, NONE, buf_slice(&encoded), &unused), VARVE_CORRUPT);
    buf_deinit(&encoded);
}

static void random_ranges_init(struct random_ranges *ranges, uint64_t seed)
{
    *ranges = (struct random_ranges){.prng = prng_make(seed)};
    struct prng *prng = &ranges->prng;
    const unsigned wide_percent = seed % 2 == 0 ? 10 : 90; /* many overlaps give a list fragments */
    for (size_t i = 0; i < TOMBSTONES; i++) {
        const size_t start = prng_below(prng, KEYS);
        const size_t width_max = prng_chance(prng, wide_percent) ? KEYS : 3;
        const size_t end = start + 1 + prng_below(prng, width_max);
        ranges->all[i].start = start;
        ranges->all[i].end = end < KEYS ? end : KEYS;
        add_tombstone(ranges, i);
        add_tombstone(ranges, i); /* must change nothing */
    }

    /* Each list keeps its first tombstone, because a view has no empty lists. */
    for (size_t i = COUNT_OF(ranges->lists); i < TOMBSTONES; i++) {
        ranges->all[i].is_retired = prng_chance(prng, 30);
        if (ranges->all[i].is_retired)
            retire_tombstone_and_expect_it_gone(ranges, i);
    }

    /* Some views are newer than all tombstones. */
    ranges->view = (struct tombstone_view){ranges->lists, COUNT_OF(ranges->lists),
                                           .sequence = prng_below(prng, TOMBSTONES * 3 / 2)};
}

static void random_ranges_deinit(struct random_ranges *ranges)
{
    tombstone_list_unref(ranges->lists[0]);
    tombstone_list_unref(ranges->lists[1]);
}

/* The sequence of the view's newest tombstone; 0 if there is none. */
static uint64_t linear_search_newest(const struct random_ranges *ranges)
{
    uint64_t newest = 0;
    for (size_t i = 0; i < TOMBSTONES && i < ranges->view.sequence; i++)
        if (!ranges->all[i].is_retired)
            newest = i + 1;
    return newest;
}

/* The sequence of the view's newest tombstone over the key; 0 if there is none. */
static uint64_t linear_search_newest_over(const struct random_ranges *ranges, size_t key)
{
    uint64_t newest = 0;
    for (size_t i = 0; i < TOMBSTONES && i < ranges->view.sequence; i++)
        if (!ranges->all[i].is_retired && ranges->all[i].start <= key && key < ranges->all[i].end)
            newest = i + 1;
    return newest;
}

/* An entry is hidden if the newest tombstone over its key has a greater sequence than the entry. */
TEST(searches_of_random_lists_agree_with_a_linear_search)
{
    for (uint64_t seed = 0; seed < SEEDS; seed++) {
        struct random_ranges ranges;
        random_ranges_init(&ranges, seed);
        const struct tombstone_view view = ranges.view;

        must(tombstone_view_newest(view) == linear_search_newest(&ranges));
        for (size_t key = 1; key < KEYS; key++) {
            const uint64_t entry_sequence = prng_below(&ranges.prng, TOMBSTONES);
            const uint64_t newest = linear_search_newest_over(&ranges, key);
            const bool is_hidden = newest > entry_sequence;

            const struct range_tombstone *found =
                tombstone_view_hiding(view, key_of(key), entry_sequence);
            must(is_hidden ? found != NULL && found->sequence == newest : found == NULL);
            must(tombstone_view_hides(view, key_of(key), entry_sequence) == is_hidden);

            /* The same for each span of keys that begins here. */
            bool are_all_hidden = true;
            for (size_t last = key; last < KEYS; last++) {
                are_all_hidden &= linear_search_newest_over(&ranges, last) > entry_sequence;
                must(tombstone_view_hides_all(view, key_of(key), key_of(last), entry_sequence) ==
                     are_all_hidden);
            }
        }
        random_ranges_deinit(&ranges);
    }
}

/* The commit thread may search for millions of keys, so it must not walk through all nested ranges
 * for each. A second walk would notice the change that this test makes to the outermost range. */
TEST(only_the_first_search_between_two_bounds_walks_through_nested_ranges)
{
    const size_t depth = 20, middle = KEYS / 2;
    struct buf encoded = {0};
    struct tombstone_list *list = NULL;
    for (size_t i = 1; i <= depth; i++) {
        const struct range_tombstone inner = {
            .start = key_of(i), .end = key_of(KEYS - i), .sequence = i};
        ck_ok(range_tombstone_encode(&inner, &encoded));
    }
    ck_ok(tombstone_list_apply(NULL, /* added */ buf_slice(&encoded), /* retired */ NONE, &list));
    const struct tombstone_view view = tombstone_view_of(&list, UINT64_MAX);
    ck_assert_uint_eq(tombstone_view_hiding(view, key_of(middle), 0)->sequence, depth);

    list->sequence_max = list->items[0].tombstone.sequence = depth + 1;

    ck_assert_uint_eq(tombstone_view_hiding(view, key_of(middle + 1), 0)->sequence, depth);
    tombstone_list_unref(list);
    buf_deinit(&encoded);
}

/* Checks that a backward scan, a forward scan and seeks to all `targets` find exactly `expected`.
 */
static void expect_scans_and_seeks_find(struct entry_iterator *it, const struct array *expected,
                                        const struct array *targets)
{
    it->ops->seek_last(it);
    for (size_t at = expected->count; at-- > 0; it->ops->prev(it))
        array_expect_at(expected, it, at);
    ck_assert(!it->valid);

    it->ops->seek_first(it);
    for (size_t at = 0; at < expected->count; at++, it->ops->next(it))
        array_expect_at(expected, it, at);
    ck_assert(!it->valid);

    for (size_t i = 0; i < targets->count; i++) {
        const struct varve_slice target = buf_slice(&targets->entries[i].key);
        it->ops->seek(it, target);
        array_expect_at(expected, it, array_lower_bound(expected, target));
    }
}

/* All entries have one random sequence. Those under a newer tombstone must be skipped. */
TEST(skipping_iterator_shows_exactly_the_entries_that_no_tombstone_hides)
{
    for (uint64_t seed = 0; seed < SEEDS; seed++) {
        struct random_ranges ranges;
        struct array all = {0}, not_hidden = {0};
        random_ranges_init(&ranges, seed);
        const uint64_t sequence = 1 + prng_below(&ranges.prng, TOMBSTONES);
        for (size_t key = 1; key < KEYS; key++) {
            if (prng_chance(&ranges.prng, 30))
                continue; /* so that some ranges begin or end between entries */
            array_add(&all, key_of(key), entry_tag(sequence, ENTRY_PUT), key_of(key));
            if (linear_search_newest_over(&ranges, key) <= sequence)
                array_add(&not_hidden, key_of(key), entry_tag(sequence, ENTRY_PUT), key_of(key));
        }

        struct entry_iterator *it = array_iterator_new(&all, NULL, NULL);
        ck_ok(tombstone_view_skip(ranges.view, sequence, &it));

        expect_scans_and_seeks_find(it, &not_hidden, /* targets */ &all);
        entry_iterator_free(it);
        array_deinit(&all);
        array_deinit(&not_hidden);
        random_ranges_deinit(&ranges);
    }
}

/* A source of entries that becomes outdated at its first step back. Its renewal has neither entries
 * nor tombstones, as after a compaction. */
static struct {
    struct entry_source base;
    struct entry_iterator_ops ops;
    void (*prev)(struct entry_iterator *it);
    atomic_bool outdated;
    struct array none;
} source;

static void outdating_prev(struct entry_iterator *it)
{
    source.outdated = true;
    source.prev(it);
}

static void source_free(struct entry_source *base)
{
    entry_iterator_free(base->merged);
}

static enum varve_status source_renew(struct entry_source *base)
{
    source_free(base);
    base->merged = array_iterator_new(&source.none, NULL, NULL);
    base->ranges = (struct tombstone_view){0};
    source.outdated = false;
    return VARVE_OK;
}

static uint64_t source_horizon(struct entry_source *base)
{
    return 0;
}

static struct entry_source *source_that_is_emptied_at_first_step_back(const struct array *entries,
                                                                      struct tombstone_view ranges)
{
    static const struct entry_source_ops ops = {
        .renew = source_renew, .horizon = source_horizon, .free = source_free};
    source.base = (struct entry_source){.merged = array_iterator_new(entries, NULL, NULL),
                                        .ranges = ranges,
                                        .outdated = &source.outdated,
                                        .ops = &ops};
    source.ops = *source.base.merged->ops;
    source.prev = source.ops.prev;
    source.ops.prev = outdating_prev;
    source.base.merged->ops = &source.ops;
    return &source.base;
}

/* A backward scan copies an entry, and may renew its read state while it leaves the key. By then a
 * compaction may have dropped the entry, and retired the tombstone. So the scan must check the
 * entry against the tombstones of the old read state. */
TEST(backward_scan_hides_a_deleted_entry_even_if_its_read_state_is_renewed)
{
    const struct range_tombstone delete_all = {.start = NONE, .end = NONE, .sequence = 2};
    struct buf encoded = {0};
    struct tombstone_list *list = NULL;
    ck_ok(range_tombstone_encode(&delete_all, &encoded));
    ck_ok(tombstone_list_apply(NULL, /* added */ buf_slice(&encoded), /* retired */ NONE, &list));
    /* Entry 1 is deleted, and the others are too new for the scan. They are so many that the scan
     * leaves the key by a seek, which renews the read state. */
    struct array entries = {0};
    for (uint64_t sequence = 1; sequence < 40; sequence += 2)
        array_add(&entries, key_of(1), entry_tag(sequence, ENTRY_PUT), NONE);
    array_sort(&entries);
    const struct db_iterator_source scan = {
        .entries = source_that_is_emptied_at_first_step_back(
            &entries, tombstone_view_of(&list, delete_all.sequence)),
        .view.sequence = delete_all.sequence};
    struct varve_iterator *it = NULL;
    ck_ok(db_iterator_new(&scan, &it));

    const enum varve_status status = varve_iterator_seek_last(it);

    ck_status(status, VARVE_END);
    ck_assert_uint_eq(scan.entries->ranges.count, 0); /* the renewal did happen */
    varve_iterator_free(it);
    array_deinit(&entries);
    tombstone_list_unref(list);
    buf_deinit(&encoded);
}
