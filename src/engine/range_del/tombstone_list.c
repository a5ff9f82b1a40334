/*
 * Tombstones may overlap, and are stored whole. A search finds the last one that starts
 * at or before the key, and walks back from there. If a tombstone ends before the key, so do all
 * between it and the nearest one that is wider. So the walk is as long as ranges are nested, not as
 * long as the list.
 *
 * A client can nest a thousand ranges, and then have millions of keys looked up while all writes
 * wait. So a list with many overlaps remembers the result of a walk for each of its fragments.
 */
#include "engine/range_del/tombstone_list.h"

#include <stdlib.h>

#include "base/minmax.h"
#include "base/slice.h"

/* A walk takes at most about two steps for each tombstone that overlaps the next one. */
#define OVERLAPS_WITHOUT_FRAGMENTS_MAX THRESHOLD(8u, 2)

/* The keys from one bound of a list's tombstones up to the next bound. The same tombstones cover
 * all of them. */
struct tombstone_fragment {
    struct varve_slice start;
    _Atomic bool is_searched;
    _Atomic(const struct range_tombstone *) newest; /* valid once `is_searched`; NULL: none */
};

/* The keys of a tombstone. Lists share them, so that a commit copies no keys but its own. */
struct range_bounds {
    _Atomic uint32_t references;
    uint8_t bytes[];
};

static void bounds_unref(struct range_bounds *bounds)
{
    if (atomic_fetch_sub_explicit(&bounds->references, 1, memory_order_acq_rel) == 1)
        free(bounds);
}

struct tombstone_list *tombstone_list_ref(struct tombstone_list *list)
{
    if (list != NULL)
        atomic_fetch_add_explicit(&list->references, 1, memory_order_relaxed);
    return list;
}

void tombstone_list_unref(struct tombstone_list *list)
{
    if (list == NULL || atomic_fetch_sub_explicit(&list->references, 1, memory_order_acq_rel) != 1)
        return;
    for (size_t i = 0; i < list->count; i++)
        bounds_unref(list->items[i].bounds);
    free(list->fragments);
    free(list);
}

