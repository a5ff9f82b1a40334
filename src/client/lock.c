/* The lock's key alone gives exclusion. The queue only decides who tries next, so whatever goes
 * wrong with a ticket costs order and time, but never safety. */
#include "client/lock.h"

#include <assert.h>
#include <stdio.h>
#include <string.h>

#include "base/minmax.h"
#include "client/client_impl.h"
#include "os/clock.h"
#include "os/env.h"

#define QUEUE ".queue/"
#define RANDOM_BYTES 33u /* 32 hexadecimal digits and a NUL */
#define TICKET_DIGITS 16u
/* A dead waiter holds up the queue until its ticket expires, however long the lock would live. */
#define TICKET_TTL_MS_MIN 3000u
#define TICKET_TTL_MS_MAX 15000u
#define RETRY_PAUSE_US 200000u

static bool is_transient(enum varve_status status)
{
    return status == VARVE_UNREACHABLE || status == VARVE_BUSY || status == VARVE_OUTCOME_UNKNOWN;
}

static enum varve_status make_random(struct varve_client *client, char ret_id[RANDOM_BYTES])
{
    uint64_t random[2];
    const enum varve_status status = env_random(env_posix(), random, sizeof random);
    if (status != VARVE_OK)
        return request_fail(client, status, "cannot generate a random ID: %s",
                            status_reason(status));
    snprintf(ret_id, RANDOM_BYTES, "%016" PRIx64 "%016" PRIx64, random[0], random[1]);
    return VARVE_OK;
}

/* The key */

/* Returns how much longer the key has to stay for `at_least_ms`. */
static uint64_t minimum_left_ms(const struct lock *lock)
{
    const uint64_t held_ms = lock->acquired_ms == 0 ? 0 : boottime_ms() - lock->acquired_ms;
    return left_of(lock->at_least_ms, held_ms);
}

static uint64_t key_ttl_ms(const struct lock *lock)
{
    return max_u64(lock->ttl_ms, minimum_left_ms(lock));
}

/* Gives the lock's key `ttl_ms` to live, or deletes it for 0, provided that its value is still this
 * holder's id. VARVE_CONFLICT: it is not. */
static enum varve_status write_as_holder(struct lock *lock, uint64_t ttl_ms, uint64_t *ret_revision)
{
    const enum varve_client_op_kind kind = ttl_ms > 0 ? VARVE_CLIENT_TOUCH : VARVE_CLIENT_DELETE;
    struct varve_client_op ops[] = {
        {.kind = VARVE_CLIENT_CHECK_VALUE, .key = lock->key, .value = varve_slice_str(lock->id)},
        {.kind = kind, .key = lock->key, .ttl_ms = ttl_ms},
    };

    /* Shorten the timeout, so that another node can be tried before the lock expires. */
    struct varve_client *client = lock->client;
    const uint32_t timeout_ms = client_timeout_ms(client);
    const uint64_t sent_ms = boottime_ms();
    client->http.options.timeout_ms = (uint32_t)min_u64(timeout_ms, lock->ttl_ms / 4);
    const enum varve_status status =
        varve_client_batch(client, ops, ARRAY_COUNT(ops), VARVE_CLIENT_SYNC_ON, ret_revision);
    client->http.options.timeout_ms = timeout_ms;

    if (status == VARVE_OK) /* to be safe, the time to live counts from the sending */
        lock->written_ms = sent_ms;
    return status;
}

enum varve_status lock_renew(struct lock *lock)
{
    return write_as_holder(lock, key_ttl_ms(lock), NULL);
}

/* Tries once to acquire the lock, by creating its key with a new holder id as the value.
 * VARVE_CONFLICT: somebody else has the lock. */
static enum varve_status try_acquire(struct lock *lock)
{
    /* Each attempt has a new id. So a request that arrives late never revives a lost lock. */
    char random[RANDOM_BYTES], id[LOCK_ID_BYTES];
    RETURN_UNLESS_OK(make_random(lock->client, random));
    snprintf(id, sizeof id, "%s:%s", lock->owner, random);

    const struct varve_client_write how = {
        .ttl_ms = key_ttl_ms(lock), .if_absent = true, .sync = VARVE_CLIENT_SYNC_ON};
    lock->written_ms = boottime_ms();
    const enum varve_status status =
        varve_client_put(lock->client, lock->key, varve_slice_str(id), &how, &lock->revision);
    if (status == VARVE_OK || status == VARVE_OUTCOME_UNKNOWN) {
        memcpy(lock->id, id, sizeof id);
        lock->may_own_key = true;
    }
    if (status == VARVE_OK && boottime_ms() < lock_renewal_due_ms(lock))
        return VARVE_OK;

