/*
 * Get operations run before the commit, so that a batch whose response would be too large is
 * refused before anything is written. They read from one snapshot and from the batch's own earlier
 * writes.
 *
 * The client's checks are the transaction's first conditions. If one of them fails, the response is
 * a 412. If only the conditions of reads fail, the batch is executed again.
 *
 * Workers execute batches that are large, read a lot of data or need the disk. If the event loop
 * discovers this in the middle of a batch, a worker continues at that operation.
 */
#include "service/routes/routes.h"

#include <stdlib.h>

#include <varve/db.h>

#include "base/decimal.h"
#include "service/body/request_body.h"
#include "service/body/response_body.h"
#include "service/config/limits.h"
#include "service/core/operations.h"
#include "service/http/exchange.h"
#include "service/message/headers.h"

struct batch {
    struct batch_ops ops; /* kept as long as the batch may have to be executed again */
    struct batch_traits traits;
    bool is_parsed;
    bool is_refused;              /* by an operation, which has set the problem */
    bool has_begun;               /* this attempt has its snapshot and its checks */
    size_t done;                  /* operations executed in this attempt */
    struct batch_results results; /* of those operations */
};

static void forget_batch_attempt(void *state)
{
    struct batch *batch = state;
    batch_results_deinit(&batch->results);
    batch->has_begun = false;
    batch->done = 0;
}

static void free_batch(void *state)
{
    struct batch *batch = state;
    forget_batch_attempt(batch);
    batch_ops_deinit(&batch->ops);
    free(batch);
}

/* Returns whether the event loop must leave a result with this value to a worker. */
static bool is_long_json(const struct exchange *exchange, struct varve_slice key,
                         struct varve_slice value, enum value_encoding encoding)
{
    const struct batch *batch = exchange->state;
    return exchange->work.place == WORK_ON_LOOP &&
           batch_results_bytes_max(&batch->results) +
                   response_body_item_bytes_max(key, value.size, encoding) >
               LIMIT_INLINE_JSON_BYTES;
}

static enum varve_status add_result(struct exchange *exchange, const struct varve_client_op *op,
                                    enum value_encoding encoding, const struct varve_value *value)
{
    struct batch *batch = exchange->state;
    const struct operation_type *type = operation_type_of(op->kind);
    struct batch_results *results = &batch->results;
    if (type->result == RESULT_NOTHING)
        return batch_results_add(results, type->name);
    if (type->result == RESULT_TEXT)
        return batch_results_add_text(results, type->name, value->data,
                                      value->attributes.expires_at_ms);
    if (value->revision == 0)
        return batch_results_add_missing(results, type->name);

    /* The worker executes the operation again, which is harmless only if it has not written. */
    if (!type->writes && is_long_json(exchange, op->key, value->data, encoding))
        return work_pause(&exchange->work, RETRY_LONG_WORK);
    struct item_stamp stamp = {value->revision, value->attributes};
    if (stamp.revision == TRANSACTION_OWN_REVISION)
        stamp.revision = REVISION_OF_BATCH;
    return batch_results_add_item(results, type->name, value->data, encoding, stamp);
}

/* Executes the next operation, and adds its result to the response. */
static enum varve_status execute_op(struct exchange *exchange, struct batch *batch)
{
    struct varve_client_op *op = &batch->ops.ops[batch->done];
    const struct lifetime lifetime = {op->ttl_ms, op->attributes.expires_at_ms};
    struct operation_result result;
    enum varve_status status = operation_execute(&exchange->transaction, op,
                                                 exchange_expiry(exchange, &lifetime), &result);

    batch->is_refused = result.refusal != NULL;
    if (batch->is_refused)
        status =
            problem_set(&exchange->problem,
                        status == VARVE_TOO_LARGE ? PROBLEM_BATCH_TOO_LARGE : PROBLEM_NOT_A_NUMBER,
                        "/ops/%zu: %s; nothing was applied", batch->done, result.refusal);
    if (status == VARVE_OK)
        status = add_result(exchange, op, batch->ops.encodings[batch->done], &result.value);
    varve_value_release(&result.value);
    return status;
}

/* Parses the body and checks the token's scopes. On failure the problem is set. */
static enum varve_status parse(struct exchange *exchange, struct batch *batch)
{
    enum batch_form form =
        exchange->representation == REPRESENTATION_NDJSON ? BATCH_LINES : BATCH_OBJECT;
    enum varve_status status = request_body_parse_batch(buf_slice(&exchange->body), form,
                                                        exchange->transaction.max_value_bytes,
                                                        &batch->ops, &exchange->problem);

    /* Free the body now, because it may be large; unless another group may need it. */
    if (!exchange->work.routing.may_forward || exchange->work.routing.placement == NULL)
        buf_deinit(&exchange->body);
    batch->traits = batch_traits_of(batch->ops.ops, batch->ops.count);

    /* An empty batch is the import of an empty stream. Checks of revisions need the read scope
     * only in a batch without writes. */
    const bool is_write = batch->traits.writes || batch->ops.count == 0;
    if (status == VARVE_OK && is_write)
        status = access_require(&exchange->access, TOKEN_WRITE, &exchange->problem);
    if (status == VARVE_OK && (batch->traits.discloses_value || !is_write))
        status = access_require(&exchange->access, TOKEN_READ, &exchange->problem);

