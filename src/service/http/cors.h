/*
 * service/http/cors.h: the CORS protocol, with which browsers let pages of listed origins send
 * requests and read responses. It refuses nothing; service/message/access_control.h does that. For
 * the event loop's thread only.
 */
#ifndef SERVICE_HTTP_CORS_H
#define SERVICE_HTTP_CORS_H

#include <microhttpd.h>

#include "service/http/exchange.h"

/* Returns whether this is a preflight request, which cors_preflight_route handles. */
bool cors_is_preflight(field_set fields, const char *method);
extern const struct route cors_preflight_route;

/* Returns whether the response depends on Origin. */
bool cors_varies(const struct exchange *exchange);
/* Adds the header fields that let a page of a listed origin read the response. Returns false if
 * there is no memory. */
bool cors_add_headers(struct MHD_Response *response, const struct exchange *exchange);

#endif
