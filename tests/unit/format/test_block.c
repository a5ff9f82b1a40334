/* Blocks: iteration in both directions matches a plain array, and corrupt bytes are harmless. */
#include "format/block.h"

#include <stdio.h>
#include <stdlib.h>

#include "prng.h"
#include "support.h"

#define ENTRIES_MAX 400

struct entries {
    struct buf keys[ENTRIES_MAX], values[ENTRIES_MAX];
    size_t count;
};

/* Creates `count` sorted entries whose keys share prefixes of various lengths. Some keys have
 * several versions, and some values are empty. */
static void make_random_entries(struct entries *t, size_t count, uint64_t seed)
{
    struct prng prng = prng_make(seed);
    char text[64];
    unsigned number = 0;
    memset(t, 0, sizeof *t);
    while (t->count < count) {
        number += 1 + (unsigned)prng_below(&prng, 40);
        snprintf(text, sizeof text, "key/%08u%.*s", number, (int)prng_below(&prng, 20),
                 "abcdefghijklmnopqrstuvwxyz");
        size_t versions = 1 + prng_below(&prng, 3);
        for (size_t v = 0; v < versions && t->count < count; v++) {
            set_internal_key(&t->keys[t->count], text, 100 - v, ENTRY_PUT);
            uint8_t value[300];
            size_t size = prng_below(&prng, 2) * prng_below(&prng, sizeof value);
            prng_bytes(&prng, value, size);
            ck_ok(buf_assign(&t->values[t->count], varve_slice_of(value, size)));
            t->count++;
        }
    }
}

static void entries_free(struct entries *t)
{
    for (size_t i = 0; i < ENTRIES_MAX; i++) {
        buf_deinit(&t->keys[i]);
        buf_deinit(&t->values[i]);
    }
}

static void build_block(const struct entries *t, size_t restart_interval,
                        struct block_builder *builder, struct varve_slice *ret)
{
    block_builder_init(builder, restart_interval);
    for (size_t i = 0; i < t->count; i++)
        ck_ok(block_builder_add(builder, buf_slice(&t->keys[i]), buf_slice(&t->values[i])));
    size_t bytes = block_builder_bytes(builder);
    ck_ok(block_builder_finish(builder, ret));
    ck_assert_uint_eq(ret->size, bytes);
}

/* Checks that the iterator is at entry `i`, or has ended without an error if there is none. */
static void expect_at_entry(const struct block_iterator *it, const struct entries *t, size_t i)
{
    if (i >= t->count) {
        ck_assert(!it->base.valid);
        ck_ok(it->base.status);
        return;
    }
    ck_assert(it->base.valid);
    ck_slice_eq(it->base.key, buf_slice(&t->keys[i]));
    ck_slice_eq(it->base.value, buf_slice(&t->values[i]));
}

/* Scans forward and backward. */
static void expect_scans_show_all(const struct entries *t, struct block_iterator *it)
{
    block_iterator_seek_first(it);
    for (size_t i = 0; i < t->count; i++) {
        expect_at_entry(it, t, i);
        block_iterator_next(it);
    }
    expect_at_entry(it, t, t->count);
    block_iterator_seek_last(it);
    for (size_t i = t->count; i-- > 0;) {
        expect_at_entry(it, t, i);
        block_iterator_prev(it);
    }
    expect_at_entry(it, t, t->count);
}

/* Seeks to each entry, between entries and beyond both ends. `marks` may be NULL. */
static void expect_seeks_find_all(const struct entries *t, struct block_iterator *it,
                                  const struct block_marks *marks)
{
    struct buf target = {0};
    for (size_t i = 0; i < t->count; i++) {
        block_iterator_seek_marked(it, marks, buf_slice(&t->keys[i]));
        expect_at_entry(it, t, i);
        block_iterator_seek_before(it, marks, buf_slice(&t->keys[i]));
        expect_at_entry(it, t, i - 1); /* none before the first */
        /* Seeking to a slightly older version of the same key finds the next entry. */
        ck_ok(buf_assign(&target, buf_slice(&t->keys[i])));
        uint64_t tag = entry_key_tag(buf_slice(&target));
        fixed64_encode(target.data + target.size - ENTRY_TAG_BYTES, tag - 1);
        block_iterator_seek_marked(it, marks, buf_slice(&target));
        expect_at_entry(it, t, i + 1);
        if (it->base.valid) {
            block_iterator_prev(it);
            expect_at_entry(it, t, i);
        }
    }

    /* The marks hold only the bytes in which the keys differ. The longer target has bytes there,
     * which must not be compared with them, as it lacks the keys' common prefix. */
    static const char *const before_all[] = {"a", "aaaaaaaaaaa"};
    for (size_t i = 0; i < COUNT_OF(before_all); i++) {
        set_internal_key(&target, before_all[i], 1, ENTRY_PUT);
        block_iterator_seek_marked(it, marks, buf_slice(&target));
        expect_at_entry(it, t, 0);
    }
    set_internal_key(&target, "z", 1, ENTRY_PUT);
    block_iterator_seek_marked(it, marks, buf_slice(&target));
    expect_at_entry(it, t, t->count);
    block_iterator_seek_before(it, marks, buf_slice(&target));
    expect_at_entry(it, t, t->count - 1);
    buf_deinit(&target);
}

