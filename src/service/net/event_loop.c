/*
 * An iteration:
 *
 *   1. wait for sockets and the mailbox, unless the protocol has more to do;
 *   2. accept new connections;
 *   3. take what the store and the workers have delivered;
 *   4. let the protocol serve each ready connection once;
 *   5. ring the alarms that are due, and twice a second check all deadlines;
 *   6. during a shutdown, shut the connections that are idle.
 *
 * The loop never frees a protocol's connection. It shuts the socket down, which is an event, and
 * the protocol then ends the connection as if its client had gone.
 */
#include "service/net/event_loop.h"

#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <unistd.h>

#include <varve/db.h>

#include "base/minmax.h"
#include "os/clock.h"
#include "os/thread.h"
#include "service/net/listener.h"
#include "service/state/node.h"

#define EVENTS_MAX 256
#define SLEEP_MS 250
#define DRAIN_SLEEP_MS 20
/* The longest sleep on the mailbox alone. A read that arrives meanwhile is at most this late,
 * however slow the disk is. */
#define DELIVERY_SLEEP_MS 1
#define BRIEF_SLEEP_MS 10
#define YIELD_MS 1u
#define ALARM_STEP_MS 20u
/* For a request whose token was revoked to say so, before it is cut. With SLEEP_MS and
 * CONNECTION_CHECK_MS, that happens at most 1.25 s after the reload. */
#define REVOKED_MS 500u
/* Accepts per iteration. Few, because a descriptor over the limit stays open until step 4. */
#define ACCEPTS_MAX 16u

#define HALF_CLOSED_MAX 64u          /* at the limit, a new socket replaces the oldest */
#define HALF_CLOSED_QUIET_MS 5000u   /* a socket is closed after this long without input */
#define HALF_CLOSED_BYTES (1u << 20) /* input that is discarded in one time slice */

bool event_loop_watch(struct event_loop *loop, struct connection *connection, uint32_t events)
{
    struct epoll_event event = {.events = events, .data.ptr = connection};
    connection->is_watched = epoll_ctl(loop->epoll_fd, EPOLL_CTL_ADD, connection->fd, &event) == 0;
    return connection->is_watched;
}

/* Closing the socket would not be enough while a duplicate of its descriptor is open. */
void event_loop_unwatch(struct event_loop *loop, struct connection *connection)
{
    if (connection->is_watched)
        (void)epoll_ctl(loop->epoll_fd, EPOLL_CTL_DEL, connection->fd, NULL);
    connection->is_watched = false;
}

static size_t connection_count(const struct event_loop *loop)
{
    return atomic_load_explicit(&loop->service->connections, memory_order_relaxed);
}

static void uncount_connection(struct event_loop *loop)
{
    atomic_fetch_sub_explicit(&loop->service->connections, 1, memory_order_relaxed);
}

/*
 * Half-closed connections. Closing a socket with unread data resets the connection, and then the
 * client may lose a response that it has not read yet. So such a socket is closed only for writing,
 * and further input is discarded until the client stops.
 */

/* Reads and drops the socket's input, up to HALF_CLOSED_BYTES. Returns false if the client has
 * closed its side. With MSG_TRUNC, TCP drops the data without copying it; other sockets ignore that
 * flag. */
static bool discard_input(int fd)
{
    char dropped[64u << 10];
    for (size_t i = 0; i < HALF_CLOSED_BYTES / sizeof dropped; i++) {
        ssize_t size = recv(fd, dropped, sizeof dropped, MSG_DONTWAIT | MSG_TRUNC);
        if (size <= 0)
            return size < 0 && (errno == EAGAIN || errno == EINTR);
    }
    return true;
}

static void half_closed_end(struct event_loop *loop, struct connection *connection)
{
    connection_list_remove(&loop->half_closed, connection);
    event_loop_unwatch(loop, connection);
    close(connection->fd);
    free(connection);
    uncount_connection(loop);
}

/* Closes the oldest half-closed connection. Returns false if there is none. */
static bool half_closed_end_oldest(struct event_loop *loop)
{
    if (loop->half_closed.count == 0)
        return false;
    half_closed_end(loop, loop->half_closed.oldest);
    return true;
}

