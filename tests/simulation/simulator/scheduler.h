/* tests/simulation/simulator/scheduler.h: what the other files of the simulator need of the
 * scheduler. Scenarios use simulator.h. */
#ifndef TESTS_SIMULATION_SIMULATOR_SCHEDULER_H
#define TESTS_SIMULATION_SIMULATOR_SCHEDULER_H

#include "simulator.h"

/* Runs `first_thread` with the choices of `seed`. That function has to exit the process. */
[[noreturn]] void scheduler_run(uint64_t seed, void *(*first_thread)(void *context), void *context);

/* A scheduling point: a little time passes, and other threads may run before this returns. */
void scheduler_preempt(void);
/* Lets the thread lose its processor for long enough that timers fire and the disk moves on. */
void scheduler_stall(void);
uint64_t scheduler_steps(void); /* the number of scheduling points so far */

/* Like sim_wake, for one of the waiting threads. Returns false if there is none. */
bool scheduler_wake_one(const void *event);

struct sim_thread *scheduler_current(void);
const char *scheduler_current_name(void);

/* Ends all threads of a machine wherever they are. The caller is not one of them. */
void scheduler_kill(const struct machine *machine);

/* Prints the stack of each thread. Afterwards the run cannot continue. */
void scheduler_print_stacks(void);
/* Like sim_fail, for a hang. A replay also prints the stacks, which show who waits for whom. */
[[noreturn]] void scheduler_fail_hang(const char *format, ...) PRINTF_LIKE(1, 2);

#endif
