/*
 * os/loopback.h: recognizes the names and addresses of this machine, without asking a name server.
 * Thread safe.
 */
#ifndef OS_LOOPBACK_H
#define OS_LOOPBACK_H

#include <stdbool.h>

/* True if `host`, as it is written in a URL, names this machine. That includes the wildcard
 * addresses 0.0.0.0 and [::]. `host` may be followed by a port and a path. */
bool host_is_loopback(const char *host);

#endif
