/*
 * programs/bench/progress.h: a progress line about the running workload, for terminals.
 */
#ifndef PROGRAMS_BENCH_PROGRESS_H
#define PROGRAMS_BENCH_PROGRESS_H

#include <stddef.h>
#include <stdint.h>
#include <stdio.h>

#include "programs/bench/flow.h"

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

#endif
