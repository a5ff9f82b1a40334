/*
 * format/batch_codec.h: the encoding of a batch, the unit that is logged, replayed and
 * replicated.
 *
 *   batch: number of operations (fixed32, >= 1), then the operations
 *   operation: kind (1 byte, enum entry_kind), key (varint length, bytes),
 *              value (varint length, bytes; absent for ENTRY_DELETE)
 *   ENTRY_PUT has the stored form of put_encoding.h as its value.
 *   ENTRY_DELETE_RANGE has its start as the key and its end as the value; both may be empty.
 *
 * A batch contains neither a sequence nor the time of its commit; its frame in the WAL has both.
 */
#ifndef FORMAT_BATCH_CODEC_H
#define FORMAT_BATCH_CODEC_H

#include "base/buf.h"
#include "format/entry.h"

#define BATCH_HEADER_BYTES 4u

struct batch_op {
    enum entry_kind kind;
    struct varve_slice key;
    struct varve_slice value;
    struct varve_attributes attributes; /* of a put */
};

/* Appends one operation: its kind, its key and, unless it is a delete, its value. The value of a
 * put is preceded by its attributes. VARVE_NO_MEMORY leaves the buf unchanged. */
MUST_CHECK enum varve_status batch_op_encode(struct buf *buf, const struct batch_op *op);
size_t batch_op_encoded_size(const struct batch_op *op);

/* Builds, in `bytes`, what precedes the operation's value in its entry: the header of a put, and
 * nothing for a tombstone. */
static inline struct varve_slice batch_op_header(uint8_t bytes[PUT_HEADER_BYTES_MAX],
                                                 const struct batch_op *op)
{
    if (op->kind != ENTRY_PUT)
        return varve_slice_of(bytes, 0);
    return varve_slice_of(bytes, (size_t)(put_header_encode(bytes, &op->attributes) - bytes));
}

/* Bounds the size of the keys and stored values of a committed batch: each put may have gained a
 * time of change. */
static inline size_t batch_entry_bytes(size_t batch_bytes, size_t op_count)
{
    return batch_bytes + op_count * PUT_MODIFIED_BYTES;
}

/* Iterates over an encoded batch. */
struct batch_reader {
    struct varve_slice rest;
    uint32_t count;
    uint32_t at; /* operations read so far */
    /* The time of change of puts that have none of their own. It is 0 after batch_reader_init; for
     * a committed batch, set it to the wall-clock time of the commit. */
    uint64_t commit_wall_ms;
};
/* Starts to read `batch`, which must outlive the reader. VARVE_CORRUPT if the header is truncated,
 * or the count is 0 or too large for the batch's size. */
MUST_CHECK enum varve_status batch_reader_init(struct batch_reader *reader,
                                               struct varve_slice batch);
/* Decodes the next operation. VARVE_END after the last one; VARVE_UNSUPPORTED for an unknown kind;
 * VARVE_CORRUPT for trailing bytes, sizes out of bounds, key lengths of 0 or over
 * VARVE_KEY_BYTES_MAX, and ranges that fail range_is_valid; the errors of put_decode. After a
 * failure, `ret_op` is unspecified. */
MUST_CHECK enum varve_status batch_reader_next(struct batch_reader *reader,
                                               struct batch_op *ret_op);

/* Appends the range deletions of a batch to `out`, as encoded tombstones with `sequence`.
 * VARVE_NO_MEMORY, and the errors of batch_reader_next. */
MUST_CHECK enum varve_status batch_ranges_encode(struct varve_slice batch, uint64_t sequence,
                                                 struct buf *out);

#endif
