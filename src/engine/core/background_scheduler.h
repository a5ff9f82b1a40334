/*
 * engine/core/background_scheduler.h: schedules jobs on the worker pool: one flush at a time, one
 * WAL maintenance job after a rotation, one sweep, one sample of garbage, and one compaction per
 * compaction worker. A job that fails for lack of space, memory or file descriptors is retried
 * after a delay. "Write stalls" in engine/write/README.md says what stalled writers rely on. For
 * the jobs themselves, see jobs/jobs.h.
 */
#ifndef ENGINE_CORE_BACKGROUND_SCHEDULER_H
#define ENGINE_CORE_BACKGROUND_SCHEDULER_H

#include <stdatomic.h>
#include <stdint.h>

#include <varve/options.h>

#include "base/buf.h"
#include "os/mutex.h"
#include "os/thread_pool.h"

struct core;
struct jobs;

struct background_job_state {
    bool queued; /* the job is queued or running */
    bool again;  /* the job was scheduled while `queued`, so it runs once more */
};

/* A manual compaction (manual.h). The queue holds one reference, and so does each waiting caller.
 * Guarded by background.lock. */
struct manual_compaction {
    struct manual_compaction *next;
    unsigned references;
    struct buf start, end; /* the range of user keys [start, end); an empty key is no bound */
    /* The visible sequence and the store time of the request. The compaction need not cover later
     * writes; otherwise it might never finish. */
    uint64_t sequence, time_ms;
    uint64_t segment_id;  /* the WAL must be flushed up to this segment first */
    bool for_reads;       /* requested by housekeeping, to drop garbage */
    bool discard_damaged; /* only gives up the damage in quarantined tables (discard_damage.h) */
    struct buf losses;    /* what that has lost so far */
    unsigned jobs;        /* those that are working on it; it stays queued until they have ended */
    bool is_ending;       /* a job has failed or found nothing left, so no more begin */
    bool begun, done;
    enum varve_status status; /* the result, valid once it is done */
};

/* A compaction job, which plans one compaction and executes it. Each worker has one slot. */
struct compaction_slot {
    struct thread_job job;
    struct background *background;
    enum { COMPACTION_SLOT_IDLE, COMPACTION_SLOT_QUEUED, COMPACTION_SLOT_BUSY } state;
};

struct background {
    struct core *core;
    const struct jobs *jobs; /* what the jobs work on */
    struct {
        struct mutex lock;
        struct cond progress; /* broadcast when a job has ended or the store's state has changed */
        uint64_t progress_count;
        struct background_job_state flush, log, sweep, sample;
        struct compaction_slot compactions[VARVE_COMPACTION_WORKERS_MAX];
        size_t compactions_running;
        /* True while a job is to look for an automatic or a manual compaction, respectively.
         * Cleared when such a job begins or has failed. */
        bool automatic_pending, manual_pending;
        bool automatic_deferred;         /* running compactions blocked the last planning */
        bool closing;                    /* no new jobs start, and running compactions stop */
        enum varve_status flush_failure; /* result of the last flush */
        /* The error of the last automatic compaction that failed. Reset to VARVE_OK when a
         * compaction of level 0 succeeds, or when a job finds that none is due. */
        enum varve_status compaction_failure;
        uint64_t retry_at_us;       /* monotonic time to retry failed jobs; 0: no retry pending */
        uint64_t no_space_since_us; /* since when jobs have failed for lack of space, or 0 */
        struct manual_compaction *manual; /* a queue, oldest first */
        bool manual_was_passed_over;      /* the last job preferred automatic work */
        unsigned waiters;                 /* threads in manual_compact */
        /* At some time since the open, no compaction was due, and the last sample of garbage had
         * found no work. */
        bool has_caught_up;
        bool idle_compactions; /* automatic compactions include the idle ones */
        uint64_t load_bytes;   /* what the load before those has flushed */
    } mu GUARDED;
    atomic_bool has_compacted; /* a compaction has begun since the open */
    struct thread_job flush_job, log_job, sweep_job, sample_job;
    size_t slot_count; /* number of slots in mu.compactions */
};
void background_deinit(struct background *background);

