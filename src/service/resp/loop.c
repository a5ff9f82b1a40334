/*
 * The loop uses edge-triggered epoll and registers each socket only once. So a request, or a whole
 * pipeline of requests, costs one system call to receive and one to send.
 */
#include "service/resp/loop.h"

#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

#include <varve/async.h>

#include "service/config/limits.h"
#include "service/config/shares.h"
#include "service/core/service.h"
#include "service/net/half_closed.h"
#include "service/net/mailbox.h"
#include "service/resp/dispatch.h"
#include "service/resp/runs.h"

#define EVENTS 256
#define ACCEPTS 64
#define SLEEP_MS 250
#define SHORT_SLEEP_MS 20 /* while draining, or while half-closed connections are open */
#define TRIM_MS 2000u     /* an idle client's buffers are freed after this time */

struct command_loop {
    struct session_host host;
    unsigned index;
    int listen_fd; /* owned; -1 after it was closed */
    int epoll_fd;
    pthread_t thread;
    bool has_thread;

    /* The mailbox and the three atomic fields are shared with other threads. */
    struct mailbox mailbox; /* other threads use only its receiver */
    _Atomic uint64_t drain_until_ms, interrupt_at_ms, heartbeat_ms;

    struct connection_list sessions;
    struct half_closed half_closed;
    struct session_list ready; /* sessions to serve in this iteration or the next */
    size_t offloaded;          /* sessions that workers are using */
    uint64_t ticked_ms;
    uint64_t refused_before; /* service->responses_refused at the last tick */
    bool accepts;            /* epoll watches the listener */

    struct command_runs runs;
};

static void make_ready(struct command_loop *loop, struct session *session)
{
    session_list_add_ready(&loop->ready, session);
}

/* Opening and closing connections. */

static void release_place(struct command_loop *loop, int fd, bool may_send)
{
    if (!may_send || !half_closed_add(&loop->half_closed, fd, loop->host.now_ms))
        atomic_fetch_sub_explicit(&loop->host.service->connections, 1, memory_order_relaxed);
    close(fd);
}

static void refuse_client(struct command_loop *loop, int fd)
{
    static const char text[] = "-ERR max number of clients reached\r\n";
    if (loop->host.settings->tls == NULL)
        (void)send(fd, text, sizeof text - 1, MSG_NOSIGNAL | MSG_DONTWAIT);
    meter_add(&loop->host.meter.connections_refused, 1);
    release_place(loop, fd, true);
}

/*
 * Disables Nagle's algorithm and enables TCP keepalive. The keepalive settings are those of Redis,
 * whose clients keep connections open for a long time.
 */
static void set_socket(int fd)
{
    int on = 1, idle_s = 300, interval_s = 100, count = 3;
    (void)setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    (void)setsockopt(fd, SOL_SOCKET, SO_KEEPALIVE, &on, sizeof on);
    (void)setsockopt(fd, IPPROTO_TCP, TCP_KEEPIDLE, &idle_s, sizeof idle_s);
    (void)setsockopt(fd, IPPROTO_TCP, TCP_KEEPINTVL, &interval_s, sizeof interval_s);
    (void)setsockopt(fd, IPPROTO_TCP, TCP_KEEPCNT, &count, sizeof count);
}

static size_t places(const struct command_loop *loop)
{
    return file_shares_served(loop->host.service->connection_files,
                              loop->host.settings->config.max_connections);
}

static void begin_client(struct command_loop *loop, int fd)
{
    struct service *service = loop->host.service;
    size_t others = atomic_fetch_add_explicit(&service->connections, 1, memory_order_relaxed);
    if (others >= places(loop) + loop->half_closed.count) {
        refuse_client(loop, fd);
        return;
    }
    uint64_t id = ++loop->host.session_serial * service->command_loop_count + loop->index;
    struct session *session = session_new(&loop->host, fd, id);
    struct epoll_event event = {.events = EPOLLIN | EPOLLOUT | EPOLLRDHUP | EPOLLET,
                                .data.ptr = session};
    if (session == NULL || epoll_ctl(loop->epoll_fd, EPOLL_CTL_ADD, fd, &event) != 0) {
        if (session != NULL)
            session_free(session);
        release_place(loop, fd, false);
        return;
    }
    set_socket(fd);
    session->outcome = COMMANDS_NONE_LEFT;
    connection_enter(&session->peer, CONNECTION_NEW, loop->host.now_ms);
    connection_list_add(&loop->sessions, &session->peer);
    meter_add(&loop->host.meter.connections_accepted, 1);
}

