/*
 * Get operations run before the commit, so that a batch whose response would be too large is
 * refused before anything is written. They read from one snapshot and from the batch's own earlier
 * writes. If the batch has gets, a hash table tracks the latest write of each key.
 *
 * If the batch writes, the keys it read must be unchanged at commit time. So each key read from the
 * store adds a hidden condition to the commit, after the client's explicit checks. A failed check
 * results in a 412. If only hidden conditions fail, the batch is prepared again. The checks of a
 * read-only batch are validated against the snapshot.
 *
 * A check needs only the revision of a key, but the whole block has to be read and decompressed. So
 * each key is read once, the sizes of the values count against LIMIT_BATCH_READ_BYTES, and reading
 * stops if the client disconnects.
 *
 * Workers prepare batches that are large, read a lot of data or need disk I/O. If the event loop
 * discovers this while preparing a batch, a worker restarts the preparation.
 */
#include "service/routes/routes.h"

#include <stdatomic.h>
#include <stdlib.h>

#include <varve/db.h>

#include "base/hash.h"
#include "service/body/json_body.h"
#include "service/body/json_response.h"
#include "service/config/limits.h"
#include "service/http/exchange.h"
#include "service/message/headers.h"

/*
 * Maps keys to operations: a hash table with open addressing. An entry is the operation's index
 * plus 1; an empty entry is 0.
 */
struct write_index {
    uint32_t *entries; /* owned */
    size_t mask;
};

struct batch_work {
    struct batch_ops ops; /* kept as long as the batch may have to be prepared again */
    bool on_worker;       /* a worker prepares the batch and may wait for the disk */
    bool long_to_make;    /* the event loop found that the response is large */
    bool writes, reads, checks;
    uint64_t accepted_at; /* base time for TTLs, from varve_expiry_after */
    unsigned conflicts;   /* commits that failed because of hidden conditions only */
    _Atomic int cancel;   /* set if the client has disconnected */
    size_t read_bytes;    /* total size of the values read so far */
    bool reads_too_much;
    uint64_t revision; /* the snapshot's revision */
    /* These fields are valid only while the batch is being prepared. */
    const struct varve_snapshot *snapshot; /* NULL if none is needed */
    struct write_index index;
};

static void free_work(void *state)
{
    struct batch_work *work = state;
    batch_ops_deinit(&work->ops);
    free(work);
}

static struct batch_work *work_of(const struct exchange *exchange)
{
    return exchange->state;
}

static enum varve_status write_index_init(struct write_index *index, size_t count)
{
    size_t size = 16;
    while (size < count * 2)
        size *= 2;
    index->entries = calloc(size, sizeof *index->entries);
    index->mask = size - 1;
    return index->entries != NULL ? VARVE_OK : status_raise(VARVE_NO_MEMORY);
}

/* Returns the entry of `key`, or the empty entry where it belongs. */
static uint32_t *write_index_find(const struct write_index *index, const struct batch_ops *ops,
                                  struct varve_slice key)
{
    size_t at = hash_slice(key) & index->mask;
    while (index->entries[at] != 0 &&
           varve_slice_compare(ops->ops[index->entries[at] - 1].key, key) != 0)
        at = (at + 1) & index->mask;
    return &index->entries[at];
}

static uint64_t expiry_of(const struct batch_work *work, const struct batch_op *op)
{
    return op->ttl_s > 0 ? work->accepted_at + op->ttl_s : op->expires_at;
}

static enum varve_status add_check(struct varve_batch *batch, struct varve_slice key,
                                   uint64_t revision)
{
    struct varve_check check = {
        .key = key, .kind = VARVE_CHECK_IS, .revisions = &revision, .revision_count = 1};
    return varve_batch_check(batch, &check);
}

/*
 * Returns whether one more key may be read. Called by read_store, and by the engine as a
 * varve_check_fn. `bytes` is the size of the values that the engine has read, which read_bytes does
 * not include.
 */
static bool may_read_on(void *context, size_t bytes)
{
    struct batch_work *work = context;
    if (cancel_get(&work->cancel) != CANCEL_NONE)
        return false;
    work->reads_too_much = work->read_bytes + bytes > LIMIT_BATCH_READ_BYTES;
    return !work->reads_too_much;
}

