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

#include "service/body/json_body.h"
#include "service/body/json_response.h"
#include "service/config/limits.h"
#include "service/http/exchange.h"
#include "service/message/headers.h"

struct batch {
    struct batch_ops ops; /* kept as long as the batch may have to be executed again */
    bool is_parsed, writes, reads, checks, adds;
    bool has_no_sum; /* an add has failed, and has set the problem */
    bool has_begun;  /* this attempt has its snapshot and its checks */
    size_t done;     /* operations executed in this attempt */
};

static void free_batch(void *state)
{
    struct batch *batch = state;
    batch_ops_deinit(&batch->ops);
    free(batch);
}

/* Returns whether the event loop must leave the result of a get that found `value` to a worker. */
static bool is_long_json(const struct exchange *exchange, const struct batch_op *op,
                         struct varve_slice value)
{
    return !exchange->needs_worker &&
           json_results_bytes_max(&exchange->results) +
                   json_response_item_bytes_max(op->key, value, op->encoding) >
               LIMIT_INLINE_JSON_BYTES;
}

static enum varve_status get(struct exchange *exchange, const struct batch_op *op)
{
    struct varve_value value = {0};
    enum varve_status status = transaction_read(&exchange->transaction, op->key, &value);
    struct json_stamp stamp = {.revision = value.revision, .expires_at_ms = value.expires_at_ms};
    if (stamp.revision == TRANSACTION_OWN_REVISION)
        stamp.revision = JSON_REVISION_OF_BATCH;
    if (status == VARVE_NOT_FOUND) {
        status = json_results_add_missing(&exchange->results);
    } else if (status == VARVE_OK && is_long_json(exchange, op, value.data)) {
        exchange->needs_worker = true;
        status = VARVE_WOULD_BLOCK;
    } else if (status == VARVE_OK) {
        status = json_results_add_get(&exchange->results, value.data, op->encoding, stamp);
    }
    varve_value_release(&value);
    return status;
}

static enum varve_status add(struct exchange *exchange, const struct batch_op *op)
{
    struct batch *batch = exchange->state;
    struct transaction_sum sum;
    enum varve_status status = transaction_add(&exchange->transaction, op->key, op->by,
                                               exchange_expiry(exchange, &op->lifetime), &sum);
    batch->has_no_sum = sum.refusal != SUM_WRITTEN;
    if (batch->has_no_sum)
        return problem_set(&exchange->problem, PROBLEM_NOT_A_NUMBER,
                           "/ops/%zu: %s; nothing was applied", batch->done,
                           sum.refusal == SUM_OVERFLOWS
                               ? "the sum would overflow"
                               : "the key's value is not a decimal integer");
    return status == VARVE_OK
               ? json_results_add_sum(&exchange->results, sum.text, sum.expires_at_ms)
               : status;
}

static enum varve_status execute_op(struct exchange *exchange, const struct batch_op *op)
{
    struct transaction *transaction = &exchange->transaction;
    enum varve_status status = VARVE_OK;
    switch (op->kind) {
    case BATCH_PUT:
        status = exchange_put(exchange, op->key, op->value, &op->lifetime);
        return status == VARVE_OK ? json_results_add(&exchange->results, "put") : status;
    case BATCH_DELETE:
        status = transaction_delete(transaction, op->key);
        return status == VARVE_OK ? json_results_add(&exchange->results, "delete") : status;
    case BATCH_DELETE_RANGE:
        status = op->end.size > 0 ? transaction_delete_range(transaction, op->key, op->end)
                                  : transaction_delete_prefix(transaction, op->key);
        return status == VARVE_OK ? json_results_add(&exchange->results, "delete_range") : status;
    case BATCH_GET:
        return get(exchange, op);
    case BATCH_ADD:
        return add(exchange, op);
    case BATCH_CHECK:
        break;
    }
    return json_results_add(&exchange->results, "check");
}

/* Parses the body and checks the token's scopes. Checks need the read scope only in a batch without
 * writes. An empty batch is an import of an empty stream, so it needs the write scope. On failure
 * the problem is set. */
