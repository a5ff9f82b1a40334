/*
 * libnghttp2 turns calls into frames and back; this file moves the bytes and waits. A stream's
 * flow-control window opens only as its messages are taken, so a fast peer cannot fill the memory
 * of a slow reader. The framing is that of "gRPC over HTTP2" in the gRPC documentation.
 */
#include "cluster/etcd/grpc.h"

#include <errno.h>
#include <netdb.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdarg.h>
#include <stdio.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/coding.h"
#include "base/minmax.h"
#include "base/slice.h"
#include "os/clock.h"
#include "os/system_info.h"

#define PREFIX_BYTES 5u /* a flag for compression, and the length in big-endian */
/* libnghttp2 renews a window when half of it is consumed, so a message must fit the other half. */
#define WINDOW_BYTES (8 << 20)
#define READ_BYTES (64u << 10)
#define WRITE_BYTES (256u << 10)
#define POLL_MS_MAX 50u
#define BYTES_PER_MS_MIN 8u /* 64 kbit/s; a peer that sends less counts as silent in the end */

enum varve_status grpc_fail(struct grpc_channel *channel, enum varve_status status,
                            const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(channel->error, sizeof channel->error, format, arguments);
    va_end(arguments);
    channel->cause = GRPC_CAUSE_OTHER;
    return status_raise(status);
}

/* Sets the cause of the failure that grpc_fail has just described, and returns its `status`. */
static enum varve_status caused_by(struct grpc_channel *channel, enum grpc_cause cause,
                                   enum varve_status status)
{
    channel->cause = cause;
    return status;
}

enum varve_status grpc_no_memory(struct grpc_channel *channel)
{
    return grpc_fail(channel, VARVE_NO_MEMORY, "out of memory");
}

enum varve_status grpc_message_append(struct buf *out, const ProtobufCMessage *message)
{
    RETURN_UNLESS_OK(buf_reserve(out, protobuf_c_message_get_packed_size(message) + 1));
    out->size += protobuf_c_message_pack(message, out->data + out->size);
    return VARVE_OK;
}

bool grpc_address_parse(struct varve_slice text, struct url *ret_address)
{
    /* The address ends up in certificates and in etcd's arguments, so its characters are few. */
    static const char allowed[] = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789"
                                  "-._:[]";
    return url_parse(text, ret_address, NULL) == VARVE_OK && ret_address->port != 0 &&
           url_path(ret_address)[0] == '\0' &&
           text.size <= strlen(ret_address->text) + strlen("/") &&
           ret_address->authority[strspn(ret_address->authority, allowed)] == '\0';
}

/* The callbacks of libnghttp2. A call that has been ended is no longer its stream's user data. */

/* Gives libnghttp2 the next bytes of a call's request, up to `capacity`. Returns their number. */
static ssize_t read_request(nghttp2_session *session, int32_t stream, uint8_t *to, size_t capacity,
                            uint32_t *flags, nghttp2_data_source *source, void *context)
{
    struct grpc_call *call = source->ptr;
    if (call->stream != stream) /* the call has been ended; this resets its stream */
        return NGHTTP2_ERR_TEMPORAL_CALLBACK_FAILURE;

    /* A streaming call never ends its request, so that the stream stays open. */
    size_t size = min_u64(capacity, call->request.size - call->request_sent);
    if (size == 0 && call->is_streaming)
        return NGHTTP2_ERR_DEFERRED;

    memcpy(to, call->request.data + call->request_sent, size);
    call->request_sent += size;
    if (call->request_sent == call->request.size && !call->is_streaming)
        *flags |= NGHTTP2_DATA_FLAG_EOF;
    return (ssize_t)size;
}

static struct grpc_call *call_of(struct grpc_channel *channel, int32_t stream)
{
    struct grpc_call *call = nghttp2_session_get_stream_user_data(channel->session, stream);
    return call != NULL && call->stream == stream ? call : NULL;
}

/* Appends received bytes to their call's response. Fails the connection if a response gets too
 * large. */
