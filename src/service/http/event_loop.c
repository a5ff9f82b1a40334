/*
 * "The daemon" in this file is the loop's libmicrohttpd instance (struct MHD_Daemon). It runs in
 * external epoll mode, because libmicrohttpd's own epoll threads block forever when epoll_wait
 * returns exactly as many events as their array holds. The loop polls its mailbox and the daemon's
 * epoll descriptor.
 *
 * Finished writes arrive through the mailbox. A resumed connection is in no epoll set, so the
 * daemon has to run at once to serve it.
 *
 * Lingering: suspending and resuming a connection costs three system calls, but a request and its
 * response need only two. Most commits finish soon, so the loop does not suspend their connections
 * at first. libmicrohttpd then calls the handler of such a lingering connection again in every
 * iteration, and reports a timeout of 0. The loop sleeps nevertheless once a run of the daemon has
 * called only handlers of lingering connections. If libmicrohttpd has other work left after such a
 * run, the next run does it, at the latest when the commit is delivered. After LINGER_TURNS
 * iterations the loop suspends the connection, so that many long waits do not make every iteration
 * expensive. libmicrohttpd may close a lingering connection; its request then exists without a
 * connection until the store has delivered the commit.
 *
 * Sleeping in the daemon: with a single client, a poll before the daemon's own epoll_wait adds a
 * fourth system call to each request. So a busy loop that expects nothing in its mailbox skips the
 * poll and sleeps in that epoll_wait. It does so only if there are too few connections to fill the
 * daemon's event array. After the sleep, the daemon's first callback updates the time and the
 * settings (event_loop_note_progress). A call of mailbox_signal does not end this sleep, so the
 * timeout is short.
 *
 * Failed accepts: without a free file descriptor, libmicrohttpd retries without a pause if it has
 * no connections. Otherwise it stops accepting until one of them closes, which may take hours. So
 * the loop adds the pause, and accepts connections itself twice a second until one has closed.
 *
 * An iteration of the loop: sleep unless there is work, empty the mailbox, run the daemon, submit
 * all writes of the iteration in one step, and call on_tick twice a second.
 */
#include "service/http/event_loop.h"

#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#include "service/config/settings.h"
#include "service/config/shares.h"
#include "service/http/wire.h"

/* libmicrohttpd's buffer for each connection. It holds the request line, the header fields, their
 * parsed form and the response's header. It is cleared for every request, so it is kept small. It
 * fits LIMIT_HEAD_BYTES (19 KiB, of which the API promises 18). The rest is for the response's
 * header and the Cookie field that http.c inserts. */
#define CONNECTION_MEMORY_BYTES ((20u << 10) + 256)
#define LISTEN_BACKLOG 1024u
#define SLEEP_MS 250
#define LINGER_TURNS 32u
#define DRAIN_SLEEP_MS 20
#define DAEMON_SLEEP_MS 20
#define ACCEPT_PAUSE_MS 20
#define DAEMON_SLEEP_CONNECTIONS_MAX 100u /* libmicrohttpd's array has 128 events */

/* Updates the loop's time, heartbeat and settings after a sleep. */
static void refresh(struct event_loop *loop)
{
    loop->is_stale = false;
    loop->now_us = service_clock_us();
    loop->now_ms = loop->now_us / 1000;
    atomic_store_explicit(&loop->heartbeat_ms, loop->now_ms, memory_order_relaxed);
    service_follow_settings(loop->service, &loop->settings);
}

void event_loop_note_progress(struct event_loop *loop)
{
    loop->moved = true;
    if (loop->is_stale)
        refresh(loop);
}

void event_loop_offload(struct event_loop *loop, struct event_loop_wait *wait)
{
    lifecycle_offload(&wait->life);
    wait->write.receiver = &loop->mailbox.receiver;
    loop->waiting++;
}

void event_loop_suspend(struct event_loop_wait *wait)
{
    lifecycle_suspend(&wait->life);
    MHD_suspend_connection(wait->connection);
}

void event_loop_linger(struct event_loop *loop, struct event_loop_wait *wait)
{
    lifecycle_linger(&wait->life);
    wait->turns = 0;
    loop->lingering++;
}

void event_loop_linger_on(struct event_loop *loop, struct event_loop_wait *wait)
{
    if (++wait->turns < LINGER_TURNS)
        return;
    loop->lingering--;
    event_loop_suspend(wait);
}

enum lifecycle_step event_loop_close(struct event_loop *loop, struct event_loop_wait *wait,
                                     bool has_iterator)
{
    loop->lingering -= wait->life.peer == LIFECYCLE_LINGERS;
    wait->connection = NULL;
    return lifecycle_close(&wait->life, has_iterator);
}

