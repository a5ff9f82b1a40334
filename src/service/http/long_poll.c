/*
 * To the loop, a sleep is like any other wait: the request is offloaded, and comes back through the
 * mailbox. Whoever changes its state from ASLEEP delivers it, so that happens exactly once.
 *
 *            long_poll_until            long_poll_wake, which delivers
 *     AWAKE ------------> ASLEEP ----------------------------> WOKEN --> AWAKE, on delivery
 *       '------------------- long_poll_wake; long_poll_until delivers ---^
 */
#include "service/http/long_poll.h"

#include <sys/epoll.h>

#include "base/minmax.h"
#include "os/clock.h"
#include "service/config/limits.h"
#include "service/transaction/transaction_follow.h"

enum { AWAKE, ASLEEP, WOKEN };

enum varve_status long_poll_parse_wait_param(struct exchange *exchange)
{
    uint64_t wait_s = 0;
    enum varve_status status = query_get_uint(&exchange->target.query, "wait", 0, LIMIT_WAIT_S,
                                              &wait_s, &exchange->problem);
    if (wait_s > 0)
        exchange->long_poll.until_ms = monotonic_ms() + 1000 * wait_s + 1;
    return status;
}

bool long_poll_time_is_up(const struct exchange *exchange)
{
    return exchange->loop->now_ms >= exchange->long_poll.until_ms;
}

bool long_poll_is_interrupted(struct exchange *exchange, enum problem_code *ret_code)
{
    if (cancel_get(&exchange->work.cancel) == CANCEL_REVOKED)
        *ret_code = PROBLEM_INVALID_TOKEN;
    else if (exchange->long_poll.is_ended)
        *ret_code = exchange->long_poll.end_code;
    else if (service_state(exchange->loop->service) == SERVICE_DRAINING)
        *ret_code = PROBLEM_DRAINING;
    else
        return false;
    return true;
}

enum exchange_outcome long_poll_refuse(struct exchange *exchange, enum problem_code code)
{
    if (code == PROBLEM_INVALID_TOKEN)
        (void)access_refuse_token(exchange->access.expires_at_ms, &exchange->problem);
    else
        (void)problem_set(&exchange->problem, code,
                          "the wait ended early because this server can no longer serve requests");
    return exchange_refuse(exchange);
}

enum varve_status long_poll_admit(struct exchange *exchange)
{
    struct event_loop *loop = exchange->loop;
    struct reservation *place = &exchange->work.held[RESOURCE_SUBSCRIBERS];
    if (place->amount > 0)
        return VARVE_OK;

    /* The wait would end at once. Its client would take that for a timeout, and ask again here in a
     * tight loop, instead of pausing or trying another node. */
    if (service_state(loop->service) == SERVICE_DRAINING)
        return problem_set(&exchange->problem, PROBLEM_DRAINING, "the server is shutting down");

    /* Refuse at once instead of waiting in a queue. The limit exists to keep connections free, and
     * a waiting request would occupy one. */
    if (!quota_take(&loop->service->quotas, RESOURCE_SUBSCRIBERS, exchange->access.name, place, 1,
                    NULL))
        return exchange_set_busy(exchange, RESOURCE_SUBSCRIBERS);

    /* Nobody reads from a suspended connection, so the loop has to watch for its end. */
    if (!event_loop_watch(loop, exchange->peer, EPOLLRDHUP | EPOLLONESHOT))
        return exchange_set_status(exchange, VARVE_NO_MEMORY);
    return VARVE_OK;
}

enum exchange_outcome long_poll_until(struct exchange *exchange, uint64_t until_ms,
                                      exchange_then_fn *then)
{
    int state = AWAKE;
    exchange->long_poll.since_us = monotonic_us();
    exchange->long_poll.is_asleep = true;
    if (until_ms != 0)
        event_loop_set_alarm(exchange->loop, exchange->peer, until_ms);
    exchange_suspend(exchange, then);

    /* If it has been woken since its last sleep, this one ends at once. */
    if (!atomic_compare_exchange_strong(&exchange->long_poll.state, &state, ASLEEP))
        scheduler_deliver(&exchange->scheduler, VARVE_OK);
    return EXCHANGE_WAITS;
}

