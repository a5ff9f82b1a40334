/*
 * cluster/replication/proposal_queue.h: the requests that wait for the log, which of them the next
 * entry takes, and in which channel. It has no lock, thread or clock: the caller provides these. A
 * request is in exactly one place: in a list of the queue, in an upload, in a channel, or in a list
 * of finished requests that the caller delivers.
 */
#ifndef CLUSTER_REPLICATION_PROPOSAL_QUEUE_H
#define CLUSTER_REPLICATION_PROPOSAL_QUEUE_H

#include "base/buf.h"
#include "cluster/etcd/replicated_log.h"
#include "cluster/replication/request.h"
#include "engine/replica/api.h"
#include "engine/replica/checked_keys.h"

#define QUEUE_CONFLICTS_MAX 3u              /* after this many, a batch may reserve its keys */
#define QUEUE_RESERVATION_MS 100u           /* for this long at least */
#define QUEUE_UNPACKED_BYTES_MAX (4u << 20) /* of an entry with several batches */
#define QUEUE_UPLOADS_MAX (2 * REPLICATED_LOG_PROPOSAL_CHANNELS)
#define QUEUE_WAIT_MS_MIN 250u /* how long a member has for an entry */
#define QUEUE_WAIT_MS_MAX 4000u
#define QUEUE_GATHER_MS 4u   /* how long a further channel waits for its entry to fill */
#define QUEUE_APPLY_MS 1000u /* how long a channel waits for an entry that no request awaits */
/* A queue that is slowed takes writes only in the first half of each such period. */
#define QUEUE_SLOW_PERIOD_MS 40u

/* The `write` fields of cluster requests, linked by `next`. A zeroed list is empty. */
struct requests {
    struct varve_write_request *first, *last;
};
/* Sets the status of a request, and adds it to a list for requests_deliver. */
void requests_finish(struct requests *finished, struct varve_write_request *request,
                     enum varve_status status);
/* Returns the requests to their receivers, and empties the list. Hold no lock. */
void requests_deliver(struct requests *finished);

/* What an entry carries. It owns copies, so it outlives requests whose time is up. */
struct payload {
    struct buf bytes;
    struct buf batches;      /* an array of Record__Batch, which point into `bytes` */
    struct varve_slice part; /* of a large batch, in `bytes`; empty: none */
    size_t part_index;
    Record__Parts parts; /* for the entry if there is a part; else perhaps for its first batch */
    uint64_t dropped_id; /* of a large batch whose parts are to be deleted; 0: none */
};
void payload_deinit(struct payload *payload);

/* The last entry that a channel has taken. */
struct proposal_channel {
    uint64_t number, taken_ms;
    bool is_unresolved;        /* it is not known to be in the log yet */
    bool is_in_doubt;          /* and a client has been told that its outcome is unknown */
    bool is_unapplied;         /* for at most QUEUE_APPLY_MS; the channel waits for that */
    bool is_alone;             /* no other entry has been unresolved since it was taken */
    uint64_t applied_revision; /* 0: it is not applied */

    struct buf writes;  /* a request for each batch of the entry; NULL once it has ended */
    size_t write_count; /* of those that still wait */
    struct requests barriers;
    uint64_t unapplied_put_bytes; /* count against the write quota */
    uint64_t part_id;             /* 0: it has no part */
    size_t part_index;
};

/* A batch that is larger than an entry, and is being sent to etcd in parts. */
struct upload {
    uint64_t id;                         /* 0: this place is free */
    struct varve_write_request *request; /* NULL: it is abandoned */
    size_t part_bytes, part_count, taken_parts;
    uint64_t hash; /* of the parts taken */
};

/* The keys that the batch which has lost most often has read. That batch may be of any node. Other
 * writes to these keys are held back; see "Contention" in README.md. */
struct key_reservation {
    struct checked_keys *keys; /* owned; NULL: nothing is reserved */
    uint32_t generation;       /* changes with `keys` */
    char node[CLUSTER_NAME_BYTES];
    uint32_t conflicts;
    bool is_renewed;            /* its batch has lost although it had the reservation */
    uint64_t lost_ms, until_ms; /* when that batch last lost, and when the reservation ends */
};

/* The batch of an entry that asks for the reservation. */
struct key_claim {
    struct checked_keys *keys; /* NULL: there is none */
    uint32_t conflicts;
};

/* Zero it, and set the first five members. The last two of them may change at any time. */
struct proposal_queue {
    const char *node;
    uint64_t timeout_ms;
    size_t entry_bytes;         /* of the batches and the part of one entry */
    uint64_t write_quota_bytes; /* for puts that are sent and not yet applied */
    bool is_slowed;

    /* The largest put that has exceeded the write quota. The caller resets it. */
    uint64_t refused_bytes;

    struct requests writes, barriers, large; /* each in the order of their deadlines */
    struct requests reads,
        taken_reads;         /* barriers that wait for the barrier thread; that it has taken */
    bool has_barrier_thread; /* the barrier thread sets it while it can serve them */
    size_t writes_bytes;
    bool writes_go_first; /* a large batch has kept some out of the last entry */
    struct upload uploads[QUEUE_UPLOADS_MAX];
    uint64_t upload_ms; /* when one last advanced. That restarts the time of all large batches. */

    struct proposal_channel channels[REPLICATED_LOG_PROPOSAL_CHANNELS];
    uint64_t last_number; /* of the entry that was taken last */
    uint64_t taken_ms;    /* when an entry last took requests */
    size_t last_open_channel;
    uint64_t fastest_ms;   /* about the shortest time that etcd has needed lately; 0: not known */
    bool is_link_fast;     /* enough for large entries; see proposals_measure_link */
    uint64_t timed_out_ms; /* the sum of the waits that were in vain since the last response */

