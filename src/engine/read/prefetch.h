/*
 * engine/read/prefetch.h: starts the disk reads for the lookups of many keys, so that the disk
 * works on them at the same time. "Reads that overlap" in README.md explains the design.
 */
#ifndef ENGINE_READ_PREFETCH_H
#define ENGINE_READ_PREFETCH_H

#include "engine/read/lookup.h"

/* Prefetches for lookups in `read_state` at `sequence`, as varve_prefetch does. Blocks of large
 * values are left out unless `wants_values`. May wait for the disk. Thread safe. */
size_t prefetch_keys(const struct lookup_env *env, struct read_state *read_state, uint64_t sequence,
                     const struct varve_slice *keys, size_t count, bool wants_values);

#endif
