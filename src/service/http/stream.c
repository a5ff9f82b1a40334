/*
 * A scan has two chunks: one is sent while a scanner fills the other. If the next chunk is not
 * ready in time, the connection is suspended until it is. If both are full, no scanner works for
 * the stream. So a stream needs the memory of two chunks and runs at the speed of the scanner or
 * the client, whichever is slower.
 *
 * A large value needs memory of its own (scan_read_value). If that is in use, the stream sends what
 * it has, and waits in the queue like a download. See "Streams" in service/quota/README.md.
 *
 * A cancelled stream has neither its last line nor the last chunk of the chunked transfer coding,
 * and its connection is closed, so clients can detect that it is incomplete. A stream's iterator
 * keeps deleted data on disk, so streams of clients that are too slow are cancelled
 * (connection_check_work).
 */
#include "service/http/stream.h"

#include <string.h>
#include <sys/epoll.h>

#include "base/minmax.h"
#include "service/config/limits.h"
#include "service/counters/request_meter.h"
#include "service/http/exchange.h"
#include "service/message/header_values.h"

/* Extra space per chunk, because a chunk's last line may end beyond LIMIT_SCAN_CHUNK_BYTES. */
#define CHUNK_SLACK_BYTES (16u << 10)

static enum varve_status fill_next(struct exchange *exchange)
{
    struct stream *stream = &exchange->stream;
    return stream->fill(exchange, &stream->chunks[!stream->sending]);
}

/* Records that a scanner has filled the next chunk. `status` is VARVE_OK if more follow, VARVE_END
 * for the last one, or a failure. */
static void note_filled_chunk(struct exchange *exchange, enum varve_status status)
{
    struct stream *stream = &exchange->stream;
    struct meter *meter = &exchange->loop->meter;
    stream->ended = status != VARVE_OK;
    stream->has_next = !status_failed(status);
    if (exchange->scan == NULL)
        return;
    stream->lacks_memory = exchange->scan->lacks_memory;
    meter_add(&meter->stream_items, exchange->scan->count - stream->items);
    stream->items = exchange->scan->count;
}

/* Swaps the two chunks and, if the scan can continue, has a scanner refill the one that was sent.
 * Returns false if no next chunk is ready. */
static bool swap_chunks(struct exchange *exchange)
{
    struct stream *stream = &exchange->stream;
    if (!stream->has_next)
        return false;
    buf_clear(&stream->chunks[stream->sending]);
    stream->sending = !stream->sending;
    stream->sent = 0;
    stream->has_next = false;
    if (!stream->ended && !stream->lacks_memory)
        exchange_submit_scan(exchange, fill_next);
    return true;
}

/* Begins the response when a scanner has filled the first chunk. Until then a failure can still
 * become an error response. */
static enum exchange_outcome respond_after_first_chunk(struct exchange *exchange,
                                                       enum varve_status status)
{
    note_filled_chunk(exchange, status);
    if (cancel_get(&exchange->work.cancel) == CANCEL_CLIENT_GONE)
        return EXCHANGE_DROPS;
    if (status_failed(status))
        return exchange_fail(exchange, status);

    /* Without a scan, the stream is one of raw bytes (stream_begin_bytes). */
    const bool has_scan = exchange->scan != NULL;
    exchange->response.has_revision = has_scan;
    exchange->response.revision = has_scan ? exchange->scan->revision : 0;
    swap_chunks(exchange);
    meter_add(&exchange->loop->meter.streams_started, 1);
    exchange->response.streams = true;
    return exchange_respond(
        exchange, HTTP_OK,
        representation_types[has_scan ? REPRESENTATION_NDJSON : REPRESENTATION_RAW]);
}

static enum varve_status fill_from_scan(struct exchange *exchange, struct buf *chunk)
{
    return scan_fill(exchange->scan, chunk);
}

enum exchange_outcome stream_begin(struct exchange *exchange)
{
    return stream_begin_bytes(exchange, fill_from_scan);
}

/* Reserves the memory for both chunks, and has a scanner fill the first. If it has to wait for the
 * memory, it is called again with the `status` of that wait. */
static enum exchange_outcome fill_first(struct exchange *exchange, enum varve_status status)
{
    const size_t size = 2 * (LIMIT_SCAN_CHUNK_BYTES + CHUNK_SLACK_BYTES);
    if (status != VARVE_OK)
        return exchange_fail(exchange, status);

    /* Exempt requests wait here too, or their stalled downloads could take any amount of memory. */
    if (work_reserve(&exchange->work, RESOURCE_CHUNKS, size) != VARVE_OK)
        return exchange_enqueue(exchange, /* until_ms */ 0, fill_first);
    return exchange_scan(exchange, fill_next, respond_after_first_chunk);
}

enum exchange_outcome stream_begin_bytes(struct exchange *exchange,
                                         enum varve_status (*fill)(struct exchange *exchange,
                                                                   struct buf *chunk))
{
    exchange->stream.fill = fill;
    return fill_first(exchange, VARVE_OK);
}