static void wake(struct event_loop *loop, struct event_loop_wait *wait)
{
    loop->waiting--;
    enum lifecycle_step step = loop->calls->on_delivered(wait);
    loop->resumed |= step == LIFECYCLE_ASK || step == LIFECYCLE_RESUME;
    loop->lingering -= step == LIFECYCLE_ASK;
    if (step == LIFECYCLE_RESUME)
        MHD_resume_connection(wait->connection);
}

void event_loop_gather(struct event_loop *loop, struct varve_db *db,
                       struct varve_write_request *request)
{
    mailbox_gather(&loop->mailbox, db, request);
}

static struct event_loop_wait *wait_of_write(struct varve_write_request *request)
{
    return container_of(request, struct event_loop_wait, write);
}

static void on_delivered(void *context, struct varve_write_request *request)
{
    wake(context, wait_of_write(request));
}

static void take_delivered(struct event_loop *loop)
{
    mailbox_take(&loop->mailbox, on_delivered, loop);
}

static void sleep_for_events(struct event_loop *loop)
{
    bool draining = atomic_load_explicit(&loop->drain_until_ms, memory_order_relaxed) != 0;
    struct pollfd polled[3 + HALF_CLOSED_MAX];
    polled[0] = (struct pollfd){.fd = loop->epoll_fd, .events = POLLIN};
    polled[1] = (struct pollfd){.fd = loop->mailbox.wake_fd, .events = POLLIN};
    size_t count = 2 + half_closed_watch(&loop->half_closed, &polled[2]);
    if (loop->handshakes.suspended > 0)
        polled[count++] = (struct pollfd){.fd = loop->handshakes.epoll_fd, .events = POLLIN};
    int ready = poll(polled, count, draining ? DRAIN_SLEEP_MS : SLEEP_MS);
    if (ready > 0 && polled[1].revents != 0)
        mailbox_clear_signal(&loop->mailbox);
}

/* Returns whether the daemon has work left, other than calling the handlers of lingering
 * connections. */
static bool has_more_to_do(struct event_loop *loop)
{
    MHD_UNSIGNED_LONG_LONG timeout_ms = 0;
    return (loop->lingering == 0 || loop->moved) &&
           MHD_get_timeout(loop->daemon, &timeout_ms) == MHD_YES && timeout_ms == 0;
}

/* Runs libmicrohttpd once, then submits the writes that its handlers queued. libmicrohttpd sleeps
 * for up to `sleep_ms` if it has nothing to do. */
static void run_daemon(struct event_loop *loop, int sleep_ms)
{
    loop->is_stale = sleep_ms > 0;
    loop->resumed = false;
    loop->moved = false;
    const uint64_t serial = loop->serial;
    if (loop->handshakes.suspended > 0)
        handshakes_resume_ready(&loop->handshakes);
    MHD_run_wait(loop->daemon, sleep_ms);
    if (loop->handshakes.running != NULL)
        handshakes_suspend_incomplete(&loop->handshakes);
    if (loop->is_stale)
        refresh(loop);
    mailbox_submit(&loop->mailbox);
    /* If this run served several requests, more have probably arrived, so skip the next poll. */
    loop->wakes_again = loop->resumed || loop->serial - serial > 1 || has_more_to_do(loop);
}

static bool may_sleep_in_daemon(const struct event_loop *loop)
{
    return loop->moved && !loop->quiesced && loop->waiting == 0 && loop->half_closed.count == 0 &&
           loop->handshakes.suspended == 0 &&
           loop->connections.count <= DAEMON_SLEEP_CONNECTIONS_MAX;
}

static void sleep_and_serve(struct event_loop *loop)
{
    if (loop->accept_failed && loop->connections.count == 0)
        (void)poll(NULL, 0, ACCEPT_PAUSE_MS);
    if (may_sleep_in_daemon(loop)) {
        run_daemon(loop, DAEMON_SLEEP_MS);
        return;
    }
    if (!loop->wakes_again)
        sleep_for_events(loop);
    refresh(loop);
    take_delivered(loop);
    run_daemon(loop, 0);
}

/* Runs the daemon after each connection, so that it closes those over the limit at once. */
static void accept_for_daemon(struct event_loop *loop)
{
    for (unsigned i = 0; i < LISTEN_BACKLOG && loop->accept_failed && !loop->quiesced; i++) {
        struct sockaddr_storage address;
        socklen_t size = sizeof address;
        int fd = accept4(loop->listen_fd, (struct sockaddr *)&address, &size,
                         SOCK_NONBLOCK | SOCK_CLOEXEC);
        /* MHD_add_connection closes the socket if it fails. */
        if (fd < 0 ||
            MHD_add_connection(loop->daemon, fd, (struct sockaddr *)&address, size) != MHD_YES)
            return;
        run_daemon(loop, 0);
    }
}

