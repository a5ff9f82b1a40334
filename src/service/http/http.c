/*
 * libmicrohttpd calls this file several times per request: with the raw target (before it parses
 * the request line), with the complete header, with each part of the body, once without data at the
 * end, and, if the handler waited, again when the wait is over.
 *
 * If a response is queued in the header call, libmicrohttpd closes the connection afterwards.
 * A refused request with a body gets its response in that call, before the body is sent. If the
 * client sends the body nevertheless, service/net/half_closed.h discards it. A refused request
 * without a body normally gets its response in the next call, which keeps the connection open.
 *
 * A request ends when its connection no longer needs it and no other thread works for it
 * (service/http/lifecycle.h).
 */
#include "service/http/http.h"

#include <assert.h>
#include <gnutls/gnutls.h>
#include <string.h>
#include <sys/socket.h>

#include "service/config/limits.h"
#include "service/http/admission.h"
#include "service/http/audit.h"
#include "service/http/clients.h"
#include "service/http/exchange.h"
#include "service/http/exchange_pool.h"
#include "service/http/request_body.h"
#include "service/http/response.h"
#include "service/http/stream.h"
#include "service/http/wire.h"

#define FIELD_MEMORY_BYTES 64u /* libmicrohttpd's memory overhead per header field */

/* Responses */

static bool sends_body(const struct exchange *exchange)
{
    return exchange->method != METHOD_HEAD && exchange->response.status != HTTP_NOT_MODIFIED;
}

/* Turns the response into an error response that describes `exchange->problem`. */
static enum varve_status encode_problem(struct exchange *exchange)
{
    struct response *response = &exchange->response;
    varve_value_release(&response->pinned);
    buf_deinit(&response->body); /* free it now, because it may be large */
    response->status = (unsigned)problem_http_status(&exchange->problem);
    response->content_type = PROBLEM_CONTENT_TYPE;
    response->has_revision = false;
    response->has_tag = false;
    response->nosniff = false;
    response->is_length_only = false;
    response->retry_after_s = problem_retry_after_s(&exchange->problem);
    return problem_encode(&exchange->problem, varve_slice_of(exchange->id.text, exchange->id.size),
                          &response->body);
}

/* Counts the request in the metrics, and logs it at debug level. */
static void record(struct exchange *exchange)
{
    struct event_loop *loop = exchange->loop;
    loop->now_us = service_clock_us();
    uint64_t duration_us = loop->now_us - exchange->started_us;
    struct meter_event event = {
        .route = exchange->route != NULL ? exchange->route->meter : METER_OTHER,
        .method = exchange->method,
        .status = exchange->response.status,
        .bytes_in = exchange->body_seen,
        .bytes_out = sends_body(exchange) ? exchange->peer->response_bytes : 0,
        .duration_us = duration_us,
        .is_scan = exchange->scan != NULL && exchange->range_form != RANGE_PAGE,
    };
    meter_record(&loop->meter, &event);
    if (!logger_wants(loop->service->logger, VARVE_LOG_DEBUG))
        return;
    struct logger_request request = {
        .id = varve_slice_of(exchange->id.text, exchange->id.size),
        .target = buf_slice(&exchange->raw_target),
        .method = exchange->method_text,
        .status = event.status,
        .bytes_in = event.bytes_in,
        .bytes_out = event.bytes_out,
        .duration_us = duration_us,
    };
    logger_request(loop->service->logger, &request);
}

static void enter_response(struct exchange *exchange)
{
    struct connection *peer = exchange->peer;
    uint64_t now_ms = exchange->loop->now_ms;
    if (exchange->response.streams)
        connection_enter(peer, CONNECTION_STREAM, now_ms);
    else if (exchange->response_reserved > 0)
        connection_enter_charged_response(peer, now_ms);
    else
        connection_enter(peer, CONNECTION_RESPONSE, now_ms);
}

