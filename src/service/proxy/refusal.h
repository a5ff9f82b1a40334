/*
 * service/proxy/refusal.h: the problem for a request that this node neither serves nor forwards.
 * For the event loop's thread only.
 */
#ifndef SERVICE_PROXY_REFUSAL_H
#define SERVICE_PROXY_REFUSAL_H

#include "service/http/exchange.h"

/* Sends the error response for a request that this node of a sharded store neither serves nor
 * forwards. The reason is in `exchange->work.routing.refusal`. */
enum exchange_outcome refusal_respond(struct exchange *exchange);

#endif
