/* tests/unit/cluster/script.h: the bytes of a gRPC server, written in advance. */
#ifndef TESTS_UNIT_CLUSTER_SCRIPT_H
#define TESTS_UNIT_CLUSTER_SCRIPT_H

#include <sys/socket.h>
#include <unistd.h>

#include "cluster/etcd/grpc.h"
#include "must.h"

#define SCRIPT_CONNECTION 0 /* the stream of frames that concern the whole connection */
#define SCRIPT_CALL 1       /* the stream of the client's first call */

/* Status codes of gRPC, for script_end. */
#define SCRIPT_OK "0"
#define SCRIPT_OUT_OF_RANGE "11"
#define SCRIPT_UNAVAILABLE "14"

/* Appends an HTTP/2 frame (RFC 9113, section 4.1). */
static inline void script_frame(struct buf *out, uint8_t type, uint8_t flags, uint8_t stream,
                                struct varve_slice payload)
{
    const uint8_t head[9] = {(uint8_t)(payload.size >> 16),
                             (uint8_t)(payload.size >> 8),
                             (uint8_t)payload.size,
                             type,
                             flags,
                             [8] = stream};
    must_ok(buf_append(out, head, sizeof head));
    must_ok(buf_append_slice(out, payload));
}

/* The server's settings, its acknowledgement of the client's, and the header of a response. */
static inline void script_begin(struct buf *out)
{
    const struct varve_slice status_200 = varve_slice_str("\x88"); /* HPACK's static entry 8 */
    script_frame(out, NGHTTP2_SETTINGS, NGHTTP2_FLAG_NONE, SCRIPT_CONNECTION, varve_slice_str(""));
    script_frame(out, NGHTTP2_SETTINGS, NGHTTP2_FLAG_ACK, SCRIPT_CONNECTION, varve_slice_str(""));
    script_frame(out, NGHTTP2_HEADERS, NGHTTP2_FLAG_END_HEADERS, SCRIPT_CALL, status_200);
}

/* Raw bytes in the body of the response. */
static inline void script_data(struct buf *out, struct varve_slice bytes)
{
    script_frame(out, NGHTTP2_DATA, NGHTTP2_FLAG_NONE, SCRIPT_CALL, bytes);
}

/* An uncompressed gRPC message that claims to have `size` bytes. */
static inline void script_message(struct buf *out, uint32_t size, struct varve_slice bytes)
{
    const uint8_t prefix[5] = {0, (uint8_t)(size >> 24), (uint8_t)(size >> 16),
                               (uint8_t)(size >> 8), (uint8_t)size};
    script_data(out, varve_slice_of(prefix, sizeof prefix));
    script_data(out, bytes);
}

/* The trailers that end the response, with a gRPC status code in decimal. */
static inline void script_end(struct buf *out, const char *code, const char *reason)
{
    /* In HPACK, 0x10 begins a literal field, whose name and value each follow their length. */
    struct buf fields = {0};
    must_ok(buf_append_format(&fields, "\x10\x0bgrpc-status%c%s\x10\x0cgrpc-message%c%s",
                              (int)strlen(code), code, (int)strlen(reason), reason));
    script_frame(out, NGHTTP2_HEADERS, NGHTTP2_FLAG_END_HEADERS | NGHTTP2_FLAG_END_STREAM,
                 SCRIPT_CALL, buf_slice(&fields));
    buf_deinit(&fields);
}

/* Connects the channel to a server that has sent as much of `script` as a socket holds. Returns
 * the server's socket. */
static inline int script_attach(struct grpc_channel *channel, struct varve_slice script)
{
    static const struct url address = {.authority = "etcd:2379"};
    int fds[2];
    must(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, fds) == 0);
    must(write(fds[1], script.data, script.size) >= 0);
    must_ok(grpc_attach(channel, &address, fds[0]));
    return fds[1];
}

#endif
