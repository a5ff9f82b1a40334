/*
 * cluster/etcd/grpc.h: a blocking gRPC client: one HTTP/2 connection, plain or with TLS, on which
 * several calls can be under way. It knows nothing of etcd. The peer is not trusted: memory is
 * bounded by the limits of the calls, and time by deadlines. For one thread at a time.
 *
 * Functions that wait fail with VARVE_BUSY at the deadline, with VARVE_CANCELLED if they are
 * interrupted, and with VARVE_IO if the connection or the call has failed; or with VARVE_NO_MEMORY.
 * `error` of the channel then says why.
 */
#ifndef CLUSTER_ETCD_GRPC_H
#define CLUSTER_ETCD_GRPC_H

#include <gnutls/gnutls.h>
#include <nghttp2/nghttp2.h>
#include <protobuf-c/protobuf-c.h>
#include <sys/socket.h>

#include "base/buf.h"
#include "transport/url.h"

#define GRPC_CALLS_MAX 72u
#define GRPC_UNARY_BYTES_MAX (512u << 10) /* of a response */
#define GRPC_STREAM_BYTES_MAX (3u << 20)  /* of each message of a stream */
#define GRPC_OUT_OF_RANGE 11

/* Parses http://HOST:PORT or https://HOST:PORT. */
bool grpc_address_parse(struct varve_slice text, struct url *ret_address);

#define GRPC_SOCKETS_MAX 8u

/* The first socket addresses that a host's name stands for. */
struct grpc_sockets {
    size_t count;
    struct grpc_socket {
        struct sockaddr_storage address;
        socklen_t size;
    } at[GRPC_SOCKETS_MAX];
};

/* Takes as long as the system's resolver needs. Returns NULL, or a static text that says why it has
 * failed; `ret_sockets` is then unchanged. Thread safe. */
const char *grpc_resolve(const struct url *address, struct grpc_sockets *ret_sockets);

/* Paths of PEM files; "": the system's CAs, and no client certificate. They are read for
 * each connection, so they can be renewed at any time. */
struct grpc_tls_files {
    const char *ca, *cert, *key;
};
/* VARVE_INVALID: a file cannot be used. */
MUST_CHECK enum varve_status grpc_tls_check(const struct grpc_tls_files *files,
                                            struct varve_error *ret_error);

struct grpc_call {
    int32_t stream; /* 0: the slot is free */
    bool is_streaming, has_ended;
    int code;        /* grpc-status; -1: none yet */
    char reason[96]; /* grpc-message, still percent-encoded */
    struct buf request, response;
    size_t request_sent, response_taken;
};

/* The causes of a failure that callers tell apart. */
enum grpc_cause {
    GRPC_CAUSE_OTHER,
    GRPC_CAUSE_TIMEOUT,
    GRPC_CAUSE_REFUSED,     /* nothing listens on the port */
    GRPC_CAUSE_CERTIFICATE, /* either side has rejected a certificate, or one can't be used */
};

/* Zero it and set the first two members. */
struct grpc_channel {
    bool (*is_interrupted)(void *context); /* asked at least every 50 ms of a wait */
    void *context;

    nghttp2_session *session; /* NULL: not connected */
    int fd;
    gnutls_session_t tls;
    gnutls_certificate_credentials_t credentials;
    const struct url *address;
    struct buf out; /* frames that wait for the socket */
    size_t out_sent;
    struct grpc_call calls[GRPC_CALLS_MAX];
    uint64_t received_bytes; /* of all responses, also over earlier connections */
    char error[256];
    enum grpc_cause cause; /* of the failure that `error` describes */
};

/* Deadlines are times of monotonic_ms. */

/* Closes the present connection, if any, and opens a new one. Borrows `address`. Each of `sockets`
 * gets `wait_ms`, and so does TLS. */
MUST_CHECK enum varve_status grpc_connect(struct grpc_channel *channel, const struct url *address,
                                          const struct grpc_sockets *sockets,
                                          const struct grpc_tls_files *files, uint64_t wait_ms);
/* Speaks plain HTTP/2 on a connected, non-blocking socket, which the channel then owns. */
MUST_CHECK enum varve_status grpc_attach(struct grpc_channel *channel, const struct url *address,
                                         int fd);
/* Ends all calls, and closes the connection if there is one. The channel can connect again. */
void grpc_close(struct grpc_channel *channel);

/* Queues a call, which is sent during the next wait. A streaming call sends `request` and stays
 * open. `*ret_call` lives until grpc_end, or until the channel is closed. */
MUST_CHECK enum varve_status grpc_begin(struct grpc_channel *channel, const char *path,
                                        const ProtobufCMessage *request, bool is_streaming,
                                        struct grpc_call **ret_call);

/* Waits for the call's next message. The deadline measures silence: it moves on while responses
 * arrive at 8 KB/s or more. Caller frees the message with grpc_message_free. */
MUST_CHECK enum varve_status grpc_receive(struct grpc_channel *channel, struct grpc_call *call,
                                          const ProtobufCMessageDescriptor *type, uint64_t until_ms,
                                          ProtobufCMessage **ret_message);

/* Makes a whole call. `ret_response` points to a pointer to a message of `type`, which the caller
 * frees with grpc_message_free. It is NULL after a failure. */
MUST_CHECK enum varve_status grpc_call_unary(struct grpc_channel *channel, const char *path,
                                             const ProtobufCMessage *request,
                                             const ProtobufCMessageDescriptor *type,
                                             uint64_t until_ms, void *ret_response);

/* Cancels the call if it is still under way. */
void grpc_end(struct grpc_channel *channel, struct grpc_call *call);

static inline void grpc_message_free(void *message) /* accepts NULL */
{
    protobuf_c_message_free_unpacked(message, NULL);
}

/* Appends a message in the wire format of Protocol Buffers. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status grpc_message_append(struct buf *out, const ProtobufCMessage *message);

/* Sets the channel's `error`, resets its `cause`, and returns `status`. */
enum varve_status grpc_fail(struct grpc_channel *channel, enum varve_status status,
                            const char *format, ...) PRINTF_LIKE(3, 4);
enum varve_status grpc_no_memory(struct grpc_channel *channel); /* the same with VARVE_NO_MEMORY */

#endif
