/*
 * An entry takes all waiting barriers, and writes in their order up to LOG_ENTRY_BYTES. Two kinds
 * of writes let others pass: a large batch, which travels in parts beside the entries, and a batch
 * that gives way to a contender. Waiting writes are concurrent, so any order of them is
 * linearizable.
 */
#include "cluster/queue.h"

#include <assert.h>
#include <stdio.h>

#include "base/minmax.h"
#include "base/slice.h"

#define BATCH_OVERHEAD_BYTES 16u /* at least what an entry adds to a batch */
#define BATCHES_MAX (LOG_ENTRY_BYTES / BATCH_OVERHEAD_BYTES + 1)

/* The queue's data in the reserved words of a request. */
struct waiting {
    uint64_t until_ms;
    struct varve_proposal proposal;
};
_Static_assert(sizeof(struct waiting) <= sizeof(((struct varve_write_request *)0)->reserved),
               "struct waiting must fit into a request's reserved words");

static struct waiting *waiting_of(struct varve_write_request *request)
{
    return (struct waiting *)(void *)request->reserved;
}

static void push(struct requests *list, struct varve_write_request *request)
{
    request->next = NULL;
    *(list->first == NULL ? &list->first : &list->last->next) = request;
    list->last = request;
}

static struct varve_write_request *pop(struct requests *list)
{
    struct varve_write_request *request = list->first;
    list->first = request->next;
    return request;
}

void requests_finish(struct requests *finished, struct varve_write_request *request,
                     enum varve_status status)
{
    request->status = status;
    request->revision = 0;
    push(finished, request);
}

void requests_deliver(struct requests *finished)
{
    while (finished->first != NULL) {
        struct varve_write_receiver *receiver = finished->first->receiver;
        struct requests same = {0};
        while (finished->first != NULL && finished->first->receiver == receiver)
            push(&same, pop(finished));
        receiver->deliver(receiver, same.first);
    }
}

void payload_deinit(struct payload *payload)
{
    buf_deinit(&payload->batches);
    buf_deinit(&payload->bytes);
    buf_deinit(&payload->part);
}

void queue_deinit(struct queue *queue)
{
    assert(!queue_entry_is_awaited(queue) && queue->writes.first == NULL);
    buf_deinit(&queue->in_flight.writes);
}

void queue_prepare(struct varve_write_request *request, const struct varve_proposal *proposal)
{
    waiting_of(request)->proposal = *proposal;
}

static uint64_t put_bytes_of(struct varve_write_request *request)
{
    const struct varve_proposal *proposal = &waiting_of(request)->proposal;
    return proposal->has_puts ? proposal->unpacked_bytes : 0;
}

static bool exceeds_allowance(const struct queue *queue, struct varve_write_request *request)
{
    return put_bytes_of(request) > queue->allowance_bytes;
}

static void refuse(struct queue *queue, struct varve_write_request *request,
                   struct requests *finished)
{
    queue->refused_bytes = max_u64(queue->refused_bytes, put_bytes_of(request));
    requests_finish(finished, request, status_raise(VARVE_NO_SPACE));
}

void queue_add(struct queue *queue, struct varve_write_request *request, uint64_t now_ms,
               struct requests *finished)
{
    waiting_of(request)->until_ms = now_ms + queue->timeout_ms;
    if (request->batch == NULL) {
        push(&queue->barriers, request);
    } else if (exceeds_allowance(queue, request)) {
        refuse(queue, request, finished);
    } else if (waiting_of(request)->proposal.bytes.size <= LOG_ENTRY_BYTES) {
        push(&queue->writes, request);
    } else {
        if (queue->large.requests.first == NULL)
            queue->large.until_ms = now_ms + queue->timeout_ms;
        push(&queue->large.requests, request);
    }
}

/* All nodes rank batches alike, so two nodes never give way to each other. */
static bool ranks_above(uint32_t conflicts, const char *node, uint32_t other_conflicts,
                        const char *other_node)
{
    return conflicts != other_conflicts ? conflicts > other_conflicts
                                        : strcmp(node, other_node) < 0;
}

static bool gives_way(const struct queue *queue, struct varve_write_request *request,
                      uint64_t now_ms)
{
    if (now_ms >= queue->contender.until_ms)
        return false;
    if (waiting_of(request)->proposal.is_sum) /* it never loses */
        return true;
    return request->tries > 0 && ranks_above(queue->contender.conflicts, queue->contender.node,
                                             request->tries - 1, queue->node);
}

static bool fits_allowance(const struct queue *queue, struct varve_write_request *request)
{
    const uint64_t bytes = put_bytes_of(request);
    return bytes == 0 || queue->in_flight.put_bytes + bytes <= queue->allowance_bytes;
}

/* When writes may be taken: `now_ms`, or in a queue that is slowed, the start of the next period.
 */