/* Passes the response to libmicrohttpd. MHD_NO closes the connection without a response. */
static enum MHD_Result queue_response(struct exchange *exchange)
{
    struct response *response = &exchange->response;
    if (exchange->has_problem && encode_problem(exchange) != VARVE_OK)
        return MHD_NO;
    if (exchange_reserve_response(exchange, response_bytes(response).size) != VARVE_OK) {
        exchange->has_problem = true;
        if (encode_problem(exchange) != VARVE_OK)
            return MHD_NO;
    }
    struct MHD_Response *out = response_make(exchange);
    if (out == NULL)
        return MHD_NO;
    enum MHD_Result result = MHD_queue_response(exchange->wait.connection, response->status, out);
    MHD_destroy_response(out); /* the queue holds its own reference */
    if (result == MHD_YES) {
        exchange->phase = EXCHANGE_ANSWERED;
        enter_response(exchange);
        exchange->peer->response_bytes = response_bytes(response).size;
        if (!response->streams)
            record(exchange);
    }
    return result;
}

static enum MHD_Result send_response(struct exchange *exchange)
{
    enum MHD_Result result = queue_response(exchange);
    audit_exchange(exchange);
    return result;
}

static enum MHD_Result take_step(struct exchange *exchange, enum exchange_step step)
{
    if (step == EXCHANGE_WAITS)
        return MHD_YES;
    if (step == EXCHANGE_DROPS)
        return MHD_NO;
    return send_response(exchange);
}

/* Requests */

/* libmicrohttpd copies the value of the first Cookie field into the connection's memory to parse
 * it, and responds with 431 if it does not fit. varve does not use cookies, but browsers send the
 * cookies of every service on localhost. So an empty Cookie field is inserted, which libmicrohttpd
 * finds first. */
static const char no_cookies[] = "";

static bool skip_cookies(struct MHD_Connection *connection)
{
    static const char name[] = "Cookie";
    return MHD_set_connection_value_n(connection, MHD_HEADER_KIND, name, sizeof name - 1,
                                      no_cookies, 0) == MHD_YES;
}

static void *on_target(void *context, const char *target, struct MHD_Connection *connection)
{
    struct event_loop *loop = context;
    event_loop_note_progress(loop);
    struct connection *peer =
        MHD_get_connection_info(connection, MHD_CONNECTION_INFO_SOCKET_CONTEXT)->socket_context;
    if (peer == NULL || target == NULL || !skip_cookies(connection))
        return NULL;
    /* The handshake is over. From now on only a request handler may suspend the connection. */
    if (peer->phase == CONNECTION_NEW)
        handshakes_remove(&loop->handshakes, &peer->handshake);
    struct exchange *exchange = exchange_take(loop);
    if (exchange == NULL)
        return NULL;
    exchange->peer = peer;
    exchange->wait.connection = connection;
    exchange->started_us = loop->now_us;
    exchange->raw_target_at = target;
    if (buf_append(&exchange->raw_target, target, strlen(target)) != VARVE_OK) {
        exchange_put_back(exchange);
        return NULL;
    }
    lifecycle_begin(&exchange->wait.life);
    connection_enter(peer, CONNECTION_HEADER, loop->now_ms);
    peer->request_read = false;
    peer->request = exchange;
    return exchange;
}

static enum MHD_Result collect_header(void *context, enum MHD_ValueKind kind, const char *name,
                                      size_t name_size, const char *value, size_t value_size)
{
    struct exchange *exchange = context;
    if (value == no_cookies)
        return MHD_YES;
    struct header header = {varve_slice_of(name, name_size), varve_slice_of(value, value_size)};
    return buf_append(&exchange->header_list, &header, sizeof header) == VARVE_OK ? MHD_YES
                                                                                  : MHD_NO;
}

static size_t header_count(const struct exchange *exchange)
{
    return exchange->header_list.size / sizeof(struct header);
}

static bool collect_headers(struct exchange *exchange)
{
    int count = MHD_get_connection_values_n(exchange->wait.connection, MHD_HEADER_KIND,
                                            collect_header, exchange);
    return count > 0 && (size_t)count == header_count(exchange) + 1; /* + 1: the inserted Cookie */
}

