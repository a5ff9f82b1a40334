/*
 * service/http/response.h: converts the response that a handler has set into a response of
 * libmicrohttpd. It does not send it. For the event loop's thread only.
 */
#ifndef SERVICE_HTTP_RESPONSE_H
#define SERVICE_HTTP_RESPONSE_H

#include <microhttpd.h>

#include "service/http/exchange.h"

/* Returns the response with its header fields, or NULL if there is no memory. The exchange owns the
 * body and must keep it until it has been sent. Caller frees with MHD_destroy_response. */
struct MHD_Response *response_make(struct exchange *exchange);

#endif
