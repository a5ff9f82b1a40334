/*
 * engine/changes/chunk_index.h: lets a subscriber find its own operations in a chunk without
 * decoding all the others. The subscribers of a chunk share one index, sorted by key.
 */
#ifndef ENGINE_CHANGES_CHUNK_INDEX_H
#define ENGINE_CHANGES_CHUNK_INDEX_H

#include "engine/changes/wal_chunk.h"

/* The operations of one chunk that may concern one subscriber, in the order of the WAL. A zeroed
 * struct selects all operations. */
struct chunk_selection {
    struct op_place *ops; /* NULL if all operations are selected */
    size_t count, next;
};

/* Selects the operations that may touch the keys from `start` to before `end` (empty: no bound).
 * Selects all if an index wouldn't pay or memory is short. Any thread that holds the chunk may call
 * it. The caller frees the selection with chunk_selection_deinit. */
struct chunk_selection chunk_select(struct core *core, struct wal_chunk *chunk,
                                    struct varve_slice start, struct varve_slice end);
void chunk_selection_deinit(struct chunk_selection *selection);

/* Moves `reader`, which is in a batch of the selection's chunk, to the batch's next selected
 * operation or to its end. Batches must be read in order. */
void chunk_selection_skip(struct chunk_selection *selection, struct batch_reader *reader);

#endif
