/* The in-memory index gives the same results as a linear search, and rejects malformed blocks. */
#include "format/sstable_index.h"

#include <stdlib.h>

#include "budget.h"
#include "format/block.h"
#include "prng.h"
#include "support.h"

#define SEPARATORS_MAX 400u

/* As a common prefix: after it, each key has one of three long prefixes. */
#define KEY_FAMILIES "c"

struct fixture {
    struct buf keys[SEPARATORS_MAX]; /* ascending */
    size_t count;
    struct block_builder builder;
    struct varve_slice block;
    struct sstable_properties properties;
    uint64_t block_bytes; /* data block i has block_bytes + i bytes */
    uint64_t data_end;
    struct sstable_index index;
};

static int key_order(const void *a, const void *b)
{
    const struct buf *left = a, *right = b;
    return entry_key_compare(buf_slice(left), buf_slice(right));
}

/* Creates a key that begins with `common`. The rest uses a small alphabet, so that keys often share
 * prefixes, are prefixes of each other, contain zeros or end in 0xff. */
static void make_random_key(struct prng *prng, const char *common, struct buf *ret)
{
    static const uint8_t alphabet[] = {0x00, 0x01, 'a', 'b', 0xfe, 0xff};
    ck_ok(buf_assign(ret, varve_slice_str(common)));
    if (strcmp(common, KEY_FAMILIES) == 0)
        ck_ok(buf_append_format(ret, "%c/a long prefix/", (int)('a' + prng_below(prng, 3))));
    size_t bytes = 1 + prng_below(prng, prng_chance(prng, 50) ? 4 : 14);
    for (size_t i = 0; i < bytes; i++)
        ck_ok(buf_append_byte(ret, alphabet[prng_below(prng, sizeof alphabet)]));
    ck_ok(buf_append_fixed64(ret, entry_tag(prng_below(prng, 4), ENTRY_PUT)));
}

/* Draws `count` separators that begin with `common`, sorts them and drops duplicates. */
static void init_with_random_keys(struct fixture *f, struct prng *prng, const char *common,
                                  size_t count)
{
    memset(f, 0, sizeof *f);
    f->block_bytes = 100;
    for (size_t i = 0; i < count; i++)
        make_random_key(prng, common, &f->keys[i]);
    qsort(f->keys, count, sizeof f->keys[0], key_order);
    for (size_t i = 0; i < count; i++) {
        if (f->count == 0 || key_order(&f->keys[f->count - 1], &f->keys[i]) != 0) {
            struct buf key = f->keys[f->count];
            f->keys[f->count++] = f->keys[i];
            f->keys[i] = key;
        }
    }
    block_builder_init(&f->builder, 1);
    f->properties.smallest = f->keys[0]; /* borrowed */
    f->properties.largest = f->keys[f->count - 1];
    f->properties.data_block_count = f->count;
}

static void fixture_deinit(struct fixture *f)
{
    sstable_index_deinit(&f->index);
    block_builder_deinit(&f->builder);
    for (size_t i = 0; i < SEPARATORS_MAX; i++)
        buf_deinit(&f->keys[i]);
}

/* Builds the index block. The offset of the data block `shifted` is wrong by `shift` bytes. */
static void build_with_shifted_block(struct fixture *f, size_t shifted, int64_t shift)
{
    block_builder_clear(&f->builder);
    f->data_end = SSTABLE_HEADER_BYTES;
    for (size_t i = 0; i < f->count; i++) {
        uint8_t bytes[BLOCK_HANDLE_BYTES_MAX];
        const struct block_handle handle = {.offset =
                                                f->data_end + (i == shifted ? (uint64_t)shift : 0),
                                            .size = f->block_bytes + i};
        size_t size = (size_t)(block_handle_encode(bytes, handle) - bytes);
        ck_ok(block_builder_add(&f->builder, buf_slice(&f->keys[i]), varve_slice_of(bytes, size)));
        f->data_end += handle.size + SSTABLE_BLOCK_TRAILER_BYTES;
    }
    ck_ok(block_builder_finish(&f->builder, &f->block));
}

