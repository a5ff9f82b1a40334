/*
 * service/router.h: maps paths and methods to handlers. It calls no handler. Thread safe.
 */
#ifndef SERVICE_ROUTER_H
#define SERVICE_ROUTER_H

#include <stdbool.h>

#include "base/status.h"
#include "service/problem.h"
#include "service/route.h"
#include "service/target.h"

/* Finds the route for `target` and `method`. On failure `ret_problem` is a 404 or 405. */
MUST_CHECK enum varve_status router_find(const struct target *target, enum request_method method,
                                         const struct route **ret_route,
                                         struct problem *ret_problem);

/* Returns whether the path needs no token. If so, any client may learn that the path exists. */
bool router_path_is_open(struct varve_slice path);

#endif
