/*
 * An entry takes all waiting barriers, a part or the end of a large batch, and the writes that fit,
 * in their order. A write lets others pass if it does not fit the entry or the write quota, or
 * changes a reserved key. Waiting writes are concurrent, so any order of them is linearizable.
 */
#include "cluster/replication/proposal_queue.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/minmax.h"
#include "base/slice.h"

#define BATCH_OVERHEAD_BYTES 16u /* at least what an entry adds to a batch */
#define ELECTION_MS 1000u        /* at most, with the recommended settings of etcd */
#define BATCHES_MAX 4096u
#define PASSED_MAX 256u      /* bounds the search for writes that still fit */
#define SLOW_RESPONSE_MS 10u /* beyond twice the fastest */

static void push(struct requests *list, struct varve_write_request *request)
{
    request->next = NULL;
    if (list->first == NULL)
        list->first = request;
    else
        list->last->next = request;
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
}

void proposals_deinit(struct proposal_queue *queue)
{
    assert(queue->writes.first == NULL);
    free(queue->reservation.keys);
    for (struct proposal_channel *channel = queue->channels;
         channel < queue->channels + REPLICATED_LOG_PROPOSAL_CHANNELS; channel++) {
        assert(!channel_is_awaited(channel));
        buf_deinit(&channel->writes);
    }
}

/* Adding */

void proposals_prepare(struct cluster_request *request, const struct varve_proposal *proposal)
{
    request->proposal = *proposal;
    request->compared_generation = 0;
    request->writes_reserved_key = false;
}

static struct varve_slice bytes_of(struct varve_write_request *request)
{
    return cluster_request_of(request)->proposal.bytes;
}

static uint64_t put_bytes_of(struct varve_write_request *request)
{
    const struct varve_proposal *proposal = &cluster_request_of(request)->proposal;
    return proposal->has_puts ? proposal->unpacked_bytes : 0;
}

static bool exceeds_write_quota(const struct proposal_queue *queue,
                                struct varve_write_request *request)
{
    return put_bytes_of(request) > queue->write_quota_bytes;
}

static void refuse_put(struct proposal_queue *queue, struct varve_write_request *request,
                       struct requests *finished)
{
    queue->refused_bytes = max_u64(queue->refused_bytes, put_bytes_of(request));
    requests_finish(finished, request, status_raise(VARVE_NO_SPACE));
}

/* Queues a write as a small or a large batch, or refuses it if its puts exceed the write quota. */
static void add_write(struct proposal_queue *queue, struct varve_write_request *request,
                      struct requests *finished)
{
    if (exceeds_write_quota(queue, request)) {
        refuse_put(queue, request, finished);
    } else if (bytes_of(request).size > queue->entry_bytes) {
        push(&queue->large, request);
    } else {
        push(&queue->writes, request);
        queue->writes_bytes += bytes_of(request).size;
    }
}

/* True if a client has been told that its write has an unknown outcome, and that may still
 * commit. */
static bool is_in_doubt(const struct proposal_queue *queue)
{
    for (size_t i = 0; i < REPLICATED_LOG_PROPOSAL_CHANNELS; i++) {
        if (queue->channels[i].is_in_doubt)
            return true;
    }
    return false;
}

/* Returns whether the barrier thread may serve a barrier, without an entry. A read must not
 * overtake a write of unknown outcome, and only an entry waits for that. If writes are waiting for
 * an entry anyway, the barrier joins them at no cost. */
static bool goes_to_barrier_thread(const struct proposal_queue *queue,
                                   const struct varve_write_request *barrier)
{
    return barrier->sync == VARVE_SYNC_OFF && queue->has_barrier_thread && !is_in_doubt(queue) &&
           queue->writes.first == NULL;
}

void proposals_add(struct proposal_queue *queue, struct cluster_request *request, uint64_t now_ms,
                   struct requests *finished)
{
    request->until_ms = now_ms + queue->timeout_ms;
    if (request->write.batch != NULL)
        add_write(queue, &request->write, finished);
    else if (goes_to_barrier_thread(queue, &request->write))
        push(&queue->reads, &request->write);
    else
        push(&queue->barriers, &request->write);
}

