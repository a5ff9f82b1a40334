/*
 * libmicrohttpd's instance has no thread and no listener, and the event loop keeps the time limits.
 * It runs in external epoll mode, because libmicrohttpd's own epoll threads block forever when
 * epoll_wait returns exactly as many events as their array holds.
 *
 * Lingering: suspending and resuming a connection costs three system calls, but a request and its
 * response need only two. To resume one, libmicrohttpd also walks all that are suspended. Most
 * waits end soon, so their connections are not suspended at first. libmicrohttpd then calls the
 * handler of such a lingering connection again in every iteration, and reports a timeout of 0. The
 * loop sleeps nevertheless once a run of libmicrohttpd has called only handlers of lingering
 * connections. But libmicrohttpd may have work that calls no handler, such as sending a large
 * response. So the loop sleeps only briefly, and not at all while a request is received or sent.
 * If a wait lasts, its connection is suspended after all, so that many long waits do not make every
 * iteration expensive. libmicrohttpd may close a lingering connection; its request then exists
 * without one until it is delivered.
 */
#include "service/http/mhd.h"

#include <assert.h>
#include <errno.h>
#include <gnutls/gnutls.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>

#include "service/config/limits.h"
#include "service/http/smuggling_check.h"

/* libmicrohttpd's buffer for each connection. It holds the request line, the header fields, their
 * parsed form and the response's header. It is cleared for every request, so it is kept small. It
 * fits LIMIT_HEAD_BYTES (19 KiB, of which the API promises 18). The rest is for the response's
 * header and the Cookie field that http.c inserts. */
#define CONNECTION_MEMORY_BYTES ((20u << 10) + 256)
/* What libmicrohttpd needs to parse cookies: a copy of their text, and 64 bytes for each. */
#define COOKIES_MAX 1400u
#define COOKIE_MEMORY_BYTES (LIMIT_HEADER_BYTES + COOKIES_MAX * 64)
#define LINGER_ITERATIONS 32u
/* Walking past this many suspended connections costs as much as one iteration of the loop. */
#define CONNECTIONS_WALKED_PER_ITERATION 32u
/* A body that makes no progress is suspended after the first number of runs if it waits for its
 * socket, and refused after the second if it never did. libmicrohttpd reads at least 128 bytes in
 * a run, so the runs in between are enough for 6 KiB of chunk extensions or trailers. */
#define STALLED_RUNS_TO_SUSPEND 16u
#define STALLED_RUNS_TO_REFUSE 64u
/* libmicrohttpd takes a timeout in seconds. In one second a client could fill all connections with
 * stuck ones. But the versions that get stuck, 0.9.75 to 0.9.77, convert it to milliseconds in 32
 * bits, where this number wraps to 8. If a build does not, mhd_time_out_if_shut corrects it. */
#define TIMEOUT_OF_8_MS 115964117u

/* Up to version 1.0.1, skip_cookies in http.c keeps libmicrohttpd from parsing cookies. Later
 * versions may parse every Cookie field, as 1.0.10 does, and have no option against that. */
static intptr_t connection_memory_bytes(void)
{
    const bool parses_cookies = strverscmp(MHD_get_version(), "1.0.1") > 0;
    return CONNECTION_MEMORY_BYTES + (parses_cookies ? COOKIE_MEMORY_BYTES : 0);
}

/* Requests that wait. */

void request_wait_offload(struct event_loop *loop, struct request_wait *wait)
{
    lifecycle_offload(&wait->life);
    loop->offloaded++;
}

void request_wait_suspend(struct request_wait *wait)
{
    lifecycle_suspend(&wait->life);
    MHD_suspend_connection(wait->connection);
}

void request_wait_linger(struct event_loop *loop, struct request_wait *wait)
{
    lifecycle_linger(&wait->life);
    wait->iterations = 0;
    http_loop_of(loop)->lingering++;
}

void request_wait_keep_lingering(struct event_loop *loop, struct request_wait *wait)
{
    struct http_loop *http = http_loop_of(loop);
    assert(wait->life.peer == LIFECYCLE_LINGERS && http->lingering > 0);

    /* To resume a connection, libmicrohttpd walks all that are suspended. So beside many
     * connections, linger until that has cost about as much as this request's part of the walk. */
    const size_t extra =
        loop->connections.count / CONNECTIONS_WALKED_PER_ITERATION / http->lingering;
    wait->iterations++;
    if (wait->iterations < LINGER_ITERATIONS + extra)
        return;
    http->lingering--;
    request_wait_suspend(wait);
}

