/* The linked list holds the entries; the tree is only an index that says where to start searching
 * the list. A leaf slot points to an entry. An inner slot points to a child and to that child's
 * first entry. Each slot also has a prefix: eight bytes of the key, as a number that sorts like the
 * key.
 *
 * These invariants always hold for every thread:
 * 1. The list is strictly ordered by internal key. A reachable entry is complete: everything but
 *    its link was written before the release store that linked it in, and never changes. A link
 *    only changes to point to a nearer entry.
 * 2. Every entry that a node points to is in the list. The slots in use are ordered. (A reader may
 *    see a mix of old and new slots; it then starts earlier in the list.)
 * 3. A slot only changes to a smaller key, and its fields are written in the order child, entry,
 *    prefix. (An insert shifts slots up, starting with the last. A split copies the upper slots
 *    to a new node, and only reduces the count of the old node.)
 * 4. A node's first slot never changes, and is the node's key in its parent. On the left edge of
 *    the tree it is the list head, which sorts before all entries. So a search that reaches a node
 *    has a target after the node's first slot.
 *
 * A reader picks a slot whose prefix or entry it saw to be less than its target. By invariant 3,
 * anything that it later reads from that slot is also less than the target. By invariant 4, so is
 * the child's first slot. So whatever the writer does, the descent ends at a list entry before the
 * target. From there the reader follows the list, past entries that were inserted or moved by a
 * split meanwhile (usually half a leaf; half of all entries if the root was split). Readers never
 * wait and never restart.
 *
 * Keys often share their first eight bytes, so the prefix is taken after the bytes that they are
 * expected to share. That guess comes from the previous tree or the store's tables, and is replaced
 * if it does not fit the keys of the first leaf. A wrong guess only costs comparisons of whole
 * keys.
 *
 * Several families of keys have no such bytes in common, but the keys of one node do. So if a split
 * leaves a node with many equal prefixes, a copy replaces it, whose prefixes skip the bytes that
 * its first key shares with the first key of the next node. All keys that it will ever get have
 * them. A reader's target is after the first slot, so it has them too, or else is after all slots.
 * The old node never changes again, and remains a valid start.
 *
 * An insert splits full nodes on its way down. At the right edge of the tree, where ordered keys
 * arrive (loads, time series), only the last slot moves, so that nodes stay full. The writer
 * remembers the position of the last insert, so the next key in order needs no search. */
#include "engine/memtable/entry_tree.h"

#include <assert.h>
#include <string.h>

#include "engine/core/key_prefix.h"

#define FANOUT 32u

struct slot {
    _Atomic uint64_t prefix; /* the 8 key bytes that follow the expected common prefix */
    union {
        _Atomic(struct tree_entry *) entry; /* used in leaves only */
        _Atomic(struct tree_node *) child;
    };
};

struct tree_node {
    _Atomic uint32_t count;
    bool is_leaf;
    uint16_t skipped; /* if not 0, its prefixes follow this many bytes, not the expected ones */
    struct slot slots[FANOUT];
    _Atomic(struct tree_entry *) names[]; /* inner nodes only: each child's first entry */
};

/* The target of a search, decoded once. */
struct probe {
    uint64_t prefix;
    struct varve_slice user_key;
    uint64_t tag;
};

static struct probe probe_of(const struct tree_base *base, struct varve_slice user_key,
                             uint64_t tag)
{
    return (struct probe){
        .prefix = key_prefix_behind(base->expected, user_key), .user_key = user_key, .tag = tag};
}

static struct probe probe_of_key(const struct tree_base *base, struct varve_slice internal_key)
{
    return probe_of(base, entry_user_key(internal_key), entry_key_tag(internal_key));
}

static inline __attribute__((always_inline)) bool entry_is_before(const struct tree_entry *entry,
                                                                  const struct probe *probe)
{
    struct varve_slice key = tree_entry_key(entry);
    int order = user_key_compare(entry_user_key(key), probe->user_key);
    if (order != 0)
        return order < 0;
    return entry_key_tag(key) > probe->tag;
}

