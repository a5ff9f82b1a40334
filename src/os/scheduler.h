/*
 * os/scheduler.h: runs many recurring tasks on a few threads, each when it is due, the earliest
 * first. A task never runs on two threads at once. Thread safe.
 */
#ifndef OS_SCHEDULER_H
#define OS_SCHEDULER_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/status.h"

struct scheduler;

/* The caller embeds this struct in its own object and sets `run`. The other fields are private to
 * the scheduler. */
struct scheduler_task {
    /* Runs the task. Returns the delay in milliseconds until it is due again. */
    unsigned (*run)(struct scheduler_task *task);
    uint64_t due_us;
    size_t index;
    bool running, removed;
};

/* `name` (up to 15 bytes) names the threads, and is borrowed until the scheduler is freed.
 * VARVE_NO_MEMORY, VARVE_NO_THREADS. */
MUST_CHECK enum varve_status scheduler_new(const char *name, size_t threads,
                                           struct scheduler **ret_scheduler);
void scheduler_free(struct scheduler *scheduler); /* must have no tasks left; accepts NULL */

/* Adds a task, due after `delay_ms`. It is borrowed until it is removed. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status scheduler_add(struct scheduler *scheduler, struct scheduler_task *task,
                                           unsigned delay_ms);

/* Makes the task due after `delay_ms` at the latest. If it is running, it runs again. */
void scheduler_wake(struct scheduler *scheduler, struct scheduler_task *task, unsigned delay_ms);

/* Removes the task, waiting for it to finish if it is running. Never waits for other tasks. */
void scheduler_remove(struct scheduler *scheduler, struct scheduler_task *task);

#endif
