/* Published test vectors, and the hardware implementation compared with the portable one. */
#include <stdlib.h>
#include <string.h>

#include "base/crc32c.h"
#include "prng.h"
#include "suite.h"

#define SAMPLE_BYTES 20000

static uint8_t sample[SAMPLE_BYTES];

static void fill_sample_with_random_bytes(void)
{
    struct prng prng = prng_make(11);
    prng_bytes(&prng, sample, sizeof sample);
}

static void expect_crc_from_both_implementations(const void *data, size_t size, uint32_t crc)
{
    ck_assert_uint_eq(crc32c_extend(0, data, size), crc);
    ck_assert_uint_eq(crc32c_extend_software(0, data, size), crc);
}

TEST(short_texts_have_their_well_known_crcs)
{
    expect_crc_from_both_implementations("", 0, 0);
    expect_crc_from_both_implementations("123456789", 9, 0xe3069283); /* the "check value" */
    expect_crc_from_both_implementations("a", 1, 0xc1d04330);
}

/* The inputs and their CRCs are those of appendix B.4. */
TEST(crcs_match_the_test_vectors_of_rfc_3720)
{
    uint8_t zeros[32] = {0}, ones[32], ascending[32], descending[32];
    for (uint8_t i = 0; i < 32; i++) {
        ones[i] = 0xff;
        ascending[i] = descending[31 - i] = i;
    }

    expect_crc_from_both_implementations(zeros, sizeof zeros, 0x8a9136aa);
    expect_crc_from_both_implementations(ones, sizeof ones, 0x62a8ab43);
    expect_crc_from_both_implementations(ascending, sizeof ascending, 0x46dd794e);
    expect_crc_from_both_implementations(descending, sizeof descending, 0x113fdb5c);
}

/* The hardware implementation reads words of 8 bytes, and has special loops for rounds of 504 and
 * of 4,080 bytes (three lanes each, see crc32c.c). The sizes reach several rounds of both. */
TEST(hardware_and_software_agree_for_all_sizes_and_alignments)
{
    const size_t word_bytes = 8;
    fill_sample_with_random_bytes();

    for (size_t size = 0; size < 1100; size++) {
        const uint32_t initial_crc = (uint32_t)size; /* any value that varies */
        for (size_t offset = 0; offset < word_bytes; offset++)
            ck_assert_uint_eq(crc32c_extend(initial_crc, sample + offset, size),
                              crc32c_extend_software(initial_crc, sample + offset, size));
    }

    const size_t step = 61; /* odd, so that every alignment occurs */
    for (size_t size = 4000; size < sizeof sample - word_bytes; size += step) {
        const size_t offset = size % word_bytes;
        ck_assert_uint_eq(crc32c_extend(0, sample + offset, size),
                          crc32c_extend_software(0, sample + offset, size));
    }
}

TEST(crc_computed_in_two_parts_equals_that_of_the_whole)
{
    const size_t step = 173; /* odd, so that the parts have every alignment */
    fill_sample_with_random_bytes();
    const uint32_t whole = crc32c_extend(0, sample, sizeof sample);

    for (size_t split = 0; split < sizeof sample; split += step) {
        const uint32_t first_part = crc32c_extend(0, sample, split);

        ck_assert_uint_eq(crc32c_extend(first_part, sample + split, sizeof sample - split), whole);
    }
}

TEST(flipped_bit_changes_the_crc)
{
    const size_t bytes = 5000, step = 37; /* an odd step reaches every position within a byte */
    fill_sample_with_random_bytes();
    const uint32_t intact = crc32c_extend(0, sample, bytes);

    for (size_t bit = 0; bit < bytes * 8; bit += step) {
        sample[bit / 8] ^= (uint8_t)(1u << (bit % 8));
        const uint32_t damaged = crc32c_extend(0, sample, bytes);
        sample[bit / 8] ^= (uint8_t)(1u << (bit % 8));

        ck_assert_uint_ne(damaged, intact);
    }
}

TEST(mask_changes_a_crc_and_unmask_restores_it)
{
    const uint32_t crc = crc32c_extend(0, "varve", strlen("varve"));

    ck_assert_uint_ne(crc32c_mask(crc), crc);
    ck_assert_uint_eq(crc32c_unmask(crc32c_mask(crc)), crc);
    ck_assert_uint_eq(crc32c_unmask(crc32c_mask(0)), 0);
}

/* This test must run last, because crc32c_use_software cannot be undone. */
TEST(switching_to_the_software_implementation_changes_no_crc)
{
    fill_sample_with_random_bytes();
    const uint32_t before = crc32c_extend(0, sample, sizeof sample);

    crc32c_use_software();

    ck_assert_uint_eq(crc32c_extend(0, sample, sizeof sample), before);
}
