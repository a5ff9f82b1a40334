/* Valid batches survive a round trip; invalid encodings are rejected. */
#include "format/batch_codec.h"

#include <stdlib.h>

#include "format/range_tombstone.h"
#include "support.h"

static const struct batch_op ops[] = {
    {.kind = ENTRY_PUT, .key = {(const uint8_t *)"a", 1}, .value = {NULL, 0}},
    {.kind = ENTRY_DELETE, .key = {(const uint8_t *)"bc", 2}},
    {ENTRY_PUT,
     {(const uint8_t *)"d", 1},
     {(const uint8_t *)"v", 1},
     {.expires_at_ms = UINT64_MAX}},
    {ENTRY_PUT, {(const uint8_t *)"e", 1}, {0}, {.modified_at_ms = VARVE_MODIFIED_AT_MS_MAX}},
    {ENTRY_PUT, {(const uint8_t *)"f", 1}, {0}, {.expires_at_ms = 1, .modified_at_ms = 2}},
};
#define OPS (sizeof ops / sizeof ops[0])

static void batch_make(struct buf *buf)
{
    ck_ok(buf_append_fixed32(buf, OPS));
    for (size_t i = 0; i < OPS; i++) {
        size_t before = buf->size;
        ck_ok(batch_op_encode(buf, &ops[i]));
        ck_assert_uint_eq(buf->size - before, batch_op_encoded_size(&ops[i]));
    }
}

/* Reads all operations and returns the last status, VARVE_END for a valid batch. */
static enum varve_status batch_walk(struct varve_slice batch, size_t *ret_ops)
{
    struct batch_reader reader = {0};
    struct batch_op op = {0};
    *ret_ops = 0;
    enum varve_status status = batch_reader_init(&reader, batch);
    while (status == VARVE_OK) {
        status = batch_reader_next(&reader, &op);
        *ret_ops += status == VARVE_OK;
    }
    return status;
}

TEST(round_trip)
{
    struct buf buf = {0};
    batch_make(&buf);
    struct batch_reader reader = {0};
    ck_ok(batch_reader_init(&reader, buf_slice(&buf)));
    for (size_t i = 0; i < OPS; i++) {
        struct batch_op op = {0};
        ck_ok(batch_reader_next(&reader, &op));
        ck_assert_int_eq(op.kind, ops[i].kind);
        ck_slice_eq(op.key, ops[i].key);
        ck_slice_eq(op.value, ops[i].value);
        ck_assert_mem_eq(&op.attributes, &ops[i].attributes, sizeof op.attributes);
    }
    struct batch_op op = {0};
    ck_status(batch_reader_next(&reader, &op), VARVE_END);
    buf_deinit(&buf);
}

TEST(truncated_and_extended_batches)
{
    struct buf buf = {0};
    size_t count = 0;
    batch_make(&buf);
    for (size_t size = 0; size < buf.size; size++)
        ck_status(batch_walk(varve_slice_of(buf.data, size), &count), VARVE_CORRUPT);
    ck_ok(buf_append_byte(&buf, 0));
    ck_status(batch_walk(buf_slice(&buf), &count), VARVE_CORRUPT);
    ck_assert_uint_eq(count, OPS);
    buf_deinit(&buf);
}

static enum varve_status walk_one(const struct batch_op *op)
{
    struct buf buf = {0};
    size_t count = 0;
    ck_ok(buf_append_fixed32(&buf, 1));
    ck_ok(batch_op_encode(&buf, op));
    enum varve_status status = batch_walk(buf_slice(&buf), &count);
    buf_deinit(&buf);
    return status;
}

TEST(limits)
{
    uint8_t *big = calloc(1, VARVE_VALUE_BYTES_MAX + 1);
    ck_assert_ptr_nonnull(big);
    struct batch_op op = {.kind = ENTRY_PUT, .key = varve_slice_of(big, VARVE_KEY_BYTES_MAX)};
    ck_status(walk_one(&op), VARVE_END);
    op.key.size++;
    ck_status(walk_one(&op), VARVE_CORRUPT);
    op.key.size = 0;
    ck_status(walk_one(&op), VARVE_CORRUPT);
    op.key.size = 1;
    op.value = varve_slice_of(big, VARVE_VALUE_BYTES_MAX);
    ck_status(walk_one(&op), VARVE_END);
    op.value.size++;
    ck_status(walk_one(&op), VARVE_CORRUPT);
    op.kind = (enum entry_kind)(ENTRY_DELETE_RANGE + 1);
    ck_status(walk_one(&op), VARVE_UNSUPPORTED);
    free(big);
}

