/* Buffers: growing keeps the content, and impossible sizes are rejected. */
#include <string.h>

#include "base/buf.h"
#include "must.h"
#include "suite.h"

TEST(content_survives_growth)
{
    struct buf buf = {0};
    size_t moves = 0, capacity = 0;
    for (unsigned i = 0; i < 100000; i++) {
        ck_assert_int_eq(buf_append_byte(&buf, (uint8_t)(i * 31)), VARVE_OK);
        if (buf.capacity != capacity) {
            ck_assert_uint_ge(buf.capacity, capacity + capacity / 2);
            capacity = buf.capacity;
            moves++;
        }
    }
    ck_assert_uint_eq(buf.size, 100000);
    ck_assert_uint_lt(moves, 25);
    for (unsigned i = 0; i < 100000; i++)
        ck_assert_uint_eq(buf.data[i], (uint8_t)(i * 31));
    buf_clear(&buf);
    ck_assert_uint_eq(buf.size, 0);
    ck_assert_uint_eq(buf.capacity, capacity);
    buf_deinit(&buf);
    ck_assert_ptr_null(buf.data);
    ck_assert_uint_eq(buf.capacity, 0);
    buf_deinit(&buf);
    buf_deinit(NULL);
}

TEST(impossible_sizes_are_rejected)
{
    struct buf buf = {0};
    ck_assert_int_eq(buf_reserve(&buf, SIZE_MAX), VARVE_NO_MEMORY);
    ck_assert_ptr_null(buf.data);
    must_ok(buf_append(&buf, "abc", 3));
    struct buf before = buf;
    ck_assert_int_eq(buf_reserve(&buf, SIZE_MAX), VARVE_NO_MEMORY);
    ck_assert_int_eq(buf_reserve(&buf, SIZE_MAX - 2), VARVE_NO_MEMORY);
    ck_assert_int_eq(buf_append_zeros(&buf, SIZE_MAX / 2), VARVE_NO_MEMORY);
    volatile size_t too_large = SIZE_MAX - 3; /* volatile, or gcc warns about the inlined memcpy */
    ck_assert_int_eq(buf_append(&buf, "", too_large), VARVE_NO_MEMORY);
    ck_assert_int_eq(buf_assign(&buf, varve_slice_of("", SIZE_MAX)), VARVE_NO_MEMORY);
    ck_assert_mem_eq(&buf, &before, sizeof buf);
    ck_assert_mem_eq(buf.data, "abc", 3);
    buf_deinit(&buf);
}

TEST(all_ways_to_append)
{
    struct buf buf = {0};
    must_ok(buf_append(&buf, NULL, 0));
    ck_assert_ptr_null(buf.data);
    must_ok(buf_append_slice(&buf, varve_slice_of("ab", 2)));
    must_ok(buf_append_byte(&buf, 'c'));
    must_ok(buf_append_zeros(&buf, 2));
    must_ok(buf_append_format(&buf, "%d-%s", 42, "x"));
    ck_assert_uint_eq(buf.size, 9);
    ck_assert_mem_eq(buf.data,
                     "abc\0\0"
                     "42-x",
                     10); /* including the terminating NUL */
    buf_deinit(&buf);
}

TEST(long_formats_fit)
{
    struct buf buf = {0};
    for (int width = 0; width < 300; width++) {
        buf_clear(&buf);
        must_ok(buf_append_format(&buf, "%*s", width, ""));
        ck_assert_uint_eq(buf.size, (size_t)width);
        ck_assert_uint_gt(buf.capacity, buf.size);
        ck_assert_int_eq(buf.data[width], 0);
    }
    buf_deinit(&buf);
}

TEST(assign_replaces)
{
    struct buf buf = {0};
    must_ok(buf_assign(&buf, varve_slice_of("longer text", 11)));
    must_ok(buf_assign(&buf, varve_slice_of("short", 5)));
    ck_assert_uint_eq(buf.size, 5);
    ck_assert_mem_eq(buf.data, "short", 5);
    must_ok(buf_assign(&buf, varve_slice_of(buf.data + 1, 3))); /* source and destination overlap */
    ck_assert_mem_eq(buf.data, "hor", 3);
    char large[1000];
    memset(large, 'l', sizeof large);
    must_ok(buf_assign(&buf, varve_slice_of(large, sizeof large)));
    ck_assert_uint_eq(buf.size, sizeof large);
    ck_assert_mem_eq(buf.data, large, sizeof large);
    must_ok(buf_assign(&buf, varve_slice_of(NULL, 0)));
    ck_assert_uint_eq(buf.size, 0);
    buf_deinit(&buf);
}

TEST(shrinking_frees_a_large_unused_part)
{
    struct buf buf = {0};
    ck_assert_int_eq(buf_reserve(&buf, 100000), VARVE_OK);
    ck_assert_int_eq(buf_append(&buf, "abc", 3), VARVE_OK);
    buf_shrink(&buf, buf.capacity);
    ck_assert_uint_ge(buf.capacity, 100000);

    buf_shrink(&buf, 1000);
    ck_assert_uint_le(buf.capacity, 1000);
    ck_assert_uint_eq(buf.size, 3);
    ck_assert_mem_eq(buf.data, "abc", 3);

    buf_clear(&buf);
    buf_shrink(&buf, 0);
    ck_assert_ptr_null(buf.data);
}
