/* Valid batches survive a round trip; invalid encodings are rejected. */
#include "format/batch_codec.h"

#include <stdlib.h>

#include "format/range_tombstone.h"
#include "support.h"

static const struct batch_op sample_ops[] = {
    {ENTRY_PUT, BYTES("a"), .value = {NULL, 0}},
    {ENTRY_DELETE, BYTES("bc")},
    {ENTRY_PUT, BYTES("d"), BYTES("v"), .attributes = {.expires_at_ms = UINT64_MAX}},
    {ENTRY_PUT, BYTES("e"), .attributes = {.modified_at_ms = VARVE_MODIFIED_AT_MS_MAX}},
    {ENTRY_PUT, BYTES("f"), .attributes = {.expires_at_ms = 1, .modified_at_ms = 2}},
};
#define SAMPLE_OPS COUNT_OF(sample_ops)

/* Appends a batch of these operations, and checks that their sizes are predicted correctly. */
static void encode_batch(struct buf *batch, const struct batch_op *ops, uint32_t count)
{
    ck_ok(buf_append_fixed32(batch, count));
    for (size_t i = 0; i < count; i++) {
        const size_t before = batch->size;
        ck_ok(batch_op_encode(batch, &ops[i]));
        ck_assert_uint_eq(batch->size - before, batch_op_encoded_size(&ops[i]));
    }
}

/* Reads all operations. Returns VARVE_OK if that leads to the regular end, or else the error.
 * `ret_ops` is the number that could be read, and may be NULL. */
static enum varve_status decode_batch(struct varve_slice batch, size_t *ret_ops)
{
    struct batch_reader reader = {0};
    struct batch_op op = {0};
    size_t ops = 0;
    enum varve_status status = batch_reader_init(&reader, batch);
    while (status == VARVE_OK && (status = batch_reader_next(&reader, &op)) == VARVE_OK)
        ops++;
    if (ret_ops != NULL)
        *ret_ops = ops;
    return status == VARVE_END ? VARVE_OK : status;
}

/* Encodes a batch of one operation, which checks no limits, and returns the status of decoding. */
static enum varve_status encode_and_decode(struct batch_op op)
{
    struct buf batch = {0};
    encode_batch(&batch, &op, 1);
    const enum varve_status status = decode_batch(buf_slice(&batch), NULL);
    buf_deinit(&batch);
    return status;
}

TEST(operations_are_decoded_as_they_were_encoded)
{
    struct buf batch = {0};
    struct batch_reader reader = {0};
    encode_batch(&batch, sample_ops, SAMPLE_OPS);

    ck_ok(batch_reader_init(&reader, buf_slice(&batch)));

    for (size_t i = 0; i < SAMPLE_OPS; i++) {
        struct batch_op op = {0};
        ck_ok(batch_reader_next(&reader, &op));
        ck_assert_int_eq(op.kind, sample_ops[i].kind);
        ck_slice_eq(op.key, sample_ops[i].key);
        ck_slice_eq(op.value, sample_ops[i].value);
        ck_assert_mem_eq(&op.attributes, &sample_ops[i].attributes, sizeof op.attributes);
    }
    ck_status(batch_reader_next(&reader, &(struct batch_op){0}), VARVE_END);
    buf_deinit(&batch);
}

TEST(batch_that_is_truncated_anywhere_is_corrupt)
{
    struct buf batch = {0};
    encode_batch(&batch, sample_ops, SAMPLE_OPS);

    for (size_t size = 0; size < batch.size; size++)
        ck_status(decode_batch(varve_slice_of(batch.data, size), NULL), VARVE_CORRUPT);
    buf_deinit(&batch);
}

TEST(byte_after_the_last_operation_is_corruption)
{
    struct buf batch = {0};
    size_t ops_read = 0;
    encode_batch(&batch, sample_ops, SAMPLE_OPS);

    ck_ok(buf_append_byte(&batch, 0));

    ck_status(decode_batch(buf_slice(&batch), &ops_read), VARVE_CORRUPT);
    ck_assert_uint_eq(ops_read, SAMPLE_OPS);
    buf_deinit(&batch);
}