enum lifecycle_action request_wait_deliver(struct event_loop *loop, struct request_wait *wait,
                                           bool has_iterator)
{
    const enum lifecycle_action action = lifecycle_deliver(&wait->life, has_iterator);
    loop->offloaded--;
    if (action == LIFECYCLE_ASK)
        http_loop_of(loop)->lingering--;
    if (action == LIFECYCLE_RESUME)
        MHD_resume_connection(wait->connection);
    return action;
}

enum lifecycle_action request_wait_close(struct event_loop *loop, struct request_wait *wait,
                                         bool has_iterator)
{
    if (wait->life.peer == LIFECYCLE_LINGERS)
        http_loop_of(loop)->lingering--;
    wait->connection = NULL;
    return lifecycle_close(&wait->life, has_iterator);
}

/*
 * Connections on which libmicrohttpd may spin: it asks to be run again at once, although it cannot
 * make progress. They are checked after each run. One that waits for its client is suspended, and
 * the event loop watches its socket, level-triggered. There are two kinds:
 *
 * - A TLS handshake. In epoll mode the library treats the socket as ready until that is complete.
 * - A body, before version 1.0. If the header, a chunk's size line or the trailers fill the
 *   connection's memory, the library neither reads nor refuses the rest, and tries again in every
 *   run. It does not report this, so such a body looks like one that pauses, until more input waits
 *   in vain.
 *
 * libmicrohttpd documents suspending a connection only from a request handler, but it calls no
 * handler in either case. Suspending between two runs is also safe: the library has no thread of
 * its own, and has reported every connection that it released.
 */

static void spin_checks_add(struct http_loop *http, struct http_connection *connection)
{
    connection->stalled_runs = 0;
    if (connection->has_spin_check)
        return;
    connection->has_spin_check = true;
    connection->next_spin_check = http->spin_checks;
    http->spin_checks = connection;
}

static void spin_checks_remove(struct http_loop *http, const struct http_connection *connection)
{
    if (!connection->has_spin_check)
        return;
    struct http_connection **link = &http->spin_checks;
    while (*link != connection)
        link = &(*link)->next_spin_check;
    *link = connection->next_spin_check;
}

/* Returns the connection's TLS session, or NULL if it has none. */
static gnutls_session_t tls_session_of(const struct http_connection *connection)
{
    const union MHD_ConnectionInfo *info =
        MHD_get_connection_info(connection->handle, MHD_CONNECTION_INFO_GNUTLS_SESSION);
    return info != NULL ? info->tls_session : NULL;
}

/* Suspends the connection until its socket has one of `events`. Returns false if the socket cannot
 * be watched; the library then keeps the connection. */
static bool suspend_until(struct event_loop *loop, struct http_connection *connection,
                          uint32_t events)
{
    if (!event_loop_watch(loop, &connection->peer, events))
        return false;
    MHD_suspend_connection(connection->handle);
    return true;
}

/* Returns whether the TLS handshake is complete; only then does GnuTLS describe the session. If
 * allocating the description fails, the handshake counts as complete, because a connection that has
 * a request must not be suspended here. */
static bool handshake_is_complete(gnutls_session_t session)
{
    errno = 0;
    char *description = gnutls_session_get_desc(session);
    const bool exists = description != NULL || errno == ENOMEM;
    gnutls_free(description);
    return exists;
}

/* Suspends a connection whose TLS handshake waits for the socket. */
static void check_handshake(struct event_loop *loop, struct http_connection *connection)
{
    gnutls_session_t session = tls_session_of(connection);
    if (handshake_is_complete(session))
        return;
    connection_limit_input(&connection->peer);
    if (connection->peer.shut)
        return;
    const bool wants_to_read = gnutls_record_get_direction(session) == 0;
    (void)suspend_until(loop, connection, wants_to_read ? EPOLLIN : EPOLLOUT);
}

/* Returns the epoll events that the library may be waiting for: input, or room for a 100 Continue.
 * Returns 0 if the socket has both, or is broken. */
static uint32_t missing_events(const struct http_connection *connection)
{
    struct pollfd polled = {.fd = connection->peer.fd, .events = POLLIN | POLLOUT};
    (void)poll(&polled, 1, 0); /* after a failure both are missing, which is safe */
    if ((polled.revents & (POLLHUP | POLLERR)) != 0)
        return 0;

    gnutls_session_t session = tls_session_of(connection);
    const bool has_input = (polled.revents & POLLIN) != 0 ||
                           (session != NULL && gnutls_record_check_pending(session) > 0);
    const bool has_room = (polled.revents & POLLOUT) != 0;
    return (has_input ? 0 : EPOLLIN) | (has_room ? 0 : EPOLLOUT);
}