/* The number of tombstones that start at or before the key. */
static size_t starts_count(const struct tombstone_list *list, struct varve_slice user_key)
{
    size_t low = 0, high = list->count;
    while (low < high) {
        const size_t middle = low + (high - low) / 2;
        if (user_key_compare(list->items[middle].tombstone.start, user_key) <= 0)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

/* Returns the item that has the same range and sequence as `wanted`, or NULL. */
static struct tombstone_item *item_find(struct tombstone_list *list,
                                        const struct range_tombstone *wanted)
{
    for (size_t at = starts_count(list, wanted->start); at-- > 0;) {
        const struct range_tombstone *found = &list->items[at].tombstone;
        if (varve_slice_compare(found->start, wanted->start) != 0)
            break;
        if (found->sequence == wanted->sequence &&
            varve_slice_compare(found->end, wanted->end) == 0)
            return &list->items[at];
    }
    return NULL;
}

/* Inserts a copy of the tombstone in the order of start keys, unless the list has it already. The
 * list must have room for one more item. */
static enum varve_status item_add(struct tombstone_list *list,
                                  const struct range_tombstone *tombstone)
{
    const struct varve_slice start = tombstone->start, end = tombstone->end;
    if (item_find(list, tombstone) != NULL)
        return VARVE_OK;

    /* One allocation holds both keys: the start, and the end right after it. */
    struct range_bounds *bounds = malloc(sizeof *bounds + start.size + end.size);
    if (bounds == NULL)
        return status_raise(VARVE_NO_MEMORY);
    atomic_init(&bounds->references, 1);
    slice_copy(slice_copy(bounds->bytes, start), end);

    struct tombstone_item *item = &list->items[starts_count(list, start)];
    memmove(item + 1, item, (size_t)(list->items + list->count - item) * sizeof *item);
    list->count++;
    *item = (struct tombstone_item){.tombstone = *tombstone, .bounds = bounds};
    item->tombstone.start.data = bounds->bytes;
    item->tombstone.end.data = bounds->bytes + start.size;
    return VARVE_OK;
}

static enum varve_status item_remove(struct tombstone_list *list,
                                     const struct range_tombstone *tombstone)
{
    struct tombstone_item *item = item_find(list, tombstone);
    if (item == NULL)
        return status_raise(VARVE_CORRUPT);
    bounds_unref(item->bounds);
    list->count--;
    memmove(item, item + 1, (size_t)(list->items + list->count - item) * sizeof *item);
    return VARVE_OK;
}

/* Computes each item's `wider`, which lets searches skip items, and the list's `sequence_max`. */
static void list_index(struct tombstone_list *list)
{
    for (size_t i = 0; i < list->count; i++) {
        struct tombstone_item *item = &list->items[i];
        item->wider = i;
        while (item->wider > 0 &&
               range_end_reaches(item->tombstone.end, list->items[item->wider - 1].tombstone.end))
            item->wider = list->items[item->wider - 1].wider;
        list->sequence_max = max_u64(list->sequence_max, item->tombstone.sequence);
    }
}

static int fragment_compare(const void *a, const void *b)
{
    const struct tombstone_fragment *first = a, *second = b;
    return varve_slice_compare(first->start, second->start);
}

/* Gives the list its fragments, unless all its walks are short. VARVE_NO_MEMORY. */
static enum varve_status fragments_make(struct tombstone_list *list)
{
    size_t overlaps = 0;
    for (size_t i = 1; i < list->count; i++)
        if (range_ends_after(list->items[i - 1].tombstone.end, list->items[i].tombstone.start))
            overlaps++;
    if (overlaps <= OVERLAPS_WITHOUT_FRAGMENTS_MAX)
        return VARVE_OK;

    list->fragments = calloc(2 * list->count, sizeof *list->fragments);
    if (list->fragments == NULL)
        return status_raise(VARVE_NO_MEMORY);

    /* An open end is empty, and so sorts first. An extra bound there does no harm. */
    for (size_t i = 0; i < list->count; i++) {
        list->fragments[2 * i].start = list->items[i].tombstone.start;
        list->fragments[2 * i + 1].start = list->items[i].tombstone.end;
    }
    qsort(list->fragments, 2 * list->count, sizeof *list->fragments, fragment_compare);
    return VARVE_OK;
}

enum varve_status tombstone_list_apply(struct tombstone_list *base, struct varve_slice added,
                                       struct varve_slice retired, struct tombstone_list **ret_list)
{
    struct range_tombstone tombstone;
    size_t capacity = tombstone_list_count(base);

    /* Lists are immutable, so an unchanged one can be used again. */
    if (added.size == 0 && retired.size == 0) {
        *ret_list = tombstone_list_ref(base);
        return VARVE_OK;
    }

    for (struct varve_slice rest = added; range_tombstone_take(&rest, &tombstone);)
        capacity++;
    struct tombstone_list *list = calloc(1, sizeof *list + capacity * sizeof *list->items);
    if (list == NULL)
        return status_raise(VARVE_NO_MEMORY);
    atomic_init(&list->references, 1);

    /* Copy the items of `base`. Their keys are shared, not copied. */
    for (; list->count < tombstone_list_count(base); list->count++) {
        list->items[list->count] = base->items[list->count];
        atomic_fetch_add_explicit(&base->items[list->count].bounds->references, 1,
                                  memory_order_relaxed);
    }

    enum varve_status status = VARVE_OK;
    while (status == VARVE_OK && range_tombstone_take(&added, &tombstone))
        status = item_add(list, &tombstone);
    while (status == VARVE_OK && range_tombstone_take(&retired, &tombstone))
        status = item_remove(list, &tombstone);
    list_index(list);
    if (status == VARVE_OK)
        status = fragments_make(list);

    /* An empty list is NULL. */
    if (status != VARVE_OK || list->count == 0) {
        tombstone_list_unref(list);
        list = NULL;
    }
    *ret_list = list;
    return status;
}

/* Sets `is_covered` for each tombstone that the one at `index` makes unnecessary: it is older, its
 * range lies within the other's, and no reader in `keep` sees it without seeing the other. */
static void covered_mark(const struct tombstone_list *list, size_t index,
                         const struct snapshots_keep *keep, bool *is_covered)
{
    const struct range_tombstone *cover = &list->items[index].tombstone;

    /* The list is sorted by start, so the candidates reach from the first one with the cover's
     * start to the last one that starts before the cover's end. */
    size_t at = index;
    while (at > 0 && varve_slice_compare(list->items[at - 1].tombstone.start, cover->start) == 0)
        at--;

    for (; at < list->count; at++) {
        const struct range_tombstone *older = &list->items[at].tombstone;
        if (!range_ends_after(cover->end, older->start))
            break;
        if (older->sequence < cover->sequence && range_end_reaches(cover->end, older->end) &&
            !snapshots_keep_needs(keep, older->sequence, cover->sequence))
            is_covered[at] = true;
    }
}

enum varve_status tombstone_list_covered(const struct tombstone_list *list, uint64_t since,
                                         const struct snapshots_keep *keep, struct buf *out)
{
    if (tombstone_list_count(list) < 2)
        return VARVE_OK;
    bool *is_covered = calloc(list->count, sizeof *is_covered);
    if (is_covered == NULL)
        return status_raise(VARVE_NO_MEMORY);

    /* Go backwards, because among tombstones with the same start, the newest is last. A covered
     * tombstone need not be tried as a cover: whatever it covers is marked already. */
    for (size_t i = list->count; i-- > 0;)
        if (list->items[i].tombstone.sequence > since && !is_covered[i])
            covered_mark(list, i, keep, is_covered);

    enum varve_status status = VARVE_OK;
    for (size_t i = 0; status == VARVE_OK && i < list->count; i++)
        if (is_covered[i])
            status = range_tombstone_encode(&list->items[i].tombstone, out);
    free(is_covered);
    return status;
}

enum varve_status tombstone_list_add_pruned(struct tombstone_list *base, struct varve_slice added,
                                            uint64_t since, const struct snapshots_keep *keep,
                                            struct tombstone_list **ret_list)
{
    const struct varve_slice none = {0};
    struct tombstone_list *all = NULL;
    struct buf covered = {0};

    enum varve_status status = tombstone_list_apply(base, added, none, &all);
    if (status == VARVE_OK)
        status = tombstone_list_covered(all, since, keep, &covered);
    if (status == VARVE_OK)
        status = tombstone_list_apply(all, none, buf_slice(&covered), ret_list);
    buf_deinit(&covered);
    tombstone_list_unref(all);
    return status;
}

enum varve_status tombstone_list_encode(const struct tombstone_list *list, struct buf *out)
{
    enum varve_status status = VARVE_OK;
    for (size_t i = 0; status == VARVE_OK && i < tombstone_list_count(list); i++)
        status = range_tombstone_encode(&list->items[i].tombstone, out);
    return status;
}

/* Like tombstone_view_search, for one list and a reader at the sequence `visible`. */
static const struct range_tombstone *list_walk(const struct tombstone_list *list, uint64_t visible,
                                               struct varve_slice user_key, uint64_t sequence,
                                               bool any)
{
    const struct range_tombstone *newest = NULL;

    /* Walk back through the tombstones that start at or before the key. */
    for (size_t at = starts_count(list, user_key); at > 0;) {
        const struct tombstone_item *item = &list->items[--at];
        if (!range_ends_after(item->tombstone.end, user_key)) {
            /* It ends too early, so jump to the nearest earlier one that ends later. */
            at = item->wider;
        } else if (item->tombstone.sequence > sequence && item->tombstone.sequence <= visible) {
            /* It is newer than the entry, and the reader can see it. */
            if (any)
                return &item->tombstone;
            newest = &item->tombstone;
            sequence = newest->sequence; /* from here on, look only for newer ones */
        }
    }
    return newest;
}

/* Returns the newest tombstone over the key, or NULL, from a list that has fragments. Only the
 * first search in a fragment walks. Threads that do so at once store the same result. */
static const struct range_tombstone *fragments_search(const struct tombstone_list *list,
                                                      struct varve_slice user_key)
{
    size_t low = 0, high = 2 * list->count;
    while (low < high) {
        const size_t middle = low + (high - low) / 2;
        if (user_key_compare(list->fragments[middle].start, user_key) <= 0)
            low = middle + 1;
        else
            high = middle;
    }
    if (low == 0) /* the key is before all tombstones */
        return NULL;

    struct tombstone_fragment *fragment = &list->fragments[low - 1];
    if (!atomic_load(&fragment->is_searched)) {
        atomic_store(&fragment->newest, list_walk(list, list->sequence_max, user_key,
                                                  /* sequence */ 0, /* any */ false));
        atomic_store(&fragment->is_searched, true);
    }
    return atomic_load(&fragment->newest);
}

const struct range_tombstone *tombstone_view_search(struct tombstone_view view,
                                                    struct varve_slice user_key, uint64_t sequence,
                                                    bool any)
{
    const struct range_tombstone *newest = NULL;
    for (size_t l = 0; l < view.count; l++) {
        const struct tombstone_list *list = view.lists[l];
        if (list->sequence_max <= sequence) /* a tombstone hides only older entries */
            continue;

        /* Fragments serve only a reader that sees the whole list, as the commit thread does. */
        const struct range_tombstone *found = NULL;
        if (list->fragments != NULL && list->sequence_max <= view.sequence)
            found = fragments_search(list, user_key);
        else
            found = list_walk(list, view.sequence, user_key, sequence, any);
        if (found == NULL || found->sequence <= sequence)
            continue;

        if (any)
            return found;
        newest = found;
        sequence = found->sequence; /* in the other lists, look only for newer ones */
    }
    return newest;
}

/* Follows the ranges that touch or overlap, until one ends after `last`. */
bool tombstone_view_hides_all(struct tombstone_view view, struct varve_slice first,
                              struct varve_slice last, uint64_t sequence)
{
    const struct range_tombstone *hiding = tombstone_view_hiding(view, first, sequence);
    while (hiding != NULL && !range_ends_after(hiding->end, last))
        hiding = tombstone_view_hiding(view, hiding->end, sequence);
    return hiding != NULL;
}

uint64_t tombstone_view_newest(struct tombstone_view view)
{
    uint64_t newest = 0;
    for (size_t l = 0; l < view.count; l++) {
        const struct tombstone_list *list = view.lists[l];
        if (list->sequence_max <= view.sequence) /* all are visible, which saves the loop below */
            newest = max_u64(newest, list->sequence_max);
        for (size_t i = 0; newest < list->sequence_max && i < list->count; i++)
            if (list->items[i].tombstone.sequence <= view.sequence)
                newest = max_u64(newest, list->items[i].tombstone.sequence);
    }
    return newest;
}

/* Wraps the iterator of a table or memtable, and seeks past the ranges in which all its entries are
 * deleted. */
struct skip_iterator {
    struct entry_iterator base;
    struct entry_iterator *child;
    struct tombstone_view view;
    uint64_t sequence; /* of the child's newest entry */
    /* The bound of the range that was skipped last, since a seek or a change of direction; empty:
     * none. */
    struct varve_slice passed;
    bool backward;
};

/* Returns the newest tombstone over the key that is newer than all entries of the child, or
 * NULL. */
static const struct range_tombstone *skip_range_at(const struct skip_iterator *it,
                                                   struct varve_slice internal_key)
{
    return tombstone_view_hiding(it->view, entry_user_key(internal_key), it->sequence);
}

/* Moves to the first entry at or after the bound, or to the last one before it. */
static void child_seek_past(struct entry_iterator *child, struct varve_slice bound, bool backward)
{
    uint8_t target[ENTRY_KEY_BYTES_MAX];
    if (backward)
        entry_iterator_seek_before(child, entry_seek_key(target, bound));
    else
        child->ops->seek(child, entry_seek_key(target, bound));
}

/* Moves the child out of deleted ranges, and makes its entry the current one. It first skips
 * `range`, unless that is NULL, and then each range that the child's entry lies in. */
static void skip_ranges(struct skip_iterator *it, const struct range_tombstone *range,
                        bool backward)
{
    struct entry_iterator *child = it->child;
    if (backward != it->backward) /* the last skip says nothing about the new direction */
        it->passed.size = 0;
    it->backward = backward;

    while (range != NULL || child->valid) {
        if (range == NULL)
            range = skip_range_at(it, child->key);
        if (range == NULL) /* the entry lies in no deleted range */
            break;

        const struct varve_slice bound = backward ? range->start : range->end;
        if (bound.size == 0) { /* the range is open on this side, so no entry is left */
            it->base.valid = false;
            it->base.status = VARVE_OK;
            return;
        }

        /* Each skip must get further than the last. If a damaged table has keys out of order, the
         * seeks could otherwise go round in a circle. */
        const int order = user_key_compare(bound, it->passed);
        if (it->passed.size > 0 && (backward ? order >= 0 : order <= 0)) {
            it->base.valid = false;
            it->base.status = status_raise(VARVE_CORRUPT);
            return;
        }

        child_seek_past(child, bound, backward);
        it->passed = bound;
        range = NULL;
    }

    it->base.valid = child->valid;
    it->base.status = child->status;
    it->base.key = child->key;
    it->base.value = child->value;
}

static void skip_seek(struct entry_iterator *base, struct varve_slice internal_key)
{
    struct skip_iterator *it = container_of(base, struct skip_iterator, base);
    const struct range_tombstone *range = skip_range_at(it, internal_key);
    it->passed.size = 0;
    if (range == NULL)
        it->child->ops->seek(it->child, internal_key);
    skip_ranges(it, range, /* backward */ false);
}

static void skip_seek_before(struct entry_iterator *base, struct varve_slice internal_key)
{
    struct skip_iterator *it = container_of(base, struct skip_iterator, base);
    const struct range_tombstone *range = skip_range_at(it, internal_key);
    it->passed.size = 0;
    if (range == NULL)
        entry_iterator_seek_before(it->child, internal_key);
    skip_ranges(it, range, /* backward */ true);
}

static void skip_seek_first(struct entry_iterator *base)
{
    struct skip_iterator *it = container_of(base, struct skip_iterator, base);
    it->passed.size = 0;
    it->child->ops->seek_first(it->child);
    skip_ranges(it, NULL, /* backward */ false);
}

static void skip_seek_last(struct entry_iterator *base)
{
    struct skip_iterator *it = container_of(base, struct skip_iterator, base);
    it->passed.size = 0;
    it->child->ops->seek_last(it->child);
    skip_ranges(it, NULL, /* backward */ true);
}

static void skip_next(struct entry_iterator *base)
{
    struct skip_iterator *it = container_of(base, struct skip_iterator, base);
    it->child->ops->next(it->child);
    skip_ranges(it, NULL, /* backward */ false);
}

static void skip_prev(struct entry_iterator *base)
{
    struct skip_iterator *it = container_of(base, struct skip_iterator, base);
    it->child->ops->prev(it->child);
    skip_ranges(it, NULL, /* backward */ true);
}

static enum varve_status skip_read_value(struct entry_iterator *base, struct put *put)
{
    return entry_iterator_read_value(container_of(base, struct skip_iterator, base)->child, put);
}

static void skip_free(struct entry_iterator *base)
{
    struct skip_iterator *it = container_of(base, struct skip_iterator, base);
    entry_iterator_free(it->child);
    free(it);
}

static const struct entry_iterator_ops skip_ops = {
    .seek_first = skip_seek_first,
    .seek_last = skip_seek_last,
    .seek = skip_seek,
    .seek_before = skip_seek_before,
    .next = skip_next,
    .prev = skip_prev,
    .free = skip_free,
    .read_value = skip_read_value,
};

enum varve_status tombstone_view_skip(struct tombstone_view view, uint64_t sequence,
                                      struct entry_iterator **it)
{
    /* Only a tombstone that is newer than all entries of the iterator lets it skip a range. */
    bool may_hide = false;
    for (size_t l = 0; l < view.count; l++)
        may_hide = may_hide || view.lists[l]->sequence_max > sequence;
    if (!may_hide)
        return VARVE_OK;

    struct skip_iterator *skip = malloc(sizeof *skip);
    if (skip == NULL) {
        entry_iterator_free(*it);
        *it = NULL;
        return status_raise(VARVE_NO_MEMORY);
    }
    *skip = (struct skip_iterator){
        .base.ops = &skip_ops, .child = *it, .view = view, .sequence = sequence};
    *it = &skip->base;
    return VARVE_OK;
}
