/*
 * service/net/event_loop.h: an event loop: a thread that accepts the connections of one listener,
 * waits for their sockets, enforces their limits and deadlines, and drains them at the end. It
 * reads no request; a protocol does that, in callbacks. event_loop.c describes an iteration.
 *
 * An event loop and everything that belongs to it are for its thread only, except for functions and
 * fields that say otherwise.
 */
#ifndef SERVICE_NET_EVENT_LOOP_H
#define SERVICE_NET_EVENT_LOOP_H

#include <pthread.h>
#include <stdatomic.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/socket.h>

#include "base/status.h"
#include "service/config/current_settings.h"
#include "service/config/limits.h"
#include "service/counters/request_meter.h"
#include "service/net/audit_log.h"
#include "service/net/connection_state.h"
#include "service/scheduler/mailbox.h"
#include "service/state/service.h"

struct event_loop;

/* What a port speaks. All callbacks but `init` and `deinit` run on the loop's thread. */
struct protocol {
    const char *name; /* of the threads */
    /* The size of the protocol's own struct, whose first member is the struct event_loop. */
    size_t loop_bytes;
    /* Set up and release the rest of that struct, which begins zeroed. `deinit` is called even if
     * `init` has failed, and never while the loop has connections. */
    enum varve_status (*init)(struct event_loop *loop);
    void (*deinit)(struct event_loop *loop);

    /* Takes ownership of a new non-blocking socket, and calls event_loop_add for it. */
    void (*on_accept)(struct event_loop *loop, int fd, const struct sockaddr *address,
                      socklen_t address_size);
    /* Notes the epoll events of a watched connection. It must not remove any connection. */
    void (*on_event)(struct event_loop *loop, struct connection *connection, uint32_t events);
    /* Called for each request that the store or a worker has delivered to the mailbox. */
    void (*on_delivered)(struct event_loop *loop, struct varve_write_request *request);
    /* Gives each connection that is ready one time slice, and removes those that have ended.
     * Returns true if it has more to do without a further event. */
    bool (*serve)(struct event_loop *loop);
    /* Called for each connection twice a second. It must not remove any connection. May be NULL. */
    void (*on_tick)(struct event_loop *loop, struct connection *connection);
    /* Wakes the connection's request (event_loop_set_alarm). NULL if the protocol sets no alarm. */
    void (*on_alarm)(struct connection *connection);
    /* Notes that the connection's token has expired, or was revoked or changed. It must not remove
     * any connection. May be NULL. */
    void (*on_revoked)(struct connection *connection);
};

struct event_loop {
    const struct protocol *protocol;
    struct service *service; /* borrowed */
    unsigned index;          /* position among the loops of its port */

    /* used by any thread */
    struct mailbox mailbox; /* other threads only deliver to it or wake the loop */
    struct meter meter;
    _Atomic uint64_t heartbeat_ms;    /* when the last iteration began */
    _Atomic uint64_t drain_until_ms;  /* 0: not draining */
    _Atomic uint64_t interrupt_at_ms; /* while draining: when long waits are interrupted */

    /* for the protocol to read */
    struct settings *settings;     /* holds a reference; refreshed in every iteration */
    uint64_t next_token_expiry_ms; /* Unix time: the earliest among its connections; 0: none */
    uint64_t now_us, now_ms;       /* when this iteration began */

    /* for the protocol to write */
    struct audit_log audit;
    int library_fd;   /* borrowed: a library's own epoll descriptor, to wait for too; -1: none */
    int peer_fd;      /* borrowed: the same, for requests to other nodes */
    size_t offloaded; /* requests that other threads will deliver; the loop waits for them */
    /* Set by `serve`: input can wait for the next delivery, though at most a millisecond. */
    bool awaits_delivery;
    /* Set by `serve`: it may have work that no event announces, so it is called again soon. */
    bool sleeps_briefly;

    /* private */
    pthread_t thread;
    bool has_thread;
    int epoll_fd;
    int listen_fd;         /* owned; -1 after it was closed */
    bool is_accepting;     /* epoll watches the listener */
    bool shares_listener;  /* with the other loops of its port */
    uint64_t accept_at_ms; /* when a pause in accepting ends */
    struct log_limit accept_warnings, slow_requests;
    struct connection_list connections, half_closed;
    uint64_t ticked_ms;
    uint64_t quiet_ms; /* when a poll last found no event in `epoll_fd`; 0: it found one */
    uint64_t alarm_ms; /* no connection's alarm is due before */
};

