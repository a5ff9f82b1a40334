/*
 * service/net/connection_state.h: one client connection of either port: the phase of its current
 * request, and whether that has exceeded its time limit. A timeout for inactivity would not do,
 * because a client could defeat it by sending a byte now and then. This file uses only the socket
 * and the settings, not the request. For the event loop's thread only.
 */
#ifndef SERVICE_NET_CONNECTION_STATE_H
#define SERVICE_NET_CONNECTION_STATE_H

#include <netinet/in.h>
#include <stdatomic.h>
#include <stdint.h>

#include "service/config/config.h"
#include "service/config/tls.h"
#include "service/config/token_auth.h"
#include "service/counters/request_meter.h"
#include "service/quota/resource_quota.h"

enum connection_phase {
    CONNECTION_NEW,         /* before the first request */
    CONNECTION_IDLE,        /* between requests */
    CONNECTION_HEADER,      /* a part of a request's header has been received */
    CONNECTION_BODY,        /* the header is complete, the body is being received */
    CONNECTION_WORK,        /* the request is complete, its response is not ready */
    CONNECTION_RESPONSE,    /* the response is being sent */
    CONNECTION_STREAM,      /* the response is being sent while it is produced */
    CONNECTION_FOLLOW,      /* the same, but the response has no end, and may be silent for long */
    CONNECTION_HALF_CLOSED, /* the protocol is done with it, and further input is discarded */
};

struct connection {
    struct connection *prev, *next;
    int fd;          /* borrowed from the protocol */
    bool is_watched; /* by event_loop_watch */
    bool shut;       /* shut down already; the protocol will close it */
    bool may_idle;   /* its client expects that an idle connection stays open, as with Redis */
    union connection_address {
        struct sockaddr any;
        struct sockaddr_in v4;
        struct sockaddr_in6 v6;
    } address; /* of the client; zeroed unless it is one of IP */

    /* The kernel counts the bytes that are received and acknowledged. That is so for Linux's TCP,
     * but not for Unix sockets or under gVisor. There, the next two fields take its place. */
    bool has_tcp_counters;
    uint64_t sent_bytes; /* the protocol adds what it passes to the socket of any long response */
    struct tls_input tls_input;

    /* It needs a token, and has shown none, or one that has been revoked since. */
    bool is_unauthenticated;
    uint64_t unauthenticated_ms; /* since when */
    uint64_t token_due_ms;       /* it is shut unless it has shown a token by then */
    uint64_t read_before;        /* connection_bytes_read when that time began */
    unsigned tries;              /* unauthenticated requests, and those with a wrong token */
    struct token token;          /* the last valid one; zeroed if there is none */

    struct reservation place; /* among max_connections; empty while it is unauthenticated */
    /* Borrowed: what its request or session holds, by enum resource; NULL: it has none. */
    const struct reservation *held;

    _Atomic int *cancel; /* borrowed: the flag of the work that runs for it; NULL: none */
    uint64_t alarm_ms;   /* when its request, which sleeps, wakes at the latest; 0: it is awake */
    enum connection_phase phase;
    uint64_t since_ms; /* when the phase began */
    bool is_short;     /* WORK: it only waits for other writes, so a half-close never cancels it */
    bool is_scan;      /* WORK: it is cancelled as soon as the client closes its sending side */
    bool is_extended;  /* NEW, IDLE, HEADER, BODY: the deadline was already extended once */
    uint64_t body_bytes;     /* BODY: bytes received so far */
    bool has_backlog;        /* BODY: the server is behind with reading the body */
    uint64_t excused_ms;     /* BODY: the age of the phase when that was last so */
    uint64_t response_bytes; /* RESPONSE: body size; STREAM: bytes produced so far */
    bool is_charged;         /* RESPONSE: the response is charged to the service's memory budget */
    uint64_t acked_before;   /* RESPONSE, if charged: bytes written before this response */
    uint64_t acked_bytes;    /* RESPONSE, STREAM: total bytes that the client has acknowledged */
    uint64_t acked_ms; /* RESPONSE, STREAM: when acked_bytes last increased; 0: not checked yet */
    uint64_t taken_bytes; /* FOLLOW: response_bytes when the client last had all of them */
    bool starved;         /* STREAM: there is no data to send yet */
    /* STREAM: another node merges it with the streams of other groups, and reads it only when its
     * keys are next. That node watches the client's rate instead. */
    bool is_merged_part;
    bool is_merged_whole;  /* FOLLOW: it is the result of such a merge */
    uint64_t last_seen_ms; /* STREAM: when it was last checked; HALF_CLOSED: its last input */
    /* STREAM, FOLLOW: how far the client lags behind body_min_rate and response_min_rate,
     * respectively */
    int64_t lag_ms, shortage_lag_ms;
};

