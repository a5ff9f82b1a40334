/*
 * client/server_clock.h: the server's wall clock, as seen from this machine. Times in the API,
 * such as an expiry, must be compared with that clock, because the local one may be wrong.
 */
#ifndef CLIENT_SERVER_CLOCK_H
#define CLIENT_SERVER_CLOCK_H

#include <varve/client.h>

#include "base/status.h"

/* A zeroed one is the local wall clock, which is right for a store that this process opens. */
struct server_clock {
    uint64_t origin_ms; /* the server's Unix time when boottime_ms was 0 */
    uint64_t error_ms;  /* how much later than that it may have been */
};

/* Returns a clock that shows `time_ms` now, or the local wall clock if that is 0. */
struct server_clock server_clock_starting_at(uint64_t time_ms);

/* Returns the Date header of the client's last response in Unix seconds, or -1 if it has none. */
int64_t server_clock_last_date_s(const struct varve_client *client);

/* Returns the clock that the client's last response shows, whose request began at `sent_ms` by the
 * local wall clock. Unless the date contradicts that clock, it is used, and `error_ms` is 0. */
struct server_clock server_clock_of_response(const struct varve_client *client, uint64_t sent_ms);

/* Asks the server for its time, which is accurate to a second. Fails like request_send, or with
 * VARVE_CORRUPT if the response has no date. The failure is stored in the client. */
MUST_CHECK enum varve_status server_clock_read(struct varve_client *client,
                                               struct server_clock *ret_clock);

/* Return the lower and the upper bound of the server's current Unix time. Thread safe. */
uint64_t server_clock_earliest_ms(const struct server_clock *clock);
uint64_t server_clock_latest_ms(const struct server_clock *clock);

/* Returns whether the server may have reached `expires_at_ms`, where 0 means never. Within the
 * clock's error, the answer is yes: writing an expired key would delete a live one. */
static inline bool server_clock_has_passed(const struct server_clock *clock, uint64_t expires_at_ms)
{
    return expires_at_ms != 0 && expires_at_ms <= server_clock_latest_ms(clock);
}

#endif