/* Scans with entry_iterator_step, the fast path, which must either move to the next entry and a new
 * user key, or do nothing. Returns how often it has moved. */
static size_t check_and_count_fast_steps(const struct entries *t, struct block_iterator *it)
{
    size_t steps = 0;
    block_iterator_seek_first(it);
    for (size_t i = 0; i < t->count; i++) {
        struct entry_iterator outer = {.key = it->base.key, .block = it};
        expect_at_entry(it, t, i);
        if (!entry_iterator_step(&outer)) {
            expect_at_entry(it, t, i);
            block_iterator_next(it);
            continue;
        }
        steps++;
        ck_slice_eq(outer.key, buf_slice(&t->keys[i + 1]));
        ck_slice_eq(outer.value, buf_slice(&t->values[i + 1]));
        ck_assert_int_ne(
            user_key_compare(entry_user_key(outer.key), entry_user_key(buf_slice(&t->keys[i]))), 0);
    }
    return steps;
}

/* Checks scans and seeks in a block of the entries, without and with marks. Returns the number of
 * its marks, the sampled entries at which a seek can begin. */
static size_t expect_block_matches_entries(const struct entries *t, size_t restart_interval,
                                           struct block_iterator *it)
{
    struct block_builder builder;
    struct varve_slice block = {0};
    build_block(t, restart_interval, &builder, &block);
    uint8_t *memory = exact_copy(block);
    block.data = memory;

    ck_ok(block_iterator_init(it, block));
    expect_scans_show_all(t, it);
    expect_seeks_find_all(t, it, NULL);
    /* A key has two versions on average, so about half of the steps could be fast. */
    ck_assert_uint_ge(check_and_count_fast_steps(t, it), t->count / 4);

    struct block_marks marks;
    const bool has_marks = block_marks_make(block, &marks);
    if (has_marks) {
        ck_ok(block_iterator_init_marked(it, block, &marks));
        expect_seeks_find_all(t, it, &marks);
        expect_scans_show_all(t, it);
    }
    free(memory);
    block_builder_deinit(&builder);
    return has_marks ? marks.count : 0;
}

/* The counts lie around multiples of 16, the usual restart interval. One iterator serves all
 * blocks, as it does in a table. */
TEST(scans_and_seeks_match_a_sorted_array_for_any_size_and_restart_interval)
{
    static const size_t intervals[] = {1, 2, 3, 16, 256};
    static const size_t counts[] = {1, 2, 15, 16, 17, 33, ENTRIES_MAX};
    struct block_iterator it = {0};
    size_t blocks_with_marks = 0;

    for (size_t c = 0; c < COUNT_OF(counts); c++) {
        struct entries entries;
        make_random_entries(&entries, counts[c], /* seed */ c);
        for (size_t i = 0; i < COUNT_OF(intervals); i++) {
            const size_t marks = expect_block_matches_entries(&entries, intervals[i], &it);
            blocks_with_marks += marks > 1;
        }
        entries_free(&entries);
    }

    ck_assert_uint_gt(blocks_with_marks, 2); /* the seek that starts at a mark was tested too */
    block_iterator_deinit(&it);
}

static const struct path_prefix {
    const char *name;
    int bytes;
} path_prefixes[] = {{"short", 8}, {"longer than 255 bytes", 300}};

