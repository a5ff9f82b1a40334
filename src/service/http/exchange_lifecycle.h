/*
 * service/http/exchange_lifecycle.h: decides when an exchange (the state of a request) is freed.
 * Two parties can use an exchange at the same time: its connection, and another thread (the store,
 * a worker or a scanner). The exchange is "offloaded" until that thread delivers it back to the
 * event loop, which happens exactly once. Either party may finish first. This state machine tells
 * the caller what to do in each case and has no side effects. For the event loop's thread only.
 */
#ifndef SERVICE_HTTP_EXCHANGE_LIFECYCLE_H
#define SERVICE_HTTP_EXCHANGE_LIFECYCLE_H

enum lifecycle_peer {
    LIFECYCLE_GONE,      /* no connection uses the exchange */
    LIFECYCLE_RUNS,      /* libmicrohttpd is processing the request */
    LIFECYCLE_LINGERS,   /* the connection waits for delivery without suspending; it may close */
    LIFECYCLE_SUSPENDED, /* the connection waits for delivery; it cannot close until resumed */
};

/* Tracks who uses an exchange. A zeroed struct means that it is unused. */
struct lifecycle {
    enum lifecycle_peer peer;
    bool offloaded;
};

/* What the caller has to do. */
enum lifecycle_action {
    LIFECYCLE_KEEP,       /* nothing: the other party still uses the exchange */
    LIFECYCLE_ASK,        /* the connection is not suspended: its handler runs next iteration */
    LIFECYCLE_RESUME,     /* the connection was suspended: resume it */
    LIFECYCLE_CLOSE_SCAN, /* the exchange is unused: pass it to a scanner to free the iterator */
    LIFECYCLE_RELEASE,    /* the exchange is unused: free everything that it holds */
};

/* A connection starts to use the exchange. */
void lifecycle_begin(struct lifecycle *life);
/* Another thread starts to use the exchange. This may also happen after the connection has closed,
 * when a scanner has to free the iterator. */
void lifecycle_offload(struct lifecycle *life);
/* The connection waits for the delivery without being suspended. The exchange must be offloaded. */
void lifecycle_linger(struct lifecycle *life);
/* The connection is suspended until the delivery. The exchange must be offloaded, and `peer` must
 * be LIFECYCLE_RUNS or LIFECYCLE_LINGERS. */
void lifecycle_suspend(struct lifecycle *life);

/* The other thread has delivered the exchange back. `has_iterator` tells whether the exchange's
 * scan has an open iterator. */
enum lifecycle_action lifecycle_deliver(struct lifecycle *life, bool has_iterator);
/* The request has ended, or its connection has closed. `has_iterator` is ignored while the exchange
 * is offloaded. */
enum lifecycle_action lifecycle_close(struct lifecycle *life, bool has_iterator);

#endif
