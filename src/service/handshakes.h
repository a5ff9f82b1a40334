/*
 * service/handshakes.h: keeps TLS handshakes that wait for their clients from using the processor.
 * In epoll mode libmicrohttpd takes a socket for ready until its handshake is complete, and retries
 * it in every run without a pause. So such connections are suspended until their sockets are really
 * ready. For the event loop's thread only.
 */
#ifndef SERVICE_HANDSHAKES_H
#define SERVICE_HANDSHAKES_H

#include <stdbool.h>
#include <stddef.h>

#include "base/status.h"

struct MHD_Connection;

/* Part of a connection. Zeroed means no handshake. */
struct handshake {
    struct MHD_Connection *connection; /* borrowed */
    struct handshake *next;            /* among the running ones */
    bool is_suspended;
};

struct handshakes {
    int epoll_fd;              /* owned; readable when a suspended one can go on; -1 without TLS */
    size_t suspended;          /* how many */
    struct handshake *running; /* those that the daemon's current or next run works on */
};

/* VARVE_NO_FILES. Call handshakes_deinit even after a failure. */
MUST_CHECK enum varve_status handshakes_init(struct handshakes *all, bool has_tls);
void handshakes_deinit(struct handshakes *all);

/* A connection with TLS has been accepted; any connection is being closed. */
void handshakes_add(struct handshakes *all, struct handshake *one,
                    struct MHD_Connection *connection);
void handshakes_remove(struct handshakes *all, const struct handshake *one);

/* Call these before and after a run of the daemon, never from its callbacks. */
void handshakes_resume_ready(struct handshakes *all);
void handshakes_suspend_incomplete(struct handshakes *all);

/* Resumes `one` if it is suspended. None may be suspended when the daemon stops. */
void handshakes_resume(struct handshakes *all, struct handshake *one);

#endif
