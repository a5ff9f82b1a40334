/*
 * engine/write/commit_delay.h: decides how long a commit leader waits for the writers of the
 * previous group, so that their next writes share one sync. It touches no queue, lock or clock. See
 * "Commit delay" in DESIGN.md. Not thread safe. Times are monotonic; `pushed` is the number of
 * requests queued so far.
 */
#ifndef ENGINE_WRITE_COMMIT_DELAY_H
#define ENGINE_WRITE_COMMIT_DELAY_H

#include <stdbool.h>
#include <stdint.h>

#define COMMIT_DELAY_US_MAX 1000u
#define COMMIT_DELAY_BACKOFF_MAX 255u

struct commit_delay {
    uint64_t expected;    /* `pushed` once the previous group's writers have all written again */
    uint64_t deadline_us; /* no leader waits beyond this time */
    unsigned backoff;     /* how many delays are skipped after a timeout */
    unsigned skips;       /* how many delays are still to be skipped */
};

/* Sets up the next delay after a synced group that ran from `began_us` to `now_us`. The next leader
 * may wait for `pushed` to reach `expected`. */
void commit_delay_expect(struct commit_delay *delay, uint64_t expected, uint64_t began_us,
                         uint64_t now_us);

static inline bool commit_delay_all_arrived(const struct commit_delay *delay, uint64_t pushed)
{
    return pushed >= delay->expected;
}

/* Returns the timeout of the leader's wait in microseconds, or 0 if it must not wait. After a wait,
 * call commit_delay_end. */
uint64_t commit_delay_begin(struct commit_delay *delay, uint64_t pushed, uint64_t now_us);
void commit_delay_end(struct commit_delay *delay, uint64_t pushed);

#endif