static void tick(struct event_loop *loop)
{
    if (loop->now_ms - loop->ticked_ms < CONNECTION_CHECK_MS)
        return;
    connection_list_skip_pause(&loop->connections, loop->ticked_ms, loop->now_ms);
    loop->ticked_ms = loop->now_ms;
    loop->calls->on_tick(loop);
    accept_for_daemon(loop);
}

/* Accepts the connections in the listener's backlog, then closes the listener. */
static void quiesce(struct event_loop *loop)
{
    struct pollfd polled = {.fd = loop->listen_fd, .events = POLLIN};
    for (unsigned i = 0; i < LISTEN_BACKLOG && poll(&polled, 1, 0) > 0; i++)
        run_daemon(loop, 0);
    int fd = MHD_quiesce_daemon(loop->daemon);
    if (fd >= 0)
        close(fd);
    loop->listen_fd = -1;
    loop->quiesced = true;
}

/* Interrupts waits for flushes, compactions and backups once interrupt_at_ms has passed. */
static void interrupt_waits(struct event_loop *loop)
{
    struct varve_db *db = service_db(loop->service);
    uint64_t until_ms = atomic_load_explicit(&loop->interrupt_at_ms, memory_order_relaxed);
    if (loop->waiting > 0 && loop->now_ms >= until_ms && db != NULL)
        varve_interrupt(db);
}

/* Does one step of the graceful shutdown. Returns true when there is nothing left to wait for. */
static bool drain(struct event_loop *loop, uint64_t until_ms)
{
    if (!loop->quiesced)
        quiesce(loop);
    interrupt_waits(loop);
    bool overtime = loop->now_ms >= until_ms;
    size_t connections = loop->calls->on_drain(loop, overtime);
    return loop->waiting == 0 && (overtime || connections == 0);
}

static void *loop_main(void *context)
{
    struct event_loop *loop = context;
    bool ended = false;
    while (!ended) {
        sleep_and_serve(loop);
        half_closed_read(&loop->half_closed, loop->now_ms,
                         loop->settings->config.request_timeout_ms);
        tick(loop);
        uint64_t until_ms = atomic_load_explicit(&loop->drain_until_ms, memory_order_acquire);
        if (until_ms != 0)
            ended = drain(loop, until_ms);
    }
    for (struct connection *c = loop->connections.first; c != NULL; c = c->next)
        handshakes_resume(&loop->handshakes, &c->handshake);
    MHD_stop_daemon(loop->daemon);
    loop->daemon = NULL;
    loop->epoll_fd = -1;
    half_closed_drop_all(&loop->half_closed);
    while (loop->waiting > 0) { /* wait for cancelled scans to finish */
        sleep_for_events(loop);
        take_delivered(loop);
    }
    loop->calls->on_end(loop);
    return NULL;
}

/* Keeps the path as it was sent: libmicrohttpd would decode it in place and truncate it at %00. */
static size_t leave_escaped(void *context, struct MHD_Connection *connection, char *text)
{
    return strlen(text);
}

/* Counts a request that libmicrohttpd refuses by itself. The HTTP status is available only from
 * libmicrohttpd's log message. */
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

/* libmicrohttpd reports a failed accept only in its log. */
static void note_failed_accept(struct event_loop *loop, const char *format)
{
    static const char start[] = "Hit process or system resource limit";
    if (strncmp(format, start, sizeof start - 1) != 0 || loop->accept_failed)
        return;
    loop->accept_failed = true;
    if (log_limit_passes(&loop->accept_warnings, loop->now_ms))
        logger_print(loop->service->logger, VARVE_LOG_WARNING,
                     "cannot accept a connection: out of file descriptors or memory; trying again");
}

static void on_daemon_log(void *context, const char *format, va_list args) PRINTF_LIKE(2, 0);
static void on_daemon_log(void *context, const char *format, va_list args)
{
    struct event_loop *loop = context;
    count_refusal(loop, format, args);
    note_failed_accept(loop, format);
    if (!logger_wants(loop->service->logger, VARVE_LOG_DEBUG))
        return;
    char text[512];
    vsnprintf(text, sizeof text, format, args);
    size_t size = strcspn(text, "\n");
    text[size] = '\0';
    logger_print(loop->service->logger, VARVE_LOG_DEBUG, "http: %s", text);
}

/*
 * libmicrohttpd's own connection timeout stays off, because clients_reap closes connections.
 * service/http/wire.h refuses the non-conforming requests that the library accepts. The daemon's
 * certificate is the fallback for connections that were not given their own.
 */
