/*
 * service/http/mhd.h: runs a libmicrohttpd instance on an event loop: gives it
 * the loop's connections, and suspends those that wait for other threads. It leaves requests to
 * callbacks. For the event loop's thread only.
 */
#ifndef SERVICE_HTTP_MHD_H
#define SERVICE_HTTP_MHD_H

#include <microhttpd.h>
#include <stddef.h>
#include <stdint.h>

#include <varve/async.h>

#include "base/status.h"
#include "service/http/exchange_lifecycle.h"
#include "service/net/event_loop.h"
#include "service/scheduler/hold.h"

struct exchange;
struct peer_calls;

/* libmicrohttpd's callbacks for a request, with the event loop as context. on_target runs when the
 * request line has been received. on_request runs when more of the request has been received, or
 * its wait is over. on_completed runs when the request has ended. on_unreadable_body runs
 * outside of the library, just before the connection is closed, and may tell the client why. */
struct mhd_calls {
    void *(*on_target)(void *loop, const char *target, struct MHD_Connection *connection);
    MHD_AccessHandlerCallback on_request;
    MHD_RequestCompletedCallback on_completed;
    void (*on_unreadable_body)(struct exchange *exchange);
};

struct http_connection {
    struct connection peer;
    struct MHD_Connection *handle; /* borrowed */
    struct settings *settings;     /* reference that keeps the TLS certificate alive; may be NULL */
    void *request;                 /* borrowed: the request in progress; NULL: none */
    bool request_read;             /* the last request has been received completely */
    struct hold next_hold;         /* of a request that was sent behind it */

    bool has_spin_check; /* it is in its loop's list `spin_checks` */
    struct http_connection *next_spin_check;
    uint64_t checked_body_bytes; /* a body is checked until so much of it has been received */
    uint64_t progress;           /* a sum of byte counts that changes while a body advances */
    unsigned stalled_runs;       /* libmicrohttpd's runs since that has changed */
};

struct http_loop {
    struct event_loop loop;
    const struct mhd_calls *calls;
    struct MHD_Daemon *daemon;
    /* The TLS handshakes and bodies to check after libmicrohttpd's current or next run. */
    struct http_connection *spin_checks;
    /* libmicrohttpd's last run did more than call the handlers of lingering requests. All callbacks
     * but those calls set it. */
    bool has_progressed;
    size_t lingering;      /* waiting requests whose connections are not suspended */
    uint64_t responded_us; /* when the last response was recorded */
    uint64_t serial;       /* sequence number for the next request's ID */
    size_t exchanges;      /* number of exchanges in use; 0 when the loop has ended */
    struct exchange *spare_exchanges;
    size_t spare_exchange_count;
    struct peer_calls *peer_calls; /* owned by the proxy; NULL until a request is forwarded */
    _Atomic int end_of_waits; /* any thread: 1 + the code of http_end_waits; 0: none is pending */
};

static inline struct http_loop *http_loop_of(struct event_loop *loop)
{
    return container_of(loop, struct http_loop, loop);
}

static inline struct http_connection *http_connection_of(struct connection *peer)
{
    return container_of(peer, struct http_connection, peer);
}

/* Starts the loop's libmicrohttpd instance, without a thread or a listener of its own. `calls` must
 * be static. Fails like status_of_errno. Call mhd_stop even after a failure. */
MUST_CHECK enum varve_status mhd_start(struct event_loop *loop, const struct mhd_calls *calls);
void mhd_stop(struct event_loop *loop);

/* Gives libmicrohttpd an accepted socket. */
void mhd_add(struct event_loop *loop, int fd, const struct sockaddr *address, socklen_t size);
/* Keeps libmicrohttpd from spinning on the body that the connection is about to receive. Call it
 * again after the request has waited in the middle of its body. */
void mhd_expect_body(struct event_loop *loop, struct connection *peer, bool is_chunked);
/* Resumes a connection whose TLS handshake or body has waited for its socket. */
void mhd_resume_receiving(struct event_loop *loop, struct connection *peer);
/* Makes sure that libmicrohttpd closes a connection that has been shut, even if it has missed the
 * hang-up. Call it regularly. */
void mhd_time_out_if_shut(struct connection *peer);
/* Lets libmicrohttpd serve each ready connection once, and submits the writes of all of them.
 * Returns true if it should run again without waiting for an event. */
bool mhd_run(struct event_loop *loop);

/* Returns the state of libmicrohttpd's connection, or NULL if it has none and has to be closed. */
struct http_connection *mhd_connection_of(struct MHD_Connection *handle);

/* State of a request that waits for the store, a worker or a scanner. Zeroed means not waiting. */
struct request_wait {
    struct lifecycle life; /* state of the request and its connection */
    struct MHD_Connection *connection;
    unsigned iterations; /* loop iterations since request_wait_linger */
};

/* Records that the request now belongs to the store or another thread, which must deliver it to
 * the loop's mailbox exactly once. The loop does not exit until then. */
void request_wait_offload(struct event_loop *loop, struct request_wait *wait);
/* Suspends the connection of an offloaded request until it is delivered. */
void request_wait_suspend(struct request_wait *wait);
/* Like request_wait_suspend, for a wait that will probably end soon. The connection "lingers": it
 * is not suspended, which is expensive. So libmicrohttpd calls on_request or the reader of a stream
 * in every iteration, and these must call request_wait_keep_lingering until the wait is over. */
void request_wait_linger(struct event_loop *loop, struct request_wait *wait);
/* Counts an iteration of lingering, and suspends the connection after all if the wait lasts. */
void request_wait_keep_lingering(struct event_loop *loop, struct request_wait *wait);
/* Ends the wait when the request has been delivered, and lets its connection continue. Returns the
 * result of lifecycle_deliver. */
enum lifecycle_action request_wait_deliver(struct event_loop *loop, struct request_wait *wait,
                                           bool has_iterator);
/* Detaches `wait` from its connection, when the request has ended or the connection has closed.
 * Returns the result of lifecycle_close. */
enum lifecycle_action request_wait_close(struct event_loop *loop, struct request_wait *wait,
                                         bool has_iterator);

/* Makes sure that the kernel sends what libmicrohttpd has written to the connection. Call it at the
 * end of each response. A stream needs no earlier call, because only a small response is corked. */
void mhd_flush(struct connection *peer);

#endif
