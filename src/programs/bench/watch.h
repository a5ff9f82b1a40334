/*
 * programs/bench/watch.h: observes a store while a workload runs: the peak size of its tables, and
 * the progress of the workload.
 */
#ifndef PROGRAMS_BENCH_WATCH_H
#define PROGRAMS_BENCH_WATCH_H

#include <stdint.h>

#include "base/status.h"
#include "programs/bench/progress.h"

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