static void build_index_block(struct fixture *f)
{
    build_with_shifted_block(f, /* shifted */ SIZE_MAX, /* shift */ 0);
}

static enum varve_status open_index(struct fixture *f)
{
    return sstable_index_init(&f->index, f->block, &f->properties, f->data_end);
}

static void expect_same_block_as_linear_search(const struct fixture *f, struct varve_slice target)
{
    size_t at = 0;
    while (at < f->count && entry_key_compare(buf_slice(&f->keys[at]), target) < 0)
        at++;
    ck_assert_uint_eq(sstable_index_find(&f->index, target), at);
}

/* Searches for each separator, for random keys, and for keys that lack the common prefix. */
static void expect_searches_match(struct fixture *f, struct prng *prng, const char *common)
{
    static const char *const others[] = {"",          "a",          "\xff\xff", "common/",
                                         "common/ke", "common/kez", "common0"};
    struct buf target = {0};
    for (size_t i = 0; i < f->count; i++)
        expect_same_block_as_linear_search(f, buf_slice(&f->keys[i]));
    for (uint64_t round = budget_choose(200, 2000, 2000); round > 0; round--) {
        make_random_key(prng,
                        prng_chance(prng, 70) ? common : others[prng_below(prng, COUNT_OF(others))],
                        &target);
        expect_same_block_as_linear_search(f, buf_slice(&target));
    }
    for (size_t i = 1; i < COUNT_OF(others); i++) { /* the first would be an empty key */
        set_internal_key(&target, others[i], 2, ENTRY_KIND_SEEK);
        expect_same_block_as_linear_search(f, buf_slice(&target));
    }
    buf_deinit(&target);
}

/* Checks that separator `at` matches its own user key and no other. */
static void expect_only_own_user_key_matches(const struct fixture *f, size_t at)
{
    const struct varve_slice own = entry_user_key(buf_slice(&f->keys[at]));
    for (size_t i = 0; i < f->count; i++) {
        const struct varve_slice user_key = entry_user_key(buf_slice(&f->keys[i]));
        ck_assert_int_eq(sstable_index_user_key_is(&f->index, at, user_key),
                         varve_slice_compare(user_key, own) == 0);
    }
    ck_assert(own.size == 0 ||
              !sstable_index_user_key_is(&f->index, at, varve_slice_of(own.data, own.size - 1)));
}

/* Checks that the handles describe the contiguous data blocks of the fixture. */
static void expect_handles_of_all_blocks(const struct fixture *f)
{
    uint64_t offset = SSTABLE_HEADER_BYTES;
    for (size_t i = 0; i < f->count; i++) {
        const struct block_handle handle = sstable_index_handle(&f->index, i);
        ck_assert_uint_eq(handle.offset, offset);
        ck_assert_uint_eq(handle.size, f->block_bytes + i);
        offset += handle.size + SSTABLE_BLOCK_TRAILER_BYTES;
    }
    ck_assert_uint_eq(sstable_index_offset(&f->index, f->count), f->data_end);
}

/* The index skips the prefix that keys share, and searches in groups of 32 separators. So the keys
 * have prefixes of several lengths, and fill from a part of one group to many. */
TEST(index_finds_the_same_block_as_a_linear_search)
{
    static const char *const prefixes[] = {"", KEY_FAMILIES, "common/",
                                           "common/key/of/some/length"};
    static const size_t counts[] = {1, 2, 3, 7, 64, SEPARATORS_MAX};
    const size_t entry_bytes_min = 25; /* a number of 8 bytes, two offsets of 4, and a tail of 9 */
    struct prng prng = prng_make(1);
    for (size_t p = 0; p < COUNT_OF(prefixes); p++) {
        for (size_t n = 0; n < COUNT_OF(counts); n++) {
            struct fixture f;
            init_with_random_keys(&f, &prng, prefixes[p], counts[n]);
            build_index_block(&f);

            ck_ok(open_index(&f));

            ck_assert_uint_eq(f.index.count, f.count);
            ck_assert_uint_gt(sstable_index_memory_bytes(&f.index), f.count * entry_bytes_min);
            expect_handles_of_all_blocks(&f);
            for (size_t i = 0; i < f.count; i++)
                expect_only_own_user_key_matches(&f, i);
            expect_searches_match(&f, &prng, prefixes[p]);
            fixture_deinit(&f);
        }
    }
}