    const bool is_permanent_failure =
        status != VARVE_OK && status != VARVE_CONFLICT && !is_transient(status);
    if (!lock->may_own_key || is_permanent_failure)
        return status;

    /* The response to this put or an earlier one was lost, or came so late that the key may have
     * expired. Only a renewal shows whether the key is ours. */
    return write_as_holder(lock, key_ttl_ms(lock), &lock->revision);
}

/* Long-polls `key`. Returns VARVE_OK as soon as it is absent, and also if it still exists after
 * `wait_s`, to which the server responds with 304. */
static enum varve_status wait_until_gone(struct lock *lock, struct varve_slice key, uint64_t wait_s)
{
    struct varve_client *client = lock->client;
    struct http_request request = {
        .method = "GET",
        .wait_ms = (uint32_t)min_u64(client_timeout_ms(client) + wait_s * 1000, UINT32_MAX),
        .stop_requested = lock->stop_requested,
        .headers = {"If-None-Match: *"},
    };
    RETURN_UNLESS_OK(target_begin(client, "/kv"));
    RETURN_UNLESS_OK(target_add_bytes(client, "key", key));
    RETURN_UNLESS_OK(target_add_uint(client, "wait", wait_s));
    const enum varve_status status = request_perform(client, &request);
    return status == VARVE_NOT_FOUND || client->failure.http_status == 304 ? VARVE_OK : status;
}

/* The queue */

static uint64_t ticket_ttl_ms(const struct lock *lock)
{
    return min_u64(max_u64(lock->ttl_ms, TICKET_TTL_MS_MIN), TICKET_TTL_MS_MAX);
}

/* Replaces `ret_key` by the key of the queue's entry `name`. */
static enum varve_status name_in_queue(struct lock *lock, const char *name, struct buf *ret_key)
{
    if (buf_assign(ret_key, lock->key) != VARVE_OK ||
        buf_append_format(ret_key, QUEUE "%s", name) != VARVE_OK)
        return request_no_memory(lock->client);
    return VARVE_OK;
}

static enum varve_status keep_key(void *context, const struct varve_client_item *item)
{
    return buf_assign(context, item->key);
}

/* Finds the waiter that is directly ahead of this one in the lock's queue, or the last of all if
 * this one has not joined yet. Each waiter has a key there, its ticket, whose name begins with a
 * number. `ret_ahead` receives that key, and is empty if nobody is ahead. */
static enum varve_status find_ticket_ahead(struct lock *lock, struct buf *ret_ahead)
{
    struct buf start = {0}, end = {0};
    enum varve_status status = name_in_queue(lock, "0", &start);
    if (status == VARVE_OK)
        status = name_in_queue(lock, ":", &end); /* the character after 9 */

    const struct varve_client_range range = {
        .start = buf_slice(&start),
        .end = buf_slice(lock->ticket.size > 0 ? &lock->ticket : &end),
        .limit = 1,
        .reverse = true,
        .keys_only = true,
        .paged = true,
    };
    buf_clear(ret_ahead);
    if (status == VARVE_OK)
        status = varve_client_range(lock->client, &range, keep_key, ret_ahead, NULL);
    buf_deinit(&start);
    buf_deinit(&end);
    return status;
}

/* Chooses lock->ticket, this waiter's key in the lock's queue. Its number follows that of the
 * ticket `last`, or is 1 if that is empty. A random id orders waiters that pick the same number. */
static enum varve_status name_ticket(struct lock *lock, struct varve_slice last)
{
    uint64_t number = 0;
    const size_t from = lock->key.size + strlen(QUEUE);
    for (size_t i = from; i < min_u64(last.size, from + TICKET_DIGITS); i++) {
        if (last.data[i] >= '0' && last.data[i] <= '9')
            number = number * 10 + (uint64_t)(last.data[i] - '0');
    }

    char id[RANDOM_BYTES], name[2 * RANDOM_BYTES];
    RETURN_UNLESS_OK(make_random(lock->client, id));
    snprintf(name, sizeof name, "%0*" PRIu64 "-%s", (int)TICKET_DIGITS, number + 1, id);
    return name_in_queue(lock, name, &lock->ticket);
}

/* Writes this waiter's ticket, its key in the lock's queue, if it is new or a third of its time to
 * live is over. A ticket that has expired gets its old place back. */
static enum varve_status renew_ticket(struct lock *lock)
{
    const struct varve_client_write how = {.ttl_ms = ticket_ttl_ms(lock)};
    const uint64_t now_ms = boottime_ms();
    assert(lock->ticket.size > 0);
    if (lock->ticket_ms != 0 && now_ms < lock->ticket_ms + how.ttl_ms / 3)
        return VARVE_OK;

    lock->ticket_ms = 0; /* after a failure, the next call writes it again */
    RETURN_UNLESS_OK(
        varve_client_put(lock->client, buf_slice(&lock->ticket), varve_slice_str(""), &how, NULL));
    lock->ticket_ms = now_ms;
    return VARVE_OK;
}

