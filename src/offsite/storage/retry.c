/* Pauses double from 0.1 to 6.4 seconds. */
#include "offsite/storage/retry.h"

#include "base/minmax.h"
#include "os/clock.h"

#define TRIES_MIN 5u
#define TICK_US 100000u
#define DOUBLINGS_MAX 6u

bool retry_wait(struct retry *retry, const struct retry_policy *policy, const char *reason)
{
    if (retry->failures == 0)
        retry->begun_ms = monotonic_ms();
    retry->failures++;

    /* The first attempts are always made, silently. More follow only within the policy's time. */
    if (retry->failures >= TRIES_MIN) {
        const uint64_t left_ms = left_of(policy->patience_ms, monotonic_ms() - retry->begun_ms);
        if (left_ms == 0)
            return false;
        log_write(&policy->log, VARVE_LOG_WARNING, "%s; trying again for %u seconds", reason,
                  (unsigned)(left_ms / 1000));
    }

    /* The pause doubles with each failure. Sleep in ticks, so that a stop is noticed soon. */
    const unsigned ticks = 1u << min_u64(retry->failures - 1, DOUBLINGS_MAX);
    for (unsigned i = 0; i < ticks && !retry_is_stopped(policy); i++)
        sleep_us(TICK_US);
    return !retry_is_stopped(policy);
}
