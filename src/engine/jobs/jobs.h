/*
 * engine/jobs/jobs.h: what the background jobs do: flushes, compactions and work on the log.
 * When they run is decided in background.h.
 */
#ifndef ENGINE_JOBS_JOBS_H
#define ENGINE_JOBS_JOBS_H

struct background;
struct compactions;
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
    const struct flush *flush;
    struct compactions *compactions;
    struct sweep *sweep;
    struct garbage *garbage;
    struct reserve *reserve;
    struct wal_set *wal;
    struct stall *stall;
    struct feed *feed;
};

/* Borrows `jobs` until background_deinit. */
void background_init(struct background *background, struct core *core, const struct jobs *jobs);

/* Stops scheduling jobs, then waits until no job is queued or running and no thread waits for a
 * manual compaction. */
void background_stop(struct background *background);

#endif
