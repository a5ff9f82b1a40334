/* base/hash.h: hashes of keys, by XXH3 with 64 bits. Thread safe. */
#ifndef BASE_HASH_H
#define BASE_HASH_H

#include <stddef.h>
#include <stdint.h>

#include <varve/slice.h>

/* With seed 0. Bloom filters on disk depend on it, so it never changes within a format version. */
uint64_t hash_bytes(const void *data, size_t size);

static inline uint64_t hash_slice(struct varve_slice s)
{
    return hash_bytes(s.data, s.size);
}

/* For hash tables. It depends on a random secret of this process, so that nobody can choose keys
 * that collide. */
uint64_t hash_for_table(struct varve_slice key);

/* Hashes an integer: each bit of `v` affects all bits of the result (murmur3's finaliser). */
static inline uint64_t hash_mix(uint64_t v)
{
    v ^= v >> 33;
    v *= 0xff51afd7ed558ccdull;
    v ^= v >> 33;
    v *= 0xc4ceb9fe1a85ec53ull;
    return v ^ (v >> 33);
}

#endif
