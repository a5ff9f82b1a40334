/*
 * service/batch.h: the handler of POST /kv/batch, which applies writes, reads and checks
 * atomically. service/batch_body.h parses the JSON of the operations.
 */
#ifndef SERVICE_BATCH_H
#define SERVICE_BATCH_H

#include "service/route.h"

extern const struct route batch_route;

#endif