enum exchange_outcome stream_follow(struct exchange *exchange, const char *content_type,
                                    exchange_then_fn *produce)
{
    exchange->stream.produce = produce;
    exchange->then = NULL;
    exchange->response.streams = true;
    return exchange_respond(exchange, HTTP_OK, content_type);
}

static ssize_t copy_from_chunk(struct exchange *exchange, char *buffer, size_t size)
{
    struct stream *stream = &exchange->stream;
    const struct buf *chunk = stream_chunk(exchange);
    size = min_u64(size, chunk->size - stream->sent);
    memcpy(buffer, chunk->data + stream->sent, size);
    stream->sent += size;
    exchange->peer->response_bytes += size;
    exchange->peer->sent_bytes += size;
    return (ssize_t)size;
}

/* Does stream_read for a stream of stream_follow, whose chunks `produce` makes on the event loop.
 * Returns the number of bytes, 0 while `produce` waits, STREAM_END or STREAM_CUT. */
static ssize_t read_followed(struct exchange *exchange, char *buffer, size_t size)
{
    struct stream *stream = &exchange->stream;
    exchange_then_fn *then = exchange->then;
    enum exchange_outcome outcome = EXCHANGE_DONE;
    if (exchange->wait.life.peer == LIFECYCLE_LINGERS)
        request_wait_keep_lingering(exchange->loop, &exchange->wait);
    if (exchange->wait.life.offloaded)
        return 0; /* `produce` still waits */

    http_loop_of(exchange->loop)->has_progressed = true;
    exchange->then = NULL;
    if (then != NULL) { /* a wait has ended, and its continuation has not run yet */
        outcome = then(exchange, exchange->scheduler.request.write.status);
    } else if (stream->sent == stream_chunk(exchange)->size) { /* the chunk has been sent */
        if (stream->ended)
            return STREAM_END;
        buf_clear(stream_chunk(exchange));
        stream->sent = 0;
        outcome = stream->produce(exchange, VARVE_OK);
    }
    if (outcome != EXCHANGE_DONE)
        return outcome == EXCHANGE_WAITS ? 0 : STREAM_CUT;
    if (stream->ended && stream_chunk(exchange)->size == 0)
        return STREAM_END;
    const ssize_t bytes = copy_from_chunk(exchange, buffer, size);
    meter_add(&exchange->loop->meter.bytes_out, (uint64_t)bytes);
    return bytes;
}

/* Queues a stream that has sent both chunks for the memory that its scan was denied. */
static void wait_for_memory(struct exchange *exchange)
{
    exchange->stream.lacks_memory = false;

    /* Nothing is sent meanwhile, so the loop has to watch for the end of the connection. If it
     * cannot, a client that has gone only keeps its permit until its turn comes. */
    (void)event_loop_watch(exchange->loop, exchange->peer, EPOLLRDHUP | EPOLLONESHOT);
    request_wait_offload(exchange->loop, &exchange->wait);
    scheduler_plan_enqueue(&exchange->scheduler, STREAM_WAITS_UNTIL_CANCELLED);
    scheduler_hand_over(&exchange->scheduler);
}

ssize_t stream_read(struct exchange *exchange, char *buffer, size_t size)
{
    struct stream *stream = &exchange->stream;
    if (stream->produce != NULL)
        return read_followed(exchange, buffer, size);
    if (cancel_get(&exchange->work.cancel) != CANCEL_NONE)
        return STREAM_CUT;
    do { /* the next chunk is empty if its first value has lacked memory */
        if (stream->sent < stream_chunk(exchange)->size)
            return copy_from_chunk(exchange, buffer, size);
    } while (swap_chunks(exchange));
    if (stream->lacks_memory)
        wait_for_memory(exchange);

    /* All chunks have been sent. Unless the stream waits for another, that is the end. */
    if (!exchange->wait.life.offloaded)
        return STREAM_END;
    exchange->peer->starved = true;
    request_wait_suspend(&exchange->wait);
    return 0;
}

void stream_yield_memory(struct exchange *exchange)
{
    struct work *work = &exchange->work;
    if (exchange->wait.life.offloaded) /* another thread may be using the scan */
        return;
    if (exchange->response.streams && exchange->scan != NULL &&
        quota_response_is_awaited(work->quotas, work->held))
        scan_release_value(exchange->scan);
}

void stream_on_delivered(struct exchange *exchange)
{
    /* The wait for memory is over. If it was cancelled, the scanner's step finds that out. */
    if (exchange->scheduler.destination == SCHEDULER_TO_WAIT_QUEUE) {
        event_loop_unwatch(exchange->loop, exchange->peer);
        exchange_submit_scan(exchange, fill_next);
        return;
    }

    enum varve_status status = exchange->scheduler.request.write.status;
    exchange->peer->starved = false;
    note_filled_chunk(exchange, status);
    if (status_failed(status) && cancel_get(&exchange->work.cancel) == CANCEL_NONE) {
        cancel_set(&exchange->work.cancel, CANCEL_FAILED);
        logger_print(exchange->loop->service->logger, VARVE_LOG_ERROR,
                     "request %s: the stream was cut off after %" PRIu64 " items: %s",
                     exchange->id.text, exchange->stream.items, varve_status_text(status));
    }
}
