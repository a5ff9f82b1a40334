/*
 * All probes of a key are bit fields of one product, its hash times a constant. A lookup is
 * therefore one multiplication, one cache miss and a few shifts, without a branch. Seven fields of
 * nine bits use 63 bits of the product; more probes need a second one.
 */
#include "format/bloom.h"

#include <assert.h>
#include <string.h>

#include "base/coding.h"
#include "base/minmax.h"

#define LINE_BITS_LOG2 9u /* 512 bits */
#define LAYOUT 1u
#define PROBES_MAX 14u
#define PROBES_PER_PRODUCT 7u
#define PREFETCH_KEYS 8u                        /* bloom_build prefetches this many keys ahead */
#define MULTIPLIER UINT64_C(0x9e3779b97f4a7c15) /* 2^64 / golden ratio, odd */

/* Returns the number of bits to set for each key.
 *
 * The optimum for a standard Bloom filter is ln 2 times the bits per key. A blocked filter does
 * better with slightly fewer probes, because keys are not spread evenly over lines. With 1,000,000
 * keys at 10 bits, the false positive rates of 5, 6, 7 and 8 probes are 1.05 %, 0.97 %, 0.98 %
 * and 1.04 %. */
static unsigned probes_for(size_t bits_per_key)
{
    size_t probes = bits_per_key * 65 / 100;
    if (probes < 1)
        return 1;
    return probes > PROBES_MAX ? PROBES_MAX : (unsigned)probes;
}

/* Maps a hash to one of `lines` lines, by a multiplication instead of a division. */
static inline size_t line_of(uint64_t hash, uint64_t lines)
{
    return (size_t)(((hash >> 32) * lines) >> 32);
}

/* Takes the position of a bit in a line from the top of `*product`. */
static inline unsigned take_bit_position(uint64_t *product)
{
    unsigned bit = (unsigned)(*product >> (64 - LINE_BITS_LOG2));
    *product <<= LINE_BITS_LOG2;
    return bit;
}

enum varve_status bloom_build(const uint64_t *hashes, size_t count, size_t bits_per_key,
                              struct buf *out)
{
    assert(bits_per_key >= 1 && bits_per_key <= BLOOM_BITS_PER_KEY_MAX);
    const size_t line_bits = (size_t)1 << LINE_BITS_LOG2;
    if (count > SIZE_MAX / BLOOM_BITS_PER_KEY_MAX - line_bits)
        return status_raise(VARVE_TOO_LARGE);
    const size_t lines = max_u64((count * bits_per_key + line_bits - 1) / line_bits, 1);
    if (lines > UINT32_MAX)
        return status_raise(VARVE_TOO_LARGE);

    const unsigned probes = probes_for(bits_per_key);
    const size_t start = out->size;
    RETURN_UNLESS_OK(buf_append_zeros(out, lines * BLOOM_LINE_BYTES + BLOOM_TRAILER_BYTES));

    /* All bits of a key lie in one cache line. Their positions are taken from a product of its
     * hash, and from a second product when the first is used up. */
    uint8_t *filter = out->data + start;
    for (size_t i = 0; i < count; i++) {
        if (i + PREFETCH_KEYS < count)
            __builtin_prefetch(
                filter + line_of(hashes[i + PREFETCH_KEYS], lines) * BLOOM_LINE_BYTES, 1);
        uint8_t *line = filter + line_of(hashes[i], lines) * BLOOM_LINE_BYTES;
        uint64_t first = hashes[i] * MULTIPLIER, product = first;
        for (unsigned probe = 0; probe < probes; probe++) {
            if (probe == PROBES_PER_PRODUCT)
                product = first * MULTIPLIER;
            unsigned bit = take_bit_position(&product);
            line[bit / 8] |= (uint8_t)(1u << bit % 8);
        }
    }

    /* The trailer follows the last line. */
    filter[lines * BLOOM_LINE_BYTES] = (uint8_t)probes;
    filter[lines * BLOOM_LINE_BYTES + 1] = LAYOUT;
    return VARVE_OK;
}

uint8_t bloom_probes(struct varve_slice filter)
{
    return filter.data[filter.size - BLOOM_TRAILER_BYTES];
}

bool bloom_shape_is_valid(uint64_t size, unsigned probes)
{
    return size > BLOOM_LINE_BYTES && size % BLOOM_LINE_BYTES == BLOOM_TRAILER_BYTES &&
           size / BLOOM_LINE_BYTES <= UINT32_MAX && probes >= 1 && probes <= PROBES_MAX;
}

bool bloom_is_valid(struct varve_slice filter)
{
    return filter.size >= BLOOM_TRAILER_BYTES && filter.data[filter.size - 1] == LAYOUT &&
           bloom_shape_is_valid(filter.size, bloom_probes(filter));
}

bool bloom_pass_all(uint8_t *data, size_t size)
{
    if (size < BLOOM_LINE_BYTES + BLOOM_TRAILER_BYTES)
        return false;
    memset(data, 0xff, size - BLOOM_TRAILER_BYTES);
    data[size - BLOOM_TRAILER_BYTES] = 1; /* one probe per key */
    data[size - BLOOM_TRAILER_BYTES + 1] = LAYOUT;
    return bloom_is_valid(varve_slice_of(data, size));
}

static inline size_t line_offset(uint64_t size, uint64_t hash)
{
    return line_of(hash, size / BLOOM_LINE_BYTES) * BLOOM_LINE_BYTES;
}

/* Returns whether all `probes` bits that bloom_build sets for this hash are set in `line`, one
 * cache line of a Bloom filter. False means that the key is definitely absent. */
static inline bool line_may_contain(const uint8_t *line, unsigned probes, uint64_t hash)
{
    /* The positions of the bits are the fields of a product of the hash. Bit 0 of `all_set`
     * collects the bits without a branch; its other bits are 0. */
    const unsigned first_probes = (unsigned)min_u64(probes, PROBES_PER_PRODUCT);
    const uint64_t first_product = hash * MULTIPLIER;
    unsigned all_set = 1;
    uint64_t product = first_product;
    for (unsigned probe = 0; probe < first_probes; probe++) {
        unsigned bit = take_bit_position(&product);
        all_set &= line[bit / 8] >> bit % 8;
    }
    if (all_set == 0) /* nearly every absent key ends here */
        return false;

    /* The first product is used up, so further probes come from a second one. */
    product = first_product * MULTIPLIER;
    for (unsigned probe = first_probes; probe < probes; probe++) {
        unsigned bit = take_bit_position(&product);
        all_set &= line[bit / 8] >> bit % 8;
    }
    return all_set & 1;
}

bool bloom_may_contain(struct varve_slice filter, uint64_t hash)
{
    const unsigned probes = bloom_probes(filter);
    return line_may_contain(filter.data + line_offset(filter.size, hash), probes, hash);
}

void bloom_prefetch(struct varve_slice filter, uint64_t hash)
{
    __builtin_prefetch(filter.data + line_offset(filter.size, hash));
}

size_t bloom_line_offset(uint64_t size, uint64_t hash)
{
    return line_offset(size, hash);
}

bool bloom_line_may_contain(const uint8_t line[BLOOM_LINE_BYTES], unsigned probes, uint64_t hash)
{
    return line_may_contain(line, probes, hash);
}
