/* Merging iterators compared with one sorted array of all entries: random moves in both
 * directions, children of all sizes, and children that fail. */
#include <stdlib.h>

#include "array_iterator.h"
#include "budget.h"
#include "engine/table/merge_iterator.h"
#include "prng.h"
#include "suite.h"

#define CHILDREN_MAX 9u
#define ENTRIES_MAX 60u
#define KEY_BYTES_MAX 12u
#define NEVER_FAILS UINT64_MAX
#define NOT_POSITIONED SIZE_MAX

struct fixture {
    struct prng prng;
    size_t child_count;
    struct array parts[CHILDREN_MAX];
    struct array all;
    uint64_t child_moves, child_moves_until_failure;
    struct entry_iterator *merged;
};

/* Uses few short keys, so that children share user keys and prefixes. */
static struct varve_slice random_key(struct prng *prng, uint8_t at[KEY_BYTES_MAX])
{
    size_t size = prng_between(prng, 1, KEY_BYTES_MAX);
    for (size_t i = 0; i < size; i++)
        at[i] = i < 8 ? 'a' : (uint8_t)prng_below(prng, 3);
    return varve_slice_of(at, size);
}

static void merge_random_children(struct fixture *f, uint64_t seed)
{
    *f = (struct fixture){.prng = prng_make(seed), .child_moves_until_failure = NEVER_FAILS};
    f->child_count = prng_between(&f->prng, 2, CHILDREN_MAX);
    size_t entries = prng_below(&f->prng, ENTRIES_MAX);
    for (uint64_t sequence = 1; sequence <= entries; sequence++) {
        uint8_t bytes[KEY_BYTES_MAX];
        struct varve_slice key = random_key(&f->prng, bytes);
        struct varve_slice value = varve_slice_of(&sequence, prng_below(&f->prng, 8));
        uint64_t tag = entry_tag(sequence, ENTRY_PUT);
        array_add(&f->parts[prng_below(&f->prng, f->child_count)], key, tag, value);
        array_add(&f->all, key, tag, value);
    }
    struct entry_iterator *children[CHILDREN_MAX];
    for (size_t i = 0; i < f->child_count; i++) {
        array_sort(&f->parts[i]);
        children[i] =
            array_iterator_new(&f->parts[i], &f->child_moves, &f->child_moves_until_failure);
    }
    array_sort(&f->all);
    ck_assert_int_eq(merge_iterator_new(children, f->child_count, &f->merged), VARVE_OK);
    ck_assert(!f->merged->valid);
}

static void tear_down(struct fixture *f)
{
    entry_iterator_free(f->merged);
    for (size_t i = 0; i < f->child_count; i++)
        array_deinit(&f->parts[i]);
    array_deinit(&f->all);
}

/* Makes one random move of the iterator, which is at index `at` of `f->all`. Returns the index
 * where it should be afterwards. An index outside the array means that it should be invalid. */
static size_t make_random_move(struct fixture *f, size_t at)
{
    struct entry_iterator *it = f->merged;
    /* Four of five moves are steps, if the iterator is valid. */
    uint64_t which = prng_below(&f->prng, 20);
    if (it->valid && which >= 4) {
        bool forward = which >= 12;
        (forward ? it->ops->next : it->ops->prev)(it);
        return forward ? at + 1 : at - 1;
    }
    if (which == 0) {
        it->ops->seek_first(it);
        return 0;
    }
    if (which == 1) {
        it->ops->seek_last(it);
        return f->all.count - 1;
    }
    uint8_t bytes[KEY_BYTES_MAX + ENTRY_TAG_BYTES];
    struct varve_slice key = random_key(&f->prng, bytes);
    fixed64_encode(bytes + key.size,
                   entry_tag(prng_below(&f->prng, ENTRIES_MAX + 2), ENTRY_KIND_SEEK));
    key.size += ENTRY_TAG_BYTES;
    it->ops->seek(it, key);
    return array_lower_bound(&f->all, key);
}