static int on_data(nghttp2_session *session, uint8_t flags, int32_t stream, const uint8_t *data,
                   size_t size, void *context)
{
    struct grpc_channel *channel = context;
    struct grpc_call *call = call_of(channel, stream);
    channel->received_bytes += size;

    /* Reopen the connection's flow-control window at once. Only the stream's window waits until the
     * message is taken. */
    if (nghttp2_session_consume_connection(session, size) != 0)
        return NGHTTP2_ERR_CALLBACK_FAILURE;
    if (call == NULL) /* it has been ended */
        return 0;

    size_t limit = call->is_streaming ? 2 * WINDOW_BYTES : PREFIX_BYTES + GRPC_UNARY_BYTES_MAX;
    if (call->response.size + size > limit || buf_append(&call->response, data, size) != VARVE_OK)
        return NGHTTP2_ERR_CALLBACK_FAILURE;
    return 0;
}

/* Records the gRPC status of a call and its message, which come as HTTP/2 headers or trailers. */
static int on_header(nghttp2_session *session, const nghttp2_frame *frame, const uint8_t *name,
                     size_t name_size, const uint8_t *value, size_t value_size, uint8_t flags,
                     void *context)
{
    struct grpc_call *call = call_of(context, frame->hd.stream_id);
    struct varve_slice field = varve_slice_of(name, name_size);
    if (call == NULL)
        return 0;
    /* libnghttp2 ends each value with a NUL. */
    if (slice_is(field, "grpc-status") && sscanf((const char *)value, "%2d", &call->code) != 1)
        call->code = -1;
    if (slice_is(field, "grpc-message"))
        snprintf(call->reason, sizeof call->reason, "%s", value);
    return 0;
}

static int on_stream_close(nghttp2_session *session, int32_t stream, uint32_t code, void *context)
{
    struct grpc_call *call = call_of(context, stream);
    if (call != NULL)
        call->has_ended = true;
    if (call != NULL && call->code < 0)
        snprintf(call->reason, sizeof call->reason, "no gRPC status (%s)",
                 nghttp2_http2_strerror(code));
    return 0;
}

/* Moving bytes */

/* Waits until the socket may be ready for `events`. Polls in short steps, to notice an
 * interruption. VARVE_BUSY: the deadline has passed. */
static enum varve_status wait_for_socket(struct grpc_channel *channel, short events,
                                         uint64_t until_ms)
{
    struct pollfd polled = {.fd = channel->fd, .events = events};
    for (;;) {
        if (channel->is_interrupted != NULL && channel->is_interrupted(channel->context))
            return grpc_fail(channel, VARVE_CANCELLED, "interrupted");
        uint64_t left_ms = left_of(until_ms, monotonic_ms());
        if (left_ms == 0)
            return caused_by(channel, GRPC_CAUSE_TIMEOUT,
                             grpc_fail(channel, VARVE_BUSY, "no response in time"));
        if (poll(&polled, 1, (int)min_u64(left_ms, POLL_MS_MAX)) > 0)
            return VARVE_OK;
    }
}

/* Sets the channel's error to the most specific text for the GnuTLS error `code`. Returns
 * VARVE_IO. */
static enum varve_status tls_failed(struct grpc_channel *channel, int code)
{
    gnutls_datum_t why = {0};
    if (code == GNUTLS_E_CERTIFICATE_VERIFICATION_ERROR)
        gnutls_certificate_verification_status_print(
            gnutls_session_get_verify_cert_status(channel->tls), GNUTLS_CRT_X509, &why, 0);
    const char *text = why.data != NULL ? (const char *)why.data : gnutls_strerror(code);
    if (code == GNUTLS_E_FATAL_ALERT_RECEIVED)
        text = gnutls_alert_get_name(gnutls_alert_get(channel->tls));
    enum varve_status status = grpc_fail(channel, VARVE_IO, "TLS: %s", text ? text : "an alert");
    /* GnuTLS has dozens of codes and alerts for certificates, and only its texts group them. */
    if (text != NULL && strcasestr(text, "certificate") != NULL)
        channel->cause = GRPC_CAUSE_CERTIFICATE;
    gnutls_free(why.data);
    return status;
}

/* Turns the result of a send or receive, with or without TLS, into a status and a number of bytes.
 * That number is 0 if the call would block. */
