/*
 * programs/bench/ycsb.h: the core workloads of YCSB (Cooper, Silberstein, Tam, Ramakrishnan and
 * Sears, "Benchmarking cloud serving systems with YCSB", SoCC 2010): mixes of operations with a
 * skewed choice of keys.
 */
#ifndef PROGRAMS_BENCH_YCSB_H
#define PROGRAMS_BENCH_YCSB_H

#include <stdbool.h>

#include "programs/bench/workload.h"

/* Percentages of operations. The rest are reads. */
struct ycsb_mix {
    unsigned updates, inserts, scans, modifies;
    bool latest; /* reads prefer the newest keys; else popular keys are scattered */
};

extern const struct ycsb_mix ycsb_a, ycsb_b, ycsb_c, ycsb_d, ycsb_e, ycsb_f;

/* Runs one thread of a YCSB workload. */
enum varve_status ycsb_run(struct task *task);

/* Returns the key number of the task's insert with index `inserted`. `first` is the first number
 * past the key set's range before the run. */
uint64_t ycsb_inserted_number(const struct task *task, uint64_t first, uint64_t inserted);

#endif
