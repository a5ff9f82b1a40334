/*
 * engine/core/snapshot.h: registered snapshots, and the GC horizon that follows from them. Thread
 * safe.
 */
#ifndef ENGINE_CORE_SNAPSHOT_H
#define ENGINE_CORE_SNAPSHOT_H

#include <stdatomic.h>

#include <varve/db.h>

#include "base/cache_line.h"
#include "base/status.h"
#include "os/mutex.h"
#include "os/thread.h"

struct varve_snapshot {
    struct varve_snapshot *older, *newer;
    unsigned stripe; /* the list that it is in */
    uint64_t sequence;
    uint64_t time_ms; /* store time at which it was taken; used for expiry checks */
};

/* Each iterator is a snapshot, so there is a list for each processor. */
struct snapshots {
    struct snapshot_list {
        struct cache_line_pad pad;
        struct mutex lock;
        _Atomic uint64_t horizon; /* the sequence of `oldest`; UINT64_MAX if there is none */
        struct varve_snapshot *oldest GUARDED, *newest GUARDED;
        uint64_t latest_ms GUARDED; /* the latest time given to a snapshot or a compaction */
    } lists[PROCESSOR_STRIPES];
    struct cache_line_pad pad;
};

void snapshots_init(struct snapshots *snapshots);
void snapshots_deinit(struct snapshots *snapshots); /* no snapshot may be left */

/* Registers `snapshot` at the sequence `*visible`, which it reads under the list's lock. The
 * snapshot's time is `time_ms`, but no earlier than any time that snapshots_keep has returned: a
 * compaction may already have dropped entries that expired before then. */
void snapshots_add(struct snapshots *snapshots, const _Atomic uint64_t *visible, uint64_t time_ms,
                   struct varve_snapshot *snapshot);
/* Gives all later snapshots at least this time. A replica calls it before it publishes an entry, so
 * that no snapshot has the entry's writes and an earlier time. */
void snapshots_raise_time(struct snapshots *snapshots, uint64_t time_ms);
void snapshots_remove(struct snapshots *snapshots, const struct varve_snapshot *snapshot);

/* The sequence of the oldest snapshot, or UINT64_MAX. Takes no lock, so it is only advice. */
uint64_t snapshots_horizon(const struct snapshots *snapshots);

#define SNAPSHOTS_KEPT_MAX THRESHOLD(64u, 3)

/* What a flush or compaction must keep for readers; snapshots_keep() fills it in under all locks.
 * `sequence` is the GC horizon: min(oldest snapshot, visible). `time_ms` is the time for expiry
 * checks: `now_ms`, or the oldest snapshot's time if that is earlier. */
struct snapshots_keep {
    uint64_t sequence;
    uint64_t time_ms;
    /* The sequences at which readers may read. Future snapshots use `visible` or higher.
     * `sequences` lists those of existing snapshots in ascending order; any that did not fit lie
     * between the last one listed and `newest`. */
    uint64_t visible, newest;
    size_t count;
    uint64_t sequences[SNAPSHOTS_KEPT_MAX];
};

/* Returns what a flush or compaction must keep for readers: the sequences of the registered
 * snapshots, the oldest of which is the GC horizon, and the time up to which expired entries may be
 * dropped. `*visible` is the sequence that a new reader would get. */
struct snapshots_keep snapshots_keep(struct snapshots *snapshots, const _Atomic uint64_t *visible,
                                     uint64_t now_ms);
/* For a store that has no readers yet. */
#define SNAPSHOTS_KEEP_NONE ((struct snapshots_keep){.sequence = UINT64_MAX, .visible = UINT64_MAX})
/* True if a reader may see the entry at `sequence`, given that the next newer entry of the same key
 * has the sequence `newer`. */
bool snapshots_keep_needs(const struct snapshots_keep *keep, uint64_t sequence, uint64_t newer);

#endif