/* Makes libmicrohttpd close a connection that it no longer reads. A hang-up in its epoll set
 * usually does that. After a suspension the library returns a socket to the set only when a read
 * has emptied it, so this adds it, with the pointer that all versions before 1.0 use. The call
 * fails if the socket is in the set already. */
static void close_unread(struct event_loop *loop, struct http_connection *connection)
{
    struct epoll_event hang_up = {.events = EPOLLONESHOT, .data.ptr = connection->handle};
    connection_shut(&connection->peer);
    (void)epoll_ctl(loop->library_fd, EPOLL_CTL_ADD, connection->peer.fd, &hang_up);

    /* If trailers have filled the memory exactly, the library ignores even a hang-up. Only its own
     * timeout ends that, and it spins until then. */
    (void)MHD_set_connection_option(connection->handle, MHD_CONNECTION_OPTION_TIMEOUT,
                                    TIMEOUT_OF_8_MS);
}

void mhd_time_out_if_shut(struct connection *peer)
{
    if (peer->shut)
        (void)MHD_set_connection_option(http_connection_of(peer)->handle,
                                        MHD_CONNECTION_OPTION_TIMEOUT, /* seconds */ 1u);
}

/* Suspends or refuses a body that has made no progress for some runs. Returns whether it has to
 * be checked after the next run too. */
static bool check_body(struct http_loop *http, struct http_connection *connection)
{
    if (connection->peer.body_bytes >= connection->checked_body_bytes)
        return false;

    /* The library reads one TLS record in a run, however small, so that counts as progress too. */
    const uint64_t progress = connection->peer.body_bytes + connection->peer.tls_input.read_bytes;
    connection->stalled_runs = progress == connection->progress ? connection->stalled_runs + 1 : 0;
    connection->progress = progress;
    if (connection->stalled_runs < STALLED_RUNS_TO_SUSPEND)
        return true;

    const uint32_t events = missing_events(connection);
    if (events != 0)
        return !suspend_until(&http->loop, connection, events);
    if (connection->stalled_runs < STALLED_RUNS_TO_REFUSE)
        return true;

    http->calls->on_unreadable_body(connection->request);
    close_unread(&http->loop, connection);
    return false;
}

/* Checks the connections on which the library may spin, and keeps those that need another check. */
static void run_spin_checks(struct http_loop *http)
{
    for (struct http_connection **link = &http->spin_checks; *link != NULL;) {
        struct http_connection *connection = *link;
        const enum connection_phase phase = connection->peer.phase;
        if (phase == CONNECTION_NEW)
            check_handshake(&http->loop, connection);

        /* In any other phase only a request handler may suspend the connection. */
        connection->has_spin_check = phase == CONNECTION_BODY && check_body(http, connection);
        if (connection->has_spin_check)
            link = &connection->next_spin_check;
        else
            *link = connection->next_spin_check;
    }
}

void mhd_expect_body(struct event_loop *loop, struct connection *peer, bool is_chunked)
{
    /* From 1.0 on, the library itself refuses a request that has filled the memory. */
    if (smuggling_library_is_strict())
        return;

    /* Without chunks nothing stays in the memory, so the first byte shows that there is room. */
    struct http_connection *connection = http_connection_of(peer);
    connection->checked_body_bytes = is_chunked ? UINT64_MAX : 1;
    spin_checks_add(http_loop_of(loop), connection);
}

void mhd_resume_receiving(struct event_loop *loop, struct connection *peer)
{
    struct http_connection *connection = http_connection_of(peer);
    event_loop_unwatch(loop, peer);
    MHD_resume_connection(connection->handle);
    spin_checks_add(http_loop_of(loop), connection);
}

/* Connections. */

/* MHD_add_connection closes the socket if it fails. Otherwise on_connection is called, at once or
 * in the next run. */
void mhd_add(struct event_loop *loop, int fd, const struct sockaddr *address, socklen_t size)
{
    (void)MHD_add_connection(http_loop_of(loop)->daemon, fd, address, size);
}

/* Gives the connection the current certificate, which it keeps until it closes. */
static void begin_tls(struct http_loop *http, struct http_connection *connection)
{
    gnutls_session_t session = tls_session_of(connection);
    connection->settings = settings_ref(http->loop.settings);
    if (session != NULL &&
        tls_use(connection->settings->tls, session, &connection->peer.tls_input) == VARVE_OK)
        spin_checks_add(http, connection);
    else
        connection_shut(&connection->peer);
}

