/*
 * tests/support/c/fake_clock.h: a monotonic clock that the test advances, so that it need not wait
 * for idle periods or the retries of background jobs. A program has one such clock. Not
 * thread-safe.
 */
#ifndef TESTS_SUPPORT_C_FAKE_CLOCK_H
#define TESTS_SUPPORT_C_FAKE_CLOCK_H

#include "os/env.h"

#define SECOND_US ((uint64_t)1000000)
#define MINUTE_US (60 * SECOND_US)

/* The time that the clock shows. A test advances the clock by adding to it. */
extern uint64_t clock_us;

/* Makes clock_us the monotonic clock of `env`; each reading first advances it by `step_us`. Returns
 * the new function table of `env`, which the test may change further. The table is static, so all
 * environments that use the clock at the same time must have the same implementation. */
struct env_ops *fake_clock_install(struct env *env, uint64_t step_us);

#endif
