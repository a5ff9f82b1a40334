/*
 * /admin/flush, /admin/compact and /admin/discard-damaged. Even starting a flush or a compaction
 * may block, so the event loop never does that. A low-priority worker does if the client waits for
 * the end, and otherwise a writer.
 */
#include "service/routes/routes.h"

#include <jansson.h>
#include <stdlib.h>
#include <string.h>

#include <varve/stats.h>

#include "base/slice.h"
#include "service/backup/erasure.h"
#include "service/http/exchange.h"
#include "service/message/header_values.h"
#include "json/jansson_tree.h"

/* /admin/flush and /admin/compact */

/* The parameters of these two routes, and of /admin/discard-damaged. */
struct admin_params {
    bool wait; /* for the end of a flush or compaction, not only for its start */
    struct varve_slice start, end; /* range of a compaction; empty: no bound */
    bool accept_data_loss;
    const char *not_erased_because; /* set with VARVE_NOT_ERASED */
};

static enum varve_status prepare_job(struct exchange *exchange)
{
    struct admin_params *params = exchange_new_state(exchange, sizeof *params, free);
    if (params == NULL)
        return VARVE_NO_MEMORY;
    return query_get_bool(&exchange->target.query, "wait", &params->wait, &exchange->problem);
}

/* Reads "wait" and the bounds of the range to compact into the request's struct admin_params. */
static enum varve_status prepare_compact(struct exchange *exchange)
{
    struct problem *problem = &exchange->problem;
    struct query *query = &exchange->target.query;
    bool given = false;
    RETURN_UNLESS_OK(prepare_job(exchange));
    struct admin_params *params = exchange->state;
    RETURN_UNLESS_OK(query_get_bound(query, "start", "start64", &params->start, &given, problem));
    RETURN_UNLESS_OK(query_get_bound(query, "end", "end64", &params->end, &given, problem));
    if (params->end.size > 0 && varve_slice_compare(params->start, params->end) >= 0)
        return problem_set(problem, PROBLEM_INVALID_PARAMETER,
                           "\"start\" must be less than \"end\"");
    return VARVE_OK;
}

/* run_flush and run_compact run on a worker or a writer. */
static enum varve_status run_flush(struct exchange *exchange)
{
    const struct admin_params *params = exchange->state;
    return varve_flush(exchange->db, params->wait);
}

static enum varve_status run_compact(struct exchange *exchange)
{
    struct admin_params *params = exchange->state;
    if (params->wait)
        return service_erase(exchange->loop->service, exchange->db, params->start, params->end,
                             &params->not_erased_because);
    return varve_compact_range(exchange->db, params->start, params->end, /* wait */ false);
}

static enum exchange_outcome finish_job(struct exchange *exchange, enum varve_status status)
{
    const struct admin_params *params = exchange->state;
    if (status == VARVE_CANCELLED) {
        (void)problem_set(&exchange->problem, PROBLEM_DRAINING,
                          "the server is shutting down and stopped waiting for this operation");
        return exchange_refuse(exchange);
    }
    if (status == VARVE_NOT_ERASED) {
        (void)problem_set(&exchange->problem, PROBLEM_NOT_ERASED,
                          "the compaction finished, but deleted data may remain: %s; to erase it, "
                          "compact again later",
                          params->not_erased_because);
        return exchange_refuse(exchange);
    }
    if (status != VARVE_OK)
        return exchange_fail(exchange, status);

    json_t *body = json_pack("{s:s}", "status", params->wait ? "done" : "started");
    const enum varve_status written = tree_write(body, &exchange->response.body);
    if (written != VARVE_OK)
        return exchange_fail(exchange, written);
    return exchange_respond(exchange, params->wait ? HTTP_OK : HTTP_ACCEPTED,
                            representation_types[REPRESENTATION_JSON]);
}

static enum exchange_outcome start_job(struct exchange *exchange, exchange_task_fn *run)
{
    const struct admin_params *params = exchange->state;

    /* Even a job that is only started waits for the WAL, so it must not take a reader's thread. */
    return exchange_start_task(
        exchange, params->wait ? SCHEDULER_TO_SLOW_WORKER : SCHEDULER_TO_WRITER, run, finish_job);
}

static enum exchange_outcome handle_flush(struct exchange *exchange)
{
    return start_job(exchange, run_flush);
}

