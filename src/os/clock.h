/* os/clock.h: the clocks that never go back, and sleeping. Thread safe. */
#ifndef OS_CLOCK_H
#define OS_CLOCK_H

#include <stdint.h>

/* The monotonic clock. A store uses env_mono_us instead, which tests can replace. */
uint64_t monotonic_us(void);
uint64_t monotonic_ms(void);
/* Like monotonic_ms, but it also counts the time for which the machine is suspended. */
uint64_t boottime_ms(void);

/* Uses the monotonic clock. */
void sleep_us(uint64_t us);

#endif
