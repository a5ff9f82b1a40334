/*
 * Bodies are charged to the service's memory budget as they are received, not by their announced
 * length, so a client that announces a large body and sends nothing does not block others. If a
 * body is refused while it is being received, the rest is received and discarded, so that the
 * client can read the response.
 */
#include "service/http/request_body.h"

#include "service/config/limits.h"
#include "service/config/settings.h"
#include "service/message/body_digest.h"

#define FIRST_BODY_RESERVE_BYTES (64u << 10)

/* Returns whether the body is the value itself. */
static bool is_raw_value(const struct exchange *exchange)
{
    return exchange->method == METHOD_PUT && exchange->representation == REPRESENTATION_RAW;
}

static enum problem_code too_large_code(const struct exchange *exchange)
{
    return is_raw_value(exchange) ? PROBLEM_VALUE_TOO_LARGE : PROBLEM_BODY_TOO_LARGE;
}

static enum varve_status check_size(struct exchange *exchange)
{
    const struct framing *framing = &exchange->framing;
    const struct service_config *config = &exchange->loop->settings->config;
    exchange->body_limit = config->max_body_bytes;
    exchange->drops_body = !exchange->route->takes_body;
    if (exchange->route->needs_body && !framing->chunked && !framing->has_length)
        return problem_set(&exchange->problem, PROBLEM_LENGTH_REQUIRED,
                           "the request has no body; if the body is empty, send Content-Length: 0");
    if (is_raw_value(exchange) && config->engine.max_value_bytes < exchange->body_limit)
        exchange->body_limit = config->engine.max_value_bytes;
    if (framing->length > exchange->body_limit)
        return problem_set_limit(&exchange->problem, too_large_code(exchange), exchange->body_limit,
                                 framing->length, "Content-Length is over the limit");
    return VARVE_OK;
}

static enum varve_status refuse_for_budget(struct exchange *exchange)
{
    return problem_set(&exchange->problem, PROBLEM_BUSY,
                       "the memory limit for request bodies is reached (bodies_in_flight_bytes)");
}

/* Charges the received part of the body to the memory budget. Small bodies are not charged. */
static enum varve_status charge(struct exchange *exchange)
{
    const struct framing *framing = &exchange->framing;
    if (exchange->body_seen <= LIMIT_FREE_BODY_BYTES ||
        exchange->body_seen <= exchange->body_reserved)
        return VARVE_OK;
    size_t most = framing->chunked ? exchange->body_limit : framing->length;
    size_t steps = (exchange->body_seen + LIMIT_BODY_STEP_BYTES - 1) / LIMIT_BODY_STEP_BYTES;
    size_t size = steps * LIMIT_BODY_STEP_BYTES;
    size = size < most ? size : most;
    if (!service_reserve_body(exchange->loop->service, size - exchange->body_reserved))
        return refuse_for_budget(exchange);
    exchange->body_reserved = size;
    return VARVE_OK;
}

/* Refuses a body of known length before it is received, if the memory budget has no space for it
 * now. Otherwise allocates the buffer for its first part. */
static enum varve_status check_room(struct exchange *exchange)
{
    size_t length = exchange->framing.length;
    if (exchange->drops_body || length == 0)
        return VARVE_OK;
    if (length > LIMIT_FREE_BODY_BYTES && !service_has_body_room(exchange->loop->service, length))
        return refuse_for_budget(exchange);
    size_t first = length < FIRST_BODY_RESERVE_BYTES ? length : FIRST_BODY_RESERVE_BYTES;
    enum varve_status status = buf_reserve(&exchange->body, first);
    return status == VARVE_OK ? VARVE_OK : problem_set_status(&exchange->problem, status);
}

static enum varve_status expect_digest(struct exchange *exchange)
{
    if (exchange->drops_body)
        return VARVE_OK;
    return body_digest_new(&exchange->fields, &exchange->digest, &exchange->problem);
}

enum varve_status request_body_begin(struct exchange *exchange)
{
    enum varve_status status = check_size(exchange);
    if (status == VARVE_OK)
        status = expect_digest(exchange);
    if (status == VARVE_OK)
        status = check_room(exchange);
    return status;
}

/* Refuses the request and frees the buffered body. The rest of the body will be received and
 * discarded, because a response cannot be sent in the middle of it. request_timeout_ms limits how
 * long that takes. The caller must have set the problem. */
static void drop_rest(struct exchange *exchange)
{
    exchange->has_problem = true;
    exchange->drops_body = true;
    buf_deinit(&exchange->body);
    exchange_release_body(exchange);
}

/* Checks the size limit, then charges, hashes and buffers `data` unless the body is discarded. Only
 * a chunked body can exceed the limit here; check_size has checked Content-Length. */
static enum varve_status keep(struct exchange *exchange, const char *data, size_t size)
{
    if (exchange->body_seen > exchange->body_limit)
        return problem_set_limit(&exchange->problem, too_large_code(exchange), exchange->body_limit,
                                 exchange->body_seen, "the body is larger than the limit");
    if (exchange->drops_body)
        return VARVE_OK;
    enum varve_status status = charge(exchange);
    if (status != VARVE_OK)
        return status;
    if (exchange->digest != NULL)
        body_digest_add(exchange->digest, varve_slice_of(data, size));
    status = buf_append(&exchange->body, data, size);
    return status == VARVE_OK ? VARVE_OK : problem_set_status(&exchange->problem, status);
}

void request_body_take(struct exchange *exchange, const char *data, size_t size)
{
    exchange->body_seen += size;
    exchange->peer->body_bytes += size;
    if (!exchange->has_problem && keep(exchange, data, size) != VARVE_OK)
        drop_rest(exchange);
}

enum varve_status request_body_end(struct exchange *exchange)
{
    return exchange->digest != NULL ? body_digest_check(exchange->digest, &exchange->problem)
                                    : VARVE_OK;
}
