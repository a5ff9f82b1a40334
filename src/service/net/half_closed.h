/*
 * service/net/half_closed.h: the lingering close of connections whose response was sent before the
 * whole request was read. Closing a socket with unread data resets the connection, and then the
 * client may lose a response that it has not read yet. So these sockets are closed only for
 * writing, and further data is read and discarded until the client stops. This module is
 * independent of requests and of libmicrohttpd. For the event loop's thread only.
 */
#ifndef SERVICE_NET_HALF_CLOSED_H
#define SERVICE_NET_HALF_CLOSED_H

#include <poll.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#define HALF_CLOSED_MAX 64u /* per event loop; at the limit, a new socket replaces the oldest */

struct half_closed {
    _Atomic size_t *connections; /* borrowed: decremented when a socket is closed */
    size_t count;
    struct half_closed_socket {
        int fd;                      /* owned */
        uint64_t since_ms, heard_ms; /* times of the half-close and of the last input */
    } sockets[HALF_CLOSED_MAX];      /* oldest first */
};

/* Closes `fd` for writing and discards received data. If the client may send more, keeps a
 * duplicate of the descriptor and returns true. The caller closes `fd` in any case. */
bool half_closed_add(struct half_closed *list, int fd, uint64_t now_ms);

/* Fills `ret_polled` with one entry per socket. Returns how many, up to HALF_CLOSED_MAX. */
size_t half_closed_watch(const struct half_closed *list, struct pollfd *ret_polled);

/* Discards received data without blocking. Closes sockets whose clients have closed their side or
 * have sent nothing for some seconds, and those older than `timeout_ms`. */
void half_closed_read(struct half_closed *list, uint64_t now_ms, uint64_t timeout_ms);

/* Closes the oldest socket, so that another connection can be accepted. Returns false if the list
 * is empty. */
bool half_closed_drop_oldest(struct half_closed *list);
void half_closed_drop_all(struct half_closed *list);

#endif
