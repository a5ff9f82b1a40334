/*
 * A sleep lasts longer than requested, because of the kernel's timer slack (50 us) and scheduling
 * delay. So the thread sleeps until shortly before an operation is due and then polls the clock.
 * Between two polls it yields the processor, because the store's own threads may need it.
 */
#include "pace.h"

#include <sched.h>
#include <time.h>

#include "process.h"

#define NS_PER_S 1000000000u
#define SPIN_NS 100000u

void pace_begin(struct pace *pace, uint64_t begin_ns)
{
    pace->begin_ns = begin_ns;
    pace->since_ns = process_now_ns();
    pace->begun = 0;
}

/* Returns the scheduled start of the thread's operation `i`. Requires a nonzero rate. */
static uint64_t pace_intended_ns(const struct pace *pace, uint64_t i)
{
    unsigned __int128 place = (unsigned __int128)i * pace->threads + pace->index;
    return pace->begin_ns + (uint64_t)(place * NS_PER_S / pace->rate);
}

/* Sets *ret_start_ns to the start time of the next operation, which may be in the future. Returns
 * false if no operation is left. */
static bool pace_plan(struct pace *pace, uint64_t now_ns, uint64_t *ret_start_ns)
{
    if (pace->begun == pace->count)
        return false;
    uint64_t intended_ns = pace->rate != 0 ? pace_intended_ns(pace, pace->begun) : now_ns;
    uint64_t start_ns = intended_ns > now_ns ? intended_ns : now_ns;
    if (pace->duration_ns != 0 && start_ns - pace->begin_ns >= pace->duration_ns)
        return false;
    if (pace->rate != 0)
        pace->since_ns = intended_ns;
    pace->begun++;
    *ret_start_ns = start_ns;
    return true;
}

static void wait_until(uint64_t until_ns)
{
    uint64_t now_ns = process_now_ns();
    while (now_ns < until_ns) {
        if (until_ns - now_ns > SPIN_NS) {
            uint64_t wake_ns = until_ns - SPIN_NS;
            const struct timespec wake = {.tv_sec = (time_t)(wake_ns / NS_PER_S),
                                          .tv_nsec = (long)(wake_ns % NS_PER_S)};
            (void)clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &wake, NULL);
        } else {
            sched_yield();
        }
        now_ns = process_now_ns();
    }
}

/* Without a rate the end of the previous operation is the start of this one, so each operation
 * reads the clock once. */
bool pace_next(struct pace *pace)
{
    uint64_t start_ns = 0;
    if (!pace_plan(pace, pace->rate != 0 ? process_now_ns() : pace->since_ns, &start_ns))
        return false;
    if (pace->rate != 0)
        wait_until(start_ns);
    return true;
}

uint64_t pace_end(struct pace *pace, uint64_t now_ns)
{
    uint64_t took_ns = now_ns > pace->since_ns ? now_ns - pace->since_ns : 0;
    pace->since_ns = now_ns;
    return took_ns;
}

/* All atomics are relaxed: they order nothing else, and the threads are joined before the figures
 * are read for the last time. */

static uint64_t load(atomic_uint_fast64_t *figure)
{
    return atomic_load_explicit(figure, memory_order_relaxed);
}

static void store(atomic_uint_fast64_t *figure, uint64_t value)
{
    atomic_store_explicit(figure, value, memory_order_relaxed);
}

/* Sets `figure` to `value` if `value` is larger, and returns whether it did. *ret_before is the old
 * value. */
static bool raise_to(atomic_uint_fast64_t *figure, uint64_t value, uint64_t *ret_before)
{
    *ret_before = load(figure);
    while (value > *ret_before) {
        if (atomic_compare_exchange_weak_explicit(figure, ret_before, value, memory_order_relaxed,
                                                  memory_order_relaxed))
            return true;
    }
    return false;
}

static uint64_t second_of(const struct flow *flow, uint64_t now_ns)
{
    return (now_ns - flow->begin_ns) / NS_PER_S;
}

void flow_begin(struct flow *flow, uint64_t now_ns)
{
    flow->begin_ns = now_ns;
    store(&flow->last_ns, now_ns);
    store(&flow->longest_pause_ns, 0);
    store(&flow->silent_seconds, 0);
    for (size_t i = 0; i < FLOW_LANES; i++)
        store(&flow->lanes[i].ops, 0);
}

void flow_note(struct flow *flow, size_t lane, uint64_t ops, uint64_t now_ns)
{
    store(&flow->lanes[lane].ops, ops);
    uint64_t last_ns = load(&flow->last_ns);
    if (now_ns < last_ns + FLOW_GRAIN_NS && second_of(flow, now_ns) <= second_of(flow, last_ns))
        return;
    if (!raise_to(&flow->last_ns, now_ns, &last_ns))
        return;
    uint64_t ignored = 0;
    (void)raise_to(&flow->longest_pause_ns, now_ns - last_ns, &ignored);
    uint64_t seconds = second_of(flow, now_ns) - second_of(flow, last_ns);
    if (seconds > 1)
        atomic_fetch_add_explicit(&flow->silent_seconds, seconds - 1, memory_order_relaxed);
}

uint64_t flow_ops(struct flow *flow)
{
    uint64_t ops = 0;
    for (size_t i = 0; i < FLOW_LANES; i++)
        ops += load(&flow->lanes[i].ops);
    return ops;
}
