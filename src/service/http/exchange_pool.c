/*
 * An exchange keeps its buffers for the next request unless they have grown large. The response's
 * body stays in the exchange until it has been sent, and so does a value that is pinned in the
 * store.
 */
#include "service/http/exchange_pool.h"

#include <stdlib.h>
#include <string.h>

#include "service/message/body_digest.h"

#define SPARE_EXCHANGES_MAX 256u
#define KEPT_BUFFER_BYTES (8u << 10)
#define KEPT_CHECKS 64u

struct exchange *exchange_take(struct event_loop *loop)
{
    struct exchange *exchange = loop->spare_exchanges;
    if (exchange != NULL) {
        loop->spare_exchanges = exchange->next_spare;
        loop->spare_exchange_count--;
    } else {
        exchange = calloc(1, sizeof *exchange);
    }
    if (exchange == NULL)
        return NULL;
    exchange->loop = loop;
    loop->exchanges++;
    return exchange;
}

/* Frees what belongs to a single request. */
static void end_request(struct exchange *exchange)
{
    target_deinit(&exchange->target);
    problem_deinit(&exchange->problem);
    json_results_deinit(&exchange->results);
    if (exchange->state != NULL)
        exchange->free_state(exchange->state);
    body_digest_free(exchange->digest);
    for (size_t i = 0; i < 2; i++)
        buf_deinit(&exchange->stream.chunks[i]);
}

/* Frees an exchange whose request has ended. */
static void exchange_free(struct exchange *exchange)
{
    varve_batch_free(exchange->batch);
    buf_deinit(&exchange->raw_target);
    buf_deinit(&exchange->header_list);
    buf_deinit(&exchange->body);
    buf_deinit(&exchange->value);
    buf_deinit(&exchange->response.body);
    free(exchange);
}

static void buf_recycle(struct buf *buf)
{
    buf_clear(buf);
    if (buf->capacity > KEPT_BUFFER_BYTES)
        buf_deinit(buf);
}

static void batch_recycle(struct exchange *exchange)
{
    if (exchange->batch == NULL)
        return;
    bool large = varve_batch_bytes(exchange->batch) > KEPT_BUFFER_BYTES ||
                 varve_batch_check_count(exchange->batch) > KEPT_CHECKS;
    varve_batch_clear(exchange->batch);
    if (large) {
        varve_batch_free(exchange->batch);
        exchange->batch = NULL;
    }
}

static void end_scan(struct exchange *exchange)
{
    if (exchange->scan == NULL)
        return;
    if (exchange->scan->is_slotted)
        service_end_scan(exchange->loop->service, exchange->range_form == RANGE_STREAM);
    scan_free(exchange->scan);
    exchange->scan = NULL;
}

void exchange_put_back(struct exchange *exchange)
{
    struct event_loop *loop = exchange->loop;
    loop->exchanges--;
    if (exchange->body_reserved > 0)
        exchange_release_body(exchange);
    varve_value_release(&exchange->response.pinned);
    if (exchange->response_reserved > 0)
        service_release_response(loop->service, exchange->response_reserved);
    end_scan(exchange);
    end_request(exchange);
    if (loop->spare_exchange_count >= SPARE_EXCHANGES_MAX) {
        exchange_free(exchange);
        return;
    }
    batch_recycle(exchange);
    struct buf *bufs[] = {&exchange->raw_target, &exchange->header_list, &exchange->body,
                          &exchange->value, &exchange->response.body};
    for (size_t i = 0; i < ARRAY_COUNT(bufs); i++)
        buf_recycle(bufs[i]);

    struct buf response = exchange->response.body;
    memset((char *)exchange + EXCHANGE_KEPT_BYTES, 0, sizeof *exchange - EXCHANGE_KEPT_BYTES);
    exchange->response.body = response;
    exchange->next_spare = loop->spare_exchanges;
    loop->spare_exchanges = exchange;
    loop->spare_exchange_count++;
}

void exchange_free_spares(struct event_loop *loop)
{
    while (loop->spare_exchanges != NULL) {
        struct exchange *exchange = loop->spare_exchanges;
        loop->spare_exchanges = exchange->next_spare;
        exchange_free(exchange);
    }
}
