/*
 * service/routes/batch.h: the handler of POST /kv/batch, which applies writes, reads and checks
 * atomically. service/body/batch_body.h parses the JSON of the operations.
 */
#ifndef SERVICE_ROUTES_BATCH_H
#define SERVICE_ROUTES_BATCH_H

#include "service/http/route.h"

extern const struct route batch_route;

#endif