/* Closes the sending side of `fd`, and keeps a duplicate of it open to discard further input. That
 * lets the client read its last response, which closing with unread input could destroy. Returns
 * whether it has kept a duplicate. */
static bool half_closed_begin(struct event_loop *loop, int fd)
{
    shutdown(fd, SHUT_WR);
    if (!discard_input(fd))
        return false; /* the client has closed its side too */
    struct connection *connection = calloc(1, sizeof *connection);
    if (connection == NULL)
        return false;
    connection->fd = fcntl(fd, F_DUPFD_CLOEXEC, 0);
    if (connection->fd < 0 || !event_loop_watch(loop, connection, EPOLLIN)) {
        if (connection->fd >= 0)
            close(connection->fd);
        free(connection);
        return false;
    }
    if (loop->half_closed.count == HALF_CLOSED_MAX)
        half_closed_end_oldest(loop);
    connection_enter(connection, CONNECTION_HALF_CLOSED, loop->now_ms);
    connection->last_seen_ms = loop->now_ms;
    connection_list_add(&loop->half_closed, connection);
    return true;
}

static void half_closed_read(struct event_loop *loop, struct connection *connection)
{
    connection->last_seen_ms = loop->now_ms;
    if (!discard_input(connection->fd))
        half_closed_end(loop, connection);
}

static void half_closed_check(struct event_loop *loop)
{
    for (struct connection *c = loop->half_closed.oldest, *next = NULL; c != NULL; c = next) {
        next = c->next;
        if (loop->now_ms - c->last_seen_ms > HALF_CLOSED_QUIET_MS ||
            loop->now_ms - c->since_ms > loop->settings->config.request_timeout_ms)
            half_closed_end(loop, c);
    }
}

/*
 * The limit on connections. It does not count unauthenticated ones, so they cannot keep a client
 * out. A few more sockets may be open, for them and to tell others why they are refused.
 * Half-closed connections count towards this allowance.
 */

static bool has_place(const struct connection *connection)
{
    return connection->place.amount > 0;
}

/* With `counts_refusal`, a failure is added to the token's refused requests. */
static bool take_place(struct event_loop *loop, struct connection *connection, const char *token,
                       bool counts_refusal)
{
    struct quota_waiter unused;
    return quota_take(&loop->service->quotas, RESOURCE_CONNECTIONS, token, &connection->place, 1,
                      counts_refusal ? NULL : &unused);
}

static void leave_place(struct event_loop *loop, struct connection *connection)
{
    quota_reduce(&loop->service->quotas, RESOURCE_CONNECTIONS, &connection->place, 0);
}

/* Shuts the oldest connection that is unauthenticated, or is over the limit and sends nothing.
 * Returns false if there is none. */
static bool shut_oldest_unserved(struct event_loop *loop)
{
    for (struct connection *c = loop->connections.oldest; c != NULL; c = c->next) {
        if (!has_place(c) && !c->shut &&
            (c->is_unauthenticated || connection_is_quiet(c, UINT64_MAX))) {
            connection_shut(c);
            return true;
        }
    }
    return false;
}

bool event_loop_add(struct event_loop *loop, struct connection *connection, int fd,
                    const struct sockaddr *address)
{
    struct service *service = loop->service;
    const size_t others = atomic_fetch_add_explicit(&service->connections, 1, memory_order_relaxed);
    const size_t limit = loop->settings->config.max_connections;
    const size_t allowance = service->extra_connections;
    connection_set_socket(connection, fd);
    if (address->sa_family == AF_INET || address->sa_family == AF_INET6)
        memcpy(&connection->address, address,
               address->sa_family == AF_INET ? sizeof connection->address.v4
                                             : sizeof connection->address.v6);
    connection_enter(connection, CONNECTION_NEW, loop->now_ms);
    event_loop_forget_token(loop, connection, loop->settings->config.header_timeout_ms);

    /* Beyond the limit, `allowance` more sockets may be open. When those are taken, make room by
     * closing a connection that is not being served. Unauthenticated ones get only half of the
     * allowance, because a loop can close only its own, and other loops need room too. */
    if (others >= limit + (connection->is_unauthenticated ? allowance / 2 : allowance)) {
        const bool has_made_room = half_closed_end_oldest(loop) || shut_oldest_unserved(loop);
        if (!has_made_room && others >= limit + allowance)
            connection_shut(connection);
    }

    connection_list_add(&loop->connections, connection);
    if (loop->shares_listener)
        atomic_fetch_add_explicit(&service->shared_connections, 1, memory_order_relaxed);

    /* An unauthenticated connection counts towards the limit only once it has shown a token. */
    bool is_admitted = !connection->shut;
    if (is_admitted && !connection->is_unauthenticated)
        is_admitted = take_place(loop, connection, "", /* counts_refusal */ true);
    meter_add(is_admitted ? &loop->meter.connections_accepted : &loop->meter.connections_refused,
              1);
    return is_admitted;
}

