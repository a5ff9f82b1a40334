/* The table uses open addressing with linear probing, and is at most half full. */
#include "service/transaction/transaction_index.h"

#include <stdlib.h>

#include "base/hash.h"

#define KEYS_WITHOUT_INDEX 8u /* up to this many keys are searched linearly */

static struct varve_slice key_at(struct key_array keys, size_t at)
{
    return *(const struct varve_slice *)(const void *)(keys.items + at * keys.stride);
}

/* Returns the entry of `key`, or the empty entry where it belongs. */
static uint32_t *index_entry(const struct transaction_index *index, struct key_array keys,
                             struct varve_slice key)
{
    size_t at = hash_for_table(key) & (index->size - 1);
    while (index->entries[at] != 0 &&
           varve_slice_compare(key_at(keys, index->entries[at] - 1), key) != 0)
        at = (at + 1) & (index->size - 1);
    return &index->entries[at];
}

void transaction_index_truncate(struct transaction_index *index, size_t count)
{
    if (index->count <= count)
        return;
    free(index->entries);
    *index = (struct transaction_index){0};
}

enum varve_status transaction_index_find(struct transaction_index *index, struct key_array keys,
                                         struct varve_slice key, size_t *ret_position)
{
    if (keys.count <= KEYS_WITHOUT_INDEX) {
        size_t position = keys.count;
        while (position > 0 && varve_slice_compare(key_at(keys, position - 1), key) != 0)
            position--;
        *ret_position = position;
        return VARVE_OK;
    }

    /* If the table would be more than half full, start again with a larger, empty one. */
    if (keys.count * 2 > index->size) {
        size_t size = 64;
        while (size < keys.count * 4)
            size *= 2;
        transaction_index_truncate(index, 0);
        index->entries = calloc(size, sizeof *index->entries);
        if (index->entries == NULL)
            return status_raise(VARVE_NO_MEMORY);
        index->size = size;
    }

    /* Index the keys that are new since the last call. A later duplicate replaces the earlier. */
    for (; index->count < keys.count; index->count++)
        *index_entry(index, keys, key_at(keys, index->count)) = (uint32_t)index->count + 1;
    *ret_position = *index_entry(index, keys, key);
    return VARVE_OK;
}
