/*
 * engine/write/write_controller.h: makes room for writes: rotates a full memtable, stops writes
 * while flushes and compactions are too far behind, and keeps to the limit on memory. It leaves
 * disk space to write/disk_admission.h.
 */
#ifndef ENGINE_WRITE_WRITE_CONTROLLER_H
#define ENGINE_WRITE_WRITE_CONTROLLER_H

#include <stddef.h>
#include <stdint.h>

#include "base/status.h"
#include "engine/wal/wal.h"

struct background;
struct block_cache;
struct core;
struct iterators;
struct memtable_pool;
struct reserve;
struct stall;
struct table_cache;
struct read_state_slot;
struct write_size;
struct disk_admission;

struct write_controller {
    struct core *core;
    struct wal_set *wal;
    struct read_state_slot *read_state;
    struct background *background;
    struct stall *stall;
    struct reserve *reserve;
    struct disk_admission *space;
    struct iterators *iterators;
    struct memtable_pool *memtables;
    struct table_cache *tables;
    struct block_cache *blocks;
    /* Both are monotonic times, under wal.lock. */
    uint64_t grow_at_us GUARDED;        /* the earliest retest of whether the WAL can grow */
    uint64_t rejected_until_us GUARDED; /* until when the last rejection counts as recent */
};

/* The *_locked functions below release wal.lock while they wait for a flush or a
 * compaction. */

/* Makes room for `size` in the memtable and in the active segment, and seals the previous segment
 * if that is necessary. A replica sleeps first if compactions are behind. VARVE_READ_ONLY,
 * VARVE_NO_SPACE, VARVE_BUSY, VARVE_NO_MEMORY, VARVE_NO_FILES, VARVE_CANCELLED (see
 * varve_interrupt): nothing was written. After VARVE_NO_SPACE, a group with only deletes may still
 * succeed. */
MUST_CHECK enum varve_status write_controller_find_locked(struct write_controller *controller,
                                                          const struct write_size *size)
    REQUIRES(controller->wal->lock);

/* Waits until the store can take `ranges` more range tombstones, as long as a background job is at
 * work that can remove some. Call it without a lock, after a range deletion was refused; the
 * refusal has scheduled such a job. VARVE_OK: another attempt may succeed. VARVE_BUSY: there is no
 * such job. VARVE_CANCELLED. */
MUST_CHECK enum varve_status write_controller_await_ranges(struct write_controller *controller,
                                                           size_t ranges);

/* Rotates the memtable, even an empty one, for a flush or a checkpoint. Uses the reserve on a full
 * disk. Returns the errors of wal_rotate_locked. */
MUST_CHECK enum varve_status write_controller_rotate_locked(struct write_controller *controller)
    REQUIRES(controller->wal->lock);

/* Puts the store in state NO_SPACE if the disk has no room for an ordinary write. Call it at the
 * open, so that a restart doesn't make a full disk look healthy. */
void write_controller_check_room(struct write_controller *controller);
/* Ends that state for the WAL if there is room again, even if nobody writes. Do not hold
 * wal.lock. */
void write_controller_recheck_room(struct write_controller *controller);

#endif
