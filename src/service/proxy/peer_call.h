/*
 * service/proxy/peer_call.h: HTTP requests to other nodes for which no thread waits. An event loop
 * has one `struct peer_calls`, which keeps the connections. For that loop's thread only.
 */
#ifndef SERVICE_PROXY_PEER_CALL_H
#define SERVICE_PROXY_PEER_CALL_H

#include <stddef.h>
#include <stdint.h>

#include "base/buf.h"
#include "base/status.h"

#define PEER_CALL_LENGTH_UNKNOWN SIZE_MAX

struct peer_calls;

struct peer_calls_options {
    const char *ca_file; /* borrowed; "": the system's certificates */
    const char *own_url; /* borrowed: this node's peer_url; https:// rules out plain HTTP */
    bool insecure;       /* plain HTTP is allowed to any address, whatever `own_url` is */
    size_t idle_max;     /* connections that stay open without a call */
    uint64_t idle_ms;    /* a connection that was idle for longer is not used again */
};

/* Creates an event loop's HTTP client for calls to other nodes. VARVE_NO_MEMORY, VARVE_NO_FILES.
 * Caller frees with peer_calls_free, after all calls. */
MUST_CHECK enum varve_status peer_calls_new(const struct peer_calls_options *options,
                                            struct peer_calls **ret_calls);
void peer_calls_free(struct peer_calls *calls); /* accepts NULL */

/* Returns a descriptor that is readable while peer_calls_run has something to do. */
int peer_calls_fd(const struct peer_calls *calls);
/* Advances all calls, and never waits. Call it in each iteration of the loop, and at least four
 * times a second. Returns true if it has more to do at once. */
bool peer_calls_run(struct peer_calls *calls);

struct peer_request {
    const char *method;
    const char *url;           /* of the node */
    struct varve_slice target; /* path and query, which are sent as they are */
    struct varve_slice fields; /* lines as CURLOPT_HTTPHEADER takes them, each with a NUL */
    struct varve_slice body;   /* borrowed until the call ends; it has no data if there is none */
    bool writes;               /* it must not be sent twice */
};

/* To initialize, zero the struct and set the first three members. It must not move afterwards. */
struct peer_call {
    void (*wake)(void *context); /* called when the members below have changed */
    void *context;
    size_t body_limit; /* the transfer pauses while `body` has so many bytes */

    enum { PEER_CALL_RUNS, PEER_CALL_DONE, PEER_CALL_FAILED } state;
    bool is_sent;         /* the node may have received the request */
    bool is_paused;       /* by `body_limit` */
    bool has_large_body;  /* to send it may take long */
    uint64_t heard_ms;    /* by monotonic_ms: when it began or continued, or bytes last moved */
    unsigned http_status; /* 0 until the response's header is complete */
    size_t length;        /* Content-Length, or PEER_CALL_LENGTH_UNKNOWN */
    struct buf fields;    /* of the response: name and value in turns, each with a NUL */
    struct buf body;      /* what has arrived, and has not been taken */
    char failure[256];    /* why it has failed */

    /* private */
    struct peer_calls *calls;
    void *curl, *header_list;
    bool writes;
    uint64_t sent_bytes; /* of a large body */
};

/* Starts `request`, which peer_calls_run then sends. Any failure, also an immediate one, shows in
 * `call->state`. Call peer_call_deinit in any case. */
void peer_call_start(struct peer_calls *calls, const struct peer_request *request,
                     struct peer_call *call);
/* Fails a running call with this reason, and closes its connection. */
void peer_call_give_up(struct peer_call *call, const char *reason);
/* Ends a call whose remaining body is not needed. It counts as done, and keeps what has arrived. */
void peer_call_cut_short(struct peer_call *call);
void peer_call_deinit(struct peer_call *call);

/* Removes the first `size` bytes of the body, and continues the transfer if that makes room. With 0
 * it only continues, after `body_limit` was raised. */
void peer_call_consume(struct peer_call *call, size_t size);

/* Returns the value of a field of the response, or NULL. */
const char *peer_call_field(const struct peer_call *call, const char *name);

#endif
