/*
 * service/http/long_poll.h: requests that wait for a commit or for a time: subscribers, long polls
 * and waiting reads. A request that sleeps holds no thread, and has no deadline but its own.
 * README.md explains the design. For the event loop's thread only, except for long_poll_wake.
 */
#ifndef SERVICE_HTTP_LONG_POLL_H
#define SERVICE_HTTP_LONG_POLL_H

#include <stdint.h>

#include <varve/changes.h>

#include "service/http/exchange.h"

/* Reads the query parameter `wait`, which begins to run now. On failure the problem is set. */
MUST_CHECK enum varve_status long_poll_parse_wait_param(struct exchange *exchange);
/* Returns whether the time of `wait` has passed, or there is none. */
bool long_poll_time_is_up(const struct exchange *exchange);

/* Returns whether the request must not continue to wait, and why: its token has been revoked, the
 * server drains, or http_end_waits has been called. */
bool long_poll_is_interrupted(struct exchange *exchange, enum problem_code *ret_code);
/* Sends the problem with that code. */
enum exchange_outcome long_poll_refuse(struct exchange *exchange, enum problem_code code);

/* Counts the request among those that may sleep, unless it is counted already, and watches its
 * socket for a hang-up. If there are too many, or the server drains, fails and sets the problem. */
MUST_CHECK enum varve_status long_poll_admit(struct exchange *exchange);

/* Suspends an admitted request until long_poll_wake, `until_ms` (of monotonic_ms), or the
 * cancelling of its work, and then calls `then` with VARVE_OK. It may wake without a reason. A call
 * of long_poll_wake since its last sleep counts too. With 0 as `until_ms` there is no alarm, and
 * the request is treated like one that works: it needs no admission, and has the usual time limits.
 */
enum exchange_outcome long_poll_until(struct exchange *exchange, uint64_t until_ms,
                                      exchange_then_fn *then);
/* Wakes a sleeping request, or makes its next sleep end at once. `context` is the struct exchange,
 * so that it suits struct varve_interest. Any thread, at any time. */
void long_poll_wake(void *context);
/* Ends the sleep of a request that has been delivered to the loop, if it has slept. Not for
 * handlers. */
void long_poll_on_delivered(struct exchange *exchange);

/*
 * Waiting reads. A handler calls long_poll_watch before it reads, and long_poll_or_respond when its
 * response or problem is set. After a sleep the request is handled again (exchange_handle).
 */

/* If the request may wait, watches the keys from `start` to `*end`, or only the key `start` if
 * `end` is NULL. On failure the problem is set. */
MUST_CHECK enum varve_status long_poll_watch(struct exchange *exchange, struct varve_slice start,
                                             const struct varve_slice *end);
/* Sends the response that is set, or, if it has nothing new and the client has asked to wait,
 * discards it and lets the request sleep until the keys change. Nothing new means a 304, or
 * `is_empty` without If-None-Match. The sleep also ends at `long_poll.expires_at_ms`, which the
 * handler sets. */
enum exchange_outcome long_poll_or_respond(struct exchange *exchange, bool is_empty);

#endif