static inline struct tree_base *tree_base(const struct entry_tree *tree)
{
    return atomic_load_explicit(&tree->base, memory_order_acquire);
}

static inline struct tree_node *base_root(const struct tree_base *base)
{
    return atomic_load_explicit(&base->root, memory_order_acquire);
}

static inline size_t node_count(const struct tree_node *node)
{
    return atomic_load_explicit(&node->count, memory_order_acquire);
}

static inline uint64_t node_prefix(const struct tree_node *node, size_t at)
{
    return atomic_load_explicit(&node->slots[at].prefix, memory_order_acquire);
}

static inline struct tree_entry *node_entry(const struct tree_node *node, size_t at)
{
    return atomic_load_explicit(node->is_leaf ? &node->slots[at].entry : &node->names[at],
                                memory_order_acquire);
}

static inline struct tree_node *node_child(const struct tree_node *node, size_t at)
{
    return atomic_load_explicit(&node->slots[at].child, memory_order_acquire);
}

static inline bool node_is_full(const struct tree_node *node)
{
    return atomic_load_explicit(&node->count, memory_order_relaxed) == FANOUT;
}

static void node_prefetch(const struct tree_node *node)
{
    for (size_t at = 0; at < sizeof *node; at += CACHE_LINE_BYTES)
        __builtin_prefetch((const uint8_t *)node + at);
}

/* The prefix that the probe has, or would have, in this node. */
static inline uint64_t probe_prefix(const struct probe *probe, const struct tree_node *node)
{
    return node->skipped == 0 ? probe->prefix : user_key_number(probe->user_key, node->skipped);
}

/* Finishes node_rank when the slot at `rank` has the probe's prefix: searches from that slot on,
 * and compares whole keys where the prefixes are equal.
 *
 * Each comparison is likely to miss the cache. A run of equal prefixes that begins in this node
 * usually holds the versions of one key, and most probes sort before the newest. So the search
 * tries that run's first slot first. It also prefetches the preceding entry, which the caller
 * probably needs next. */
static __attribute__((noinline)) size_t rank_by_keys(const struct tree_node *node, size_t rank,
                                                     size_t count, const struct probe *probe)
{
    const uint64_t own = probe_prefix(probe, node);
    size_t middle = rank + (count - rank) / 2;
    if (node_prefix(node, rank - 1) != own) {
        __builtin_prefetch(node_entry(node, rank - 1));
        middle = rank;
    }
    for (size_t end = count; rank < end; middle = rank + (end - rank) / 2) {
        uint64_t prefix = node_prefix(node, middle);
        bool is_before =
            prefix != own ? prefix < own : entry_is_before(node_entry(node, middle), probe);
        if (is_before)
            rank = middle + 1;
        else
            end = middle;
    }
    return rank;
}

/* The number of slots that sort before the probe; at least 1. */
static inline size_t node_rank(const struct tree_node *node, const struct probe *probe)
{
    const size_t count = node_count(node);
    const uint64_t own = probe_prefix(probe, node);
    size_t rank = 1;
    for (size_t left = count - 1; left > 0;) { /* branchless, to avoid mispredictions */
        size_t half = (left + 1) / 2;
        rank += node_prefix(node, rank + half - 1) < own ? half : 0;
        left -= half;
    }
    if (rank < count && node_prefix(node, rank) == own)
        return rank_by_keys(node, rank, count, probe);
    return rank;
}

/* Returns the last entry before the probe (the head if none), and sets *ret_behind to the successor
 * that the search saw. Callers must not reload the returned entry's link, because the writer may
 * since have inserted another entry before the probe. */
static struct tree_entry *find_before(const struct tree_base *base, const struct probe *probe,
                                      const struct tree_entry **ret_behind)
{
    const struct tree_node *node = base_root(base);
    while (!node->is_leaf) {
        node = node_child(node, node_rank(node, probe) - 1);
        node_prefetch(node);
    }
    const size_t rank = node_rank(node, probe);
    if (rank < node_count(node)) /* the likely result, loaded together with its predecessor */
        tree_entry_prefetch(node_entry(node, rank));
    struct tree_entry *entry = node_entry(node, rank - 1);
    const struct tree_entry *next = tree_entry_next(entry);
    while (next != NULL && entry_is_before(next, probe)) {
        entry = (struct tree_entry *)next;
        next = tree_entry_next(entry);
    }
    *ret_behind = next;
    return entry;
}