void proposals_refuse_puts(struct proposal_queue *queue, struct requests *finished)
{
    /* Empty both lists and add their writes anew, which sorts them or refuses them. */
    struct requests lists[] = {queue->writes, queue->large};
    queue->writes = queue->large = (struct requests){0};
    queue->writes_bytes = 0;
    for (size_t i = 0; i < ARRAY_COUNT(lists); i++) {
        while (lists[i].first != NULL)
            add_write(queue, pop(&lists[i]), finished);
    }

    /* Also abandon large batches that are partly sent. */
    for (size_t i = 0; i < QUEUE_UPLOADS_MAX; i++) {
        struct upload *upload = &queue->uploads[i];
        if (upload->request != NULL && exceeds_write_quota(queue, upload->request)) {
            refuse_put(queue, upload->request, finished);
            upload->request = NULL;
        }
    }
}

/* Reads without an entry */

bool proposals_take_reads(struct proposal_queue *queue)
{
    assert(queue->taken_reads.first == NULL);
    queue->taken_reads = queue->reads;
    queue->reads = (struct requests){0};
    return queue->taken_reads.first != NULL;
}

size_t proposals_finish_reads(struct proposal_queue *queue, struct requests *finished)
{
    size_t count = 0;
    for (; queue->taken_reads.first != NULL; count++)
        requests_finish(finished, pop(&queue->taken_reads), VARVE_OK);
    return count;
}

/* Moves all of `from` into `to`, and keeps the order of their deadlines. */
static void merge_by_deadline(struct requests *to, struct requests *from)
{
    struct requests rest = *to;
    *to = (struct requests){0};
    while (rest.first != NULL || from->first != NULL) {
        const uint64_t rest_ms =
            rest.first != NULL ? cluster_request_of(rest.first)->until_ms : UINT64_MAX;
        const bool is_earlier =
            from->first != NULL && cluster_request_of(from->first)->until_ms <= rest_ms;
        push(to, pop(is_earlier ? from : &rest));
    }
}

void proposals_stop_using_barrier_thread(struct proposal_queue *queue)
{
    queue->has_barrier_thread = false;
    merge_by_deadline(&queue->barriers, &queue->reads);
    merge_by_deadline(&queue->barriers, &queue->taken_reads);
}

/* What may go */

/* Returns whether a batch has priority over another: it has lost more conflicts, or as many and its
 * node's name comes first. All nodes rank alike, so two never give way to each other. */
static bool ranks_above(uint32_t conflicts, const char *node, uint32_t other_conflicts,
                        const char *other_node)
{
    if (conflicts != other_conflicts)
        return conflicts > other_conflicts;
    return strcmp(node, other_node) < 0;
}

/* Returns until when a write is held back because it changes a reserved key; 0: it is not. */
static uint64_t held_until_ms(const struct proposal_queue *queue,
                              struct varve_write_request *request)
{
    const struct key_reservation *reservation = &queue->reservation;
    struct cluster_request *waiting = cluster_request_of(request);
    if (reservation->keys == NULL)
        return 0;

    /* The reservation's own batch passes, and so does any that has lost more conflicts. */
    if (waiting->tries > 0 &&
        !ranks_above(reservation->conflicts, reservation->node, waiting->tries - 1, queue->node))
        return 0;

    /* The queue is searched often, so the keys are compared only once for each reservation. */
    if (waiting->compared_generation != reservation->generation)
        waiting->writes_reserved_key =
            checked_keys_are_written_by(reservation->keys, request->batch);
    waiting->compared_generation = reservation->generation;
    if (!waiting->writes_reserved_key)
        return 0;

    /* One reservation may follow the other, but they must not make a write time out. And a put with
     * a time to live may renew a lock, which must not lapse meanwhile. */
    const uint64_t arrived_ms = waiting->until_ms - queue->timeout_ms;
    const uint64_t hold_ms = min_u64(queue->timeout_ms / 2, waiting->proposal.shortest_ttl_ms / 4);
    return min_u64(reservation->until_ms, arrived_ms + hold_ms);
}

bool proposals_has_lost_with_priority(const struct proposal_queue *queue, uint32_t conflicts)
{
    const struct key_reservation *reservation = &queue->reservation;
    return reservation->is_renewed && reservation->conflicts == conflicts &&
           strcmp(reservation->node, queue->node) == 0;
}

/* Returns the write quota less the puts that are sent but not yet applied. */
static uint64_t spare_quota_bytes(const struct proposal_queue *queue)
{
    uint64_t in_flight_bytes = 0;
    for (size_t i = 0; i < REPLICATED_LOG_PROPOSAL_CHANNELS; i++)
        in_flight_bytes += queue->channels[i].unapplied_put_bytes;
    return left_of(queue->write_quota_bytes, in_flight_bytes);
}

/* Returns when writes may be taken: at `now_ms`, or, while a slowed queue pauses, at the start of
 * the next period. */
