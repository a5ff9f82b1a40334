/*
 * base/slice.h: internal slice helpers that complement varve/slice.h. Thread safe.
 */
#ifndef BASE_SLICE_H
#define BASE_SLICE_H

#include <stdbool.h>
#include <string.h>

#include <varve/slice.h>

/* True if the slice equals `text`. */
static inline bool slice_is(struct varve_slice slice, const char *text)
{
    return varve_slice_compare(slice, varve_slice_str(text)) == 0;
}

/* Returns the slice without its first `size` bytes. `size` must not exceed the slice's size. */
static inline struct varve_slice slice_skip(struct varve_slice slice, size_t size)
{
    return varve_slice_of(slice.data + size, slice.size - size);
}

/* Copies the slice to `to`, and returns the end of the copy. An empty slice may point to NULL. */
static inline uint8_t *slice_copy(uint8_t *to, struct varve_slice slice)
{
    if (slice.size != 0)
        memcpy(to, slice.data, slice.size);
    return to + slice.size;
}

#endif