static size_t node_bytes(bool is_leaf)
{
    return sizeof(struct tree_node) + (is_leaf ? 0 : FANOUT * sizeof(struct tree_entry *));
}

/* Allocates a node from the memory reserved for nodes, or else from unreserved memory. NULL: out of
 * memory. */
static struct tree_node *node_new(struct entry_tree *tree, bool is_leaf)
{
    const size_t bytes = node_bytes(is_leaf);
    const bool is_reserved = bytes <= tree->reserved_bytes;
    struct tree_node *node = (is_reserved ? arena_alloc : arena_alloc_beside)(tree->arena, bytes);
    if (node == NULL)
        return NULL;
    if (is_reserved)
        tree->reserved_bytes -= bytes;
    atomic_init(&node->count, 0);
    node->is_leaf = is_leaf;
    node->skipped = 0;
    return node;
}

/* Writes a slot. Either no reader has seen it yet, or its new key is smaller than the old one.
 * `child` is NULL in a leaf. */
static inline void slot_set(struct tree_node *node, size_t at, uint64_t prefix,
                            struct tree_entry *entry, struct tree_node *child)
{
    if (node->is_leaf) {
        atomic_store_explicit(&node->slots[at].entry, entry, memory_order_release);
    } else {
        atomic_store_explicit(&node->slots[at].child, child, memory_order_release);
        atomic_store_explicit(&node->names[at], entry, memory_order_release);
    }
    atomic_store_explicit(&node->slots[at].prefix, prefix, memory_order_release);
}

static inline void slot_copy(struct tree_node *to, size_t to_at, const struct tree_node *from,
                             size_t from_at)
{
    slot_set(to, to_at, node_prefix(from, from_at), node_entry(from, from_at),
             from->is_leaf ? NULL : node_child(from, from_at));
}

static inline void node_set_count(struct tree_node *node, size_t count)
{
    atomic_store_explicit(&node->count, (uint32_t)count, memory_order_release);
}

/* Inserts a slot at `at`. The node must not be full. */
static void node_insert(struct tree_node *node, size_t at, uint64_t prefix,
                        struct tree_entry *entry, struct tree_node *child)
{
    const size_t count = node_count(node);
    for (size_t i = count; i > at; i--)
        slot_copy(node, i, node, i - 1);
    slot_set(node, at, prefix, entry, child);
    node_set_count(node, count + 1);
}

static struct varve_slice node_user_key(const struct tree_node *node, size_t at)
{
    return entry_user_key(tree_entry_key(node_entry(node, at)));
}

/* Replaces a child with many equal prefixes by a copy that skips more bytes, if there is memory.
 * `fence` is the first entry of the next node on the child's level. */
static void child_refine(struct entry_tree *tree, struct tree_node *parent, size_t at,
                         const struct tree_entry *fence)
{
    const struct tree_node *child = node_child(parent, at);
    const size_t count = node_count(child);
    size_t ties = 0;
    for (size_t i = 1; i < count; i++)
        if (node_prefix(child, i) == node_prefix(child, i - 1))
            ties++;

    /* The common bytes of a node at the tree's edge are unknown, since it may get any smaller or
     * larger key. */
    if (ties < count / 2 || fence == NULL || node_entry(child, 0) == tree->head)
        return;

    const size_t skipped =
        user_key_common(node_user_key(child, 0), entry_user_key(tree_entry_key(fence)));
    struct tree_node *copy = skipped > child->skipped ? node_new(tree, child->is_leaf) : NULL;
    if (copy == NULL)
        return;

    copy->skipped = (uint16_t)skipped;
    for (size_t i = 0; i < count; i++)
        slot_set(copy, i, user_key_number(node_user_key(child, i), skipped), node_entry(child, i),
                 child->is_leaf ? NULL : node_child(child, i));
    node_set_count(copy, count);
    atomic_store_explicit(&parent->slots[at].child, copy, memory_order_release);
}

