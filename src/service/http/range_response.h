/*
 * service/http/range_response.h: the response to a page or a count of a range, for the route and
 * for the proxy. For the event loop's thread only.
 */
#ifndef SERVICE_HTTP_RANGE_RESPONSE_H
#define SERVICE_HTTP_RANGE_RESPONSE_H

#include "service/http/exchange.h"

/* Responds after the exchange's scan has ended with `status`, which is VARVE_END or a failure. */
enum exchange_outcome range_respond(struct exchange *exchange, enum varve_status status);

/* Responds to HEAD for a count or stream. The range is not scanned, so the length is unknown. */
enum exchange_outcome range_respond_head(struct exchange *exchange);

#endif
