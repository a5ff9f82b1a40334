/*
 * engine/range_del/tombstone_list.h: immutable, reference-counted lists of range tombstones, and
 * what they hide from a reader. README.md explains the design. Thread safe.
 */
#ifndef ENGINE_RANGE_DEL_TOMBSTONE_LIST_H
#define ENGINE_RANGE_DEL_TOMBSTONE_LIST_H

#include <stdatomic.h>

#include <varve/batch.h>

#include "engine/core/snapshot.h"
#include "format/range_tombstone.h"

/* Range deletions are refused if a store would have more tombstones than this. */
#define RANGE_TOMBSTONES_MAX THRESHOLD(VARVE_RANGE_TOMBSTONES_MAX, 32)
/* With this many tombstones, the store begins to shorten its lists. The number is well below half
 * of the maximum, because a server may give a client only half of the room, and such a client then
 * waits for that work. */
#define RANGE_TOMBSTONES_MANY (RANGE_TOMBSTONES_MAX / 8 * 3)

struct tombstone_item {
    struct range_tombstone tombstone; /* its bounds point into `bounds` */
    struct range_bounds *bounds;      /* shared by lists */
    size_t wider; /* 1 + the index of the nearest earlier item that ends later; 0: none */
};

/* NULL is the empty list. */
struct tombstone_list {
    _Atomic uint32_t references;
    uint64_t sequence_max;
    size_t count;
    struct tombstone_fragment
        *fragments;                /* owned: 2 * `count`, sorted; NULL if few items overlap */
    struct tombstone_item items[]; /* sorted by start */
};

/* Creates the list that has the tombstones of `base` and `added`, each once, but not those of
 * `retired`. Both slices hold encoded tombstones. The caller owns one reference. VARVE_CORRUPT: a
 * retired tombstone is not there. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status tombstone_list_apply(struct tombstone_list *base,
                                                  struct varve_slice added,
                                                  struct varve_slice retired,
                                                  struct tombstone_list **ret_list);
/* Finds the tombstones that no reader needs, because a newer one in the list covers their whole
 * range, and appends their encodings to `out`. Only tombstones with a sequence above `since` are
 * tried as covers. See "Covered tombstones" in README.md. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status tombstone_list_covered(const struct tombstone_list *list,
                                                    uint64_t since,
                                                    const struct snapshots_keep *keep,
                                                    struct buf *out);
/* Creates the list that has the tombstones of `base` and `added`, except those that a newer one
 * makes unnecessary (tombstone_list_covered, which gets `since` and `keep`). The caller owns one
 * reference. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status tombstone_list_add_pruned(struct tombstone_list *base,
                                                       struct varve_slice added, uint64_t since,
                                                       const struct snapshots_keep *keep,
                                                       struct tombstone_list **ret_list);
/* Appends the encodings of all tombstones. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status tombstone_list_encode(const struct tombstone_list *list,
                                                   struct buf *out);
struct tombstone_list *tombstone_list_ref(struct tombstone_list *list); /* returns `list` */
void tombstone_list_unref(struct tombstone_list *list);

static inline size_t tombstone_list_count(const struct tombstone_list *list)
{
    return list != NULL ? list->count : 0;
}

/* True if tables must be rewritten to shorten this list of a version. */
static inline bool tombstone_list_is_long(const struct tombstone_list *list)
{
    return tombstone_list_count(list) >= RANGE_TOMBSTONES_MANY;
}

/* The tombstones of some lists that a reader at `sequence` sees. A zeroed view hides nothing. */
struct tombstone_view {
    struct tombstone_list *const *lists; /* borrowed; none is empty */
    size_t count;
    uint64_t sequence;
};

/* Returns the number of tombstones in the view's lists, including those that it doesn't see. */
static inline size_t tombstone_view_size(struct tombstone_view view)
{
    size_t size = 0;
    for (size_t l = 0; l < view.count; l++)
        size += view.lists[l]->count;
    return size;
}

/* The view of one list, which may be empty. It borrows the pointer at `list`. */
static inline struct tombstone_view tombstone_view_of(struct tombstone_list *const *list,
                                                      uint64_t sequence)
{
    return (struct tombstone_view){.lists = list, .count = *list != NULL, .sequence = sequence};
}

/* Returns the newest tombstone that hides an entry with this user key and sequence, or NULL if the
 * entry is not hidden. With `any`, returns the first one that it finds, which is faster. All
 * readers, flushes, compactions and repairs decide by this function. */
const struct range_tombstone *tombstone_view_search(struct tombstone_view view,
                                                    struct varve_slice user_key, uint64_t sequence,
                                                    bool any);

/* The newest tombstone that hides the entry, or NULL. */
static inline const struct range_tombstone *
tombstone_view_hiding(struct tombstone_view view, struct varve_slice user_key, uint64_t sequence)
{
    return tombstone_view_search(view, user_key, sequence, /* any */ false);
}

/* The same test, for loops over entries: it costs no call if there are no tombstones. */
static inline bool tombstone_view_hides(struct tombstone_view view, struct varve_slice user_key,
                                        uint64_t sequence)
{
    return view.count > 0 &&
           tombstone_view_search(view, user_key, sequence, /* any */ true) != NULL;
}

/* True if all entries from the user key `first` to `last`, inclusive, with sequences up to
 * `sequence` are hidden. */
bool tombstone_view_hides_all(struct tombstone_view view, struct varve_slice first,
                              struct varve_slice last, uint64_t sequence);
/* The greatest sequence of a tombstone in the view; 0 if there is none. */
uint64_t tombstone_view_newest(struct tombstone_view view);

/* Wraps `*it` in an iterator that seeks past deleted ranges, and that owns the old one. `sequence`
 * is the highest one among the entries of `*it`; only tombstones above it are used. Leaves `*it` as
 * it is if there is none. VARVE_NO_MEMORY: `*it` is freed and NULL. */
MUST_CHECK enum varve_status tombstone_view_skip(struct tombstone_view view, uint64_t sequence,
                                                 struct entry_iterator **it);

#endif
