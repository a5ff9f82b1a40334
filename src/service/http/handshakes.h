/*
 * service/http/handshakes.h: prevents busy-waiting while a TLS handshake waits for its client. In
 * epoll mode libmicrohttpd treats a socket as ready until its handshake is complete, and retries
 * the handshake without a pause. So such connections are suspended until their sockets are really
 * ready. This file leaves the handshake itself to libmicrohttpd. For the event loop's thread only.
 */
#ifndef SERVICE_HTTP_HANDSHAKES_H
#define SERVICE_HTTP_HANDSHAKES_H

#include <stdbool.h>
#include <stddef.h>

#include "base/status.h"
#include "service/net/connection.h"

struct handshakes {
    int epoll_fd;     /* owned; watches the sockets of suspended handshakes; -1 without TLS */
    size_t suspended; /* number of suspended handshakes */
    struct handshake *running; /* handshakes for libmicrohttpd's current or next run */
};

/* May fail with VARVE_NO_FILES. Call handshakes_deinit even after a failure. */
MUST_CHECK enum varve_status handshakes_init(struct handshakes *all, bool has_tls);
void handshakes_deinit(struct handshakes *all);

/* Call handshakes_add when a TLS connection is accepted. Call handshakes_remove when any connection
 * begins its first request or closes. */
void handshakes_add(struct handshakes *all, struct handshake *one,
                    struct MHD_Connection *connection);
void handshakes_remove(struct handshakes *all, const struct handshake *one);

/* Call handshakes_resume_ready before MHD_run_wait, and handshakes_suspend_incomplete after it.
 * Never call them from libmicrohttpd's callbacks. */
void handshakes_resume_ready(struct handshakes *all);
void handshakes_suspend_incomplete(struct handshakes *all);

/* Resumes `one` if it is suspended. All handshakes must be resumed before MHD_stop_daemon. */
void handshakes_resume(struct handshakes *all, struct handshake *one);

#endif