/* Creates the state of a connection that libmicrohttpd has taken, and adds it to the loop. Without
 * memory, shuts the socket down and returns NULL. */
static struct http_connection *begin_connection(struct http_loop *http,
                                                struct MHD_Connection *handle)
{
    const int fd = MHD_get_connection_info(handle, MHD_CONNECTION_INFO_CONNECTION_FD)->connect_fd;
    struct http_connection *connection = calloc(1, sizeof *connection);
    if (connection == NULL) {
        shutdown(fd, SHUT_RDWR);
        return NULL;
    }
    connection->handle = handle;

    /* A connection beyond the limit is refused later, with a response to its first request. */
    (void)event_loop_add(
        &http->loop, &connection->peer, fd,
        MHD_get_connection_info(handle, MHD_CONNECTION_INFO_CLIENT_ADDRESS)->client_addr);
    if (http->loop.settings->tls != NULL && !connection->peer.shut)
        begin_tls(http, connection);
    return connection;
}

/* Frees a connection's state, just before libmicrohttpd closes the socket. If the connection still
 * has a request, ends that first: libmicrohttpd 0.9.75 does not report the end of a request that it
 * refuses twice, which happens if the query parameters fill the connection's memory. */
static void end_connection(struct http_loop *http, struct http_connection *connection)
{
    if (connection->request != NULL)
        http->calls->on_completed(&http->loop, connection->handle, &connection->request,
                                  MHD_REQUEST_TERMINATED_WITH_ERROR);
    spin_checks_remove(http, connection);
    const bool may_send = !connection->request_read || connection_has_unread(&connection->peer);
    event_loop_remove(&http->loop, &connection->peer, may_send);
    settings_unref(connection->settings);
    hold_deinit(&connection->next_hold);
    free(connection);
}

static void on_connection(void *context, struct MHD_Connection *handle, void **socket_context,
                          enum MHD_ConnectionNotificationCode code)
{
    struct http_loop *http = context;
    http->has_progressed = true;
    if (code == MHD_CONNECTION_NOTIFY_STARTED)
        *socket_context = begin_connection(http, handle);
    else if (*socket_context != NULL)
        end_connection(http, *socket_context);
}

struct http_connection *mhd_connection_of(struct MHD_Connection *handle)
{
    return MHD_get_connection_info(handle, MHD_CONNECTION_INFO_SOCKET_CONTEXT)->socket_context;
}

/* With TLS, libmicrohttpd sets TCP_CORK once, and then sets TCP_NODELAY whenever data has to go
 * out. Linux's TCP then sends what is corked, and a header shares a packet with its body. Other
 * implementations, such as gVisor's, may hold the data forever. So only a socket that has Linux's
 * TCP counters keeps its cork. The call fails for a Unix socket, which has no cork. */
void mhd_flush(struct connection *peer)
{
    const int off = 0;
    if (!peer->has_tcp_counters && http_connection_of(peer)->settings != NULL) /* it uses TLS */
        (void)setsockopt(peer->fd, IPPROTO_TCP, TCP_CORK, &off, sizeof off);
}

/* libmicrohttpd's instance. */

bool mhd_run(struct event_loop *loop)
{
    struct http_loop *http = http_loop_of(loop);
    MHD_UNSIGNED_LONG_LONG timeout_ms = 0;
    const uint64_t serial = http->serial;
    http->has_progressed = http->spin_checks != NULL; /* their progress may call no handler */
    MHD_run(http->daemon);
    run_spin_checks(http);
    mailbox_submit(&loop->mailbox, loop->service);

    /* Beside a lingering request, the library may have other work that no event announces. */
    loop->sleeps_briefly = http->lingering > 0;

    /* This run has begun several requests. More have probably arrived, so a poll would be
     * wasted. */
    if (http->serial - serial > 1)
        return true;

    /* libmicrohttpd asks for another run with a timeout of 0. It always does while a request
     * lingers, so then believe it only if this run has done something, or a request is being
     * received or sent. */
    const bool has_transfers = http->exchanges > loop->offloaded;
    const bool heeds_timeout = http->lingering == 0 || http->has_progressed || has_transfers;
    return heeds_timeout && MHD_get_timeout(http->daemon, &timeout_ms) == MHD_YES &&
           timeout_ms == 0;
}