void event_loop_remove(struct event_loop *loop, struct connection *connection, bool may_send)
{
    connection_list_remove(&loop->connections, connection);
    if (loop->shares_listener)
        atomic_fetch_sub_explicit(&loop->service->shared_connections, 1, memory_order_relaxed);
    event_loop_unwatch(loop, connection);
    leave_place(loop, connection);

    /* A half-closed connection stays counted until it ends. */
    const bool stays_open =
        !connection->shut && may_send && half_closed_begin(loop, connection->fd);
    if (!stays_open)
        uncount_connection(loop);
}

/*
 * Alarms. They ring at multiples of ALARM_STEP_MS, so however many there are, the loop looks
 * through its connections at most that often, and keeps no order among them.
 */

void event_loop_set_alarm(struct event_loop *loop, struct connection *connection, uint64_t at_ms)
{
    assert(loop->protocol->on_alarm != NULL);
    connection->alarm_ms = at_ms;
    loop->alarm_ms =
        min_u64(loop->alarm_ms, (at_ms + ALARM_STEP_MS - 1) / ALARM_STEP_MS * ALARM_STEP_MS);
}

static void ring_alarms(struct event_loop *loop)
{
    loop->alarm_ms = UINT64_MAX;
    for (struct connection *c = loop->connections.oldest; c != NULL; c = c->next) {
        if (c->alarm_ms > loop->now_ms)
            event_loop_set_alarm(loop, c, c->alarm_ms);
        else if (c->alarm_ms != 0)
            loop->protocol->on_alarm(c);
    }
}

/* Tokens. */

/* Makes sure that the loop looks at its connections again when this token expires. */
static void note_expiry(struct event_loop *loop, const struct token *token)
{
    if (token->expires_at_ms == 0)
        return;
    if (loop->next_token_expiry_ms == 0 || token->expires_at_ms < loop->next_token_expiry_ms)
        loop->next_token_expiry_ms = token->expires_at_ms;
}

bool event_loop_identify(struct event_loop *loop, struct connection *connection,
                         const struct token *token, bool is_exempt)
{
    /* A proxy sends the requests of many tokens over one connection. */
    const char *name = token != NULL ? token->name : "";
    if (has_place(connection) && strcmp(connection->token.name, name) != 0)
        leave_place(loop, connection);

    /* Without a token, event_loop_add has counted the refusal already. */
    const bool counts_refusal = token != NULL && !is_exempt;
    if (!take_place(loop, connection, name, counts_refusal) && !is_exempt) {
        if (counts_refusal)
            meter_add(&loop->meter.connections_refused, 1);
        if (!connection->is_unauthenticated)
            event_loop_forget_token(loop, connection, loop->settings->config.header_timeout_ms);
        return false;
    }

    /* A valid token resets the count of failed tries. The anonymous one does not, since anybody can
     * use it. */
    if (connection->is_unauthenticated && (token == NULL || !token->is_anonymous))
        connection->tries = 0;
    connection->is_unauthenticated = false;
    if (token != NULL)
        connection->token = *token;
    note_expiry(loop, &connection->token);
    return true;
}

