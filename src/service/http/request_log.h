/*
 * service/http/request_log.h: describes a finished request for the server log. The event loop
 * decides whether it gets a line. For the event loop's thread only.
 */
#ifndef SERVICE_HTTP_REQUEST_LOG_H
#define SERVICE_HTTP_REQUEST_LOG_H

#include "service/http/exchange.h"

/* Call it when the response is queued, or when a request that has got none is released. In that
 * case `exchange->peer` is NULL. No other thread may be using the exchange's transaction. */
void request_log_write(struct exchange *exchange, uint64_t duration_us, uint64_t bytes_out);

#endif