static enum varve_status bytes_moved(struct grpc_channel *channel, ssize_t result, size_t *ret_size)
{
    *ret_size = result > 0 ? (size_t)result : 0;
    if (result == 0)
        return grpc_fail(channel, VARVE_IO, "the connection was closed");
    if (result < 0 && channel->tls != NULL && gnutls_error_is_fatal((int)result))
        return tls_failed(channel, (int)result);
    if (result < 0 && channel->tls == NULL && errno != EAGAIN && errno != EINTR)
        return grpc_fail(channel, VARVE_IO, "%s", strerror(errno));
    return VARVE_OK;
}

/* Refills `out` with the frames that libnghttp2 has queued, so that they share a system call. Call
 * it only when all of `out` has been sent: GnuTLS wants a blocked write repeated with the same
 * bytes. */
static enum varve_status collect_frames(struct grpc_channel *channel)
{
    buf_clear(&channel->out);
    channel->out_sent = 0;
    while (channel->out.size < WRITE_BYTES) {
        const uint8_t *frames = NULL;
        ssize_t size = nghttp2_session_mem_send(channel->session, &frames);
        if (size < 0)
            return grpc_fail(channel, VARVE_IO, "HTTP/2: %s", nghttp2_strerror((int)size));
        if (size == 0)
            break;
        if (buf_append(&channel->out, frames, (size_t)size) != VARVE_OK)
            return grpc_no_memory(channel);
    }
    return VARVE_OK;
}

/* Sends the queued frames, until none is left or the socket would block. */
static enum varve_status send_frames(struct grpc_channel *channel)
{
    size_t sent = 0;
    do {
        if (channel->out_sent == channel->out.size)
            RETURN_UNLESS_OK(collect_frames(channel));
        if (channel->out.size == 0)
            break;

        const struct varve_slice rest = slice_skip(buf_slice(&channel->out), channel->out_sent);
        ssize_t result;
        if (channel->tls != NULL)
            result = gnutls_record_send(channel->tls, rest.data, rest.size);
        else
            result = send(channel->fd, rest.data, rest.size, MSG_NOSIGNAL);
        RETURN_UNLESS_OK(bytes_moved(channel, result, &sent));
        channel->out_sent += sent;
    } while (sent > 0);
    return VARVE_OK;
}

/* Sends what is queued, waits for the socket once, and handles what has arrived. */
static enum varve_status exchange_frames(struct grpc_channel *channel, uint64_t until_ms)
{
    RETURN_UNLESS_OK(send_frames(channel));
    if (!nghttp2_session_want_read(channel->session))
        return grpc_fail(channel, VARVE_IO, "the HTTP/2 session has ended");

    /* GnuTLS may have bytes already, for which the socket would not become readable. */
    const short events = channel->out_sent < channel->out.size ? POLLIN | POLLOUT : POLLIN;
    if (channel->tls == NULL || gnutls_record_check_pending(channel->tls) == 0)
        RETURN_UNLESS_OK(wait_for_socket(channel, events, until_ms));

    uint8_t bytes[READ_BYTES];
    size_t size = 0;
    ssize_t result;
    if (channel->tls != NULL)
        result = gnutls_record_recv(channel->tls, bytes, sizeof bytes);
    else
        result = recv(channel->fd, bytes, sizeof bytes, 0);
    RETURN_UNLESS_OK(bytes_moved(channel, result, &size));
    if (size == 0)
        return VARVE_OK;

    /* libnghttp2 passes the frames to the callbacks, of which only on_data can fail. */
    const ssize_t used = nghttp2_session_mem_recv(channel->session, bytes, size);
    if (used == NGHTTP2_ERR_CALLBACK_FAILURE)
        return grpc_fail(channel, VARVE_IO, "a response is too large");
    if (used < 0)
        return grpc_fail(channel, VARVE_IO, "HTTP/2: %s", nghttp2_strerror((int)used));
    return VARVE_OK;
}

/* Connecting */

static enum varve_status check_readable(const struct grpc_tls_files *files,
                                        struct varve_error *ret_error)
{
    const char *const paths[] = {files->ca, files->cert, files->key};
    for (size_t i = 0; i < ARRAY_COUNT(paths); i++) {
        if (paths[i][0] != '\0' && access(paths[i], R_OK) != 0)
            return error_set_path(ret_error, VARVE_INVALID, paths[i], "cannot read it: %s",
                                  strerror(errno));
    }
    return VARVE_OK;
}

