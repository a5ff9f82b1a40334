/*
 * service/net/systemd.h: notifications, the watchdog and socket activation, through libsystemd.
 * varved can be built without that library. It then refuses to start where systemd expects any of
 * these. For the main thread only, because the functions use the environment.
 */
#ifndef SERVICE_NET_SYSTEMD_H
#define SERVICE_NET_SYSTEMD_H

#include <stdint.h>

#include "base/status.h"

#define SYSTEMD_FIRST_FD 3 /* of the sockets that systemd passes */

/* Checks that this build can do what systemd expects. VARVE_INVALID: systemd waits for a
 * notification or passes a socket, but this build lacks libsystemd. */
MUST_CHECK enum varve_status systemd_check_support(struct varve_error *ret_error);

/* Sends lines such as "READY=1", if systemd listens. Text beyond 4 KiB is cut off. */
void systemd_notify(const char *format, ...) PRINTF_LIKE(1, 2);

/* Returns the watchdog's timeout, or 0 if there is no watchdog. */
uint64_t systemd_watchdog_ms(void);

/* Returns the number of sockets that systemd has passed, or a negative errno. */
int systemd_socket_count(bool unset_environment);

#endif
