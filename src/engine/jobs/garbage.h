/*
 * engine/jobs/garbage.h: the policy that bounds the garbage in tables. A background job samples the
 * store, and marks the tables whose rewrite pays; the planner then compacts them. See "Garbage" in
 * README.md. Thread safe; callers hold no lock.
 */
#ifndef ENGINE_JOBS_GARBAGE_H
#define ENGINE_JOBS_GARBAGE_H

#include "engine/compaction/running.h"

struct background;
struct wal_set;

/* A sample of the store has from this many points to twice as many. The standard error of a share
 * is then at most 3.5 percentage points. */
#define GARBAGE_STORE_POINTS 200u

/* The less a store has to do, the less garbage it keeps. */
enum garbage_activity {
    GARBAGE_UNDER_LOAD,
    GARBAGE_TRICKLE, /* at rest, with a few writes */
    GARBAGE_NO_WRITES,
};

/* The state of the store when a sample was taken, and what came of it. */
struct garbage_survey {
    uint64_t tables_bytes, flushes, flush_bytes, client_bytes;
    uint64_t horizon; /* the GC horizon's sequence */
    enum garbage_activity activity;
    uint64_t live_bytes;     /* of the tables, without what the memtables have deleted */
    uint64_t replaced_bytes; /* how much of that the memtables' new entries may make up for */
    uint64_t next_expiry_ms; /* store time at which expiry can change the result */
    bool must_repeat;        /* it has asked for a flush or a rewrite, or could not */
    unsigned futile_count;   /* samples in a row before it whose work has not been done */
    uint64_t pause_until_us; /* monotonic */
};

struct garbage {
    struct core *core;
    struct compactions *compactions;
    struct wal_set *wal;
    struct background *background;
    atomic_bool is_off; /* no samples are taken; for tests that watch every read of a table */
    struct {
        struct mutex lock; /* a leaf */
        struct garbage_survey last;
    } mu;
};
void garbage_init(struct garbage *garbage, struct compactions *compactions, struct wal_set *wal,
                  struct background *background);
void garbage_deinit(struct garbage *garbage);

/* Both schedule a sample if one is due. Call the first after a flush and when no compaction is
 * left, and the second regularly. Neither blocks. */
void garbage_check_after_job(struct garbage *garbage);
void garbage_check_after_pause(struct garbage *garbage);

/* The job: samples the store, and starts a flush or marks tables if that pays. Blocks on the disk.
 * One call at a time. A failure is logged, and the sample is repeated later. */
void garbage_sample_and_act(struct garbage *garbage);

/* Estimates how many of the current `tables_bytes` a full compaction would leave. */
uint64_t garbage_live_bytes(struct garbage *garbage, uint64_t tables_bytes);

#endif
