/*
 * PATCH /kv/KEY, which executes the same operation as a patch in a batch.
 *
 * If-Match and If-None-Match are compared with a read of the key, and don't become conditions of
 * their own. So the commit depends only on reads, and a conflict always means that the request has
 * to run again.
 */
#include "service/routes/routes.h"

#include "service/body/request_body_json.h"
#include "service/config/token_auth.h"
#include "service/routes/kv.h"
#include "service/transaction/batch_operations.h"

static enum varve_status prepare_patch(struct exchange *exchange)
{
    /* The response tells the client something about the value, such as whether it is JSON. */
    RETURN_UNLESS_OK(access_require(&exchange->access, TOKEN_READ, &exchange->problem));
    RETURN_UNLESS_OK(exchange_admit(exchange, exchange->target.key, NULL));
    RETURN_UNLESS_OK(exchange_read_sync(exchange));
    return content_type_check_patch(&exchange->fields, &exchange->problem);
}

/* Checks the request's If-Match or If-None-Match, if it has that `field`. A missing key fails with
 * VARVE_NOT_FOUND, whatever the condition. On failure the problem is set. */
static enum varve_status check_condition(struct exchange *exchange, enum field field)
{
    [[gnu::cleanup(entity_tags_deinit)]] struct entity_tags tags = {0};
    RETURN_UNLESS_OK(exchange_read_tags(exchange, field, &tags));
    if (!tags.given)
        return VARVE_OK;

    struct varve_value value = {0};
    const enum varve_status status =
        transaction_read_metadata(&exchange->transaction, exchange->target.key, &value);
    if (status != VARVE_OK)
        return exchange_set_status(exchange, status);
    if (entity_tags_have(&tags, value.revision) != (field == FIELD_IF_MATCH))
        return kv_refuse_write_condition(exchange, value.revision);
    return VARVE_OK;
}

/* Adds the put of the patched value to the transaction, and seals that for the commit. On failure
 * the problem is set. */
static enum varve_status execute_patch(struct exchange *exchange)
{
    struct transaction *transaction = &exchange->transaction;
    struct varve_client_op op = {VARVE_CLIENT_PATCH, exchange->target.key,
                                 buf_slice(&exchange->body)};
    transaction->will_write = true;
    RETURN_UNLESS_OK(
        request_body_check_patch(op.value, transaction->max_value_bytes, &exchange->problem));
    RETURN_UNLESS_OK(check_condition(exchange, FIELD_IF_MATCH));
    RETURN_UNLESS_OK(check_condition(exchange, FIELD_IF_NONE_MATCH));

    struct operation_result result;
    enum varve_status status = operation_execute(transaction, &op, /* expires_at_ms */ 0, &result);
    if (result.refusal != OPERATION_ALLOWED)
        return kv_refuse_operation(exchange, /* place */ "", result.refusal);
    if (status == VARVE_OK)
        status = transaction_seal(transaction);
    if (status != VARVE_OK)
        return exchange_set_status(exchange, op.failed ? VARVE_NOT_FOUND : status);
    return VARVE_OK;
}

static enum exchange_outcome finish_patch(struct exchange *exchange, enum varve_status status)
{
    if (status == VARVE_CONFLICT)
        return exchange_after_conflict(exchange);
    return kv_finish_put(exchange, status);
}

static enum exchange_outcome commit_patch(struct exchange *exchange, enum varve_status status)
{
    if (status != VARVE_OK)
        return exchange_refuse(exchange);
    return exchange_commit(exchange, finish_patch);
}

static enum exchange_outcome handle_patch(struct exchange *exchange)
{
    return exchange_parse(exchange, execute_patch, commit_patch);
}

static const char *const patch_params[] = {"sync", NULL};
const struct route kv_patch_route = {
    .meter = METER_KEY,
    .scopes = TOKEN_WRITE,
    .needs_store = true,
    .takes_body = true,
    .needs_body = true,
    .params = patch_params,
    .prepare = prepare_patch,
    .handle = handle_patch,
};
