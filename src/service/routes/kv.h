/*
 * service/routes/kv.h: the handlers for a single key: GET and HEAD, PUT, DELETE. They use a
 * request through service/http/exchange.h and do not know how it was received.
 */
#ifndef SERVICE_ROUTES_KV_H
#define SERVICE_ROUTES_KV_H

#include "service/http/route.h"

extern const struct route kv_get_route; /* also HEAD */
extern const struct route kv_put_route;
extern const struct route kv_delete_route;

#endif
