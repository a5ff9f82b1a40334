/*
 * engine/write/key_index.h: an index of keys with their revisions. A commit group uses one to track
 * the keys that its earlier members will write (the pending-write index). It does not depend on a
 * store.
 */
#ifndef ENGINE_WRITE_KEY_INDEX_H
#define ENGINE_WRITE_KEY_INDEX_H

#include <stddef.h>
#include <stdint.h>

#include <varve/slice.h>

#include "base/status.h"
#include "engine/read/lookup.h"

/* A zeroed struct is an empty index. Keys are borrowed. */
struct key_index {
    struct key_slot *slots;
    size_t slot_count; /* a power of two; 0: none yet */
    size_t used;
};
void key_index_deinit(struct key_index *index);

/* Reserves room for `more` new keys, so that key_index_set cannot fail. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status key_index_reserve(struct key_index *index, size_t more);
void key_index_set(struct key_index *index, struct varve_slice key, struct key_state state);

/* Records the state that each key of an encoded batch will have once the batch is committed with
 * `sequence`. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status key_index_set_batch(struct key_index *index, struct varve_slice batch,
                                                 uint64_t sequence);

/* Returns the key's state, or NULL if the key is not in the index. The pointer is valid until the
 * index changes. */
const struct key_state *key_index_find(const struct key_index *index, struct varve_slice key);

#endif