void event_loop_forget_token(struct event_loop *loop, struct connection *connection,
                             uint64_t timeout_ms)
{
    if (loop->settings->tokens == NULL)
        return;
    if (!connection->is_unauthenticated)
        connection->unauthenticated_ms = loop->now_ms;

    /* Restart the count of bytes that it may send without a token. */
    if (connection->phase != CONNECTION_NEW)
        connection->read_before = connection_bytes_read(connection);
    leave_place(loop, connection);
    connection->is_unauthenticated = true;
    connection->token_due_ms = loop->now_ms + timeout_ms;
    connection->token = (struct token){0};
}

/* Makes each connection unauthenticated whose token has expired, or is missing or changed in the
 * settings, and cancels its work. A request in progress gets a short time to respond. */
static void revoke_tokens(struct event_loop *loop)
{
    const struct token_list *tokens = loop->settings->tokens;
    loop->next_token_expiry_ms = 0;
    for (struct connection *c = loop->connections.oldest; c != NULL; c = c->next) {
        if (tokens == NULL || c->is_unauthenticated)
            continue;
        if (token_list_has(tokens, &c->token) && !token_expiry_has_passed(c->token.expires_at_ms)) {
            note_expiry(loop, &c->token);
            continue;
        }

        if (c->cancel != NULL)
            cancel_set(c->cancel, CANCEL_REVOKED);
        if (c->alarm_ms != 0) /* wake a sleeping request, so that it can respond */
            event_loop_set_alarm(loop, c, loop->now_ms);
        if (loop->protocol->on_revoked != NULL)
            loop->protocol->on_revoked(c);
        event_loop_forget_token(
            loop, c,
            c->phase >= CONNECTION_BODY ? REVOKED_MS : loop->settings->config.header_timeout_ms);
    }
}

void event_loop_follow_settings(struct event_loop *loop)
{
    const struct settings *before = loop->settings;
    service_follow_settings(loop->service, &loop->settings);
    if (loop->settings != before || token_expiry_has_passed(loop->next_token_expiry_ms))
        revoke_tokens(loop);
}

/* The log of requests. */

void event_loop_log_request(struct event_loop *loop, const union connection_address *address,
                            bool is_write, struct logger_request line)
{
    const struct service_config *config = &loop->settings->config;
    const enum config_request_log choice = config_request_log(config);
    const bool is_selected =
        choice == REQUEST_LOG_ALL || (choice == REQUEST_LOG_WRITES && is_write);

    /* Any other request is logged only if it is slow. When the disk hangs, all requests are, so the
     * rate of those lines is limited. */
    if (!is_selected && (choice == REQUEST_LOG_NONE || !line.is_slow))
        return;
    if (!is_selected && !log_limit_passes(&loop->slow_requests, loop->now_ms))
        return;

    char peer[CONNECTION_ADDRESS_BYTES], text[LOGGER_HIDDEN_KEY_BYTES];
    struct varve_slice hidden;
    if (!config_logs_keys(config) && line.keys.count > 0) {
        hidden = logger_hide_key(*line.keys.first, text);
        line.keys = (struct logger_keys){&hidden, 1};
    }
    connection_describe(address, peer);
    line.access.peer = peer;
    logger_request(loop->service->logger, &line);
}

/* Accepting. */

static void watch_listener(struct event_loop *loop, bool is_accepting)
{
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = &loop->listen_fd};
    if (loop->listen_fd >= 0 && is_accepting != loop->is_accepting &&
        epoll_ctl(loop->epoll_fd, is_accepting ? EPOLL_CTL_ADD : EPOLL_CTL_DEL, loop->listen_fd,
                  &event) == 0)
        loop->is_accepting = is_accepting;
}

/* Makes the loop ignore its listener for a while after accept has failed with `error`. The listener
 * stays readable, so the loop would otherwise spin. */
static void pause_accepting(struct event_loop *loop, int error)
{
    loop->accept_at_ms = loop->now_ms + CONNECTION_CHECK_MS;
    if (log_limit_passes(&loop->accept_warnings, loop->now_ms))
        logger_print(loop->service->logger, VARVE_LOG_WARNING,
                     "cannot accept a connection: %s; trying again", strerror(error));
}

/* Returns whether this loop should leave new connections to the others, because they share a
 * listener and it has more than the average. The kernel spreads connections only over separate
 * listeners; at a shared one, the loop that is awake would take them all. At least one loop is not
 * above the average, and takes them soon. */