/* Loads the trusted CAs, and the client certificate if there is one. The caller frees
 * `*ret_credentials`, also after a failure. */
static enum varve_status load_credentials(const struct grpc_tls_files *files,
                                          gnutls_certificate_credentials_t *ret_credentials,
                                          struct varve_error *ret_error)
{
    if (gnutls_certificate_allocate_credentials(ret_credentials) < 0)
        return error_no_memory(ret_error);

    /* Without a file of CAs, use the system's. If that is not found, leave the search to GnuTLS. */
    const char *ca = files->ca[0] != '\0' ? files->ca : system_find_cas();
    int count;
    if (ca != NULL)
        count = gnutls_certificate_set_x509_trust_file(*ret_credentials, ca, GNUTLS_X509_FMT_PEM);
    else
        count = gnutls_certificate_set_x509_system_trust(*ret_credentials);
    if (count <= 0)
        return error_set_path(ret_error, VARVE_INVALID, files->ca, "no CA certificate found");

    if (files->cert[0] == '\0')
        return VARVE_OK;
    const int code = gnutls_certificate_set_x509_key_file(*ret_credentials, files->cert, files->key,
                                                          GNUTLS_X509_FMT_PEM);
    if (code < 0)
        return error_set_path(ret_error, VARVE_INVALID, files->cert,
                              "cannot use the certificate and its key: %s", gnutls_strerror(code));
    return VARVE_OK;
}

enum varve_status grpc_tls_check(const struct grpc_tls_files *files, struct varve_error *ret_error)
{
    RETURN_UNLESS_OK(check_readable(files, ret_error));
    gnutls_certificate_credentials_t credentials = NULL;
    enum varve_status status = load_credentials(files, &credentials, ret_error);
    if (credentials != NULL)
        gnutls_certificate_free_credentials(credentials);
    return status;
}

/* Sets up TLS 1.2 or later on the connected socket, and verifies the server's certificate for its
 * host name. After a failure the caller closes the channel. */
static enum varve_status tls_handshake(struct grpc_channel *channel,
                                       const struct grpc_tls_files *files, uint64_t until_ms)
{
    static const gnutls_datum_t h2 = {(unsigned char *)"h2", 2};
    const char *host = channel->address->host;
    struct varve_error error = {0};
    if (check_readable(files, &error) != VARVE_OK)
        return grpc_fail(channel, VARVE_IO, "%s: %s", error.path, error.text);
    const enum varve_status loaded = load_credentials(files, &channel->credentials, &error);
    if (loaded != VARVE_OK)
        return caused_by(channel,
                         loaded == VARVE_INVALID ? GRPC_CAUSE_CERTIFICATE : GRPC_CAUSE_OTHER,
                         grpc_fail(channel, VARVE_IO, "%s: %s", error.path, error.text));

    /* etcd may name CAs that it accepts; we have one certificate, so we always show it. */
    unsigned flags = GNUTLS_CLIENT | GNUTLS_NONBLOCK | GNUTLS_NO_SIGNAL | GNUTLS_FORCE_CLIENT_CERT;
    if (gnutls_init(&channel->tls, flags) < 0)
        return grpc_no_memory(channel);
    int code =
        gnutls_set_default_priority_append(channel->tls, "-VERS-TLS1.0:-VERS-TLS1.1", NULL, 0);
    if (code == 0)
        code = gnutls_credentials_set(channel->tls, GNUTLS_CRD_CERTIFICATE, channel->credentials);
    if (code == 0)
        code = gnutls_alpn_set_protocols(channel->tls, &h2, 1, 0);

    /* Send the server's name (SNI), unless it is an IP address, which TLS does not allow there. */
    bool is_name = strchr(host, ':') == NULL && host[strspn(host, "0123456789.")] != '\0';
    if (code == 0 && is_name)
        code = gnutls_server_name_set(channel->tls, GNUTLS_NAME_DNS, host, strlen(host));
    if (code < 0)
        return tls_failed(channel, code);
    gnutls_session_set_verify_cert(channel->tls, host, 0);
    gnutls_transport_set_int(channel->tls, channel->fd);

    /* The socket is non-blocking, so wait for it whenever GnuTLS cannot continue. */
    for (;;) {
        code = gnutls_handshake(channel->tls);
        if (code >= 0)
            return VARVE_OK;
        const short events = gnutls_record_get_direction(channel->tls) ? POLLOUT : POLLIN;
        if (gnutls_error_is_fatal(code))
            return tls_failed(channel, code);
        RETURN_UNLESS_OK(wait_for_socket(channel, events, until_ms));
    }
}

