/* /stats and /metrics: the same numbers, as JSON or as text for Prometheus. */
#include "service/routes/routes.h"

#include "base/slice.h"
#include "service/message/header_values.h"
#include "service/metrics/metrics_export.h"

static const char *const no_params[] = {NULL};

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
    return exchange_respond(exchange, HTTP_OK,
                            as_text ? METRICS_CONTENT_TYPE
                                    : representation_types[REPRESENTATION_JSON]);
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
const struct route stats_route = {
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

const struct route metrics_route = {
    .meter = METER_METRICS,
    .scopes = TOKEN_READ | TOKEN_METRICS,
    .params = no_params,
    .prepare = prepare_metrics,
    .handle = handle_metrics,
};