static void end_client(struct command_loop *loop, struct session *session)
{
    connection_list_remove(&loop->sessions, &session->peer);
    /*
     * Remove the socket from epoll explicitly: close() does not do so while a duplicate of the
     * descriptor is open.
     */
    (void)epoll_ctl(loop->epoll_fd, EPOLL_CTL_DEL, session->peer.fd, NULL);
    if (!session->is_gone)
        transport_end(&session->transport);
    release_place(loop, session->peer.fd, !session->is_gone);
    session_free(session);
}

static void watch_listener(struct command_loop *loop, bool accepts)
{
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = loop};
    if (loop->listen_fd >= 0 && accepts != loop->accepts &&
        epoll_ctl(loop->epoll_fd, accepts ? EPOLL_CTL_ADD : EPOLL_CTL_DEL, loop->listen_fd,
                  &event) == 0)
        loop->accepts = accepts;
}

static void accept_clients(struct command_loop *loop)
{
    for (int i = 0; i < ACCEPTS; i++) {
        int fd = accept4(loop->listen_fd, NULL, NULL, SOCK_NONBLOCK | SOCK_CLOEXEC);
        if (fd >= 0)
            begin_client(loop, fd);
        else if (errno == EMFILE || errno == ENFILE || errno == ENOBUFS || errno == ENOMEM)
            watch_listener(loop, false); /* stop accepting until the next tick */
        if (fd < 0 && errno != ECONNABORTED && errno != EINTR)
            return;
    }
}

/* Serving commands. */

static void offload(struct command_loop *loop, struct session *session, bool walks)
{
    /* Send pending replies first: the loop cannot send them while a worker owns the session. */
    (void)session_send(session);
    connection_enter(&session->peer, CONNECTION_WORK, loop->host.now_ms);
    session->is_offloaded = true;
    loop->offloaded++;
    meter_add(&loop->host.meter.commands_deferred, 1);
    command_workers_serve(session, walks, &loop->mailbox.receiver);
}

static void on_delivered(void *context, struct varve_write_request *request)
{
    struct command_loop *loop = context;
    /* A request with a batch is a finished commit. One without returns a session from a worker. */
    if (request->batch != NULL) {
        command_runs_on_delivered(&loop->runs, request);
        return;
    }
    struct session *session = container_of(request, struct session, delivery);
    session->is_offloaded = false;
    loop->offloaded--;
    make_ready(loop, session);
}

static void refuse_browser(struct command_loop *loop, struct session *session)
{
    struct session_host *host = &loop->host;
    meter_add(&host->meter.denials[METER_DENIAL_FOREIGN_ORIGIN], 1);
    if (log_limit_passes(&host->denials[METER_DENIAL_FOREIGN_ORIGIN], host->now_ms))
        logger_write(
            host->service->logger, VARVE_LOG_WARNING,
            "resp_listen: closed a connection that uses HTTP, because it may come from a web page");
    session->is_gone = true;
}

static bool is_in_handshake(const struct session *session)
{
    return session->transport.tls != NULL && !session->transport.has_greeted;
}

/* Receives more input. Called only when all complete commands received so far have been served. */
static void receive(struct session *session)
{
    if ((!session->is_readable && !is_in_handshake(session)) || session->closes ||
        session->has_ended)
        return;
    enum varve_status status = session_receive(session);
    if (status == VARVE_OK || status == VARVE_END)
        return;
    reply_error(&session->reply,
                status == VARVE_BUSY
                    ? "BUSY the memory limit for request bodies is reached (bodies_in_flight_bytes)"
                    : "OOM out of memory");
    session->closes = true;
}

