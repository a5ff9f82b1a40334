/*
 * service/net/connection.h: one client connection: the phase of its current request, and whether
 * that has exceeded its time limit. libmicrohttpd's own timeout only detects inactivity, so a
 * client could defeat it by sending a byte now and then. This file uses only the socket and the
 * settings, not the request. For the event loop's thread only.
 */
#ifndef SERVICE_NET_CONNECTION_H
#define SERVICE_NET_CONNECTION_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#include "service/config/config.h"
#include "service/core/meter.h"

struct MHD_Connection;
struct scan;
struct settings;

enum connection_phase {
    CONNECTION_NEW,      /* before the first request */
    CONNECTION_IDLE,     /* between requests */
    CONNECTION_HEADER,   /* a part of a request's header has been received */
    CONNECTION_BODY,     /* the header is complete, the body is being received */
    CONNECTION_WORK,     /* the request is complete, its response is not ready */
    CONNECTION_RESPONSE, /* the response is being sent */
    CONNECTION_STREAM,   /* the response is being sent while it is produced */
};

/* The TLS handshake state of a connection. A zeroed struct means no handshake. */
struct handshake {
    struct MHD_Connection *connection; /* borrowed */
    struct handshake *next;            /* link in the `running` list */
    bool is_suspended;
};

struct connection {
    struct connection *prev, *next;
    struct settings *settings; /* reference that keeps the TLS certificate alive; may be NULL */
    int fd;                    /* borrowed from libmicrohttpd */
    bool over_limit;           /* exceeds the connection limit: gets a 503 and is closed */
    bool shut;                 /* shut down already; libmicrohttpd will close it */
    bool request_read;         /* the last request has been received completely */
    void *request;             /* borrowed: the HTTP request in progress; NULL: none */
    struct scan *scan;         /* borrowed: the running scan of its request; NULL: none */
    atomic_bool *abandoned;    /* borrowed: to be set when the client disconnects; NULL: none */
    enum connection_phase phase;
    uint64_t since_ms;       /* when the phase began */
    bool is_extended;        /* NEW, IDLE, HEADER, BODY: the deadline was already extended once */
    uint64_t body_bytes;     /* BODY: bytes received so far */
    uint64_t response_bytes; /* RESPONSE: body size; STREAM: bytes given to libmicrohttpd so far */
    bool is_charged;         /* RESPONSE: the response is charged to the service's memory budget */
    uint64_t acked_before;   /* RESPONSE, if charged: bytes written before this response */
    uint64_t acked_bytes;    /* RESPONSE, STREAM: total bytes that the client has acknowledged */
    uint64_t acked_ms;  /* RESPONSE, STREAM: when acked_bytes last increased; 0: not checked yet */
    bool starved;       /* STREAM: there is no data to send yet */
    uint64_t looked_ms; /* STREAM: when it was last checked */
    /* STREAM: how far the client lags behind body_min_rate and response_min_rate, respectively */
    int64_t lag_ms, busy_lag_ms;
    struct handshake handshake;
};

/* The connections of an event loop. A zeroed list is empty. */
struct connection_list {
    struct connection *first;
    size_t count;
};
void connection_list_add(struct connection_list *list, struct connection *connection);
void connection_list_remove(struct connection_list *list, struct connection *connection);

void connection_enter(struct connection *connection, enum connection_phase phase, uint64_t now_ms);
/* Enters CONNECTION_RESPONSE with a response that is charged to the service's memory budget, so
 * that a minimum rate applies to it. */
void connection_enter_charged_response(struct connection *connection, uint64_t now_ms);

#define CONNECTION_CHECK_MS 500u /* how often an event loop checks its connections */

/*
 * Extends the deadlines of requests being received if the server was paused, that is, if more than
 * two check intervals have passed since `checked_ms`. Call this before each round of checks;
 * `checked_ms` is the time of the previous round.
 */
void connection_list_skip_pause(struct connection_list *list, uint64_t checked_ms, uint64_t now_ms);

enum connection_verdict {
    CONNECTION_STAYS,
    CONNECTION_GONE,    /* the client has disconnected before it sent a whole request */
    CONNECTION_OVERDUE, /* the connection has exceeded a time limit */
};
/* Checks the time limits of a connection. Also detects that an idle connection has begun a request.
 * `budget_full`: other responses did not fit into the memory budget, so a higher minimum rate
 * applies to charged responses. */
enum connection_verdict connection_check(struct connection *connection,
                                         const struct service_config *config, uint64_t now_ms,
                                         bool budget_full);

/* Returns why the connection's scan has to be cancelled, or SCAN_RUNS. `slots_full`: all slots for
 * streams are in use. */
enum scan_cut connection_check_scan(struct connection *connection,
                                    const struct service_config *config, uint64_t now_ms,
                                    bool slots_full);

/* Returns whether the kernel has received data that has not been read. */
bool connection_has_unread(const struct connection *connection);

/* Returns whether the client has closed its sending side. This check is needed while a request
 * waits, because libmicrohttpd does not read from the connection then. */
bool connection_peer_has_gone(const struct connection *connection);

/* Shuts the socket down. libmicrohttpd notices that in its next run and closes the connection. */
void connection_shut(struct connection *connection);

/*
 * Returns whether the connection is idle: no request is in progress and there is no unread data. A
 * client that has just connected does not count as idle, because a request is expected soon.
 */
bool connection_is_quiet(const struct connection *connection, uint64_t now_ms);

#endif
