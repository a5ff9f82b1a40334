/*
 * service/http/http.h: HTTP for an event loop. It receives requests, passes them to the handlers of
 * the service's router and sends the responses. It does not depend on any particular handler.
 */
#ifndef SERVICE_HTTP_HTTP_H
#define SERVICE_HTTP_HTTP_H

#include "service/net/loop.h"

extern const struct protocol http_protocol;

#endif