static enum varve_status check_wire(struct exchange *exchange, const char *version, size_t size)
{
    struct wire_header wire = {
        .method = exchange->method_text,
        .target_at = exchange->raw_target_at,
        .target = buf_slice(&exchange->raw_target),
        .version = version,
        .fields = &exchange->fields,
        .size = size,
    };
    return wire_check(&wire, &exchange->problem);
}

#define BARE_RESPONSE(code) "HTTP/1.1 " code "\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"

/* Refuses a request whose header is so large that libmicrohttpd may have no memory left for a
 * response header. The refusal is written directly to the socket, which is safe because earlier
 * responses have been sent completely. The connection closes even if that write fails. */
static enum MHD_Result refuse_directly(struct exchange *exchange)
{
    const bool is_target = exchange->raw_target.size > LIMIT_TARGET_BYTES;
    const char *text = is_target ? BARE_RESPONSE("414 URI Too Long")
                                 : BARE_RESPONSE("431 Request Header Fields Too Large");
    exchange->response.status =
        is_target ? MHD_HTTP_URI_TOO_LONG : MHD_HTTP_REQUEST_HEADER_FIELDS_TOO_LARGE;
    record(exchange);
    const union MHD_ConnectionInfo *tls =
        MHD_get_connection_info(exchange->wait.connection, MHD_CONNECTION_INFO_GNUTLS_SESSION);
    if (tls != NULL)
        (void)gnutls_record_send(tls->tls_session, text, strlen(text));
    else
        (void)send(exchange->peer->fd, text, strlen(text), MSG_NOSIGNAL);
    return MHD_NO;
}

static enum MHD_Result begin(struct exchange *exchange, const char *method, const char *version)
{
    struct event_loop *loop = exchange->loop;
    exchange->phase = EXCHANGE_BODY;
    exchange->method_text = method;
    exchange->method = request_method_parse(method);
    connection_enter(exchange->peer, CONNECTION_BODY, loop->now_ms);
    if (!collect_headers(exchange))
        return MHD_NO;
    const size_t size =
        MHD_get_connection_info(exchange->wait.connection, MHD_CONNECTION_INFO_REQUEST_HEADER_SIZE)
            ->header_size;
    if (size + header_count(exchange) * FIELD_MEMORY_BYTES > LIMIT_HEAD_BYTES)
        return refuse_directly(exchange);
    enum varve_status status =
        fields_read((const struct header *)(const void *)exchange->header_list.data,
                    header_count(exchange), &exchange->fields, &exchange->problem);
    uint64_t serial = (uint64_t)loop->index << 48 | loop->serial++;
    request_id_choose(&exchange->id, &exchange->fields, loop->service->random, serial);
    if (status == VARVE_OK)
        status = check_wire(exchange, version, size);
    if (status == VARVE_OK)
        status = admission_check(exchange);
    if (status == VARVE_OK)
        return MHD_YES;
    exchange->has_problem = true;
    exchange->drops_body = true;
    bool has_body = exchange->framing.chunked || exchange->framing.length > 0;
    if (has_body || problem_closes(&exchange->problem))
        return send_response(exchange);
    return MHD_YES;
}

static enum MHD_Result on_request(void *context, struct MHD_Connection *connection, const char *url,
                                  const char *method, const char *version, const char *data,
                                  size_t *size, void **context_of_request)
{
    struct exchange *exchange = *context_of_request;
    if (exchange == NULL)
        return MHD_NO;
    if (exchange->wait.life.peer == LIFECYCLE_LINGERS) {
        event_loop_linger_on(exchange->loop, &exchange->wait);
        return MHD_YES;
    }
    event_loop_note_progress(exchange->loop);
    switch (exchange->phase) {
    case EXCHANGE_NEW:
        return begin(exchange, method, version);
    case EXCHANGE_BODY:
        if (*size > 0) {
            request_body_take(exchange, data, *size);
            *size = 0;
            return MHD_YES;
        }
        connection_enter(exchange->peer, CONNECTION_WORK, exchange->loop->now_ms);
        exchange->peer->request_read = true;
        if (!exchange->has_problem && request_body_end(exchange) != VARVE_OK)
            exchange->has_problem = true;
        return take_step(exchange,
                         exchange->has_problem ? EXCHANGE_DONE : exchange->route->handle(exchange));
    case EXCHANGE_WAITING:
        return take_step(exchange, exchange_go_on(exchange));
    case EXCHANGE_ANSWERED:
        break;
    }
    return MHD_NO;
}