static uint64_t writes_due_ms(const struct queue *queue, uint64_t now_ms)
{
    const uint64_t into_ms = now_ms % QUEUE_SLOW_PERIOD_MS;
    const bool pauses = queue->is_slowed && into_ms >= QUEUE_SLOW_PERIOD_MS / 2;
    return pauses ? now_ms - into_ms + QUEUE_SLOW_PERIOD_MS : now_ms;
}

uint64_t queue_due_ms(const struct queue *queue, uint64_t now_ms)
{
    if (queue->barriers.first != NULL)
        return now_ms;
    struct varve_write_request *large = queue->large.requests.first;
    if (large != NULL && !exceeds_allowance(queue, large))
        return writes_due_ms(queue, now_ms);

    uint64_t due_ms = UINT64_MAX;
    for (struct varve_write_request *r = queue->writes.first; r != NULL; r = r->next) {
        if (gives_way(queue, r, now_ms))
            due_ms = queue->contender.until_ms;
        else if (!exceeds_allowance(queue, r))
            return writes_due_ms(queue, now_ms);
    }
    return due_ms;
}

static struct varve_write_request **in_flight_writes(struct queue *queue, size_t *ret_count)
{
    *ret_count = queue->in_flight.writes.size / sizeof(struct varve_write_request *);
    return (struct varve_write_request **)(void *)queue->in_flight.writes.data;
}

/* Adds a write to the in-flight entry, and returns its place there. queue_take has reserved both.
 */
static Record__Batch *add_to_entry(struct queue *queue, struct payload *payload,
                                   struct varve_write_request *request)
{
    Record__Batch *batch = (Record__Batch *)(void *)(payload->batches.data + payload->batches.size);
    payload->batches.size += sizeof *batch;
    record__batch__init(batch);
    batch->tries = request->tries;
    size_t count = 0;
    in_flight_writes(queue, &count)[queue->in_flight.write_count++] = request;
    queue->in_flight.writes.size += sizeof request;
    queue->in_flight.put_bytes += put_bytes_of(request);
    return batch;
}

static struct varve_write_request *large_pop(struct queue *queue)
{
    queue->large.has_left_parts |= queue->large.sent_bytes > 0;
    queue->large.sent_bytes = 0;
    queue->large.hash = 0;
    return pop(&queue->large.requests);
}

/* Takes the next part of the first large batch, or the batch itself once etcd has all its parts.
 * Returns true if that ends the entry. */
static bool take_large(struct queue *queue, uint64_t now_ms, struct payload *payload)
{
    struct waiting *waiting = waiting_of(queue->large.requests.first);
    struct varve_slice rest = slice_skip(waiting->proposal.bytes, queue->large.sent_bytes);
    queue->large.until_ms = waiting->until_ms = now_ms + queue->timeout_ms;
    if (rest.size == 0) {
        Record__Batch *batch = add_to_entry(queue, payload, queue->large.requests.first);
        batch->parts_bytes = queue->large.sent_bytes;
        batch->parts_hash = queue->large.hash;
        large_pop(queue);
        return waiting->proposal.ends_entry;
    }
    rest.size = payload->part.size = min_u64(rest.size, LOG_ENTRY_BYTES);
    slice_copy(payload->part.data, rest);
    payload->part_index = queue->large.sent_bytes / LOG_ENTRY_BYTES;
    queue->large.hash = log_hash_part(queue->large.hash, rest);
    queue->large.sent_bytes += rest.size;
    return false;
}

static void take_writes(struct queue *queue, uint64_t now_ms, struct payload *payload)
{
    struct requests held = {0};
    bool is_full = false;
    for (size_t used = 0, unpacked = 0; !is_full && queue->writes.first != NULL;) {
        const struct varve_proposal *proposal = &waiting_of(queue->writes.first)->proposal;
        if (gives_way(queue, queue->writes.first, now_ms) ||
            !fits_allowance(queue, queue->writes.first)) {
            push(&held, pop(&queue->writes));
            continue;
        }
        if (used + proposal->bytes.size > LOG_ENTRY_BYTES ||
            (used > 0 && unpacked + proposal->unpacked_bytes > QUEUE_UNPACKED_BYTES_MAX) ||
            (proposal->begins_entry && payload->batches.size > 0))
            break;
        unpacked += proposal->unpacked_bytes;
        uint8_t *copy = payload->bytes.data + payload->bytes.size;
        slice_copy(copy, proposal->bytes);
        payload->bytes.size += proposal->bytes.size;
        used += proposal->bytes.size + BATCH_OVERHEAD_BYTES;
        is_full = proposal->ends_entry;
        add_to_entry(queue, payload, pop(&queue->writes))->encoded =
            (ProtobufCBinaryData){.len = proposal->bytes.size, .data = copy};
    }

    /* Those that have given way keep their place at the front. */
    if (held.first == NULL)
        return;
    held.last->next = queue->writes.first;
    queue->writes = (struct requests){held.first, held.last->next ? queue->writes.last : held.last};
}

