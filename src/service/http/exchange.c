/*
 * While a request waits, its `wait.write` (which reads also use, to report completion) belongs to
 * the store, a worker or a scanner, which delivers it to the loop's mailbox when the work is done.
 * The connection is suspended meanwhile. Commits finish soon, so suspending their connections is
 * delayed (request_wait_linger).
 *
 * The loop submits the writes of an iteration together, and never waits for the disk. If the keys
 * of a write's conditions have to be read from disk, the write comes back as VARVE_WOULD_BLOCK, and
 * a worker submits it again.
 */
#include "service/http/exchange.h"

#include <stdlib.h>
#include <string.h>

#include <varve/async.h>

#include "base/minmax.h"
#include "service/config/limits.h"
#include "service/config/settings.h"
#include "service/message/body_digest.h"
#include "service/message/headers.h"

enum exchange_step exchange_respond(struct exchange *exchange, unsigned status,
                                    const char *content_type)
{
    exchange->response.status = status;
    exchange->response.content_type = content_type;
    return EXCHANGE_DONE;
}

enum varve_status exchange_choose_type(struct exchange *exchange, const char *const *offers,
                                       size_t offer_count, size_t *ret_choice)
{
    exchange->varies_by_accept = true;
    return accept_choose(&exchange->fields, offers, offer_count, ret_choice, &exchange->problem);
}

enum varve_status exchange_refuse_tags(struct exchange *exchange, const char *name,
                                       struct varve_slice value)
{
    bool is_bare = value.size > 0 && memchr(value.data, '"', value.size) == NULL &&
                   memchr(value.data, '*', value.size) == NULL;
    return problem_set(&exchange->problem, PROBLEM_INVALID_REQUEST,
                       is_bare ? "%s: entity tags must be quoted, such as \"42\""
                               : "%s is not a list of entity tags, such as \"42\", \"43\"",
                       name);
}

enum varve_status exchange_read_tags(struct exchange *exchange, enum field field,
                                     struct entity_tags *tags)
{
    const char *name = field == FIELD_IF_MATCH ? "If-Match" : "If-None-Match";
    for (const struct header *header = fields_find(&exchange->fields, field); header != NULL;
         header = fields_next(&exchange->fields, field, header)) {
        enum varve_status status = entity_tags_add(tags, header->value, field == FIELD_IF_MATCH);
        if (status == VARVE_INVALID)
            return exchange_refuse_tags(exchange, name, header->value);
        if (status != VARVE_OK)
            return problem_set_status(&exchange->problem, status);
    }
    return VARVE_OK;
}

enum varve_status exchange_check_known(struct exchange *exchange, uint64_t number,
                                       enum entity_form form)
{
    const struct fields *fields = &exchange->fields;
    bool known = false;
    for (const struct header *header = fields_find(fields, FIELD_IF_NONE_MATCH); header != NULL;
         header = fields_next(fields, FIELD_IF_NONE_MATCH, header)) {
        bool listed = false;
        char tag[ENTITY_TAG_BYTES];
        entity_tag_format(number, form, tag);
        if (!entity_tag_is_listed(header->value, tag, &listed))
            return exchange_refuse_tags(exchange, "If-None-Match", header->value);
        known = known || listed;
    }
    return known ? VARVE_CONFLICT : VARVE_OK;
}

enum exchange_step exchange_refuse(struct exchange *exchange)
{
    exchange->has_problem = true;
    return EXCHANGE_DONE;
}

enum exchange_step exchange_fail(struct exchange *exchange, enum varve_status status)
{
    (void)problem_set_status(&exchange->problem, status);
    return exchange_refuse(exchange);
}

enum varve_status exchange_reserve_response(struct exchange *exchange, size_t size)
{
    struct share *share = &exchange->response_share;
    if (size > LIMIT_FREE_RESPONSE_BYTES && size > share->bytes &&
        !service_reserve_response(exchange->loop->service, &exchange->access, share,
                                  size - share->bytes))
        return problem_set(&exchange->problem, PROBLEM_BUSY,
                           "the memory limit for responses is reached (responses_in_flight_bytes)");
    return VARVE_OK;
}

void exchange_release_body(struct exchange *exchange)
{
    service_release_body(exchange->loop->service, &exchange->body_share);
}

enum varve_status exchange_admit(struct exchange *exchange, struct varve_slice start,
                                 const struct varve_slice *end)
{
    enum varve_status status = transaction_admit(&exchange->work, start, end);
    return status == VARVE_OK ? VARVE_OK : problem_set_status(&exchange->problem, status);
}