    struct key_reservation reservation;
};
void proposals_deinit(struct proposal_queue *queue); /* it must hold no requests */

/* Stores the encoded batch in the request, for proposals_add. Needs no lock. */
void proposals_prepare(struct cluster_request *request, const struct varve_proposal *proposal);
/* Adds a prepared request, or a barrier. Finishes it with VARVE_NO_SPACE if its puts exceed the
 * write quota. */
void proposals_add(struct proposal_queue *queue, struct cluster_request *request, uint64_t now_ms,
                   struct requests *finished);
/* Fails the waiting writes whose puts exceed the write quota (this node's part of the free disk
 * space) with VARVE_NO_SPACE. Call it after the quota has shrunk, and right after a change of
 * `entry_bytes`, which decides what is a large batch. */
void proposals_refuse_puts(struct proposal_queue *queue, struct requests *finished);

/* For the barrier thread (read_barrier.c). It takes the reads that wait, or returns false if there
 * are none. Then it either finishes them, which returns their number, or leaves all reads to the
 * next entry. */
bool proposals_take_reads(struct proposal_queue *queue);
size_t proposals_finish_reads(struct proposal_queue *queue, struct requests *finished);
void proposals_stop_using_barrier_thread(struct proposal_queue *queue);

/* Returns whether a batch of this node has just lost for the `conflicts`-th time, although its keys
 * were reserved for it. */
bool proposals_has_lost_with_priority(const struct proposal_queue *queue, uint32_t conflicts);

/* Returns the first open channel that is free to take requests; REPLICATED_LOG_PROPOSAL_CHANNELS:
 * none. */
size_t proposals_next_channel(const struct proposal_queue *queue);
/* Returns when the next log entry with requests should be sent: `now_ms`, a later time, or
 * UINT64_MAX if nothing can go. It needs a free proposal channel, since each has one entry in
 * flight at a time. */
uint64_t proposals_due_ms(const struct proposal_queue *queue, uint64_t now_ms);

static inline bool channel_is_awaited(const struct proposal_channel *channel)
{
    return channel->write_count > 0 || channel->barriers.first != NULL;
}

/* Builds the next log entry of a proposal channel in `payload`, out of the waiting requests that
 * may go now. They count as sent from now on. A channel has one entry in flight at a time, so the
 * outcome of its previous one must be known, and no request may still wait for that.
 * VARVE_NO_MEMORY changes nothing. */
MUST_CHECK enum varve_status proposals_take(struct proposal_queue *queue, size_t channel,
                                            uint64_t now_ms, struct payload *payload);

/* Adapts the number of open proposal channels, each of which may have one entry in flight, to the
 * latency of etcd. It has responded to the entry of `channel` in `took_ms`, with a timeout of
 * `wait_ms`. */
void proposals_responded(struct proposal_queue *queue, size_t channel, uint64_t took_ms,
                         uint64_t wait_ms);
/* Decides whether the way to the log is fast enough for entries of CLUSTER_ENTRY_BYTES_MAX, after
 * one of `bytes` has taken `took_ms`, in all its attempts. The caller adapts `entry_bytes`. */
void proposals_measure_link(struct proposal_queue *queue, size_t bytes, uint64_t took_ms);
/* Closes all channels but the first, after an attempt to send has failed. */
void proposals_failed(struct proposal_queue *queue);

/* Returns the timeout for the next attempts to send an entry, after etcd has responded to one in
 * `took_ms`, with a timeout of `wait_ms`. */
uint64_t proposals_wait_after_response(struct proposal_queue *queue, size_t channel,
                                       uint64_t took_ms, uint64_t wait_ms);
/* Returns the timeout for the next attempts, after one has had no response for `wait_ms`. */
uint64_t proposals_wait_after_timeout(struct proposal_queue *queue, uint64_t wait_ms);

/* Notes that the channel's entry is in the log, or can never get there. */
void proposals_mark_resolved(struct proposal_queue *queue, size_t channel);

/* Finds the batch of an applied entry that has lost most often, if that was often enough, and
 * copies the keys that it has read. Hold no lock. proposals_applied takes over the result. */
struct key_claim proposals_find_claim(const Record__Entry *entry,
                                      const struct varve_applied *results);

/* Updates the queue after the node has applied a log entry, which any node may have sent. `results`
 * has the outcome of each of its batches. `own_revision` is the entry's revision in etcd if this
 * process has sent it, and otherwise 0. The requests that still wait for the entry move to
 * `finished`. */
void proposals_applied(struct proposal_queue *queue, const Record__Entry *entry,
                       uint64_t own_revision, const struct varve_applied *results,
                       struct key_claim claim, uint64_t now_ms, struct requests *finished);

/* Finishes the requests whose deadline is not after `now_ms`: writes that were sent with
 * VARVE_OUTCOME_UNKNOWN, all others with `status`. Returns their number. */
size_t proposals_expire(struct proposal_queue *queue, uint64_t now_ms, enum varve_status status,
                        struct requests *finished);

/* Finishes all requests that no entry has taken with VARVE_MOVED: the list of tokens has
 * changed. */
void proposals_reject_waiting(struct proposal_queue *queue, struct requests *finished);
/* Finishes the requests of a channel's entry with VARVE_MOVED: etcd has refused that entry, because
 * the list of tokens has changed. */
void proposals_reject_taken(struct proposal_queue *queue, size_t channel,
                            struct requests *finished);

#endif
