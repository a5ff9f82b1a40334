/*
 * libmicrohttpd reports a request only when its whole header has been received, not when its first
 * byte arrives. So connection_check asks the kernel when the connection last received
 * data. If that was after the connection became idle, the client is sending a header, and the
 * header timeout applies from then on. In a new connection the header timeout applies from the
 * start.
 *
 * It also finds clients that disconnected in the middle of a request. libmicrohttpd misses
 * them if the last bytes and the end of the connection arrive in one event.
 */
#include "service/net/connection_state.h"

#include <assert.h>
#include <linux/tcp.h>
#include <netdb.h>
#include <poll.h>
#include <stdio.h>
#include <sys/ioctl.h>
#include <sys/socket.h>

#include "base/minmax.h"

void connection_list_add(struct connection_list *list, struct connection *connection)
{
    connection->prev = list->newest;
    connection->next = NULL;
    if (list->newest != NULL)
        list->newest->next = connection;
    else
        list->oldest = connection;
    list->newest = connection;
    list->count++;
}

void connection_list_remove(struct connection_list *list, struct connection *connection)
{
    struct connection **from_older =
        connection->prev != NULL ? &connection->prev->next : &list->oldest;
    struct connection **from_newer =
        connection->next != NULL ? &connection->next->prev : &list->newest;
    assert(*from_older == connection && *from_newer == connection); /* it is in this list */
    *from_older = connection->next;
    *from_newer = connection->prev;
    list->count--;
}

void connection_enter(struct connection *connection, enum connection_phase phase, uint64_t now_ms)
{
    connection->phase = phase;
    connection->since_ms = now_ms;
    connection->body_bytes = 0;
    connection->has_backlog = false;
    connection->excused_ms = 0;
    connection->response_bytes = 0;
    connection->is_scan = connection->is_short = false;
    connection->is_extended = false;
    connection->is_charged = false;
    connection->acked_ms = 0;
    connection->taken_bytes = 0;
    connection->starved = false;
    connection->lag_ms = 0;
    connection->shortage_lag_ms = 0;
}

/*
 * One check interval of the pause still counts towards the time limits, so that slow clients time
 * out even on an overloaded server.
 */
void connection_list_skip_pause(struct connection_list *list, uint64_t checked_ms, uint64_t now_ms)
{
    if (now_ms - checked_ms <= 2 * CONNECTION_CHECK_MS)
        return;
    const uint64_t pause_ms = now_ms - checked_ms - CONNECTION_CHECK_MS;
    for (struct connection *c = list->oldest; c != NULL; c = c->next) {
        c->token_due_ms += pause_ms;
        if (c->phase <= CONNECTION_BODY && c->phase != CONNECTION_IDLE)
            c->since_ms = min_u64(c->since_ms + pause_ms, now_ms);
    }
}

#define KERNEL_CLOCK_SLACK_MS 20u /* the kernel's times have the resolution of its timer tick */

#define TCP_STATE_CLOSE_WAIT 8 /* from the kernel's enum */

/* A new connection without a request counts as idle after this time. */
#define FIRST_REQUEST_MS 1000u

/* A client that has closed its sending side may still read, or may have gone. Its work runs for
 * this long. */
#define HALF_CLOSED_WORK_MS 1000u

/*
 * Grace period before response_min_rate applies to a connection that holds what others wait for.
 * For a distant client, TCP needs several round trips to reach full speed.
 */
#define SHORTAGE_GRACE_MS 2000u

/* With this much unread input, the server counts as behind. It is less than a socket's buffer, and
 * more than a slow client sends between two checks. */
#define BACKLOG_BYTES (32u << 10)

/* The send buffer of a socket without TCP counters. The kernel doubles this size. */
#define SMALL_SEND_BUFFER_BYTES (128 << 10)

/* Returns the socket's TCP_INFO. What the kernel does not report is 0: for a Unix socket, all. */
static struct tcp_info read_tcp_info(int fd)
{
    struct tcp_info info = {0};
    socklen_t size = sizeof info;
    return getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &size) == 0 ? info : (struct tcp_info){0};
}

void connection_set_socket(struct connection *connection, int fd)
{
    connection->fd = fd;

    /* A kernel that keeps counters has already counted the client's SYN. */
    connection->has_tcp_counters = read_tcp_info(fd).tcpi_segs_in > 0;

    /* Without them, a client's progress shows only when the socket takes more data. With a buffer
     * of megabytes, a slow client would seem stuck for minutes. If the call fails, such a client
     * is disconnected sooner than it need be. */
    const int bytes = SMALL_SEND_BUFFER_BYTES;
    if (!connection->has_tcp_counters)
        (void)setsockopt(fd, SOL_SOCKET, SO_SNDBUF, &bytes, sizeof bytes);
}

