/*
 * service/http/event_loop.h: a thread that serves connections. It drives its own libmicrohttpd
 * instance
 * ("the daemon" below), and has a mailbox for the results of asynchronous work. It tracks
 * connections and pending work, and leaves request handling to callbacks.
 *
 * An event loop and everything that belongs to it are for its thread only, except for functions
 * that say otherwise.
 */
#ifndef SERVICE_HTTP_EVENT_LOOP_H
#define SERVICE_HTTP_EVENT_LOOP_H

#include <microhttpd.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include <varve/async.h>

#include "base/status.h"
#include "service/core/meter.h"
#include "service/core/service.h"
#include "service/http/handshakes.h"
#include "service/http/lifecycle.h"
#include "service/log/logger.h"
#include "service/net/connection.h"
#include "service/net/half_closed.h"
#include "service/net/mailbox.h"

struct exchange;
struct settings;

/* State of a request that waits for the store, a worker or a scanner. Zeroed means not waiting. */
struct event_loop_wait {
    struct varve_write_request write; /* the wait ends when this arrives in the mailbox */
    struct lifecycle life;            /* state of the request and its connection */
    struct MHD_Connection *connection;
    unsigned turns; /* loop iterations since event_loop_linger */
};

/* Callbacks that are passed to event_loop_new. They run on the loop's thread. */
struct event_loop_calls {
    /* Callbacks of libmicrohttpd, with the loop as context. on_connection runs when a connection
     * begins or ends. on_target runs when the request line has been received. on_request runs when
     * more of the request has been received, or its wait is over. on_completed runs when the
     * request has ended. */
    MHD_NotifyConnectionCallback on_connection;
    void *(*on_target)(void *loop, const char *target, struct MHD_Connection *connection);
    MHD_AccessHandlerCallback on_request;
    MHD_RequestCompletedCallback on_completed;
    /*
     * Called when `wait->write` arrives in the mailbox. Returns the result of lifecycle_deliver.
     * The loop carries out LIFECYCLE_ASK and LIFECYCLE_RESUME. After any other result `wait` may
     * have been freed.
     */
    enum lifecycle_step (*on_delivered)(struct event_loop_wait *wait);
    /* Called twice a second. */
    void (*on_tick)(struct event_loop *loop);
    /*
     * Called in every iteration while the loop drains. Closes idle connections, or all of them if
     * the drain deadline has passed (`is_over`). Returns how many are open.
     */
    size_t (*on_drain)(struct event_loop *loop, bool is_over);
    /* Called at the end of the thread, when no connections and no waits are left. */
    void (*on_end)(struct event_loop *loop);
};

struct event_loop {
    const struct event_loop_calls *calls;
    struct service *service; /* borrowed */
    unsigned index;          /* position among the service's loops */
    struct MHD_Daemon *daemon;
    int listen_fd; /* owned; -1 after it was closed */
    int epoll_fd;  /* owned by the daemon */
    pthread_t thread;

    /* used by any thread */
    struct mailbox mailbox;           /* other threads only deliver to it or wake the loop */
    _Atomic uint64_t drain_until_ms;  /* 0: not draining */
    _Atomic uint64_t interrupt_at_ms; /* while draining: when long waits are interrupted */
    _Atomic uint64_t heartbeat_ms;
    struct meter meter;

    /* used by the loop's thread only */
    struct settings *settings; /* holds a reference; refreshed in every iteration */
    uint64_t now_us;           /* time of this iteration, or of its last response */
    uint64_t now_ms;           /* time of this iteration */
    uint64_t ticked_ms;        /* when on_tick was last called */
    bool is_stale;             /* time and settings may be outdated, as the daemon may have slept */
    bool resumed;              /* a wait has ended since the last run of the daemon */
    bool moved;                /* the daemon's last run did more than poll waiting requests */
    bool wakes_again;          /* the daemon has to run again at once */
    bool quiesced;             /* the listener is closed */
    bool accept_failed;        /* the daemon could not accept, and no connection has closed since */
    struct log_limit accept_warnings;
    size_t waiting;   /* offloaded commits and jobs that have not come back yet */
    size_t lingering; /* waiting requests whose connections are not suspended */

    /* state used by the modules that handle connections and requests */
    struct connection_list connections;
    struct handshakes handshakes;
    struct half_closed half_closed;               /* closed connections that are still read from */
    uint64_t refused_before;                      /* service->responses_refused at the last tick */
    uint64_t serial;                              /* sequence number for the next request's ID */
    struct log_limit denials[METER_DENIAL_COUNT]; /* log rate limit for each denial reason */
    size_t exchanges; /* number of exchanges in use; 0 when the loop has ended */
    struct exchange *spare_exchanges;
    size_t spare_exchange_count;
};

/* Creates an event loop that accepts connections from `listen_fd`. It owns `listen_fd`, even on
 * failure. `calls` must be static. VARVE_NO_MEMORY, VARVE_IO. Caller frees with event_loop_free
 * before the loop's thread starts or after it has been joined. */
MUST_CHECK enum varve_status event_loop_new(const struct event_loop_calls *calls,
                                            struct service *service, unsigned index, int listen_fd,
                                            struct event_loop **ret_loop);
void event_loop_free(struct event_loop *loop); /* accepts NULL */

/* Starts the thread. VARVE_IO. To end it, call event_loop_drain and then event_loop_join. */
MUST_CHECK enum varve_status event_loop_start(struct event_loop *loop);

/* Starts a graceful shutdown and returns at once. The loop closes the listener and idle
 * connections, lets requests in flight finish until `until_ms` (of service_clock_ms), then
 * closes all connections and ends the thread. Requests that wait for the store are always finished.
 * From `interrupt_at_ms` on, waits for flushes, compactions and backups are interrupted
 * (varve_interrupt), so that there is time to respond. Any thread. */
void event_loop_drain(struct event_loop *loop, uint64_t interrupt_at_ms, uint64_t until_ms);
void event_loop_join(struct event_loop *loop);

/*
 * Records that the daemon has done work, and refreshes the loop's time and settings if they are
 * stale. Each libmicrohttpd callback in event_loop_calls must call this before using the time or
 * the settings. The exception is on_request while the request waits after event_loop_linger.
 */
void event_loop_note_progress(struct event_loop *loop);

/*
 * Records that `wait->write` now belongs to the store or another thread, which must deliver it to
 * the loop's mailbox exactly once. The loop does not exit until then.
 */
void event_loop_offload(struct event_loop *loop, struct event_loop_wait *wait);
/* Suspends the wait's connection until `wait->write` is delivered. Call event_loop_offload
 * first. */
void event_loop_suspend(struct event_loop_wait *wait);
/*
 * Like event_loop_suspend, for requests that are likely to complete soon. The connection is not
 * suspended at first: libmicrohttpd calls on_request in every iteration, and on_request must call
 * event_loop_linger_on until the wait is over.
 */
void event_loop_linger(struct event_loop *loop, struct event_loop_wait *wait);
void event_loop_linger_on(struct event_loop *loop, struct event_loop_wait *wait);
/*
 * Detaches `wait` from its connection, when the request has ended or the connection has closed.
 * Returns the result of lifecycle_close.
 */
enum lifecycle_step event_loop_close(struct event_loop *loop, struct event_loop_wait *wait,
                                     bool has_iterator);
/* Queues a write. The loop submits all queued writes together at the end of this iteration. Call
 * event_loop_offload first. */
void event_loop_gather(struct event_loop *loop, struct varve_db *db,
                       struct varve_write_request *request);

#endif
