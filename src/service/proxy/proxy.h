/*
 * service/proxy/proxy.h: what becomes of a request that has got VARVE_MOVED. Handlers treat that
 * status like any failure. Before its problem is sent, the driver may restart the request or let it
 * wait, and then it may be forwarded. For the event loop's thread only.
 */
#ifndef SERVICE_PROXY_PROXY_H
#define SERVICE_PROXY_PROXY_H

#include "service/http/exchange.h"

/* For a request whose handler is done. */
static inline bool reroute_is_due(const struct exchange *exchange)
{
    return exchange->has_problem && exchange->problem.code == PROBLEM_SLOT_MOVING;
}

/* Asks the driver. If this group does not serve the request, forwards or refuses it. */
enum exchange_outcome reroute(struct exchange *exchange);

#endif
