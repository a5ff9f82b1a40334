/*
 * The first few subscribers of a chunk decode all of it, because sorting costs about as much as
 * that. The next one builds the index. Those that arrive in the meantime don't wait for it.
 */
#include "engine/changes/chunk_index.h"

#include <stdlib.h>

#include "base/minmax.h"
#include "base/slice.h"
#include "engine/core/core.h"

#define READERS_BEFORE_INDEX THRESHOLD(8u, 1)
/* Decoding a smaller chunk takes less time than waking a subscriber. */
#define INDEXED_BYTES_MIN THRESHOLD((size_t)2 << 10, 1)
/* A subscriber that wants more than this fraction of the operations decodes all of them. */
#define SELECTED_FRACTION THRESHOLD(8u, 1)

struct op_place {
    const uint8_t *bytes; /* the encoded operation, in the chunk */
    uint32_t number;      /* its position in its batch */
};

/* A range deletion has an empty key here, so those come first. Every subscriber selects them. */
struct chunk_index {
    size_t count, range_count;
    struct indexed_op {
        struct varve_slice key;
        struct op_place place;
    } ops[];
};

static int compare_keys(const void *a, const void *b)
{
    const struct indexed_op *left = a, *right = b;
    return varve_slice_compare(left->key, right->key);
}

static int compare_places(const void *a, const void *b)
{
    const struct op_place *left = a, *right = b;
    return (left->bytes > right->bytes) - (left->bytes < right->bytes);
}

/* Builds and publishes the chunk's index, unless memory is short. */
static void index_build(struct core *core, struct wal_chunk *chunk)
{
    struct batch_reader reader = {0};
    struct varve_slice rest = buf_slice(&chunk->batches);
    size_t bytes = sizeof(struct chunk_index);
    while (wal_chunk_take_batch(&rest, &reader))
        bytes += reader.count * sizeof(struct indexed_op);
    struct chunk_index *index =
        memory_budget_is_over(&core->memory, bytes) ? NULL : calloc(1, bytes);
    if (index == NULL)
        return;

    rest = buf_slice(&chunk->batches);
    while (wal_chunk_take_batch(&rest, &reader)) {
        struct op_place place = {reader.rest.data, 0};
        struct batch_op op = {0};
        while (batch_reader_next(&reader, &op) == VARVE_OK) {
            if (op.kind == ENTRY_DELETE_RANGE) {
                op.key.size = 0;
                index->range_count++;
            }
            index->ops[index->count++] = (struct indexed_op){op.key, place};
            place = (struct op_place){reader.rest.data, reader.at};
        }
    }
    qsort(index->ops, index->count, sizeof *index->ops, compare_keys);

    memory_budget_charge(&core->memory, MEMORY_READS, (int64_t)bytes);
    chunk->index_bytes = bytes;
    atomic_store(&chunk->index, index);
}

/* Returns the position of the first put or delete at or after `key`. */
static size_t index_seek(const struct chunk_index *index, struct varve_slice key)
{
    size_t low = index->range_count, high = index->count;
    while (low < high) {
        const size_t middle = low + (high - low) / 2;
        if (varve_slice_compare(index->ops[middle].key, key) < 0)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

struct chunk_selection chunk_select(struct core *core, struct wal_chunk *chunk,
                                    struct varve_slice start, struct varve_slice end)
{
    struct chunk_selection selection = {0};
    if (chunk->batches.size < INDEXED_BYTES_MIN || (start.size == 0 && end.size == 0))
        return selection;
    const uint64_t earlier_readers = atomic_fetch_add(&chunk->readers, 1);
    if (earlier_readers == READERS_BEFORE_INDEX)
        index_build(core, chunk);
    const struct chunk_index *index = atomic_load(&chunk->index);
    if (index == NULL)
        return selection;

    const size_t from = index_seek(index, start);
    const size_t to = end.size > 0 ? max_u64(from, index_seek(index, end)) : index->count;
    const size_t count = index->range_count + to - from;
    if (count <= index->count / SELECTED_FRACTION)
        selection.ops = malloc(max_u64(count, 1) * sizeof *selection.ops);
    if (selection.ops == NULL)
        return selection;

    for (size_t i = 0; i < index->range_count; i++)
        selection.ops[selection.count++] = index->ops[i].place;
    for (size_t i = from; i < to; i++)
        selection.ops[selection.count++] = index->ops[i].place;
    qsort(selection.ops, selection.count, sizeof *selection.ops, compare_places);
    return selection;
}

void chunk_selection_deinit(struct chunk_selection *selection)
{
    free(selection->ops);
    *selection = (struct chunk_selection){0};
}

void chunk_selection_skip(struct chunk_selection *selection, struct batch_reader *reader)
{
    if (selection->ops == NULL)
        return;
    while (selection->next < selection->count &&
           selection->ops[selection->next].bytes < reader->rest.data)
        selection->next++;

    struct op_place next = {reader->rest.data + reader->rest.size, reader->count};
    if (selection->next < selection->count && selection->ops[selection->next].bytes < next.bytes)
        next = selection->ops[selection->next];
    reader->rest = slice_skip(reader->rest, (size_t)(next.bytes - reader->rest.data));
    reader->at = next.number;
}
