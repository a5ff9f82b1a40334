/*
 * programs/bench/compare.h: compares engines. It runs them in turn, round after round. Each run is
 * a child process of this program with a store of its own.
 */
#ifndef PROGRAMS_BENCH_COMPARE_H
#define PROGRAMS_BENCH_COMPARE_H

#include <stddef.h>
#include <stdio.h>

#include "base/status.h"
#include "programs/bench/options.h"

/* The microseconds per operation of every run. */
struct compare_figures {
    const struct bench_options *options; /* borrowed; the engines, workloads and rounds */
    double *us_per_op;                   /* see compare_figure; 0 if missing */
};
/* Creates an empty table. The caller frees it with compare_figures_deinit. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status compare_figures_init(struct compare_figures *figures,
                                                  const struct bench_options *options);
void compare_figures_deinit(struct compare_figures *figures); /* accepts a zeroed struct */
/* The figure for an engine and a workload, given by their indexes in the options. */
double *compare_figure(const struct compare_figures *figures, size_t engine, size_t workload,
                       size_t round);

/* Parses us_per_op from one line of --json output. VARVE_CORRUPT if the line is not a result of the
 * workload with this index. */
MUST_CHECK enum varve_status compare_take(const struct bench_options *options, const char *line,
                                          size_t workload, double *ret_us_per_op);

/* Prints a Markdown table with the median, minimum and maximum for each workload and engine. If
 * varve is among the engines, it also has the speedup of varve over the best other engine. */
void compare_print(FILE *out, const struct compare_figures *figures);

/* Runs all rounds and prints the table. `arguments` are those that the options were parsed from.
 * Stops at the first failure; a child process prints its own errors to standard error. */
MUST_CHECK enum varve_status compare_run(const struct bench_options *options, size_t count,
                                         char *const *arguments, FILE *out,
                                         struct varve_error *ret_error);

#endif
