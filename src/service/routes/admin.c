/*
 * Health checks need no token and are cheap, because load balancers send them often. Starting a
 * flush or compaction may block, so a worker does it even if the client does not wait for
 * completion.
 */
#include "service/routes/routes.h"

#include <jansson.h>
#include <stdlib.h>
#include <string.h>

#include <varve/stats.h>

#include "base/slice.h"
#include "service/http/exchange.h"
#include "service/http/smuggling_check.h"
#include "service/message/header_values.h"
#include "service/metrics/health.h"
#include "service/metrics/metrics_export.h"
#include "shards/shards.h"
#include "json/jansson_tree.h"

static const char *const no_params[] = {NULL};

static const char *media_type_json(void)
{
    return representation_types[REPRESENTATION_JSON];
}

/* Responds with `code` and {"status":…,"reason":…,"slots":…}. `reason` and `slots` may be NULL. */
static enum exchange_outcome respond_status(struct exchange *exchange, unsigned code,
                                            const char *status, const char *reason,
                                            const char *slots)
{
    json_t *body = json_object();
    tree_set(&body, "status", tree_text(status));
    if (reason != NULL)
        tree_set(&body, "reason", tree_text(reason));
    if (slots != NULL)
        tree_set(&body, "slots", tree_text(slots));
    enum varve_status written = tree_write(body, &exchange->response.body);
    if (written != VARVE_OK)
        return exchange_fail(exchange, written);
    return exchange_respond(exchange, code, media_type_json());
}

#define HEALTH_RETRY_S 1u

/* Responds to a health check with the server's state, and with 200 if it is serving or else 503.
 * With `reads_suffice`, a server that refuses writes but can still read counts as serving. */
static enum exchange_outcome respond_health(struct exchange *exchange, bool reads_suffice)
{
    struct service *service = exchange->loop->service;
    struct varve_stats stats = {0};
    struct health health;
    if (service_state(service) == SERVICE_READY)
        varve_stats_read(service_db(service), &stats);
    health_read(service, &stats, &health);

    /* These states are temporary, so tell the client when to ask again. */
    if (health.state == HEALTH_RECOVERING || health.state == HEALTH_DRAINING ||
        health.state == HEALTH_CUT_OFF)
        exchange->response.retry_after_s = HEALTH_RETRY_S;

    /* Slots whose owner is disputed between the groups are named, but do not change the status
     * code, because the node still serves all other slots. */
    char slots[SHARDS_DISPUTE_BYTES];
    const bool has_dispute =
        service->shards != NULL && shards_describe_dispute(service->shards, slots) > 0;
    const bool serves = reads_suffice ? health.serves_reads : health_state_serves(health.state);
    return respond_status(
        exchange, serves ? HTTP_OK : HTTP_SERVICE_UNAVAILABLE, health_state_name(health.state),
        health.reason[0] != '\0' ? health.reason : NULL, has_dispute ? slots : NULL);
}

static enum exchange_outcome handle_health(struct exchange *exchange)
{
    return respond_health(exchange, /* reads_suffice */ false);
}

const struct route admin_health_route = {
    .meter = METER_HEALTH,
    .is_open = true,
    .params = no_params,
    .handle = handle_health,
};

/* Reports a server as ready while it can read. A load balancer must not take away the reads, and
 * the deletes, of a server with a full disk. */
static enum exchange_outcome handle_ready(struct exchange *exchange)
{
    return respond_health(exchange, /* reads_suffice */ true);
}

const struct route admin_ready_route = {
    .meter = METER_HEALTH,
    .is_open = true,
    .params = no_params,
    .handle = handle_ready,
};

static enum exchange_outcome handle_live(struct exchange *exchange)
{
    return respond_status(exchange, HTTP_OK, "ok", NULL, NULL);
}

const struct route admin_live_route = {
    .meter = METER_HEALTH,
    .is_open = true,
    .params = no_params,
    .handle = handle_live,
};

/* /stats and /metrics */

/* Refuses a token that is limited to a prefix, because the statistics concern all keys. */
static enum varve_status prepare_metrics(struct exchange *exchange)
{
    const struct varve_slice open = {0};
    return exchange_admit(exchange, open, &open);
}