/* The end of requests and of waits */

static bool has_iterator(const struct exchange *exchange)
{
    return exchange->scan != NULL && exchange->scan->iterator != NULL;
}

/* Closes the scan or releases the exchange, if `step` asks for that. Returns `step`. */
static enum lifecycle_step release(struct exchange *exchange, enum lifecycle_step step)
{
    if (step == LIFECYCLE_CLOSE_SCAN)
        exchange_close_scan(exchange);
    else if (step == LIFECYCLE_RELEASE)
        exchange_put_back(exchange);
    return step;
}

/* Cancels the scan of a request whose connection closed before the end of the response. */
static void cancel_scan(struct exchange *exchange)
{
    scan_cut(exchange->scan, SCAN_CLIENT_GONE);
    if (exchange->response.streams)
        meter_add(&exchange->loop->meter.scans_cut[scan_cut_reason(exchange->scan)], 1);
}

static void on_completed(void *context, struct MHD_Connection *connection, void **exchange,
                         enum MHD_RequestTerminationCode reason)
{
    struct event_loop *loop = context;
    struct exchange *done = *exchange;
    *exchange = NULL;
    event_loop_note_progress(loop);
    if (done == NULL)
        return;
    if (done->response.streams)
        record(done);
    /* Data that arrives after the idle phase begins counts as the next request. So use now_us,
     * which each response updates; now_ms is the start of the iteration and may be too early. */
    connection_enter(done->peer, CONNECTION_IDLE, loop->now_us / 1000);
    done->peer->request = NULL;
    done->peer->scan = NULL;
    done->peer->abandoned = NULL;
    done->peer = NULL;
    if (done->scan != NULL && reason != MHD_REQUEST_TERMINATED_COMPLETED_OK)
        cancel_scan(done);
    bool has_scan = !done->wait.life.offloaded && has_iterator(done);
    (void)release(done, event_loop_close(loop, &done->wait, has_scan));
}

/* Forwards the event to clients_on_connection. If a closed connection still has a request, ends
 * that request first: libmicrohttpd 0.9.75 does not report the end of a request that it refuses
 * twice, which happens if the query parameters fill the connection's memory. */
static void on_connection(void *context, struct MHD_Connection *connection, void **socket_context,
                          enum MHD_ConnectionNotificationCode code)
{
    struct connection *peer = *socket_context;
    if (code == MHD_CONNECTION_NOTIFY_CLOSED && peer != NULL && peer->request != NULL)
        on_completed(context, connection, &peer->request, MHD_REQUEST_TERMINATED_WITH_ERROR);
    clients_on_connection(context, connection, socket_context, code);
}

static enum lifecycle_step on_delivered(struct event_loop_wait *wait)
{
    struct exchange *exchange = container_of(wait, struct exchange, wait);
    enum lifecycle_step step = lifecycle_deliver(&wait->life, has_iterator(exchange));
    if (wait->life.peer != LIFECYCLE_GONE && exchange->phase == EXCHANGE_ANSWERED)
        stream_on_filled(exchange);
    return release(exchange, step);
}

static void on_tick(struct event_loop *loop)
{
    clients_reap(loop);
    audit_left_out(loop, loop->now_ms);
}

static void on_end(struct event_loop *loop)
{
    assert(loop->exchanges == 0);
    audit_left_out(loop, UINT64_MAX);
    exchange_free_spares(loop);
}

const struct event_loop_calls http_calls = {
    .on_connection = on_connection,
    .on_target = on_target,
    .on_request = on_request,
    .on_completed = on_completed,
    .on_delivered = on_delivered,
    .on_tick = on_tick,
    .on_drain = clients_drain,
    .on_end = on_end,
};
