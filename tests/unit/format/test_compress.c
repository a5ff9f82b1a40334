/* Tests block compression: round trips, the minimum saving, and rejection of invalid blocks. */
#include "format/compress.h"

#include <stdlib.h>

#include "base/coding.h"
#include "prng.h"
#include "support.h"

static const struct codec {
    const char *name;
    enum compression kind;
} codecs[] = {{"lz4", COMPRESSION_LZ4}, {"zstd", COMPRESSION_ZSTD}};

#define BYTES_MAX 70000u
#define SIZE_FIELD_BYTES 4u /* a compressed block begins with its uncompressed size */

/* So many percent of the bytes are random, and the others repeat a short text. */
static void fill_block(struct prng *prng, uint8_t *block, size_t size, unsigned random_percent)
{
    for (size_t i = 0; i < size; i++)
        block[i] =
            prng_chance(prng, random_percent) ? (uint8_t)prng_next(prng) : (uint8_t)("key/"[i % 4]);
}

/* Returns the compressed block in new memory of raw.size bytes, or NULL if compression saves too
 * little. Checks that a block which is returned saves an eighth. */
static uint8_t *try_compress(struct compressor *compressor, enum compression kind,
                             struct varve_slice raw, size_t *ret_size)
{
    uint8_t *bytes = malloc(raw.size > 0 ? raw.size : 1);
    ck_assert_ptr_nonnull(bytes);
    *ret_size = SIZE_MAX;
    ck_ok(compress_block(compressor, kind, raw, bytes, ret_size));
    if (*ret_size != 0) {
        ck_assert_uint_le(*ret_size, raw.size - (raw.size + 7) / 8);
        return bytes;
    }
    free(bytes);
    return NULL;
}

static void expect_corrupt(enum compression kind, struct varve_slice bytes)
{
    uint8_t *data = NULL;
    size_t size = 0;
    ck_status(uncompress_block((uint8_t)kind, bytes, &data, &size), VARVE_CORRUPT);
    ck_assert_ptr_null(data);
}

static void expect_uncompresses_to(enum compression kind, struct varve_slice bytes,
                                   struct varve_slice raw)
{
    uint8_t *data = NULL;
    size_t size = 0;
    ck_ok(uncompress_block((uint8_t)kind, bytes, &data, &size));
    ck_slice_eq(varve_slice_of(data, size), raw);
    buffer_free(data);
}

/* The sizes lie around that of the size field, of a usual block, and of lz4's window of 64 KiB. */
TEST_EACH(block_either_round_trips_or_stays_uncompressed, codec, codecs)
{
    static const size_t sizes[] = {1, 4, 5, 40, 300, 4096, 4200, 65536, BYTES_MAX};
    const size_t worthwhile_bytes = 300; /* a smaller block may not make up for the headers */
    struct prng prng = prng_make(1);
    struct compressor compressor = {0};
    uint8_t *block = must_calloc(BYTES_MAX, 1);
    size_t round_trips = 0;

    for (size_t s = 0; s < COUNT_OF(sizes); s++) {
        for (unsigned random_percent = 0; random_percent <= 100; random_percent += 20) {
            const struct varve_slice raw = varve_slice_of(block, sizes[s]);
            fill_block(&prng, block, raw.size, random_percent);
            size_t size = 0;
            uint8_t *compressed = try_compress(&compressor, codec->kind, raw, &size);

            if (random_percent == 0 && raw.size >= worthwhile_bytes)
                ck_assert_ptr_nonnull(compressed);
            if (random_percent == 100)
                ck_assert_ptr_null(compressed);
            if (compressed != NULL) {
                expect_uncompresses_to(codec->kind, varve_slice_of(compressed, size), raw);
                round_trips++;
            }
            free(compressed);
        }
    }

    ck_assert_uint_ge(round_trips, 10); /* on average, two for each worthwhile size */
    compressor_deinit(&compressor);
    free(block);
}

/* Each block has random bytes, which do not compress, followed by one repeated byte, which nearly
 * vanishes. A size of 0 means that the compressed form was discarded. */
TEST_EACH(compressed_form_is_kept_only_if_it_saves_an_eighth, codec, codecs)
{
    uint8_t block[4096];
    const size_t size_max = sizeof block / 8 * 7, overhead_max = 64;
    struct compressor compressor = {0};
    size_t largest_kept = 0;

    for (size_t random_bytes = 0; random_bytes <= sizeof block; random_bytes += 16) {
        struct prng prng = prng_make(random_bytes);
        memset(block, 'a', sizeof block);
        prng_bytes(&prng, block, random_bytes);
        size_t size = 0;
        free(try_compress(&compressor, codec->kind, varve_slice_of(block, sizeof block), &size));

        if (random_bytes + overhead_max < size_max)
            ck_assert_uint_ne(size, 0);
        if (random_bytes > size_max)
            ck_assert_uint_eq(size, 0);
        largest_kept = size > largest_kept ? size : largest_kept;
    }

    ck_assert_uint_gt(largest_kept, size_max - overhead_max);
    compressor_deinit(&compressor);
}

TEST(block_stays_as_it_is_if_it_is_empty_or_compression_is_off)
{
    const struct varve_slice repetitive = varve_slice_str("aaaaaaaaa"), empty = varve_slice_str("");
    struct compressor compressor = {0};
    size_t size = 0;

    ck_assert_ptr_null(try_compress(&compressor, COMPRESSION_NONE, repetitive, &size));
    ck_assert_ptr_null(try_compress(&compressor, COMPRESSION_LZ4, empty, &size));
    compressor_deinit(&compressor);
}