static bool is_above_average(const struct event_loop *loop)
{
    const struct service *service = loop->service;
    const size_t all = atomic_load_explicit(&service->shared_connections, memory_order_relaxed);
    return loop->shares_listener && atomic_load(&loop->drain_until_ms) == 0 &&
           loop->connections.count > all / service->loop_count + 1;
}

/* Accepts up to ACCEPTS_MAX connections, and gives them to the protocol. Returns true if more may
 * be waiting. */
static bool accept_some(struct event_loop *loop)
{
    for (unsigned i = 0; i < ACCEPTS_MAX; i++) {
        if (is_above_average(loop)) { /* leave the shared listener to the others for a moment */
            loop->accept_at_ms = loop->now_ms + YIELD_MS;
            return false;
        }

        struct sockaddr_storage storage;
        struct sockaddr *address = (struct sockaddr *)&storage;
        socklen_t size = sizeof storage;
        const int fd = accept4(loop->listen_fd, address, &size, SOCK_NONBLOCK | SOCK_CLOEXEC);
        const int error = errno;
        if (fd >= 0) {
            loop->protocol->on_accept(loop, fd, address, size);
        } else if (error != ECONNABORTED && error != EINTR) {
            /* None is waiting, or there are no descriptors or no memory for one. */
            if (error == EMFILE || error == ENFILE || error == ENOBUFS || error == ENOMEM)
                pause_accepting(loop, error);
            return false;
        }
    }
    return true;
}

/* Closes the listener. First accepts and serves the connections in its backlog, which closing would
 * reset. */
static void close_listener(struct event_loop *loop)
{
    bool has_more = true;
    for (unsigned i = 0; has_more && i < LISTENER_BACKLOG / ACCEPTS_MAX; i++) {
        has_more = accept_some(loop);
        (void)loop->protocol->serve(loop);
    }
    watch_listener(loop, /* is_accepting */ false);
    listener_close(loop->listen_fd);
    loop->listen_fd = -1;
}

/* Waiting. */

/* Waits up to `timeout_ms` for any of the loop's descriptors. Stores the events of its own epoll
 * set in `ret_events`, and returns their number like epoll_wait. */
static int wait_for_events(struct event_loop *loop, int timeout_ms, struct epoll_event *ret_events)
{
    /* The protocol can do nothing with new input before a commit ends, so sleep on the mailbox
     * alone. */
    if (loop->awaits_delivery && timeout_ms > 0) {
        struct pollfd mailbox = {.fd = loop->mailbox.wake_fd, .events = POLLIN};
        if (mailbox_clear_signal(&loop->mailbox))
            (void)poll(&mailbox, 1, DELIVERY_SLEEP_MS);
        timeout_ms = 0;
    }
    if (loop->library_fd < 0)
        return epoll_wait(loop->epoll_fd, ret_events, EVENTS_MAX, timeout_ms);

    /* While the library has work, save system calls: if the loop's own set had no event, do not
     * look at it again in the same millisecond. */
    if (timeout_ms == 0 && loop->quiet_ms == loop->now_ms)
        return 0;

    /* The libraries' epoll sets are polled beside the loop's own, not added to it. With nested
     * sets, the kernel takes a global lock whenever a library adds a socket. */
    struct pollfd polled[] = {{.fd = loop->epoll_fd, .events = POLLIN},
                              {.fd = loop->library_fd, .events = POLLIN},
                              {.fd = loop->peer_fd, .events = POLLIN}};
    const bool has_events =
        poll(polled, ARRAY_COUNT(polled), timeout_ms) > 0 && polled[0].revents != 0;
    loop->quiet_ms = has_events ? 0 : loop->now_ms;
    if (!has_events)
        return 0;
    return epoll_wait(loop->epoll_fd, ret_events, EVENTS_MAX, 0);
}

/* Updates the time, the heartbeat and the settings. */
static void begin_iteration(struct event_loop *loop)
{
    loop->now_us = monotonic_us();
    loop->now_ms = loop->now_us / 1000;
    atomic_store_explicit(&loop->heartbeat_ms, loop->now_ms, memory_order_relaxed);
    event_loop_follow_settings(loop);
}

