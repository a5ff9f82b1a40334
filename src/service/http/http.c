/*
 * libmicrohttpd calls this file several times per request: with the raw target (before it parses
 * the request line), with the complete header, with each part of the body, once without data at the
 * end, and, if the handler waited, again when the wait is over.
 *
 * If a response is queued in the header call, libmicrohttpd closes the connection afterwards.
 * A refused request with a body gets its response in that call, before the body is sent. If the
 * client sends the body nevertheless, the event loop discards it. The same goes for the rest of a
 * chunked body that passes its limit. A refused request without a body normally gets its response
 * in the next call, which keeps the connection open.
 *
 * A request ends when its connection no longer needs it and no other thread works for it
 * (service/http/exchange_lifecycle.h).
 */
#include "service/http/http.h"

#include <assert.h>
#include <string.h>

#include "base/minmax.h"
#include "service/config/limits.h"
#include "service/http/exchange.h"
#include "service/http/long_poll.h"
#include "service/http/request_log.h"
#include "service/http/request_receiver.h"
#include "service/http/response.h"
#include "service/http/smuggling_check.h"
#include "service/http/stream.h"

#define FIELD_MEMORY_BYTES 64u /* libmicrohttpd's memory overhead per header field */

/* Reserves the memory of a response that has been built, since the size of some, such as a page, is
 * not known before. If there is none, the request drops its response, waits in a queue, and builds
 * it again. Only a local GET without state of its own can do that. */
static enum exchange_outcome reserve_built_response(struct exchange *exchange)
{
    if (exchange->has_problem || exchange->method != METHOD_GET || exchange->state != NULL ||
        exchange->is_proxied)
        return EXCHANGE_DONE;
    const enum varve_status status =
        exchange_reserve_response(exchange, response_bytes(&exchange->response).size);
    if (status == VARVE_OK)
        return EXCHANGE_DONE;
    return exchange_ask_scheduler(exchange, status);
}

/* Sends the response if the handler has finished, and returns the result for libmicrohttpd. A
 * request that this node cannot serve goes to the proxy first. */
static enum MHD_Result act_on_outcome(struct exchange *exchange, enum exchange_outcome outcome)
{
    while (outcome == EXCHANGE_NOT_LOCAL)
        outcome = exchange->loop->service->proxy->take_over(exchange);
    if (outcome == EXCHANGE_DONE)
        outcome = reserve_built_response(exchange);
    if (outcome == EXCHANGE_WAITS)
        return MHD_YES;
    if (outcome == EXCHANGE_DROPS)
        return MHD_NO;
    return response_send(exchange);
}

/* Requests */

/* libmicrohttpd copies the value of the first Cookie field into the connection's memory to parse
 * it, and responds with 431 if it does not fit. varve does not use cookies, but browsers send the
 * cookies of every service on localhost. So an empty Cookie field is inserted, which libmicrohttpd
 * finds first. For versions that parse every Cookie field, mhd.c provides the memory. */
static const char no_cookies[] = "";

static bool skip_cookies(struct MHD_Connection *connection)
{
    static const char name[] = "Cookie";
    return MHD_set_connection_value_n(connection, MHD_HEADER_KIND, name, sizeof name - 1,
                                      no_cookies, 0) == MHD_YES;
}

/* Returns a recent time without reading the clock. The iteration may have begun long ago, so this
 * uses the time of the loop's last response, if that is later. */
static uint64_t precise_now_us(struct event_loop *loop)
{
    return max_u64(loop->now_us, http_loop_of(loop)->responded_us);
}

/* Empties the query in libmicrohttpd's copy of the target, which the library is about to parse in
 * place. varve parses its own copy. The library would take 64 bytes of the connection's memory for
 * each parameter, and close the connection without a response if that runs out. */
static void skip_query(const char *target)
{
    char *mark = strchr((char *)(uintptr_t)target, '?');
    if (mark != NULL)
        mark[1] = '\0';
}

static void note_arrival(struct exchange *exchange)
{
    struct event_loop *loop = exchange->loop;
    hold_note_arrival(&exchange->scheduler.hold, service_db(loop->service), loop->now_ms);
}

