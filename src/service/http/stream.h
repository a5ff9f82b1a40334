/*
 * service/http/stream.h: a response that is produced while it is sent: the items of a scan as
 * NDJSON, or the change feed. It does not read the store. For the event loop's thread only.
 */
#ifndef SERVICE_HTTP_STREAM_H
#define SERVICE_HTTP_STREAM_H

#include <sys/types.h>

#include "service/http/exchange.h"

/* Has a scanner thread fill the first chunk from the exchange's scan. The response begins when that
 * chunk is ready. */
enum exchange_outcome stream_begin(struct exchange *exchange);

/* The same for a body of bytes that `fill` produces; the exchange has no scan. */
enum exchange_outcome stream_begin_bytes(struct exchange *exchange,
                                         enum varve_status (*fill)(struct exchange *exchange,
                                                                   struct buf *chunk));

/* Responds with a stream that has no time limit, and begins with the text in stream_chunk. Whenever
 * that has been sent, it is emptied and `produce` is called with VARVE_OK. It puts at least a byte
 * there (EXCHANGE_DONE), waits as a handler does, or cuts the stream (EXCHANGE_DROPS). With the
 * last chunk, which may be empty, it sets `stream.ended`. If `response.length` is set, the stream
 * has that many bytes. */
enum exchange_outcome stream_follow(struct exchange *exchange, const char *content_type,
                                    exchange_then_fn *produce);

static inline struct buf *stream_chunk(struct exchange *exchange)
{
    return &exchange->stream.chunks[exchange->stream.sending];
}

#define STREAM_END (-1) /* the stream is complete */
#define STREAM_CUT (-2) /* the scan was cancelled: close the connection */

/* Copies the next bytes of the stream, at most `size`, and returns how many. If the next chunk is
 * not ready, returns 0 and suspends the connection until it is. May also return STREAM_END or
 * STREAM_CUT. */
ssize_t stream_read(struct exchange *exchange, char *buffer, size_t size);

/* Continues a stream whose response is being sent, when a scanner has filled the next chunk or has
 * failed, or when a wait for memory has ended. */
void stream_on_delivered(struct exchange *exchange);

/* Frees the large value that a stream keeps while it waits for its client, if another request waits
 * for that memory. The stream reads the value again when its client wants more. Call it regularly,
 * for any exchange. */
void stream_yield_memory(struct exchange *exchange);

/* The deadline of a stream that waits for the memory of a value. Its response has begun, so it
 * cannot be refused any more, and it keeps its place in the queue. */
#define STREAM_WAITS_UNTIL_CANCELLED UINT64_MAX

#endif