static enum varve_status start_daemon(struct event_loop *loop)
{
    struct MHD_OptionItem options[] = {
        {MHD_OPTION_LISTEN_SOCKET, loop->listen_fd, NULL},
        {MHD_OPTION_CONNECTION_LIMIT, CONFIG_CONNECTIONS_MAX + FILE_SHARES_REFUSED, NULL},
        {MHD_OPTION_CONNECTION_MEMORY_LIMIT, CONNECTION_MEMORY_BYTES, NULL},
        {MHD_OPTION_STRICT_FOR_CLIENT, wire_library_is_strict(), NULL},
        {MHD_OPTION_UNESCAPE_CALLBACK, (intptr_t)leave_escaped, NULL},
        {MHD_OPTION_URI_LOG_CALLBACK, (intptr_t)loop->calls->on_target, loop},
        {MHD_OPTION_NOTIFY_COMPLETED, (intptr_t)loop->calls->on_completed, loop},
        {MHD_OPTION_NOTIFY_CONNECTION, (intptr_t)loop->calls->on_connection, loop},
        {MHD_OPTION_END, 0, NULL},
    };
    const struct tls *tls = loop->settings->tls;
    struct MHD_OptionItem tls_options[] = {
        {MHD_OPTION_HTTPS_MEM_CERT, 0, tls ? (void *)(uintptr_t)tls_certificate_text(tls) : NULL},
        {MHD_OPTION_HTTPS_MEM_KEY, 0, tls ? (void *)(uintptr_t)tls_key_text(tls) : NULL},
        {MHD_OPTION_HTTPS_PRIORITIES, 0, (void *)(uintptr_t)TLS_PRIORITIES},
        {MHD_OPTION_END, 0, NULL},
    };
    unsigned flags = MHD_USE_EPOLL | MHD_ALLOW_SUSPEND_RESUME | MHD_USE_ERROR_LOG |
                     (tls != NULL ? MHD_USE_TLS : 0);
    errno = 0;
    loop->daemon = MHD_start_daemon(flags, 0, NULL, NULL, loop->calls->on_request, loop,
                                    MHD_OPTION_EXTERNAL_LOGGER, on_daemon_log, loop,
                                    MHD_OPTION_ARRAY, options, MHD_OPTION_ARRAY,
                                    tls != NULL ? tls_options : &tls_options[3], MHD_OPTION_END);
    if (loop->daemon == NULL)
        return status_raise_errno(VARVE_IO, errno);
    loop->epoll_fd = MHD_get_daemon_info(loop->daemon, MHD_DAEMON_INFO_EPOLL_FD)->epoll_fd;
    return VARVE_OK;
}

/* Closes the listener `fd`, unless a failed MHD_start_daemon has already closed it. No other thread
 * opens listeners, so a descriptor that still listens has not been reused. */
static void close_if_listening(int fd)
{
    int listens = 0;
    socklen_t size = sizeof listens;
    if (getsockopt(fd, SOL_SOCKET, SO_ACCEPTCONN, &listens, &size) == 0 && listens)
        close(fd);
}

enum varve_status event_loop_new(const struct event_loop_calls *calls, struct service *service,
                                 unsigned index, int listen_fd, struct event_loop **ret_loop)
{
    struct event_loop *loop = calloc(1, sizeof *loop);
    if (loop == NULL) {
        close(listen_fd);
        return status_raise(VARVE_NO_MEMORY);
    }
    loop->calls = calls;
    loop->service = service;
    loop->index = index;
    loop->listen_fd = listen_fd;
    loop->settings = service_get_settings(service);
    loop->half_closed.connections = &service->connections;
    loop->now_ms = service_clock_ms();
    loop->ticked_ms = loop->now_ms;
    atomic_store_explicit(&loop->heartbeat_ms, loop->now_ms, memory_order_relaxed);
    loop->handshakes.epoll_fd = -1;
    enum varve_status status = mailbox_init(&loop->mailbox);
    if (status == VARVE_OK)
        status = handshakes_init(&loop->handshakes, loop->settings->tls != NULL);
    if (status == VARVE_OK)
        status = start_daemon(loop);
    if (status != VARVE_OK) {
        close_if_listening(listen_fd);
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
    if (loop->daemon != NULL)
        MHD_stop_daemon(loop->daemon); /* also closes the listener */
    handshakes_deinit(&loop->handshakes);
    mailbox_deinit(&loop->mailbox);
    settings_unref(loop->settings);
    free(loop);
}

enum varve_status event_loop_start(struct event_loop *loop)
{
    int error = pthread_create(&loop->thread, NULL, loop_main, loop);
    if (error != 0)
        return status_raise_errno(VARVE_IO, error);
    char name[16];
    snprintf(name, sizeof name, "http-%u", loop->index);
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
    pthread_join(loop->thread, NULL);
}