/* Any thread may call these, even with wal.lock held. */
void background_schedule_flush(struct background *background);
void background_schedule_log(struct background *background); /* not retried after a failure */
void background_schedule_sweep(struct background *background);
void background_schedule_sample(struct background *background);
void background_schedule_compaction(struct background *background);
/* Like background_schedule_compaction, but also enables idle compactions until none are left or the
 * store is busy again. `load_bytes` is what the ended load has flushed, and limits their work. */
void background_request_idle_compactions(struct background *background, uint64_t load_bytes);

/* Schedules the flush and a compaction again if the delay after a failed job has passed. Returns
 * true if a retry is still waiting for its time. wal.lock may be held. */
bool background_retry_due(struct background *background);

/* Checks that a job or a retry is pending if memtables wait for a flush or level 0 stalls writes.
 * If not, logs an error and schedules a retry. The caller must hold wal.lock, because no job is
 * pending between a rotation and the scheduling of its flush. */
void background_check_progress(struct background *background);
/* The same for level 0 alone. The caller need not hold a lock. */
void background_check_level0(struct background *background);
/* If the environment has this variable, a failed check aborts the process. Tests set it. */
#define BACKGROUND_ABORT_VARIABLE "VARVE_ABORT_IF_STUCK"

/* Waits up to `timeout_ms` for the progress counter to differ from `*seen`, then updates `*seen`
 * (start with 0). This way the caller misses no progress between checking the store and waiting. In
 * a stepped store (one without threads), runs one job instead, and returns false if there is none.
 * The caller must hold no lock. */
bool background_wait(struct background *background, uint64_t *seen, uint64_t timeout_ms);

/* Returns the error of the last flush. If that flush succeeded and `level0` is set, returns the
 * error of the last failed automatic compaction (mu.compaction_failure). A later success resets
 * each to VARVE_OK. */
enum varve_status background_failure(struct background *background, bool level0);

/* True if a manual compaction is running or queued. */
bool background_has_manual(struct background *background);

/* True if a compaction, a flush or a sweep, respectively, is running or queued. */
bool background_is_compacting(struct background *background);
bool background_is_flushing(struct background *background);
bool background_is_sweeping(struct background *background);
bool background_is_working(struct background *background); /* true for a job of any kind */

/* Wakes all threads in background_wait. */
void background_signal(struct background *background);
void background_signal_locked(struct background *background) REQUIRES(background->mu.lock);

/* The following are for jobs/jobs.c. */

/* Requests that a job looks for both automatic and manual compactions, after a change that may
 * affect either. Returns the result of background_claim_slot_locked. */
struct compaction_slot *background_request_compaction_locked(struct background *background)
    REQUIRES(background->mu.lock);
/* Claims the slot of an idle compaction worker if a compaction job is requested: marks the slot as
 * queued, and returns it. The caller submits it after unlocking. Returns NULL if no further job is
 * needed, or if all slots are busy: the first job to finish then queues the next. */
struct compaction_slot *background_claim_slot_locked(struct background *background)
    REQUIRES(background->mu.lock);
/* Hands the slot to the worker pool. Does nothing for NULL. */
void background_submit_slot(struct background *background, struct compaction_slot *slot);

/* True if the first queued manual compaction can start, because all writes that it covers are
 * flushed. False if the queue is empty, or if that request only waits for its last jobs. */
bool background_manual_is_ready_locked(const struct background *background)
    REQUIRES(background->mu.lock);
bool background_is_compacting_locked(const struct background *background)
    REQUIRES(background->mu.lock);
bool background_is_working_locked(const struct background *background)
    REQUIRES(background->mu.lock);
/* True if a job is to look for an automatic or a manual compaction, and may start. */
bool background_compaction_is_requested_locked(const struct background *background)
    REQUIRES(background->mu.lock);
/* Schedules a retry of failed jobs, unless an earlier one is pending. */
void background_retry_later_locked(struct background *background, uint64_t delay_us)
    REQUIRES(background->mu.lock);

#endif
