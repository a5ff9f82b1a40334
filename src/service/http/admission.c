/*
 * The order of the checks limits what an unauthenticated client learns: it is told neither that a
 * target is malformed nor that it exists.
 */
#include "service/http/admission.h"

#include "service/config/settings.h"
#include "service/config/shares.h"
#include "service/http/cors.h"
#include "service/http/request_body.h"
#include "service/message/access.h"
#include "service/message/fields.h"

/* A connection that was accepted over the limit is served if enough others have closed since. */
static enum varve_status check_connection(struct exchange *exchange)
{
    struct service *service = exchange->loop->service;
    size_t limit = file_shares_served(service->connection_files,
                                      exchange->loop->settings->config.max_connections);
    if (!exchange->peer->over_limit)
        return VARVE_OK;
    if (atomic_load_explicit(&service->connections, memory_order_relaxed) >
        limit + exchange->loop->half_closed.count)
        return problem_set(&exchange->problem, PROBLEM_TOO_MANY_CONNECTIONS,
                           "the limit of %zu connections is reached", limit);
    exchange->peer->over_limit = false;
    return VARVE_OK;
}

/*
 * Checks the request's Host and origin, to refuse requests from foreign web pages. `is_open`: the
 * path needs no token.
 */
static enum varve_status check_page(struct exchange *exchange, bool is_open)
{
    const struct settings *settings = exchange->loop->settings;
    const struct browser_request request = {
        .fields = &exchange->fields,
        .target = buf_slice(&exchange->raw_target),
        .config = &settings->config,
        .has_tokens = settings->tokens != NULL,
        .is_open = is_open,
        .is_local_socket = exchange->loop->service->on_local_socket,
    };
    return browser_check(&request, &exchange->problem);
}

/* Refuses header fields that do not apply to this kind of request. */
static enum varve_status check_fields(struct exchange *exchange)
{
    static const enum field_use of_key[] = {
        [METHOD_GET] = FIELD_USE_GET,
        [METHOD_HEAD] = FIELD_USE_GET,
        [METHOD_PUT] = FIELD_USE_PUT,
        [METHOD_DELETE] = FIELD_USE_DELETE,
    };
    enum field_use use = exchange->target.kind == TARGET_KEY ? of_key[exchange->method]
                         : exchange->method == METHOD_POST   ? FIELD_USE_POST
                                                             : FIELD_USE_READ;
    return fields_check(&exchange->fields, use, exchange->method_text, &exchange->problem);
}

static enum varve_status check_store(struct exchange *exchange)
{
    if (!exchange->route->needs_store)
        return VARVE_OK;
    exchange->db = service_db(exchange->loop->service);
    if (exchange->db == NULL)
        return problem_set(&exchange->problem, PROBLEM_RECOVERING,
                           "the store is being opened; see /health");
    return VARVE_OK;
}

/*
 * Finds the route, and checks the request's origin and token. A client without a valid token cannot
 * learn which paths exist, except for paths that need no token.
 */
static enum varve_status find_route(struct exchange *exchange)
{
    struct problem *problem = &exchange->problem;
    const struct router *router = exchange->loop->service->router;
    struct access *access = &exchange->access;
    if (cors_is_preflight(exchange->fields.set, exchange->method_text)) {
        exchange->route = &cors_preflight_route;
        return check_page(exchange, false);
    }
    enum varve_status found = target_parse(&exchange->target, exchange->method,
                                           buf_slice(&exchange->raw_target), problem);
    if (found == VARVE_OK)
        found =
            router->find(&exchange->target, exchange->method,
                         exchange->loop->settings->config.simple_paths, &exchange->route, problem);
    bool is_open =
        found == VARVE_OK ? exchange->route->is_open : router->path_is_open(exchange->target.path);
    enum varve_status status = check_page(exchange, is_open);
    if (status != VARVE_OK || is_open)
        return status != VARVE_OK ? status : found;
    status = access_identify(exchange->loop->settings->tokens, &exchange->fields, access, problem);
    if (status == VARVE_OK && found == VARVE_OK)
        status = access_require(access, exchange->route->scopes, problem);
    return status == VARVE_OK ? found : status;
}

enum varve_status admission_check(struct exchange *exchange)
{
    struct problem *problem = &exchange->problem;
    enum varve_status status = framing_check(&exchange->fields, &exchange->framing, problem);
    if (status != VARVE_OK)
        return status;
    status = check_connection(exchange);
    if (status != VARVE_OK)
        return status;
    status = find_route(exchange);
    if (status == VARVE_OK)
        status = check_fields(exchange);
    if (status == VARVE_OK)
        status = check_store(exchange);
    if (status == VARVE_OK && exchange->route->params != NULL)
        status = target_check_params(&exchange->target, exchange->route->params, problem);
    if (status == VARVE_OK && exchange->route->prepare != NULL)
        status = exchange->route->prepare(exchange);
    if (status == VARVE_OK)
        status = request_body_begin(exchange);
    return status;
}
