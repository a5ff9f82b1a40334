/* A hash table with open addressing, at most half full. */
#include "engine/write/key_index.h"

#include <stdlib.h>

#include "base/hash.h"
#include "format/batch_codec.h"
#include "format/entry.h"

#define SLOTS_MIN 64u

struct key_slot {
    struct varve_slice key; /* key.data is NULL in a free slot */
    struct key_state state;
};

void key_index_deinit(struct key_index *index)
{
    free(index->slots);
    *index = (struct key_index){0};
}

/* Returns the key's slot, or the free slot where it would be inserted. */
static struct key_slot *slot_find(const struct key_index *index, struct varve_slice key)
{
    size_t at = hash_slice(key) & (index->slot_count - 1);
    while (index->slots[at].key.data != NULL && varve_slice_compare(index->slots[at].key, key) != 0)
        at = (at + 1) & (index->slot_count - 1);
    return &index->slots[at];
}

enum varve_status key_index_reserve(struct key_index *index, size_t more)
{
    struct key_index grown = {.slot_count = index->slot_count > 0 ? index->slot_count : SLOTS_MIN};
    while ((index->used + more) * 2 > grown.slot_count)
        grown.slot_count *= 2;
    if (grown.slot_count == index->slot_count)
        return VARVE_OK;
    grown.slots = calloc(grown.slot_count, sizeof *grown.slots);
    if (grown.slots == NULL)
        return status_raise(VARVE_NO_MEMORY);
    for (size_t i = 0; i < index->slot_count; i++)
        if (index->slots[i].key.data != NULL)
            *slot_find(&grown, index->slots[i].key) = index->slots[i];
    grown.used = index->used;
    free(index->slots);
    *index = grown;
    return VARVE_OK;
}

void key_index_set(struct key_index *index, struct varve_slice key, struct key_state state)
{
    struct key_slot *slot = slot_find(index, key);
    index->used += slot->key.data == NULL;
    *slot = (struct key_slot){.key = key, .state = state};
}

enum varve_status key_index_set_batch(struct key_index *index, struct varve_slice batch,
                                      uint64_t sequence)
{
    struct batch_reader reader = {0};
    struct batch_op op = {0};

    enum varve_status status = batch_reader_init(&reader, batch);
    if (status == VARVE_OK)
        status = key_index_reserve(index, reader.count);
    while (status == VARVE_OK && (status = batch_reader_next(&reader, &op)) == VARVE_OK) {
        struct key_state state = {.revision = op.kind == ENTRY_DELETE ? 0 : sequence};
        if (op.kind == ENTRY_PUT_EXPIRING)
            state.expires_at = fixed64_decode(op.value.data);
        key_index_set(index, op.key, state);
    }
    return status == VARVE_END ? VARVE_OK : status;
}

const struct key_state *key_index_find(const struct key_index *index, struct varve_slice key)
{
    const struct key_slot *slot = index->slot_count > 0 ? slot_find(index, key) : NULL;
    return slot != NULL && slot->key.data != NULL ? &slot->state : NULL;
}
