/*
 * engine/jobs/garbage_policy.h: the policy that bounds the garbage in tables. A background job
 * samples the store, and marks the tables whose rewrite pays; the picker then compacts them. See
 * "Garbage" in README.md. Thread safe; callers hold no lock.
 */
#ifndef ENGINE_JOBS_GARBAGE_POLICY_H
#define ENGINE_JOBS_GARBAGE_POLICY_H

#include "engine/compaction/running_compactions.h"

struct background;
struct wal_set;

/* A sample of the store has this many points, and more in a large store. The standard error of a
 * fraction is then at most 2.9 percentage points. To break the bound on space at rest, a sample
 * must take 23 % of garbage for less than 14 %. That happens about once in 10,000 samples, and only
 * if large values make each point all or nothing. */
#define GARBAGE_STORE_POINTS 300u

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
    bool must_repeat;        /* the sample has requested work, has failed, or could not act */
    unsigned futile_count;   /* earlier samples in a row whose requested work was not done */
    bool is_short_of_space;  /* true if the disk was nearly full, which shortens the pause */
    uint64_t pause_until_us; /* monotonic */
};

struct garbage {
    struct core *core;
    struct running_compactions *compactions;
    struct wal_set *wal;
    struct background *background;
    atomic_bool is_off; /* no samples are taken; for tests that watch every read of a table */
    struct {
        struct mutex lock; /* a leaf */
        struct garbage_survey last;
    } mu GUARDED;
};
void garbage_init(struct garbage *garbage, struct running_compactions *compactions,
                  struct wal_set *wal, struct background *background);
void garbage_deinit(struct garbage *garbage);

/* Schedules a sample, unless one is queued or running. Does not block. */
void garbage_schedule_sample(struct garbage *garbage);
/* Schedules a sample if the tables have changed enough. Call it after a flush, and when no
 * compaction is left. Does not block. */
void garbage_check_after_job(struct garbage *garbage);
/* Schedules the job that estimates the garbage in tables from a sample, if the pause after the last
 * sample is over and the result can have changed. Call it regularly. Does not block. Returns true
 * if it should be called again soon. */
bool garbage_check_after_pause(struct garbage *garbage);

/* Estimates the garbage in the tables from a sample, and starts a flush or marks tables for a
 * rewrite if that pays. This is a background job: it blocks on the disk, and one runs at a time. A
 * failure is logged, and the sample is repeated later. */
void garbage_sample_and_act(struct garbage *garbage);

/* True if a sample has been taken since the open, and the last one has found nothing to do. */
bool garbage_is_within_limit(struct garbage *garbage);

/* Estimates how many of the current `tables_bytes` a full compaction would leave. */
uint64_t garbage_live_bytes(struct garbage *garbage, uint64_t tables_bytes);

#endif
