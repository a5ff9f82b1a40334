/* Integers: round trips, rejected truncations and overflows, and no read beyond the input. */
#include <stdlib.h>
#include <string.h>

#include "base/coding.h"
#include "must.h"
#include "suite.h"

/* A copy in memory of exact size, so that the sanitizer detects reads beyond it. */
static uint8_t *exact_copy(const uint8_t *bytes, size_t size)
{
    uint8_t *copy = malloc(size > 0 ? size : 1);
    must(copy != NULL);
    memcpy(copy, bytes, size);
    return copy;
}

TEST(fixed_width_integers_are_little_endian)
{
    uint8_t bytes64[8], bytes32[4];

    fixed64_encode(bytes64, 0x0102030405060708ull);
    fixed32_encode(bytes32, 0xa1b2c3d4u);

    ck_assert_mem_eq(bytes64, "\x08\x07\x06\x05\x04\x03\x02\x01", sizeof bytes64);
    ck_assert_mem_eq(bytes32, "\xd4\xc3\xb2\xa1", sizeof bytes32);
    ck_assert_uint_eq(fixed64_decode(bytes64), 0x0102030405060708ull);
    ck_assert_uint_eq(fixed32_decode(bytes32), 0xa1b2c3d4u);
}

/* The size of a varint changes at powers of two, so each is tried with both of its neighbours. */
TEST(varint64_round_trips_and_every_truncation_is_rejected)
{
    for (unsigned bit = 0; bit < 64; bit++) {
        const uint64_t power = (uint64_t)1 << bit;
        for (uint64_t value = power - 1; value <= power + 1; value++) {
            uint8_t bytes[VARINT64_BYTES_MAX];
            const size_t size = (size_t)(varint64_encode(bytes, value) - bytes);
            ck_assert_uint_eq(size, varint64_size(value));

            uint64_t decoded = 0;
            for (size_t available = 0; available <= size; available++) {
                uint8_t *copy = exact_copy(bytes, available);
                const uint8_t *end = varint64_decode(copy, copy + available, &decoded);
                ck_assert_ptr_eq(end, available < size ? NULL : copy + size);
                free(copy);
            }

            ck_assert_uint_eq(decoded, value);
        }
    }
}

/* The size of a varint changes at powers of two, so each is tried with both of its neighbours. One
 * encoder serves both widths. */
TEST(varint32_round_trips_and_every_truncation_is_rejected)
{
    for (unsigned bit = 0; bit < 32; bit++) {
        const uint32_t power = (uint32_t)1 << bit;
        for (uint32_t value = power - 1; value <= power + 1; value++) {
            uint8_t bytes[VARINT32_BYTES_MAX];
            const size_t size = (size_t)(varint64_encode(bytes, value) - bytes);
            ck_assert_uint_eq(size, varint64_size(value));

            uint32_t decoded = 0;
            for (size_t available = 0; available <= size; available++) {
                uint8_t *copy = exact_copy(bytes, available);
                const uint8_t *end = varint32_decode(copy, copy + available, &decoded);
                ck_assert_ptr_eq(end, available < size ? NULL : copy + size);
                free(copy);
            }

            ck_assert_uint_eq(decoded, value);
        }
    }
}

/* Each byte carries 7 bits, so the tenth byte has only bit 63 left, and no eleventh may follow. */
TEST(varint64_with_more_than_64_bits_is_rejected)
{
    const uint8_t largest[] = {0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01};
    const uint8_t too_large[] = {0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x02};
    const uint8_t too_long[] = {0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x00};
    uint64_t value = 0;

    const uint8_t *end = largest + sizeof largest;
    ck_assert_ptr_eq(varint64_decode(largest, end, &value), end);
    ck_assert_uint_eq(value, UINT64_MAX);

    ck_assert_ptr_null(varint64_decode(too_large, too_large + sizeof too_large, &value));
    ck_assert_ptr_null(varint64_decode(too_long, too_long + sizeof too_long, &value));
}

/* Each byte carries 7 bits, so the fifth byte has only 4 bits left, and no sixth may follow. */
TEST(varint32_with_more_than_32_bits_is_rejected)
{
    const uint8_t largest[] = {0xff, 0xff, 0xff, 0xff, 0x0f};
    const uint8_t too_large[] = {0xff, 0xff, 0xff, 0xff, 0x1f};
    const uint8_t too_long[] = {0x80, 0x80, 0x80, 0x80, 0x80, 0x00};
    uint32_t value = 0;

    const uint8_t *end = largest + sizeof largest;
    ck_assert_ptr_eq(varint32_decode(largest, end, &value), end);
    ck_assert_uint_eq(value, UINT32_MAX);

    ck_assert_ptr_null(varint32_decode(too_large, too_large + sizeof too_large, &value));
    ck_assert_ptr_null(varint32_decode(too_long, too_long + sizeof too_long, &value));
    ck_assert_uint_eq(value, UINT32_MAX); /* unchanged after a failure */
}

