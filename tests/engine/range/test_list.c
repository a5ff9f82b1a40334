/* Lists of range tombstones and the iterator that skips them, against a search of all tombstones.
 */
#include <stdio.h>

#include "array_iterator.h"
#include "engine/range/list.h"
#include "engine/read/db_iterator.h"
#include "must.h"
#include "prng.h"
#include "suite.h"

#define KEYS 60u
#define TOMBSTONES 24u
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

struct scene {
    struct prng prng;
    struct {
        size_t start, end;
        bool is_retired;
    } all[TOMBSTONES]; /* tombstone i has the sequence i + 1 */
    struct range_list *lists[2];
    struct range_view view;
};

static void list_change(struct scene *s, size_t i, bool adds)
{
    struct range_list **list = &s->lists[i % 2], *changed = NULL;
    struct buf one = {0};
    const struct range_tombstone tombstone = {key_of(s->all[i].start), key_of(s->all[i].end),
                                              i + 1};
    ck_ok(range_tombstone_encode(&tombstone, &one));
    ck_ok(range_list_apply(*list, adds ? buf_slice(&one) : NONE, adds ? NONE : buf_slice(&one),
                           &changed));
    range_list_unref(*list);
    *list = changed;
    if (!adds)
        ck_status(range_list_apply(*list, NONE, buf_slice(&one), &changed), VARVE_CORRUPT);
    buf_deinit(&one);
}

static void scene_init(struct scene *s, uint64_t seed)
{
    *s = (struct scene){.prng = prng_make(seed)};
    for (size_t i = 0; i < TOMBSTONES; i++) {
        s->all[i].start = prng_below(&s->prng, KEYS);
        s->all[i].end =
            s->all[i].start + 1 + prng_below(&s->prng, prng_chance(&s->prng, 10) ? KEYS : 3);
        s->all[i].end = s->all[i].end < KEYS ? s->all[i].end : KEYS;
        list_change(s, i, true);
        list_change(s, i, true); /* is there once */
    }
    for (size_t i = 2; i < TOMBSTONES; i++) {
        s->all[i].is_retired = prng_chance(&s->prng, 30);
        if (s->all[i].is_retired)
            list_change(s, i, false);
    }
    s->view = (struct range_view){s->lists, 2, prng_below(&s->prng, TOMBSTONES + 5)};
}

static void scene_deinit(struct scene *s)
{
    range_list_unref(s->lists[0]);
    range_list_unref(s->lists[1]);
}

/* The sequence of the newest tombstone over the key; 0 if there is none. */
static uint64_t newest_over(const struct scene *s, size_t key)
{
    uint64_t newest = 0;
    for (size_t i = 0; i < TOMBSTONES && i < s->view.sequence; i++)
        if (!s->all[i].is_retired && s->all[i].start <= key && key < s->all[i].end)
            newest = i + 1;
    return newest;
}

TEST(searches_find_the_newest_tombstone)
{
    for (uint64_t seed = 0; seed < 300; seed++) {
        struct scene s;
        uint64_t newest = 0;
        scene_init(&s, seed);
        for (size_t i = 0; i < TOMBSTONES && i < s.view.sequence; i++)
            newest = s.all[i].is_retired ? newest : i + 1;
        must(range_view_newest(s.view) == newest);
        for (size_t key = 1; key < KEYS; key++) {
            const uint64_t sequence = prng_below(&s.prng, TOMBSTONES), over = newest_over(&s, key);
            const struct range_tombstone *found = range_view_hiding(s.view, key_of(key), sequence);
            must((found != NULL ? found->sequence : 0) == (over > sequence ? over : 0));
            must(range_view_hides(s.view, key_of(key), sequence) == (found != NULL));
            bool all = true;
            for (size_t last = key; last < KEYS; last++) {
                all = all && newest_over(&s, last) > sequence;
                must(range_view_hides_all(s.view, key_of(key), key_of(last), sequence) == all);
            }
        }
        scene_deinit(&s);
    }
}

TEST(the_iterator_shows_what_is_not_hidden)
{
    for (uint64_t seed = 0; seed < 300; seed++) {
        struct scene s;
        struct array all = {0}, shown = {0};
        scene_init(&s, seed);
        const uint64_t sequence = 1 + prng_below(&s.prng, TOMBSTONES);
        for (size_t key = 1; key < KEYS; key++) {
            if (prng_chance(&s.prng, 30))
                continue;
            array_add(&all, key_of(key), entry_tag(sequence, ENTRY_PUT), key_of(key));
            if (newest_over(&s, key) <= sequence)
                array_add(&shown, key_of(key), entry_tag(sequence, ENTRY_PUT), key_of(key));
        }
        struct entry_iterator *it = array_iterator_new(&all, NULL, NULL);
        ck_ok(range_view_skip(s.view, sequence, &it));
        it->ops->seek_last(it);
        for (size_t at = shown.count; at-- > 0; it->ops->prev(it))
            array_expect_at(&shown, it, at);
        ck_assert(!it->valid);
        it->ops->seek_first(it);
        for (size_t at = 0; at < shown.count; at++, it->ops->next(it))
            array_expect_at(&shown, it, at);
        ck_assert(!it->valid);
        for (size_t i = 0; i < all.count; i++) {
            it->ops->seek(it, buf_slice(&all.entries[i].key));
            array_expect_at(&shown, it, array_lower_bound(&shown, buf_slice(&all.entries[i].key)));
        }
        entry_iterator_free(it);
        array_deinit(&all);
        array_deinit(&shown);
        scene_deinit(&s);
    }
}

/* Entries that become outdated at their first step back. The newer ones are empty. */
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
    base->ranges = (struct range_view){0};
    source.outdated = false;
    return VARVE_OK;
}

static uint64_t source_horizon(struct entry_source *base)
{
    return 0;
}

/* A backward scan copies an entry, and may renew its read state while it leaves the key. By then a
 * compaction may have dropped the entry, and retired the tombstone. */
TEST(an_entry_is_judged_by_the_tombstones_of_its_own_read_state)
{
    static const uint8_t tombstone[] = {0, 0, 2};
    static const struct entry_source_ops ops = {
        .renew = source_renew, .horizon = source_horizon, .free = source_free};
    struct range_list *list = NULL;
    struct array entries = {0};
    struct varve_iterator *it = NULL;
    ck_ok(range_list_apply(NULL, varve_slice_of(tombstone, sizeof tombstone), NONE, &list));
    for (uint64_t sequence = 1; sequence < 40; sequence += 2)
        array_add(&entries, key_of(1), entry_tag(sequence, ENTRY_PUT), NONE);
    array_sort(&entries);
    source.base = (struct entry_source){.merged = array_iterator_new(&entries, NULL, NULL),
                                        .ranges = range_view_of(&list, 2),
                                        .outdated = &source.outdated,
                                        .ops = &ops};
    source.ops = *source.base.merged->ops;
    source.prev = source.ops.prev;
    source.ops.prev = outdating_prev;
    source.base.merged->ops = &source.ops;
    ck_ok(db_iterator_new(&(struct db_iterator_source){.entries = &source.base, .view.sequence = 2},
                          &it));
    ck_status(varve_iterator_seek_last(it), VARVE_END);
    ck_assert_uint_eq(source.base.ranges.count, 0);
    varve_iterator_free(it);
    array_deinit(&entries);
    range_list_unref(list);
}
