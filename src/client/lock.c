/* The lock's key alone gives exclusion. The queue only decides who tries next, so whatever goes
 * wrong with a ticket costs order and time, but never safety. */
#include "client/lock.h"

#include <stdio.h>
#include <string.h>

#include "base/minmax.h"
#include "client/request.h"
#include "os/env.h"
#include "os/sync.h"

#define QUEUE ".queue/"
#define RANDOM_BYTES 33u /* 32 hexadecimal digits and a NUL */
#define TICKET_DIGITS 16u
/* A dead waiter holds up the queue until its ticket expires, however long the lock would live. */
#define TICKET_TTL_MS_MIN 3000u
#define TICKET_TTL_MS_MAX 15000u
#define RETRY_PAUSE_US 200000u

static bool may_pass(enum varve_status status)
{
    return status == VARVE_UNREACHABLE || status == VARVE_BUSY || status == VARVE_OUTCOME_UNKNOWN;
}

static enum varve_status make_random(struct varve_client *client, char ret_id[RANDOM_BYTES])
{
    uint64_t random[2];
    const enum varve_status status = env_random(env_posix(), random, sizeof random);
    if (status != VARVE_OK)
        return request_fail(client, status, "cannot make a random id: %s", status_reason(status));
    snprintf(ret_id, RANDOM_BYTES, "%016" PRIx64 "%016" PRIx64, random[0], random[1]);
    return VARVE_OK;
}

static enum varve_status make_id(struct lock *lock, char ret_id[LOCK_ID_BYTES])
{
    char random[RANDOM_BYTES];
    const enum varve_status status = make_random(lock->client, random);
    if (status == VARVE_OK)
        snprintf(ret_id, LOCK_ID_BYTES, "%s:%s", lock->owner, random);
    return status;
}

/* The key */

/* What is left of `at_least_ms`. */
static uint64_t minimum_left_ms(const struct lock *lock)
{
    const uint64_t held_ms = lock->acquired_ms == 0 ? 0 : boottime_ms() - lock->acquired_ms;
    return left_of(lock->at_least_ms, held_ms);
}

static uint64_t key_ttl_ms(const struct lock *lock)
{
    return max_u64(lock->ttl_ms, minimum_left_ms(lock));
}

/* If the key still has the holder's id, gives it `ttl_ms` to live. 0 deletes it. */
static enum varve_status write_as_holder(struct lock *lock, uint64_t ttl_ms, uint64_t *ret_revision)
{
    const enum varve_client_op_kind kind = ttl_ms > 0 ? VARVE_CLIENT_TOUCH : VARVE_CLIENT_DELETE;
    struct varve_client_op ops[] = {
        {.kind = VARVE_CLIENT_CHECK_VALUE, .key = lock->key, .value = varve_slice_str(lock->id)},
        {.kind = kind, .key = lock->key, .ttl_ms = ttl_ms},
    };

    /* If a node hangs, there must be time left to try another. */
    struct varve_client *client = lock->client;
    const uint32_t timeout_ms = client->timeout_ms;
    const uint64_t sent_ms = boottime_ms();
    client->timeout_ms = (uint32_t)min_u64(timeout_ms, lock->ttl_ms / 4);
    const enum varve_status status =
        varve_client_batch(client, ops, ARRAY_COUNT(ops), VARVE_CLIENT_SYNC_ON, ret_revision);
    client->timeout_ms = timeout_ms;

    if (status == VARVE_OK)
        lock->written_ms = sent_ms;
    return status;
}

enum varve_status lock_renew(struct lock *lock)
{
    return write_as_holder(lock, key_ttl_ms(lock), NULL);
}