static uint64_t writes_due_ms(const struct proposal_queue *queue, uint64_t now_ms)
{
    const uint64_t into_ms = now_ms % QUEUE_SLOW_PERIOD_MS;
    const bool pauses = queue->is_slowed && into_ms >= QUEUE_SLOW_PERIOD_MS / 2;
    return pauses ? now_ms - into_ms + QUEUE_SLOW_PERIOD_MS : now_ms;
}

/* Returns how many of an upload's first parts are known to be in etcd. */
static size_t stored_parts(const struct proposal_queue *queue, const struct upload *upload)
{
    size_t count = upload->taken_parts;
    for (const struct proposal_channel *channel = queue->channels;
         channel < queue->channels + REPLICATED_LOG_PROPOSAL_CHANNELS; channel++) {
        if (channel->is_unresolved && channel->part_id == upload->id)
            count = min_u64(count, channel->part_index);
    }
    return count;
}

/* Chooses the large batch that the next entry works on. Such a batch exceeds an entry, so it is
 * uploaded to etcd in parts, and then committed by a last entry. Returns its index in `uploads`, or
 * QUEUE_UPLOADS_MAX for none. The first choice is an upload that can be committed, the second one
 * that has parts left to send, and the third a free slot for the next waiting large batch. */
static size_t next_upload(const struct proposal_queue *queue, uint64_t now_ms)
{
    size_t unfinished = QUEUE_UPLOADS_MAX, free = QUEUE_UPLOADS_MAX;
    for (size_t i = 0; i < QUEUE_UPLOADS_MAX; i++) {
        const struct upload *upload = &queue->uploads[i];
        if (upload->id == 0)
            free = i;
        if (upload->request == NULL) /* free or abandoned */
            continue;

        /* It can be committed once etcd has all its parts, its puts fit the write quota, and it is
         * not held back. */
        if (upload->taken_parts < upload->part_count)
            unfinished = i;
        else if (stored_parts(queue, upload) == upload->part_count &&
                 put_bytes_of(upload->request) <= spare_quota_bytes(queue) &&
                 held_until_ms(queue, upload->request) <= now_ms)
            return i;
    }
    return unfinished == QUEUE_UPLOADS_MAX && queue->large.first != NULL ? free : unfinished;
}

static bool channel_is_busy(const struct proposal_channel *channel)
{
    return channel->is_unresolved || channel->is_unapplied || channel_is_awaited(channel);
}

size_t proposals_next_channel(const struct proposal_queue *queue)
{
    for (size_t i = 0; i <= queue->last_open_channel; i++) {
        if (!channel_is_busy(&queue->channels[i]))
            return i;
    }
    return REPLICATED_LOG_PROPOSAL_CHANNELS;
}

/* Returns when one of the waiting writes, other than large batches, may go. UINT64_MAX: there is
 * none, or all need more write quota. */
static uint64_t small_writes_due_ms(const struct proposal_queue *queue, uint64_t now_ms)
{
    const uint64_t spare = spare_quota_bytes(queue);
    uint64_t due_ms = UINT64_MAX;
    for (struct varve_write_request *r = queue->writes.first; r != NULL; r = r->next) {
        const uint64_t held_ms = held_until_ms(queue, r);
        if (held_ms > now_ms)
            due_ms = min_u64(due_ms, held_ms);
        else if (put_bytes_of(r) <= spare)
            return writes_due_ms(queue, now_ms);
    }
    return due_ms;
}

uint64_t proposals_due_ms(const struct proposal_queue *queue, uint64_t now_ms)
{
    /* Nothing can go without a free channel, or past a write whose outcome is unknown. */
    const size_t channel = proposals_next_channel(queue);
    if (channel == REPLICATED_LOG_PROPOSAL_CHANNELS || is_in_doubt(queue))
        return UINT64_MAX;

    uint64_t due_ms = queue->barriers.first != NULL ? now_ms : small_writes_due_ms(queue, now_ms);

    /* Channel 0 is used first, so any other means that an entry is in flight. A further one that
     * would not be full then waits a moment for more requests. */
    if (channel > 0 && queue->writes_bytes < queue->entry_bytes)
        due_ms = max_u64(due_ms, queue->taken_ms + QUEUE_GATHER_MS);

    /* A part of a large batch fills an entry by itself, so it need not wait for more requests. */
    if (next_upload(queue, now_ms) < QUEUE_UPLOADS_MAX)
        due_ms = min_u64(due_ms, writes_due_ms(queue, now_ms));
    return due_ms;
}

/* Taking */

