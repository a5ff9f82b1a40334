/*
 * Locks, as Terraform's HTTP backend uses them. The lock of the key K is the key K.lock, and its
 * holder is the member "ID" of that value. Each request reads the lock, so its commit fails if the
 * lock has changed meanwhile, and it is executed again. Workers do this, because it parses JSON.
 *
 * In a sharded store a lock must have the slot of its key. If K has a {tag}, K.lock has that slot
 * too. Otherwise the lock is K.lock- and the four characters that give it that slot.
 */
#include "service/routes/routes.h"

#include <stdlib.h>
#include <string.h>

#include <varve/db.h>

#include "service/body/request_body_json.h"
#include "service/config/token_auth.h"
#include "service/http/exchange.h"
#include "service/message/header_values.h"
#include "service/routes/kv.h"

#define LOCK_SUFFIX ".lock"

struct lock_request {
    struct buf key, value;
    struct buf id;     /* the "ID" in the body of an UNLOCK; empty: none */
    struct buf holder; /* the "ID" in `value`; empty: none */
    bool is_held;
};

static void free_lock(void *state)
{
    struct lock_request *lock = state;
    buf_deinit(&lock->key);
    buf_deinit(&lock->value);
    buf_deinit(&lock->id);
    buf_deinit(&lock->holder);
    free(lock);
}

/* Appends the name of the lock of `key`: KEY.lock, or with `needs_slot_suffix` KEY.lock-XXXX. The
 * last four characters are then chosen such that the lock has the same slot as the key. */
static enum varve_status append_lock_key(struct varve_slice key, bool needs_slot_suffix,
                                         struct buf *ret_name)
{
    RETURN_UNLESS_OK(buf_append_slice(ret_name, key));
    if (!needs_slot_suffix)
        return buf_append_slice(ret_name, varve_slice_str(LOCK_SUFFIX));

    uint8_t suffix[SLOT_SUFFIX_BYTES];
    RETURN_UNLESS_OK(buf_append_slice(ret_name, varve_slice_str(LOCK_SUFFIX "-")));
    slot_find_suffix(buf_slice(ret_name), slot_of_key(key), suffix);
    return buf_append(ret_name, suffix, sizeof suffix);
}

/* Creates the request's state, a struct lock_request with the name of the key's lock. VARVE_MOVED:
 * another group has the key. On any other failure the problem is set. */
static enum varve_status new_lock_state(struct exchange *exchange)
{
    const struct varve_slice key = exchange->target.key;
    struct routing *routing = &exchange->work.routing;

    /* In a sharded store the lock needs the key's slot. With a {tag} in the key it has that. */
    unsigned slot = 0;
    const bool needs_slot_suffix = routing->placement != NULL && !slot_of_prefix(key, &slot);
    const size_t slot_suffix_bytes = needs_slot_suffix ? strlen("-") + SLOT_SUFFIX_BYTES : 0;
    const size_t key_bytes_max = VARVE_KEY_BYTES_MAX - strlen(LOCK_SUFFIX) - slot_suffix_bytes;
    if (key.size > key_bytes_max)
        return problem_set_limit(&exchange->problem, PROBLEM_INVALID_KEY, key_bytes_max, key.size,
                                 "the key is too long to have a lock");

    /* Finding a suffix that gives the lock the key's slot is costly, so first check that this group
     * has the key. The key itself is not written. */
    enum varve_status status = routing_check_key(routing, key, /* writes */ false);
    if (status != VARVE_OK)
        return exchange_set_status(exchange, status);

    struct lock_request *lock = exchange_new_state(exchange, sizeof *lock, free_lock);
    if (lock == NULL)
        return VARVE_NO_MEMORY;
    exchange->transaction.will_write = true; /* the read of the lock becomes a commit condition */
    status = append_lock_key(key, needs_slot_suffix, &lock->key);
    if (status != VARVE_OK)
        return exchange_set_status(exchange, status);
    return VARVE_OK;
}

/* Reads whether the lock is held, its value and its holder. The read becomes the transaction's
 * first condition. On failure the problem is set. */
static enum varve_status read_lock(struct exchange *exchange, struct lock_request *lock)
{
    struct varve_value value = {0};
    enum varve_status status =
        transaction_read(&exchange->transaction, buf_slice(&lock->key), &value);
    lock->is_held = status == VARVE_OK;
    if (lock->is_held) /* the response may show the value */
        status = exchange_reserve_response(exchange, value.data.size);
    if (status == VARVE_OK || status == VARVE_NOT_FOUND) /* a free lock has an empty value */
        status = buf_assign(&lock->value, value.data);
    varve_value_release(&value);

    if (status == VARVE_OK)
        status = request_body_parse_lock(buf_slice(&lock->value), &lock->holder);
    if (status != VARVE_OK)
        return exchange_set_status(exchange, status);
    return VARVE_OK;
}

static bool is_holder(const struct lock_request *lock, struct varve_slice id)
{
    return id.size > 0 && varve_slice_compare(id, buf_slice(&lock->holder)) == 0;
}

/* Puts or deletes the key if the parameter "ID" names the holder of its lock. */
static enum varve_status write_as_holder(struct exchange *exchange)
{
    struct lock_request *lock = exchange->state;
    RETURN_UNLESS_OK(read_lock(exchange, lock));
    if (!is_holder(lock, query_find(&exchange->target.query, "ID")->value))
        return problem_set(&exchange->problem, PROBLEM_LOCK_NOT_HELD,
                           "the key is not locked with this ID; nothing was written");
    return exchange->method == METHOD_DELETE ? kv_delete(exchange) : kv_put(exchange);
}

