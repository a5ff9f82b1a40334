/*
 * engine/write/stall.h: lets writers wait for background jobs, tracks why they are slowed down or
 * stopped, and logs when a write stall begins and ends. write/write_controller.c decides when they
 * wait.
 */
#ifndef ENGINE_WRITE_STALL_H
#define ENGINE_WRITE_STALL_H

#include <stdatomic.h>

#include <varve/stats.h>

#include "engine/picker/plan.h"
#include "os/mutex.h"

struct background;
struct core;

struct stall {
    struct core *core;
    struct background *background;
    /* These two are guarded by wal.lock. `causes` has a bit for each enum varve_stall_cause that
     * the group has waited for. */
    unsigned causes GUARDED;
    uint64_t progress_seen GUARDED; /* see background_wait */
    /* The atomic fields are read without the lock. */
    _Atomic unsigned debt_percent;
    _Atomic int debt_cause;         /* enum varve_stall_cause */
    _Atomic int stop_cause;         /* why the commit leader waits now, or VARVE_STALL_BY_NOTHING */
    _Atomic bool must_rotate;       /* the last group that stalled needed a new memtable */
    _Atomic uint64_t busy_since_us; /* since when writes wait and none has ended; 0: none waits */
    _Atomic uint64_t queued_since_us; /* since when queued writes have been waiting; 0: none */
    _Atomic int refusal;              /* enum varve_status of the last group, if it was refused */
    _Atomic uint64_t refused_us;      /* time of the last refusal */
    struct {
        struct mutex lock;
        unsigned stopped;     /* threads that wait now */
        bool reported;        /* the beginning of the stall was logged */
        uint64_t reported_us; /* when it was logged */
        uint64_t quiet_us;    /* since when writes have run freely; 0: still stalled */
        uint64_t stalled_us;  /* the total stall and slowdown time at `reported_us` */
    } mu GUARDED;
};
void stall_init(struct stall *stall, struct core *core, struct background *background);
void stall_deinit(struct stall *stall);

/* Sets how far compactions are behind (the debt), by which writes are slowed down, and logs the
 * beginning of a slowdown. The debt is the larger of two percentages: that of level 0, and that of
 * the deeper levels. Call it for each new version. This function and the following may
 * be called on any thread, with any locks held except leaf locks. */
void stall_set_debt(struct stall *stall, struct compaction_debt debt);

/* Returns whether writes are to be delayed for the debt now. Takes no lock. */
bool stall_slows_writes(const struct stall *stall);

/* Returns why a write must wait before it is appended to the WAL, or VARVE_STALL_BY_NOTHING. Used
 * by the commit leader and for status reports. `must_rotate`: the write needs a new memtable. */
enum varve_stall_cause stall_cause_now(struct stall *stall, bool must_rotate);
/* Like stall_cause_now, for a memtable rotation without a write. Such a rotation does not wait for
 * level 0. */
enum varve_stall_cause stall_cause_of_rotation(struct stall *stall, bool must_rotate);
/* Returns the background error that keeps the stall from ending, or OK. If there is such an error,
 * the write fails with it instead of waiting. */
enum varve_status stall_failure(struct stall *stall, enum varve_stall_cause cause);

/* Saves the result of a commit group, so that stall_writes_failure can report why writes are
 * refused, and logs a refusal. A failure that the store's state or a write stall explains is saved
 * as VARVE_OK and not logged, because those are reported on their own. */
void stall_account_group(struct stall *stall, enum varve_status status);

/* Returns why writes are refused now, or VARVE_OK. */
enum varve_status stall_writes_failure(struct stall *stall);
/* Returns for how long writes have waited without any of them ending; 0 if none waits. */
uint64_t stall_duration_ms(struct stall *stall);
/* Returns stall_duration_ms, or how long queued writes have waited if that is longer. */
uint64_t stall_writes_wait_ms(struct stall *stall);

/* Stalls the caller until a background job ends, for at most 100 ms, and counts that as a write
 * stall for `cause`. Releases `wal_lock` meanwhile. VARVE_CANCELLED: the
 * store is about to close, see varve_interrupt. VARVE_BUSY: the store has no threads, and no job
 * that this call could run. */
MUST_CHECK enum varve_status stall_wait_for_progress_locked(struct stall *stall,
                                                            struct mutex *wal_lock,
                                                            enum varve_stall_cause cause)
    REQUIRES(wal_lock);
/* The same, for the flush or compaction that `cause` needs. If that job has failed, returns
 * VARVE_NO_SPACE or VARVE_BUSY at once. */
MUST_CHECK enum varve_status stall_wait_locked(struct stall *stall, struct mutex *wal_lock,
                                               enum varve_stall_cause cause) REQUIRES(wal_lock);

/* Logs the end of a stall after writes have run freely for a while. Call it regularly. Returns true
 * if writes run freely again, but not yet for long enough to log that. */
bool stall_check_end(struct stall *stall);

#endif