/* A reader would reject its size. These zeros would otherwise compress very well. */
TEST(block_above_the_size_limit_is_not_compressed)
{
    const size_t bytes = (size_t)COMPRESS_BYTES_MAX + 1;
    struct compressor compressor = {0};
    uint8_t *zeros = must_calloc(1, bytes);
    size_t size = 0;

    ck_assert_ptr_null(
        try_compress(&compressor, COMPRESSION_LZ4, varve_slice_of(zeros, bytes), &size));

    free(zeros);
    compressor_deinit(&compressor);
}

/* A newer version may have written it. With a known kind, the same garbage is corrupt. */
TEST(unknown_kind_of_compression_is_unsupported_rather_than_corrupt)
{
    const uint8_t garbage[16] = {32}; /* claims 32 bytes when uncompressed */
    for (unsigned kind = 0; kind <= UINT8_MAX; kind++) {
        uint8_t *data = NULL;
        size_t size = 0;

        const enum varve_status status =
            uncompress_block((uint8_t)kind, varve_slice_of(garbage, sizeof garbage), &data, &size);

        const bool is_known = kind == COMPRESSION_LZ4 || kind == COMPRESSION_ZSTD;
        ck_status(status, is_known ? VARVE_CORRUPT : VARVE_UNSUPPORTED);
    }
}

/* Fills `raw` with compressible bytes. Returns their compressed form like try_compress. */
static uint8_t *fill_and_compress(enum compression kind, uint8_t *raw, size_t raw_bytes,
                                  uint64_t seed, size_t *ret_size)
{
    struct prng prng = prng_make(seed);
    struct compressor compressor = {0};
    fill_block(&prng, raw, raw_bytes, /* random_percent */ 20);
    uint8_t *compressed = try_compress(&compressor, kind, varve_slice_of(raw, raw_bytes), ret_size);
    ck_assert_ptr_nonnull(compressed);
    compressor_deinit(&compressor);
    return compressed;
}

TEST_EACH(truncated_or_extended_block_is_corrupt, codec, codecs)
{
    uint8_t raw[3000];
    size_t size = 0;
    uint8_t *compressed = fill_and_compress(codec->kind, raw, sizeof raw, /* seed */ 2, &size);

    for (size_t length = 0; length < size; length++) {
        /* Put the block at the end of an allocation, so the sanitizer detects reads past it. */
        uint8_t *memory = must_calloc(1 + length, 1);
        expect_corrupt(codec->kind, varve_slice_of(memcpy(memory + 1, compressed, length), length));
        free(memory);
    }

    compressed[size] = 0; /* the memory is as large as `raw` */
    expect_corrupt(codec->kind, varve_slice_of(compressed, size + 1));
    free(compressed);
}

/* A compressed block begins with its uncompressed size. */
TEST_EACH(block_that_claims_a_wrong_size_is_corrupt, codec, codecs)
{
    uint8_t raw[3000];
    size_t size = 0;
    uint8_t *compressed = fill_and_compress(codec->kind, raw, sizeof raw, /* seed */ 2, &size);
    const struct varve_slice block = varve_slice_of(compressed, size);
    const uint32_t wrong_sizes[] = {0,
                                    1,
                                    (uint32_t)size,
                                    sizeof raw - 1,
                                    sizeof raw + 1,
                                    COMPRESS_BYTES_MAX,
                                    COMPRESS_BYTES_MAX + 1,
                                    UINT32_MAX};

    for (size_t i = 0; i < COUNT_OF(wrong_sizes); i++) {
        fixed32_encode(compressed, wrong_sizes[i]);
        expect_corrupt(codec->kind, block);
    }

    fixed32_encode(compressed, sizeof raw);
    expect_uncompresses_to(codec->kind, block, varve_slice_of(raw, sizeof raw));
    free(compressed);
}

/* Decompression must handle changed bytes safely, but need not detect them. That is the job of the
 * block checksum, which is not tested here. */
TEST_EACH(block_with_a_changed_byte_is_corrupt_or_keeps_its_size, codec, codecs)
{
    uint8_t raw[600];
    size_t size = 0, refusals = 0;
    uint8_t *compressed = fill_and_compress(codec->kind, raw, sizeof raw, /* seed */ 3, &size);
    const struct varve_slice block = varve_slice_of(compressed, size);

    for (size_t at = SIZE_FIELD_BYTES; at < size; at++) {
        for (unsigned mask = 1; mask <= UINT8_MAX; mask++) {
            uint8_t *data = NULL;
            size_t data_bytes = 0;
            compressed[at] ^= (uint8_t)mask;
            const enum varve_status status =
                uncompress_block((uint8_t)codec->kind, block, &data, &data_bytes);
            compressed[at] ^= (uint8_t)mask;

            if (status == VARVE_OK)
                ck_assert_uint_eq(data_bytes, sizeof raw);
            else
                ck_status(status, VARVE_CORRUPT);
            refusals += status != VARVE_OK;
            buffer_free(data);
        }
    }

    ck_assert_uint_gt(refusals, 100); /* the path of errors was really taken */
    free(compressed);
}
