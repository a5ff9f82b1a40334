/*
 * service/http/clients.h: the client connections of an event loop: which are served, which are
 * refused, and which are closed because of a time limit. It does not handle requests. For the event
 * loop's thread only.
 */
#ifndef SERVICE_HTTP_CLIENTS_H
#define SERVICE_HTTP_CLIENTS_H

#include "service/http/event_loop.h"

/*
 * The callback in struct event_loop_calls for a connection that opens or closes. `*socket_context`
 * holds the struct connection, or NULL if allocating it failed.
 */
void clients_on_connection(void *context, struct MHD_Connection *mhd_connection,
                           void **socket_context, enum MHD_ConnectionNotificationCode code);

/* Closes connections and cancels scans that have exceeded a time limit. */
void clients_reap(struct event_loop *loop);

/*
 * Closes idle connections, or all of them if the drain deadline has passed (`is_over`). Returns how
 * many are open, including those that are being closed.
 */
size_t clients_drain(struct event_loop *loop, bool is_over);

#endif