/* Splits a full child: moves its last slots to a new right sibling. `fence` is as for child_refine,
 * or NULL at the right edge. The parent must not be full. Returns false if out of memory. */
static bool child_split(struct entry_tree *tree, struct tree_node *parent, size_t at,
                        const struct tree_entry *fence)
{
    const size_t moved = fence == NULL ? 1 : FANOUT / 2;
    struct tree_node *child = node_child(parent, at);
    struct tree_node *upper = node_new(tree, child->is_leaf);
    if (upper == NULL)
        return false;
    for (size_t i = 0; i < moved; i++)
        slot_copy(upper, i, child, FANOUT - moved + i);
    node_set_count(upper, moved);
    upper->skipped = child->skipped;
    struct tree_entry *first = node_entry(upper, 0);
    uint64_t prefix = node_prefix(upper, 0);
    if (parent->skipped != upper->skipped) {
        const struct probe probe = probe_of_key(tree_base(tree), tree_entry_key(first));
        prefix = probe_prefix(&probe, parent);
    }
    node_insert(parent, at + 1, prefix, first, upper);
    node_set_count(child, FANOUT - moved);
    child_refine(tree, parent, at, first);
    child_refine(tree, parent, at + 1, fence);
    return true;
}

/* Returns the root. If it is full and memory is available, adds a new root above it first. */
static struct tree_node *root_with_room(struct entry_tree *tree)
{
    struct tree_node *root = base_root(tree_base(tree));
    struct tree_node *higher = node_is_full(root) ? node_new(tree, false) : NULL;
    if (higher == NULL)
        return root;
    node_insert(higher, 0, 0, tree->head, root);
    atomic_store_explicit(&tree_base(tree)->root, higher, memory_order_release);
    tree->levels++;
    return higher;
}

/* Returns the leaf for the probe. It has a free slot unless a split ran out of memory. */
static struct tree_node *find_leaf(struct entry_tree *tree, const struct probe *probe)
{
    struct tree_node *node = root_with_room(tree);
    const struct tree_entry *fence = NULL; /* NULL at the right edge */
    while (!node->is_leaf) {
        const size_t at = node_rank(node, probe) - 1;
        struct tree_node *child = node_child(node, at);
        node_prefetch(child);
        if (at + 1 < node_count(node))
            fence = node_entry(node, at + 1);
        if (node_is_full(child) && !node_is_full(node) && child_split(tree, node, at, fence)) {
            const bool is_upper = node_rank(node, probe) > at + 1;
            child = node_child(node, at + is_upper);
            if (!is_upper)
                fence = node_entry(node, at + 1);
        }
        node = child;
    }
    return node;
}

enum varve_status entry_tree_init(struct entry_tree *tree, struct arena *arena,
                                  struct varve_slice expected)
{
    *tree = (struct entry_tree){.arena = arena, .levels = 1};
    struct tree_entry *head = arena_alloc(arena, sizeof *head + expected.size);
    struct tree_node *root = arena_alloc(arena, node_bytes(true));
    if (head == NULL || root == NULL)
        return status_raise(VARVE_NO_MEMORY);
    atomic_init(&head->next, NULL);
    head->value_bytes = 0;
    head->user_key_bytes = 0;
    if (expected.size > 0)
        memcpy(head->data, expected.data, expected.size);
    tree->first.expected = varve_slice_of(head->data, expected.size);
    tree->head = head;
    atomic_init(&root->count, 0);
    root->is_leaf = true;
    root->skipped = 0;
    node_insert(root, 0, 0, head, NULL);
    atomic_init(&tree->first.root, root);
    atomic_init(&tree->base, &tree->first);
    return VARVE_OK;
}

/* The memory to reserve for nodes. A single insert may split a node on each level and rebuild the
 * first leaf. A series of inserts splits one leaf per FANOUT / 2 entries, and a few inner nodes. */