static const struct data_size {
    const char *name;
    uint64_t block_bytes; /* of each of five */
    bool needs_64_bits;
} data_sizes[] = {
    {"500 bytes", 100, false},
    {"2.5 GiB", MIB(512), false},
    {"5 GiB", MIB(1024), true},
    {"blocks of 8 GiB", MIB(8192), true},
};

TEST_EACH(offsets_get_64_bits_only_if_the_data_exceeds_4_gib, size, data_sizes)
{
    const size_t blocks = 5;
    struct prng prng = prng_make(6);
    struct fixture f;
    init_with_random_keys(&f, &prng, "", blocks + 2); /* some may be duplicates */
    ck_assert_uint_ge(f.count, blocks);
    f.properties.data_block_count = f.count = blocks;
    f.properties.largest = f.keys[blocks - 1];
    f.block_bytes = size->block_bytes;
    build_index_block(&f);

    ck_ok(open_index(&f));

    ck_assert_int_eq(f.index.far != NULL, size->needs_64_bits); /* the array of 64-bit offsets */
    expect_handles_of_all_blocks(&f);
    fixture_deinit(&f);
}

#define EIGHT_FF "\xff\xff\xff\xff\xff\xff\xff\xff"

/* The index searches by 8 bytes of a key as a number, and adds 1 to find the end of equal numbers.
 * For these keys that would overflow. */
TEST(keys_that_begin_with_eight_bytes_of_0xff_are_found)
{
    static const char *const keys[] = {"a", EIGHT_FF, EIGHT_FF "a", EIGHT_FF "b", EIGHT_FF "\xff"};
    const uint64_t stored_sequence = 1;
    struct fixture f = {.block_bytes = 100};
    block_builder_init(&f.builder, /* restart_interval */ 1);
    for (f.count = 0; f.count < COUNT_OF(keys); f.count++)
        set_internal_key(&f.keys[f.count], keys[f.count], stored_sequence, ENTRY_PUT);
    f.properties = (struct sstable_properties){
        .smallest = f.keys[0], .largest = f.keys[f.count - 1], .data_block_count = f.count};
    build_index_block(&f);

    ck_ok(open_index(&f));

    struct buf target = {0};
    for (size_t i = 0; i < COUNT_OF(keys); i++) {
        for (uint64_t sequence = stored_sequence - 1; sequence <= stored_sequence + 1; sequence++) {
            set_internal_key(&target, keys[i], sequence, ENTRY_PUT);
            expect_same_block_as_linear_search(&f, buf_slice(&target));
        }
    }
    buf_deinit(&target);
    fixture_deinit(&f);
}

static void expect_index_is_corrupt(struct fixture *f)
{
    ck_status(open_index(f), VARVE_CORRUPT);
    ck_assert_ptr_null(f->index.keys);
}

/* Without value blocks, the data blocks must be contiguous, so that checksums cover every byte. */
TEST(data_blocks_with_gaps_or_overlaps_are_rejected)
{
    struct prng prng = prng_make(2);
    struct fixture f;
    init_with_random_keys(&f, &prng, "", /* count */ 20);

    for (size_t block = 0; block < f.count; block++) {
        build_with_shifted_block(&f, block, +1);
        expect_index_is_corrupt(&f);
        build_with_shifted_block(&f, block, -1);
        expect_index_is_corrupt(&f);
    }

    /* The last block must also end exactly where the data ends. */
    build_index_block(&f);
    const uint64_t data_end = f.data_end;
    f.data_end = data_end + 1;
    expect_index_is_corrupt(&f);
    f.data_end = data_end - 1;
    expect_index_is_corrupt(&f);
    f.data_end = data_end;
    ck_ok(open_index(&f));
    fixture_deinit(&f);
}