/* Waits up to `timeout_ms` for events, passes those of connections to the protocol, and accepts new
 * clients. */
static void handle_events(struct event_loop *loop, int timeout_ms)
{
    struct epoll_event events[EVENTS_MAX];
    const int count = wait_for_events(loop, timeout_ms, events);
    bool has_clients = false;
    begin_iteration(loop);
    for (int i = 0; i < count; i++) {
        void *source = events[i].data.ptr;
        has_clients |= source == &loop->listen_fd;
        if (source == &loop->listen_fd || source == &loop->mailbox)
            continue; /* the mailbox is emptied in every iteration anyway */
        struct connection *connection = source;
        if (connection->phase == CONNECTION_HALF_CLOSED)
            half_closed_read(loop, connection);
        else
            loop->protocol->on_event(loop, connection, events[i].events);
    }

    /* Accept last, because that may free a half-closed connection which `events` still names. */
    if (has_clients)
        (void)accept_some(loop);
}

static void on_delivered(void *context, struct varve_write_request *request)
{
    struct event_loop *loop = context;
    loop->protocol->on_delivered(loop, request);
}

/* Deadlines. */

static bool is_awaited(struct event_loop *loop, const struct connection *connection,
                       enum resource resource)
{
    return connection->held != NULL &&
           quota_is_awaited(&loop->service->quotas, resource, &connection->held[resource]);
}

/* Shuts an idle connection if its token has more than its share of connections. That happens when a
 * token has connected while many were free, and other tokens come later. Its place is freed at
 * once, so that no more are closed than needed. */
static void close_if_above_share(struct event_loop *loop, struct connection *connection)
{
    if (connection->phase != CONNECTION_IDLE || connection->shut ||
        !quota_is_above_share(&loop->service->quotas, RESOURCE_CONNECTIONS, &connection->place) ||
        !connection_is_quiet(connection, loop->now_ms))
        return;
    connection_shut(connection);
    leave_place(loop, connection);
}

/* Enforces a connection's time limits: cancels its work, or shuts it. The limits are stricter while
 * it holds a resource that other requests wait for. `*may_cancel_stream` is shared by all
 * connections in one round of checks. */
static void check_connection(struct event_loop *loop, struct connection *connection,
                             bool *may_cancel_stream)
{
    const struct service_config *config = &loop->settings->config;

    /* The memory of a forwarded request holds both its body and its response. */
    const bool lacks_forwarded = is_awaited(loop, connection, RESOURCE_FORWARDED);
    const struct shortage shortage = {
        .of_connections = connection_count(loop) >= config->max_connections,
        .of_bodies = lacks_forwarded || is_awaited(loop, connection, RESOURCE_BODIES) ||
                     is_awaited(loop, connection, RESOURCE_SMALL_BODIES),
        .of_responses = lacks_forwarded ||
                        (connection->held != NULL &&
                         quota_response_is_awaited(&loop->service->quotas, connection->held)),
        .of_streams = *may_cancel_stream && is_awaited(loop, connection, RESOURCE_STREAMS),
        .of_feed = is_awaited(loop, connection, RESOURCE_FEED),
        .of_tombstones = quota_has_waiters(&loop->service->quotas, RESOURCE_RANGE_TOMBSTONES),
        .of_space_ms = service_out_of_space_ms(loop->service),
    };

    const enum cancel_reason reason =
        connection_check_work(connection, config, loop->now_ms, &shortage);
    if (reason != CANCEL_NONE) {
        cancel_set(connection->cancel, reason);
        *may_cancel_stream = false; /* one freed permit may be enough for those who wait */

        /* The response has begun, so only closing the connection can tell the client. */
        if (connection->phase == CONNECTION_STREAM || connection->phase == CONNECTION_FOLLOW)
            connection_shut(connection);
    }

    if (connection->is_unauthenticated && connection->cancel == NULL)
        connection_limit_input(connection);
    if (connection->shut)
        return;
    const enum connection_action action =
        connection_check(connection, config, loop->now_ms, &shortage);
    if (action != CONNECTION_STAYS)
        connection_shut(connection);
    if (action == CONNECTION_OVERDUE)
        meter_add(&loop->meter.connections_timed_out, 1);
}

