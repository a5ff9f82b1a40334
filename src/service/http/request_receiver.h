/*
 * service/http/request_receiver.h: receives a request. It checks the header before the body is
 * sent: route, token, header fields and parameters. It limits the body's size, charges it to the
 * request's token and checks its digest. It does not call libmicrohttpd. For the event loop's
 * thread only.
 */
#ifndef SERVICE_HTTP_REQUEST_RECEIVER_H
#define SERVICE_HTTP_REQUEST_RECEIVER_H

#include <stddef.h>

#include "base/status.h"
#include "service/http/exchange.h"

/* Finds the request's route and runs all checks that need only the header.
 * service/http/smuggling_check.h must already have checked the header's syntax. On failure the
 * problem is set. */
MUST_CHECK enum varve_status request_admit(struct exchange *exchange);
/* Buffers the next part of the body. Discards it if the request has already been refused or the
 * route takes no body. May suspend the connection, to wait in a queue for the body's memory. */
void request_body_take(struct exchange *exchange, const char *data, size_t size);
/* Reserves the memory for parsing a body that is complete. Returns false if it has suspended the
 * connection, to wait in a queue for that; call it again afterward. */
MUST_CHECK bool request_body_reserve_all(struct exchange *exchange);
/* Checks the digest when the body is complete, and that the token is still valid. On failure the
 * problem is set. */
MUST_CHECK enum varve_status request_body_end(struct exchange *exchange);

/* Continues a request whose body has waited in a queue for its memory, when it is back at its loop.
 * If it has got none, refuses it and discards the rest of the body. */
void request_body_continue(struct exchange *exchange);

#endif
