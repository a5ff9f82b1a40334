/*
 * service/routes/range.h: the handler of GET /kv/range, which returns a page, a count or a stream.
 * It builds the response; service/scan/scan.h reads the range.
 */
#ifndef SERVICE_ROUTES_RANGE_H
#define SERVICE_ROUTES_RANGE_H

#include "service/http/route.h"

extern const struct route range_route; /* also HEAD */

#endif
