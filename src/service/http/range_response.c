/* The scan holds the result, whether a scanner has read the store or the proxy has merged parts. */
#include "service/http/range_response.h"

#include "service/body/response_body_json.h"
#include "service/http/long_poll.h"
#include "service/message/header_values.h"

/* Responds with the page, or with 304 if the client has it already. The ETag is a hash of the
 * content, so writes outside the page do not change it. */
static enum exchange_outcome respond_page(struct exchange *exchange)
{
    const char *type = representation_types[REPRESENTATION_JSON];
    struct response *response = &exchange->response;
    response->has_revision = true;
    response->revision = exchange->scan->revision;
    response->has_tag = true;
    response->tag_form = ENTITY_PAGE;
    response->page_hash = exchange->scan->page_hash;
    bool is_known = false;
    if (exchange_check_known(exchange, response->page_hash, ENTITY_PAGE, &is_known) != VARVE_OK)
        return exchange_refuse(exchange);
    if (is_known)
        buf_clear(&response->body);
    (void)exchange_respond(exchange, is_known ? HTTP_NOT_MODIFIED : HTTP_OK, type);

    /* With the parameter `wait`, a known or empty page is not sent until it changes. */
    exchange->long_poll.expires_at_ms = exchange->scan->expires_at_ms;
    return long_poll_or_respond(exchange, /* is_empty */ exchange->scan->page.count == 0);
}

enum exchange_outcome range_respond(struct exchange *exchange, enum varve_status status)
{
    struct scan *scan = exchange->scan;
    enum cancel_reason reason = cancel_get(&exchange->work.cancel);
    if (status == VARVE_CANCELLED && reason != CANCEL_NONE)
        meter_add(&exchange->loop->meter.scans_cut[reason], 1);
    if (status == VARVE_CANCELLED && reason == CANCEL_CLIENT_GONE)
        return EXCHANGE_DROPS;

    /* VARVE_END: the scan is complete. A page has its body already, but a count does not. */
    if (status == VARVE_END && exchange->range_form == RANGE_COUNT)
        status = response_body_count(&exchange->response.body, scan->count, scan->counted_bytes,
                                     scan->revision);
    if (status != VARVE_OK && status != VARVE_END) {
        (void)exchange_set_status(exchange, status);
        return exchange_refuse(exchange);
    }

    if (routing_is_of_move(&exchange->work.routing)) /* another group copies slots, in binary */
        return exchange_respond(exchange, HTTP_OK, representation_types[REPRESENTATION_RAW]);
    if (exchange->range_form == RANGE_PAGE)
        return respond_page(exchange);
    return exchange_respond(exchange, HTTP_OK, representation_types[REPRESENTATION_JSON]);
}

enum exchange_outcome range_respond_head(struct exchange *exchange)
{
    bool is_stream = exchange->range_form == RANGE_STREAM;
    exchange->response.is_length_only = true;
    exchange->response.length = RESPONSE_LENGTH_UNKNOWN;
    return exchange_respond(
        exchange, HTTP_OK,
        representation_types[is_stream ? REPRESENTATION_NDJSON : REPRESENTATION_JSON]);
}