/* Opens a non-blocking TCP connection to `to`. On success the caller owns `channel->fd`. */
static enum varve_status socket_connect(struct grpc_channel *channel, const struct grpc_socket *to,
                                        uint64_t until_ms)
{
    channel->fd = socket(to->address.ss_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (channel->fd < 0)
        return grpc_fail(channel, VARVE_IO, "cannot create a socket: %s", strerror(errno));
    int one = 1;
    setsockopt(channel->fd, IPPROTO_TCP, TCP_NODELAY, &one, sizeof one); /* only affects speed */

    /* A non-blocking connect makes the socket writable when it is done; SO_ERROR has its result. */
    enum varve_status status = VARVE_OK;
    int error =
        connect(channel->fd, (const struct sockaddr *)&to->address, to->size) == 0 ? 0 : errno;
    socklen_t size = sizeof error;
    if (error == EINPROGRESS)
        status = wait_for_socket(channel, POLLOUT, until_ms);
    if (status == VARVE_OK && error == EINPROGRESS &&
        getsockopt(channel->fd, SOL_SOCKET, SO_ERROR, &error, &size) != 0)
        error = errno;
    if (status == VARVE_OK && error != 0)
        status = caused_by(channel, error == ECONNREFUSED ? GRPC_CAUSE_REFUSED : GRPC_CAUSE_OTHER,
                           grpc_fail(channel, VARVE_IO, "cannot connect: %s", strerror(error)));
    if (status != VARVE_OK)
        close(channel->fd);
    return status;
}

enum varve_status grpc_attach(struct grpc_channel *channel, const struct url *address, int fd)
{
    static const nghttp2_settings_entry settings[] = {
        {NGHTTP2_SETTINGS_ENABLE_PUSH, 0},
        {NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE, WINDOW_BYTES},
        {NGHTTP2_SETTINGS_MAX_FRAME_SIZE, 1 << 20}};
    nghttp2_session_callbacks *callbacks = NULL;
    nghttp2_option *option = NULL;
    nghttp2_session *session = NULL;
    bool is_made =
        nghttp2_session_callbacks_new(&callbacks) == 0 && nghttp2_option_new(&option) == 0;
    if (is_made) {
        nghttp2_session_callbacks_set_on_data_chunk_recv_callback(callbacks, on_data);
        nghttp2_session_callbacks_set_on_header_callback(callbacks, on_header);
        nghttp2_session_callbacks_set_on_stream_close_callback(callbacks, on_stream_close);

        /* Flow-control windows open only as messages are taken, which bounds the memory. */
        nghttp2_option_set_no_auto_window_update(option, 1);
        is_made = nghttp2_session_client_new2(&session, callbacks, channel, option) == 0;
    }
    nghttp2_session_callbacks_del(callbacks);
    nghttp2_option_del(option);
    if (!is_made) {
        close(fd);
        return grpc_no_memory(channel);
    }

    channel->session = session;
    channel->address = address;
    channel->fd = fd;
    if (nghttp2_submit_settings(session, 0, settings, ARRAY_COUNT(settings)) == 0 &&
        nghttp2_session_set_local_window_size(session, 0, 0, 2 * WINDOW_BYTES) == 0)
        return VARVE_OK;
    grpc_close(channel);
    return grpc_no_memory(channel);
}

const char *grpc_resolve(const struct url *address, struct grpc_sockets *ret_sockets)
{
    const struct addrinfo hints = {.ai_socktype = SOCK_STREAM, .ai_flags = AI_NUMERICSERV};
    struct addrinfo *found = NULL;
    char port[sizeof "65535"];
    snprintf(port, sizeof port, "%u", address->port);
    const int code = getaddrinfo(address->host, port, &hints, &found);
    if (code != 0)
        return gai_strerror(code);

    ret_sockets->count = 0;
    for (const struct addrinfo *one = found; one != NULL && ret_sockets->count < GRPC_SOCKETS_MAX;
         one = one->ai_next) {
        struct grpc_socket *to = &ret_sockets->at[ret_sockets->count++];
        to->size = one->ai_addrlen;
        memcpy(&to->address, one->ai_addr, to->size);
    }
    freeaddrinfo(found);
    return NULL;
}

enum varve_status grpc_connect(struct grpc_channel *channel, const struct url *address,
                               const struct grpc_sockets *sockets,
                               const struct grpc_tls_files *files, uint64_t wait_ms)
{
    grpc_close(channel);

    /* Try the next address after one that has refused (VARVE_IO) or timed out (VARVE_BUSY). */
    enum varve_status status = VARVE_IO;
    for (size_t i = 0; i < sockets->count && (status == VARVE_IO || status == VARVE_BUSY); i++)
        status = socket_connect(channel, &sockets->at[i], monotonic_ms() + wait_ms);
    if (status == VARVE_OK)
        status = grpc_attach(channel, address, channel->fd);
    if (status == VARVE_OK && address->has_tls)
        status = tls_handshake(channel, files, monotonic_ms() + wait_ms);
    if (status != VARVE_OK)
        grpc_close(channel);
    return status;
}

void grpc_close(struct grpc_channel *channel)
{
    if (channel->session == NULL)
        return;
    nghttp2_session_del(channel->session);
    channel->session = NULL;
    for (size_t i = 0; i < GRPC_CALLS_MAX; i++)
        grpc_end(channel, &channel->calls[i]);
    if (channel->tls != NULL)
        gnutls_deinit(channel->tls);
    if (channel->credentials != NULL)
        gnutls_certificate_free_credentials(channel->credentials);
    channel->tls = NULL;
    channel->credentials = NULL;
    close(channel->fd);
    buf_deinit(&channel->out);
    channel->out_sent = 0;
}

/* Calls */

static nghttp2_nv field(const char *name, const char *value)
{
    return (nghttp2_nv){(uint8_t *)name, (uint8_t *)value, strlen(name), strlen(value), 0};
}

enum varve_status grpc_begin(struct grpc_channel *channel, const char *path,
                             const ProtobufCMessage *request, bool is_streaming,
                             struct grpc_call **ret_call)
{
    if (channel->session == NULL)
        return grpc_fail(channel, VARVE_IO, "not connected");

    /* Find a free slot. */
    struct grpc_call *call = channel->calls;
    while (call < channel->calls + GRPC_CALLS_MAX && call->stream != 0)
        call++;
    if (call == channel->calls + GRPC_CALLS_MAX)
        return grpc_fail(channel, VARVE_IO, "too many concurrent calls");

    /* A gRPC message begins with a prefix: a flag for compression, and its length in big-endian. */
    *call = (struct grpc_call){.is_streaming = is_streaming, .code = -1};
    if (buf_append_zeros(&call->request, PREFIX_BYTES) != VARVE_OK ||
        grpc_message_append(&call->request, request) != VARVE_OK) {
        grpc_end(channel, call);
        return grpc_no_memory(channel);
    }
    fixed32_encode(call->request.data + 1, htonl((uint32_t)(call->request.size - PREFIX_BYTES)));

    /* With `hasleader`, a member of etcd that has no leader refuses at once, and ends its
     * watches. */
    const nghttp2_nv fields[] = {
        field(":method", "POST"),  field(":scheme", channel->address->has_tls ? "https" : "http"),
        field(":path", path),      field(":authority", channel->address->authority),
        field("te", "trailers"),   field("content-type", "application/grpc"),
        field("hasleader", "true")};
    const nghttp2_data_provider body = {.source.ptr = call, .read_callback = read_request};
    int32_t stream =
        nghttp2_submit_request(channel->session, NULL, fields, ARRAY_COUNT(fields), &body, call);
    if (stream < 0) {
        grpc_end(channel, call);
        return grpc_fail(channel, VARVE_IO, "HTTP/2: %s", nghttp2_strerror(stream));
    }
    call->stream = stream;
    *ret_call = call;
    return VARVE_OK;
}

/* Takes the next message from the received bytes. Leaves `*ret_message` as it is if the message is
 * not complete yet. */
static enum varve_status take_message(struct grpc_channel *channel, struct grpc_call *call,
                                      const ProtobufCMessageDescriptor *type,
                                      ProtobufCMessage **ret_message)
{
    struct buf *response = &call->response;
    size_t left = response->size - call->response_taken;
    if (left < PREFIX_BYTES)
        return VARVE_OK;

    /* A message begins with a prefix: a flag for compression, and its length in big-endian. */
    const uint8_t *prefix = response->data + call->response_taken;
    size_t size = ntohl(fixed32_decode(prefix + 1));
    if (prefix[0] != 0 || size > GRPC_STREAM_BYTES_MAX)
        return grpc_fail(channel, VARVE_IO, "a message is compressed or too large");
    if (left - PREFIX_BYTES < size)
        return VARVE_OK;

    /* The message is complete, so let the peer send as many bytes again. */
    if (nghttp2_session_consume_stream(channel->session, call->stream, PREFIX_BYTES + size) != 0)
        return grpc_no_memory(channel);
    *ret_message = protobuf_c_message_unpack(type, NULL, size, prefix + PREFIX_BYTES);
    if (*ret_message == NULL)
        return grpc_fail(channel, VARVE_IO, "cannot decode a %s", type->short_name);
    call->response_taken += PREFIX_BYTES + size;

    /* Drop the taken bytes once they are half of the buffer, so each byte moves once on average. */
    if (call->response_taken >= response->size / 2) {
        response->size -= call->response_taken;
        memmove(response->data, response->data + call->response_taken, response->size);
        call->response_taken = 0;
    }
    return VARVE_OK;
}

enum varve_status grpc_receive(struct grpc_channel *channel, struct grpc_call *call,
                               const ProtobufCMessageDescriptor *type, uint64_t until_ms,
                               ProtobufCMessage **ret_message)
{
    const uint64_t silence_ms_max = left_of(until_ms, monotonic_ms());
    *ret_message = NULL;
    for (;;) {
        /* The response of a unary call counts only once the call has ended with the gRPC status 0,
         * OK. */
        if (call->is_streaming || (call->has_ended && call->code == 0))
            RETURN_UNLESS_OK(take_message(channel, call, type, ret_message));
        if (*ret_message != NULL)
            return VARVE_OK;

        if (call->has_ended)
            return grpc_fail(channel, VARVE_IO, "%s",
                             call->reason[0] != '\0' ? call->reason : "the call ended early");
        const uint64_t before_bytes = channel->received_bytes;
        RETURN_UNLESS_OK(exchange_frames(channel, until_ms));

        /* Bytes that arrive move the deadline, also those of other calls: the peer interleaves its
         * responses, so on a slow link none is complete before nearly all are. */
        const uint64_t earned_ms = (channel->received_bytes - before_bytes) / BYTES_PER_MS_MIN;
        if (earned_ms > 0)
            until_ms = min_u64(until_ms + earned_ms, monotonic_ms() + silence_ms_max);
    }
}

enum varve_status grpc_call_unary(struct grpc_channel *channel, const char *path,
                                  const ProtobufCMessage *request,
                                  const ProtobufCMessageDescriptor *type, uint64_t until_ms,
                                  void *ret_response)
{
    struct grpc_call *call = NULL;
    ProtobufCMessage *response = NULL;
    enum varve_status status = grpc_begin(channel, path, request, /* is_streaming */ false, &call);
    if (status == VARVE_OK) {
        status = grpc_receive(channel, call, type, until_ms, &response);
        grpc_end(channel, call);
    }
    memcpy(ret_response, &response, sizeof response);
    return status;
}

void grpc_end(struct grpc_channel *channel, struct grpc_call *call)
{
    /* If this fails for lack of memory, the stream's data is dropped until its window is full. */
    if (channel->session != NULL && call->stream != 0 && !call->has_ended)
        nghttp2_submit_rst_stream(channel->session, 0, call->stream, NGHTTP2_CANCEL);
    buf_deinit(&call->request);
    buf_deinit(&call->response);
    call->stream = 0;
}