enum varve_status queue_take(struct queue *queue, uint64_t number, uint64_t now_ms,
                             struct payload *payload)
{
    assert(!queue_entry_is_awaited(queue));
    buf_clear(&payload->batches);
    buf_clear(&payload->bytes);
    buf_clear(&payload->part);
    buf_clear(&queue->in_flight.writes);
    if (buf_reserve(&payload->batches, BATCHES_MAX * sizeof(Record__Batch)) != VARVE_OK ||
        buf_reserve(&payload->bytes, LOG_ENTRY_BYTES) != VARVE_OK ||
        buf_reserve(&payload->part, LOG_ENTRY_BYTES) != VARVE_OK ||
        buf_reserve(&queue->in_flight.writes, BATCHES_MAX * sizeof(void *)) != VARVE_OK)
        return VARVE_NO_MEMORY;

    queue->in_flight.number = number;
    queue->in_flight.barriers = queue->barriers;
    queue->barriers = (struct requests){0};
    queue->in_flight.put_bytes = 0;

    struct varve_write_request *large = queue->large.requests.first;
    bool is_full = writes_due_ms(queue, now_ms) > now_ms;
    if (!is_full && large != NULL && fits_allowance(queue, large))
        is_full = take_large(queue, now_ms, payload);
    if (!is_full)
        take_writes(queue, now_ms, payload);

    /* etcd does not allow one transaction to put a part and to delete the parts. */
    payload->drops_parts = queue->large.has_left_parts && payload->part.size == 0;
    queue->large.has_left_parts &= !payload->drops_parts;
    return VARVE_OK;
}

static void note_contender(struct queue *queue, const char *node, uint32_t tries,
                           enum varve_status status, uint64_t now_ms)
{
    bool has_contender = now_ms < queue->contender.until_ms;
    if (status == VARVE_OK) {
        if (tries > queue->contender.conflicts && strcmp(node, queue->contender.node) == 0)
            queue->contender.until_ms = 0;
    } else if (tries >= QUEUE_CONFLICTS_MAX &&
               (!has_contender ||
                ranks_above(tries, node, queue->contender.conflicts, queue->contender.node))) {
        snprintf(queue->contender.node, sizeof queue->contender.node, "%s", node);
        queue->contender.conflicts = tries;
        queue->contender.until_ms = now_ms + QUEUE_GIVE_WAY_MS;
    }
}

void queue_applied(struct queue *queue, const Record__Entry *entry, bool is_own,
                   const struct varve_applied *results, uint64_t now_ms, struct requests *finished)
{
    for (size_t i = 0; i < entry->n_batches; i++)
        note_contender(queue, entry->node, entry->batches[i]->tries, results[i].status, now_ms);
    if (!is_own || entry->number != queue->in_flight.number)
        return;
    size_t count = 0;
    struct varve_write_request **writes = in_flight_writes(queue, &count);
    /* An entry with other batches than the in-flight one leaves their outcome unknown. */
    for (size_t i = 0; count == entry->n_batches && i < count; i++) {
        if (writes[i] == NULL)
            continue;
        if (results[i].status == VARVE_CONFLICT || waiting_of(writes[i])->proposal.is_sum)
            varve_batch_copy_results(writes[i]->batch, results[i].batch);
        requests_finish(finished, writes[i], results[i].status);
        writes[i]->revision = results[i].revision;
        writes[i] = NULL;
        queue->in_flight.write_count--;
    }
    while (queue->in_flight.barriers.first != NULL)
        requests_finish(finished, pop(&queue->in_flight.barriers), VARVE_OK);
}

void queue_refuse_puts(struct queue *queue, struct requests *finished)
{
    struct requests kept = {0};
    while (queue->writes.first != NULL) {
        struct varve_write_request *request = pop(&queue->writes);
        if (exceeds_allowance(queue, request))
            refuse(queue, request, finished);
        else
            push(&kept, request);
    }
    queue->writes = kept;

    while (queue->large.requests.first != NULL &&
           exceeds_allowance(queue, queue->large.requests.first))
        refuse(queue, large_pop(queue), finished);
}

size_t queue_expire(struct queue *queue, uint64_t now_ms, enum varve_status status,
                    struct requests *finished)
{
    struct requests *const lists[] = {&queue->in_flight.barriers, &queue->barriers, &queue->writes};
    size_t expired = 0, count = 0;
    for (size_t i = 0; i < ARRAY_COUNT(lists); i++) {
        for (; lists[i]->first != NULL && waiting_of(lists[i]->first)->until_ms <= now_ms;
             expired++)
            requests_finish(finished, pop(lists[i]), status);
    }
    for (; queue->large.requests.first != NULL && queue->large.until_ms <= now_ms; expired++)
        requests_finish(finished, large_pop(queue), status);
    struct varve_write_request **writes = in_flight_writes(queue, &count);
    for (size_t i = 0; i < count; i++) {
        if (writes[i] == NULL || waiting_of(writes[i])->until_ms > now_ms)
            continue;
        requests_finish(finished, writes[i], VARVE_OUTCOME_UNKNOWN);
        writes[i] = NULL;
        queue->in_flight.write_count--;
        expired++;
    }
    return expired;
}