static void follow_outcome(struct command_loop *loop, struct session *session,
                           enum commands_outcome outcome)
{
    session->outcome = (int)outcome;
    if (session->is_joined) {
        command_runs_add(&loop->runs, session);
        return;
    }
    switch (outcome) {
    case COMMANDS_NONE_LEFT:
        session->closes |= session->has_ended;
        if (session->is_readable)
            make_ready(loop, session);
        return;
    case COMMANDS_WAIT:
        command_runs_wait(&loop->runs, session);
        return;
    case COMMANDS_NEED_DISK:
    case COMMANDS_NEED_WALK:
        offload(loop, session, outcome == COMMANDS_NEED_WALK);
        return;
    case COMMANDS_BROWSER:
        refuse_browser(loop, session);
        return;
    case COMMANDS_SERVED:
    case COMMANDS_ENOUGH:
        if (!session->closes)
            make_ready(loop, session);
        return;
    case COMMANDS_FULL:
        if (session_receive_ahead(session))
            make_ready(loop, session);
        return; /* commands wait until the client has received some replies */
    }
}

/* Updates the phase of the connection, for its time limits. */
static void follow_phase(struct session *session, bool has_sent, bool has_moved)
{
    struct connection *peer = &session->peer;
    uint64_t now_ms = session->host->now_ms;
    enum connection_phase phase = session->is_offloaded || session->is_joined || session->is_waiting
                                      ? CONNECTION_WORK
                                  : !has_sent ? CONNECTION_RESPONSE
                                  : session_unread(session).size > 0 ||
                                          session->input.drop_bytes > 0 || session->input.drops_line
                                      ? CONNECTION_BODY
                                      : CONNECTION_IDLE;
    if (phase == CONNECTION_IDLE && peer->phase == CONNECTION_NEW && !has_moved)
        return;
    if (phase == CONNECTION_IDLE) {
        peer->phase = phase;
        peer->since_ms = now_ms;
    } else if (phase == CONNECTION_RESPONSE && session->out_reserved > 0) {
        if (peer->phase != phase || !peer->is_charged)
            connection_enter_charged_response(peer, now_ms);
    } else if (phase != peer->phase || has_moved) {
        connection_enter(peer, phase, now_ms);
    }
}

static void count_served(struct session *session)
{
    struct meter *meter = &session->host->meter;
    meter_add(&meter->commands, session->served);
    meter_add(&meter->commands_failed, session->reply.errors);
    session->served = 0;
    session->reply.errors = 0;
}

static void serve(struct command_loop *loop, struct session *session)
{
    if (session->is_offloaded || session->is_joined)
        return;
    size_t out_before = session->out_at;
    if (!session->is_gone && session->is_waiting)
        (void)session_send(session);
    if (session->is_waiting)
        return;
    if (!session->is_gone && !session->closes) {
        if (session->outcome == COMMANDS_NONE_LEFT)
            receive(session);
        follow_outcome(loop, session,
                       commands_serve(session, command_runs_open(&loop->runs), COMMANDS_ON_LOOP));
    }
    if (session->is_offloaded)
        return;
    bool has_sent = session_send(session);
    bool has_moved = session->served > 0 || session->out_at != out_before;
    if (!session->is_joined)
        count_served(session);
    follow_phase(session, has_sent, has_moved);
    if (session->outcome == COMMANDS_FULL && !session->is_gone && session_has_reply_room(session))
        make_ready(loop, session);
    if (session->is_joined || session->is_waiting)
        return;
    session->is_gone |= session->reply.failed;
    if ((session->is_gone || (session->closes && has_sent)) && !session->is_ready)
        end_client(loop, session); /* a session on the ready list ends in the next iteration */
}

/* The event loop. */

static void note_events(struct session *session, uint32_t events)
{
    if ((events & (EPOLLIN | EPOLLRDHUP | EPOLLHUP | EPOLLERR)) != 0)
        session->is_readable = true;
    if ((events & (EPOLLRDHUP | EPOLLHUP | EPOLLERR)) != 0)
        session->has_hung_up = true;
}

static void wait_for_events(struct command_loop *loop)
{
    struct epoll_event events[EVENTS];
    bool is_draining = atomic_load_explicit(&loop->drain_until_ms, memory_order_relaxed) != 0;
    int timeout_ms = loop->ready.first != NULL                    ? 0
                     : is_draining || loop->half_closed.count > 0 ? SHORT_SLEEP_MS
                                                                  : SLEEP_MS;
    int count = epoll_wait(loop->epoll_fd, events, EVENTS, timeout_ms);
    loop->host.now_ms = service_clock_ms();
    atomic_store_explicit(&loop->heartbeat_ms, loop->host.now_ms, memory_order_relaxed);
    for (int i = 0; i < count; i++) {
        void *source = events[i].data.ptr;
        if (source == &loop->mailbox) {
            mailbox_clear_signal(&loop->mailbox);
        } else if (source == loop) {
            accept_clients(loop);
        } else {
            note_events(source, events[i].events);
            make_ready(loop, source);
        }
    }
}