TEST(index_that_contradicts_the_properties_of_its_table_is_rejected)
{
    struct prng prng = prng_make(3);
    struct fixture f;
    init_with_random_keys(&f, &prng, "common/", /* count */ 20);
    build_index_block(&f);
    const struct sstable_properties valid = f.properties;

    const uint64_t wrong_counts[] = {0, f.count - 1, f.count + 1, UINT64_MAX};
    for (size_t i = 0; i < COUNT_OF(wrong_counts); i++) {
        f.properties.data_block_count = wrong_counts[i];
        expect_index_is_corrupt(&f);
    }

    /* The last separator must cover the largest key, and the first one the smallest. */
    struct buf after_all = {0};
    set_internal_key(&after_all, "x", 1, ENTRY_PUT);
    f.properties = valid;
    f.properties.largest = after_all;
    expect_index_is_corrupt(&f);
    f.properties = valid;
    f.properties.smallest = after_all;
    expect_index_is_corrupt(&f);

    f.properties = valid;
    ck_ok(open_index(&f));
    buf_deinit(&after_all);
    fixture_deinit(&f);
}

/* An entry of an index block: its three sizes, a user key of one byte with the tag of a tombstone
 * with sequence 1, and a handle. It has 14 bytes. */
#define ENTRY(key, offset, size) 0, 9, 2, key, 0, 1, 0, 0, 0, 0, 0, 0, offset, size
#define TWO_RESTARTS 0, 0, 0, 0, 14, 0, 0, 0, 2, 0, 0, 0

static const struct handmade_index {
    const char *name;
    uint8_t first_key, second_key, second_block_bytes;
    enum varve_status status;
} handmade_indexes[] = {
    {"valid", 'a', 'b', 100, VARVE_OK},
    {"separators in the wrong order", 'b', 'a', 100, VARVE_CORRUPT},
    {"a data block of size 0", 'a', 'b', 0, VARVE_CORRUPT},
};

/* The block builder refuses such input, so these index blocks are written by hand. */
TEST_EACH(separators_must_ascend_and_data_blocks_must_not_be_empty, index, handmade_indexes)
{
    const uint8_t first_bytes = 50;
    const uint8_t second_offset = SSTABLE_HEADER_BYTES + first_bytes + SSTABLE_BLOCK_TRAILER_BYTES;
    const uint8_t block[] = {ENTRY(index->first_key, SSTABLE_HEADER_BYTES, first_bytes),
                             ENTRY(index->second_key, second_offset, index->second_block_bytes),
                             TWO_RESTARTS};
    struct fixture f = {.block = varve_slice_of(block, sizeof block)};
    f.data_end = second_offset + index->second_block_bytes + SSTABLE_BLOCK_TRAILER_BYTES;
    set_internal_key(&f.keys[0], "a", 1, ENTRY_DELETE);
    f.properties = (struct sstable_properties){
        .smallest = f.keys[0], .largest = f.keys[0], .data_block_count = 2};

    ck_status(open_index(&f), index->status);

    ck_assert(index->status == VARVE_OK || f.index.keys == NULL);
    fixture_deinit(&f);
}

/* Our writer stores each separator whole. With shared prefixes, a small block could make the reader
 * allocate much memory. */
TEST(index_whose_keys_are_larger_than_its_block_is_rejected)
{
    const char *long_prefix = "a common part that is longer than the number of each entry";
    struct prng prng = prng_make(4);
    struct fixture f;
    init_with_random_keys(&f, &prng, long_prefix, /* count */ 300);

    block_builder_init(&f.builder, /* restart_interval */ SIZE_MAX); /* all share the prefix */
    build_index_block(&f);

    expect_index_is_corrupt(&f);
    fixture_deinit(&f);
}