/*
 * Reads `key` from the snapshot; a missing key has revision 0. On the event loop it returns
 * VARVE_WOULD_BLOCK if it would have to wait for the disk or if the batch has read more than
 * LIMIT_INLINE_READ_BYTES. VARVE_CLOSED: may_read_on returned false.
 */
static enum varve_status read_store(struct exchange *exchange, struct varve_slice key,
                                    struct varve_value *ret_value)
{
    struct batch_work *work = work_of(exchange);
    if (!work->on_worker && work->read_bytes > LIMIT_INLINE_READ_BYTES)
        return VARVE_WOULD_BLOCK;
    if (!may_read_on(work, 0))
        return VARVE_CLOSED;
    enum varve_status status = work->on_worker
                                   ? varve_get(exchange->db, key, work->snapshot, ret_value)
                                   : varve_get_cached(exchange->db, key, work->snapshot, ret_value);
    if (status == VARVE_OK)
        work->read_bytes += ret_value->data.size;
    return status == VARVE_NOT_FOUND ? VARVE_OK : status;
}

/*
 * Adds the result of a get that found `value`. On the event loop, returns VARVE_WOULD_BLOCK instead
 * if the results could then exceed LIMIT_INLINE_JSON_BYTES.
 */
static enum varve_status add_get(struct exchange *exchange, const struct batch_op *op,
                                 struct varve_slice value, struct json_stamp stamp)
{
    struct batch_work *work = work_of(exchange);
    struct json_results *results = &exchange->results;
    if (!work->on_worker && json_results_bytes_max(results) +
                                    json_response_item_bytes_max(op->key, value, op->encoding) >
                                LIMIT_INLINE_JSON_BYTES) {
        work->long_to_make = true;
        return VARVE_WOULD_BLOCK;
    }
    return json_results_add_get(results, value, op->encoding, stamp);
}

static enum varve_status get_stored(struct exchange *exchange, const struct batch_op *op)
{
    struct batch_work *work = work_of(exchange);
    struct varve_value value = {0};
    enum varve_status status = read_store(exchange, op->key, &value);
    struct json_stamp stamp = {.revision = value.revision, .expires_at = value.expires_at};
    if (status == VARVE_OK && work->writes)
        status = add_check(exchange->batch, op->key, value.revision);
    if (status == VARVE_OK && value.revision == 0)
        status = json_results_add_missing(&exchange->results);
    else if (status == VARVE_OK)
        status = add_get(exchange, op, value.data, stamp);
    varve_value_release(&value);
    return status;
}

static enum varve_status get(struct exchange *exchange, const struct batch_op *op)
{
    struct batch_work *work = work_of(exchange);
    uint32_t earlier = *write_index_find(&work->index, &work->ops, op->key);
    if (earlier == 0)
        return get_stored(exchange, op);
    const struct batch_op *write = &work->ops.ops[earlier - 1];
    struct varve_db *db = service_db(exchange->loop->service);
    struct json_stamp stamp = {.revision = JSON_REVISION_OF_BATCH};
    if (expiry_of(work, write) > 0)
        stamp.expires_at = varve_expiry_unix_s(db, expiry_of(work, write));
    bool has_expired = write->expires_at > 0 && write->expires_at <= varve_store_time_ms(db) / 1000;
    if (write->kind == BATCH_DELETE || has_expired)
        return json_results_add_missing(&exchange->results);
    return add_get(exchange, op, write->value, stamp);
}

static enum varve_status put(struct exchange *exchange, const struct batch_op *op)
{
    uint64_t expires_at = expiry_of(work_of(exchange), op);
    enum varve_status status =
        expires_at > 0 ? varve_batch_put_expiring(exchange->batch, op->key, op->value, expires_at)
                       : varve_batch_put(exchange->batch, op->key, op->value);
    return status == VARVE_OK ? json_results_add_put(&exchange->results) : status;
}

static enum varve_status apply_op(struct exchange *exchange, size_t at)
{
    struct batch_work *work = work_of(exchange);
    const struct batch_op *op = &work->ops.ops[at];
    enum varve_status status = VARVE_OK;
    switch (op->kind) {
    case BATCH_PUT:
        status = put(exchange, op);
        break;
    case BATCH_DELETE:
        status = varve_batch_delete(exchange->batch, op->key);
        if (status == VARVE_OK)
            status = json_results_add_delete(&exchange->results);
        break;
    case BATCH_GET:
        return get(exchange, op);
    case BATCH_CHECK:
        return json_results_add_check(&exchange->results);
    }
    if (status == VARVE_OK && work->reads)
        *write_index_find(&work->index, &work->ops, op->key) = (uint32_t)at + 1;
    return status;
}

