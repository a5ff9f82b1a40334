/*
 * service/http/exchange_pool.h: reuses the exchanges of an event loop and their memory, and
 * releases their reservations in the service's budgets. It does not know how requests are received.
 * For the event loop's thread only.
 */
#ifndef SERVICE_HTTP_EXCHANGE_POOL_H
#define SERVICE_HTTP_EXCHANGE_POOL_H

#include "service/http/exchange.h"

/* Returns an empty exchange, or NULL if there is no memory. */
struct exchange *exchange_take(struct event_loop *loop);
/* Frees what the exchange holds and keeps the exchange for the next request. Nothing may refer to
 * it any more (service/http/lifecycle.h). */
void exchange_put_back(struct exchange *exchange);
/* Frees all unused exchanges. */
void exchange_free_spares(struct event_loop *loop);

#endif