    if (status == VARVE_OK && batch->traits.writes && exchange->work.reads_stale)
        return problem_set(&exchange->problem, PROBLEM_INVALID_PARAMETER,
                           "consistency=stale is for batches without writes");
    return status;
}

/* Sets the problem for a failure other than a conflict. Returns `status`. */
static enum varve_status explain(struct exchange *exchange, enum varve_status status)
{
    struct problem *problem = &exchange->problem;
    if (status == VARVE_READS_TOO_LARGE) {
        (void)problem_set(problem, PROBLEM_READS_TOO_LARGE,
                          "the total size of the values that the batch has to read is too large; "
                          "nothing was applied");
        problem->limit = WORK_READ_BYTES;
    } else if (status == VARVE_TOO_LARGE) { /* keys and values were validated by the parser */
        (void)problem_set(problem, PROBLEM_RESULT_TOO_LARGE,
                          "the response would be too large; nothing was applied");
        problem->limit = LIMIT_BATCH_RESPONSE_BYTES;
    } else {
        return exchange_set_status(exchange, status);
    }
    problem->has_limit = true;
    return status;
}

/* In a cluster, an add that is alone in its batch is made by the applier. It then needs no barrier,
 * and cannot conflict. */
static bool is_sum(const struct exchange *exchange, const struct batch *batch)
{
    return exchange->loop->service->cluster != NULL && batch->ops.count == 1 &&
           batch->ops.ops[0].kind == VARVE_CLIENT_ADD;
}

static enum varve_status seal_sum(struct exchange *exchange, const struct varve_client_op *op)
{
    const struct lifetime lifetime = {op->ttl_ms, op->attributes.expires_at_ms};
    const enum varve_status status = transaction_seal_sum(&exchange->transaction, op->key, op->by,
                                                          exchange_expiry(exchange, &lifetime));
    return status == VARVE_OK || status == VARVE_PAUSED ? status : explain(exchange, status);
}

/* Does everything that comes before the commit. On a failure other than VARVE_CONFLICT the problem
 * is set. */
static enum varve_status execute(struct exchange *exchange)
{
    struct batch *batch = exchange->state;
    struct transaction *transaction = &exchange->transaction;
    enum varve_status status = batch->is_parsed ? VARVE_OK : parse(exchange, batch);
    batch->is_parsed = true;
    if (status != VARVE_OK)
        return status;
    if (is_sum(exchange, batch))
        return seal_sum(exchange, &batch->ops.ops[0]);

    /* After a pause this continues at the operation where it has stopped. */
    if (!batch->has_begun)
        status = operations_begin(transaction, batch->ops.ops, batch->ops.count, batch->traits);
    batch->has_begun = status == VARVE_OK;
    while (status == VARVE_OK && batch->done < batch->ops.count) {
        status = work_check(&exchange->work);
        if (status == VARVE_OK)
            status = execute_op(exchange, batch);
        if (status == VARVE_OK)
            batch->done++;
    }

    /* The results wait for the next step, or for a commit, after which the response must not fail.
     * So their memory is reserved now. */
    if ((status == VARVE_OK || status == VARVE_PAUSED) &&
        exchange_reserve_response(exchange, batch_results_bytes_max(&batch->results)) != VARVE_OK)
        return VARVE_PAUSED;

    if (status == VARVE_OK)
        status = transaction_seal(transaction);
    if (status == VARVE_CONFLICT || batch->is_refused)
        return status;
    if (status != VARVE_OK && status != VARVE_PAUSED)
        return explain(exchange, status);

    /* A commit that depends on nothing is not repeated, so its operations are not needed again,
     * unless the log is to name their keys. */
    if (status == VARVE_OK && transaction->conditions.size == 0 && transaction->map_revision == 0 &&
        !exchange->logs_keys)
        batch_ops_deinit(&batch->ops);
    return status;
}

static enum exchange_outcome respond(struct exchange *exchange, uint64_t revision)
{
    struct batch *batch = exchange->state;
    exchange->response.has_revision = true;
    exchange->response.revision = revision;
    enum varve_status status =
        batch_results_finish(&batch->results, revision, &exchange->response.body);
    batch_results_deinit(&batch->results);
    /* Writes are committed by now, so the response must not say that they failed. */
    if (status != VARVE_OK)
        return exchange_fail(exchange, batch->traits.writes ? VARVE_OUTCOME_UNKNOWN : status);
    return exchange_respond(exchange, HTTP_OK, representation_types[REPRESENTATION_JSON]);
}

/* Sends the error response, unless the client has disconnected. */
static enum exchange_outcome give_up(struct exchange *exchange)
{
    return work_is_cancelled(&exchange->work) ? EXCHANGE_DROPS : exchange_refuse(exchange);
}