TEST(varint_padded_with_zero_bits_is_accepted)
{
    const uint8_t more_follows = 0x80;
    const uint8_t bytes[] = {more_follows | 5, more_follows | 0, 0};
    uint64_t value = 0;

    const uint8_t *end = varint64_decode(bytes, bytes + sizeof bytes, &value);

    ck_assert_ptr_eq(end, bytes + sizeof bytes);
    ck_assert_uint_eq(value, 5);
}

TEST(fields_are_taken_from_a_slice_as_they_were_appended)
{
    struct buf buf = {0};
    must_ok(buf_append_fixed32(&buf, 32));
    must_ok(buf_append_fixed64(&buf, 64));
    must_ok(buf_append_byte(&buf, 8));
    must_ok(buf_append_varint(&buf, 300));                        /* 2 bytes */
    must_ok(buf_append_prefixed(&buf, varve_slice_str("hello"))); /* 1 of length, and 5 */
    must_ok(buf_append_prefixed(&buf, varve_slice_of(NULL, 0)));  /* 1 of length */
    must_ok(buf_append(&buf, "xyz", 3));
    ck_assert_uint_eq(buf.size, 4 + 8 + 1 + 2 + (1 + 5) + 1 + 3);

    struct varve_slice in = buf_slice(&buf), bytes = {0};
    uint32_t v32 = 0;
    uint64_t v64 = 0;
    uint8_t v8 = 0;
    ck_assert(slice_take_fixed32(&in, &v32) && v32 == 32);
    ck_assert(slice_take_fixed64(&in, &v64) && v64 == 64);
    ck_assert(slice_take_byte(&in, &v8) && v8 == 8);
    ck_assert(slice_take_varint(&in, &v64) && v64 == 300);
    ck_assert(slice_take_prefixed(&in, &bytes));
    ck_slice_eq(bytes, varve_slice_str("hello"));
    ck_assert(slice_take_prefixed(&in, &bytes) && bytes.size == 0);
    ck_assert(slice_take_bytes(&in, 3, &bytes) && bytes.size == 3);

    ck_assert_uint_eq(in.size, 0);
    ck_assert(slice_take_bytes(&in, 0, &bytes) && bytes.size == 0);
    buf_deinit(&buf);
}

TEST(taking_more_than_a_slice_has_fails_and_consumes_nothing)
{
    const uint8_t unfinished_varint[] = {0x80, 0x80, 0x80}; /* shorter than a fixed32, too */
    uint8_t *memory = exact_copy(unfinished_varint, sizeof unfinished_varint);
    struct varve_slice in = varve_slice_of(memory, sizeof unfinished_varint), bytes = {0};
    uint32_t v32 = 0;
    uint64_t v64 = 0;

    ck_assert(!slice_take_fixed32(&in, &v32));
    ck_assert(!slice_take_fixed64(&in, &v64));
    ck_assert(!slice_take_varint(&in, &v64));
    ck_assert(!slice_take_prefixed(&in, &bytes));
    ck_assert(!slice_take_bytes(&in, in.size + 1, &bytes));
    ck_assert(!slice_take_bytes(&in, SIZE_MAX, &bytes));

    ck_assert_ptr_eq(in.data, memory);
    ck_assert_uint_eq(in.size, sizeof unfinished_varint);
    free(memory);
}

TEST(length_prefix_may_claim_only_the_bytes_that_follow_it)
{
    const uint8_t field[] = {0 /* the length prefix */, 'a', 'b'};
    uint8_t *memory = exact_copy(field, sizeof field);
    struct varve_slice in = varve_slice_of(memory, sizeof field), bytes = {0};

    memory[0] = strlen("ab") + 1;
    ck_assert(!slice_take_prefixed(&in, &bytes));
    ck_assert_ptr_eq(in.data, memory);
    ck_assert_uint_eq(in.size, sizeof field);

    memory[0] = strlen("ab");
    ck_assert(slice_take_prefixed(&in, &bytes) && bytes.size == strlen("ab") && in.size == 0);
    free(memory);
}

TEST(nothing_can_be_taken_from_an_empty_slice)
{
    struct varve_slice empty = {0}, bytes = {0};
    uint64_t v64 = 0;
    uint8_t v8 = 0;

    ck_assert(!slice_take_byte(&empty, &v8));
    ck_assert(!slice_take_varint(&empty, &v64));
    ck_assert(!slice_take_prefixed(&empty, &bytes));
}
