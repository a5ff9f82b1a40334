/*
 * engine/wal/spares.h: obsolete log segments that are kept for recycling, because their blocks are
 * already allocated. They are kept only while there is enough free space. This file does not touch
 * live segments.
 */
#ifndef ENGINE_WAL_SPARES_H
#define ENGINE_WAL_SPARES_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "os/sync.h"

#define WAL_SPARES_MAX 64

struct core;

struct wal_spares {
    struct core *core;
    struct {
        struct mutex lock; /* a leaf lock */
        uint64_t ids[WAL_SPARES_MAX];
        uint64_t segment_bytes[WAL_SPARES_MAX];
        size_t count;
    } mu;
    _Atomic uint64_t bytes; /* total size of the spare segments */
    atomic_bool wanted;     /* segments fill fast enough to make recycling worthwhile */
};
void wal_spares_init(struct wal_spares *spares, struct core *core);
void wal_spares_deinit(struct wal_spares *spares);

/* Keeps segment `id`, of size `bytes`, as a spare. Returns false if there are enough spares, none
 * are wanted, or space is short; the caller then removes the file. */
bool wal_spares_keep(struct wal_spares *spares, uint64_t id, uint64_t bytes);

/* Takes a spare segment and returns its id; 0: there is none. */
uint64_t wal_spares_take(struct wal_spares *spares);

/* Removes all spare segments. True if that freed space. */
bool wal_spares_drop(struct wal_spares *spares);

#endif