static void follow_settings(struct command_loop *loop)
{
    const struct settings *before = loop->host.settings;
    service_follow_settings(loop->host.service, &loop->host.settings);
    loop->host.settings_serial += before != loop->host.settings;
}

static void serve_ready(struct command_loop *loop)
{
    for (struct session *s = session_list_take(&loop->ready), *next = NULL; s != NULL; s = next) {
        next = s->next_ready;
        s->is_ready = false;
        serve(loop, s);
    }
}

static void drop_client(struct command_loop *loop, struct session *session)
{
    if (session->is_gone)
        return;
    session->is_gone = true;
    make_ready(loop, session);
}

/*
 * Drops the client if it has exceeded a time limit, and frees the buffers of an idle client. The
 * idle timeout applies only while the connection limit is reached (`slots_full`), because
 * connection pools expect idle connections to stay open.
 */
static void check_deadline(struct command_loop *loop, struct session *session, bool budget_full,
                           bool slots_full)
{
    const struct service_config *config = &loop->host.settings->config;
    struct connection *peer = &session->peer;
    bool is_overdue = false;
    if (peer->phase <= CONNECTION_IDLE && !is_in_handshake(session)) {
        uint64_t age_ms = loop->host.now_ms - peer->since_ms;
        is_overdue = slots_full && age_ms > config->idle_timeout_ms && !connection_has_unread(peer);
        if (age_ms > TRIM_MS)
            session_trim(session);
    } else {
        is_overdue =
            connection_check(peer, config, loop->host.now_ms, budget_full) == CONNECTION_OVERDUE;
    }
    if (!is_overdue)
        return;
    meter_add(&loop->host.meter.connections_timed_out, 1);
    drop_client(loop, session);
}

static void tick(struct command_loop *loop)
{
    struct service *service = loop->host.service;
    if (loop->host.now_ms - loop->ticked_ms < CONNECTION_CHECK_MS)
        return;
    connection_list_skip_pause(&loop->sessions, loop->ticked_ms, loop->host.now_ms);
    loop->ticked_ms = loop->host.now_ms;
    uint64_t refused = atomic_load_explicit(&service->responses_refused, memory_order_relaxed);
    bool budget_full = refused != loop->refused_before;
    bool slots_full =
        atomic_load_explicit(&service->connections, memory_order_relaxed) >= places(loop);
    loop->refused_before = refused;
    watch_listener(loop, true);
    for (struct connection *c = loop->sessions.first; c != NULL; c = c->next) {
        struct session *session = session_of_connection(c);
        if (!session->is_offloaded && !session->is_joined && !session->is_waiting &&
            !session->is_gone)
            check_deadline(loop, session, budget_full, slots_full);
    }
}

/*
 * Does one step of the shutdown: stops accepting and drops idle clients, or all clients once
 * `until_ms` has passed. Returns true when no connection is left.
 */
static bool drain(struct command_loop *loop, uint64_t until_ms)
{
    struct varve_db *db = service_db(loop->host.service);
    uint64_t now_ms = loop->host.now_ms;
    if (loop->listen_fd >= 0) {
        accept_clients(loop);
        watch_listener(loop, false);
        close(loop->listen_fd);
        loop->listen_fd = -1;
    }
    if ((loop->offloaded > 0 || loop->runs.pending > 0) && db != NULL &&
        now_ms >= atomic_load_explicit(&loop->interrupt_at_ms, memory_order_relaxed))
        varve_interrupt(db);
    bool is_over = now_ms >= until_ms;
    for (struct connection *c = loop->sessions.first; c != NULL; c = c->next) {
        struct session *session = session_of_connection(c);
        if (is_over)
            atomic_store_explicit(&session->abandoned, true, memory_order_relaxed);
        if (is_over || connection_is_quiet(c, now_ms))
            drop_client(loop, session);
    }
    if (is_over)
        half_closed_drop_all(&loop->half_closed);
    return loop->sessions.count + loop->half_closed.count == 0;
}

