/*
 * programs/common/key_successor.h: calculates the bounds of ranges from keys.
 */
#ifndef PROGRAMS_COMMON_KEY_SUCCESSOR_H
#define PROGRAMS_COMMON_KEY_SUCCESSOR_H

#include <varve/options.h>
#include <varve/slice.h>

#include "base/key_bounds.h"
#include "base/minmax.h"
#include "base/slice.h"

struct key_bound {
    uint8_t data[VARVE_KEY_BYTES_MAX];
    size_t size; /* 0: no bound */
};

static inline struct varve_slice key_bound_slice(const struct key_bound *bound)
{
    return varve_slice_of(bound->data, bound->size);
}

/* Sets the bound to the first key after all keys with this prefix; no bound if there is none. */
static inline void key_bound_after_prefix(struct key_bound *bound, struct varve_slice prefix)
{
    prefix.size = min_u64(prefix.size, sizeof bound->data);
    bound->size = slice_prefix_end(prefix, bound->data).size;
}

/* Sets the bound to the first key after `key`; no bound if there is none. */
static inline void key_bound_after(struct key_bound *bound, struct varve_slice key)
{
    bound->size = bounds_key_successor(key, bound->data).size;
}

#endif