/* Begins a request, when libmicrohttpd has received its request line. Returns the new exchange,
 * which the library passes to the later callbacks. After NULL, on_request closes the connection. */
static void *on_target(void *context, const char *target, struct MHD_Connection *connection)
{
    struct event_loop *loop = context;
    struct http_connection *client = mhd_connection_of(connection);
    http_loop_of(loop)->has_progressed = true;
    if (client == NULL || target == NULL || !skip_cookies(connection))
        return NULL;
    struct exchange *exchange = exchange_take(loop);
    if (exchange == NULL)
        return NULL;
    exchange->peer = &client->peer;
    exchange->client_fd = client->peer.fd;
    exchange->wait.connection = connection;
    exchange->started_us = precise_now_us(loop);
    hold_move(&exchange->scheduler.hold, &client->next_hold);
    note_arrival(exchange);
    exchange->raw_target_at = target;
    if (buf_append(&exchange->raw_target, target, strlen(target)) != VARVE_OK) {
        exchange_put_back(exchange);
        return NULL;
    }
    skip_query(target);
    lifecycle_begin(&exchange->wait.life);
    connection_enter(&client->peer, CONNECTION_HEADER, loop->now_ms);
    client->request_read = false;
    client->request = exchange;
    client->peer.held = exchange->work.held;
    return exchange;
}

