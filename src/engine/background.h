/*
 * engine/background.h: when flushes and compactions run on the worker pool: one flush at a time,
 * one job for the log after a rotation, and as many compactions as there are workers for them. What
 * fails for lack of space, memory or file descriptors is retried after a while. "Write stalls" in
 * DESIGN.md says what stalled writers rely on. background_jobs.h knows what the jobs do.
 */
#ifndef ENGINE_BACKGROUND_H
#define ENGINE_BACKGROUND_H

#include <stdbool.h>
#include <stdint.h>

#include <varve/options.h>

#include "base/buf.h"
#include "engine/table_cache.h"
#include "os/sync.h"
#include "os/thread_pool.h"

struct core;
struct sweep;
struct write_room;

struct background_job_state {
    bool queued; /* the job is queued or running */
    bool again;  /* scheduled again meanwhile */
};

/* A manual compaction (manual.h). The queue and each caller that waits own a reference. Guarded by
 * background.lock. */
struct manual_compaction {
    struct manual_compaction *next;
    unsigned references;
    struct buf start, end; /* user keys, the end excluded; empty: no bound */
    /* Later writes are left out, because otherwise it might never end. */
    uint64_t sequence, time_ms;
    uint64_t segment_id; /* the log must be flushed up to this segment first */
    bool for_reads;      /* not requested by a caller, but by housekeeping */
    bool begun, done;
    enum varve_status status; /* the result, valid once it is done */
};

/* A job that searches for a compaction and executes it. */
struct compaction_slot {
    struct thread_job job;
    struct background *background;
    enum { COMPACTION_SLOT_IDLE, COMPACTION_SLOT_QUEUED, COMPACTION_SLOT_BUSY } state;
};

struct background {
    struct core *core;
    /* For background_jobs.c. */
    struct write_room *room;
    struct sweep *sweep;
    struct {
        struct mutex lock;
        struct cond progress; /* broadcast when a job has ended or the store's state has changed */
        uint64_t progress_count;
        struct background_job_state flush, log;
        struct compaction_slot compactions[VARVE_COMPACTION_WORKERS_MAX];
        size_t compactions_running;
        /* A search for due work, or for manual compactions, is requested. Cleared when such a
         * search begins or has failed. */
        bool due_pending, manual_pending;
        bool due_deferred; /* running compactions blocked some work in the last search */
        bool closing;      /* no new jobs start, and running compactions stop */
        enum varve_status flush_failure; /* result of the last flush */
        /* The status of the last due compaction that failed; OK after a later compaction of level
         * 0. */
        enum varve_status compaction_failure;
        uint64_t retry_at_us;             /* monotonic; 0: nothing has to be retried */
        struct manual_compaction *manual; /* a queue, oldest first */
        bool manual_passed;    /* the last search was for due work, ahead of the manual one */
        unsigned waiters;      /* threads in manual_compact */
        bool idle_compactions; /* searches for due work include idle compactions */
    } mu;
    struct thread_job flush_job, log_job;
    struct table_watcher watcher; /* schedules a check of tables in which reads found damage */
    size_t slot_count;            /* number of slots in mu.compactions */
};
void background_deinit(struct background *background);

/* The options of a pool with the given numbers of workers for flushes and short jobs, and for
 * compactions. */
struct thread_pool_options background_workers(size_t flushes, size_t compactions);

/* For any thread; wal.lock may be held. */
void background_schedule_flush(struct background *background);
void background_schedule_log(struct background *background); /* not retried after a failure */
void background_schedule_compaction(struct background *background);
/* The same, and from now on idle compactions are included, until there are none left or the store
 * is busy again. */
void background_request_idle_compactions(struct background *background);

/* Retries failed jobs whose delay has passed. True if a retry is still pending. wal.lock may be
 * held. */
bool background_retry_due(struct background *background);

/* Asserts that what a stalled writer waits for is in progress. Hold wal.lock: between a rotation
 * and the request for its flush the assertion would fail. */
void background_assert_progress(struct background *background);

/* Waits, for at most `timeout_ms`, until something has progressed since `*seen`, which the previous
 * call has set, or 0. So no progress is missed between a check of the store and the wait. In a
 * stepped store, runs one job instead, and returns false if there is none. Hold no lock. */
bool background_wait(struct background *background, uint64_t *seen, uint64_t timeout_ms);

/* Why the last flush failed, or, with `level0`, the compactions that level 0 waits for; OK once one
 * has succeeded. */
enum varve_status background_failure(struct background *background, bool level0);

/* True if a manual compaction is running or queued. */
bool background_has_manual(struct background *background);

/* True if such a job is running or queued. */
bool background_is_compacting(struct background *background);
bool background_is_flushing(struct background *background);

/* Wakes all threads in background_wait. */
void background_signal(struct background *background);
void background_signal_locked(struct background *background);

/* The following are for background_jobs.c. */

/* Requests a search of each kind, because something has changed that any of them may depend on; or
 * only queues a slot if a search is requested. The caller submits the returned slot without the
 * lock; NULL: none is needed, or all are busy, and the first that ends continues. */
struct compaction_slot *background_request_search_locked(struct background *background);
struct compaction_slot *background_queue_search_locked(struct background *background);
void background_submit_search(struct background *background, struct compaction_slot *slot);

/* True if everything that the first manual compaction includes has been flushed; false if there is
 * none. */
bool background_manual_is_ready_locked(const struct background *background);
bool background_is_compacting_locked(const struct background *background);
/* Asserts that a writer that waits for level 0 does not wait in vain. */
void background_assert_level0_locked(const struct background *background);
/* Schedules a retry of failed jobs, after a short or a long delay. */
void background_retry_later_locked(struct background *background, bool soon);

#endif
