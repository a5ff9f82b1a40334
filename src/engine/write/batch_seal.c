/*
 * Seals a batch for its commit, without access to a store. Sealing removes duplicate keys. If a
 * batch has several operations, their keys go into an open-addressing hash table. When a key
 * repeats, its earlier operation is marked as dropped. The remaining operations are then moved to
 * close the gaps.
 */
#include <assert.h>

#include "base/hash.h"
#include "engine/core/store_clock.h"
#include "engine/write/batch.h"
#include "format/batch_codec.h"

/* An operation in the search for repeated keys. */
struct sealed_op {
    struct varve_slice key;
    uint32_t offset, end; /* in the batch's bytes */
    bool dropped;
};

/* Marks all but the last operation on each key as dropped. Returns the number marked. */
static size_t repeated_mark(struct sealed_op *ops, size_t count, uint32_t *table, size_t table_size)
{
    size_t dropped = 0;

    for (size_t i = 0; i < count; i++) {
        size_t slot = hash_slice(ops[i].key) & (table_size - 1);
        while (table[slot] != 0 && varve_slice_compare(ops[table[slot] - 1].key, ops[i].key) != 0)
            slot = (slot + 1) & (table_size - 1);
        if (table[slot] != 0) {
            ops[table[slot] - 1].dropped = true;
            dropped++;
        }
        table[slot] = (uint32_t)i + 1;
    }
    return dropped;
}

static void marked_remove(struct varve_batch *batch, const struct sealed_op *ops, size_t count)
{
    uint8_t *data = batch->bytes.data;
    size_t at = BATCH_HEADER_BYTES;

    for (size_t i = 0; i < count; i++) {
        if (ops[i].dropped)
            continue;
        memmove(data + at, data + ops[i].offset, ops[i].end - ops[i].offset);
        at += ops[i].end - ops[i].offset;
    }
    batch->bytes.size = at;
}

static enum varve_status repeated_remove(struct varve_batch *batch)
{
    size_t table_size = 16;
    while (table_size < batch->count * 2)
        table_size *= 2;
    size_t ops_bytes = batch->count * sizeof(struct sealed_op);
    buf_clear(&batch->scratch);
    enum varve_status status =
        buf_append_zeros(&batch->scratch, ops_bytes + table_size * sizeof(uint32_t));
    if (status != VARVE_OK)
        return status;
    struct sealed_op *ops = (struct sealed_op *)(void *)batch->scratch.data;
    uint32_t *table = (uint32_t *)(void *)(batch->scratch.data + ops_bytes);

    fixed32_encode(batch->bytes.data, (uint32_t)batch->count);
    struct batch_reader reader = {0};
    status = batch_reader_init(&reader, buf_slice(&batch->bytes));
    for (size_t i = 0; status == VARVE_OK && i < batch->count; i++) {
        struct batch_op op = {0};
        ops[i].offset = (uint32_t)(reader.rest.data - batch->bytes.data);
        status = batch_reader_next(&reader, &op);
        ops[i].key = op.key;
        ops[i].end = (uint32_t)(reader.rest.data - batch->bytes.data);
    }
    if (status != VARVE_OK)
        return status;
    size_t dropped = repeated_mark(ops, batch->count, table, table_size);
    if (dropped > 0) {
        marked_remove(batch, ops, batch->count);
        batch->count -= dropped;
    }
    batch->distinct = true;
    return VARVE_OK;
}

void batch_resolve_expiries(struct varve_batch *batch, int64_t lead_s)
{
    size_t begin = batch->given_offset != 0 ? batch->given_offset : BATCH_HEADER_BYTES;
    struct batch_reader reader = {
        .rest = varve_slice_of(batch->bytes.data + begin, batch->bytes.size - begin),
        .count = UINT32_MAX};
    struct batch_op op = {0};

    while (reader.rest.size > 0 && batch_reader_next(&reader, &op) == VARVE_OK) {
        if (op.kind != ENTRY_PUT_EXPIRING)
            continue;
        uint8_t *expiry = batch->bytes.data + (op.value.data - batch->bytes.data);
        fixed64_encode(expiry, expiry_to_store(fixed64_decode(expiry), lead_s));
    }
    batch->has_given_expiries = false;
    batch->given_offset = batch->bytes.size;
}

enum varve_status batch_seal(struct varve_batch *batch, struct batch_sealed *ret_sealed)
{
    assert(!batch->has_given_expiries);
    if (batch->count > 1 && !batch->distinct) {
        enum varve_status status = repeated_remove(batch);
        if (status != VARVE_OK)
            return status;
    }
    batch->given_offset = batch->bytes.size;
    fixed32_encode(batch->bytes.data, (uint32_t)batch->count);
    *ret_sealed = (struct batch_sealed){
        .bytes = buf_slice(&batch->bytes),
        .op_count = (uint32_t)batch->count,
        .puts = batch->puts,
        .entry_bytes = batch->bytes.size,
    };
    return VARVE_OK;
}