static enum varve_status fail_check(struct exchange *exchange, size_t index, uint64_t revision)
{
    struct problem *problem = &exchange->problem;
    if (problem->failed_ops.size == 0)
        (void)problem_set(problem, PROBLEM_PRECONDITION_FAILED,
                          "a check in the batch failed; nothing was applied");
    enum varve_status status = problem_add_failed_op(problem, index, revision);
    return status == VARVE_OK ? VARVE_OK : problem_set_status(problem, status);
}

/* Sets exchange->problem for `status`. VARVE_WOULD_BLOCK sets nothing, because a worker then
 * retries the batch. */
static enum varve_status explain(struct exchange *exchange, enum varve_status status)
{
    if (status == VARVE_WOULD_BLOCK)
        return status;
    if (status == VARVE_CLOSED && work_of(exchange)->reads_too_much) {
        (void)problem_set(&exchange->problem, PROBLEM_READS_TOO_LARGE,
                          "the total size of the values read or checked by the batch is too large; "
                          "nothing was applied");
        exchange->problem.has_limit = true;
        exchange->problem.limit = LIMIT_BATCH_READ_BYTES;
        return status;
    }
    if (status != VARVE_TOO_LARGE)
        return problem_set_status(&exchange->problem, status);
    /* Key and value sizes were validated earlier, so only the results can be too large. */
    (void)problem_set(&exchange->problem, PROBLEM_RESULT_TOO_LARGE,
                      "the response would be too large; nothing was applied");
    exchange->problem.has_limit = true;
    exchange->problem.limit = LIMIT_BATCH_RESPONSE_BYTES;
    return status;
}

/*
 * Evaluates the checks of a batch without writes, reading each checked key only once. `revisions`
 * has space for one revision per operation. VARVE_CONFLICT: a check failed and the problem is set.
 * Other statuses are those of read_store.
 */
static enum varve_status check_each(struct exchange *exchange, const struct write_index *index,
                                    uint64_t *revisions)
{
    const struct batch_ops *ops = &work_of(exchange)->ops;
    for (size_t i = 0; i < ops->count; i++) {
        struct varve_value value = {0};
        enum varve_status status = VARVE_OK;
        if (ops->ops[i].kind != BATCH_CHECK)
            continue;
        uint32_t *entry = write_index_find(index, ops, ops->ops[i].key);
        if (*entry == 0) {
            status = read_store(exchange, ops->ops[i].key, &value);
            *entry = (uint32_t)i + 1;
            revisions[i] = value.revision;
            varve_value_release(&value);
        }
        if (status != VARVE_OK)
            return explain(exchange, status);
        if (revisions[*entry - 1] != ops->ops[i].revision)
            status = fail_check(exchange, i, revisions[*entry - 1]);
        if (status != VARVE_OK)
            return status;
    }
    return exchange->problem.failed_ops.size > 0 ? VARVE_CONFLICT : VARVE_OK;
}

static enum varve_status check_on_snapshot(struct exchange *exchange)
{
    const struct batch_work *work = work_of(exchange);
    struct write_index index = {0};
    if (!work->checks)
        return VARVE_OK;
    uint64_t *revisions = calloc(work->ops.count, sizeof *revisions);
    enum varve_status status = revisions != NULL ? write_index_init(&index, work->ops.count)
                                                 : status_raise(VARVE_NO_MEMORY);
    status = status == VARVE_OK ? check_each(exchange, &index, revisions)
                                : problem_set_status(&exchange->problem, status);
    free(index.entries);
    free(revisions);
    return status;
}

static enum varve_status add_checks(struct exchange *exchange)
{
    const struct batch_ops *ops = &work_of(exchange)->ops;
    enum varve_status status = VARVE_OK;
    for (size_t i = 0; status == VARVE_OK && i < ops->count; i++) {
        if (ops->ops[i].kind == BATCH_CHECK)
            status = add_check(exchange->batch, ops->ops[i].key, ops->ops[i].revision);
    }
    return status;
}

