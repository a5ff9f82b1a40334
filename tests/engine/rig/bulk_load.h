/*
 * tests/engine/rig/bulk_load.h: a client of a simulated store (simulation.h) that never waits for
 * compactions, beside a worker of limited speed. The client goes on writing while a compaction
 * runs. Only the store's slowdown and its stop at level 0 hold it back. Flushes take no time.
 * Failures fail the test.
 */
#ifndef TESTS_ENGINE_RIG_BULK_LOAD_H
#define TESTS_ENGINE_RIG_BULK_LOAD_H

#include "simulation.h"

/* The worst that a load has met. */
struct bulk_load_peaks {
    uint64_t level0_runs;
    uint64_t deeper_runs;   /* of any one level below 0 */
    uint64_t stopped_bytes; /* what the worker has compacted during one stop of the client */
};

/* Lets `workload` write `bytes` of keys and values, while the worker merges `worker_mb_per_s` of
 * inputs. The workload must make one put in each step. Leaves due work undone. */
struct bulk_load_peaks bulk_load(struct simulation *sim, struct workload *workload, uint64_t bytes,
                                 double worker_mb_per_s);

/* The greatest number of runs that any level below 0 has now. */
uint64_t bulk_load_deeper_runs(struct simulation *sim);

#endif
