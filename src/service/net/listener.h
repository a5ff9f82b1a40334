/*
 * service/net/listener.h: opens the sockets on which the event loops accept connections, or takes
 * them from systemd (socket activation). It accepts no connections itself.
 */
#ifndef SERVICE_NET_LISTENER_H
#define SERVICE_NET_LISTENER_H

#include <stddef.h>

#include <varve/status.h>

#include "base/status.h"
#include "service/config/config.h"

#define LISTENER_ADDRESS_BYTES 128u
#define LISTENER_BACKLOG 1024

/* Returns whether other machines can reach a socket: it is neither bound to a loopback address nor
 * a Unix socket. */
bool listener_is_exposed(int fd);
bool listener_is_local(int fd); /* true for a Unix socket */

/* Replaces the host "::" by "0.0.0.0" if the kernel has no IPv6. Both mean all addresses, so one
 * setting, such as that of the container image, then serves on any machine. */
void listener_fit_host_to_kernel(char host[CONFIG_TEXT_BYTES]);

/* Opens `count` non-blocking sockets that share the address in the setting `resp_listen`. Fails
 * with VARVE_IO, VARVE_INVALID (no such address) or VARVE_LOCKED (the address is in use). */
MUST_CHECK enum varve_status listener_open_resp(const struct service_config *config, size_t count,
                                                int *ret_fds,
                                                char ret_address[LISTENER_ADDRESS_BYTES],
                                                struct varve_error *ret_error);

/* Opens `count` non-blocking sockets that share the address in the setting `listen`. If systemd has
 * passed a socket, duplicates that one instead. `ret_address` is the address for log messages. The
 * caller closes the sockets with listener_close. On failure, sets `ret_error` and returns VARVE_IO,
 * VARVE_LOCKED (the address is in use) or VARVE_INVALID (no such address, or systemd passed several
 * sockets, or it passed an exposed socket although config_allows_others is false). */
MUST_CHECK enum varve_status listener_open(const struct service_config *config, size_t count,
                                           int *ret_fds, char ret_address[LISTENER_ADDRESS_BYTES],
                                           struct varve_error *ret_error);

/* Closes one of these sockets, so that its address can be bound again at once. A socket from
 * systemd continues to listen there, for the next varved. Thread safe. */
void listener_close(int fd);

/* Lets the program that this process executes next inherit systemd's socket, if there is one. Only
 * a node of a cluster keeps that socket and its environment variables for this purpose. */
void listener_hand_on(void);

/* True if this is systemd's socket, which all loops of the port share. */
bool listener_is_inherited(int fd);

#endif
