/*
 * Decodes a batch in place: keys and values are slices of it. base/coding.h checks every length
 * against the remaining bytes before it is used.
 */
#include "format/batch_codec.h"

#include <varve/options.h>

#include "base/slice.h"
#include "format/range_tombstone.h"

#define OP_BYTES_MIN 3u /* a delete of a key of one byte, or of all keys */

/* The size of the operation's value as it is stored. */
static size_t stored_size(const struct batch_op *op)
{
    if (op->kind != ENTRY_PUT)
        return op->value.size;
    return put_header_size(&op->attributes) + op->value.size;
}

size_t batch_op_encoded_size(const struct batch_op *op)
{
    size_t size = 1 + varint64_size(op->key.size) + op->key.size;
    if (op->kind != ENTRY_DELETE)
        size += varint64_size(stored_size(op)) + stored_size(op);
    return size;
}

enum varve_status batch_op_encode(struct buf *buf, const struct batch_op *op)
{
    const size_t size = batch_op_encoded_size(op);
    RETURN_UNLESS_OK(buf_reserve(buf, size));

    uint8_t *at = buf->data + buf->size;
    buf->size += size;
    *at++ = (uint8_t)op->kind;
    at = slice_copy(varint64_encode(at, op->key.size), op->key);
    if (op->kind == ENTRY_DELETE)
        return VARVE_OK;

    at = varint64_encode(at, stored_size(op));
    if (op->kind == ENTRY_PUT)
        at = put_header_encode(at, &op->attributes);
    slice_copy(at, op->value);
    return VARVE_OK;
}

enum varve_status batch_reader_init(struct batch_reader *reader, struct varve_slice batch)
{
    uint32_t count = 0;
    if (!slice_take_fixed32(&batch, &count) || count == 0 || count > batch.size / OP_BYTES_MIN)
        return status_raise(VARVE_CORRUPT);
    *reader = (struct batch_reader){.rest = batch, .count = count};
    return VARVE_OK;
}

static bool op_is_valid(const struct batch_op *op)
{
    if (op->kind == ENTRY_DELETE_RANGE)
        return range_is_valid(op->key, op->value);
    return op->key.size > 0 && op->key.size <= VARVE_KEY_BYTES_MAX;
}

/* Decodes the next operation of the batch and advances the reader's input past it. VARVE_CORRUPT,
 * or VARVE_UNSUPPORTED for what a newer version has written. */
static enum varve_status op_take(struct batch_reader *reader, struct batch_op *op)
{
    struct varve_slice *in = &reader->rest;
    uint8_t kind = 0;
    if (!slice_take_byte(in, &kind))
        return status_raise(VARVE_CORRUPT);
    if (kind > ENTRY_DELETE_RANGE)
        return status_raise(VARVE_UNSUPPORTED);

    *op = (struct batch_op){.kind = (enum entry_kind)kind};
    if (!slice_take_prefixed(in, &op->key) ||
        (op->kind != ENTRY_DELETE && !slice_take_prefixed(in, &op->value)) || !op_is_valid(op))
        return status_raise(VARVE_CORRUPT);

    /* The stored value of a put begins with its attributes; split them off. */
    if (op->kind == ENTRY_PUT) {
        struct put put;
        RETURN_UNLESS_OK(put_decode(op->value, &put));
        if (put_has_value_block(&put))
            return status_raise(VARVE_CORRUPT); /* only a table has such blocks */
        op->value = put.value;
        op->attributes = put.attributes;
        if (op->attributes.modified_at_ms == 0) /* the writer gave no time of change */
            op->attributes.modified_at_ms = reader->commit_wall_ms;
    }
    return VARVE_OK;
}

enum varve_status batch_reader_next(struct batch_reader *reader, struct batch_op *ret_op)
{
    if (reader->at == reader->count) {
        if (reader->rest.size != 0)
            return status_raise(VARVE_CORRUPT);
        return VARVE_END;
    }
    RETURN_UNLESS_OK(op_take(reader, ret_op));
    reader->at++;
    return VARVE_OK;
}

enum varve_status batch_ranges_encode(struct varve_slice batch, uint64_t sequence, struct buf *out)
{
    struct batch_reader reader = {0};
    RETURN_UNLESS_OK(batch_reader_init(&reader, batch));
    for (;;) {
        struct batch_op op = {0};
        const enum varve_status status = batch_reader_next(&reader, &op);
        if (status != VARVE_OK)
            return status == VARVE_END ? VARVE_OK : status;
        if (op.kind == ENTRY_DELETE_RANGE) {
            const struct range_tombstone tombstone = {op.key, op.value, sequence};
            RETURN_UNLESS_OK(range_tombstone_encode(&tombstone, out));
        }
    }
}
