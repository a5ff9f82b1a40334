/*
 * runner.h: runs one workload on several threads.
 */
#ifndef TESTS_BENCH_PROGRAM_RUNNER_H
#define TESTS_BENCH_PROGRAM_RUNNER_H

#include "base/histogram.h"
#include "base/status.h"
#include "bench.h"
#include "engine.h"
#include "generator.h"
#include "workload.h"

/* The parameters of a run. All pointers must stay valid until the run is over. */
struct run_config {
    const struct bench_options *options;
    const struct workload *workload;
    uint64_t step; /* index of the run; gives each run different random numbers */
    void *store;
    struct key_set *keys;    /* updated with the keys that the run added and removed */
    struct value_sums *sums; /* checksums of the last values; may be disabled */
    struct flow *flow;       /* may be read during the run */
    const struct permutation *order;
    const char *path; /* the store's directory */
    const struct key_format *key_format;
    const struct value_pool *pool;
};

struct run_result {
    uint64_t threads; /* not counting the background writer */
    uint64_t ops, user_bytes, puts, put_bytes;
    double seconds; /* elapsed time until the last measured thread finished */
    struct histogram times_ns;
};

/* Runs the workload. The caller must zero *ret_result, a large struct, beforehand. Returns the
 * store's errors, VARVE_CORRUPT for wrong results of the store, VARVE_NOT_FOUND if the workload
 * needs keys and the store has none, VARVE_NO_MEMORY and VARVE_IO. */
MUST_CHECK enum varve_status runner_run(const struct run_config *config,
                                        struct run_result *ret_result,
                                        struct varve_error *ret_error);

#endif
