/*
 * service/http/admission.h: checks a request's header before its body is received: route, token,
 * header fields and parameters. It uses the router and the tokens, and does not call libmicrohttpd.
 * For the event loop's thread only.
 */
#ifndef SERVICE_HTTP_ADMISSION_H
#define SERVICE_HTTP_ADMISSION_H

#include "base/status.h"
#include "service/http/exchange.h"

/* Finds the request's route and runs all checks that need only the header. service/http/wire.h must
 * already have checked the header's syntax. On failure, sets exchange->problem. */
MUST_CHECK enum varve_status admission_check(struct exchange *exchange);

#endif