/* The keys differ in the user's number and in the order's, with constant text between the two. */
TEST_EACH(path_keys_get_all_marks, prefix, path_prefixes)
{
    static const uint8_t value[100];
    struct entries t = {.count = 40};
    for (unsigned i = 0; i < t.count; i++) {
        ck_ok(buf_append_format(&t.keys[i], "k%0*u/users/%08u/orders/%04u", prefix->bytes, 0u,
                                i / 20, i % 20));
        ck_ok(buf_append_fixed64(&t.keys[i], entry_tag(1, ENTRY_PUT)));
        ck_ok(buf_assign(&t.values[i], varve_slice_of(value, sizeof value)));
    }
    struct block_iterator it = {0};

    const size_t marks = expect_block_matches_entries(&t, /* restart_interval */ 16, &it);

    ck_assert_uint_eq(marks, BLOCK_MARKS);
    block_iterator_deinit(&it);
    entries_free(&t);
}

TEST(cleared_builder_builds_the_same_block_as_a_new_one)
{
    struct entries t;
    struct block_builder builder;
    struct varve_slice block = {0};
    struct buf first_block = {0};
    make_random_entries(&t, /* count */ 20, /* seed */ 7);
    build_block(&t, /* restart_interval */ 4, &builder, &block);
    ck_ok(buf_assign(&first_block, block));

    block_builder_clear(&builder);
    for (size_t i = 0; i < t.count; i++)
        ck_ok(block_builder_add(&builder, buf_slice(&t.keys[i]), buf_slice(&t.values[i])));
    ck_ok(block_builder_finish(&builder, &block));

    ck_slice_eq(block, buf_slice(&first_block));
    buf_deinit(&first_block);
    block_builder_deinit(&builder);
    entries_free(&t);
}

TEST(longest_key_fits_into_the_key_buffer_of_the_caller)
{
    /* Two keys of the greatest length differ only in their last byte. */
    struct buf key = {0};
    struct block_builder builder;
    struct varve_slice block = {0};
    ck_ok(buf_append_zeros(&key, VARVE_KEY_BYTES_MAX));
    ck_ok(buf_append_fixed64(&key, entry_tag(1, ENTRY_PUT)));
    block_builder_init(&builder, /* restart_interval */ 16);
    ck_ok(block_builder_add(&builder, buf_slice(&key), varve_slice_str("first")));
    key.data[VARVE_KEY_BYTES_MAX - 1] = 1;
    ck_ok(block_builder_add(&builder, buf_slice(&key), varve_slice_str("second")));
    ck_ok(block_builder_finish(&builder, &block));

    uint8_t key_buffer[BLOCK_KEY_ROOM_BYTES];
    struct block_iterator it = {0};
    block_iterator_use_key_buffer(&it, key_buffer, sizeof key_buffer);
    ck_ok(block_iterator_init(&it, block));
    block_iterator_seek(&it, buf_slice(&key));

    ck_assert(it.base.valid);
    ck_slice_eq(it.base.value, varve_slice_str("second"));
    ck_assert_ptr_eq(it.key.data, key_buffer); /* the iterator has allocated no other */
    block_builder_deinit(&builder);
    buf_deinit(&key);
}

/* Iterates and seeks in a possibly corrupt block. This must terminate and stay within bounds. */
static void expect_scans_and_seek_end(struct varve_slice bytes, struct varve_slice target)
{
    uint8_t *copy = exact_copy(bytes);
    struct block_iterator it = {0};
    if (block_iterator_init(&it, varve_slice_of(copy, bytes.size)) == VARVE_OK) {
        size_t steps = 0;
        for (block_iterator_seek_first(&it); it.base.valid; block_iterator_next(&it))
            ck_assert_uint_lt(steps++, bytes.size);
        steps = 0;
        for (block_iterator_seek_last(&it); it.base.valid; block_iterator_prev(&it))
            ck_assert_uint_lt(steps++, bytes.size);
        block_iterator_seek(&it, target);
        ck_assert(it.base.valid || it.base.status == VARVE_OK || it.base.status == VARVE_CORRUPT);

        struct block_marks marks;
        const bool has_marks = block_marks_make(varve_slice_of(copy, bytes.size), &marks);
        block_iterator_seek_marked(&it, has_marks ? &marks : NULL, target);
        steps = 0;
        for (block_iterator_seek_before(&it, has_marks ? &marks : NULL, target); it.base.valid;
             block_iterator_prev(&it))
            ck_assert_uint_lt(steps++, bytes.size);
    }
    block_iterator_deinit(&it);
    free(copy);
}

