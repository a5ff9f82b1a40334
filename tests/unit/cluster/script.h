/* tests/unit/cluster/script.h: the bytes of a gRPC server, written in advance. */
#ifndef TESTS_UNIT_CLUSTER_SCRIPT_H
#define TESTS_UNIT_CLUSTER_SCRIPT_H

#include <sys/socket.h>
#include <unistd.h>

#include "cluster/etcd/grpc.h"
#include "must.h"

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
    script_frame(out, NGHTTP2_SETTINGS, 0, 0, varve_slice_str(""));
    script_frame(out, NGHTTP2_SETTINGS, NGHTTP2_FLAG_ACK, 0, varve_slice_str(""));
    script_frame(out, NGHTTP2_HEADERS, NGHTTP2_FLAG_END_HEADERS, 1, varve_slice_str("\x88"));
}

/* A message that claims to have `size` bytes. */
static inline void script_message(struct buf *out, uint32_t size, struct varve_slice bytes)
{
    const uint8_t prefix[5] = {0, (uint8_t)(size >> 24), (uint8_t)(size >> 16),
                               (uint8_t)(size >> 8), (uint8_t)size};
    script_frame(out, NGHTTP2_DATA, 0, 1, varve_slice_of(prefix, sizeof prefix));
    script_frame(out, NGHTTP2_DATA, 0, 1, bytes);
}

static inline void script_end(struct buf *out, const char *code, const char *reason)
{
    struct buf fields = {0};
    must_ok(buf_append_format(&fields, "\x10\x0bgrpc-status%c%s\x10\x0cgrpc-message%c%s",
                              (int)strlen(code), code, (int)strlen(reason), reason));
    script_frame(out, NGHTTP2_HEADERS, NGHTTP2_FLAG_END_HEADERS | NGHTTP2_FLAG_END_STREAM, 1,
                 buf_slice(&fields));
    buf_deinit(&fields);
}

/* Connects the channel to a server that has sent as much of `script` as a socket holds. Returns
 * the server's socket. */
static inline int script_attach(struct grpc_channel *channel, struct varve_slice script)
{
    static const struct grpc_address address = {.authority = "etcd:2379"};
    int fds[2];
    must(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, fds) == 0);
    must(write(fds[1], script.data, script.size) >= 0);
    must_ok(grpc_attach(channel, &address, fds[0]));
    return fds[1];
}

#endif
