/*
 * Locks, as Terraform's HTTP backend uses them. The lock of the key K is the key K.lock, and its
 * holder is the member "ID" of that value. Each request reads the lock, so its commit fails if the
 * lock has changed meanwhile, and it is executed again. Workers do this, because it parses JSON.
 *
 * In a sharded store a lock must have the slot of its key. A tag sees to that. Without one, the
 * lock is K.lock- and the four characters that give it that slot.
 */
#include "service/routes/routes.h"

#include <stdlib.h>
#include <string.h>

#include <varve/db.h>

#include "service/body/request_body.h"
#include "service/config/tokens.h"
#include "service/http/exchange.h"
#include "service/message/headers.h"
#include "service/routes/kv.h"

#define LOCK_SUFFIX ".lock"

struct lock {
    struct buf key, value;
    struct buf id, holder; /* of the request, and in `value`; empty: none */
    bool is_held;
};

static void free_lock(void *state)
{
    struct lock *lock = state;
    buf_deinit(&lock->key);
    buf_deinit(&lock->value);
    buf_deinit(&lock->id);
    buf_deinit(&lock->holder);
    free(lock);
}

static enum varve_status name_lock(struct varve_slice key, bool needs_slot, struct buf *ret_name)
{
    uint8_t suffix[SLOT_SUFFIX_BYTES];
    enum varve_status status = buf_append_slice(ret_name, key);
    if (status == VARVE_OK)
        status =
            buf_append_slice(ret_name, varve_slice_str(needs_slot ? LOCK_SUFFIX "-" : LOCK_SUFFIX));
    if (status != VARVE_OK || !needs_slot)
        return status;

    slot_find_suffix(buf_slice(ret_name), slot_of_key(key), suffix);
    return buf_append(ret_name, suffix, sizeof suffix);
}

/* On failure the problem is set. */
static enum varve_status new_lock(struct exchange *exchange)
{
    const struct varve_slice key = exchange->target.key;
    struct routing *routing = &exchange->work.routing;
    unsigned slot = 0;
    const bool needs_slot = routing->placement != NULL && !slot_of_prefix(key, &slot);
    const size_t key_bytes_max =
        VARVE_KEY_BYTES_MAX - strlen(LOCK_SUFFIX) - (needs_slot ? 1 + SLOT_SUFFIX_BYTES : 0);
    if (key.size > key_bytes_max)
        return problem_set_limit(&exchange->problem, PROBLEM_INVALID_KEY, key_bytes_max, key.size,
                                 "the key is too long to have a lock");

    /* The group that has the key names the lock. */
    enum varve_status status = routing_check_key(routing, key, false);
    if (status != VARVE_OK)
        return exchange_set_status(exchange, status);

    struct lock *lock = exchange_new_state(exchange, sizeof *lock, free_lock);
    if (lock == NULL)
        return VARVE_NO_MEMORY;
    exchange->transaction.will_write = true;
    status = name_lock(key, needs_slot, &lock->key);
    return status == VARVE_OK ? VARVE_OK : exchange_set_status(exchange, status);
}

/* The read becomes the transaction's first condition. On failure the problem is set. */
static enum varve_status read_lock(struct exchange *exchange, struct lock *lock)
{
    struct varve_value value = {0};
    enum varve_status status =
        transaction_read(&exchange->transaction, buf_slice(&lock->key), &value);
    lock->is_held = status == VARVE_OK;
    if (lock->is_held) /* the response may show the value */
        status = exchange_reserve_response(exchange, value.data.size);
    if (status == VARVE_OK || status == VARVE_NOT_FOUND)
        status = buf_assign(&lock->value, value.data);
    varve_value_release(&value);
    if (status == VARVE_OK)
        status = request_body_parse_lock(buf_slice(&lock->value), &lock->holder);
    return status == VARVE_OK ? VARVE_OK : exchange_set_status(exchange, status);
}

static bool is_holder(const struct lock *lock, struct varve_slice id)
{
    return id.size > 0 && varve_slice_compare(id, buf_slice(&lock->holder)) == 0;
}