static void *loop_main(void *context)
{
    struct command_loop *loop = context;
    bool has_ended = false;
    while (!has_ended) {
        wait_for_events(loop);
        follow_settings(loop);
        mailbox_take(&loop->mailbox, on_delivered, loop);
        serve_ready(loop);
        command_runs_commit(&loop->runs);
        half_closed_read(&loop->half_closed, loop->host.now_ms,
                         loop->host.settings->config.request_timeout_ms);
        tick(loop);
        uint64_t until_ms = atomic_load_explicit(&loop->drain_until_ms, memory_order_acquire);
        if (until_ms != 0)
            has_ended = drain(loop, until_ms);
    }
    return NULL;
}

static enum varve_status open_files(struct command_loop *loop)
{
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = &loop->mailbox};
    enum varve_status status = mailbox_init(&loop->mailbox);
    if (status != VARVE_OK)
        return status;
    loop->epoll_fd = epoll_create1(EPOLL_CLOEXEC);
    if (loop->epoll_fd < 0 ||
        epoll_ctl(loop->epoll_fd, EPOLL_CTL_ADD, loop->mailbox.wake_fd, &event) != 0)
        return status_raise_errno(VARVE_NO_FILES, errno);
    watch_listener(loop, true);
    return loop->accepts ? VARVE_OK : status_raise_errno(VARVE_IO, errno);
}

enum varve_status command_loop_new(struct service *service, unsigned index, int listen_fd,
                                   struct command_loop **ret_loop)
{
    struct command_loop *loop = calloc(1, sizeof *loop);
    if (loop == NULL) {
        close(listen_fd);
        return status_raise(VARVE_NO_MEMORY);
    }
    loop->host.service = service;
    loop->host.settings = service_get_settings(service);
    loop->host.settings_serial = 1;
    loop->host.now_ms = service_clock_ms();
    loop->ticked_ms = loop->host.now_ms;
    atomic_store_explicit(&loop->heartbeat_ms, loop->host.now_ms, memory_order_relaxed);
    loop->index = index;
    loop->listen_fd = listen_fd;
    loop->epoll_fd = -1;
    loop->half_closed.connections = &service->connections;
    session_list_init(&loop->ready);
    command_runs_init(&loop->runs, &loop->host, &loop->mailbox, &loop->ready);
    enum varve_status status = open_files(loop);
    if (status != VARVE_OK) {
        command_loop_free(loop);
        return status;
    }
    *ret_loop = loop;
    return VARVE_OK;
}

void command_loop_free(struct command_loop *loop)
{
    if (loop == NULL)
        return;
    if (loop->listen_fd >= 0)
        close(loop->listen_fd);
    if (loop->epoll_fd >= 0)
        close(loop->epoll_fd);
    mailbox_deinit(&loop->mailbox);
    command_runs_deinit(&loop->runs);
    settings_unref(loop->host.settings);
    free(loop);
}

enum varve_status command_loop_start(struct command_loop *loop)
{
    int error = pthread_create(&loop->thread, NULL, loop_main, loop);
    if (error != 0)
        return status_raise_errno(VARVE_IO, error);
    loop->has_thread = true;
    char name[16];
    snprintf(name, sizeof name, "resp-%u", loop->index);
    pthread_setname_np(loop->thread, name);
    return VARVE_OK;
}

void command_loop_drain(struct command_loop *loop, uint64_t interrupt_at_ms, uint64_t until_ms)
{
    atomic_store_explicit(&loop->interrupt_at_ms, interrupt_at_ms, memory_order_relaxed);
    atomic_store_explicit(&loop->drain_until_ms, until_ms, memory_order_release);
    mailbox_signal(&loop->mailbox);
}

void command_loop_join(struct command_loop *loop)
{
    if (loop->has_thread)
        pthread_join(loop->thread, NULL);
}

uint64_t command_loop_heartbeat_ms(const struct command_loop *loop)
{
    return atomic_load_explicit(&loop->heartbeat_ms, memory_order_relaxed);
}

const struct meter *command_loop_meter(const struct command_loop *loop)
{
    return &loop->host.meter;
}
