/*
 * programs/bench/bench.h: runs the requested workloads one after another and prints their results.
 */
#ifndef PROGRAMS_BENCH_BENCH_H
#define PROGRAMS_BENCH_BENCH_H

#include <stdio.h>

#include "base/status.h"
#include "programs/bench/options.h"

/* Stops at the first failure. A temporary store is removed even then, unless closing it fails. */
MUST_CHECK enum varve_status bench_run(const struct bench_options *options, FILE *out,
                                       struct varve_error *ret_error);

#endif
