/*
 * engine/wal/reserve.h: the reserve, a file that holds disk space for operations that free space.
 * It is removed when the disk is full, and puts are refused until it is complete again. See "Disk
 * space" in README.md.
 */
#ifndef ENGINE_WAL_RESERVE_H
#define ENGINE_WAL_RESERVE_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#include "os/sync.h"

struct core;
struct wal_spares;

enum reserve_job { RESERVE_FOR_FLUSH, RESERVE_FOR_COMPACTION, RESERVE_JOBS };

struct reserve {
    struct core *core;
    struct wal_spares *spares;
    struct {
        struct mutex lock;    /* held while the reserve is written or removed */
        uint64_t retry_at_us; /* earliest retry after a failed write (monotonic time) */
        /* The monotonic time at which each kind of job may use the reserve again. */
        uint64_t job_at_us[RESERVE_JOBS];
    } mu;
    _Atomic uint64_t bytes;     /* current size of the reserve file */
    _Atomic bool released;      /* the reserve was released, or is missing on a full disk */
    _Atomic uint64_t log_bytes; /* WAL size that triggers a flush while `released` is set */
};
void reserve_init(struct reserve *reserve, struct core *core, struct wal_spares *spares);
void reserve_deinit(struct reserve *reserve);

/* Adopts the reserve that an earlier process left, or tries to create one. Call it once the read
 * state is set. */
void reserve_open(struct reserve *reserve);

/* Frees space for deletes and log maintenance that failed on a full disk: removes the spare WAL
 * segments or, if that frees nothing, the reserve. True if another attempt is worthwhile. The
 * caller may hold wal.next.lock and the locks before it in the lock order, but no others. */
bool reserve_free_space(struct reserve *reserve);
/* Like reserve_free_space, for a flush or a compaction. If the job fails even with the reserve,
 * jobs of its kind get the reserve again only after some time. */
bool reserve_free_space_for(struct reserve *reserve, enum reserve_job job);

/* Restores the reserve, or else sets the store's state to NO_SPACE. Call it after an operation that
 * may have used the reserve. */
void reserve_check(struct reserve *reserve);

/* Tries to restore the reserve if it was released. Returns false if there is still no space for it;
 * puts must then be refused. */
bool reserve_restore(struct reserve *reserve);

/* Both functions enlarge the reserve as the store grows, if there is plenty of space. reserve_adapt
 * also tries to restore it, and lets all jobs use it again. Call reserve_adapt after a successful
 * flush or compaction, and reserve_grow when only the WAL has grown. */
void reserve_adapt(struct reserve *reserve);
void reserve_grow(struct reserve *reserve);

#endif