static enum exchange_outcome handle_compact(struct exchange *exchange)
{
    return start_job(exchange, run_compact);
}

static const char *const flush_params[] = {"wait", NULL};
const struct route admin_flush_route = {
    .meter = METER_ADMIN,
    .scopes = TOKEN_ADMIN,
    .needs_store = true,
    .ignores_body = true,
    .params = flush_params,
    .prepare = prepare_job,
    .handle = handle_flush,
};

static const char *const compact_params[] = {"wait", "start", "start64", "end", "end64", NULL};
const struct route admin_compact_route = {
    .meter = METER_ADMIN,
    .scopes = TOKEN_ADMIN,
    .needs_store = true,
    .ignores_body = true,
    .params = compact_params,
    .prepare = prepare_compact,
    .handle = handle_compact,
};

/* /admin/discard-damaged */

/* Reads "accept_data_loss". Without it, the request only reports what would be lost. */
static enum varve_status prepare_discard(struct exchange *exchange)
{
    struct admin_params *params = exchange_new_state(exchange, sizeof *params, free);
    if (params == NULL)
        return VARVE_NO_MEMORY;
    RETURN_UNLESS_OK(query_get_bool(&exchange->target.query, "accept_data_loss",
                                    &params->accept_data_loss, &exchange->problem));
    if (params->accept_data_loss) /* discarding deletes keys */
        return access_require(&exchange->access, TOKEN_WRITE, &exchange->problem);
    return VARVE_OK;
}

static void add_loss(void *context, const struct varve_loss *loss)
{
    json_t **losses = context;
    json_t *entry = json_object();
    tree_set(&entry, "table", tree_uint(loss->table));
    tree_set(&entry, "first_key", tree_bytes(loss->first_key));
    tree_set(&entry, "last_key", tree_bytes(loss->last_key));
    tree_set(&entry, "first_key64", tree_base64url(loss->first_key));
    tree_set(&entry, "last_key64", tree_base64url(loss->last_key));
    tree_set(&entry, "first_revision", tree_uint(loss->first_revision));
    tree_set(&entry, "last_revision", tree_uint(loss->last_revision));
    tree_set(&entry, "keys_deleted", tree_uint(loss->keys_deleted));
    tree_append(losses, entry);
}

/* Discards the damaged parts of the store, or without "accept_data_loss" only lists them, and
 * writes the response's body. Runs on a worker thread. */
static enum varve_status run_discard(struct exchange *exchange)
{
    const struct admin_params *params = exchange->state;
    json_t *losses = json_array();
    enum varve_status status =
        varve_discard_damaged(exchange->db, params->accept_data_loss, add_loss, &losses);
    if (status != VARVE_OK) {
        json_decref(losses);
        return status;
    }
    json_t *body = json_pack("{s:b, s:o}", "discarded", params->accept_data_loss, "losses", losses);
    return tree_write(body, &exchange->response.body);
}

static enum exchange_outcome finish_discard(struct exchange *exchange, enum varve_status status)
{
    if (status == VARVE_OK)
        return exchange_respond(exchange, HTTP_OK, representation_types[REPRESENTATION_JSON]);
    buf_clear(&exchange->response.body);
    if (status != VARVE_CORRUPT)
        return finish_job(exchange, status);
    (void)problem_set(&exchange->problem, PROBLEM_CORRUPTION,
                      "more corruption was found; try again in a moment. The store's lost/ "
                      "directory has reports of what has already been discarded");
    return exchange_refuse(exchange);
}

static enum exchange_outcome handle_discard(struct exchange *exchange)
{
    if (exchange->loop->service->cluster != NULL) {
        (void)problem_set(&exchange->problem, PROBLEM_INVALID_REQUEST,
                          "a cluster node cannot discard damaged blocks; replace its store with "
                          "`varve-tool cluster join --again`");
        return exchange_refuse(exchange);
    }
    return exchange_work(exchange, THREAD_JOB_LOW, run_discard, finish_discard);
}

static const char *const discard_params[] = {"accept_data_loss", NULL};
const struct route admin_discard_route = {
    .meter = METER_ADMIN,
    .scopes = TOKEN_ADMIN,
    .needs_store = true,
    .ignores_body = true,
    .params = discard_params,
    .prepare = prepare_discard,
    .handle = handle_discard,
};