/* Creates an event loop that serves the connections of `listen_fd`, which it owns even on failure.
 * `protocol` must be static. VARVE_NO_MEMORY, VARVE_NO_FILES, VARVE_IO. Caller frees with
 * event_loop_free once no other thread can deliver to the loop. */
MUST_CHECK enum varve_status event_loop_new(const struct protocol *protocol,
                                            struct service *service, unsigned index, int listen_fd,
                                            struct event_loop **ret_loop);
void event_loop_free(struct event_loop *loop); /* accepts NULL */

/* Starts the thread. Fails with VARVE_NO_THREADS. To end the thread, call event_loop_drain and then
 * event_loop_join. */
MUST_CHECK enum varve_status event_loop_start(struct event_loop *loop);

/* Starts a graceful shutdown and returns at once. The loop closes the listener and idle
 * connections, lets requests in flight finish until `until_ms` (of monotonic_ms), then cancels
 * their work, closes all connections and ends the thread. Writes that have begun to commit are
 * always finished. From `interrupt_at_ms` on, waits for flushes, compactions and backups are
 * interrupted (varve_interrupt), so that there is time to respond. Any thread. */
void event_loop_drain(struct event_loop *loop, uint64_t interrupt_at_ms, uint64_t until_ms);
void event_loop_join(struct event_loop *loop); /* does nothing if the thread was not started */

/* The functions below are for protocols. */

/* Adds a zeroed connection for the socket `fd`, and watches its deadlines from now on. Returns
 * false if it is beyond max_connections, so that the protocol has to refuse it. For a client that
 * needs a token, event_loop_identify decides that later. If there is no room even to refuse the
 * client, the connection is also shut. */
bool event_loop_add(struct event_loop *loop, struct connection *connection, int fd,
                    const struct sockaddr *address);
/* Forgets a connection, just before the protocol closes its socket. If the client `may_send` more,
 * the loop keeps the connection half-closed for a while, so that the last response is not lost. */
void event_loop_remove(struct event_loop *loop, struct connection *connection, bool may_send);

/* Records that the client has shown `token`, which is NULL if the server needs none, and counts the
 * connection towards that token's share of max_connections. Returns false if the share is used up;
 * the connection is then unauthenticated. With `is_exempt`, it is let in uncounted instead. If new
 * settings later revoke the token, or it expires, the loop sets the connection's `cancel` to
 * CANCEL_REVOKED and makes it unauthenticated. A request in progress then has half a second to end.
 * A connection is rejected instead of queued, because its token is unknown until its header is
 * read. */
bool event_loop_identify(struct event_loop *loop, struct connection *connection,
                         const struct token *token, bool is_exempt);
/* Makes the connection unauthenticated, and gives it `timeout_ms` to show a token. Does nothing if
 * the server needs no tokens. */
void event_loop_forget_token(struct event_loop *loop, struct connection *connection,
                             uint64_t timeout_ms);

/* Takes up new settings, which invalidates pointers into the old ones, and ends the use of revoked
 * and expired tokens. Each iteration begins with it. A protocol also calls it between receiving a
 * request and checking its token, because the request may have been sent after a change that the
 * iteration has not seen. */
void event_loop_follow_settings(struct event_loop *loop);

static inline bool event_loop_is_slow(const struct event_loop *loop, uint64_t duration_us)
{
    return duration_us > loop->settings->config.slow_request_ms * 1000;
}

/* Returns false if a request that has taken this long gets no line, so it need not be described. */
static inline bool event_loop_may_log(const struct event_loop *loop, uint64_t duration_us)
{
    return config_logs_keys(&loop->settings->config) || event_loop_is_slow(loop, duration_us);
}

/* Writes the line of a finished request if request_log selects it, and adds the client's address.
 * Hides the keys unless config_logs_keys; the caller must then keep them out of the target. */
void event_loop_log_request(struct event_loop *loop, const union connection_address *address,
                            bool is_write, struct logger_request line);

/* Has `on_alarm` called within 20 ms after `at_ms`, or when the connection's token is revoked.
 * Until the protocol clears `connection->alarm_ms`, no time limit applies to the connection's work,
 * and the protocol has to watch for its end. */
void event_loop_set_alarm(struct event_loop *loop, struct connection *connection, uint64_t at_ms);

/* Has `on_event` called for the socket's epoll `events`, until event_loop_unwatch or
 * event_loop_remove. Returns false if the kernel has no memory for that. */
bool event_loop_watch(struct event_loop *loop, struct connection *connection, uint32_t events);
void event_loop_unwatch(struct event_loop *loop, struct connection *connection);

#endif
