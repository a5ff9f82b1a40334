/*
 * libmicrohttpd documents suspending a connection only from a request handler, but it calls no
 * handler during a handshake. Suspending between two calls of MHD_run_wait is also safe: the
 * library has no thread of its own, and has reported every connection that it released.
 *
 * The sockets are watched level-triggered, so bytes that arrived before the suspension are noticed.
 * connection_shut also triggers an event, so timeouts and draining can end a suspended handshake.
 */
#include "service/http/handshakes.h"

#include <errno.h>
#include <gnutls/gnutls.h>
#include <microhttpd.h>
#include <sys/epoll.h>
#include <unistd.h>

#define RESUMED_AT_ONCE 64

enum varve_status handshakes_init(struct handshakes *all, bool has_tls)
{
    *all = (struct handshakes){.epoll_fd = has_tls ? epoll_create1(EPOLL_CLOEXEC) : -1};
    return has_tls && all->epoll_fd < 0 ? status_raise(VARVE_NO_FILES) : VARVE_OK;
}

void handshakes_deinit(struct handshakes *all)
{
    if (all->epoll_fd >= 0)
        close(all->epoll_fd);
}

void handshakes_add(struct handshakes *all, struct handshake *one,
                    struct MHD_Connection *connection)
{
    *one = (struct handshake){.connection = connection, .next = all->running};
    all->running = one;
}

void handshakes_remove(struct handshakes *all, const struct handshake *one)
{
    struct handshake **link = &all->running;
    while (*link != NULL && *link != one)
        link = &(*link)->next;
    if (*link != NULL)
        *link = one->next;
}

static int socket_of(const struct handshake *one)
{
    return MHD_get_connection_info(one->connection, MHD_CONNECTION_INFO_CONNECTION_FD)->connect_fd;
}

/* GnuTLS returns a session description only after the handshake is complete. If allocating the
 * description fails, the handshake counts as complete, because a connection that has a request must
 * not be suspended here. */
static bool is_complete(gnutls_session_t session)
{
    errno = 0;
    char *description = gnutls_session_get_desc(session);
    const bool exists = description != NULL || errno == ENOMEM;
    gnutls_free(description);
    return exists;
}

static void suspend_if_incomplete(struct handshakes *all, struct handshake *one)
{
    gnutls_session_t session =
        MHD_get_connection_info(one->connection, MHD_CONNECTION_INFO_GNUTLS_SESSION)->tls_session;
    if (is_complete(session))
        return;
    struct epoll_event event = {
        .events = gnutls_record_get_direction(session) == 0 ? EPOLLIN : EPOLLOUT, .data.ptr = one};
    if (epoll_ctl(all->epoll_fd, EPOLL_CTL_ADD, socket_of(one), &event) != 0)
        return; /* not suspended, so libmicrohttpd keeps retrying the handshake */
    MHD_suspend_connection(one->connection);
    one->is_suspended = true;
    all->suspended++;
}

void handshakes_suspend_incomplete(struct handshakes *all)
{
    for (; all->running != NULL; all->running = all->running->next)
        suspend_if_incomplete(all, all->running);
}

void handshakes_resume(struct handshakes *all, struct handshake *one)
{
    if (!one->is_suspended)
        return;
    epoll_ctl(all->epoll_fd, EPOLL_CTL_DEL, socket_of(one), NULL); /* cannot fail: fd was added */
    MHD_resume_connection(one->connection);
    all->suspended--;
    handshakes_add(all, one, one->connection);
}

void handshakes_resume_ready(struct handshakes *all)
{
    struct epoll_event events[RESUMED_AT_ONCE];
    const int count = epoll_wait(all->epoll_fd, events, RESUMED_AT_ONCE, 0);
    for (int i = 0; i < count; i++)
        handshakes_resume(all, events[i].data.ptr);
}
