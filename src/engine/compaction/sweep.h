/*
 * engine/compaction/sweep.h: frees space on a full disk by removing deleted and overwritten entries
 * from tables when there is too little space for a compaction. It does not touch the write queue.
 * See "Disk space" in DESIGN.md.
 */
#ifndef ENGINE_COMPACTION_SWEEP_H
#define ENGINE_COMPACTION_SWEEP_H

#include "engine/compaction/running.h"
#include "engine/core/background.h"
#include "engine/manifest/removal.h"
#include "engine/wal/wal.h"

struct sweep {
    struct core *core;
    struct compactions *compactions;
    struct removal *removal;
    struct wal_set *wal;
    struct background *background;
    atomic_bool busy; /* a sweep is running; only that sweep uses the fields below */
    /* The last sweep that freed nothing: when it began, the delete count at that time, and how many
     * more deletes make another sweep worthwhile. */
    uint64_t found_nothing_us, deletes_seen, deletes_wanted;
};

/* Rewrites tables to drop the entries that newer ones hide, until `wanted_bytes` are free. Returns
 * true if it freed any space. The calling thread must hold no locks and have no running
 * compaction. */
bool sweep_free_space(struct sweep *sweep, uint64_t wanted_bytes);

#endif
