/*
 * There are few of these sockets, and most end within a round trip, because a client that has read
 * the response closes its side. So an array that is polled as a whole is enough.
 */
#include "service/net/half_closed.h"

#include <errno.h>
#include <fcntl.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#define QUIET_MS 5000u /* a socket is closed after this long without input */
#define READ_BYTES (64u << 10)
#define READS_A_TURN 16u /* maximum reads of one socket per loop iteration */

enum input {
    INPUT_ENDED,   /* the client has closed its side, or the connection is broken */
    INPUT_PAUSES,  /* there is no more data now */
    INPUT_GOES_ON, /* there may be more data now */
};

/* Discards pending input, and sets `*ret_heard` if there was any. TCP drops data without copying it
 * if MSG_TRUNC is set; other sockets ignore that flag. */
static enum input drop_input(int fd, bool *ret_heard)
{
    char dropped[READ_BYTES];
    for (unsigned i = 0; i < READS_A_TURN; i++) {
        ssize_t size = recv(fd, dropped, sizeof dropped, MSG_DONTWAIT | MSG_TRUNC);
        if (size == 0)
            return INPUT_ENDED;
        if (size < 0)
            return errno == EAGAIN || errno == EINTR ? INPUT_PAUSES : INPUT_ENDED;
        *ret_heard = true;
    }
    return INPUT_GOES_ON;
}

static void drop(struct half_closed *list, size_t index)
{
    close(list->sockets[index].fd);
    list->count--;
    memmove(&list->sockets[index], &list->sockets[index + 1],
            (list->count - index) * sizeof list->sockets[0]);
    atomic_fetch_sub_explicit(list->connections, 1, memory_order_relaxed);
}

bool half_closed_add(struct half_closed *list, int fd, uint64_t now_ms)
{
    bool heard = false;
    shutdown(fd, SHUT_WR); /* libmicrohttpd does not do this with TLS */
    if (drop_input(fd, &heard) == INPUT_ENDED)
        return false;
    int copy = fcntl(fd, F_DUPFD_CLOEXEC, 0);
    if (copy < 0)
        return false;
    if (list->count == HALF_CLOSED_MAX)
        drop(list, 0);
    list->sockets[list->count++] =
        (struct half_closed_socket){.fd = copy, .since_ms = now_ms, .heard_ms = now_ms};
    return true;
}

size_t half_closed_watch(const struct half_closed *list, struct pollfd *ret_polled)
{
    for (size_t i = 0; i < list->count; i++)
        ret_polled[i] = (struct pollfd){.fd = list->sockets[i].fd, .events = POLLIN};
    return list->count;
}

void half_closed_read(struct half_closed *list, uint64_t now_ms, uint64_t timeout_ms)
{
    struct pollfd polled[HALF_CLOSED_MAX];
    if (list->count == 0)
        return;
    poll(polled, half_closed_watch(list, polled), 0);
    for (size_t i = list->count; i-- > 0;) {
        struct half_closed_socket *s = &list->sockets[i];
        bool heard = false;
        bool ended = polled[i].revents != 0 && drop_input(s->fd, &heard) == INPUT_ENDED;
        if (heard)
            s->heard_ms = now_ms;
        if (ended || now_ms - s->heard_ms > QUIET_MS || now_ms - s->since_ms > timeout_ms)
            drop(list, i);
    }
}

bool half_closed_drop_oldest(struct half_closed *list)
{
    if (list->count == 0)
        return false;
    drop(list, 0);
    return true;
}

void half_closed_drop_all(struct half_closed *list)
{
    while (half_closed_drop_oldest(list)) {
    }
}