/* Deletes and frees this waiter's ticket. A ticket that cannot be deleted expires, so such a
 * failure is ignored, and does not replace the client's earlier one. */
static void leave_queue(struct lock *lock)
{
    const struct varve_client_failure earlier = lock->client->failure;
    if (lock->ticket.size > 0)
        (void)!varve_client_delete(lock->client, buf_slice(&lock->ticket), NULL, NULL);
    lock->client->failure = earlier;
    buf_deinit(&lock->ticket);
}

/* Acquiring */

/* Tries the lock if no waiter is ahead in its queue. Unless that acquires it, waits a while for the
 * holder or the waiter ahead to leave, and returns VARVE_CONFLICT. `ahead` is scratch memory. */
static enum varve_status try_or_wait(struct lock *lock, uint64_t left_ms, struct buf *ahead)
{
    if (lock->ticket.size > 0) {
        enum varve_status queued = renew_ticket(lock);
        if (queued == VARVE_OK)
            queued = find_ticket_ahead(lock, ahead);
        if (is_transient(queued))
            return queued;
        /* If the store refuses the ticket, for example as too long, continue without the queue. */
        if (queued != VARVE_OK)
            buf_deinit(&lock->ticket);
    }

    const bool is_first = lock->ticket.size == 0 || ahead->size == 0;
    if (is_first) {
        const enum varve_status status = try_acquire(lock);
        if (status != VARVE_CONFLICT)
            return status;
    }

    /* Wake up in time to renew the ticket. The server waits for whole seconds. */
    const uint64_t wait_s = (min_u64(left_ms, ticket_ttl_ms(lock) / 3) + 999) / 1000;
    if (left_ms > 0)
        RETURN_UNLESS_OK(wait_until_gone(lock, is_first ? lock->key : buf_slice(ahead), wait_s));
    return VARVE_CONFLICT;
}

/* Repeats try_or_wait while the lock is taken (VARVE_CONFLICT) or a failure is transient. The last
 * try is at `end_ms`. */
static enum varve_status retry_until_acquired(struct lock *lock, uint64_t end_ms, struct buf *ahead)
{
    for (;;) {
        const uint64_t left_ms = left_of(end_ms, boottime_ms());
        const enum varve_status status = try_or_wait(lock, left_ms, ahead);
        if (status != VARVE_OK && atomic_load(lock->stop_requested))
            return request_fail(lock->client, VARVE_CANCELLED, "interrupted");
        if (left_ms == 0 || (status != VARVE_CONFLICT && !is_transient(status)))
            return status;
        if (status != VARVE_CONFLICT) /* after a conflict, try_or_wait has waited already */
            sleep_us(RETRY_PAUSE_US);
    }
}

/* Acquires the lock within `wait_ms`. Waiters are served in order: each has a ticket, a key in the
 * lock's queue. VARVE_CONFLICT: somebody else still has the lock. */
static enum varve_status acquire_through_queue(struct lock *lock, uint64_t wait_ms)
{
    const uint64_t now_ms = boottime_ms(), end_ms = now_ms + min_u64(wait_ms, UINT64_MAX - now_ms);
    struct buf ahead = {0};
    enum varve_status status = find_ticket_ahead(lock, &ahead);
    if (is_transient(status)) /* retries begin only once the store has been reached */
        return status;
    const bool can_use_queue = status == VARVE_OK; /* the lock also works without it */

    /* If nobody waits, try the lock at once. Otherwise, or if that fails, join the queue. */
    status = VARVE_CONFLICT;
    if (ahead.size == 0)
        status = try_acquire(lock);
    if (status == VARVE_CONFLICT || is_transient(status)) {
        status = VARVE_OK;
        if (can_use_queue)
            status = name_ticket(lock, buf_slice(&ahead));
        if (status == VARVE_OK)
            status = retry_until_acquired(lock, end_ms, &ahead);
    }

    /* A holder keeps its ticket, so that the next waiter wakes only when the lock is free. */
    if (status != VARVE_OK)
        leave_queue(lock);
    buf_deinit(&ahead);
    return status;
}

enum varve_status lock_acquire(struct lock *lock, uint64_t wait_ms)
{
    if (wait_ms == 0)
        RETURN_UNLESS_OK(try_acquire(lock));
    else
        RETURN_UNLESS_OK(acquire_through_queue(lock, wait_ms));
    lock->acquired_ms = boottime_ms();
    return VARVE_OK;
}

enum varve_status lock_release(struct lock *lock)
{
    const enum varve_status status = write_as_holder(lock, minimum_left_ms(lock), NULL);
    leave_queue(lock);
    return status;
}
