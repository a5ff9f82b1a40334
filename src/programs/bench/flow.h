/*
 * programs/bench/flow.h: counts the finished operations of a run, all threads together, and finds
 * the longest pause between them.
 *
 * A pause is the time between two operations that finish one after the other, on any threads. The
 * first pause starts with the run. To keep threads from contending for one cache line, an operation
 * that finishes within FLOW_GRAIN_NS after the last recorded one is not recorded. So pauses are
 * overestimated by at most this time.
 */
#ifndef PROGRAMS_BENCH_FLOW_H
#define PROGRAMS_BENCH_FLOW_H

#include <stdatomic.h>
#include <stddef.h>
#include <stdint.h>

#include "base/cache_line.h"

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
