/* Blocks: iteration in both directions matches a plain array, and corrupt bytes are harmless. */
#include "format/block.h"

#include <stdio.h>
#include <stdlib.h>

#include "prng.h"
#include "support.h"

#define ENTRIES_MAX 400

struct table_of_entries {
    struct buf keys[ENTRIES_MAX], values[ENTRIES_MAX];
    size_t count;
};

/* Creates `count` sorted entries whose keys share prefixes of various lengths. Some keys have
 * several versions, and some values are empty. */
static void entries_make(struct table_of_entries *t, size_t count, uint64_t seed)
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
            support_key(&t->keys[t->count], text, 100 - v, ENTRY_PUT);
            uint8_t value[300];
            size_t size = prng_below(&prng, 2) * prng_below(&prng, sizeof value);
            prng_bytes(&prng, value, size);
            ck_ok(buf_assign(&t->values[t->count], varve_slice_of(value, size)));
            t->count++;
        }
    }
}

static void entries_free(struct table_of_entries *t)
{
    for (size_t i = 0; i < ENTRIES_MAX; i++) {
        buf_deinit(&t->keys[i]);
        buf_deinit(&t->values[i]);
    }
}

static void block_make(const struct table_of_entries *t, size_t restart_interval,
                       struct block_builder *builder, struct varve_slice *ret)
{
    block_builder_init(builder, restart_interval);
    for (size_t i = 0; i < t->count; i++)
        ck_ok(block_builder_add(builder, buf_slice(&t->keys[i]), buf_slice(&t->values[i])));
    size_t bytes = block_builder_bytes(builder);
    ck_ok(block_builder_finish(builder, ret));
    ck_assert_uint_eq(ret->size, bytes);
}

static void ck_stands(const struct block_iterator *it, const struct table_of_entries *t, size_t i)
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

static void check_passes(const struct table_of_entries *t, struct block_iterator *it)
{
    block_iterator_seek_first(it);
    for (size_t i = 0; i < t->count; i++) {
        ck_stands(it, t, i);
        block_iterator_next(it);
    }
    ck_stands(it, t, t->count);
    block_iterator_seek_last(it);
    for (size_t i = t->count; i-- > 0;) {
        ck_stands(it, t, i);
        block_iterator_prev(it);
    }
    ck_stands(it, t, t->count);
}

static void check_seeks(const struct table_of_entries *t, struct block_iterator *it,
                        const struct block_marks *marks)
{
    struct buf target = {0};
    for (size_t i = 0; i < t->count; i++) {
        block_iterator_seek_marked(it, marks, buf_slice(&t->keys[i]));
        ck_stands(it, t, i);
        /* Seeking to a slightly older version of the same key finds the next entry. */
        ck_ok(buf_assign(&target, buf_slice(&t->keys[i])));
        uint64_t tag = entry_key_tag(buf_slice(&target));
        fixed64_encode(target.data + target.size - ENTRY_TAG_BYTES, tag - 1);
        block_iterator_seek_marked(it, marks, buf_slice(&target));
        ck_stands(it, t, i + 1);
        if (it->base.valid) {
            block_iterator_prev(it);
            ck_stands(it, t, i);
        }
    }
    for (size_t size = 1; size < 12; size += 10) { /* the marks lead the longer one astray */
        support_key(&target, &"aaaaaaaaaaa"[11 - size], 1, ENTRY_PUT);
        block_iterator_seek_marked(it, marks, buf_slice(&target));
        ck_stands(it, t, 0);
    }
    support_key(&target, "z", 1, ENTRY_PUT);
    block_iterator_seek_marked(it, marks, buf_slice(&target));
    ck_stands(it, t, t->count);
    buf_deinit(&target);
}

