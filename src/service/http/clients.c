/*
 * A few connections over the limit are accepted, to send their clients a 503. All further ones are
 * closed at once. Half-closed connections count towards this allowance.
 */
#include "service/http/clients.h"

#include <stdlib.h>

#include "service/config/settings.h"
#include "service/config/shares.h"
#include "service/net/connection.h"
#include "service/scan/scan.h"

/*
 * Gives the connection the current TLS certificate, which it keeps until it closes. Does nothing
 * without TLS. Returns false if the TLS session cannot be set up.
 */
static bool begin_tls(struct event_loop *loop, struct connection *connection,
                      struct MHD_Connection *mhd_connection)
{
    if (loop->settings->tls == NULL)
        return true;
    const union MHD_ConnectionInfo *info =
        MHD_get_connection_info(mhd_connection, MHD_CONNECTION_INFO_GNUTLS_SESSION);
    connection->settings = settings_ref(loop->settings);
    if (info == NULL || tls_use(loop->settings->tls, info->tls_session) != VARVE_OK)
        return false;
    handshakes_add(&loop->handshakes, &connection->handshake, mhd_connection);
    return true;
}

/*
 * Closes an idle connection that is over the limit, so that the next client can still get a 503.
 * Searches only the most recent connections and picks the oldest match. Returns false if there is
 * none.
 */
static bool close_refused_client(struct event_loop *loop, const struct connection *newcomer)
{
    struct connection *idle = NULL, *c = loop->connections.first;
    for (size_t i = 0; c != NULL && i < 4 * FILE_SHARES_REFUSED; i++, c = c->next) {
        if (c != newcomer && c->over_limit && !c->shut && connection_is_quiet(c, UINT64_MAX))
            idle = c;
    }
    if (idle != NULL)
        connection_shut(idle);
    return idle != NULL;
}

static void begin(struct event_loop *loop, struct MHD_Connection *mhd_connection,
                  void **socket_context)
{
    struct service *service = loop->service;
    struct connection *connection = calloc(1, sizeof *connection);
    *socket_context = connection;
    if (connection == NULL)
        return; /* the connection is closed when its first request arrives */
    connection->fd =
        MHD_get_connection_info(mhd_connection, MHD_CONNECTION_INFO_CONNECTION_FD)->connect_fd;
    size_t others = atomic_fetch_add_explicit(&service->connections, 1, memory_order_relaxed);
    size_t limit =
        file_shares_served(service->connection_files, loop->settings->config.max_connections);
    /* The connection limit is enforced here, because libmicrohttpd's own limit cannot be changed at
     * run time. */
    size_t refused = file_shares_refused(service->connection_files, limit);
    connection->over_limit = others >= limit + loop->half_closed.count;
    connection_enter(connection, CONNECTION_NEW, loop->now_ms);
    connection_list_add(&loop->connections, connection);
    bool is_full = others >= limit + refused && !half_closed_drop_oldest(&loop->half_closed) &&
                   !close_refused_client(loop, connection);
    if (is_full || !begin_tls(loop, connection, mhd_connection))
        connection_shut(connection);
    meter_add(connection->over_limit ? &loop->meter.connections_refused
                                     : &loop->meter.connections_accepted,
              1);
}

/*
 * Frees `connection` just before libmicrohttpd closes its socket. If the client may still be
 * sending, the socket is added to the half-closed connections.
 */
static void end(struct event_loop *loop, struct connection *connection)
{
    loop->accept_failed = false; /* libmicrohttpd accepts again once a connection has closed */
    if (connection == NULL)
        return;
    connection_list_remove(&loop->connections, connection);
    handshakes_remove(&loop->handshakes, &connection->handshake);
    bool may_send =
        !connection->shut && (!connection->request_read || connection_has_unread(connection));
    if (!may_send || !half_closed_add(&loop->half_closed, connection->fd, loop->now_ms))
        atomic_fetch_sub_explicit(&loop->service->connections, 1, memory_order_relaxed);
    settings_unref(connection->settings);
    free(connection);
}

void clients_on_connection(void *context, struct MHD_Connection *mhd_connection,
                           void **socket_context, enum MHD_ConnectionNotificationCode code)
{
    struct event_loop *loop = context;
    event_loop_note_progress(loop);
    if (code == MHD_CONNECTION_NOTIFY_STARTED)
        begin(loop, mhd_connection, socket_context);
    else
        end(loop, *socket_context);
}

/*
 * Cancels the connection's scan if connection_check_scan says so. With `*slots_full` (all stream
 * slots are in use), that includes a slow stream. Cancelling clears the flag, so that each pass
 * cancels at most one stream to free a slot.
 */
static void reap_scan(struct event_loop *loop, struct connection *c, bool *slots_full)
{
    enum scan_cut cut =
        connection_check_scan(c, &loop->settings->config, loop->now_ms, *slots_full);
    if (cut == SCAN_RUNS)
        return;
    *slots_full = false;
    scan_cut(c->scan, cut);
    if (c->phase == CONNECTION_STREAM && !c->shut)
        connection_shut(c);
}

static void reap_connection(struct event_loop *loop, struct connection *c, bool budget_full)
{
    enum connection_verdict verdict =
        connection_check(c, &loop->settings->config, loop->now_ms, budget_full);
    if (verdict == CONNECTION_STAYS)
        return;
    connection_shut(c);
    if (verdict == CONNECTION_OVERDUE)
        meter_add(&loop->meter.connections_timed_out, 1);
}

void clients_reap(struct event_loop *loop)
{
    uint64_t refused =
        atomic_load_explicit(&loop->service->responses_refused, memory_order_relaxed);
    bool budget_full = refused != loop->refused_before;
    bool slots_full = atomic_load_explicit(&loop->service->streams, memory_order_relaxed) >=
                      loop->settings->config.max_streams;
    loop->refused_before = refused;
    for (struct connection *c = loop->connections.first; c != NULL; c = c->next) {
        if (c->scan != NULL)
            reap_scan(loop, c, &slots_full);
        else if (c->abandoned != NULL && connection_peer_has_gone(c))
            atomic_store_explicit(c->abandoned, true, memory_order_relaxed);
        else if (!c->shut)
            reap_connection(loop, c, budget_full);
    }
}

size_t clients_drain(struct event_loop *loop, bool is_over)
{
    for (struct connection *c = loop->connections.first; c != NULL; c = c->next) {
        if (is_over && c->scan != NULL)
            scan_cut(c->scan, SCAN_DRAINED);
        if (is_over && c->abandoned != NULL)
            atomic_store_explicit(c->abandoned, true, memory_order_relaxed);
        if (!c->shut && (is_over || connection_is_quiet(c, loop->now_ms)))
            connection_shut(c);
    }
    if (is_over)
        half_closed_drop_all(&loop->half_closed);
    return loop->connections.count + loop->half_closed.count;
}
