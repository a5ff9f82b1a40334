/*
 * service/routes/simple.h: a minimal interface for clients of simple key-value servers, enabled by
 * the setting simple_paths: POST /set with {"key":…,"value":…}, and GET /get?key=…, which returns
 * {"value":…}. Keys and values are text. This file does not know how a request was received. Thread
 * safe.
 */
#ifndef SERVICE_ROUTES_SIMPLE_H
#define SERVICE_ROUTES_SIMPLE_H

#include "service/http/route.h"
#include "service/message/target.h"

/* Returns NULL unless the request is POST /set or GET /get. */
const struct route *simple_find_route(const struct target *target, enum request_method method);

#endif
