/*
 * engine/compaction/full_disk_sweep.h: frees space on a disk that is too full for compactions, by
 * rewriting single tables without their garbage. See "Disk space" in engine/wal/README.md.
 */
#ifndef ENGINE_COMPACTION_FULL_DISK_SWEEP_H
#define ENGINE_COMPACTION_FULL_DISK_SWEEP_H

#include "engine/compaction/running_compactions.h"
#include "engine/core/background_scheduler.h"
#include "engine/core/snapshot.h"
#include "engine/manifest/table_removal.h"
#include "engine/wal/disk_reserve.h"
#include "engine/wal/wal.h"
#include "format/entry.h"

struct sweep {
    struct core *core;
    struct running_compactions *compactions;
    struct table_removal *removal;
    struct wal_set *wal;
    struct reserve *reserve;
    struct background *background;
    atomic_bool busy;           /* a sweep is running; only that sweep uses `last` */
    _Atomic uint64_t successes; /* the number of sweeps that have replaced a table */
    /* The last automatic compaction has lacked space that the disk reported, as under a quota. */
    atomic_bool is_over_quota;
    /* The last pass over all tables. If it freed nothing, the next waits until these change. */
    struct sweep_pass {
        bool replaced_nothing;
        bool thorough;              /* any gain was enough */
        bool incomplete;            /* a table was busy or could not be rewritten */
        uint64_t sequence, time_ms; /* the GC horizon when it began */
        uint64_t needed_bytes;      /* the least space in which one more table can be rewritten */
        uint64_t failed_bytes;      /* the smallest output whose write failed; UINT64_MAX: none */
        uint64_t freed_bytes;
        uint64_t pause_until_us;
    } last;
};

/* Frees disk space by rewriting tables without the entries that no reader can see. Ends when about
 * an eighth of a small disk has become free, or no table is worth a rewrite. Returns true if it has
 * replaced a table. Returns false at once if another sweep is running, or if too little has changed
 * since the last one. The calling thread must hold no locks and have no running compaction. */
bool sweep_free_space(struct sweep *sweep);
/* Like sweep_free_space, but first waits for a sweep that is running. Returns true without a sweep
 * of its own if that one has replaced a table. */
bool sweep_await_or_free_space(struct sweep *sweep);

#endif
