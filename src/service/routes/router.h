/*
 * service/routes/router.h: maps paths and methods to handlers. It calls no handler. Thread safe.
 */
#ifndef SERVICE_ROUTES_ROUTER_H
#define SERVICE_ROUTES_ROUTER_H

#include "service/http/route.h"

extern const struct router all_routes;

#endif
