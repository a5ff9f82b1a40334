/*
 * format/bloom.h: a cache-line-blocked Bloom filter (Putze, Sanders, Singler, 2007). A hash selects
 * one 64-byte line and all its probes stay within that line, so a lookup touches one cache line if
 * the filter is aligned to 64 bytes in memory.
 *
 *   filter: lines of 64 bytes, probes per key (1 byte, 1 to 14), layout number (1 byte, 1)
 *
 * Layout 1: the line is (upper 32 bits of the hash) * (number of lines) / 2^32. The bits within the
 * line come from hash * 0x9e3779b97f4a7c15: seven probes of 9 bits each, from the top bit down.
 * Probes 8 to 14 come from that product times the same constant again. Bit b of a line is bit b
 * mod 8 of its byte b / 8.
 */
#ifndef FORMAT_BLOOM_H
#define FORMAT_BLOOM_H

#include "base/buf.h"

#define BLOOM_LINE_BYTES 64u
#define BLOOM_TRAILER_BYTES 2u
#define BLOOM_BITS_PER_KEY_MAX 32u

/* Appends a filter over `count` hashes of user keys (base/hash.h); duplicates are allowed.
 * bits_per_key is 1 to BLOOM_BITS_PER_KEY_MAX. VARVE_NO_MEMORY, VARVE_TOO_LARGE (over 2^32 - 1
 * lines). */
MUST_CHECK enum varve_status bloom_build(const uint64_t *hashes, size_t count, size_t bits_per_key,
                                         struct buf *out);
/* True when the size and the trailer are those of a filter. */
bool bloom_is_valid(struct varve_slice filter);
/* False: the key is definitely not in the set. Needs a valid filter. */
bool bloom_may_contain(struct varve_slice filter, uint64_t hash);
/* Writes a filter of `size` bytes that matches every key. False when no filter has that size. */
bool bloom_pass_all(uint8_t *data, size_t size);
void bloom_prefetch(struct varve_slice filter, uint64_t hash);

/* The functions below support readers that keep only a part of a filter in memory. `size` is the
 * size of the whole filter in bytes. */
uint8_t bloom_probes(struct varve_slice filter);
bool bloom_shape_is_valid(uint64_t size, unsigned probes);
size_t bloom_line_offset(uint64_t size, uint64_t hash);
bool bloom_line_may_contain(const uint8_t line[BLOOM_LINE_BYTES], unsigned probes, uint64_t hash);

#endif