/* A step through all layers either does what block_iterator_next does, or nothing. */
static size_t check_steps(const struct table_of_entries *t, struct block_iterator *it)
{
    size_t steps = 0;
    block_iterator_seek_first(it);
    for (size_t i = 0; i < t->count; i++) {
        struct entry_iterator outer = {.key = it->base.key, .block = it};
        ck_stands(it, t, i);
        if (!entry_iterator_step(&outer)) {
            ck_stands(it, t, i);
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

TEST(against_an_array)
{
    static const size_t intervals[] = {1, 2, 3, 16, 256};
    static const size_t counts[] = {1, 2, 15, 16, 17, 33, ENTRIES_MAX};
    struct block_iterator it = {0};
    size_t marked = 0;
    for (size_t c = 0; c < sizeof counts / sizeof counts[0]; c++) {
        struct table_of_entries t;
        entries_make(&t, counts[c], c);
        for (size_t i = 0; i < sizeof intervals / sizeof intervals[0]; i++) {
            struct block_builder builder;
            struct varve_slice block = {0};
            block_make(&t, intervals[i], &builder, &block);
            /* a copy of exact size, so that the sanitizer detects reads beyond it */
            uint8_t *copy = malloc(block.size);
            ck_assert_ptr_nonnull(copy);
            memcpy(copy, block.data, block.size);
            ck_ok(block_iterator_init(&it, varve_slice_of(copy, block.size)));
            check_passes(&t, &it);
            check_seeks(&t, &it, NULL);
            ck_assert_uint_ge(check_steps(&t, &it), t.count / 4);
            struct block_marks marks;
            if (block_marks_make(varve_slice_of(copy, block.size), &marks)) {
                ck_ok(block_iterator_init_marked(&it, varve_slice_of(copy, block.size), &marks));
                check_seeks(&t, &it, &marks);
                check_passes(&t, &it);
                marked += marks.count > 1;
            }
            free(copy);
            block_builder_deinit(&builder);
        }
        entries_free(&t);
    }
    block_iterator_deinit(&it);
    ck_assert_uint_gt(marked, 2);
}

TEST(builder_can_be_reused)
{
    struct table_of_entries t;
    entries_make(&t, 20, 7);
    struct block_builder builder;
    struct varve_slice block = {0};
    block_make(&t, 4, &builder, &block);
    struct buf first = {0};
    ck_ok(buf_assign(&first, block));
    block_builder_clear(&builder);
    for (size_t i = 0; i < t.count; i++)
        ck_ok(block_builder_add(&builder, buf_slice(&t.keys[i]), buf_slice(&t.values[i])));
    ck_ok(block_builder_finish(&builder, &block));
    ck_slice_eq(block, buf_slice(&first));
    buf_deinit(&first);
    block_builder_deinit(&builder);
    entries_free(&t);
}

TEST(longest_key)
{
    struct buf key = {0};
    uint8_t room[BLOCK_KEY_ROOM_BYTES];
    ck_ok(buf_append_zeros(&key, VARVE_KEY_BYTES_MAX));
    ck_ok(buf_append_fixed64(&key, entry_tag(1, ENTRY_PUT)));
    struct block_builder builder;
    block_builder_init(&builder, 16);
    ck_ok(block_builder_add(&builder, buf_slice(&key), varve_slice_str("v")));
    key.data[VARVE_KEY_BYTES_MAX - 1] = 1;
    ck_ok(block_builder_add(&builder, buf_slice(&key), varve_slice_str("w")));
    struct varve_slice block = {0};
    ck_ok(block_builder_finish(&builder, &block));
    struct block_iterator it = {0};
    block_iterator_use_key_buffer(&it, room);
    ck_ok(block_iterator_init(&it, block));
    block_iterator_seek(&it, buf_slice(&key));
    ck_assert(it.base.valid);
    ck_slice_eq(it.base.value, varve_slice_str("w"));
    ck_assert_ptr_eq(it.key.data, room);
    block_builder_deinit(&builder);
    buf_deinit(&key);
}

/* Iterates and seeks in a possibly corrupt block. This must terminate and stay within bounds. */
static void exercise(struct varve_slice bytes, struct varve_slice target)
{
    uint8_t *copy = malloc(bytes.size != 0 ? bytes.size : 1);
    ck_assert_ptr_nonnull(copy);
    if (bytes.size != 0)
        memcpy(copy, bytes.data, bytes.size);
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
    }
    block_iterator_deinit(&it);
    free(copy);
}

TEST(random_bytes_are_harmless)
{
    static const uint8_t masks[] = {0x01, 0x80, 0xff};
    struct table_of_entries t;
    entries_make(&t, 24, 3);
    struct block_builder builder;
    struct varve_slice block = {0};
    block_make(&t, 4, &builder, &block);
    uint8_t *bytes = malloc(block.size);
    ck_assert_ptr_nonnull(bytes);
    for (size_t i = 0; i < block.size; i++) {
        for (size_t m = 0; m < sizeof masks; m++) {
            memcpy(bytes, block.data, block.size);
            bytes[i] ^= masks[m];
            exercise(varve_slice_of(bytes, block.size), buf_slice(&t.keys[12]));
        }
        exercise(varve_slice_of(block.data, i), buf_slice(&t.keys[12]));
        exercise(varve_slice_of(block.data + i, block.size - i), buf_slice(&t.keys[12]));
    }
    free(bytes);
    block_builder_deinit(&builder);
    entries_free(&t);
}

TEST(invalid_blocks_are_rejected)
{
    struct block_iterator it = {0};
    static const uint8_t no_restarts[] = {0, 9, 0, 'a', 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0};
    static const uint8_t many_restarts[] = {0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff};
    static const uint8_t no_entry[] = {0, 0, 0, 0, 1, 0, 0, 0};
    /* the first entry claims to share bytes, but there is no entry before it */
    static const uint8_t shares[] = {1, 8, 0, 1, 1, 1, 1, 1, 1, 1, 1, 0, 0, 0, 0, 1, 0, 0, 0};
    ck_status(block_iterator_init(&it, varve_slice_of(NULL, 0)), VARVE_CORRUPT);
    ck_status(block_iterator_init(&it, varve_slice_of(no_restarts, sizeof no_restarts)),
              VARVE_CORRUPT);
    ck_status(block_iterator_init(&it, varve_slice_of(many_restarts, sizeof many_restarts)),
              VARVE_CORRUPT);
    ck_status(block_iterator_init(&it, varve_slice_of(no_entry, sizeof no_entry)), VARVE_CORRUPT);
    ck_ok(block_iterator_init(&it, varve_slice_of(shares, sizeof shares)));
    block_iterator_seek_first(&it);
    ck_assert(!it.base.valid);
    ck_status(it.base.status, VARVE_CORRUPT);

    static const uint8_t reaches[] = {0, 9, 2, 1, 1, 1, 1, 1, 1, 1, 1,
                                      1, 1, 0, 0, 0, 0, 1, 0, 0, 0};
    ck_ok(block_iterator_init(&it, varve_slice_of(reaches, sizeof reaches)));
    block_iterator_seek_first(&it); /* the entry's value would overlap the restart offsets */
    ck_assert(!it.base.valid);
    ck_status(it.base.status, VARVE_CORRUPT);
    block_iterator_deinit(&it);
}

/* user_key_compare works on machine words, so test all lengths around word boundaries. */
TEST(user_keys_are_in_memcmp_order)
{
    struct prng prng = prng_make(1);
    for (int i = 0; i < 20000; i++) {
        uint8_t bytes[2][26] = {0};
        for (int changes = 0; changes < 3; changes++)
            bytes[prng_below(&prng, 2)][prng_below(&prng, 26)] = (uint8_t)prng_below(&prng, 256);
        struct varve_slice a = varve_slice_of(bytes[0], prng_below(&prng, 27));
        struct varve_slice b = varve_slice_of(bytes[1], prng_below(&prng, 27));
        const int order = user_key_compare(a, b), expected = varve_slice_compare(a, b);
        ck_assert((order < 0) == (expected < 0) && (order > 0) == (expected > 0));
    }
}
