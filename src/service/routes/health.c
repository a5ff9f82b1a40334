/* /health, /health/ready and /health/live. They need no token and are cheap, because load balancers
 * send them often. metrics/health.c determines the state. */
#include "service/routes/routes.h"

#include <varve/stats.h>

#include "service/message/header_values.h"
#include "service/metrics/health.h"
#include "shards/shards.h"
#include "json/jansson_tree.h"

static const char *const no_params[] = {NULL};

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
    return exchange_respond(exchange, code, representation_types[REPRESENTATION_JSON]);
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

const struct route health_route = {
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

const struct route health_ready_route = {
    .meter = METER_HEALTH,
    .is_open = true,
    .params = no_params,
    .handle = handle_ready,
};

static enum exchange_outcome handle_live(struct exchange *exchange)
{
    return respond_status(exchange, HTTP_OK, "ok", NULL, NULL);
}

const struct route health_live_route = {
    .meter = METER_HEALTH,
    .is_open = true,
    .params = no_params,
    .handle = handle_live,
};
