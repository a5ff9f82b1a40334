/*
 * watch.h: observes a store while a workload runs: the peak size of its tables, and
 * the progress of the workload.
 */
#ifndef TESTS_BENCH_PROGRAM_WATCH_H
#define TESTS_BENCH_PROGRAM_WATCH_H

#include <stddef.h>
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

void progress_begin(struct progress *progress, uint64_t now_ns);

/* Formats the progress line for `now_ns`, truncated to `size`. */
void progress_format(const struct progress *progress, uint64_t now_ns, uint64_t ops, char *text,
                     size_t size);

/* Prints the line over the previous one. */
void progress_show(struct progress *progress, uint64_t now_ns);
/* Erases the line. */
void progress_clear(struct progress *progress);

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