TEST(random_seeks_and_steps_show_the_same_as_one_sorted_array_of_all_entries)
{
    enum { SEEDS = 1000, MOVES = 200 };
    const uint64_t stride = budget_choose(10, 3, 1);
    for (uint64_t seed = 1 + budget_offset(stride); seed <= SEEDS; seed += stride) {
        struct fixture f;
        merge_random_children(&f, seed);

        size_t expected_index = NOT_POSITIONED;
        for (int i = 0; i < MOVES; i++) {
            expected_index = make_random_move(&f, expected_index);
            array_expect_at(&f.all, f.merged, expected_index);
        }
        tear_down(&f);
    }
}

/* A child fails once, at a random time. Continuing with the other children would leave entries
 * out, which the comparison with the array of all entries would show. */
TEST(failure_of_a_child_invalidates_the_merge_until_the_next_seek)
{
    enum { SEEDS = 500, MOVES = 100 };
    size_t failures = 0;
    const uint64_t stride = budget_choose(5, 1, 1);
    for (uint64_t seed = 1 + budget_offset(stride); seed <= SEEDS; seed += stride) {
        struct fixture f;
        merge_random_children(&f, seed);
        f.child_moves_until_failure = prng_below(&f.prng, MOVES);

        size_t expected_index = NOT_POSITIONED;
        for (int i = 0; i < MOVES; i++) {
            expected_index = make_random_move(&f, expected_index);
            if (f.child_moves_until_failure == 0 && f.merged->status == VARVE_IO) {
                ck_assert(!f.merged->valid);
                failures++;
                f.child_moves_until_failure = NEVER_FAILS;
                f.merged->ops->seek_first(f.merged);
                expected_index = 0;
            }
            array_expect_at(&f.all, f.merged, expected_index);
        }
        tear_down(&f);
    }

    ck_assert_uint_gt(failures, SEEDS * 3 / 5 / stride); /* most seeds have reached the failure */
}

TEST(seek_fails_if_any_one_child_fails_although_the_others_are_valid)
{
    enum { CHILDREN = 5 };
    struct array parts[CHILDREN] = {{0}};
    struct entry_iterator *children[CHILDREN], *it = NULL;
    uint64_t moves_until_failure[CHILDREN];
    for (size_t i = 0; i < CHILDREN; i++) {
        const char key = (char)('a' + i);
        array_add(&parts[i], varve_slice_of(&key, 1), entry_tag(1, ENTRY_PUT),
                  varve_slice_of(NULL, 0));
        moves_until_failure[i] = NEVER_FAILS;
        children[i] = array_iterator_new(&parts[i], NULL, &moves_until_failure[i]);
    }
    ck_ok(merge_iterator_new(children, CHILDREN, &it));

    for (size_t failing = 0; failing < CHILDREN; failing++) {
        moves_until_failure[failing] = 0;
        it->ops->seek_first(it);
        ck_assert(!it->valid);
        ck_status(it->status, VARVE_IO);
        moves_until_failure[failing] = 0;
        it->ops->seek_last(it);
        ck_status(it->status, VARVE_IO);

        moves_until_failure[failing] = NEVER_FAILS;
        it->ops->seek_last(it);
        ck_assert(it->valid);
        ck_ok(it->status);
    }
    entry_iterator_free(it);
    for (size_t i = 0; i < CHILDREN; i++)
        array_deinit(&parts[i]);
}

TEST(merge_of_no_children_is_empty)
{
    struct entry_iterator *it = NULL;
    ck_ok(merge_iterator_new(NULL, 0, &it));

    it->ops->seek_first(it);

    ck_assert(!it->valid);
    ck_ok(it->status);
    entry_iterator_free(it);
}

TEST(merge_of_one_child_is_that_child_itself)
{
    struct array array = {0};
    struct entry_iterator *child = array_iterator_new(&array, NULL, NULL), *it = NULL;

    ck_ok(merge_iterator_new(&child, 1, &it));

    ck_assert_ptr_eq(it, child);
    entry_iterator_free(it);
}

TEST(forward_scan_seeks_each_child_once_and_then_moves_one_child_for_each_entry)
{
    const uint64_t seed = 11;
    struct fixture f;
    size_t entries = 0;
    merge_random_children(&f, seed);
    f.child_moves = 0;

    for (f.merged->ops->seek_first(f.merged); f.merged->valid; f.merged->ops->next(f.merged))
        entries++;

    ck_assert_uint_eq(entries, f.all.count);
    ck_assert_uint_eq(f.child_moves, f.child_count + entries);
    tear_down(&f);
}