static enum exchange_outcome respond_metrics(struct exchange *exchange, bool as_text)
{
    struct metrics *metrics = NULL;
    enum varve_status status = metrics_collect(exchange->loop->service, &metrics);
    if (status == VARVE_OK && as_text)
        status = metrics_write_text(metrics, &exchange->response.body);
    else if (status == VARVE_OK)
        status = metrics_write_json(metrics, &exchange->response.body);
    metrics_free(metrics);
    if (status != VARVE_OK)
        return exchange_fail(exchange, status);
    return exchange_respond(exchange, HTTP_OK, as_text ? METRICS_CONTENT_TYPE : media_type_json());
}

/* Chooses between JSON and Prometheus's text (`*ret_text`), by the parameter "format", or else by
 * Accept. On failure the problem is set. */
static enum varve_status choose_stats_form(struct exchange *exchange, bool *ret_text)
{
    const struct query_param *format = query_find(&exchange->target.query, "format");
    if (format != NULL) {
        *ret_text = slice_is(format->value, "prometheus");
        if (*ret_text || slice_is(format->value, "json"))
            return VARVE_OK;
        return problem_set(&exchange->problem, PROBLEM_INVALID_PARAMETER,
                           "\"format\" must be json or prometheus");
    }

    static const char *const offers[] = {"application/json", "text/plain"};
    size_t choice = 0;
    RETURN_UNLESS_OK(exchange_choose_type(exchange, offers, ARRAY_COUNT(offers), &choice));
    *ret_text = choice == 1;
    return VARVE_OK;
}

static enum exchange_outcome handle_stats(struct exchange *exchange)
{
    bool as_text = false;
    if (choose_stats_form(exchange, &as_text) != VARVE_OK)
        return exchange_refuse(exchange);
    return respond_metrics(exchange, as_text);
}

static const char *const stats_params[] = {"format", NULL};
const struct route admin_stats_route = {
    .meter = METER_STATS,
    .scopes = TOKEN_READ | TOKEN_METRICS,
    .params = stats_params,
    .prepare = prepare_metrics,
    .handle = handle_stats,
};

static enum exchange_outcome handle_metrics(struct exchange *exchange)
{
    return respond_metrics(exchange, /* as_text */ true);
}

const struct route admin_metrics_route = {
    .meter = METER_METRICS,
    .scopes = TOKEN_READ | TOKEN_METRICS,
    .params = no_params,
    .prepare = prepare_metrics,
    .handle = handle_metrics,
};

/* /version and /openapi.json */

static enum exchange_outcome handle_version(struct exchange *exchange)
{
    json_t *build = json_pack("{s:s, s:s, s:s}", "compiler", __VERSION__, "libmicrohttpd",
                              smuggling_library_version(), "jansson", jansson_version_str());
    json_t *body = json_pack("{s:s, s:s, s:o, s:o}", "name", "varve", "version", varve_version(),
                             "format_version", tree_uint(varve_format_version()), "build", build);
    return route_respond_json(exchange, tree_write(body, &exchange->response.body));
}

const struct route admin_version_route = {
    .meter = METER_VERSION,
    .scopes = TOKEN_SCOPES_ALL,
    .params = no_params,
    .handle = handle_version,
};

static enum exchange_outcome handle_openapi(struct exchange *exchange)
{
    return route_respond_json(
        exchange, buf_append(&exchange->response.body, openapi_json, openapi_json_size));
}

const struct route admin_openapi_route = {
    .meter = METER_OPENAPI,
    .scopes = TOKEN_SCOPES_ALL,
    .params = no_params,
    .handle = handle_openapi,
};

/* /admin/flush and /admin/compact */

/* The parameters of these two routes, and of /admin/discard-damaged. */
struct job {
    bool wait; /* for the end of a flush or compaction, not only for its start */
    struct varve_slice start, end; /* range of a compaction; empty: no bound */
    bool accept_data_loss;
};

