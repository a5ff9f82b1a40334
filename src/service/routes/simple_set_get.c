/*
 * The setting simple_paths enables a minimal interface for clients of simple key-value servers:
 * POST /set with {"key":…,"value":…}, and GET /get?key=…, which returns {"value":…}. Keys and
 * values are text. Conditional requests are not supported, because the key of /set is in the body.
 */
#include "service/routes/routes.h"

#include <varve/db.h>

#include "base/slice.h"
#include "base/text/utf8.h"
#include "service/body/request_body_json.h"
#include "service/http/exchange.h"
#include "service/message/header_values.h"
#include "json/item_writer.h"

static enum exchange_outcome respond_set(struct exchange *exchange, enum varve_status status)
{
    if (status != VARVE_OK)
        return exchange_fail(exchange, status);
    status = buf_append_slice(&exchange->response.body, varve_slice_str("{\"status\":\"ok\"}"));
    if (status != VARVE_OK) /* the write is committed, so do not say that it failed */
        return exchange_fail(exchange, VARVE_OUTCOME_UNKNOWN);
    return exchange_respond(exchange, HTTP_OK, representation_types[REPRESENTATION_JSON]);
}

/* Adds the put of the body's key and value to the transaction, and seals that for the commit. On
 * failure the problem is set. */
static enum varve_status put_pair(struct exchange *exchange)
{
    struct varve_slice key = {0}, value = {0};
    RETURN_UNLESS_OK(request_body_parse_pair(buf_slice(&exchange->body), &exchange->value, &key,
                                             &value, &exchange->problem));
    enum varve_status status =
        transaction_put(&exchange->transaction, key, value, (struct varve_attributes){0});
    if (status == VARVE_OK)
        status = transaction_seal(&exchange->transaction);
    if (status != VARVE_OK)
        return exchange_set_status(exchange, status);
    return VARVE_OK;
}

static enum exchange_outcome commit_set(struct exchange *exchange, enum varve_status status)
{
    if (status != VARVE_OK)
        return exchange_refuse(exchange);
    return exchange_commit(exchange, respond_set);
}

static enum exchange_outcome handle_set(struct exchange *exchange)
{
    return exchange_parse(exchange, put_pair, commit_set);
}

/* Writes the body {"value":…}. On failure, as for a value that is not text, the problem is set. */
static enum varve_status write_text(struct exchange *exchange, struct varve_slice value)
{
    struct item_writer writer;
    if (!utf8_is_text(value))
        return problem_set(&exchange->problem, PROBLEM_NOT_ACCEPTABLE,
                           "the value is not text; /kv?key= returns its bytes");
    writer_init(&writer, &exchange->response.body);
    writer_object_begin(&writer);
    writer_name(&writer, "value");
    writer_string(&writer, value);
    writer_object_end(&writer);
    enum varve_status status = writer_status(&writer);
    if (status != VARVE_OK)
        return exchange_set_status(exchange, status);
    return VARVE_OK;
}

/* Reads the key of GET /get, and sets the response or the problem. Returns the status of the read,
 * or VARVE_PAUSED if the request has to wait; the problem is then discarded before it runs again.
 */
static enum varve_status get_text(struct exchange *exchange)
{
    struct varve_value value = {0};
    const struct query_param *key = query_find(&exchange->target.query, "key");
    enum varve_status status = transaction_read(&exchange->transaction, key->value, &value);
    if (status == VARVE_OK)
        status = exchange_reserve_response(
            exchange, response_body_bytes_to_reserve(value.data.size, VALUE_UTF8));
    if (status != VARVE_OK)
        (void)exchange_fail(exchange, status);
    else if (write_text(exchange, value.data) != VARVE_OK)
        (void)exchange_refuse(exchange);
    else
        (void)exchange_respond(exchange, HTTP_OK, representation_types[REPRESENTATION_JSON]);
    varve_value_release(&value);
    return status;
}

static enum varve_status prepare_simple_get(struct exchange *exchange)
{
    const struct query_param *key = query_find(&exchange->target.query, "key");
    if (key == NULL || key->value.size == 0)
        return problem_set(&exchange->problem, PROBLEM_INVALID_KEY, "\"key\" is missing");
    return VARVE_OK;
}

static enum exchange_outcome handle_simple_get(struct exchange *exchange)
{
    return exchange_work(exchange, THREAD_JOB_HIGH, get_text, exchange_is_done);
}

static const char *const no_params[] = {NULL};
static const struct route set_route = {
    .meter = METER_KEY,
    .scopes = TOKEN_WRITE,
    .needs_store = true,
    .takes_body = true,
    .needs_body = true,
    .params = no_params,
    .handle = handle_set,
};

static const char *const simple_get_params[] = {"key", NULL};
static const struct route get_route = {
    .meter = METER_KEY,
    .scopes = TOKEN_READ,
    .needs_store = true,
    .needs_barrier = true,
    .params = simple_get_params,
    .prepare = prepare_simple_get,
    .handle = handle_simple_get,
};

const struct route *simple_find_route(const struct target *target, enum request_method method)
{
    if (target->kind != TARGET_OTHER)
        return NULL;
    if (method == METHOD_POST && slice_is(target->path, "/set"))
        return &set_route;
    return method == METHOD_GET && slice_is(target->path, "/get") ? &get_route : NULL;
}
