/*
 * tests/simulation/simulator/simulator.h: what a scenario uses of the simulator: threads, virtual
 * time, random choices, checks and the trace. machine.h adds disks and their faults.
 *
 * One thread runs at a time. It can lose the processor only inside varve's code, and in the
 * functions here that wait. So a scenario needs no locks for its own state.
 */
#ifndef TESTS_SIMULATION_SIMULATOR_SIMULATOR_H
#define TESTS_SIMULATION_SIMULATOR_SIMULATOR_H

#include <stdint.h>

#include "base/status.h"

/* All times are in microseconds of virtual time. */
#define MILLISECOND UINT64_C(1000)
#define SECOND (1000 * MILLISECOND)
#define NEVER UINT64_MAX

struct machine;
struct sim_thread;

struct scenario {
    /* The first thread of a run, on no machine. The run has passed when it returns. Each run has a
     * process of its own, so static variables begin as zero, and nothing has to be freed. */
    void (*run)(void);
    uint64_t seeds; /* how many to run, unless VARVE_SEEDS is set */
    /* Events of sim_count that a series of the standard length must reach; ends with NULL. This
     * reveals a scenario that passes only because it no longer does anything. */
    const char *const *required_events;
};

/* The program's main function; runner.c describes its arguments. */
int sim_main(int argc, char **argv, const struct scenario *scenario);

/*
 * Random choices. They all come from the seed.
 */

uint64_t random_below(uint64_t limit);                /* limit > 0 */
uint64_t random_between(uint64_t low, uint64_t high); /* both included */
/* Like random_between, but each power of two is equally likely. low > 0. */
uint64_t random_magnitude(uint64_t low, uint64_t high);
bool one_in(uint64_t n); /* never true for 0 */

/*
 * Threads and time.
 */

/* Starts a thread. `machine` is NULL for one that no crash or pause affects; such a thread must not
 * call a store. `name` is copied. The result stays valid until the end of the run. */
struct sim_thread *sim_spawn(struct machine *machine, const char *name, void *(*run)(void *context),
                             void *context);
void sim_join(struct sim_thread *thread); /* also returns if a crash has ended the thread */

uint64_t sim_now(void);
void sim_sleep(uint64_t duration);
/* Blocks until another thread calls sim_wake with the same address. Returns false if the time
 * `until` comes first. */
bool sim_wait(const void *event, uint64_t until);
void sim_wake(const void *event);

/* The run fails if this thread is still there after `duration`, and has not set another deadline.
 * NEVER removes the deadline. `activity` names what takes too long, and is borrowed. */
void sim_set_deadline(uint64_t duration, const char *activity);

/*
 * Results.
 */

/* Adds a line to the trace, which is printed when a seed is replayed. */
void sim_trace(const char *format, ...) PRINTF_LIKE(1, 2);
/* Counts an event for the summary of all seeds. `event` must be a string literal. */
void sim_count(const char *event, uint64_t count);

/* Ends the run as a failure. */
[[noreturn]] void sim_fail(const char *format, ...) PRINTF_LIKE(1, 2);
#define CHECK(condition, ...) ((condition) ? (void)0 : sim_fail(__VA_ARGS__))
#define CHECK_OK(call) sim_check_ok(call, #call)
void sim_check_ok(enum varve_status status, const char *call);

#endif