TEST(only_puts_without_a_time_get_that_of_their_commit)
{
    struct buf buf = {0};
    struct batch_reader reader = {0};
    struct batch_op op = {0};
    const uint64_t expected[OPS] = {77, 0, 77, VARVE_MODIFIED_AT_MS_MAX, 2};
    batch_make(&buf);
    ck_ok(batch_reader_init(&reader, buf_slice(&buf)));
    reader.commit_wall_ms = 77;
    for (size_t i = 0; i < OPS; i++) {
        ck_ok(batch_reader_next(&reader, &op));
        ck_assert_uint_eq(op.attributes.modified_at_ms, expected[i]);
    }
    buf_deinit(&buf);
}

TEST(stored_puts)
{
    static const struct {
        const char *bytes;
        size_t size;
        enum varve_status status;
    } cases[] = {
        {"", 0, VARVE_CORRUPT},
        {"\0", 1, VARVE_OK},
        {"\1expirie", 8, VARVE_CORRUPT},
        {"\1expiries", 9, VARVE_OK},
        {"\1\0\0\0\0\0\0\0\0", 9, VARVE_CORRUPT},
        {"\2chang", 6, VARVE_CORRUPT},
        {"\2change", 7, VARVE_OK},
        {"\2\0\0\0\0\0\0", 7, VARVE_CORRUPT},
        {"\3expirieschang", 14, VARVE_CORRUPT},
        {"\3expirieschange", 15, VARVE_OK},
        {"\4\5\55\5", 4, VARVE_OK}, /* a value of 5 bytes in a block at offset 45 */
        {"\6change\5\55\4", 10, VARVE_OK},
        {"\4\5\55", 3, VARVE_CORRUPT},
        {"\4\5\55\5\0", 5, VARVE_CORRUPT},
        {"\4\5\55\6", 4, VARVE_CORRUPT}, /* the block is larger than the value */
        {"\4\0\55\0", 4, VARVE_CORRUPT},
        {"\4\201\200\200\40\55\5", 7, VARVE_CORRUPT}, /* 64 MiB and one byte */
        {"\10value", 6, VARVE_UNSUPPORTED},
        {"\202change", 7, VARVE_UNSUPPORTED},
    };
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct put put;
        ck_status(put_decode(varve_slice_of(cases[i].bytes, cases[i].size), &put), cases[i].status);
    }
}

TEST(a_batch_cannot_refer_to_a_value_block)
{
    static const uint8_t batch[] = {1, 0, 0, 0, ENTRY_PUT, 1, 'k', 4, PUT_VALUE_BLOCK, 5, 45, 5};
    struct batch_reader reader;
    struct batch_op op;
    ck_ok(batch_reader_init(&reader, varve_slice_of(batch, sizeof batch)));
    ck_status(batch_reader_next(&reader, &op), VARVE_CORRUPT);
}

TEST(range_deletions)
{
    static const uint8_t zeros[VARVE_KEY_BYTES_MAX + 1];
    static const struct {
        size_t start, end;
        enum varve_status status;
    } cases[] = {{0, 0, VARVE_END},
                 {0, 1, VARVE_END},
                 {1, 0, VARVE_END},
                 {1, VARVE_KEY_BYTES_MAX, VARVE_END},
                 {1, 1, VARVE_CORRUPT},
                 {2, 1, VARVE_CORRUPT},
                 {1, sizeof zeros, VARVE_CORRUPT},
                 {sizeof zeros, 0, VARVE_CORRUPT}};
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        const struct batch_op op = {
            ENTRY_DELETE_RANGE, {zeros, cases[i].start}, {zeros, cases[i].end}};
        ck_status(walk_one(&op), cases[i].status);
    }
    static const uint8_t batch[] = {2, 0, 0, 0, 0, 1, 'k', 2, 1, 'a', 0},
                         tombstone[] = {1, 'a', 0, 7};
    struct buf ranges = {0};
    ck_ok(batch_ranges_encode(varve_slice_of(batch, sizeof batch), 7, &ranges));
    ck_slice_eq(buf_slice(&ranges), varve_slice_of(tombstone, sizeof tombstone));
    buf_deinit(&ranges);
}

TEST(counts)
{
    struct buf buf = {0};
    size_t count = 0;
    batch_make(&buf);
    const uint32_t wrong[] = {0, OPS - 1, OPS + 1, UINT32_MAX};
    for (size_t i = 0; i < sizeof wrong / sizeof wrong[0]; i++) {
        fixed32_encode(buf.data, wrong[i]);
        ck_status(batch_walk(buf_slice(&buf), &count), VARVE_CORRUPT);
    }
    buf_deinit(&buf);
}

TEST(huge_lengths)
{
    /* a key length near 2^64 must not overflow */
    static const uint8_t batch[] = {1,    0,    0,    0,    ENTRY_PUT, 0xff, 0xff, 0xff,
                                    0xff, 0xff, 0xff, 0xff, 0xff,      0xff, 0x01, 'k'};
    size_t count = 0;
    ck_status(batch_walk(varve_slice_of(batch, sizeof batch), &count), VARVE_CORRUPT);
}