/* An entry that is being filled. proposals_take has reserved all its memory. */
struct filling {
    struct proposal_queue *queue;
    struct proposal_channel *channel;
    struct payload *payload;
    size_t used_bytes, unpacked_bytes;
    bool is_closed; /* no further batch may follow */
};

static struct varve_write_request **writes_of(struct proposal_channel *channel, size_t *ret_count)
{
    *ret_count = channel->writes.size / sizeof(struct varve_write_request *);
    return (struct varve_write_request **)(void *)channel->writes.data;
}

static struct varve_slice copy_bytes(struct filling *entry, struct varve_slice bytes)
{
    struct buf *to = &entry->payload->bytes;
    const struct varve_slice copy = varve_slice_of(to->data + to->size, bytes.size);
    slice_copy(to->data + to->size, bytes);
    to->size += bytes.size;
    entry->used_bytes += bytes.size + BATCH_OVERHEAD_BYTES;
    return copy;
}

/* Adds a write to the entry, and returns its batch there. `bytes` is the encoded batch, or for a
 * large one the rest that is not in its parts. proposals_take has reserved the memory. */
static Record__Batch *add_batch(struct filling *entry, struct varve_write_request *request,
                                struct varve_slice bytes)
{
    const struct varve_proposal *proposal = &cluster_request_of(request)->proposal;
    struct buf *batches = &entry->payload->batches;
    Record__Batch *batch = (Record__Batch *)(void *)(batches->data + batches->size);
    batches->size += sizeof *batch;
    record__batch__init(batch);
    batch->tries = cluster_request_of(request)->tries;
    batch->encoded.len = bytes.size;
    batch->encoded.data = (uint8_t *)copy_bytes(entry, bytes).data;

    /* The channel keeps the request, to give it its result when the entry is applied. */
    struct proposal_channel *channel = entry->channel;
    size_t count = 0;
    writes_of(channel, &count)[channel->write_count++] = request;
    channel->writes.size += sizeof request;
    channel->unapplied_put_bytes += put_bytes_of(request);

    entry->unpacked_bytes += proposal->unpacked_bytes;
    entry->is_closed = proposal->ends_entry || channel->write_count == BATCHES_MAX;
    return batch;
}

/* Puts the next piece of a large batch into the entry. Such a batch is uploaded in parts, one
 * beside each entry. Once etcd has them all, a last entry carries the rest, and commits the
 * batch. */
static void take_upload(struct filling *entry, struct upload *upload, uint64_t now_ms)
{
    struct proposal_queue *queue = entry->queue;
    struct payload *payload = entry->payload;

    /* A free slot: begin the next large batch. Its parts leave an eighth of an entry for small
     * writes. */
    if (upload->id == 0) {
        *upload = (struct upload){.id = entry->channel->number, .request = pop(&queue->large)};
        upload->part_bytes = queue->entry_bytes - queue->entry_bytes / 8;
        upload->part_count = (bytes_of(upload->request).size - 1) / upload->part_bytes;
    }
    /* The size of the parts stays, even if that of entries changes. So requests can time out when a
     * link turns slow. */
    const size_t part_bytes = upload->part_bytes;
    queue->upload_ms = now_ms;

    const struct varve_slice rest =
        slice_skip(bytes_of(upload->request), upload->taken_parts * part_bytes);
    record__parts__init(&payload->parts);
    payload->parts.id = upload->id;
    payload->parts.part_bytes = (uint32_t)part_bytes;
    payload->parts.count = (uint32_t)stored_parts(queue, upload);

    /* The last entry: it also deletes the parts from etcd, and the request gets a new deadline. */
    if (upload->taken_parts == upload->part_count) {
        cluster_request_of(upload->request)->until_ms = now_ms + queue->timeout_ms;
        add_batch(entry, upload->request, rest)->parts = &payload->parts;
        payload->parts.hash = upload->hash;
        payload->dropped_id = upload->id;
        *upload = (struct upload){0};
        return;
    }

    /* `parts.count` tells the appliers how many leading parts etcd has. This part is put together
     * with its entry, so it counts too, unless an earlier one is still in flight. */
    if (payload->parts.count == upload->taken_parts)
        payload->parts.count++;
    payload->part = copy_bytes(entry, varve_slice_of(rest.data, part_bytes));
    payload->part_index = entry->channel->part_index = upload->taken_parts++;
    entry->channel->part_id = upload->id;
    upload->hash = replicated_log_hash_part(upload->hash, payload->part);
}

/* Returns whether the batch can be added to the entry. Only the first one may be of any unpacked
 * size. */
