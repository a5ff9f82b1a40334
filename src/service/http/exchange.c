/*
 * While a request waits, its `wait.write` (which reads also use, to report completion) belongs to
 * the store, a worker or a scanner, which delivers it to the loop's mailbox when the work is done.
 * The connection is suspended meanwhile. Commits finish soon, so suspending their connections is
 * delayed (event_loop_linger).
 *
 * The loop submits the writes of an iteration together, and never waits for the disk. If the keys
 * of a write's conditions have to be read from disk, the write comes back as VARVE_WOULD_BLOCK, and
 * a worker submits it again.
 */
#include "service/http/exchange.h"

#include <string.h>

#include <varve/async.h>

#include "service/config/limits.h"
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
    size_t held = exchange->response_reserved;
    if (size <= LIMIT_FREE_RESPONSE_BYTES || size <= held)
        return VARVE_OK;
    if (!service_reserve_response(exchange->loop->service, held, size - held))
        return problem_set(&exchange->problem, PROBLEM_BUSY,
                           "the memory limit for responses is reached (responses_in_flight_bytes)");
    exchange->response_reserved = size;
    return VARVE_OK;
}

void exchange_release_body(struct exchange *exchange)
{
    service_release_body(exchange->loop->service, exchange->body_reserved);
    exchange->body_reserved = 0;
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

enum varve_status exchange_begin_batch(struct exchange *exchange)
{
    if (exchange->batch == NULL)
        return varve_batch_new(&exchange->batch);
    varve_batch_clear(exchange->batch);
    return VARVE_OK;
}

static void wait(struct exchange *exchange, exchange_then_fn *then)
{
    exchange->phase = EXCHANGE_WAITING;
    exchange->then = then;
    event_loop_offload(exchange->loop, &exchange->wait);
}

enum exchange_step exchange_commit(struct exchange *exchange, exchange_then_fn *then)
{
    wait(exchange, then);
    event_loop_linger(exchange->loop, &exchange->wait);
    exchange->wait.write.batch = exchange->batch;
    exchange->wait.write.sync = exchange->sync;
    event_loop_gather(exchange->loop, exchange->db, &exchange->wait.write);
    return EXCHANGE_WAITS;
}

enum exchange_step exchange_work(struct exchange *exchange, enum thread_job_priority priority,
                                 void (*run)(struct thread_job *job), exchange_then_fn *then)
{
    wait(exchange, then);
    event_loop_suspend(&exchange->wait);
    exchange->job.run = run;
    exchange->job.priority = priority;
    thread_pool_submit(exchange->loop->service->workers, &exchange->job);
    return EXCHANGE_WAITS;
}

enum exchange_step exchange_defer(struct exchange *exchange, void (*run)(struct thread_job *job),
                                  exchange_then_fn *then)
{
    meter_record_deferred(&exchange->loop->meter, exchange->route->meter, exchange->method);
    return exchange_work(exchange, THREAD_JOB_HIGH, run, then);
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
    wait(exchange, then);
    exchange->peer->scan = exchange->scan;
    event_loop_suspend(&exchange->wait);
    hand_to_scanner(exchange, run);
    return EXCHANGE_WAITS;
}

void exchange_submit_scan(struct exchange *exchange, void (*run)(struct thread_job *job))
{
    event_loop_offload(exchange->loop, &exchange->wait);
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

/* Submits the write from a worker, which may block. After a successful submission the exchange
 * belongs to the store. */
static void run_commit(struct thread_job *job)
{
    struct exchange *exchange = exchange_of_job(job);
    enum varve_status status = varve_write_async(exchange->db, &exchange->wait.write);
    if (status != VARVE_OK)
        exchange_job_done(exchange, status);
}

enum exchange_step exchange_is_answered(struct exchange *exchange, enum varve_status status)
{
    return EXCHANGE_DONE;
}

enum exchange_step exchange_go_on(struct exchange *exchange)
{
    enum varve_status status = exchange->wait.write.status;
    if (status == VARVE_WOULD_BLOCK) /* validating the write's conditions needs disk reads */
        return exchange_defer(exchange, run_commit, exchange->then);
    return exchange->then(exchange, status);
}