/* VARVE_CONFLICT: somebody else has the lock. */
static enum varve_status try_to_take(struct lock *lock)
{
    /* Each attempt has a new id. So a request that arrives late never revives a lost lock. */
    char id[LOCK_ID_BYTES];
    const struct varve_client_write how = {
        .ttl_ms = key_ttl_ms(lock), .if_absent = true, .sync = VARVE_CLIENT_SYNC_ON};
    enum varve_status status = make_id(lock, id);
    lock->written_ms = boottime_ms();
    if (status == VARVE_OK)
        status =
            varve_client_put(lock->client, lock->key, varve_slice_str(id), &how, &lock->revision);

    if (status == VARVE_OK || status == VARVE_OUTCOME_UNKNOWN) {
        memcpy(lock->id, id, sizeof id);
        lock->is_doubtful = true;
    }
    if (status == VARVE_OK && boottime_ms() < lock_renewal_due_ms(lock))
        return VARVE_OK;

    /* A response was lost or has come late. Only a renewal shows whether the key is ours. */
    const bool is_refused = status != VARVE_OK && status != VARVE_CONFLICT && !may_pass(status);
    if (!lock->is_doubtful || is_refused)
        return status;
    return write_as_holder(lock, key_ttl_ms(lock), &lock->revision);
}

/* Returns VARVE_OK when `key` is absent, or after `wait_s`. */
static enum varve_status wait_until_gone(struct lock *lock, struct varve_slice key, uint64_t wait_s)
{
    struct varve_client *client = lock->client;
    struct request request = {
        .method = "GET",
        .wait_ms = (uint32_t)min_u64(client->timeout_ms + wait_s * 1000, UINT32_MAX),
        .stop_requested = lock->stop_requested,
        .headers = {"If-None-Match: *"},
    };
    enum varve_status status = target_begin(client, "/kv");
    if (status == VARVE_OK)
        status = target_add_bytes(client, "key", key);
    if (status == VARVE_OK)
        status = target_add_uint(client, "wait", wait_s);
    if (status == VARVE_OK)
        status = request_perform(client, &request);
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
    const bool is_made = buf_assign(ret_key, lock->key) == VARVE_OK &&
                         buf_append_format(ret_key, QUEUE "%s", name) == VARVE_OK;
    return is_made ? VARVE_OK : request_no_memory(lock->client);
}

static enum varve_status keep_key(void *context, const struct varve_client_item *item)
{
    return buf_assign(context, item->key);
}

/* Finds the last ticket before this waiter's own, or of all if it has none yet. `ret_ahead` is
 * empty if there is no such ticket. */
static enum varve_status find_ahead(struct lock *lock, struct buf *ret_ahead)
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

/* Names a ticket behind `last`, which may be empty. The id orders waiters that come at once. */
static enum varve_status name_ticket(struct lock *lock, struct varve_slice last)
{
    uint64_t number = 0;
    const size_t from = lock->key.size + strlen(QUEUE);
    for (size_t i = from; i < min_u64(last.size, from + TICKET_DIGITS); i++) {
        if (last.data[i] >= '0' && last.data[i] <= '9')
            number = number * 10 + (uint64_t)(last.data[i] - '0');
    }

    char id[RANDOM_BYTES], name[2 * RANDOM_BYTES];
    const enum varve_status status = make_random(lock->client, id);
    if (status != VARVE_OK)
        return status;
    snprintf(name, sizeof name, "%0*" PRIu64 "-%s", (int)TICKET_DIGITS, number + 1, id);
    return name_in_queue(lock, name, &lock->ticket);
}

/* Writes the ticket if that is due, and finds the one before it. A waiter whose ticket has expired
 * gets its old place back. */
static enum varve_status stand_in_line(struct lock *lock, struct buf *ret_ahead)
{
    const struct varve_client_write how = {.ttl_ms = ticket_ttl_ms(lock)};
    const uint64_t now_ms = boottime_ms();
    enum varve_status status = VARVE_OK;
    if (lock->ticket_ms == 0 || now_ms >= lock->ticket_ms + how.ttl_ms / 3) {
        lock->ticket_ms = now_ms;
        status = varve_client_put(lock->client, buf_slice(&lock->ticket), varve_slice_str(""), &how,
                                  NULL);
        if (status != VARVE_OK)
            lock->ticket_ms = 0;
    }
    return status == VARVE_OK ? find_ahead(lock, ret_ahead) : status;
}