static enum varve_status put_as_holder(struct exchange *exchange)
{
    enum varve_status status = read_lock(exchange, exchange->state);
    if (status != VARVE_OK)
        return status;
    return is_holder(exchange->state, query_find(&exchange->target.query, "ID")->value)
               ? kv_put(exchange)
               : problem_set(&exchange->problem, PROBLEM_LOCK_NOT_HELD,
                             "the key is not locked with this ID; nothing was written");
}

static enum varve_status take_lock(struct exchange *exchange)
{
    struct lock *lock = exchange->state;
    enum varve_status status = read_lock(exchange, lock);
    if (status != VARVE_OK || lock->is_held)
        return status;
    return kv_seal_write(exchange, exchange_put(exchange, buf_slice(&lock->key),
                                                buf_slice(&exchange->body), &exchange->lifetime));
}

static enum varve_status release_lock(struct exchange *exchange)
{
    struct lock *lock = exchange->state;
    enum varve_status status = request_body_parse_lock(buf_slice(&exchange->body), &lock->id);
    if (status != VARVE_OK)
        return exchange_set_status(exchange, status);
    status = read_lock(exchange, lock);
    if (status != VARVE_OK || !lock->is_held ||
        (exchange->body.size > 0 && !is_holder(lock, buf_slice(&lock->id))))
        return status;
    return kv_seal_write(exchange,
                         transaction_delete(&exchange->transaction, buf_slice(&lock->key)));
}

static enum exchange_outcome finish_locked(struct exchange *exchange, enum varve_status status)
{
    uint64_t revision = 0;
    if (status == VARVE_CONFLICT &&
        !transaction_condition_held(&exchange->transaction, 0, &revision))
        return exchange_after_conflict(exchange, true);
    return exchange->method == METHOD_UNLOCK ? kv_finish_delete(exchange, status)
                                             : kv_finish_put(exchange, status);
}

/* A task that succeeds without a write has found another holder, or nothing to unlock. */
static enum exchange_outcome commit_locked(struct exchange *exchange, enum varve_status status)
{
    struct lock *lock = exchange->state;
    struct response *response = &exchange->response;
    if (status != VARVE_OK)
        return exchange_refuse(exchange);
    if (transaction_write_count(&exchange->transaction) > 0)
        return exchange_commit(exchange, finish_locked);
    if (!lock->is_held)
        return exchange_respond(exchange, HTTP_OK, NULL);
    buf_deinit(&response->body);
    response->body = lock->value;
    lock->value = (struct buf){0};
    response->is_stored = true;
    return exchange_respond(exchange, exchange->method == METHOD_LOCK ? HTTP_LOCKED : HTTP_CONFLICT,
                            representation_types[REPRESENTATION_RAW]);
}

/* The response may show the lock's value, so the token must also be allowed to read. */
static enum varve_status prepare_lock(struct exchange *exchange)
{
    enum varve_status status = access_require(&exchange->access, TOKEN_READ, &exchange->problem);
    return status == VARVE_OK ? kv_prepare_put(exchange) : status;
}

static enum exchange_outcome handle_locked(struct exchange *exchange)
{
    const enum varve_status status = new_lock(exchange);
    if (status != VARVE_OK)
        return exchange_refuse_or_proxy(exchange, status);

    exchange_task_fn *task = put_as_holder;
    if (exchange->method == METHOD_LOCK)
        task = take_lock;
    else if (exchange->method == METHOD_UNLOCK)
        task = release_lock;
    return exchange_work(exchange, THREAD_JOB_HIGH, task, commit_locked);
}

static enum exchange_outcome handle_raw_put(struct exchange *exchange)
{
    return query_find(&exchange->target.query, "ID") != NULL ? handle_locked(exchange)
                                                             : kv_handle_put(exchange);
}

const struct route raw_put_route = {
    .meter = METER_RAW,
    .scopes = TOKEN_WRITE,
    .needs_store = true,
    .takes_body = true,
    .needs_body = true,
    .prepare = kv_prepare_put,
    .handle = handle_raw_put,
};

const struct route raw_lock_route = {
    .meter = METER_RAW,
    .scopes = TOKEN_WRITE,
    .needs_store = true,
    .takes_body = true,
    .prepare = prepare_lock,
    .handle = handle_locked,
};