static enum varve_status prepare_job(struct exchange *exchange)
{
    struct job *job = exchange_new_state(exchange, sizeof *job, free);
    if (job == NULL)
        return VARVE_NO_MEMORY;
    return query_get_bool(&exchange->target.query, "wait", &job->wait, &exchange->problem);
}

/* Reads "wait" and the bounds of the range to compact into the request's struct job. */
static enum varve_status prepare_compact(struct exchange *exchange)
{
    struct problem *problem = &exchange->problem;
    struct query *query = &exchange->target.query;
    bool given = false;
    RETURN_UNLESS_OK(prepare_job(exchange));
    struct job *job = exchange->state;
    RETURN_UNLESS_OK(query_get_bound(query, "start", "start64", &job->start, &given, problem));
    RETURN_UNLESS_OK(query_get_bound(query, "end", "end64", &job->end, &given, problem));
    if (job->end.size > 0 && varve_slice_compare(job->start, job->end) >= 0)
        return problem_set(problem, PROBLEM_INVALID_PARAMETER,
                           "\"start\" must be less than \"end\"");
    return VARVE_OK;
}

/* run_flush and run_compact run on a worker thread. */
static enum varve_status run_flush(struct exchange *exchange)
{
    const struct job *job = exchange->state;
    return varve_flush(exchange->db, job->wait);
}

static enum varve_status run_compact(struct exchange *exchange)
{
    const struct job *job = exchange->state;
    return varve_compact_range(exchange->db, job->start, job->end, job->wait);
}

static enum exchange_outcome finish_job(struct exchange *exchange, enum varve_status status)
{
    const struct job *job = exchange->state;
    if (status == VARVE_CANCELLED) {
        (void)problem_set(&exchange->problem, PROBLEM_DRAINING,
                          "the server is shutting down and stopped waiting for this operation");
        return exchange_refuse(exchange);
    }
    if (status != VARVE_OK)
        return exchange_fail(exchange, status);
    if (job->wait)
        return respond_status(exchange, HTTP_OK, "done", NULL, NULL);
    return respond_status(exchange, HTTP_ACCEPTED, "started", NULL, NULL);
}

static enum exchange_outcome start_job(struct exchange *exchange, exchange_task_fn *run)
{
    const struct job *job = exchange->state;

    /* Even a job that is only started waits for the WAL, so it must not take a reader's thread. */
    return exchange_start_task(exchange, job->wait ? SCHEDULER_TO_SLOW_WORKER : SCHEDULER_TO_WRITER,
                               run, finish_job);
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
    struct job *job = exchange_new_state(exchange, sizeof *job, free);
    if (job == NULL)
        return VARVE_NO_MEMORY;
    RETURN_UNLESS_OK(query_get_bool(&exchange->target.query, "accept_data_loss",
                                    &job->accept_data_loss, &exchange->problem));
    if (job->accept_data_loss) /* discarding deletes keys */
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
    const struct job *job = exchange->state;
    json_t *losses = json_array();
    enum varve_status status =
        varve_discard_damaged(exchange->db, job->accept_data_loss, add_loss, &losses);
    if (status != VARVE_OK) {
        json_decref(losses);
        return status;
    }
    json_t *body = json_pack("{s:b, s:o}", "discarded", job->accept_data_loss, "losses", losses);
    return tree_write(body, &exchange->response.body);
}

static enum exchange_outcome finish_discard(struct exchange *exchange, enum varve_status status)
{
    if (status == VARVE_OK)
        return exchange_respond(exchange, HTTP_OK, media_type_json());
    buf_clear(&exchange->response.body);
    if (status != VARVE_CORRUPT)
        return finish_job(exchange, status);
    (void)problem_set(&exchange->problem, PROBLEM_CORRUPTION,
                      "there is more damage than was known; try again in a moment. The store's "
                      "folder lost/ has reports of what is discarded already");
    return exchange_refuse(exchange);
}

static enum exchange_outcome handle_discard(struct exchange *exchange)
{
    if (exchange->loop->service->cluster != NULL) {
        (void)problem_set(&exchange->problem, PROBLEM_INVALID_REQUEST,
                          "a node of a cluster cannot discard damage; replace its store with "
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