TEST(wrong_number_of_operations_in_the_header_is_corruption)
{
    const uint32_t wrong_counts[] = {0, SAMPLE_OPS - 1, SAMPLE_OPS + 1, UINT32_MAX};
    struct buf batch = {0};
    encode_batch(&batch, sample_ops, SAMPLE_OPS);

    for (size_t i = 0; i < COUNT_OF(wrong_counts); i++) {
        fixed32_encode(batch.data, wrong_counts[i]);

        ck_status(decode_batch(buf_slice(&batch), NULL), VARVE_CORRUPT);
    }
    buf_deinit(&batch);
}

static const struct sized_op {
    const char *name;
    enum entry_kind kind;
    size_t key_bytes, value_bytes;
    enum varve_status status;
} sized_ops[] = {
    {"longest key", ENTRY_PUT, VARVE_KEY_BYTES_MAX, 0, VARVE_OK},
    {"key too long", ENTRY_PUT, VARVE_KEY_BYTES_MAX + 1, 0, VARVE_CORRUPT},
    {"empty key", ENTRY_PUT, 0, 0, VARVE_CORRUPT},
    {"largest value", ENTRY_PUT, 1, VARVE_VALUE_BYTES_MAX, VARVE_OK},
    {"value too large", ENTRY_PUT, 1, VARVE_VALUE_BYTES_MAX + 1, VARVE_CORRUPT},
    {"unknown kind, whose limits are unknown too", (enum entry_kind)(ENTRY_DELETE_RANGE + 1), 1,
     VARVE_VALUE_BYTES_MAX + 1, VARVE_UNSUPPORTED},
};

TEST_EACH(decoder_enforces_the_limits_of_keys_and_values, sized, sized_ops)
{
    uint8_t *zeros = must_calloc(1, VARVE_VALUE_BYTES_MAX + 1);
    const struct batch_op op = {.kind = sized->kind,
                                .key = varve_slice_of(zeros, sized->key_bytes),
                                .value = varve_slice_of(zeros, sized->value_bytes)};

    ck_status(encode_and_decode(op), sized->status);
    free(zeros);
}

TEST(key_length_near_2_to_the_64_does_not_overflow)
{
    struct buf batch = {0};
    ck_ok(buf_append_fixed32(&batch, 1)); /* the number of operations */
    ck_ok(buf_append_byte(&batch, ENTRY_PUT));
    ck_ok(buf_append_varint(&batch, UINT64_MAX)); /* the length of the key */
    ck_ok(buf_append_byte(&batch, 'k'));

    ck_status(decode_batch(buf_slice(&batch), NULL), VARVE_CORRUPT);
    buf_deinit(&batch);
}

TEST(only_puts_without_a_modification_time_get_that_of_their_commit)
{
    const uint64_t commit_ms = 77;
    struct buf batch = {0};
    struct batch_reader reader = {0};
    encode_batch(&batch, sample_ops, SAMPLE_OPS);
    ck_ok(batch_reader_init(&reader, buf_slice(&batch)));

    reader.commit_wall_ms = commit_ms;

    for (size_t i = 0; i < SAMPLE_OPS; i++) {
        const uint64_t own_ms = sample_ops[i].attributes.modified_at_ms;
        const bool is_put_without_time = sample_ops[i].kind == ENTRY_PUT && own_ms == 0;
        struct batch_op op = {0};
        ck_ok(batch_reader_next(&reader, &op));
        ck_assert_uint_eq(op.attributes.modified_at_ms, is_put_without_time ? commit_ms : own_ms);
    }
    buf_deinit(&batch);
}

/* The first byte has the flags of enum put_flag. An expiry has 8 bytes ("expiries"), and a time of
 * change 6 ("change"). A reference has the value's size, and its block's offset and size. */
