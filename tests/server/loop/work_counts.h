/*
 * tests/server/loop/work_counts.h: counts the work that the service does in each time slice of an
 * event loop, and in each step, which is one job of a worker or scanner.
 *
 * The linker sends the service's calls of the store through work_counts.c (see wrapped_calls in
 * ../meson.build), so the counts do not depend on the service's own accounts. Their unit is that of
 * service/transaction/work_context.h: bytes, and WORK_ENTRY_BYTES for each key.
 */
#ifndef TESTS_SERVER_LOOP_WORK_COUNTS_H
#define TESTS_SERVER_LOOP_WORK_COUNTS_H

#include <stdatomic.h>
#include <stddef.h>

struct work_counts {
    /* The maximum of any one time slice. */
    atomic_size_t slice_bytes, slice_requests, slice_bytes_sent;

    size_t steps;      /* that try_run_step has run */
    size_t step_bytes; /* the maximum of any one of them */

    atomic_size_t comparisons;       /* calls of memcmp, on all threads */
    atomic_size_t response_capacity; /* of the body's buffer, in the last HTTP response */
};

/* The counts since work_counts_reset. */
extern struct work_counts counted;

void work_counts_reset(void);

/* Runs a queued job of the workers or scanners, and counts it. Returns false if there is none. */
bool try_run_step(void);

#endif