static enum varve_status parse(struct exchange *exchange, struct batch *batch)
{
    enum batch_form form =
        exchange->representation == REPRESENTATION_NDJSON ? BATCH_LINES : BATCH_OBJECT;
    enum varve_status status =
        batch_body_parse(buf_slice(&exchange->body), form, exchange->transaction.max_value_bytes,
                         &batch->ops, &exchange->problem);
    buf_deinit(&exchange->body); /* free it now, because it may be large */
    for (size_t i = 0; i < batch->ops.count; i++) {
        enum batch_op_kind kind = batch->ops.ops[i].kind;
        batch->writes |= kind != BATCH_GET && kind != BATCH_CHECK;
        batch->reads |= kind == BATCH_GET || kind == BATCH_ADD;
        batch->adds |= kind == BATCH_ADD;
        batch->checks |= kind == BATCH_CHECK;
    }
    if (status == VARVE_OK && (batch->writes || batch->ops.count == 0))
        status = access_require(&exchange->access, TOKEN_WRITE, &exchange->problem);
    if (status == VARVE_OK && (batch->reads || (batch->checks && !batch->writes)))
        status = access_require(&exchange->access, TOKEN_READ, &exchange->problem);
    if (status == VARVE_OK && batch->writes && exchange->work.reads_stale)
        return problem_set(&exchange->problem, PROBLEM_INVALID_PARAMETER,
                           "consistency=stale is for batches without writes");
    return status;
}

static enum varve_status begin_attempt(struct transaction *transaction, struct batch *batch)
{
    struct routing *routing = &transaction->work->routing;
    enum varve_status status = VARVE_OK;
    for (size_t i = 0; status == VARVE_OK && routing->placement != NULL && i < batch->ops.count;
         i++) {
        if (batch->ops.ops[i].kind != BATCH_DELETE_RANGE)
            status = routing_note_key(routing, batch->ops.ops[i].key);
    }
    if (status == VARVE_OK && batch->reads)
        status = transaction_snapshot(transaction);
    transaction->will_write = batch->writes;
    batch->has_begun = status == VARVE_OK;
    for (size_t i = 0; status == VARVE_OK && batch->checks && i < batch->ops.count; i++) {
        const struct batch_op *op = &batch->ops.ops[i];
        if (op->kind == BATCH_CHECK)
            status = transaction_require_revision(transaction, op->key, op->revision);
    }
    return status;
}

/* Sets the problem for a failure other than a conflict. Returns `status`. */
static enum varve_status explain(struct exchange *exchange, enum varve_status status)
{
    struct problem *problem = &exchange->problem;
    if (status == VARVE_CLOSED && exchange->work.reads_too_much) {
        (void)problem_set(problem, PROBLEM_READS_TOO_LARGE,
                          "the total size of the values read or checked by the batch is too large; "
                          "nothing was applied");
        problem->limit = WORK_READ_BYTES;
    } else if (status == VARVE_TOO_LARGE) { /* keys and values were validated by the parser */
        (void)problem_set(problem, PROBLEM_RESULT_TOO_LARGE,
                          "the response would be too large; nothing was applied");
        problem->limit = LIMIT_BATCH_RESPONSE_BYTES;
    } else {
        return problem_set_status(problem, status);
    }
    problem->has_limit = true;
    return status;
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
    if (!batch->has_begun)
        status = begin_attempt(transaction, batch);
    while (status == VARVE_OK && batch->done < batch->ops.count) {
        status = work_go_on(&exchange->work);
        if (status == VARVE_OK)
            status = execute_op(exchange, &batch->ops.ops[batch->done]);
        batch->done += status == VARVE_OK;
    }
    if (status == VARVE_OK)
        status = transaction_seal(transaction);
    if (status == VARVE_CONFLICT || batch->has_no_sum)
        return status;
    if (status != VARVE_OK && status != VARVE_WOULD_BLOCK)
        return explain(exchange, status);
    if (status == VARVE_OK && transaction->conditions.size == 0 && transaction->map_revision == 0)
        batch_ops_deinit(&batch->ops);
    /* Reserve now: the results wait for the next slice, or for a commit, after which the response
     * must not fail. */
    enum varve_status reserved =
        exchange_reserve_response(exchange, json_results_bytes_max(&exchange->results));
    return reserved != VARVE_OK ? reserved : status;
}