enum varve_status exchange_new_scan(struct exchange *exchange)
{
    enum varve_status status = scan_new(exchange->db, &exchange->work, &exchange->scan);
    if (status != VARVE_OK)
        return problem_set_status(&exchange->problem, status);
    exchange->scan->slots = exchange->loop->settings->config.max_streams;
    return VARVE_OK;
}

enum varve_status exchange_take_slot(struct exchange *exchange)
{
    struct scan *scan = exchange->scan;
    bool is_stream = exchange->range_form == RANGE_STREAM;
    if (!scan->is_slotted && !service_begin_scan(exchange->loop->service, is_stream, scan->slots))
        return problem_set(&exchange->problem, PROBLEM_BUSY, "the limit of %zu %s is reached",
                           scan->slots, is_stream ? "streams" : "long scans");
    scan->is_slotted = true;
    return VARVE_OK;
}

void exchange_end_scan(struct exchange *exchange)
{
    if (exchange->scan == NULL)
        return;
    if (exchange->scan->is_slotted)
        service_end_scan(exchange->loop->service, exchange->range_form == RANGE_STREAM);
    scan_free(exchange->scan);
    exchange->scan = NULL;
}

enum varve_status exchange_read_sync(struct exchange *exchange)
{
    static const char name[] = "sync";
    bool sync = false;
    enum varve_status status =
        query_get_bool(&exchange->target.query, name, &sync, &exchange->problem);
    if (status == VARVE_OK && query_find(&exchange->target.query, name) != NULL)
        exchange->sync = sync ? VARVE_SYNC_ON : VARVE_SYNC_OFF;
    return status;
}

uint64_t exchange_expiry(struct exchange *exchange, const struct lifetime *lifetime)
{
    if (lifetime->ttl_ms == 0)
        return lifetime->expires_at_ms;

    /* All keys of a request count from the same time, also if it is executed again. */
    if (exchange->accepted_ms == 0)
        exchange->accepted_ms = varve_expiry_after_ms(exchange->db, 0);
    return exchange->accepted_ms + lifetime->ttl_ms;
}

enum varve_status exchange_put(struct exchange *exchange, struct varve_slice key,
                               struct varve_slice value, const struct lifetime *lifetime)
{
    const struct varve_attributes attributes = {.expires_at_ms =
                                                    exchange_expiry(exchange, lifetime)};
    return transaction_put(&exchange->transaction, key, value, attributes);
}

static void wait(struct exchange *exchange, exchange_then_fn *then)
{
    if (exchange->phase != EXCHANGE_ANSWERED)
        exchange->phase = EXCHANGE_WAITING;
    exchange->then = then;
    request_wait_offload(exchange->loop, &exchange->wait);
}

void exchange_suspend(struct exchange *exchange, exchange_then_fn *then)
{
    wait(exchange, then);
    request_wait_suspend(&exchange->wait);
}

/* Submits the write from a worker, which may block. After a successful submission the exchange
 * belongs to the store. */
static void run_commit(struct thread_job *job)
{
    struct exchange *exchange = exchange_of_job(job);
    service_submit(exchange->loop->service, &exchange->wait.write, WORK_ON_WORKER);
}

/* A store commits soon; a cluster takes longer than a connection lingers. */
static enum exchange_step submit(struct exchange *exchange, exchange_then_fn *then)
{
    wait(exchange, then);
    if (exchange->loop->service->cluster == NULL)
        request_wait_linger(exchange->loop, &exchange->wait);
    else
        request_wait_suspend(&exchange->wait);
    mailbox_gather(&exchange->loop->mailbox, &exchange->wait.write);
    return EXCHANGE_WAITS;
}

enum exchange_step exchange_commit(struct exchange *exchange, exchange_then_fn *then)
{
    struct transaction_mark size = transaction_mark(&exchange->transaction);
    exchange->wait.write.batch = exchange->transaction.batch;
    exchange->wait.write.sync = exchange->sync;
    /* Submitting looks at each key: for duplicates, and for its revision. */
    if ((size.writes + size.conditions) * WORK_ENTRY_BYTES > WORK_TURN_BYTES)
        return exchange_work(exchange, THREAD_JOB_HIGH, run_commit, then);
    return submit(exchange, then);
}

enum exchange_step exchange_pass_barrier(struct exchange *exchange,
                                         enum exchange_step (*next)(struct exchange *exchange))
{
    enum varve_status status = transaction_check_barrier(exchange->db, &exchange->work);
    if (status != VARVE_WOULD_BLOCK)
        return status == VARVE_OK ? next(exchange) : exchange_fail(exchange, status);
    exchange->after_barrier = next;
    exchange->wait.write.batch = NULL;
    return submit(exchange, exchange->then);
}