struct tcp_state {
    bool peer_ended;
    uint64_t quiet_ms;    /* time since data was last received */
    uint64_t acked_bytes; /* bytes that the peer has acknowledged since the connection began */
};

/* Returns what is known of the client's progress. A socket without TCP counters is reported as
 * having received nothing for `assumed_quiet_ms`, and all that it has taken as acknowledged. */
static struct tcp_state read_tcp_state(const struct connection *connection,
                                       uint64_t assumed_quiet_ms)
{
    const struct tcp_info info = read_tcp_info(connection->fd);
    const bool has_counters = connection->has_tcp_counters;
    return (struct tcp_state){
        .peer_ended = info.tcpi_state == TCP_STATE_CLOSE_WAIT,
        .quiet_ms = has_counters ? info.tcpi_last_data_recv : assumed_quiet_ms,
        .acked_bytes = has_counters ? info.tcpi_bytes_acked : connection->sent_bytes,
    };
}

/* Returns how many bytes in the kernel's send queue the client has not acknowledged. */
static uint64_t unsent_bytes(const struct connection *connection)
{
    int unsent = 0;
    return ioctl(connection->fd, TIOCOUTQ, &unsent) == 0 && unsent > 0 ? (uint64_t)unsent : 0;
}

/* Returns whether the client has received all that was sent. Without TCP counters the length of the
 * send queue may be unknown too, so it is enough that the socket has room. */
static bool has_caught_up(const struct connection *connection)
{
    struct pollfd polled = {.fd = connection->fd, .events = POLLOUT};
    return connection->has_tcp_counters ? unsent_bytes(connection) == 0 : poll(&polled, 1, 0) > 0;
}

/*
 * Records where this response begins in the TCP stream, so that bytes of earlier responses that are
 * still in the kernel's send queue do not count as its progress.
 */
void connection_enter_charged_response(struct connection *connection, uint64_t now_ms)
{
    connection_enter(connection, CONNECTION_RESPONSE, now_ms);
    connection->is_charged = true;
    const uint64_t unsent = connection->has_tcp_counters ? unsent_bytes(connection) : 0;
    connection->acked_before = read_tcp_state(connection, 0).acked_bytes + unsent;
}

void connection_describe(const union connection_address *address,
                         char ret_text[CONNECTION_ADDRESS_BYTES])
{
    char host[CONNECTION_ADDRESS_BYTES - 16] = "", port[8] = "";
    if (getnameinfo(&address->any, sizeof *address, host, sizeof host, port, sizeof port,
                    NI_NUMERICHOST | NI_NUMERICSERV) != 0)
        snprintf(ret_text, CONNECTION_ADDRESS_BYTES, "local");
    else if (address->any.sa_family == AF_INET6 && IN6_IS_ADDR_V4MAPPED(&address->v6.sin6_addr))
        /* A socket on [::] shows a client with IPv4 as ::ffff:10.0.0.7. */
        snprintf(ret_text, CONNECTION_ADDRESS_BYTES, "%s:%s", strrchr(host, ':') + 1, port);
    else
        snprintf(ret_text, CONNECTION_ADDRESS_BYTES,
                 address->any.sa_family == AF_INET6 ? "[%s]:%s" : "%s:%s", host, port);
}

static uint64_t unread_bytes(const struct connection *connection)
{
    int unread = 0;
    return ioctl(connection->fd, FIONREAD, &unread) == 0 ? (uint64_t)unread : 0;
}

bool connection_has_unread(const struct connection *connection)
{
    return unread_bytes(connection) > 0;
}

uint64_t connection_bytes_read(const struct connection *connection)
{
    if (!connection->has_tcp_counters)
        return connection->tls_input.read_bytes;
    const uint64_t received = read_tcp_info(connection->fd).tcpi_bytes_received;
    return left_of(received, unread_bytes(connection));
}

void connection_limit_input(struct connection *connection)
{
    if (connection_bytes_read(connection) > connection->read_before + 4 * UNAUTHENTICATED_BYTES)
        connection_shut(connection);
}

static enum connection_action overdue_if(bool overdue)
{
    return overdue ? CONNECTION_OVERDUE : CONNECTION_STAYS;
}

/* Extends the deadline to the next check. Returns false if it was already extended in this
 * phase. */
static bool extend_once(struct connection *connection)
{
    bool is_first = !connection->is_extended;
    connection->is_extended = true;
    return is_first;
}

/* Like overdue_if, for a request that is being received. If data is waiting to be read, the delay
 * may be the server's fault, so the deadline is extended to the next check. This happens only once,
 * because a client could keep sending data to avoid the timeout. */