static bool fits_entry(const struct filling *entry, const struct varve_proposal *proposal)
{
    if (entry->used_bytes + proposal->bytes.size > entry->queue->entry_bytes)
        return false;
    return entry->channel->write_count == 0 ||
           (!proposal->begins_entry &&
            entry->unpacked_bytes + proposal->unpacked_bytes <= QUEUE_UNPACKED_BYTES_MAX);
}

/* Moves waiting writes into the entry, in their order. Skips those that do not fit it, exceed the
 * write quota, or are held back for a reserved key. Returns true if it has left out
 * a write for lack of space in the entry. */
static bool take_writes(struct filling *entry, uint64_t now_ms)
{
    struct proposal_queue *queue = entry->queue;
    struct requests held = {0};
    uint64_t spare = spare_quota_bytes(queue);
    size_t passed = 0; /* writes that did not fit the entry */
    while (!entry->is_closed && passed < PASSED_MAX && queue->writes.first != NULL) {
        struct varve_write_request *request = pop(&queue->writes);
        if (held_until_ms(queue, request) > now_ms || put_bytes_of(request) > spare) {
            push(&held, request);
        } else if (!fits_entry(entry, &cluster_request_of(request)->proposal)) {
            push(&held, request);
            passed++;
        } else {
            spare -= put_bytes_of(request);
            queue->writes_bytes -= bytes_of(request).size;
            add_batch(entry, request, bytes_of(request));
        }
    }
    const bool has_left_out = passed > 0 || queue->writes.first != NULL;

    /* Put the skipped writes back at the front of the queue. */
    if (held.first != NULL) {
        held.last->next = queue->writes.first;
        if (queue->writes.first == NULL)
            queue->writes.last = held.last;
        queue->writes.first = held.first;
    }
    return has_left_out;
}

/* Fills the entry with a piece of a large batch, and with the writes that fit beside it. If some do
 * not fit, the next entry is for writes alone, so that neither kind starves. */
static void take_batches(struct filling *entry, uint64_t now_ms)
{
    struct proposal_queue *queue = entry->queue;
    const size_t upload = queue->writes_go_first ? QUEUE_UPLOADS_MAX : next_upload(queue, now_ms);
    if (upload < QUEUE_UPLOADS_MAX)
        take_upload(entry, &queue->uploads[upload], now_ms);
    const bool has_left_out = take_writes(entry, now_ms);
    queue->writes_go_first = upload < QUEUE_UPLOADS_MAX && has_left_out;
}

/* Finds a large batch whose request has ended and whose parts can be deleted from etcd. Frees its
 * slot and returns its id, or 0 if there is none. */
static uint64_t take_abandoned(struct proposal_queue *queue)
{
    for (size_t i = 0; i < QUEUE_UPLOADS_MAX; i++) {
        const struct upload upload = queue->uploads[i];

        /* A part that is still in flight would arrive after the deletion, and stay for ever. */
        if (upload.id != 0 && upload.request == NULL &&
            stored_parts(queue, &upload) == upload.taken_parts) {
            queue->uploads[i] = (struct upload){0};
            return upload.id;
        }
    }
    return 0;
}

enum varve_status proposals_take(struct proposal_queue *queue, size_t index, uint64_t now_ms,
                                 struct payload *payload)
{
    struct proposal_channel *channel = &queue->channels[index];
    assert(!channel->is_unresolved && !channel_is_awaited(channel));

    /* Reuse the buffers, and reserve their full size now, so that filling the entry cannot fail. */
    *payload = (struct payload){.bytes = payload->bytes, .batches = payload->batches};
    buf_clear(&payload->batches);
    buf_clear(&payload->bytes);
    buf_clear(&channel->writes);
    if (buf_reserve(&payload->batches, BATCHES_MAX * sizeof(Record__Batch)) != VARVE_OK ||
        buf_reserve(&payload->bytes, CLUSTER_ENTRY_BYTES_MAX) != VARVE_OK ||
        buf_reserve(&channel->writes, BATCHES_MAX * sizeof(void *)) != VARVE_OK)
        return VARVE_NO_MEMORY;

    /* Begin the entry, and note whether others are in flight beside it. */
    *channel = (struct proposal_channel){.number = ++queue->last_number,
                                         .taken_ms = now_ms,
                                         .is_unapplied = true,
                                         .is_alone = true,
                                         .writes = channel->writes};
    for (struct proposal_channel *other = queue->channels;
         other < queue->channels + REPLICATED_LOG_PROPOSAL_CHANNELS; other++) {
        if (other->is_unresolved)
            channel->is_alone = other->is_alone = false;
    }
    channel->is_unresolved = true;

