/* Buffers: growing keeps the content, and impossible sizes are rejected. */
#include <string.h>

#include "base/buf.h"
#include "must.h"
#include "suite.h"

/* A byte that depends on its position, so that lost or shifted content shows. */
static uint8_t pattern_byte(unsigned position)
{
    return (uint8_t)(position * 31);
}

/* Growing by half each time keeps the total cost of the copies linear. */
TEST(buf_grows_by_at_least_half_and_keeps_its_content)
{
    const unsigned bytes = 100000;
    struct buf buf = {0};
    size_t growths = 0, capacity = 0;

    for (unsigned i = 0; i < bytes; i++) {
        ck_ok(buf_append_byte(&buf, pattern_byte(i)));
        if (buf.capacity != capacity) {
            ck_assert_uint_ge(buf.capacity, capacity + capacity / 2);
            capacity = buf.capacity;
            growths++;
        }
    }

    ck_assert_uint_lt(growths, 25); /* from the first 64 bytes, 19 growths by half are enough */
    ck_assert_uint_eq(buf.size, bytes);
    for (unsigned i = 0; i < bytes; i++)
        ck_assert_uint_eq(buf.data[i], pattern_byte(i));
    buf_deinit(&buf);
}

TEST(clear_empties_a_buf_but_keeps_its_capacity)
{
    struct buf buf = {0};
    must_ok(buf_append_zeros(&buf, 100000));
    const size_t capacity = buf.capacity;

    buf_clear(&buf);

    ck_assert_uint_eq(buf.size, 0);
    ck_assert_uint_eq(buf.capacity, capacity);
    buf_deinit(&buf);
}

TEST(deinit_leaves_an_empty_buf_and_may_be_repeated)
{
    struct buf buf = {0};
    must_ok(buf_append_zeros(&buf, 100000));

    buf_deinit(&buf);

    ck_assert_ptr_null(buf.data);
    ck_assert_uint_eq(buf.capacity, 0);
    buf_deinit(&buf); /* neither of these may crash */
    buf_deinit(NULL);
}

TEST(impossible_size_leaves_an_empty_buf_without_memory)
{
    struct buf buf = {0};

    ck_status(buf_reserve(&buf, SIZE_MAX), VARVE_NO_MEMORY);

    ck_assert_ptr_null(buf.data);
}

/* A sum of sizes that wraps around must not lead to a small allocation. */
TEST(impossible_sizes_are_rejected_and_leave_the_buf_unchanged)
{
    const size_t used = strlen("abc");
    struct buf buf = {0};
    must_ok(buf_append(&buf, "abc", used));
    const struct buf before = buf;
    const size_t wraps_to_zero = SIZE_MAX - used + 1;
    const size_t exceeds_ptrdiff_max = SIZE_MAX / 2;    /* together with the used bytes */
    volatile size_t reaches_size_max = SIZE_MAX - used; /* volatile, or gcc warns about memcpy */

    ck_status(buf_reserve(&buf, SIZE_MAX), VARVE_NO_MEMORY);
    ck_status(buf_reserve(&buf, wraps_to_zero), VARVE_NO_MEMORY);
    ck_status(buf_append_zeros(&buf, exceeds_ptrdiff_max), VARVE_NO_MEMORY);
    ck_status(buf_append(&buf, "", reaches_size_max), VARVE_NO_MEMORY);
    ck_status(buf_assign(&buf, varve_slice_of("", SIZE_MAX)), VARVE_NO_MEMORY);

    ck_assert_mem_eq(&buf, &before, sizeof buf);
    ck_assert_mem_eq(buf.data, "abc", used);
    buf_deinit(&buf);
}

TEST(appending_nothing_allocates_nothing)
{
    struct buf buf = {0};

    must_ok(buf_append(&buf, NULL, 0));

    ck_assert_ptr_null(buf.data);
}

TEST(each_kind_of_append_adds_its_bytes_at_the_end)
{
    struct buf buf = {0};

    must_ok(buf_append_slice(&buf, varve_slice_str("ab")));
    must_ok(buf_append_byte(&buf, 'c'));
    must_ok(buf_append_zeros(&buf, 2));
    must_ok(buf_append_format(&buf, "%d-%s", 42, "x"));

    /* buf_append_format also writes a NUL, which the size does not count. */
    const char expected[] = {'a', 'b', 'c', 0, 0, '4', '2', '-', 'x', '\0'};
    ck_assert_uint_eq(buf.size, sizeof expected - 1);
    ck_assert_mem_eq(buf.data, expected, sizeof expected);
    buf_deinit(&buf);
}

/* The widths pass the capacity several times, as it grows from its first 64 bytes. */
TEST(formatted_text_of_any_length_is_followed_by_a_nul)
{
    struct buf buf = {0};
    for (int width = 0; width < 300; width++) {
        buf_clear(&buf);

        must_ok(buf_append_format(&buf, "%*s", width, ""));

        ck_assert_uint_eq(buf.size, (size_t)width);
        ck_assert_uint_gt(buf.capacity, buf.size);
        ck_assert_int_eq(buf.data[width], '\0');
    }
    buf_deinit(&buf);
}

TEST(assign_replaces_the_content_by_a_slice_of_any_size)
{
    char large[1000]; /* more than the buf has room for by then */
    memset(large, 'l', sizeof large);
    const struct varve_slice contents[] = {
        varve_slice_str("short"), varve_slice_of(large, sizeof large), varve_slice_of(NULL, 0)};
    struct buf buf = {0};
    must_ok(buf_assign(&buf, varve_slice_str("longer text")));

    for (size_t i = 0; i < COUNT_OF(contents); i++) {
        must_ok(buf_assign(&buf, contents[i]));

        ck_slice_eq(buf_slice(&buf), contents[i]);
    }
    buf_deinit(&buf);
}

TEST(assign_accepts_a_part_of_the_same_buf)
{
    struct buf buf = {0};
    must_ok(buf_assign(&buf, varve_slice_str("short")));

    must_ok(buf_assign(&buf, varve_slice_of(buf.data + strlen("s"), strlen("hor"))));

    ck_slice_eq(buf_slice(&buf), varve_slice_str("hor"));
    buf_deinit(&buf);
}

/* The second argument of buf_shrink is the capacity up to which a buf is left alone. */
TEST(shrinking_frees_unused_capacity_only_above_the_given_size)
{
    const size_t large_bytes = 100000, small_bytes = 1000;
    struct buf buf = {0};
    ck_ok(buf_reserve(&buf, large_bytes));
    ck_ok(buf_append_slice(&buf, varve_slice_str("abc")));

    buf_shrink(&buf, buf.capacity);
    ck_assert_uint_ge(buf.capacity, large_bytes);

    buf_shrink(&buf, small_bytes);
    ck_assert_uint_le(buf.capacity, small_bytes);
    ck_slice_eq(buf_slice(&buf), varve_slice_str("abc"));

    buf_clear(&buf);
    buf_shrink(&buf, 0);
    ck_assert_ptr_null(buf.data); /* an empty buf needs no memory at all */
}
