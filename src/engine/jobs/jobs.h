/*
 * engine/jobs/jobs.h: what the background jobs do: flushes, compactions, sweeps, samples of garbage
 * and work on the WAL. core/background_scheduler.h decides when they run.
 */
#ifndef ENGINE_JOBS_JOBS_H
#define ENGINE_JOBS_JOBS_H

#include <stdint.h>

struct background;
struct running_compactions;
struct core;
struct feed;
struct flush;
struct garbage;
struct reserve;
struct stall;
struct sweep;
struct wal_set;

/* The parts of the store that the jobs work on. */
struct jobs {
    struct flush *flush;
    struct running_compactions *compactions;
    struct sweep *sweep;
    struct garbage *garbage;
    struct reserve *reserve;
    struct wal_set *wal;
    struct stall *stall;
    struct feed *feed;
};

/* Borrows `jobs` until background_deinit. */
void background_init(struct background *background, struct core *core, const struct jobs *jobs);

/* Before a close: waits until no compaction is due and no garbage is left to remove, unless the
 * store has already been in that state since it was opened. Also returns when a job has failed,
 * when a manual compaction is queued, when a close's part of the work is done, and at the
 * monotonic time `until_us`. No writes may arrive meanwhile. */
void background_catch_up(struct background *background, uint64_t until_us);

/* Stops scheduling jobs, then waits until no job is queued or running and no thread waits for a
 * manual compaction. */
void background_stop(struct background *background);

#endif