#define UNAUTHENTICATED_TRIES 10u
#define UNAUTHENTICATED_BYTES (16u << 10) /* of a command or a body */

/* Returns whether the connection has to be closed after its current response. */
static inline bool connection_is_out_of_tries(const struct connection *connection)
{
    return connection->tries >= UNAUTHENTICATED_TRIES;
}

/* The connections of an event loop. A zeroed list is empty. */
struct connection_list {
    struct connection *oldest, *newest;
    size_t count;
};
void connection_list_add(struct connection_list *list, struct connection *connection);
void connection_list_remove(struct connection_list *list, struct connection *connection);

/* Gives a new connection its socket, and finds out whether that has TCP counters. */
void connection_set_socket(struct connection *connection, int fd);

/* Begins a phase, and resets all that the time limits of the previous one have counted. */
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

enum connection_action {
    CONNECTION_STAYS,
    CONNECTION_GONE,    /* the client has disconnected before it sent a whole request */
    CONNECTION_OVERDUE, /* the connection has exceeded a time limit */
};

/* What is in short supply, and held by a connection. Stricter limits then apply to it. */
struct shortage {
    bool of_connections; /* unauthenticated and idle connections time out */
    bool of_bodies;      /* for these, response_min_rate applies */
    bool of_responses;
    bool of_streams;
    bool of_feed;
    bool of_tombstones;   /* range tombstones, which any stream's snapshot keeps alive */
    uint64_t of_space_ms; /* since when the node cannot apply entries for lack of space; or 0 */
};

/* Checks the time limits that apply while a connection is idle, receives a request or sends a
 * finished response. Returns whether and why the caller has to shut it. Also detects that an idle
 * one has begun a request. */
enum connection_action connection_check(struct connection *connection,
                                        const struct service_config *config, uint64_t now_ms,
                                        const struct shortage *shortage);
/* Checks the limits of the work or the stream that runs for the connection. Returns why it has to
 * be cancelled, or CANCEL_NONE. */
enum cancel_reason connection_check_work(struct connection *connection,
                                         const struct service_config *config, uint64_t now_ms,
                                         const struct shortage *shortage);

#define CONNECTION_ADDRESS_BYTES 96u
/* Writes the client's address and port, or "local". */
void connection_describe(const union connection_address *address,
                         char ret_text[CONNECTION_ADDRESS_BYTES]);

/* Returns how many bytes have been read from the socket, or a few less. Returns 0 if it has
 * neither TCP counters nor TLS. */
uint64_t connection_bytes_read(const struct connection *connection);
/* Shuts a connection that has sent more than a TLS handshake and authentication need. Call it only
 * until those are done. It counts at the socket, because GnuTLS silently buffers up to 16 MiB of a
 * message. */
void connection_limit_input(struct connection *connection);

/* Returns whether the kernel has received data that has not been read. */
bool connection_has_unread(const struct connection *connection);

/* Shuts the socket down. The protocol sees that as an event, and closes the connection. */
void connection_shut(struct connection *connection);

/* Returns whether the client has disconnected or closed its sending side, which look the same until
 * something is sent to it. Thread safe. */
bool socket_input_has_ended(int fd);

/*
 * Returns whether the connection is idle: no request is in progress and there is no unread data. A
 * client that has just connected does not count as idle, because a request is expected soon.
 */
bool connection_is_quiet(const struct connection *connection, uint64_t now_ms);

#endif