static enum connection_action request_overdue_if(struct connection *connection, bool overdue)
{
    if (!overdue)
        return CONNECTION_STAYS;
    return overdue_if(!connection_has_unread(connection) || !extend_once(connection));
}

/* Checks a connection that waits for a request or for the rest of its header, against idle_timeout
 * or header_timeout. `age_ms` is the age of its phase. */
static enum connection_action check_header(struct connection *connection,
                                           const struct service_config *config, uint64_t now_ms,
                                           uint64_t age_ms)
{
    struct tcp_state tcp = read_tcp_state(connection, age_ms);
    if (tcp.peer_ended && !connection_has_unread(connection))
        return CONNECTION_GONE;
    if (connection->phase != CONNECTION_IDLE)
        return request_overdue_if(connection, age_ms > config->header_timeout_ms);

    /* No data has arrived since the connection became idle, so it still is. */
    if (tcp.quiet_ms + KERNEL_CLOCK_SLACK_MS >= age_ms)
        return request_overdue_if(connection, age_ms > config->idle_timeout_ms);

    /* A request has begun. libmicrohttpd does not report that until its first line is complete. */
    connection_enter(connection, CONNECTION_HEADER, now_ms);
    return CONNECTION_STAYS;
}

/* Returns for how long the client has received nothing although there was data to send. */
static uint64_t response_idle_ms(struct connection *connection, const struct tcp_state *tcp,
                                 uint64_t now_ms)
{
    if (connection->acked_ms == 0 || connection->starved ||
        tcp->acked_bytes != connection->acked_bytes) {
        connection->acked_bytes = tcp->acked_bytes;
        connection->acked_ms = now_ms;
    }
    return now_ms - connection->acked_ms;
}

/* Returns whether `bytes` took longer than the minimum rate allows, after an initial grace time. A
 * rate of 0 means no minimum. */
static bool is_too_slow(uint64_t age_ms, uint64_t grace_ms, uint64_t bytes, uint64_t bytes_per_s)
{
    return bytes_per_s > 0 && age_ms > grace_ms + bytes * 1000 / bytes_per_s;
}

/* Returns whether a body may take longer than request_timeout, as a large one does on a slow link.
 * It may while it keeps arriving at response_min_rate, and no request waits for its memory. A body
 * that holds no memory is small, or is being discarded. Without TCP counters a pause does not show,
 * so only the average rate decides. */
static bool body_may_take_longer(const struct connection *connection,
                                 const struct service_config *config, uint64_t age_ms,
                                 bool is_awaited)
{
    const bool holds_memory = connection->held != NULL && reserved_body_bytes(connection->held) > 0;
    return holds_memory && !is_awaited && config->response_min_rate > 0 &&
           !is_too_slow(age_ms, 0, connection->body_bytes, config->response_min_rate) &&
           read_tcp_state(connection, 0).quiet_ms < config->request_timeout_ms;
}

/* Checks a connection that receives a body, against request_timeout and the minimum rate. A higher
 * rate applies if another request waits for the body's memory (`is_awaited`). `age_ms` is the age
 * of its phase. */
static enum connection_action check_body(struct connection *connection,
                                         const struct service_config *config, uint64_t age_ms,
                                         bool is_awaited)
{
    /*
     * While much of the body waits in the socket, the server is the slow one, and the time does not
     * count against the client. That lasts until the socket is empty, because TCP may let the
     * client send again only then.
     */
    const uint64_t unread = unread_bytes(connection);
    connection->has_backlog = unread >= BACKLOG_BYTES || (connection->has_backlog && unread > 0);
    if (connection->has_backlog)
        connection->excused_ms = age_ms;

    const uint64_t bytes = connection->body_bytes;
    const uint64_t taken_ms = left_of(age_ms, connection->excused_ms);
    const bool is_slow =
        is_too_slow(taken_ms, config->header_timeout_ms, bytes, config->body_min_rate) ||
        (is_awaited && is_too_slow(taken_ms, SHORTAGE_GRACE_MS, bytes, config->response_min_rate));
    const bool is_late = age_ms > config->request_timeout_ms &&
                         !body_may_take_longer(connection, config, age_ms, is_awaited);
    if (is_late || is_slow)
        return request_overdue_if(connection, /* overdue */ true);
    if (!read_tcp_state(connection, age_ms).peer_ended || connection_has_unread(connection))
        return CONNECTION_STAYS;
    /*
     * The client has stopped sending. Wait for one more check, because libmicrohttpd may have read
     * the rest of the body without having parsed it yet.
     */
    const bool is_first_time = extend_once(connection);
    return is_first_time ? CONNECTION_STAYS : CONNECTION_GONE;
}