/* Logs the number of suppressed lines for each rate limit window that has ended. */
static void report_suppressed_lines(struct event_loop *loop, uint64_t now_ms)
{
    char text[128];
    const uint64_t slow = log_limit_take_left_out(&loop->slow_requests, now_ms);
    if (slow > 0) {
        snprintf(text, sizeof text, "%" PRIu64 " more slow requests were not logged", slow);
        logger_write(loop->service->logger, VARVE_LOG_INFO, text);
    }
    audit_log_report_suppressed(&loop->audit, now_ms);
}

/* Does the loop's periodic work, twice a second: checks all time limits, and reports suppressed log
 * lines. */
static void tick(struct event_loop *loop)
{
    bool may_cancel_stream = true;
    connection_list_skip_pause(&loop->connections, loop->ticked_ms, loop->now_ms);
    loop->ticked_ms = loop->now_ms;
    for (struct connection *c = loop->connections.oldest; c != NULL; c = c->next) {
        check_connection(loop, c, &may_cancel_stream);
        close_if_above_share(loop, c);
        if (loop->protocol->on_tick != NULL)
            loop->protocol->on_tick(loop, c);
    }
    service_tick(loop->service, loop->now_ms);
    half_closed_check(loop);
    report_suppressed_lines(loop, loop->now_ms);
}

/* The thread. */

/* Does one step of the graceful shutdown: closes the listener and the idle connections, and from
 * `until_ms` on all connections. Returns true when there is nothing left to wait for. */
static bool drain(struct event_loop *loop, uint64_t until_ms)
{
    struct varve_db *db = service_db(loop->service);
    const bool is_past_deadline = loop->now_ms >= until_ms;
    if (loop->listen_fd >= 0)
        close_listener(loop);
    if (db != NULL &&
        loop->now_ms >= atomic_load_explicit(&loop->interrupt_at_ms, memory_order_relaxed)) {
        /* Interrupt long waits in the store, so that their requests can still respond. Stop the
         * cluster first, or it would take that for a fault. */
        service_stop_node(loop->service);
        varve_interrupt(db);
    }
    for (struct connection *c = loop->connections.oldest; c != NULL; c = c->next) {
        if (is_past_deadline && c->cancel != NULL)
            cancel_set(c->cancel, CANCEL_DRAINED);
        if (!c->shut && (is_past_deadline || connection_is_quiet(c, loop->now_ms)))
            connection_shut(c);
    }
    while (is_past_deadline && half_closed_end_oldest(loop)) {
    }
    return loop->connections.count + loop->half_closed.count + loop->offloaded == 0;
}

/* The loop's thread. Serves connections, one iteration after the other, until a shutdown has
 * drained them all. */
static void *run_loop(void *context)
{
    struct event_loop *loop = context;
    for (int timeout_ms = 0;;) {
        handle_events(loop, timeout_ms);
        mailbox_take(&loop->mailbox, on_delivered, loop);
        const bool has_more = loop->protocol->serve(loop);

        if (loop->now_ms >= loop->alarm_ms)
            ring_alarms(loop);
        const uint64_t timer_ms = mailbox_run_timers(&loop->mailbox, loop->now_ms);
        if (loop->now_ms - loop->ticked_ms >= CONNECTION_CHECK_MS)
            tick(loop);
        const uint64_t until_ms = atomic_load_explicit(&loop->drain_until_ms, memory_order_acquire);
        if (until_ms != 0 && drain(loop, until_ms))
            break;

        /* Choose how long the next iteration may sleep: at most until the next alarm or timer. */
        const int sleep_ms = until_ms != 0 ? DRAIN_SLEEP_MS : SLEEP_MS;
        timeout_ms = loop->sleeps_briefly ? BRIEF_SLEEP_MS : sleep_ms;
        if (has_more)
            timeout_ms = 0;
        const uint64_t due_ms = min_u64(loop->alarm_ms, timer_ms);
        timeout_ms = (int)min_u64((uint64_t)timeout_ms, left_of(due_ms, loop->now_ms));

        /* While accepting is paused, ignore the listener, and wake up when the pause ends. */
        const uint64_t pause_ms = left_of(loop->accept_at_ms, loop->now_ms);
        watch_listener(loop, /* is_accepting */ pause_ms == 0);
        if (pause_ms > 0)
            timeout_ms = (int)min_u64((uint64_t)timeout_ms, pause_ms);
    }
    report_suppressed_lines(loop, UINT64_MAX); /* also for windows that have not ended */
    return NULL;
}

