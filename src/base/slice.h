/*
 * base/slice.h: what varve/slice.h does not offer for slices. Pure.
 */
#ifndef BASE_SLICE_H
#define BASE_SLICE_H

#include <stdbool.h>

#include <varve/slice.h>

/* True if the slice contains exactly this text. */
static inline bool slice_is(struct varve_slice slice, const char *text)
{
    return varve_slice_compare(slice, varve_slice_str(text)) == 0;
}

/* The slice without its first `size` bytes, which it must have. */
static inline struct varve_slice slice_skip(struct varve_slice slice, size_t size)
{
    return varve_slice_of(slice.data + size, slice.size - size);
}

#endif