/* Returns whether the client receives its response too slowly, or not at all. A response that is
 * charged to the memory budget must keep the minimum rate, and a higher one if another request
 * waits for that memory (`is_awaited`). For a small response only the total time is limited. */
static bool response_is_overdue(struct connection *connection, const struct service_config *config,
                                uint64_t now_ms, uint64_t age_ms, bool is_awaited)
{
    struct tcp_state tcp = read_tcp_state(connection, age_ms);
    uint64_t bytes = connection->response_bytes;
    if (response_idle_ms(connection, &tcp, now_ms) > config->idle_timeout_ms)
        return true;
    if (connection->is_charged) {
        bytes = left_of(tcp.acked_bytes, connection->acked_before);
        if (is_awaited && is_too_slow(age_ms, SHORTAGE_GRACE_MS, bytes, config->response_min_rate))
            return true;
    }
    return is_too_slow(age_ms, config->idle_timeout_ms, bytes, config->body_min_rate);
}

static bool token_is_overdue(const struct connection *connection, uint64_t now_ms,
                             const struct shortage *shortage)
{
    return now_ms > connection->token_due_ms ||
           (shortage->of_connections && now_ms > connection->unauthenticated_ms + FIRST_REQUEST_MS);
}

enum connection_action connection_check(struct connection *connection,
                                        const struct service_config *config, uint64_t now_ms,
                                        const struct shortage *shortage)
{
    const uint64_t age_ms = left_of(now_ms, connection->since_ms);
    if (connection->is_unauthenticated && token_is_overdue(connection, now_ms, shortage))
        return CONNECTION_OVERDUE;

    /* An idle Redis connection stays open, unless connections are short. */
    if (connection->may_idle && connection->phase <= CONNECTION_IDLE)
        return overdue_if(shortage->of_connections && age_ms > config->idle_timeout_ms &&
                          !connection_has_unread(connection));
    switch (connection->phase) {
    case CONNECTION_NEW:
    case CONNECTION_IDLE:
    case CONNECTION_HEADER:
        return check_header(connection, config, now_ms, age_ms);
    case CONNECTION_BODY:
        return check_body(connection, config, age_ms, shortage->of_bodies);
    case CONNECTION_WORK:
    case CONNECTION_STREAM:
    case CONNECTION_FOLLOW:
    case CONNECTION_HALF_CLOSED:
        return CONNECTION_STAYS; /* connection_check_work and the loop check these */
    case CONNECTION_RESPONSE:
        return overdue_if(
            response_is_overdue(connection, config, now_ms, age_ms, shortage->of_responses));
    }
    return CONNECTION_STAYS;
}

bool socket_input_has_ended(int fd)
{
    struct pollfd polled = {.fd = fd, .events = POLLRDHUP};
    return poll(&polled, 1, 0) > 0;
}

/* Returns whether the client has disconnected while its request waits. Nobody reads from the socket
 * then, so this polls it. A client that has only closed its sending side counts as gone after
 * HALF_CLOSED_WORK_MS, or at once during a scan. */
static bool peer_has_gone(const struct connection *connection, uint64_t age_ms)
{
    const bool heeds_half_close = connection->phase == CONNECTION_WORK && !connection->is_short &&
                                  (connection->is_scan || age_ms > HALF_CLOSED_WORK_MS);
    struct pollfd polled = {.fd = connection->fd, .events = heeds_half_close ? POLLRDHUP : 0};
    return poll(&polled, 1, 0) > 0;
}

/*
 * Updates how many milliseconds a client lags behind a stream's minimum rate. The lag grows while
 * data is waiting to be sent, and shrinks as the client receives bytes. A burst can put the client
 * at most `max_ms` ahead. Only the result is limited, not what the bytes earn: after a late check,
 * they have to make up for any time that has passed.
 */
static void update_lag(int64_t *lag_ms, uint64_t passed_ms, uint64_t taken_bytes,
                       uint64_t bytes_per_s, uint64_t max_ms)
{
    if (bytes_per_s == 0)
        return;
    int64_t limit_ms = (int64_t)max_ms;
    uint64_t earned_ms =
        taken_bytes / bytes_per_s * 1000 + taken_bytes % bytes_per_s * 1000 / bytes_per_s;
    int64_t lag = *lag_ms + (int64_t)passed_ms - (int64_t)earned_ms;
    if (lag > 2 * limit_ms) /* well beyond the lag at which a stream is cancelled */
        lag = 2 * limit_ms;
    *lag_ms = lag < -limit_ms ? -limit_ms : lag;
}

