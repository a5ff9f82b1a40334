/*
 * base/key_bounds.h: arithmetic on the bounds of a range of keys. A start is inclusive, an end is
 * exclusive, and an empty slice is no bound. Results borrow from the arguments. Thread safe.
 */
#ifndef BASE_KEY_BOUNDS_H
#define BASE_KEY_BOUNDS_H

#include <varve/options.h>
#include <varve/slice.h>

#include "base/slice.h"

/* Returns the start of the keys that satisfy both starts. */
static inline struct varve_slice bounds_narrower_start(struct varve_slice a, struct varve_slice b)
{
    return varve_slice_compare(a, b) >= 0 ? a : b;
}

/* Returns the end of the keys that satisfy both ends. */
static inline struct varve_slice bounds_narrower_end(struct varve_slice a, struct varve_slice b)
{
    return b.size == 0 || (a.size > 0 && varve_slice_compare(a, b) <= 0) ? a : b;
}

static inline bool bounds_are_empty(struct varve_slice start, struct varve_slice end)
{
    return end.size > 0 && varve_slice_compare(start, end) >= 0;
}

/* Writes the smallest key that is greater than `key` to `to`, and returns it, or an empty slice if
 * there is none. `to` needs room for one byte more than `key`, but at most for the longest key. */
static inline struct varve_slice bounds_key_successor(struct varve_slice key, uint8_t *to)
{
    if (key.size >= VARVE_KEY_BYTES_MAX) /* no byte can be appended */
        return slice_prefix_end(varve_slice_of(key.data, VARVE_KEY_BYTES_MAX), to);
    *slice_copy(to, key) = 0;
    return varve_slice_of(to, key.size + 1);
}

#endif