/* Keeps the path as it was sent: libmicrohttpd would decode it in place and truncate it at %00. */
static size_t leave_escaped(void *context, struct MHD_Connection *connection, char *text)
{
    return strlen(text);
}

/* Counts a request that libmicrohttpd refuses by itself. Only its log message has the HTTP status.
 * If the text changes, such requests are missing from the metrics; nothing else depends on it. */
static void count_refusal(struct event_loop *loop, const char *format, va_list args)
{
    static const char start[] = "Error processing request (HTTP response code is %u";
    if (strncmp(format, start, sizeof start - 1) != 0)
        return;
    va_list copy;
    va_copy(copy, args);
    const struct meter_event event = {
        .route = METER_OTHER, .method = METHOD_OTHER, .status = va_arg(copy, unsigned)};
    va_end(copy);
    meter_record(&loop->meter, &event);
}

static void on_log(void *context, const char *format, va_list args) PRINTF_LIKE(2, 0);
static void on_log(void *context, const char *format, va_list args)
{
    struct event_loop *loop = context;
    count_refusal(loop, format, args);
    if (!logger_wants(loop->service->logger, VARVE_LOG_DEBUG))
        return;
    char text[512];
    vsnprintf(text, sizeof text, format, args);
    text[strcspn(text, "\n")] = '\0';
    logger_print(loop->service->logger, VARVE_LOG_DEBUG, "http: %s", text);
}

enum varve_status mhd_start(struct event_loop *loop, const struct mhd_calls *calls)
{
    struct http_loop *http = http_loop_of(loop);

    /* Only a recent library is made strict. With an older one, service/http/smuggling_check.h
     * refuses the malformed requests that it accepts. */
    struct MHD_OptionItem options[] = {
        {MHD_OPTION_CONNECTION_LIMIT,
         CONFIG_CONNECTIONS_MAX + (intptr_t)loop->service->extra_connections, NULL},
        {MHD_OPTION_CONNECTION_MEMORY_LIMIT, connection_memory_bytes(), NULL},
        {MHD_OPTION_STRICT_FOR_CLIENT, smuggling_library_is_strict(), NULL},
        {MHD_OPTION_UNESCAPE_CALLBACK, (intptr_t)leave_escaped, NULL},
        {MHD_OPTION_URI_LOG_CALLBACK, (intptr_t)calls->on_target, loop},
        {MHD_OPTION_NOTIFY_COMPLETED, (intptr_t)calls->on_completed, loop},
        {MHD_OPTION_NOTIFY_CONNECTION, (intptr_t)on_connection, http},
        {MHD_OPTION_END, 0, NULL},
    };

    /* This certificate is only a fallback: each connection gets the current one in begin_tls. */
    const struct tls *tls = loop->settings->tls;
    struct MHD_OptionItem tls_options[] = {
        {MHD_OPTION_HTTPS_MEM_CERT, 0, tls ? (void *)(uintptr_t)tls_certificate_text(tls) : NULL},
        {MHD_OPTION_HTTPS_MEM_KEY, 0, tls ? (void *)(uintptr_t)tls_key_text(tls) : NULL},
        {MHD_OPTION_HTTPS_PRIORITIES, 0, (void *)(uintptr_t)TLS_PRIORITIES},
        {MHD_OPTION_END, 0, NULL},
    };
    struct MHD_OptionItem *no_options = &tls_options[ARRAY_COUNT(tls_options) - 1];
    unsigned flags = MHD_USE_EPOLL | MHD_USE_NO_LISTEN_SOCKET | MHD_ALLOW_SUSPEND_RESUME |
                     MHD_USE_ERROR_LOG | (tls != NULL ? MHD_USE_TLS : 0);
    errno = 0;
    http->calls = calls;
    http->daemon =
        MHD_start_daemon(flags, 0, NULL, NULL, calls->on_request, loop, MHD_OPTION_EXTERNAL_LOGGER,
                         on_log, loop, MHD_OPTION_ARRAY, options, MHD_OPTION_ARRAY,
                         tls != NULL ? tls_options : no_options, MHD_OPTION_END);
    if (http->daemon == NULL)
        return status_of_errno(errno);
    loop->library_fd = MHD_get_daemon_info(http->daemon, MHD_DAEMON_INFO_EPOLL_FD)->epoll_fd;
    return VARVE_OK;
}

void mhd_stop(struct event_loop *loop)
{
    struct http_loop *http = http_loop_of(loop);
    if (http->daemon != NULL)
        MHD_stop_daemon(http->daemon);
}
