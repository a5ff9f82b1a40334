/*
 * engine/compaction/sweep.h: frees space on a full disk by removing deleted and overwritten entries
 * from tables when there is too little space for a compaction. See "Disk space" in
 * engine/wal/README.md.
 */
#ifndef ENGINE_COMPACTION_SWEEP_H
#define ENGINE_COMPACTION_SWEEP_H

#include "engine/compaction/running.h"
#include "engine/core/background.h"
#include "engine/core/snapshot.h"
#include "engine/manifest/removal.h"
#include "engine/wal/wal.h"
#include "format/entry.h"

/*
 * Iterates forward over one table, without the entries that newer ones hide.
 */

/* For each key, the entries in `newer` must be newer than those in `table`. An entry of `table` is
 * left out if `newer` has an entry of the same key at or below keep.sequence, because no reader can
 * see it then. Takes ownership of both iterators, even if it fails. Supports seek_first and next.
 * VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status sweep_iterator_new(struct entry_iterator *table,
                                                struct entry_iterator *newer,
                                                struct snapshots_keep keep,
                                                struct entry_iterator **ret_iterator);

/*
 * The sweep.
 */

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
