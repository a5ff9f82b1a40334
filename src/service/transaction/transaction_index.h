/*
 * service/transaction/transaction_index.h: finds a key among a transaction's writes or conditions.
 * The hash table is built only when a search needs it. For one thread at a time.
 */
#ifndef SERVICE_TRANSACTION_TRANSACTION_INDEX_H
#define SERVICE_TRANSACTION_TRANSACTION_INDEX_H

#include <stddef.h>
#include <stdint.h>

#include <varve/slice.h>

#include "base/status.h"

/* An array of `count` structs of `stride` bytes, each of which begins with its key. */
struct key_array {
    const uint8_t *items;
    size_t stride, count;
};

/* A hash table over the first keys of such an array. A zeroed one is empty. */
struct transaction_index {
    uint32_t *entries;  /* owned: 1-based positions; 0: empty */
    size_t size, count; /* number of entries; number of indexed keys */
};

/* Frees the table if it has more than the first `count` keys. Call it when the array shrinks. */
void transaction_index_truncate(struct transaction_index *index, size_t count);

/* Finds the 1-based position of the last of `keys` that equals `key`; 0: there is none. A few keys
 * are searched linearly. For more, it first brings `index` up to date. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status transaction_index_find(struct transaction_index *index,
                                                    struct key_array keys, struct varve_slice key,
                                                    size_t *ret_position);

#endif