static size_t reserve_bytes(const struct entry_tree *tree, size_t entries)
{
    return (tree->levels + 2 + entries / (FANOUT / 2)) * node_bytes(false);
}

size_t entry_tree_room(const struct entry_tree *tree, size_t entries, size_t bytes)
{
    const size_t padding = 7; /* the arena rounds each size up to a multiple of 8 */
    const size_t entry_bytes = offsetof(struct tree_entry, data) + ENTRY_TAG_BYTES + padding;
    return bytes + entries * entry_bytes + reserve_bytes(tree, entries);
}

enum varve_status entry_tree_reserve(struct entry_tree *tree, size_t entries, size_t bytes)
{
    tree->reserved_bytes = reserve_bytes(tree, entries);
    return arena_reserve(tree->arena, entry_tree_room(tree, entries, bytes));
}

static struct tree_entry *entry_new(struct arena *arena, const struct probe *probe,
                                    struct varve_slice header, struct varve_slice value)
{
    const size_t key_bytes = probe->user_key.size + ENTRY_TAG_BYTES;
    const size_t value_bytes = header.size + value.size;
    struct tree_entry *entry =
        arena_alloc(arena, offsetof(struct tree_entry, data) + key_bytes + value_bytes);
    assert(entry != NULL); /* the memory was reserved */
    entry->value_bytes = (uint32_t)value_bytes;
    entry->user_key_bytes = (uint16_t)probe->user_key.size;
    memcpy(entry->data, probe->user_key.data, probe->user_key.size);
    fixed64_encode(entry->data + probe->user_key.size, probe->tag);
    slice_copy(slice_copy(entry->data + key_bytes, header), value);
    return entry;
}

/* True if the probe is known to belong directly after the last inserted slot. */
static bool follows_last(const struct entry_tree *tree, const struct probe *probe)
{
    const struct tree_node *leaf = tree->last_leaf;
    if (leaf == NULL || node_is_full(leaf))
        return false;
    const size_t at = tree->last_at;
    if (at + 1 < node_count(leaf)) {
        const uint64_t own = probe_prefix(probe, leaf);
        return node_prefix(leaf, at) < own && own < node_prefix(leaf, at + 1) &&
               key_common_bytes(node_user_key(leaf, at), probe->user_key, leaf->skipped) ==
                   leaf->skipped;
    }
    const struct tree_entry *last = node_entry(leaf, at);
    return tree_entry_next(last) == NULL && entry_is_before(last, probe);
}

/* Follows the list to the last entry before the probe. Starts at `entry`, or at the last inserted
 * entry if that lies between `entry` and the probe. */
static struct tree_entry *skip_gap(const struct entry_tree *tree, struct tree_entry *entry,
                                   const struct probe *probe)
{
    if (entry_is_before(tree->last, probe) &&
        (entry == tree->head ||
         entry_key_compare(tree_entry_key(entry), tree_entry_key(tree->last)) < 0))
        entry = tree->last;
    for (;;) {
        struct tree_entry *next = atomic_load_explicit(&entry->next, memory_order_relaxed);
        if (next == NULL || !entry_is_before(next, probe))
            return entry;
        entry = next;
    }
}

static void note_key(struct entry_tree *tree, const struct tree_entry *entry)
{
    const struct varve_slice user_key = entry_user_key(tree_entry_key(entry));
    if (tree->shortest_bytes == 0)
        tree->common = user_key;
    else
        tree->common.size = key_common_bytes(tree->common, user_key, tree->common.size);
    if (tree->shortest_bytes == 0 || user_key.size < tree->shortest_bytes)
        tree->shortest_bytes = user_key.size;
}

struct varve_slice entry_tree_expected(const struct entry_tree *tree)
{
    if (tree->shortest_bytes == 0)
        return tree_base(tree)->expected;
    return key_prefix_expect(tree->common, tree->shortest_bytes);
}

/* True if some key of the first leaf does not begin with the expected bytes, or if all keys of that
 * leaf have the same slot prefix. */