static enum exchange_step respond(struct exchange *exchange, uint64_t revision)
{
    const struct batch *batch = exchange->state;
    exchange->response.has_revision = true;
    exchange->response.revision = revision;
    enum varve_status status =
        json_results_finish(&exchange->results, revision, &exchange->response.body);
    json_results_deinit(&exchange->results);
    /* Writes are committed by now, so the response must not say that they failed. */
    if (status != VARVE_OK)
        return exchange_fail(exchange, batch->writes ? VARVE_OUTCOME_UNKNOWN : status);
    return exchange_respond(exchange, HTTP_OK, representation_types[REPRESENTATION_JSON]);
}

/* Sends the error response, unless the client has disconnected. */
static enum exchange_step give_up(struct exchange *exchange)
{
    return work_is_cancelled(&exchange->work) ? EXCHANGE_DROPS : exchange_refuse(exchange);
}

/* Lists the checks that have failed in the problem. Returns false if there are none. */
static bool report_checks(struct exchange *exchange)
{
    const struct batch *batch = exchange->state;
    struct problem *problem = &exchange->problem;
    for (size_t i = 0, check = 0; i < batch->ops.count; i++) {
        uint64_t revision = 0;
        if (batch->ops.ops[i].kind != BATCH_CHECK ||
            transaction_condition_held(&exchange->transaction, check++, &revision))
            continue;
        if (problem->failed_ops.size == 0)
            (void)problem_set(problem, PROBLEM_PRECONDITION_FAILED,
                              "a check in the batch failed; nothing was applied");
        enum varve_status status = problem_add_failed_op(problem, i, revision);
        if (status != VARVE_OK)
            return problem_set_status(problem, status) != VARVE_OK;
    }
    return problem->failed_ops.size > 0;
}

static exchange_then_fn commit; /* declared early, because a conflict leads back to it */

static void forget_attempt(struct exchange *exchange)
{
    struct batch *batch = exchange->state;
    batch->has_begun = false;
    batch->done = 0;
    json_results_deinit(&exchange->results);
}

static enum exchange_step handle_conflict(struct exchange *exchange)
{
    const struct batch *batch = exchange->state;
    if (report_checks(exchange))
        return exchange_refuse(exchange);
    forget_attempt(exchange);
    return exchange_execute_anew(exchange, batch->adds, commit);
}

static enum exchange_step finish_batch(struct exchange *exchange, enum varve_status status)
{
    if (status == VARVE_CONFLICT)
        return handle_conflict(exchange);
    if (status == VARVE_OK)
        return respond(exchange, exchange_revision(exchange));
    (void)explain(exchange, status);
    return give_up(exchange);
}

/* Continues after execute has returned `status`. */
static enum exchange_step commit(struct exchange *exchange, enum varve_status status)
{
    const struct batch *batch = exchange->state;
    if (status == VARVE_CONFLICT)
        return handle_conflict(exchange);
    if (status != VARVE_OK)
        return give_up(exchange);
    exchange->wait.write.tries = batch->reads ? exchange->conflicts + 1 : 0;
    return batch->writes ? exchange_commit(exchange, finish_batch)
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

/* The map has changed. A batch that was made before the first map has not kept its operations. */
static enum exchange_step handle_batch_again(struct exchange *exchange)
{
    const struct batch *batch = exchange->state;
    exchange->needs_worker = exchange->body_seen > LIMIT_INLINE_JSON_BYTES;
    forget_attempt(exchange);
    if (!batch->writes || batch->ops.count > 0)
        return exchange_execute(exchange, execute, commit);
    (void)problem_set(&exchange->problem, PROBLEM_BUSY,
                      "the store has just been sharded; nothing was applied");
    return exchange_refuse(exchange);
}

static enum exchange_step handle_batch(struct exchange *exchange)
{
    if (exchange->state != NULL)
        return handle_batch_again(exchange);
    struct batch *batch = calloc(1, sizeof *batch);
    if (batch == NULL)
        return exchange_fail(exchange, status_raise(VARVE_NO_MEMORY));
    exchange->state = batch;
    exchange->free_state = free_batch;
    exchange->needs_worker = exchange->body.size > LIMIT_INLINE_JSON_BYTES;
    return exchange_execute(exchange, execute, commit);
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
};
