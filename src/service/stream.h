/*
 * service/stream.h: a response that is produced while it is sent: the items of a scan, as NDJSON.
 * service/scan.h reads the items from the store. For the event loop's thread only.
 */
#ifndef SERVICE_STREAM_H
#define SERVICE_STREAM_H

#include <sys/types.h>

#include "service/exchange.h"

/* Waits for the first chunk of the exchange's scan and responds with the stream. */
enum exchange_step stream_begin(struct exchange *exchange);

#define STREAM_END (-1) /* the stream is complete */
#define STREAM_CUT (-2) /* the scan was cancelled: close the connection */

/* Copies the next bytes of the stream, at most `size`, and returns how many. Returns 0 after
 * suspending the connection until a scanner has filled the next chunk. */
ssize_t stream_read(struct exchange *exchange, char *buffer, size_t size);

/* Called when a scanner has filled the next chunk, or failed, while the response is being sent. */
void stream_on_filled(struct exchange *exchange);

#endif
