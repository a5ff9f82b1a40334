/* Adds an entry to the memtable before each move of the iterator. This simulates a concurrent
 * writer deterministically. */
#include "inserting_iterator.h"

#include <stdlib.h>

#include "must.h"

#define KEY_BYTES_MAX 4u

struct inserting {
    struct entry_iterator base;
    struct entry_iterator *child;
    struct memtable *memtable;
    struct prng prng;
    uint64_t sequence;
};

static void memtable_put(struct memtable *memtable, struct varve_slice key, uint64_t tag,
                         struct varve_slice value)
{
    struct put put;
    must_ok(entry_decode(tag, value, &put));
    struct batch_op op = {entry_tag_kind(tag), key, put.value, put.attributes};
    must_ok(memtable_reserve(memtable, /* entries */ 1, key.size + value.size));
    memtable_add(memtable, entry_tag_sequence(tag), &op);
}

/* Adds a put or a tombstone with the next sequence. Returns the iterator that is to be moved. */
static struct entry_iterator *insert_random_entry(struct entry_iterator *base)
{
    struct inserting *it = (struct inserting *)base;
    uint8_t bytes[KEY_BYTES_MAX];
    size_t size = prng_between(&it->prng, 1, KEY_BYTES_MAX);
    for (size_t i = 0; i < size; i++)
        bytes[i] = (uint8_t)(prng_below(&it->prng, 2) * 'k');
    uint64_t tag =
        entry_tag(++it->sequence, (enum entry_kind)prng_below(&it->prng, ENTRY_KIND_MAX + 1));
    memtable_put(it->memtable, varve_slice_of(bytes, size), tag,
                 varve_slice_of("", PUT_FLAGS_BYTES));
    return it->child;
}

static void copy_position_of_child(struct entry_iterator *base)
{
    struct inserting *it = (struct inserting *)base;
    base->valid = it->child->valid;
    base->status = it->child->status;
    base->key = it->child->key;
    base->value = it->child->value;
}

#define INSERTING_MOVE(name)                                                                       \
    static void inserting_##name(struct entry_iterator *base)                                      \
    {                                                                                              \
        struct entry_iterator *child = insert_random_entry(base);                                  \
        child->ops->name(child);                                                                   \
        copy_position_of_child(base);                                                              \
    }
INSERTING_MOVE(seek_first)
INSERTING_MOVE(seek_last)
INSERTING_MOVE(next)
INSERTING_MOVE(prev)

static void inserting_seek(struct entry_iterator *base, struct varve_slice internal_key)
{
    struct entry_iterator *child = insert_random_entry(base);
    child->ops->seek(child, internal_key);
    copy_position_of_child(base);
}

static void inserting_free(struct entry_iterator *base)
{
    struct inserting *it = (struct inserting *)base;
    entry_iterator_free(it->child);
    memtable_unref(it->memtable);
    free(it);
}

static const struct entry_iterator_ops inserting_ops = {
    .seek_first = inserting_seek_first,
    .seek_last = inserting_seek_last,
    .seek = inserting_seek,
    .next = inserting_next,
    .prev = inserting_prev,
    .free = inserting_free,
};

struct entry_iterator *inserting_iterator_new(struct memtable_pool *pool, const struct array *array,
                                              struct prng *seeds, uint64_t sequence)
{
    struct inserting *it = must_calloc(1, sizeof *it);
    it->base.ops = &inserting_ops;
    it->prng = prng_make(prng_next(seeds));
    it->sequence = sequence;
    must_ok(memtable_new(pool, /* segment_id */ 1, varve_slice_of(NULL, 0), &it->memtable));
    for (uint64_t s = 1; s <= sequence; s++)
        for (size_t i = 0; i < array->count; i++) {
            struct varve_slice key = buf_slice(&array->entries[i].key);
            if (entry_tag_sequence(entry_key_tag(key)) == s)
                memtable_put(it->memtable, entry_user_key(key), entry_key_tag(key),
                             buf_slice(&array->entries[i].value));
        }
    must_ok(memtable_iterator_new(it->memtable, &it->child));
    return &it->base;
}