static const struct stored_put {
    const char *name;
    struct varve_slice bytes;
    enum varve_status status;
} stored_puts[] = {
    {"no flags byte", BYTES(""), VARVE_CORRUPT},
    {"no attributes", BYTES("\0"), VARVE_OK},
    {"truncated expiry", BYTES("\1expirie"), VARVE_CORRUPT},
    {"expiry", BYTES("\1expiries"), VARVE_OK},
    {"expiry of 0", BYTES("\1\0\0\0\0\0\0\0\0"), VARVE_CORRUPT},
    {"truncated time of change", BYTES("\2chang"), VARVE_CORRUPT},
    {"time of change", BYTES("\2change"), VARVE_OK},
    {"time of change of 0", BYTES("\2\0\0\0\0\0\0"), VARVE_CORRUPT},
    {"both, truncated", BYTES("\3expirieschang"), VARVE_CORRUPT},
    {"both", BYTES("\3expirieschange"), VARVE_OK},
    {"reference to 5 bytes at offset 45", BYTES("\4\5\55\5"), VARVE_OK},
    {"time of change, and a compressed block", BYTES("\6change\5\55\4"), VARVE_OK},
    {"truncated reference", BYTES("\4\5\55"), VARVE_CORRUPT},
    {"a byte after the reference", BYTES("\4\5\55\5\0"), VARVE_CORRUPT},
    {"block larger than its value", BYTES("\4\5\55\6"), VARVE_CORRUPT},
    {"reference to an empty value", BYTES("\4\0\55\0"), VARVE_CORRUPT},
    {"reference to 64 MiB and one byte", BYTES("\4\201\200\200\40\55\5"), VARVE_CORRUPT},
    {"unknown flag", BYTES("\10value"), VARVE_UNSUPPORTED},
    {"unknown flag beside a known one", BYTES("\202change"), VARVE_UNSUPPORTED},
};

TEST_EACH(stored_put_must_have_exactly_the_attributes_that_its_flags_announce, stored, stored_puts)
{
    struct put put;

    ck_status(put_decode(stored->bytes, &put), stored->status);
}

/* Value blocks exist only in tables. */
TEST(batch_cannot_refer_to_a_value_block)
{
    const uint8_t put[] = {PUT_VALUE_BLOCK, /* value bytes */ 5, /* offset */ 45, /* stored */ 5};
    struct buf batch = {0};
    ck_ok(buf_append_fixed32(&batch, 1)); /* the number of operations */
    ck_ok(buf_append_byte(&batch, ENTRY_PUT));
    ck_ok(buf_append_prefixed(&batch, varve_slice_str("k")));
    ck_ok(buf_append_prefixed(&batch, varve_slice_of(put, sizeof put)));
    struct batch_reader reader;
    struct batch_op op;

    ck_ok(batch_reader_init(&reader, buf_slice(&batch)));

    ck_status(batch_reader_next(&reader, &op), VARVE_CORRUPT);
    buf_deinit(&batch);
}

static const struct range {
    const char *name;
    size_t start_bytes, end_bytes;
    enum varve_status status;
} ranges[] = {
    {"both bounds open", 0, 0, VARVE_OK},
    {"open start", 0, 1, VARVE_OK},
    {"open end", 1, 0, VARVE_OK},
    {"longest end", 1, VARVE_KEY_BYTES_MAX, VARVE_OK},
    {"start equals end", 1, 1, VARVE_CORRUPT},
    {"start after end", 2, 1, VARVE_CORRUPT},
    {"end too long", 1, VARVE_KEY_BYTES_MAX + 1, VARVE_CORRUPT},
    {"start too long", VARVE_KEY_BYTES_MAX + 1, 0, VARVE_CORRUPT},
};

/* The bounds consist of zeros, so the longer one sorts later. An empty bound is open. */
TEST_EACH(range_deletion_needs_ascending_bounds_that_are_no_longer_than_keys, range, ranges)
{
    static const uint8_t zeros[VARVE_KEY_BYTES_MAX + 1];
    const struct batch_op op = {.kind = ENTRY_DELETE_RANGE,
                                .key = {zeros, range->start_bytes},
                                .value = {zeros, range->end_bytes}};

    ck_status(encode_and_decode(op), range->status);
}

TEST(only_the_range_deletions_of_a_batch_become_range_tombstones)
{
    const uint8_t sequence = 7;
    const uint8_t batch[] = {
        2,
        0,
        0,
        0, /* the number of operations */
        ENTRY_DELETE,
        1,
        'k', /* each key and bound follows its length */
        ENTRY_DELETE_RANGE,
        1,
        'a',
        0, /* from "a" to an open end */
    };
    struct buf tombstones = {0};

    ck_ok(batch_ranges_encode(varve_slice_of(batch, sizeof batch), sequence, &tombstones));

    const uint8_t expected[] = {1, 'a', 0, sequence}; /* the same bounds, and the sequence */
    ck_slice_eq(buf_slice(&tombstones), varve_slice_of(expected, sizeof expected));
    buf_deinit(&tombstones);
}
