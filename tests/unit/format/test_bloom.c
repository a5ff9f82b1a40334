/* Bloom filters: no false negatives, few false positives, and invalid filters are rejected. */
#include "format/bloom.h"

#include <stdlib.h>

#include "base/hash.h"
#include "support.h"

#define KEYS 200000u
#define BITS_PER_KEY 10u
#define ONE_LINE_FILTER_BYTES (BLOOM_LINE_BYTES + BLOOM_TRAILER_BYTES) /* the smallest filter */

static uint64_t key_hash(uint64_t i)
{
    return hash_bytes(&i, sizeof i);
}

/* Builds a filter over `count` keys, and checks that it has all of them. Returns its false positive
 * rate, measured with KEYS absent keys. */
static double check_filter_and_measure_false_positives(size_t count, size_t bits_per_key)
{
    uint64_t *hashes = malloc(count * sizeof *hashes);
    ck_assert_ptr_nonnull(hashes);
    for (size_t i = 0; i < count; i++)
        hashes[i] = key_hash(i);
    struct buf filter = {0};
    ck_ok(bloom_build(hashes, count, bits_per_key, &filter));
    struct varve_slice slice = buf_slice(&filter);
    ck_assert(bloom_is_valid(slice));
    size_t missing = 0, wrong = 0;
    for (size_t i = 0; i < count; i++)
        missing += !bloom_may_contain(slice, hashes[i]);
    ck_assert_uint_eq(missing, 0);
    for (size_t i = 0; i < KEYS; i++) {
        bloom_prefetch(slice, key_hash(count + i));
        wrong += bloom_may_contain(slice, key_hash(count + i));
    }
    buf_deinit(&filter);
    free(hashes);
    return (double)wrong / KEYS;
}

/* An ideal Bloom filter would have 0.8 %, so a far lower rate means a wrong measurement. */
TEST(ten_bits_per_key_give_at_most_one_percent_of_false_positives)
{
    const double rate = check_filter_and_measure_false_positives(KEYS, /* bits_per_key */ 10);

    ck_assert_msg(rate <= 0.01, "%.4f", rate);
    ck_assert_msg(rate > 0.001, "%.4f", rate);
}

static const struct density {
    const char *name;
    size_t bits_per_key;
    double rate_max;
} densities[] = {{"1 bit", 1, 0.75},     {"4 bits", 4, 0.17},     {"7 bits", 7, 0.05},
                 {"14 bits", 14, 0.002}, {"20 bits", 20, 0.0004}, {"32 bits", 32, 0.0003}};

/* An ideal filter has a rate of 0.62 to the power of its bits per key. The limits are above that,
 * because this one keeps all bits of a key in one cache line. */
TEST_EACH(false_positives_fall_as_the_bits_per_key_rise, density, densities)
{
    const double rate = check_filter_and_measure_false_positives(KEYS / 4, density->bits_per_key);

    ck_assert_msg(rate <= density->rate_max, "%.5f", rate);
}

TEST(filter_without_keys_has_one_line_and_matches_nothing)
{
    struct buf filter = {0};

    ck_ok(bloom_build(NULL, 0, BITS_PER_KEY, &filter));

    ck_assert_uint_eq(filter.size, ONE_LINE_FILTER_BYTES);
    ck_assert(bloom_is_valid(buf_slice(&filter)));
    ck_assert(!bloom_may_contain(buf_slice(&filter), key_hash(1)));
    buf_deinit(&filter);
}

TEST(same_key_may_be_added_twice)
{
    const uint64_t present = key_hash(5), absent = key_hash(6), hashes[] = {present, present};
    struct buf filter = {0};

    ck_ok(bloom_build(hashes, COUNT_OF(hashes), BITS_PER_KEY, &filter));

    ck_assert(bloom_may_contain(buf_slice(&filter), present));
    ck_assert(!bloom_may_contain(buf_slice(&filter), absent));
    buf_deinit(&filter);
}

TEST(filter_is_appended_to_what_the_buffer_already_has)
{
    const uint64_t hash = key_hash(7);
    struct buf out = {0};
    ck_ok(buf_append_byte(&out, 'x'));

    ck_ok(bloom_build(&hash, /* count */ 1, BITS_PER_KEY, &out));

    ck_assert_uint_eq(out.size, 1 + ONE_LINE_FILTER_BYTES);
    ck_assert_uint_eq(out.data[0], 'x');
    ck_assert(bloom_may_contain(varve_slice_of(out.data + 1, ONE_LINE_FILTER_BYTES), hash));
    buf_deinit(&out);
}

TEST(truncated_filter_is_invalid)
{
    struct buf filter = {0};
    ck_ok(bloom_build(NULL, 0, BITS_PER_KEY, &filter));

    for (size_t size = 0; size < filter.size; size++)
        ck_assert(!bloom_is_valid(varve_slice_of(filter.data, size)));
    buf_deinit(&filter);
}

/* The trailer has a byte for each. FORMAT.md gives their ranges. */
TEST(filter_needs_1_to_14_probes_and_layout_1)
{
    struct buf filter = {0};
    ck_ok(bloom_build(NULL, 0, BITS_PER_KEY, &filter));
    uint8_t *probes = filter.data + filter.size - BLOOM_TRAILER_BYTES, *layout = probes + 1;

    *probes = 0;
    ck_assert(!bloom_is_valid(buf_slice(&filter)));
    *probes = 15;
    ck_assert(!bloom_is_valid(buf_slice(&filter)));
    *probes = 14;
    ck_assert(bloom_is_valid(buf_slice(&filter)));

    *layout = 2;
    ck_assert(!bloom_is_valid(buf_slice(&filter)));
    buf_deinit(&filter);
}