static enum MHD_Result collect_header(void *context, enum MHD_ValueKind kind, const char *name,
                                      size_t name_size, const char *value, size_t value_size)
{
    struct exchange *exchange = context;
    if (value == no_cookies)
        return MHD_YES;
    struct header header = {varve_slice_of(name, name_size), varve_slice_of(value, value_size)};
    const enum varve_status status = buf_append(&exchange->header_list, &header, sizeof header);
    return status == VARVE_OK ? MHD_YES : MHD_NO;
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

static enum varve_status check_for_smuggling(struct exchange *exchange, const char *version,
                                             size_t size)
{
    struct raw_header raw = {
        .method = exchange->method_text,
        .target_at = exchange->raw_target_at,
        .target = buf_slice(&exchange->raw_target),
        .version = version,
        .fields = &exchange->fields,
        .size = size,
    };
    return smuggling_check(&raw, &exchange->problem);
}

/* Checks a request when its header is complete, and finds its route. Returns MHD_YES to continue,
 * even if the request is refused, and MHD_NO to close the connection. */
static enum MHD_Result on_header(struct exchange *exchange, const char *method, const char *version)
{
    struct event_loop *loop = exchange->loop;
    event_loop_follow_settings(loop);
    exchange->phase = EXCHANGE_BODY;
    exchange->logs_keys = config_logs_keys(&loop->settings->config);
    exchange->method_text = method;
    exchange->method = request_method_parse(method);
    connection_enter(exchange->peer, CONNECTION_BODY, loop->now_ms);

    if (!collect_headers(exchange))
        return MHD_NO;
    const size_t size =
        MHD_get_connection_info(exchange->wait.connection, MHD_CONNECTION_INFO_REQUEST_HEADER_SIZE)
            ->header_size;

    /* With so large a header, libmicrohttpd may have no memory left for a response. */
    if (size + header_count(exchange) * FIELD_MEMORY_BYTES > LIMIT_HEAD_BYTES)
        return response_refuse_directly(exchange);

    /* The id is chosen before any check, because a refusal names it too. */
    enum varve_status status =
        fields_read((const struct header *)(const void *)exchange->header_list.data,
                    header_count(exchange), &exchange->fields, &exchange->problem);
    uint64_t serial = (uint64_t)loop->index << 48 | http_loop_of(loop)->serial++;
    request_id_choose(&exchange->id, &exchange->fields, loop->service->random, serial);
    if (status == VARVE_OK)
        status = check_for_smuggling(exchange, version, size);
    if (status == VARVE_OK)
        status = request_admit(exchange);
    if (status == VARVE_OK)
        return MHD_YES;

    /* The request is refused. If it is answered now, libmicrohttpd closes the connection. So unless
     * that spares the client its body or is wanted anyway, respond in the next call. */
    exchange->has_problem = true;
    exchange->drops_body = true;
    bool has_body = exchange->framing.chunked || exchange->framing.length > 0;
    if (has_body || problem_closes(&exchange->problem))
        return response_send(exchange);
    return MHD_YES;
}

/* Continues a request whose wait is over. If its work has ended because its token was revoked, the
 * response says that, whatever the handler makes of it. */
static enum exchange_outcome resume_request(struct exchange *exchange)
{
    const bool is_revoked = exchange->scheduler.request.write.status == VARVE_CANCELLED &&
                            cancel_get(&exchange->work.cancel) == CANCEL_REVOKED;
    const enum exchange_outcome outcome = exchange_resume(exchange);
    if (!is_revoked || outcome == EXCHANGE_WAITS)
        return outcome;
    (void)access_refuse_token(exchange->access.expires_at_ms, &exchange->problem);
    return exchange_refuse(exchange);
}

/* Advances a request. libmicrohttpd calls this with the complete header, with each part of the
 * body, once without data at its end, and again after each wait. MHD_NO closes the connection. */
static enum MHD_Result on_request(void *context, struct MHD_Connection *connection, const char *url,
                                  const char *method, const char *version, const char *data,
                                  size_t *size, void **context_of_request)
{
    struct exchange *exchange = *context_of_request;
    if (exchange == NULL) /* on_target has failed */
        return MHD_NO;

    /* libmicrohttpd asks in each iteration while the request waits without being suspended. */
    if (exchange->wait.life.peer == LIFECYCLE_LINGERS) {
        request_wait_keep_lingering(exchange->loop, &exchange->wait);
        return MHD_YES;
    }

    http_loop_of(exchange->loop)->has_progressed = true;
    switch (exchange->phase) {
    case EXCHANGE_NEW:
        return on_header(exchange, method, version);
    case EXCHANGE_BODY:
        if (*size > 0) {
            request_body_take(exchange, data, *size);
            *size = 0;

            /* A chunked body may never end, so its refusal can't wait beyond the size limit. Up to
             * there, the rest of a rejected body is discarded, which keeps the connection open. */
            if (exchange->body_seen > exchange->body_limit && !exchange->wait.life.offloaded)
                return response_refuse_amid_body(exchange);
            return MHD_YES;
        }

        /* A call without data ends the body. It is repeated after a wait for memory. */
        if (!request_body_reserve_all(exchange))
            return MHD_YES;
        connection_enter(exchange->peer, CONNECTION_WORK, exchange->loop->now_ms);
        http_connection_of(exchange->peer)->request_read = true;
        note_arrival(exchange);
        if (!exchange->has_problem && request_body_end(exchange) != VARVE_OK)
            exchange->has_problem = true;
        if (exchange->has_problem)
            return response_send(exchange);
        return act_on_outcome(exchange, exchange_handle(exchange));
    case EXCHANGE_WAITING:
        return act_on_outcome(exchange, resume_request(exchange));
    case EXCHANGE_RESPONDING:
        break;
    }
    return MHD_NO;
}

/* The end of requests and of waits */

static bool has_iterator(const struct exchange *exchange)
{
    return exchange->scan != NULL && exchange->scan->iterator != NULL;
}

/* Closes the scan or releases the exchange, if `action` asks for that. */
static void release_if_unused(struct exchange *exchange, enum lifecycle_action action)
{
    if (action == LIFECYCLE_CLOSE_SCAN) {
        exchange_close_scan(exchange);
    } else if (action == LIFECYCLE_RELEASE) {
        /* Its client has gone before the response, which would have logged it. */
        if (exchange->phase == EXCHANGE_WAITING)
            request_log_write(exchange, left_of(exchange->loop->now_us, exchange->started_us),
                              /* bytes_out */ 0);
        if (exchange->forward != NULL)
            exchange->loop->service->proxy->release(exchange);
        exchange_put_back(exchange);
    }
}

/* Cancels a request whose connection closed before the end of the response. The loop's own check
 * for disconnected clients cannot do that, because it sees only open connections. */
static void cancel_work(struct exchange *exchange)
{
    cancel_set(&exchange->work.cancel, CANCEL_CLIENT_GONE);
    if (exchange->scan != NULL && exchange_streams_scan(exchange))
        meter_add(&exchange->loop->meter.scans_cut[cancel_get(&exchange->work.cancel)], 1);
}

/* Notes for how long a pipelined request, if there is one, has been held back behind this one. */
static void pass_on_hold(struct exchange *exchange)
{
    struct hold *hold = &exchange->scheduler.hold;
    const uint64_t now_ms = exchange->loop->now_ms;
    if (exchange->wait.life.offloaded || !hold_affects_next(hold, now_ms) ||
        !socket_input_has_ended(exchange->client_fd))
        return;
    hold_pass_on(hold, exchange->committed_revision, /* input_has_ended */ true, now_ms);
    hold_move(&http_connection_of(exchange->peer)->next_hold, hold);
}

/* Ends a request, when libmicrohttpd has sent its response or its connection has closed. Releases
 * the exchange, unless another thread still works for it. */
static void on_completed(void *context, struct MHD_Connection *connection,
                         void **context_of_request, enum MHD_RequestTerminationCode reason)
{
    struct event_loop *loop = context;
    struct exchange *exchange = *context_of_request;
    *context_of_request = NULL;
    http_loop_of(loop)->has_progressed = true;
    if (exchange == NULL)
        return;
    if (exchange_streams_scan(exchange)) /* other responses were recorded when they were queued */
        response_record(exchange);
    mhd_flush(exchange->peer);
    if (reason == MHD_REQUEST_TERMINATED_COMPLETED_OK)
        pass_on_hold(exchange);

    /* Detach the connection. Data that arrives after its idle phase begins counts as the next
     * request. */
    event_loop_unwatch(loop, exchange->peer);
    connection_enter(exchange->peer, CONNECTION_IDLE, precise_now_us(loop) / 1000);
    http_connection_of(exchange->peer)->request = NULL;
    exchange->peer->alarm_ms = 0;
    exchange->peer->cancel = NULL;
    exchange->peer->held = NULL;
    exchange->address = exchange->peer->address;
    exchange->peer = NULL;
    if (reason != MHD_REQUEST_TERMINATED_COMPLETED_OK)
        cancel_work(exchange);

    /* A sleeping request is released only after it wakes, and nothing else may ever wake it. */
    if (exchange->long_poll.is_asleep)
        long_poll_wake(exchange);

    /* While another thread has the exchange, its scan must not be looked at. */
    const bool has_scan = !exchange->wait.life.offloaded && has_iterator(exchange);
    release_if_unused(exchange, request_wait_close(loop, &exchange->wait, has_scan));
}

/* Audits the range deletions of a commit that has come back. That cannot wait for the response,
 * because a client that has disconnected gets none. The query is left out: it has the bounds. */
static void audit_deletion(struct exchange *exchange)
{
    const struct transaction *transaction = &exchange->transaction;
    if (transaction_range_count(transaction) == 0)
        return;
    const struct logger_audit line = {
        .access = {.id = varve_slice_of(exchange->id.text, exchange->id.size),
                   .target = exchange->target.path,
                   .method = exchange->method == METHOD_DELETE ? "DELETE" : "POST",
                   .token = exchange->access.name,
                   .revision = exchange->committed_revision},
        .ranges = transaction_range_count(transaction),
        .prefix =
            varve_slice_of(transaction->deleted_prefix.data, transaction->deleted_prefix.size),
    };
    audit_log_deletion(&exchange->loop->audit, exchange->loop->now_ms, &exchange->address,
                       exchange->scheduler.request.write.status, line);
}

/* Takes a request back from the store, a worker or a wait queue. Its handler continues later, when
 * libmicrohttpd calls on_request. If its connection has closed meanwhile, the exchange is
 * released. */
static void on_delivered(struct event_loop *loop, struct varve_write_request *request)
{
    struct exchange *exchange = container_of(request, struct exchange, scheduler.request.write);

    /* A commit has ended. VARVE_WOULD_BLOCK is no end, because a worker submits it again. */
    if ((scheduler_is_committing(&exchange->scheduler) && request->status != VARVE_WOULD_BLOCK) ||
        scheduler_has_result_of_rerun(&exchange->scheduler)) {
        exchange->committed_revision = request->status == VARVE_OK ? request->revision : 0;
        audit_deletion(exchange);
        work_end_commit(&exchange->work, request->status, request->revision);
    }

    enum lifecycle_action action =
        request_wait_deliver(loop, &exchange->wait, has_iterator(exchange));
    if (exchange->phase == EXCHANGE_BODY) /* it has waited for the memory of its body */
        request_body_continue(exchange);
    long_poll_on_delivered(exchange);
    if (exchange->wait.life.peer != LIFECYCLE_GONE && exchange_streams_scan(exchange))
        stream_on_delivered(exchange);
    release_if_unused(exchange, action);
}

/* Requests that sleep */

static void on_alarm(struct connection *peer)
{
    long_poll_wake(http_connection_of(peer)->request);
}

/* Does the regular checks of a connection's request that the event loop cannot do itself. */
static void on_tick(struct event_loop *loop, struct connection *peer)
{
    struct exchange *exchange = http_connection_of(peer)->request;
    mhd_time_out_if_shut(peer);
    if (exchange == NULL)
        return;
    stream_yield_memory(exchange);
    if (exchange->forward != NULL) /* it checks by itself whether it has to end */
        long_poll_wake(exchange);
}

/* Handles an event on a socket that the loop watches: a TLS handshake or a body can continue, or
 * the client of a request that may sleep has gone. */
static void on_event(struct event_loop *loop, struct connection *peer, uint32_t events)
{
    struct exchange *exchange = http_connection_of(peer)->request;
    if (exchange == NULL || peer->phase == CONNECTION_BODY) {
        mhd_resume_receiving(loop, peer);
        return;
    }
    cancel_set(&exchange->work.cancel, CANCEL_CLIENT_GONE);
    long_poll_wake(exchange);
}

void http_end_waits(struct event_loop *loop, enum problem_code code)
{
    atomic_store(&http_loop_of(loop)->end_of_waits, 1 + (int)code);
    mailbox_signal(&loop->mailbox);
}

static void end_waits(struct event_loop *loop, enum problem_code code)
{
    for (struct connection *c = loop->connections.oldest; c != NULL; c = c->next) {
        struct exchange *exchange = http_connection_of(c)->request;
        if (exchange == NULL)
            continue;
        exchange->long_poll.is_ended = true;
        exchange->long_poll.end_code = code;
        long_poll_wake(exchange);
    }
}

/* The protocol */

static bool serve(struct event_loop *loop)
{
    _Atomic int *end = &http_loop_of(loop)->end_of_waits;
    if (atomic_load_explicit(end, memory_order_relaxed) != 0)
        end_waits(loop, (enum problem_code)(atomic_exchange(end, 0) - 1));

    /* The calls run last, so that those which libmicrohttpd has just begun or continued go out now.
     */
    const bool has_more = mhd_run(loop);
    return loop->service->proxy->run_calls(loop) || has_more;
}

static enum varve_status init(struct event_loop *loop)
{
    static const struct mhd_calls calls = {
        .on_target = on_target,
        .on_request = on_request,
        .on_completed = on_completed,
        .on_unreadable_body = response_refuse_unreadable_body,
    };
    return mhd_start(loop, &calls);
}

static void deinit(struct event_loop *loop)
{
    mhd_stop(loop);
    assert(http_loop_of(loop)->exchanges == 0);
    exchange_free_spares(loop);
    loop->service->proxy->close_calls(loop);
}

const struct protocol http_protocol = {
    .name = "http",
    .loop_bytes = sizeof(struct http_loop),
    .init = init,
    .deinit = deinit,
    .on_accept = mhd_add,
    .on_event = on_event,
    .on_delivered = on_delivered,
    .serve = serve,
    .on_tick = on_tick,
    .on_alarm = on_alarm,
};