/* If the ticket cannot be deleted, it expires. So the client keeps its earlier failure. */
static void leave_queue(struct lock *lock)
{
    const struct varve_client_failure earlier = lock->client->failure;
    enum varve_status status = VARVE_OK;
    if (lock->ticket.size > 0)
        status = varve_client_delete(lock->client, buf_slice(&lock->ticket), NULL, NULL);
    (void)status;
    lock->client->failure = earlier;
    buf_deinit(&lock->ticket);
}

/* Acquiring */

/* Takes the lock if nobody is ahead. Otherwise waits for a while, and returns VARVE_CONFLICT. */
static enum varve_status take_turn(struct lock *lock, uint64_t left_ms, struct buf *ahead)
{
    enum varve_status status = lock->ticket.size > 0 ? stand_in_line(lock, ahead) : VARVE_OK;
    if (may_pass(status))
        return status;
    if (status != VARVE_OK) /* the store refuses tickets, for example as too long */
        buf_deinit(&lock->ticket);

    const bool is_first = lock->ticket.size == 0 || ahead->size == 0;
    status = is_first ? try_to_take(lock) : VARVE_CONFLICT;
    if (status != VARVE_CONFLICT || left_ms == 0)
        return status;

    const uint64_t wait_s = (min_u64(left_ms, ticket_ttl_ms(lock) / 3) + 999) / 1000;
    status = wait_until_gone(lock, is_first ? lock->key : buf_slice(ahead), wait_s);
    return status == VARVE_OK ? VARVE_CONFLICT : status;
}

static enum varve_status wait_for_turn(struct lock *lock, uint64_t end_ms, struct buf *ahead)
{
    for (;;) {
        const uint64_t left_ms = left_of(end_ms, boottime_ms());
        const enum varve_status status = take_turn(lock, left_ms, ahead);
        if (status != VARVE_OK && atomic_load(lock->stop_requested))
            return request_fail(lock->client, VARVE_CANCELLED, "interrupted");
        if (left_ms == 0 || (status != VARVE_CONFLICT && !may_pass(status)))
            return status;
        if (status != VARVE_CONFLICT)
            sleep_us(RETRY_PAUSE_US);
    }
}

static enum varve_status wait_and_take(struct lock *lock, uint64_t wait_ms)
{
    const uint64_t now_ms = boottime_ms(), end_ms = now_ms + min_u64(wait_ms, UINT64_MAX - now_ms);
    struct buf ahead = {0};
    enum varve_status status = find_ahead(lock, &ahead);
    if (may_pass(status))
        return status;

    /* A lock that nobody waits for needs no ticket. */
    const bool has_queue = status == VARVE_OK;
    status = ahead.size == 0 ? try_to_take(lock) : VARVE_CONFLICT;
    if (status == VARVE_CONFLICT || may_pass(status)) {
        status = has_queue ? name_ticket(lock, buf_slice(&ahead)) : VARVE_OK;
        if (status == VARVE_OK)
            status = wait_for_turn(lock, end_ms, &ahead);
    }

    /* A holder keeps its ticket, so that the next waiter wakes only when the lock is free. */
    if (status != VARVE_OK)
        leave_queue(lock);
    buf_deinit(&ahead);
    return status;
}

enum varve_status lock_acquire(struct lock *lock, uint64_t wait_ms)
{
    const enum varve_status status =
        wait_ms == 0 ? try_to_take(lock) : wait_and_take(lock, wait_ms);
    if (status == VARVE_OK)
        lock->acquired_ms = boottime_ms();
    return status;
}

enum varve_status lock_release(struct lock *lock)
{
    const enum varve_status status = write_as_holder(lock, minimum_left_ms(lock), NULL);
    leave_queue(lock);
    return status;
}