/* Puts the body as the lock's value. Succeeds without a write if the lock is held already. */
static enum varve_status take_lock(struct exchange *exchange)
{
    struct lock_request *lock = exchange->state;
    RETURN_UNLESS_OK(read_lock(exchange, lock));
    if (lock->is_held)
        return VARVE_OK;
    return kv_seal_write(exchange, exchange_put(exchange, buf_slice(&lock->key),
                                                buf_slice(&exchange->body), &exchange->lifetime));
}

/* Deletes the lock if the body has its holder's "ID", or is empty, which forces the release.
 * Succeeds without a write if the lock is free or has another holder. */
static enum varve_status release_lock(struct exchange *exchange)
{
    struct lock_request *lock = exchange->state;
    const enum varve_status status = request_body_parse_lock(buf_slice(&exchange->body), &lock->id);
    if (status != VARVE_OK)
        return exchange_set_status(exchange, status);
    RETURN_UNLESS_OK(read_lock(exchange, lock));

    const bool may_release = exchange->body.size == 0 || is_holder(lock, buf_slice(&lock->id));
    if (!lock->is_held || !may_release)
        return VARVE_OK;
    return kv_seal_write(exchange,
                         transaction_delete(&exchange->transaction, buf_slice(&lock->key)));
}

/* Responds after the commit, or runs the request again if the lock has changed since its read. */
static enum exchange_outcome finish_lock_request(struct exchange *exchange,
                                                 enum varve_status status)
{
    uint64_t revision = 0;
    if (status == VARVE_CONFLICT && transaction_has_read(&exchange->transaction) &&
        !transaction_condition_held(&exchange->transaction, 0, &revision)) /* the lock's is first */
        return exchange_after_conflict(exchange);
    if (exchange->method == METHOD_UNLOCK || exchange->method == METHOD_DELETE)
        return kv_finish_delete(exchange, status);
    return kv_finish_put(exchange, status);
}

/* Commits what a LOCK, an UNLOCK or a write with "ID" has written, after its task has returned
 * `status`. If it has written nothing, responds with the reason. */
static enum exchange_outcome commit_lock_request(struct exchange *exchange,
                                                 enum varve_status status)
{
    struct lock_request *lock = exchange->state;
    struct response *response = &exchange->response;
    if (status != VARVE_OK)
        return exchange_refuse(exchange);
    if (transaction_write_count(&exchange->transaction) > 0)
        return exchange_commit(exchange, finish_lock_request);
    if (!lock->is_held) /* there was nothing to unlock */
        return exchange_respond(exchange, HTTP_OK, NULL);

    /* The lock is held. Respond with its value, which tells the client by whom. */
    buf_deinit(&response->body);
    response->body = lock->value;
    lock->value = (struct buf){0};
    response->is_stored = true;
    return exchange_respond(exchange, exchange->method == METHOD_LOCK ? HTTP_LOCKED : HTTP_CONFLICT,
                            representation_types[REPRESENTATION_RAW]);
}

static enum varve_status prepare_lock(struct exchange *exchange)
{
    /* The response may show the lock's value, so the token must also be allowed to read. */
    RETURN_UNLESS_OK(access_require(&exchange->access, TOKEN_READ, &exchange->problem));
    RETURN_UNLESS_OK(kv_prepare_put(exchange));

    /* This comes last, so that a key outside the token's prefix gets a 403, even with an "ID". */
    static const char *const params[] = {"sync", "ttl", "ttl_ms", NULL};
    return target_check_params(&exchange->target, params, &exchange->problem);
}

/* Handles a LOCK, an UNLOCK, or a write with the parameter "ID", on a worker. */
static enum exchange_outcome handle_lock_request(struct exchange *exchange)
{
    const enum varve_status status = new_lock_state(exchange);
    if (status != VARVE_OK)
        return exchange_refuse_or_proxy(exchange, status);

    exchange_task_fn *task = write_as_holder;
    if (exchange->method == METHOD_LOCK)
        task = take_lock;
    else if (exchange->method == METHOD_UNLOCK)
        task = release_lock;
    return exchange_work(exchange, THREAD_JOB_HIGH, task, commit_lock_request);
}

static enum exchange_outcome handle_raw_write(struct exchange *exchange)
{
    if (query_find(&exchange->target.query, "ID") != NULL)
        return handle_lock_request(exchange);
    return exchange->method == METHOD_DELETE ? kv_handle_delete(exchange) : kv_handle_put(exchange);
}

static const char *const put_params[] = {"sync", "ttl", "ttl_ms", "ID", NULL};
const struct route raw_put_route = {
    .meter = METER_RAW,
    .scopes = TOKEN_WRITE,
    .needs_store = true,
    .takes_body = true,
    .needs_body = true,
    .params = put_params,
    .prepare = kv_prepare_put,
    .handle = handle_raw_write,
};

static const char *const delete_params[] = {"sync", "ID", NULL};
const struct route raw_delete_route = {
    .meter = METER_RAW,
    .scopes = TOKEN_WRITE,
    .needs_store = true,
    .params = delete_params,
    .prepare = exchange_read_sync,
    .handle = handle_raw_write,
};

const struct route raw_lock_route = {
    .meter = METER_RAW,
    .scopes = TOKEN_WRITE,
    .needs_store = true,
    .takes_body = true,
    .prepare = prepare_lock,
    .handle = handle_lock_request,
};
