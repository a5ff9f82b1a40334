/*
 * service/http/request_log.h: describes a finished request for the server log. The event loop
 * decides whether it gets a line. For the event loop's thread only.
 */
#ifndef SERVICE_HTTP_REQUEST_LOG_H
#define SERVICE_HTTP_REQUEST_LOG_H

#include "service/http/exchange.h"

/* Describes a finished request, and passes it to the event loop, which decides whether to log it.
 * Call it when the response is queued, or when a request is released whose client has gone before
 * that; `exchange->peer` is then NULL. No other thread may be using the exchange's transaction. */
void request_log_write(struct exchange *exchange, uint64_t duration_us, uint64_t bytes_out);

/* For a log that hides keys: returns the request's target without all that may be a key, and sets
 * `*ret_key` to its key or the start of its range, or to an empty slice. Both are borrowed. */
struct varve_slice request_log_split_target(const struct exchange *exchange,
                                            struct varve_slice *ret_key);

#endif