static void classify_ops(struct batch_work *work)
{
    for (size_t i = 0; i < work->ops.count; i++) {
        enum batch_op_kind kind = work->ops.ops[i].kind;
        work->writes |= kind == BATCH_PUT || kind == BATCH_DELETE;
        work->reads |= kind == BATCH_GET;
        work->checks |= kind == BATCH_CHECK;
    }
}

/* Checks the token's scopes, once the operations are known. Check operations need the read scope
 * only in a batch without writes. An empty batch is an import of an empty stream, so it needs the
 * write scope. */
static enum varve_status check_access(struct exchange *exchange)
{
    const struct batch_work *work = work_of(exchange);
    enum varve_status status = VARVE_OK;
    if (work->writes || work->ops.count == 0)
        status = access_require(&exchange->access, TOKEN_WRITE, &exchange->problem);
    if (status == VARVE_OK && (work->reads || (work->checks && !work->writes)))
        status = access_require(&exchange->access, TOKEN_READ, &exchange->problem);
    return status;
}

static enum varve_status begin_reads(struct exchange *exchange)
{
    struct batch_work *work = work_of(exchange);
    enum varve_status status = VARVE_OK;
    if (work->reads)
        status = write_index_init(&work->index, work->ops.count);
    if (status == VARVE_OK && (work->reads || !work->writes))
        status = varve_snapshot_acquire(exchange->db, &work->snapshot);
    if (status == VARVE_OK && work->snapshot != NULL)
        work->revision = varve_snapshot_revision(work->snapshot);
    return status;
}

static void end_reads(struct exchange *exchange)
{
    struct batch_work *work = work_of(exchange);
    if (work->snapshot != NULL)
        varve_snapshot_release(exchange->db, work->snapshot);
    work->snapshot = NULL;
    free(work->index.entries);
    work->index = (struct write_index){0};
}

/* Fills the exchange's batch and results. On failure the problem is set. */
static enum varve_status apply_ops(struct exchange *exchange)
{
    struct batch_work *work = work_of(exchange);
    work->read_bytes = 0;
    json_results_deinit(&exchange->results);
    enum varve_status status = exchange_begin_batch(exchange);
    if (status == VARVE_OK)
        status = begin_reads(exchange);
    if (status == VARVE_OK && work->writes)
        status = add_checks(exchange);
    for (size_t i = 0; status == VARVE_OK && i < work->ops.count; i++)
        status = apply_op(exchange, i);
    if (status != VARVE_OK)
        return explain(exchange, status);
    if (!work->writes)
        status = check_on_snapshot(exchange);
    if (status == VARVE_OK) /* reserve now, so that the response cannot fail after the commit */
        status = exchange_reserve_response(exchange, json_results_bytes_max(&exchange->results));
    return status;
}

/*
 * Does everything that comes before the commit, on the event loop or on a worker.
 * VARVE_WOULD_BLOCK: the call must be repeated on a worker. On any other failure the problem is
 * set.
 */
static enum varve_status prepare(struct exchange *exchange)
{
    struct batch_work *work = work_of(exchange);
    enum varve_status status = VARVE_OK;
    if (work->ops.ops == NULL) {
        size_t value_bytes_max = exchange->loop->service->config->engine.max_value_bytes;
        enum batch_form form =
            exchange->representation == REPRESENTATION_NDJSON ? BATCH_LINES : BATCH_OBJECT;
        status = batch_body_parse(buf_slice(&exchange->body), form, value_bytes_max, &work->ops,
                                  &exchange->problem);
        buf_deinit(&exchange->body); /* free it now, because it may be large */
        classify_ops(work);
        if (status == VARVE_OK)
            status = check_access(exchange);
    }
    if (status == VARVE_OK)
        status = apply_ops(exchange);
    end_reads(exchange);
    if (status == VARVE_OK && varve_batch_check_count(exchange->batch) == 0)
        batch_ops_deinit(&work->ops);
    return status;
}

static enum exchange_step response(struct exchange *exchange, uint64_t revision)
{
    exchange->response.has_revision = true;
    exchange->response.revision = revision;
    enum varve_status status =
        json_results_finish(&exchange->results, revision, &exchange->response.body);
    json_results_deinit(&exchange->results);
    /*
     * If the batch has writes, they are already committed. So a failure to build the response is
     * reported as an unknown outcome, not as a failed write.
     */
    if (status != VARVE_OK)
        return exchange_fail(exchange, work_of(exchange)->writes ? VARVE_OUTCOME_UNKNOWN : status);
    return exchange_respond(exchange, HTTP_OK, representation_types[REPRESENTATION_JSON]);
}

