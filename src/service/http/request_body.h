/*
 * service/http/request_body.h: receives a request's body: limits its size, charges it to the
 * service's memory budget and checks its digest. It does not know the meaning of the body. For the
 * event loop's thread only.
 */
#ifndef SERVICE_HTTP_REQUEST_BODY_H
#define SERVICE_HTTP_REQUEST_BODY_H

#include <stdbool.h>
#include <stddef.h>

#include "base/status.h"
#include "service/http/exchange.h"

/* Prepares to receive the body. Call it after the route's `prepare` and before request_body_take.
 * Refuses a body that is known to be too large or that does not fit into the memory budget. On
 * failure the problem is set. */
MUST_CHECK enum varve_status request_body_begin(struct exchange *exchange);
/* Buffers the next part of the body. Discards it if the request has already been refused or the
 * route takes no body. */
void request_body_take(struct exchange *exchange, const char *data, size_t size);
/* Checks the digest when the body is complete. On failure the problem is set. */
MUST_CHECK enum varve_status request_body_end(struct exchange *exchange);

#endif
