/*
 * programs/bench/task.h: the operations that workloads consist of.
 */
#ifndef PROGRAMS_BENCH_TASK_H
#define PROGRAMS_BENCH_TASK_H

#include <stdbool.h>
#include <stdint.h>

#include "base/status.h"
#include "programs/bench/workload.h"

/* Records in the task's error that the store returned a wrong result. Returns VARVE_CORRUPT. */
enum varve_status task_wrong(struct task *task, const char *what, struct varve_slice key);

/* Starts the next operation, after waiting for its scheduled time. False if there is none. */
bool task_next(struct task *task);
/* Counts a successful operation and records its latency. */
void task_done(struct task *task);
/* For operations that are timed without `pace`: records the latency since *last_ns, then sets
 * *last_ns to the current time. */
void task_tick(struct task *task, uint64_t *last_ns);

MUST_CHECK enum varve_status task_put(struct task *task, uint64_t number);
/* Reads a key that must exist. */
MUST_CHECK enum varve_status task_get(struct task *task, uint64_t number);

#endif
