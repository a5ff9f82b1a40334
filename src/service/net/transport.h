/*
 * service/net/transport.h: sends and receives the bytes of a non-blocking connection, with or
 * without TLS. It does not parse the bytes. For the event loop's thread only.
 */
#ifndef SERVICE_NET_TRANSPORT_H
#define SERVICE_NET_TRANSPORT_H

#include <stddef.h>
#include <sys/types.h>

#include <gnutls/gnutls.h>

#include "base/buf.h"
#include "base/status.h"
#include "service/config/current_settings.h"

#define TRANSPORT_WARNINGS_MAX 8u /* TLS alerts and the like; one more breaks the connection */

struct transport {
    int fd;                    /* borrowed */
    struct settings *settings; /* a reference that keeps the certificate alive; NULL without TLS */
    gnutls_session_t tls;      /* owned; NULL without TLS */
    bool is_established;       /* the handshake is done */
    unsigned warnings;         /* received so far */
    struct buf unsent;         /* TLS records that the socket has not taken yet */
    size_t encrypted_bytes;    /* how many of the caller's bytes these records hold */
};

enum {
    TRANSPORT_AGAIN = -1,  /* try again after the next event of epoll */
    TRANSPORT_BROKEN = -2, /* the connection is broken */
};

/* Prepares the transport of the socket `fd`, with TLS if `settings` has a certificate. May fail
 * with VARVE_NO_MEMORY. Call transport_deinit even after a failure. Do not move the struct
 * afterwards. `input` is as for tls_use. */
MUST_CHECK enum varve_status transport_init(struct transport *transport, int fd,
                                            struct settings *settings, struct tls_input *input);
void transport_deinit(struct transport *transport); /* leaves the descriptor open */

/* Receives up to `size` bytes, after any TLS handshake. Returns their number, 0 at the end of the
 * input, TRANSPORT_AGAIN or TRANSPORT_BROKEN. With TLS there may be more data even if fewer than
 * `size` bytes are returned. */
ssize_t transport_receive(struct transport *transport, void *ret_data, size_t size);
/* Sends up to `size` bytes, after any TLS handshake. Returns their number, TRANSPORT_AGAIN or
 * TRANSPORT_BROKEN. After TRANSPORT_AGAIN, call it again with the same bytes; their address may
 * differ. */
ssize_t transport_send(struct transport *transport, const void *data, size_t size);
/* Tells a TLS client that nothing more will be sent. */
void transport_end(struct transport *transport);

#endif
