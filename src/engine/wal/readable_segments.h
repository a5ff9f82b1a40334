/*
 * engine/wal/readable_segments.h: the list of WAL segments that subscribers can read, and the
 * revisions in each. First come the kept ones, which are flushed, then the live ones. Their ids
 * have no gap. See "What is kept" in engine/changes/README.md. Thread safe.
 */
#ifndef ENGINE_WAL_READABLE_SEGMENTS_H
#define ENGINE_WAL_READABLE_SEGMENTS_H

#include <stdatomic.h>

#include "base/buf.h"
#include "format/manifest_edit.h"
#include "os/mutex.h"

struct wal_segment {
    struct manifest_segment meta; /* `length` covers the visible commits */
    uint64_t file_bytes;          /* 0 while it is live */
};

struct wal_segments {
    /* While `is_watched` is set, the commit leader calls `grew` after each group. */
    atomic_bool is_watched;
    void (*grew)(struct wal_segments *segments);
    _Atomic uint64_t kept_bytes;
    struct {
        struct mutex lock; /* a leaf lock */
        struct buf all;    /* array of struct wal_segment; not empty once the store is open */
        size_t kept_count;
        /* The last revision of the segment that left the list last; UINT64_MAX: none has. Only a
         * skip of revisions can lie between it and the first segment. */
        uint64_t dropped_last;
    } mu GUARDED;
};

void wal_segments_init(struct wal_segments *segments);
void wal_segments_deinit(struct wal_segments *segments);

/* Appends a segment; one with `file_bytes` is a kept one. This and wal_segments_clear are for
 * recovery. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status wal_segments_add(struct wal_segments *segments,
                                              const struct wal_segment *segment);
void wal_segments_clear(struct wal_segments *segments);

/* Allocates room for the next wal_segments_begin. The caller holds wal.lock, as for the next two
 * functions. */
MUST_CHECK enum varve_status wal_segments_reserve(struct wal_segments *segments);
/* Appends an empty segment `id` that follows `revision`, unless the list has it. */
void wal_segments_begin(struct wal_segments *segments, uint64_t id, uint64_t revision);
/* Shows a commit group, which ends at `length` in the last segment, to subscribers and sets
 * `*visible` for all other readers, in one step. */
void wal_segments_publish(struct wal_segments *segments, uint64_t length, uint64_t revision,
                          _Atomic uint64_t *visible);
/* The same for a commit without a frame: the last segment, which is empty, now follows `revision`.
 * The caller holds wal.lock, and wakes the subscribers. */
void wal_segments_skip(struct wal_segments *segments, uint64_t revision, _Atomic uint64_t *visible);

/* The first and the last segment, at one moment. */
struct wal_bounds {
    struct manifest_segment first, last;
};
struct wal_bounds wal_segments_bounds(struct wal_segments *segments);
/* Finds the first segment with a commit after `position`, or else the last one.
 * VARVE_HISTORY_GONE: `position` is before the first segment. */
MUST_CHECK enum varve_status wal_segments_after(struct wal_segments *segments, uint64_t position,
                                                struct manifest_segment *ret_segment);
/* Checks that a subscriber can resume at the revision `position`: the store has been at that
 * revision, and all commits since are in the list. VARVE_HISTORY_GONE: they have been dropped.
 * VARVE_HISTORY_CHANGED: the store has skipped that revision, or has not reached it. */
MUST_CHECK enum varve_status wal_segments_check(struct wal_segments *segments, uint64_t position);

/* Records in `edit` that the live segments up to `id`, which are being flushed, are kept for
 * subscribers from `now_ms` on. Also records which is the first kept segment. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status wal_segments_to_edit(struct wal_segments *segments, uint64_t id,
                                                  uint64_t now_ms, struct manifest_edit *edit);
/* Marks the live segments up to `id`, which have been flushed, as kept for subscribers since
 * `now_ms`. `file_bytes` is the size of the file of segment `id`, or 0 if unknown. False if the
 * list begins after `id`, so that nothing is kept. */
bool wal_segments_keep(struct wal_segments *segments, uint64_t id, uint64_t file_bytes,
                       uint64_t now_ms);

/* The oldest kept segment is dropped if any of three rules says so. */
struct wal_drop_rules {
    uint64_t max_bytes;  /* all together are larger than this */
    uint64_t through_id; /* its id is at most this */
    /* It has been kept since before `expired_ms`, and a subscriber at `position` can do without. */
    uint64_t expired_ms, position;
};
/* Removes the oldest kept segment from the list if one of the rules says so, and returns its id.
 * Returns 0 if it stays, or if there is none. */
uint64_t wal_segments_drop(struct wal_segments *segments, const struct wal_drop_rules *rules);

#endif
