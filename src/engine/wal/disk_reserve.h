/*
 * engine/wal/disk_reserve.h: the reserve, a file that holds disk space for operations that free
 * space. It is removed when the disk is full, and puts are refused until it is complete again. See
 * "Disk space" in README.md.
 */
#ifndef ENGINE_WAL_DISK_RESERVE_H
#define ENGINE_WAL_DISK_RESERVE_H

#include <stdatomic.h>
#include <stdint.h>

#include "os/mutex.h"

struct core;
struct wal_set;

struct reserve {
    struct core *core;
    struct wal_set *wal;
    struct {
        struct mutex lock;    /* held while the reserve is written or removed */
        uint64_t retry_at_us; /* earliest retry after a failed write (monotonic time) */
    } mu GUARDED;
    _Atomic uint64_t bytes;       /* current size of the reserve file */
    _Atomic bool released;        /* the reserve was released, or is missing on a full disk */
    _Atomic uint64_t log_bytes;   /* WAL size that triggers a flush while `released` is set */
    _Atomic uint64_t floor_bytes; /* the part of the released space that is left to sweeps */
    atomic_uint jobs;             /* between reserve_job_begin and reserve_job_end */
};
void reserve_init(struct reserve *reserve, struct core *core, struct wal_set *wal);
void reserve_deinit(struct reserve *reserve);

/* Adopts the reserve file (disk space held back for deletes and flushes) that an earlier process
 * left, or tries to create one. Call it once the read state is set. */
void reserve_open(struct reserve *reserve);

/* Frees space for deletes and jobs that failed on a full disk: removes the kept and spare WAL
 * segments or, if that frees nothing, the reserve. True if another attempt is worthwhile. The
 * caller may hold wal.lock and wal.full.lock, but no other lock. */
bool reserve_free_space(struct reserve *reserve);

/* Like reserve_free_space, for a job that repeats its attempt. `*attempts` counts the job's calls,
 * from 0. Returns false after a few: puts may restore the reserve during each attempt, so a failure
 * that space doesn't cure would repeat forever. */
bool reserve_free_for_retry(struct reserve *reserve, unsigned *attempts);

/* Returns the free space, plus what removing the reserve and the kept and spare segments would
 * free. */
uint64_t reserve_available_bytes(struct reserve *reserve);
/* The size to which the reserve grows before the disk is full. */
uint64_t reserve_final_bytes(const struct reserve *reserve);
/* Frees space until `bytes` are free. If that is impossible, frees nothing and returns false. */
bool reserve_make_room(struct reserve *reserve, uint64_t bytes);

/* These enclose a job that may release the reserve, so that puts do not restore it while the job
 * needs the space. reserve_job_end restores and enlarges it as far as possible. */
void reserve_job_begin(struct reserve *reserve);
void reserve_job_end(struct reserve *reserve);

/* True if the reserve is released, and the available space has fallen below the floor: the part
 * that deletes must leave to sweeps. */
bool reserve_is_low(struct reserve *reserve);
/* True if `bytes` of WAL, and as many for their table, fit without going below that floor. */
bool reserve_can_spare(struct reserve *reserve, uint64_t bytes);
/* Lowers the floor to half of the available space, so that deletes may use the other half. Call it
 * when a sweep finds nothing to free. */
void reserve_lower_floor(struct reserve *reserve);

/* Restores the reserve, or else sets the store's state to NO_SPACE. Call it after an operation that
 * may have used the reserve. */
void reserve_check(struct reserve *reserve);

/* Tries to write the reserve file again if a full disk has released it. Returns false if there is
 * still no space for it; puts must then be refused. */
bool reserve_restore(struct reserve *reserve);

/* Enlarges the reserve file as the store grows, if there is space, by at most `step_bytes_max`.
 * That waits for the disk. Leaves a released reserve to reserve_restore. */
void reserve_grow(struct reserve *reserve, uint64_t step_bytes_max);

/* The most that a commit adds, because all writes wait meanwhile. When the disk becomes nearly
 * full, up to 256 MiB are missing at once. Later commits and the next flush add the rest. */
#define RESERVE_COMMIT_STEP_BYTES ((uint64_t)1 << 20)

#endif
