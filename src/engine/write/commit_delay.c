/*
 * Like PostgreSQL's commit_delay, but it needs no setting: the timeout follows the duration of the
 * previous group, and timeouts cause exponential backoff.
 */
#include "engine/write/commit_delay.h"

#include "base/minmax.h"

/* The delay is at most the previous group's duration divided by this number. */
#define GROUP_FRACTION 2u

void commit_delay_expect(struct commit_delay *delay, uint64_t expected, uint64_t began_us,
                         uint64_t now_us)
{
    delay->expected = expected;
    delay->deadline_us =
        now_us + min_u64((now_us - began_us) / GROUP_FRACTION, COMMIT_DELAY_US_MAX);
}

uint64_t commit_delay_begin(struct commit_delay *delay, uint64_t pushed, uint64_t now_us)
{
    if (commit_delay_all_arrived(delay, pushed) || now_us >= delay->deadline_us)
        return 0;
    if (delay->skips > 0) {
        delay->skips--;
        return 0;
    }
    return delay->deadline_us - now_us;
}

void commit_delay_end(struct commit_delay *delay, uint64_t pushed)
{
    if (commit_delay_all_arrived(delay, pushed)) {
        delay->backoff /= 2;
        return;
    }
    delay->backoff = (unsigned)min_u64(4 * delay->backoff + 3, COMMIT_DELAY_BACKOFF_MAX);
    delay->skips = delay->backoff;
}