/* A block alone has no checksum, so damage may go unnoticed. The sanitizers check the bounds. */
TEST(damaged_or_truncated_block_causes_no_hang_and_no_read_out_of_bounds)
{
    static const uint8_t flipped_bits[] = {0x01, 0x80, 0xff};
    struct entries t;
    struct block_builder builder;
    struct varve_slice block = {0};
    make_random_entries(&t, /* count */ 24, /* seed */ 3);
    build_block(&t, /* restart_interval */ 4, &builder, &block);
    const struct varve_slice target = buf_slice(&t.keys[t.count / 2]);
    uint8_t *damaged = exact_copy(block);

    for (size_t at = 0; at < block.size; at++) {
        for (size_t i = 0; i < COUNT_OF(flipped_bits); i++) {
            damaged[at] ^= flipped_bits[i];
            expect_scans_and_seek_end(varve_slice_of(damaged, block.size), target);
            damaged[at] ^= flipped_bits[i];
        }
        expect_scans_and_seek_end(varve_slice_of(block.data, at), target);
        expect_scans_and_seek_end(varve_slice_of(block.data + at, block.size - at), target);
    }

    free(damaged);
    block_builder_deinit(&builder);
    entries_free(&t);
}

/* An entry has three sizes (shared key bytes, other key bytes, value bytes), its key and its value.
 * A block ends with the offsets of its restart points and their number, each a fixed32. */
struct invalid_block {
    const char *name;
    struct varve_slice bytes;
};
#define ONE_RESTART                                                                                \
    "\0\0\0\0"                                                                                     \
    "\1\0\0\0"

static const struct invalid_block bad_restart_arrays[] = {
    {"no bytes", {NULL, 0}},
    {"no restart points", BYTES("\0\x09\0"
                                "a\0\0\0\0\0\0\0\0"
                                "\0\0\0\0")},
    {"more restart points than bytes", BYTES("\0\0\0\0"
                                             "\xff\xff\xff\xff")},
    {"no entry", BYTES(ONE_RESTART)},
};

TEST_EACH(block_with_a_bad_restart_array_cannot_be_opened, block, bad_restart_arrays)
{
    struct block_iterator it = {0};

    ck_status(block_iterator_init(&it, block->bytes), VARVE_CORRUPT);
    block_iterator_deinit(&it);
}

static const struct invalid_block bad_first_entries[] = {
    {"it shares a byte with no key before it", BYTES("\1\x08\0"
                                                     "\1\1\1\1\1\1\1\1" ONE_RESTART)},
    {"its value overlaps the restart array", BYTES("\0\x09\2"
                                                   "\1\1\1\1\1\1\1\1\1"
                                                   "\1" ONE_RESTART)},
};

TEST_EACH(bad_entry_is_reported_when_the_iterator_reaches_it, block, bad_first_entries)
{
    struct block_iterator it = {0};
    ck_ok(block_iterator_init(&it, block->bytes));

    block_iterator_seek_first(&it);

    ck_assert(!it.base.valid);
    ck_status(it.base.status, VARVE_CORRUPT);
    block_iterator_deinit(&it);
}

/* user_key_compare works on words of 8 bytes, so the keys have all lengths up to a little over
 * three words. They are zeros but for a few bytes, so that they often share long prefixes. */
TEST(user_keys_are_in_memcmp_order)
{
    enum { KEY_BYTES_MAX = 3 * 8 + 2, ROUNDS = 20000, CHANGED_BYTES = 3 };
    struct prng prng = prng_make(1);
    for (int round = 0; round < ROUNDS; round++) {
        uint8_t keys[2][KEY_BYTES_MAX] = {0};
        for (int i = 0; i < CHANGED_BYTES; i++)
            keys[prng_below(&prng, 2)][prng_below(&prng, KEY_BYTES_MAX)] =
                (uint8_t)prng_next(&prng);
        const struct varve_slice a = varve_slice_of(keys[0], prng_between(&prng, 0, KEY_BYTES_MAX));
        const struct varve_slice b = varve_slice_of(keys[1], prng_between(&prng, 0, KEY_BYTES_MAX));

        const int order = user_key_compare(a, b);

        const int expected = varve_slice_compare(a, b);
        ck_assert((order < 0) == (expected < 0) && (order > 0) == (expected > 0));
    }
}
