/*
 * format/batch_codec.h: the encoding of a batch, the unit that is logged, replayed and (later)
 * replicated.
 *
 *   batch: number of operations (fixed32, >= 1), then the operations
 *   operation: kind (1 byte, enum entry_kind), key (varint length, bytes),
 *              value (varint length, bytes; absent for ENTRY_DELETE)
 *   ENTRY_DELETE_RANGE has its start as the key and its end as the value; both may be empty.
 *
 * A batch contains no sequence number; it gets one when it is committed.
 */
#ifndef FORMAT_BATCH_CODEC_H
#define FORMAT_BATCH_CODEC_H

#include "base/buf.h"
#include "format/entry.h"

#define BATCH_HEADER_BYTES 4u

struct batch_op {
    enum entry_kind kind;
    struct varve_slice key;
    struct varve_slice value; /* includes the 8-byte expiry of a put that has one */
};

/* Appends one operation. VARVE_NO_MEMORY leaves the buf unchanged. */
MUST_CHECK enum varve_status batch_op_encode(struct buf *buf, const struct batch_op *op);
/* Like batch_op_encode, but uses only the size of `op->value`. The caller writes the value to
 * *ret_value, which is valid until the buf changes. */
MUST_CHECK enum varve_status batch_op_begin(struct buf *buf, const struct batch_op *op,
                                            uint8_t **ret_value);
size_t batch_op_encoded_size(const struct batch_op *op);

/* Iterates over an encoded batch. */
struct batch_reader {
    struct varve_slice rest;
    uint32_t count;
    uint32_t at; /* operations read so far */
};
/* VARVE_CORRUPT if the header is truncated, or the count is 0 or too large for the batch's size.
 * `batch` must outlive the reader. */
MUST_CHECK enum varve_status batch_reader_init(struct batch_reader *reader,
                                               struct varve_slice batch);
/* VARVE_OK; VARVE_END after the last operation; VARVE_UNSUPPORTED for an unknown kind;
 * VARVE_CORRUPT for trailing bytes, sizes out of bounds, key lengths of 0 or over
 * VARVE_KEY_BYTES_MAX, values over VARVE_VALUE_BYTES_MAX + 8, expiring values under 8 bytes, and
 * ranges that fail range_is_valid. */
MUST_CHECK enum varve_status batch_reader_next(struct batch_reader *reader,
                                               struct batch_op *ret_op);

/* Appends the range deletions of a batch to `out`, as encoded tombstones with `sequence`.
 * VARVE_NO_MEMORY, and the errors of batch_reader_next. */
MUST_CHECK enum varve_status batch_ranges_encode(struct varve_slice batch, uint64_t sequence,
                                                 struct buf *out);

#endif
