/*
 * service/proxy/refusal.h: the problem for a request that this node neither serves nor forwards.
 * For the event loop's thread only.
 */
#ifndef SERVICE_PROXY_REFUSAL_H
#define SERVICE_PROXY_REFUSAL_H

#include "service/http/exchange.h"

/* Sends the problem for `exchange->work.routing.refusal`, such as a 421 that names the owner. */
enum exchange_outcome refusal_respond(struct exchange *exchange);

#endif