/* Returns why a stream has to be cancelled: its client reads nothing, or too slowly. A stream pins
 * a snapshot and holds a permit that others may need. So it has a minimum rate, and a higher one
 * while another request waits (`is_awaited`). */
static enum cancel_reason check_stream(struct connection *connection,
                                       const struct service_config *config, uint64_t now_ms,
                                       uint64_t age_ms, bool is_awaited)
{
    struct tcp_state tcp = read_tcp_state(connection, age_ms);
    if (connection->acked_ms != 0) { /* this is not the first check */
        /* Time in which the server had nothing to send does not count against the client. */
        uint64_t passed_ms = connection->starved ? 0 : now_ms - connection->last_seen_ms;
        uint64_t taken = tcp.acked_bytes - connection->acked_bytes;
        update_lag(&connection->lag_ms, passed_ms, taken, config->body_min_rate,
                   config->stream_idle_ms);
        update_lag(&connection->shortage_lag_ms, passed_ms, taken, config->response_min_rate,
                   config->stream_idle_ms);
    }
    connection->last_seen_ms = now_ms;
    if (response_idle_ms(connection, &tcp, now_ms) > config->stream_idle_ms)
        return CANCEL_STUCK;
    bool is_slow = connection->lag_ms > (int64_t)config->stream_idle_ms ||
                   (is_awaited && connection->shortage_lag_ms > (int64_t)SHORTAGE_GRACE_MS);
    return is_slow ? CANCEL_SLOW : CANCEL_NONE;
}

/* Returns why a subscriber of the change feed has to be cancelled, or CANCEL_NONE. It only has to
 * keep reading. A minimum rate applies only while it holds what another request waits for
 * (`is_awaited`). */
static enum cancel_reason check_subscriber(struct connection *connection,
                                           const struct service_config *config, uint64_t now_ms,
                                           bool is_awaited)
{
    /* The client has received all that was sent. The first test spares idle ones a system call. */
    if (connection->taken_bytes == connection->response_bytes || has_caught_up(connection)) {
        connection->taken_bytes = connection->response_bytes;
        connection->acked_ms = 0;
        connection->lag_ms = connection->shortage_lag_ms = 0;
        return CANCEL_NONE;
    }

    const enum cancel_reason reason =
        check_stream(connection, config, now_ms, /* age_ms */ 0, is_awaited);

    /* A merged stream is no subscriber: its parts hold snapshots, so it has their minimum rate. */
    const bool has_min_rate = is_awaited || connection->is_merged_whole;
    return reason == CANCEL_SLOW && !has_min_rate ? CANCEL_NONE : reason;
}

enum cancel_reason connection_check_work(struct connection *connection,
                                         const struct service_config *config, uint64_t now_ms,
                                         const struct shortage *shortage)
{
    const uint64_t age_ms = left_of(now_ms, connection->since_ms);
    if (connection->cancel == NULL || connection->phase < CONNECTION_WORK) /* nothing runs */
        return CANCEL_NONE;
    if (connection->phase == CONNECTION_FOLLOW)
        return check_subscriber(connection, config, now_ms,
                                shortage->of_feed || shortage->of_streams);
    if (connection->alarm_ms != 0) /* the request sleeps, and has a deadline of its own */
        return CANCEL_NONE;
    if (age_ms > config->stream_timeout_ms)
        return CANCEL_TIMED_OUT;
    if (connection->phase != CONNECTION_STREAM)
        return peer_has_gone(connection, age_ms) ? CANCEL_CLIENT_GONE : CANCEL_NONE;

    /* A stream keeps deleted data on the disk, and a node with a full disk serves nobody. So cancel
     * the streams that are older than the shortage. A newer one may be rescuing the node's data, so
     * it only gets the higher minimum rate. */
    const bool lacks_space = shortage->of_space_ms != 0;
    if (lacks_space && now_ms - age_ms <= shortage->of_space_ms)
        return CANCEL_NO_SPACE;
    if (connection->is_merged_part)
        return CANCEL_NONE;
    return check_stream(connection, config, now_ms, age_ms,
                        shortage->of_streams || shortage->of_tombstones || lacks_space);
}

void connection_shut(struct connection *connection)
{
    connection->shut = true;
    shutdown(connection->fd, SHUT_RDWR);
}

bool connection_is_quiet(const struct connection *connection, uint64_t now_ms)
{
    bool is_fresh =
        connection->phase == CONNECTION_NEW && now_ms < connection->since_ms + FIRST_REQUEST_MS;
    return connection->phase <= CONNECTION_IDLE && !is_fresh && !connection_has_unread(connection);
}