    /* Leave the entry empty while an earlier write has an unknown outcome: requests must not
     * overtake that write. */
    if (!is_in_doubt(queue)) {
        channel->barriers = queue->barriers;
        queue->barriers = (struct requests){0};
        /* Take no writes during a pause of the backpressure that lets another node catch up. */
        if (writes_due_ms(queue, now_ms) == now_ms)
            take_batches(&(struct filling){queue, channel, payload}, now_ms);
    }
    if (channel_is_awaited(channel))
        queue->taken_ms = now_ms;

    /* Let the entry also delete the parts of a large batch that nobody waits for any more. */
    if (payload->dropped_id == 0)
        payload->dropped_id = take_abandoned(queue);
    return VARVE_OK;
}

/* Pace */

void proposals_responded(struct proposal_queue *queue, size_t channel, uint64_t took_ms,
                         uint64_t wait_ms)
{
    /* Track the fastest response. Let that number rise only after an entry that was alone in
     * flight: it has waited for no other, so etcd's leader may be further away now. */
    if (queue->fastest_ms == 0 || took_ms <= queue->fastest_ms)
        queue->fastest_ms = max_u64(took_ms, 1);
    else if (queue->channels[channel].is_alone)
        queue->fastest_ms += 1 + (took_ms - queue->fastest_ms) / 8;

    /* Slow responses mean that entries queue behind each other, so close a channel. Open another if
     * even the last open one gets a fast response. With too many channels, entries would time
     * out. */
    const bool is_slow = took_ms > min_u64(2 * queue->fastest_ms + SLOW_RESPONSE_MS, wait_ms / 2);
    if (is_slow && queue->last_open_channel > 0)
        queue->last_open_channel--;
    else if (!is_slow && channel == queue->last_open_channel &&
             channel + 1 < REPLICATED_LOG_PROPOSAL_CHANNELS)
        queue->last_open_channel++;
}

void proposals_measure_link(struct proposal_queue *queue, size_t bytes, uint64_t took_ms)
{
    /* Before its own entry, a request may have to wait for one of each node. */
    const uint64_t entry_ms_max = queue->timeout_ms / 4;
    if (took_ms > entry_ms_max)
        queue->is_link_fast = false;
    else if (took_ms * CLUSTER_ENTRY_BYTES_MAX < entry_ms_max * bytes &&
             bytes > CLUSTER_ENTRY_BYTES_MIN / 2) /* a small entry is fast on any link */
        queue->is_link_fast = true;
}

void proposals_failed(struct proposal_queue *queue)
{
    queue->last_open_channel = 0;
    queue->fastest_ms = 0;
}

uint64_t proposals_wait_after_response(struct proposal_queue *queue, size_t channel,
                                       uint64_t took_ms, uint64_t wait_ms)
{
    queue->timed_out_ms = 0;

    /* Halve the timeout after a response that took only a small part of it. A long timeout is
     * halved more readily, because an entry that is lost in an election costs all of it. */
    const uint64_t long_ms = queue->timeout_ms / 4;
    if (took_ms < (wait_ms > long_ms ? wait_ms / 3 : wait_ms / 8))
        return max_u64(wait_ms / 2, QUEUE_WAIT_MS_MIN);

    /* Double it after a slow response, but only to an entry that was alone in flight: others may
     * have been slow because they queued behind each other. */
    if (took_ms > wait_ms / 4 && queue->channels[channel].is_alone && 2 * wait_ms <= long_ms)
        return min_u64(2 * wait_ms, QUEUE_WAIT_MS_MAX);
    return wait_ms;
}

uint64_t proposals_wait_after_timeout(struct proposal_queue *queue, uint64_t wait_ms)
{
    /* If no member responds for longer than an election takes, they are slow rather than gone. With
     * a timeout that is too short nothing gets through, because each move to another member begins
     * all connections anew. */
    queue->timed_out_ms += wait_ms;
    return queue->timed_out_ms < ELECTION_MS ? wait_ms : min_u64(2 * wait_ms, QUEUE_WAIT_MS_MAX);
}

/* Ending */

void proposals_mark_resolved(struct proposal_queue *queue, size_t channel)
{
    queue->channels[channel].is_unresolved = queue->channels[channel].is_in_doubt = false;
}