enum exchange_step exchange_handle(struct exchange *exchange)
{
    const struct route *route = exchange->route;
    const enum varve_status status =
        exchange->db != NULL ? service_route(exchange->loop->service, &exchange->work) : VARVE_OK;
    if (status != VARVE_OK)
        return exchange_fail(exchange, status);
    return route->needs_barrier ? exchange_pass_barrier(exchange, route->handle)
                                : route->handle(exchange);
}

enum exchange_step exchange_work(struct exchange *exchange, enum thread_job_priority priority,
                                 void (*run)(struct thread_job *job), exchange_then_fn *then)
{
    exchange_suspend(exchange, then);
    exchange->job.run = run;
    exchange->job.priority = priority;
    thread_pool_submit(exchange->loop->service->workers, &exchange->job);
    return EXCHANGE_WAITS;
}

/* Like exchange_work, for reads that would block the event loop. The metrics count them. */
static enum exchange_step defer(struct exchange *exchange, void (*run)(struct thread_job *job),
                                exchange_then_fn *then)
{
    meter_record_deferred(&exchange->loop->meter, exchange->route->meter, exchange->method);
    return exchange_work(exchange, THREAD_JOB_HIGH, run, then);
}

static bool lacks_barrier(const struct exchange *exchange)
{
    return transaction_check_barrier(exchange->db, &exchange->work) == VARVE_WOULD_BLOCK;
}

static void run_task(struct thread_job *job)
{
    struct exchange *exchange = exchange_of_job(job);
    work_begin(&exchange->work, WORK_ON_WORKER);
    enum varve_status status = exchange->task(exchange);
    if (status == VARVE_WOULD_BLOCK && !lacks_barrier(exchange))
        thread_pool_submit(exchange->loop->service->workers, job);
    else
        exchange_job_done(exchange, status);
}

static enum exchange_step execute_again(struct exchange *exchange)
{
    return exchange_execute(exchange, exchange->task, exchange->then);
}

enum exchange_step exchange_execute(struct exchange *exchange, exchange_task_fn *task,
                                    exchange_then_fn *then)
{
    struct transaction *transaction = &exchange->transaction;
    transaction->db = exchange->db;
    transaction->work = &exchange->work;
    transaction->max_value_bytes = exchange->loop->service->config->engine.max_value_bytes;
    exchange->task = task;
    exchange->then = then;
    work_begin(&exchange->work, WORK_ON_LOOP);
    enum varve_status status = exchange->needs_worker ? VARVE_WOULD_BLOCK : task(exchange);
    if (status != VARVE_WOULD_BLOCK)
        return then(exchange, status);
    if (exchange->needs_worker)
        return exchange_work(exchange, THREAD_JOB_HIGH, run_task, then);
    if (lacks_barrier(exchange))
        return exchange_pass_barrier(exchange, execute_again);
    exchange->needs_worker = true;
    return defer(exchange, run_task, then);
}

enum exchange_step exchange_execute_anew(struct exchange *exchange, bool takes_turns,
                                         exchange_then_fn *then)
{
    const struct event_loop *loop = exchange->loop;
    const bool has_time = left_of(loop->now_us, exchange->started_us) / 1000 <
                          loop->settings->config.request_timeout_ms;
    if (++exchange->conflicts >= LIMIT_BATCH_ATTEMPTS && !(takes_turns && has_time)) {
        (void)problem_set(
            &exchange->problem, PROBLEM_BUSY,
            "too many concurrent changes to the keys that the request reads; nothing was applied");
        return exchange_refuse(exchange);
    }
    exchange->work.read_bytes = 0;
    transaction_clear(&exchange->transaction, SIZE_MAX);
    return exchange_execute(exchange, exchange->task, then);
}

static void hand_to_scanner(struct exchange *exchange, void (*run)(struct thread_job *job))
{
    exchange->job.run = run;
    exchange->job.priority = THREAD_JOB_HIGH;
    thread_pool_submit(exchange->loop->service->scanners, &exchange->job);
}

enum exchange_step exchange_scan(struct exchange *exchange, void (*run)(struct thread_job *job),
                                 exchange_then_fn *then)
{
    exchange->peer->is_scan = true;
    exchange_suspend(exchange, then);
    hand_to_scanner(exchange, run);
    return EXCHANGE_WAITS;
}

void exchange_submit_scan(struct exchange *exchange, void (*run)(struct thread_job *job))
{
    request_wait_offload(exchange->loop, &exchange->wait);
    hand_to_scanner(exchange, run);
}

static void run_close(struct thread_job *job)
{
    struct exchange *exchange = exchange_of_job(job);
    scan_close(exchange->scan);
    exchange_job_done(exchange, VARVE_OK);
}

