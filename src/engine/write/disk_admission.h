/*
 * engine/write/disk_admission.h: finds disk space for a commit group, and decides which writes a
 * full disk still takes. Puts are refused first, so that deletes, which lead to free space, remain
 * possible. See "Disk space" in wal/README.md.
 *
 * The functions need wal.lock, except where noted. Those that wait for background jobs release it
 * meanwhile.
 */
#ifndef ENGINE_WRITE_DISK_ADMISSION_H
#define ENGINE_WRITE_DISK_ADMISSION_H

#include <stdint.h>

#include "base/status.h"
#include "engine/wal/wal.h"

struct background;
struct core;
struct read_state_slot;
struct reserve;
struct stall;
struct write_size;

struct disk_admission {
    struct core *core;
    struct wal_set *wal;
    struct read_state_slot *read_state;
    struct background *background;
    struct stall *stall;
    struct reserve *reserve;
};

/* Returns the disk space that further writes may take, for varve_replica_headroom_bytes. Needs no
 * lock. */
uint64_t disk_admission_room_bytes(const struct disk_admission *admission);

/* Refuses puts with VARVE_NO_SPACE while the reserve is in use or a memtable cannot be flushed. */
MUST_CHECK enum varve_status disk_admission_admit_puts_locked(struct disk_admission *admission)
    REQUIRES(admission->wal->lock);

/* Decides whether a group without puts may be written. On a full disk, deletes use the reserve,
 * a file of space set aside for that. They must not use it up before the data that they delete has
 * been freed, so this may wait. VARVE_NO_SPACE, and the errors of
 * stall_wait_for_progress_locked. */
MUST_CHECK enum varve_status disk_admission_admit_deletes_locked(struct disk_admission *admission,
                                                                 const struct write_size *size)
    REQUIRES(admission->wal->lock);

/* True if the memtable must be rotated before this group of deletes. While the reserve is released,
 * deletes must be flushed before their WAL consumes the freed space. */
bool disk_admission_deletes_are_due(const struct disk_admission *admission,
                                    const struct write_size *size) REQUIRES(admission->wal->lock);

/* Allocates disk blocks for the group's frame. VARVE_NO_SPACE, VARVE_READ_ONLY. Sets
 * wal.must_rotate if a new segment may have room although this one has none. */
MUST_CHECK enum varve_status disk_admission_extend_segment_locked(struct disk_admission *admission,
                                                                  const struct write_size *size)
    REQUIRES(admission->wal->lock);

/* Frees disk space, or waits for a job that may, and returns true if another attempt is worthwhile.
 * Call it after VARVE_NO_SPACE, before the group has written anything. `*waits` counts the group's
 * waits, from 0. */
bool disk_admission_free_locked(struct disk_admission *admission, const struct write_size *size,
                                unsigned *waits) REQUIRES(admission->wal->lock);

/* Rotates the memtable if the disk is full, because only a flush frees its WAL segment. Does
 * nothing if the segment is too short to be worth it. For use when no writes arrive. */
void disk_admission_rotate_if_full_locked(struct disk_admission *admission)
    REQUIRES(admission->wal->lock);

#endif