static void run_prepare(struct thread_job *job)
{
    struct exchange *exchange = exchange_of_job(job);
    exchange_job_done(exchange, prepare(exchange));
}

/* Sends the error response, unless the client has disconnected. */
static enum exchange_step give_up(struct exchange *exchange)
{
    bool abandoned = cancel_get(&work_of(exchange)->cancel) != CANCEL_NONE;
    return abandoned ? EXCHANGE_DROPS : exchange_refuse(exchange);
}

static exchange_then_fn finish_batch; /* declared early, because it calls start to retry */

/*
 * Continues after prepare has returned `status`. Commits the batch if it has writes; responds at
 * once if it has none or if prepare failed.
 */
static enum exchange_step commit(struct exchange *exchange, enum varve_status status)
{
    struct batch_work *work = work_of(exchange);
    if (status != VARVE_OK)
        return give_up(exchange);
    if (work->writes) {
        varve_batch_set_check_fn(exchange->batch, may_read_on, work);
        return exchange_commit(exchange, finish_batch);
    }
    return response(exchange, work_of(exchange)->revision);
}

/* Prepares the batch and commits it. A worker prepares it if that takes long. */
static enum exchange_step start(struct exchange *exchange)
{
    struct batch_work *work = work_of(exchange);
    if (!work->on_worker) {
        enum varve_status status = prepare(exchange);
        if (status != VARVE_WOULD_BLOCK)
            return commit(exchange, status);
        problem_deinit(&exchange->problem);
        work->on_worker = true;
        if (!work->long_to_make) /* the batch needs disk I/O or reads a lot */
            return exchange_defer(exchange, run_prepare, commit);
    }
    return exchange_work(exchange, THREAD_JOB_HIGH, run_prepare, commit);
}

/* Handles a commit conflict: reports failed checks, or retries if only hidden conditions failed. */
static enum exchange_step handle_conflict(struct exchange *exchange)
{
    struct batch_work *work = work_of(exchange);
    enum varve_status status = VARVE_OK;
    for (size_t i = 0, check = 0; status == VARVE_OK && i < work->ops.count; i++) {
        uint64_t revision = 0;
        if (work->ops.ops[i].kind == BATCH_CHECK &&
            !varve_batch_check_held(exchange->batch, check++, &revision))
            status = fail_check(exchange, i, revision);
    }
    if (status != VARVE_OK || exchange->problem.failed_ops.size > 0)
        return exchange_refuse(exchange);
    if (++work->conflicts < LIMIT_BATCH_ATTEMPTS)
        return start(exchange);
    (void)problem_set(
        &exchange->problem, PROBLEM_BUSY,
        "too many concurrent changes to the keys read by the batch; nothing was applied");
    return exchange_refuse(exchange);
}

static enum exchange_step finish_batch(struct exchange *exchange, enum varve_status status)
{
    if (status == VARVE_CONFLICT)
        return handle_conflict(exchange);
    if (status == VARVE_OK)
        return response(exchange, exchange_revision(exchange));
    (void)explain(exchange, status);
    return give_up(exchange);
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

static enum exchange_step handle_batch(struct exchange *exchange)
{
    struct batch_work *work = calloc(1, sizeof *work);
    if (work == NULL)
        return exchange_fail(exchange, status_raise(VARVE_NO_MEMORY));
    exchange->state = work;
    exchange->free_state = free_work;
    exchange->peer->cancel = &work->cancel;
    work->accepted_at = varve_expiry_after(service_db(exchange->loop->service), 0);
    work->on_worker = exchange->body.size > LIMIT_INLINE_JSON_BYTES;
    return start(exchange);
}

static const char *const batch_params[] = {"sync", NULL};
const struct route batch_route = {
    .meter = METER_BATCH,
    .scopes = TOKEN_READ | TOKEN_WRITE,
    .needs_store = true,
    .takes_body = true,
    .needs_body = true,
    .params = batch_params,
    .prepare = prepare_batch,
    .handle = handle_batch,
};
