/*
 * pace.h: decides when each operation of a thread starts, and from when it is timed.
 *
 * Without a rate an operation starts when the previous one has finished. With a rate the load is
 * open-loop: every operation has a scheduled start, at equal intervals, and the threads take turns.
 * An operation that is late starts at once but is timed from its scheduled start. So the delay that
 * a slow operation causes counts for the operations after it, as it would for users.
 */
#ifndef TESTS_BENCH_PROGRAM_PACE_H
#define TESTS_BENCH_PROGRAM_PACE_H

#include <stdatomic.h>
#include <stddef.h>
#include <stdint.h>

#include "base/cache_line.h"

struct pace {
    uint64_t count;          /* maximum number of operations */
    uint64_t duration_ns;    /* time after which no operation starts; 0: no limit */
    uint64_t rate;           /* operations per second of all threads; 0: unlimited */
    uint64_t threads, index; /* number of threads, index of this one */

    uint64_t begin_ns; /* start of the run */
    uint64_t since_ns; /* the current operation's latency is measured from this time */
    uint64_t begun;    /* number of started operations */
};

/* Call it before the first operation, when the start time of the run is known. */
void pace_begin(struct pace *pace, uint64_t begin_ns);

/* Waits for the start of the next operation. False if there is none. */
bool pace_next(struct pace *pace);

/* Ends the current operation and returns its latency, measured from `since_ns`. */
uint64_t pace_end(struct pace *pace, uint64_t now_ns);

/*
 * Counts the finished operations of a run, all threads together, and finds
 * the longest pause between them.
 *
 * A pause is the time between two operations that finish one after the other, on any threads. The
 * first pause starts with the run. To keep threads from contending for one cache line, an operation
 * that finishes within FLOW_GRAIN_NS after the last recorded one is not recorded. So pauses are
 * overestimated by at most this time.
 */

#define FLOW_LANES 64
#define FLOW_GRAIN_NS 10000u

struct flow {
    uint64_t begin_ns;            /* start of the run; set before its first operation */
    atomic_uint_fast64_t last_ns; /* the last recorded end of an operation */
    atomic_uint_fast64_t longest_pause_ns;
    atomic_uint_fast64_t silent_seconds; /* whole seconds in which no operation finished */
    struct {
        atomic_uint_fast64_t ops;
        uint8_t padding[CACHE_LINE_BYTES - sizeof(atomic_uint_fast64_t)];
    } lanes[FLOW_LANES]; /* one per thread; a thread writes only to its own lane */
};

/* Resets the figures at the start of a run, before its first operation. */
void flow_begin(struct flow *flow, uint64_t now_ns);

/* Records the end of an operation. `ops` is the number of operations that the thread of this lane
 * has finished. */
void flow_note(struct flow *flow, size_t lane, uint64_t ops, uint64_t now_ns);

/* The number of finished operations of all threads. Thread safe. */
uint64_t flow_ops(struct flow *flow);

#endif