void exchange_close_scan(struct exchange *exchange)
{
    exchange_submit_scan(exchange, run_close);
}

struct exchange *exchange_of_job(struct thread_job *job)
{
    return container_of(job, struct exchange, job);
}

void exchange_job_done(struct exchange *exchange, enum varve_status status)
{
    struct varve_write_request *write = &exchange->wait.write;
    write->status = status;
    write->next = NULL;
    write->receiver->deliver(write->receiver, write);
}

enum exchange_step exchange_is_answered(struct exchange *exchange, enum varve_status status)
{
    return EXCHANGE_DONE;
}

enum exchange_step exchange_go_on(struct exchange *exchange)
{
    enum varve_status status = exchange->wait.write.status;
    enum exchange_step (*after_barrier)(struct exchange *) = exchange->after_barrier;
    exchange->after_barrier = NULL;
    if (after_barrier != NULL) {
        work_end_barrier(&exchange->work, status);
        return exchange_pass_barrier(exchange, after_barrier);
    }
    if (status == VARVE_WOULD_BLOCK && lacks_barrier(exchange)) /* a task on a worker reads */
        return exchange_pass_barrier(exchange, execute_again);
    if (status == VARVE_WOULD_BLOCK) /* validating the write's conditions needs disk reads */
        return defer(exchange, run_commit, exchange->then);
    return exchange->then(exchange, status);
}

/*
 * Reuse. An exchange keeps its buffers for the next request unless they have grown large. The
 * response's body stays in the exchange until it has been sent, and so does a value that is pinned
 * in the store.
 */

#define SPARE_EXCHANGES_MAX 256u
#define KEPT_BUFFER_BYTES (8u << 10)

struct exchange *exchange_take(struct event_loop *loop)
{
    struct http_loop *http = http_loop_of(loop);
    struct exchange *exchange = http->spare_exchanges;
    if (exchange != NULL) {
        http->spare_exchanges = exchange->next_spare;
        http->spare_exchange_count--;
    } else {
        exchange = calloc(1, sizeof *exchange);
    }
    if (exchange == NULL)
        return NULL;
    exchange->loop = loop;
    exchange->work.access = &exchange->access;
    http->exchanges++;
    return exchange;
}

/* Frees what belongs to a single request. */
static void end_request(struct exchange *exchange)
{
    varve_watch_close(exchange->sleeper.watch);
    placement_unref(exchange->work.routing.placement);
    service_end_waiting(exchange->loop->service, &exchange->sleeper.place);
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
    transaction_deinit(&exchange->transaction);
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

void exchange_forget_response(struct exchange *exchange)
{
    exchange_end_scan(exchange);
    service_release_response(exchange->loop->service, &exchange->response_share);
    varve_value_release(&exchange->response.pinned);
    buf_deinit(&exchange->response.body);
    exchange->response = (struct response){0};
    exchange->has_problem = exchange->needs_worker = false;
    exchange->work.read_bytes = 0;
}

void exchange_put_back(struct exchange *exchange)
{
    struct event_loop *loop = exchange->loop;
    struct http_loop *http = http_loop_of(loop);
    http->exchanges--;
    exchange_release_body(exchange);
    varve_value_release(&exchange->response.pinned);
    service_release_response(loop->service, &exchange->response_share);
    exchange_end_scan(exchange);
    end_request(exchange);
    if (http->spare_exchange_count >= SPARE_EXCHANGES_MAX) {
        exchange_free(exchange);
        return;
    }
    transaction_clear(&exchange->transaction, 2 * KEPT_BUFFER_BYTES);
    exchange->transaction.will_write = false;
    struct buf *bufs[] = {&exchange->raw_target, &exchange->header_list, &exchange->body,
                          &exchange->value, &exchange->response.body};
    for (size_t i = 0; i < ARRAY_COUNT(bufs); i++)
        buf_recycle(bufs[i]);

    struct buf response = exchange->response.body;
    memset((char *)exchange + EXCHANGE_KEPT_BYTES, 0, sizeof *exchange - EXCHANGE_KEPT_BYTES);
    exchange->response.body = response;
    exchange->next_spare = http->spare_exchanges;
    http->spare_exchanges = exchange;
    http->spare_exchange_count++;
}

void exchange_free_spares(struct event_loop *loop)
{
    struct http_loop *http = http_loop_of(loop);
    while (http->spare_exchanges != NULL) {
        struct exchange *exchange = http->spare_exchanges;
        http->spare_exchanges = exchange->next_spare;
        exchange_free(exchange);
    }
}
