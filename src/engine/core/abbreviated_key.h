/*
 * engine/core/abbreviated_key.h: the first 8 bytes of a user key as a number, so that most
 * comparisons need not read the keys.
 */
#ifndef ENGINE_CORE_ABBREVIATED_KEY_H
#define ENGINE_CORE_ABBREVIATED_KEY_H

#include <stdint.h>
#include <string.h>

#include <varve/slice.h>

#include "base/minmax.h"
#include "format/entry.h"

#define ABBREVIATED_KEY_BYTES 8u

/* Returns the key's first 8 bytes as a big-endian number, padded with zeros. If two keys have
 * different prefixes, the key with the smaller prefix is smaller: at the first byte that differs,
 * either both keys have a byte, or one has ended and its padding is less than the other's byte.
 * Equal prefixes decide nothing ("a" and "a\0"): use key_compare_behind_prefix. */
static inline uint64_t abbreviated_key(struct varve_slice user_key)
{
    uint64_t bytes = 0;
    if (user_key.size >= ABBREVIATED_KEY_BYTES)
        memcpy(&bytes, user_key.data, ABBREVIATED_KEY_BYTES);
    else if (user_key.size > 0)
        memcpy(&bytes, user_key.data, user_key.size);
    return __builtin_bswap64(bytes);
}

/* Returns the abbreviated_key of the bytes that follow `common`, with which most keys are expected
 * to begin. A key that does not begin with `common` maps to 0 if it sorts before `common`, and to
 * UINT64_MAX if after. So a smaller key never has a greater number. If the numbers are equal,
 * compare the whole keys. */
static inline uint64_t abbreviated_key_behind(struct varve_slice common,
                                              struct varve_slice user_key)
{
    size_t shorter = min_u64(common.size, user_key.size);
    int order = shorter > 0 ? memcmp(user_key.data, common.data, shorter) : 0;
    if (order != 0)
        return order < 0 ? 0 : UINT64_MAX;
    if (user_key.size < common.size)
        return 0;
    return abbreviated_key(varve_slice_of(user_key.data + shorter, user_key.size - shorter));
}

/* Shortens the keys' common prefix so that the shortest key still has 8 bytes after it. With the
 * shorter prefix, abbreviated_key_behind distinguishes keys equally well, and more keys match it.
 */
static inline struct varve_slice abbreviated_key_expect(struct varve_slice common,
                                                        size_t shortest_bytes)
{
    const size_t most = left_of(shortest_bytes, ABBREVIATED_KEY_BYTES);
    return varve_slice_of(common.data, min_u64(common.size, most));
}

/* The length of the common prefix of two keys, at most `most`. */
static inline size_t key_common_bytes(struct varve_slice a, struct varve_slice b, size_t most)
{
    most = min_u64(min_u64(most, a.size), b.size);
    size_t same = 0;
    while (same < most && a.data[same] == b.data[same])
        same++;
    return same;
}

/* Compares two user keys for which abbreviated_key returns the same number. */
static inline int key_compare_behind_prefix(struct varve_slice a, struct varve_slice b)
{
    if (a.size <= ABBREVIATED_KEY_BYTES || b.size <= ABBREVIATED_KEY_BYTES)
        return (a.size > b.size) - (a.size < b.size);
    return user_key_compare(
        varve_slice_of(a.data + ABBREVIATED_KEY_BYTES, a.size - ABBREVIATED_KEY_BYTES),
        varve_slice_of(b.data + ABBREVIATED_KEY_BYTES, b.size - ABBREVIATED_KEY_BYTES));
}

#endif