struct key_claim proposals_find_claim(const Record__Entry *entry,
                                      const struct varve_applied *results)
{
    const struct varve_batch *loser = NULL;
    struct key_claim claim = {.conflicts = QUEUE_CONFLICTS_MAX - 1};
    for (size_t i = 0; i < entry->n_batches; i++) {
        if (results[i].status == VARVE_CONFLICT && entry->batches[i]->tries > claim.conflicts) {
            claim.conflicts = entry->batches[i]->tries;
            loser = results[i].batch;
        }
    }

    /* If memory is short, this node reserves nothing until the batch has lost once more. */
    claim.keys = loser != NULL ? checked_keys_copy(loser) : NULL;
    return claim;
}

/* Ends the reservation if its time is up, or if the entry shows that its batch has won. */
static void end_reservation_if_over(struct key_reservation *reservation, const Record__Entry *entry,
                                    const struct varve_applied *results, uint64_t now_ms)
{
    /* Batches have no identity, so a later attempt from the same node counts as this batch's. */
    for (size_t i = 0; i < entry->n_batches; i++) {
        if (results[i].status == VARVE_OK && entry->batches[i]->tries > reservation->conflicts &&
            strcmp(entry->node, reservation->node) == 0)
            reservation->until_ms = reservation->conflicts = 0;
    }
    if (now_ms >= reservation->until_ms) {
        free(reservation->keys);
        reservation->keys = NULL;
    }
}

/* Reserves the keys of a batch of `node` for its next attempt, unless a batch that outranks it has
 * the reservation. Takes ownership of the keys. */
static void reserve_keys(struct proposal_queue *queue, const char *node, struct key_claim claim,
                         uint64_t now_ms)
{
    struct key_reservation *reservation = &queue->reservation;
    if (reservation->keys != NULL &&
        !ranks_above(claim.conflicts, node, reservation->conflicts, reservation->node)) {
        free(claim.keys);
        return;
    }

    /* An attempt needs a barrier and a commit, perhaps from twice as far away. If the last one has
     * had the reservation too, it shows how long a large batch takes. */
    uint64_t duration_ms = QUEUE_RESERVATION_MS + 4 * queue->fastest_ms;
    reservation->is_renewed =
        claim.conflicts == reservation->conflicts + 1 && strcmp(node, reservation->node) == 0;
    if (reservation->is_renewed) {
        const uint64_t attempt_ms = now_ms - reservation->lost_ms;
        duration_ms = max_u64(duration_ms, min_u64(2 * attempt_ms, queue->timeout_ms / 4));
    }

    free(reservation->keys);
    reservation->keys = claim.keys;
    reservation->generation++;
    snprintf(reservation->node, sizeof reservation->node, "%s", node);
    reservation->conflicts = claim.conflicts;
    reservation->lost_ms = now_ms;
    reservation->until_ms = now_ms + duration_ms;
}

/* Finishes the writes and read barriers that a proposal channel has sent in its entry, now that the
 * entry has been applied. `results` has the outcomes of its `batch_count` batches. */
static void finish_channel(struct proposal_channel *channel, size_t batch_count,
                           const struct varve_applied *results, struct requests *finished)
{
    size_t count = 0;
    struct varve_write_request **writes = writes_of(channel, &count);

    /* Results match writes by position, so they count only if the entry has all the channel's
     * batches. It may have been sent again without them, once nobody waited any more. */
    for (size_t i = 0; count == batch_count && i < count; i++) {
        if (writes[i] == NULL) /* it has timed out */
            continue;

        /* Tell the client which condition has failed, or the results of the increments. */
        if (results[i].status == VARVE_CONFLICT ||
            cluster_request_of(writes[i])->proposal.has_increments)
            varve_batch_copy_results(writes[i]->batch, results[i].batch);
        requests_finish(finished, writes[i], results[i].status);
        writes[i]->revision = results[i].revision;
        writes[i] = NULL;
        channel->write_count--;
    }
    while (channel->barriers.first != NULL)
        requests_finish(finished, pop(&channel->barriers), VARVE_OK);
}

void proposals_applied(struct proposal_queue *queue, const Record__Entry *entry,
                       uint64_t own_revision, const struct varve_applied *results,
                       struct key_claim claim, uint64_t now_ms, struct requests *finished)
{
    /* Each node follows the conflicts of all nodes, and holds back its own writes. */
    end_reservation_if_over(&queue->reservation, entry, results, now_ms);
    if (claim.keys != NULL)
        reserve_keys(queue, entry->node, claim, now_ms);

