/*
 * cluster/queue.h: the requests that wait for the log, and which of them the next entry takes. It
 * has no lock, thread or clock: the caller provides these. A request is in exactly one place: in a
 * list of the queue, in the in-flight entry, or in a list of finished requests that the caller
 * delivers.
 */
#ifndef CLUSTER_QUEUE_H
#define CLUSTER_QUEUE_H

#include <varve/replica.h>

#include "base/buf.h"
#include "cluster/etcd/log.h"

#define QUEUE_CONFLICTS_MAX 3u /* after this many, other batches give way to one */
#define QUEUE_GIVE_WAY_MS 100u
#define QUEUE_UNPACKED_BYTES_MAX (4u << 20) /* of an entry with several batches */
#define QUEUE_SLOW_PERIOD_MS                                                                       \
    40u /* a queue that is slowed takes writes in the first half of each                           \
         */

/* Linked by `next`. A zeroed list is empty. */
struct requests {
    struct varve_write_request *first, *last;
};
void requests_finish(struct requests *finished, struct varve_write_request *request,
                     enum varve_status status);
/* Returns the requests to their receivers, and empties the list. Hold no lock. */
void requests_deliver(struct requests *finished);

/* What an entry carries. It owns copies, so it outlives requests whose time is up. */
struct payload {
    struct buf batches; /* an array of Record__Batch, which point into `bytes` */
    struct buf bytes;
    struct buf part; /* of a large batch; empty: none */
    size_t part_index;
    bool drops_parts;
};
void payload_deinit(struct payload *payload);

/* Zero it, and set the first four members. The last two of them may change at any time. */
struct queue {
    const char *node;
    uint64_t timeout_ms;
    uint64_t allowance_bytes; /* for puts that are sent and not yet applied */
    bool is_slowed;

    uint64_t
        refused_bytes; /* the largest put that has exceeded the allowance; the caller resets it */
    struct requests writes, barriers; /* in the order of their deadlines */
    struct {
        struct requests requests; /* the first one is being sent */
        size_t sent_bytes;
        uint64_t hash, until_ms; /* the deadline of all of them restarts with each part */
        bool has_left_parts;     /* etcd holds parts that nobody needs */
    } large;
    struct {
        uint64_t number;    /* of the entry */
        struct buf writes;  /* a request for each batch of the entry; NULL once it has ended */
        size_t write_count; /* of those that still wait */
        struct requests barriers;
        uint64_t put_bytes;
    } in_flight;
    struct {
        char node[CLUSTER_NAME_BYTES];
        uint32_t conflicts;
        uint64_t until_ms;
    } contender; /* a batch of any node that keeps losing */
};
void queue_deinit(struct queue *queue); /* it must hold no requests */

/* Stores the encoded batch in the request, for queue_add. Needs no lock. */
void queue_prepare(struct varve_write_request *request, const struct varve_proposal *proposal);
/* Adds a prepared request, or a barrier. Finishes it with VARVE_NO_SPACE if its puts exceed the
 * allowance. */
void queue_add(struct queue *queue, struct varve_write_request *request, uint64_t now_ms,
               struct requests *finished);
/* Does the same to waiting requests, after the allowance has shrunk. */
void queue_refuse_puts(struct queue *queue, struct requests *finished);

/* When an entry would have something to carry: `now_ms`, a later time, or UINT64_MAX. */
uint64_t queue_due_ms(const struct queue *queue, uint64_t now_ms);

static inline bool queue_entry_is_awaited(const struct queue *queue)
{
    return queue->in_flight.write_count > 0 || queue->in_flight.barriers.first != NULL;
}

/* Moves waiting requests into entry `number`; they count as sent from now on. The previous entry
 * must be in the log, and nobody may await it. VARVE_NO_MEMORY changes nothing. */
MUST_CHECK enum varve_status queue_take(struct queue *queue, uint64_t number, uint64_t now_ms,
                                        struct payload *payload);

/* Notes that an entry has been applied with these results, and finishes its requests if `is_own`
 * and they still wait. */
void queue_applied(struct queue *queue, const Record__Entry *entry, bool is_own,
                   const struct varve_applied *results, uint64_t now_ms, struct requests *finished);

/* Finishes the requests whose deadline is not after `now_ms`: writes that were sent with
 * VARVE_OUTCOME_UNKNOWN, all others with `status`. Returns their number. */
size_t queue_expire(struct queue *queue, uint64_t now_ms, enum varve_status status,
                    struct requests *finished);

#endif