/* Lists the checks that have failed in the problem. Returns false if there are none. */
static bool report_checks(struct exchange *exchange)
{
    const struct batch *batch = exchange->state;
    struct problem *problem = &exchange->problem;
    if (!operations_mark_failed(&exchange->transaction, batch->ops.ops, batch->ops.count))
        return false;

    (void)problem_set(problem, PROBLEM_PRECONDITION_FAILED,
                      "a check in the batch failed; nothing was applied");
    enum varve_status status = VARVE_OK;
    for (size_t i = 0; status == VARVE_OK && i < batch->ops.count; i++) {
        if (batch->ops.ops[i].failed)
            status = problem_add_failed_op(problem, i, batch->ops.ops[i].revision);
    }
    if (status != VARVE_OK)
        (void)exchange_set_status(exchange, status);
    return true;
}

static enum exchange_outcome handle_conflict(struct exchange *exchange)
{
    const struct batch *batch = exchange->state;
    if (report_checks(exchange))
        return exchange_refuse(exchange);
    return exchange_after_conflict(exchange, batch->traits.updates);
}

static enum exchange_outcome finish_sum(struct exchange *exchange)
{
    struct batch *batch = exchange->state;
    const struct varve_sum sum = varve_batch_sum(exchange->transaction.batch);
    if (sum.outcome != VARVE_SUM_WRITTEN) {
        (void)problem_set(&exchange->problem, PROBLEM_NOT_A_NUMBER,
                          "/ops/0: %s; nothing was applied", operation_refusal_of_sum(sum.outcome));
        return exchange_refuse(exchange);
    }

    char text[DIGITS_MAX + 1];
    const enum varve_status status =
        batch_results_add_text(&batch->results, operation_type_of(VARVE_CLIENT_ADD)->name,
                               varve_slice_of(text, digits_write_signed(sum.number, text)),
                               varve_expiry_unix_ms(exchange->db, sum.same_expiry));
    return status == VARVE_OK ? respond(exchange, exchange_revision(exchange))
                              : exchange_fail(exchange, VARVE_OUTCOME_UNKNOWN);
}

static enum exchange_outcome finish_batch(struct exchange *exchange, enum varve_status status)
{
    if (is_sum(exchange, exchange->state) && (status == VARVE_OK || status == VARVE_CONFLICT))
        return finish_sum(exchange);
    if (status == VARVE_CONFLICT)
        return handle_conflict(exchange);
    if (status == VARVE_OK)
        return respond(exchange, exchange_revision(exchange));
    (void)explain(exchange, status);
    return give_up(exchange);
}

/* Continues after execute has returned `status`. */
static enum exchange_outcome commit(struct exchange *exchange, enum varve_status status)
{
    const struct batch *batch = exchange->state;
    if (status == VARVE_CONFLICT)
        return handle_conflict(exchange);
    if (status != VARVE_OK)
        return give_up(exchange);
    return batch->traits.writes ? exchange_commit(exchange, finish_batch)
                                : respond(exchange, exchange->transaction.revision);
}

static enum varve_status prepare_batch(struct exchange *exchange)
{
    size_t choice = 0;
    enum varve_status status = exchange_read_sync(exchange);
    if (status == VARVE_OK)
        status =
            exchange_choose_type(exchange, &representation_types[REPRESENTATION_JSON], 1, &choice);
    if (status == VARVE_OK)
        status = content_type_choose(&exchange->fields, REPRESENTATION_NDJSON,
                                     &exchange->representation, &exchange->problem);
    return status;
}

/* Executes and commits the batch. jansson parses most bytes of a batch, but few of a single value,
 * so batches leave the event loop at a smaller size than other bodies. */
static enum exchange_outcome start_batch(struct exchange *exchange)
{
    if (exchange->body_seen > LIMIT_INLINE_BATCH_BYTES)
        return exchange_work(exchange, THREAD_JOB_HIGH, execute, commit);
    return exchange_execute(exchange, execute, commit);
}

/* The scheduler has restarted the request. A batch that was made before the first map has not kept
 * its operations. */
static enum exchange_outcome handle_batch_again(struct exchange *exchange)
{
    struct batch *batch = exchange->state;

    /* Nor has it kept its body, so it cannot be forwarded. */
    if (exchange->body.size == 0)
        exchange->work.routing.may_forward = false;
    if (!batch->traits.writes || batch->ops.count > 0)
        return start_batch(exchange);
    (void)problem_set(&exchange->problem, PROBLEM_BUSY,
                      "the store has just been sharded; nothing was applied");
    return exchange_refuse(exchange);
}

static enum exchange_outcome handle_batch(struct exchange *exchange)
{
    if (exchange->state != NULL)
        return handle_batch_again(exchange);
    if (exchange_new_state(exchange, sizeof(struct batch), free_batch) == NULL)
        return exchange_refuse(exchange);
    return start_batch(exchange);
}

static const char *const batch_params[] = {"sync", "consistency", NULL};
const struct route batch_route = {
    .meter = METER_BATCH,
    .scopes = TOKEN_READ | TOKEN_WRITE,
    .needs_store = true,
    .may_be_stale = true,
    .takes_body = true,
    .needs_body = true,
    .params = batch_params,
    .prepare = prepare_batch,
    .handle = handle_batch,
    .forget_attempt = forget_batch_attempt,
};