/* For epoll, ENOSPC is the limit on watched descriptors, not a full disk. */
static enum varve_status status_of_epoll(int error)
{
    return error == ENOSPC ? status_raise_errno(VARVE_NO_FILES, error) : status_of_errno(error);
}

/* Creates the mailbox and the epoll set, and watches the mailbox and the listener. The mailbox is
 * watched edge-triggered, so that its eventfd need not be read. */
static enum varve_status open_epoll(struct event_loop *loop)
{
    struct epoll_event event = {.events = EPOLLIN | EPOLLET, .data.ptr = &loop->mailbox};
    RETURN_UNLESS_OK(mailbox_init(&loop->mailbox));
    loop->epoll_fd = epoll_create1(EPOLL_CLOEXEC);
    if (loop->epoll_fd < 0 ||
        epoll_ctl(loop->epoll_fd, EPOLL_CTL_ADD, loop->mailbox.wake_fd, &event) != 0)
        return status_of_epoll(errno);
    watch_listener(loop, /* is_accepting */ true);
    if (!loop->is_accepting)
        return status_of_epoll(errno);
    return VARVE_OK;
}

enum varve_status event_loop_new(const struct protocol *protocol, struct service *service,
                                 unsigned index, int listen_fd, struct event_loop **ret_loop)
{
    assert(protocol->loop_bytes >= sizeof(struct event_loop)); /* its struct begins with one */
    struct event_loop *loop = calloc(1, protocol->loop_bytes);
    if (loop == NULL) {
        listener_close(listen_fd);
        return status_raise(VARVE_NO_MEMORY);
    }
    loop->protocol = protocol;
    loop->service = service;
    loop->index = index;
    loop->audit = (struct audit_log){.logger = service->logger, .meter = &loop->meter};
    loop->listen_fd = listen_fd;
    loop->shares_listener = listener_is_inherited(listen_fd);
    loop->library_fd = loop->peer_fd = loop->epoll_fd = loop->mailbox.wake_fd = -1;
    begin_iteration(loop);
    loop->ticked_ms = loop->now_ms;
    enum varve_status status = protocol->init(loop);
    if (status == VARVE_OK)
        status = open_epoll(loop);
    if (status != VARVE_OK) {
        event_loop_free(loop);
        return status;
    }
    *ret_loop = loop;
    return VARVE_OK;
}

void event_loop_free(struct event_loop *loop)
{
    if (loop == NULL)
        return;
    loop->protocol->deinit(loop);
    if (loop->listen_fd >= 0)
        listener_close(loop->listen_fd);
    if (loop->epoll_fd >= 0)
        close(loop->epoll_fd);
    mailbox_deinit(&loop->mailbox);
    settings_unref(loop->settings);
    free(loop);
}

enum varve_status event_loop_start(struct event_loop *loop)
{
    RETURN_UNLESS_OK(thread_start(&loop->thread, run_loop, loop));
    loop->has_thread = true;
    char name[16];
    snprintf(name, sizeof name, "%s-%u", loop->protocol->name, loop->index);
    pthread_setname_np(loop->thread, name);
    return VARVE_OK;
}

void event_loop_drain(struct event_loop *loop, uint64_t interrupt_at_ms, uint64_t until_ms)
{
    atomic_store_explicit(&loop->interrupt_at_ms, interrupt_at_ms, memory_order_relaxed);
    atomic_store_explicit(&loop->drain_until_ms, until_ms, memory_order_release);
    mailbox_signal(&loop->mailbox);
}

void event_loop_join(struct event_loop *loop)
{
    if (loop->has_thread)
        pthread_join(loop->thread, NULL);
    loop->has_thread = false;
}
