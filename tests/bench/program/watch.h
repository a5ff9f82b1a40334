/*
 * watch.h: observes a store while a workload runs: the peak size of its tables, and
 * the progress of the workload.
 */
#ifndef TESTS_BENCH_PROGRAM_WATCH_H
#define TESTS_BENCH_PROGRAM_WATCH_H

#include <stdint.h>
#include <stdio.h>

#include "base/status.h"
#include "pace.h"

/* A progress line about the running workload, for terminals. */
struct progress {
    FILE *out; /* a terminal */
    const char *workload;
    struct flow *flow;
    uint64_t ops;         /* total number of operations; 0: unknown */
    uint64_t duration_ns; /* time limit of the run; 0: none */

    uint64_t begin_ns, last_ns, last_ops; /* start time; time and count at the last update */
};

struct watch;

/* Starts a thread that measures the tables below `path` and updates `progress` several times a
 * second until watch_stop. `path` and `progress` may each be NULL; otherwise they must stay valid
 * until then. VARVE_NO_MEMORY, VARVE_IO. */
MUST_CHECK enum varve_status watch_start(const char *path, struct progress *progress,
                                         struct watch **ret_watch);

/* Stops and frees the watch and returns the peak size of the tables in bytes. Returns 0 for
 * NULL. */
uint64_t watch_stop(struct watch *watch);

#endif