void long_poll_wake(void *context)
{
    struct exchange *exchange = context;
    if (atomic_exchange(&exchange->long_poll.state, WOKEN) == ASLEEP)
        scheduler_deliver(&exchange->scheduler, VARVE_OK);
}

void long_poll_on_delivered(struct exchange *exchange)
{
    struct connection *peer = exchange->peer;
    if (peer == NULL || !exchange->long_poll.is_asleep)
        return;
    exchange->long_poll.is_asleep = false;
    (void)atomic_exchange(&exchange->long_poll.state, AWAKE);
    if (peer->alarm_ms == 0)
        return;

    /* The time of a sleep with an alarm counts neither as latency nor towards a deadline. */
    peer->alarm_ms = 0;
    peer->since_ms = exchange->loop->now_ms;
    exchange->started_us += left_of(exchange->loop->now_us, exchange->long_poll.since_us);
}

/* Waiting reads */

enum varve_status long_poll_watch(struct exchange *exchange, struct varve_slice start,
                                  const struct varve_slice *end)
{
    if (long_poll_time_is_up(exchange))
        return VARVE_OK;
    const struct varve_interest interest = {.start = start,
                                            .end = end != NULL ? *end : (struct varve_slice){0},
                                            .one_key = end == NULL,
                                            .wake = long_poll_wake,
                                            .context = exchange};
    struct transaction reader = {.db = exchange->db, .work = &exchange->work};
    const enum varve_status status =
        transaction_watch(&reader, &interest, &exchange->long_poll.watch);
    if (status != VARVE_OK)
        return exchange_set_status(exchange, status);
    return VARVE_OK;
}

static enum exchange_outcome read_again(struct exchange *exchange, enum varve_status status)
{
    enum problem_code code;
    if (long_poll_is_interrupted(exchange, &code) && code != PROBLEM_DRAINING)
        return long_poll_refuse(exchange, code);
    if (work_is_cancelled(&exchange->work))
        return EXCHANGE_DROPS;
    return exchange_handle(exchange);
}

enum exchange_outcome long_poll_or_respond(struct exchange *exchange, bool is_empty)
{
    const bool has_nothing_new = field_set_has(exchange->fields.set, FIELD_IF_NONE_MATCH)
                                     ? exchange->response.status == HTTP_NOT_MODIFIED
                                     : is_empty;
    enum problem_code code;
    if (!has_nothing_new || long_poll_time_is_up(exchange))
        return EXCHANGE_DONE;
    if (long_poll_admit(exchange) != VARVE_OK)
        return exchange_refuse(exchange);
    if (long_poll_is_interrupted(exchange, &code)) {
        if (code == PROBLEM_DRAINING) /* it has waited since before, so its time is simply over */
            return EXCHANGE_DONE;
        return long_poll_refuse(exchange, code);
    }

    /* Sleep until the client's deadline, or until a key that the request has read expires, since no
     * commit announces that. */
    uint64_t until_ms = exchange->long_poll.until_ms;
    const uint64_t expires_at_ms = exchange->long_poll.expires_at_ms;
    if (expires_at_ms != 0) {
        const uint64_t left_ms =
            left_of(expires_at_ms, barrier_time_ms(exchange->db, &exchange->work));
        /* The inner minimum only keeps the sum from overflowing for a distant expiry; a duration as
         * large as `until_ms` ends after the deadline anyway. One more millisecond makes sure that
         * the key has expired by then. */
        until_ms = min_u64(until_ms, monotonic_ms() + min_u64(left_ms, until_ms) + 1);
    }

    /* After the sleep the request starts again, so it keeps nothing of this attempt. */
    exchange_forget_attempt(exchange);
    work_release_from(&exchange->work, RESOURCE_STREAMS);
    buf_deinit(&exchange->response.body); /* many requests may sleep, and for long */
    scheduler_forget_waits(&exchange->scheduler);
    return long_poll_until(exchange, until_ms, read_again);
}