    /* If this process has sent the entry, find the proposal channel that has, by the entry's
     * number. Free that channel, stop counting its puts against the write quota, and finish its
     * requests. */
    for (struct proposal_channel *channel = queue->channels;
         channel < queue->channels + REPLICATED_LOG_PROPOSAL_CHANNELS; channel++) {
        if (own_revision == 0 || entry->number != channel->number)
            continue;
        channel->applied_revision = own_revision;
        channel->is_unapplied = false;
        channel->unapplied_put_bytes = 0;
        finish_channel(channel, entry->n_batches, results, finished);
    }
}

static bool first_is_overdue(const struct requests *list, uint64_t now_ms)
{
    return list->first != NULL && cluster_request_of(list->first)->until_ms <= now_ms;
}

/* Moves the overdue requests of a proposal channel's entry to `expired`. Read barriers get
 * `status`. Writes get VARVE_OUTCOME_UNKNOWN, because they have been sent. */
static void expire_channel(struct proposal_channel *channel, uint64_t now_ms,
                           enum varve_status status, struct requests *expired)
{
    /* An entry that is slow to be applied blocks its channel only for a while. */
    if (now_ms >= channel->taken_ms + QUEUE_APPLY_MS)
        channel->is_unapplied = false;

    while (first_is_overdue(&channel->barriers, now_ms))
        requests_finish(expired, pop(&channel->barriers), status);

    size_t count = 0;
    struct varve_write_request **writes = writes_of(channel, &count);
    for (size_t i = 0; i < count; i++) {
        if (writes[i] == NULL || cluster_request_of(writes[i])->until_ms > now_ms)
            continue;
        requests_finish(expired, writes[i], VARVE_OUTCOME_UNKNOWN);
        writes[i] = NULL;
        channel->write_count--;

        /* If the entry may still get into the log, hold back later requests until that is known, so
         * that they cannot overtake this write. */
        channel->is_in_doubt = channel->is_unresolved;
    }
}

/* Moves overdue large batches to `expired`. Their time does not run out while any upload
 * advances. */
static void expire_large(struct proposal_queue *queue, uint64_t now_ms, enum varve_status status,
                         struct requests *expired)
{
    if (now_ms < queue->upload_ms + queue->timeout_ms)
        return;
    while (first_is_overdue(&queue->large, now_ms))
        requests_finish(expired, pop(&queue->large), status);
    for (size_t i = 0; i < QUEUE_UPLOADS_MAX; i++) {
        if (queue->uploads[i].request != NULL)
            requests_finish(expired, queue->uploads[i].request, status);
        queue->uploads[i].request = NULL;
    }
}

/* Moves the overdue requests that no entry carries yet to `expired`, with `status`. */
static void expire_waiting(struct proposal_queue *queue, uint64_t now_ms, enum varve_status status,
                           struct requests *expired)
{
    struct requests *const barriers[] = {&queue->barriers, &queue->taken_reads, &queue->reads};
    for (size_t i = 0; i < ARRAY_COUNT(barriers); i++) {
        while (first_is_overdue(barriers[i], now_ms))
            requests_finish(expired, pop(barriers[i]), status);
    }
    while (first_is_overdue(&queue->writes, now_ms)) {
        queue->writes_bytes -= bytes_of(queue->writes.first).size;
        requests_finish(expired, pop(&queue->writes), status);
    }
    expire_large(queue, now_ms, status, expired);
}

size_t proposals_expire(struct proposal_queue *queue, uint64_t now_ms, enum varve_status status,
                        struct requests *finished)
{
    struct requests expired = {0};
    expire_waiting(queue, now_ms, status, &expired);
    for (size_t i = 0; i < REPLICATED_LOG_PROPOSAL_CHANNELS; i++)
        expire_channel(&queue->channels[i], now_ms, status, &expired);

    size_t count = 0;
    for (; expired.first != NULL; count++)
        push(finished, pop(&expired));
    return count;
}

void proposals_reject_waiting(struct proposal_queue *queue, struct requests *finished)
{
    expire_waiting(queue, UINT64_MAX, VARVE_MOVED, finished);
}

void proposals_reject_taken(struct proposal_queue *queue, size_t index, struct requests *finished)
{
    struct proposal_channel *channel = &queue->channels[index];
    while (channel->barriers.first != NULL)
        requests_finish(finished, pop(&channel->barriers), VARVE_MOVED);

    size_t count = 0;
    struct varve_write_request **writes = writes_of(channel, &count);
    for (size_t i = 0; i < count; i++) {
        if (writes[i] != NULL)
            requests_finish(finished, writes[i], VARVE_MOVED);
        writes[i] = NULL;
    }
    channel->write_count = 0;
}