static bool prefixes_are_useless(const struct entry_tree *tree, const struct tree_node *leaf)
{
    const size_t expected = tree->first.expected.size;
    return key_common_bytes(tree->first.expected, tree->common, expected) < expected ||
           node_prefix(leaf, 1) == node_prefix(leaf, FANOUT - 1);
}

/* If the first leaf is full and the expected common bytes do not fit its keys, rebuilds the leaf
 * with the bytes that they do share. Readers of the old leaf still get correct results. */
static void learn(struct entry_tree *tree)
{
    const struct tree_node *old = base_root(&tree->first);
    if (tree->levels > 1 || tree_base(tree) != &tree->first || !node_is_full(old) ||
        !prefixes_are_useless(tree, old))
        return;
    struct tree_node *leaf = node_new(tree, true);
    if (leaf == NULL)
        return;
    tree->learned.expected = entry_tree_expected(tree);
    for (size_t at = 0; at < FANOUT; at++) {
        struct tree_entry *entry = node_entry(old, at);
        struct varve_slice user_key = entry_user_key(tree_entry_key(entry));
        node_insert(leaf, at, at > 0 ? key_prefix_behind(tree->learned.expected, user_key) : 0,
                    entry, NULL);
    }
    atomic_init(&tree->learned.root, leaf);
    atomic_store_explicit(&tree->base, &tree->learned, memory_order_release);
}

void entry_tree_insert(struct entry_tree *tree, struct varve_slice user_key, uint64_t tag,
                       struct varve_slice header, struct varve_slice value)
{
    assert(user_key.size > 0 && user_key.size <= VARVE_KEY_BYTES_MAX);
    assert(header.size + value.size <= UINT32_MAX);
    learn(tree);
    const struct probe probe = probe_of(tree_base(tree), user_key, tag);
    if (follows_last(tree, &probe)) {
        tree->last_at++;
    } else {
        tree->last_leaf = find_leaf(tree, &probe);
        tree->last_at = node_rank(tree->last_leaf, &probe);
    }
    struct tree_node *leaf = tree->last_leaf;
    const size_t at = tree->last_at;
    struct tree_entry *before = node_entry(leaf, at - 1);
    __builtin_prefetch(before, 1);

    struct tree_entry *entry = entry_new(tree->arena, &probe, header, value);
    note_key(tree, entry);
    if (tree->has_gaps)
        before = skip_gap(tree, before, &probe);
    atomic_init(&entry->next, atomic_load_explicit(&before->next, memory_order_relaxed));
    atomic_store_explicit(&before->next, entry, memory_order_release);
    if (!node_is_full(leaf)) {
        node_insert(leaf, at, probe_prefix(&probe, leaf), entry, NULL);
    } else {
        tree->has_gaps = true;
        tree->last_leaf = NULL;
    }
    tree->last = entry;
}

const struct tree_entry *entry_tree_first(const struct entry_tree *tree)
{
    return tree_entry_next(tree->head);
}

const struct tree_entry *entry_tree_last(const struct entry_tree *tree)
{
    const struct tree_node *node = base_root(tree_base(tree));
    while (!node->is_leaf)
        node = node_child(node, node_count(node) - 1);
    const struct tree_entry *entry = node_entry(node, node_count(node) - 1);
    for (const struct tree_entry *next = entry; next != NULL; next = tree_entry_next(next))
        entry = next;
    return entry != tree->head ? entry : NULL;
}

const struct tree_entry *entry_tree_seek(const struct entry_tree *tree,
                                         struct varve_slice internal_key)
{
    const struct tree_base *base = tree_base(tree);
    const struct probe probe = probe_of_key(base, internal_key);
    const struct tree_entry *behind = NULL;
    find_before(base, &probe, &behind);
    return behind;
}

const struct tree_entry *entry_tree_prev(const struct entry_tree *tree,
                                         const struct tree_entry *entry)
{
    const struct tree_base *base = tree_base(tree);
    const struct probe probe = probe_of_key(base, tree_entry_key(entry));
    const struct tree_entry *behind = NULL;
    const struct tree_entry *before = find_before(base, &probe, &behind);
    return before != tree->head ? before : NULL;
}
