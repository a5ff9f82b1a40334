/*
 * service/feed/subscriber.h: turns the store's change feed into the text of a response to
 * GET /changes. A subscriber accesses the store, but neither the request nor a clock. All functions
 * with a buf append to it, and may fail with VARVE_NO_MEMORY. For one thread at a time.
 */
#ifndef SERVICE_FEED_SUBSCRIBER_H
#define SERVICE_FEED_SUBSCRIBER_H

#include <stdint.h>

#include <varve/changes.h>

#include "base/buf.h"
#include "base/status.h"
#include "service/body/response_body_json.h"
#include "service/feed/feed_query.h"
#include "service/feed/handover_tracker.h"
#include "service/scan/scan.h"
#include "service/transaction/transaction.h"

/* To initialize, zero the struct and set the first two members. */
struct feed_subscriber {
    struct feed_query query;   /* owned */
    struct transaction reader; /* owned: `db` and `work` are set; holds the snapshot for `scan` */

    struct varve_changes *changes; /* owned */
    uint64_t history;
    enum varve_status reset_reason; /* why an event stream's position was refused; or VARVE_OK */
    struct scan *scan;              /* borrowed until the initial keys are written; then NULL */
    uint64_t lines;                 /* changes and initial keys written so far */
    bool is_mid_line;               /* the text ends inside a line, so no other can follow */

    /* private */
    struct handover_tracker handovers;
    struct varve_change change; /* the one that is being written, if `has_change` */
    bool has_change;
    bool is_mid_commit; /* a commit is only partly written, so no client may resume here */
    struct item_parts item;
    struct buf *out; /* borrowed during subscriber_fill, which ends at `out_limit` */
    size_t out_limit;
};

void subscriber_deinit(struct feed_subscriber *subscriber); /* free its scan first */

/* Subscribes to the store's change feed, with the query's keys and position. Fails like
 * transaction_follow. `wake` and `context` are as in struct varve_interest, and `may_hold` as in
 * struct varve_changes_hooks. An event stream whose position is refused begins as if it had
 * none. */
MUST_CHECK enum varve_status subscriber_open(struct feed_subscriber *subscriber,
                                             void (*wake)(void *context),
                                             bool (*may_hold)(void *context, size_t bytes),
                                             void *context);

static inline bool subscriber_needs_scan(const struct feed_subscriber *subscriber)
{
    return subscriber->query.initial && !subscriber->query.since.is_given;
}

/* Writes the beginning of the response. If subscriber_needs_scan, `scan` is a new scan, which this
 * sets up for the initial keys. Otherwise it is NULL. */
MUST_CHECK enum varve_status subscriber_begin(struct feed_subscriber *subscriber, struct scan *scan,
                                              struct buf *out);

/*
 * Writes the next initial keys or changes: about LIMIT_FEED_CHUNK_BYTES, within the budget of the
 * work. A line may continue in the next call. Whatever the result, it may have written some lines.
 * VARVE_OK: call again. VARVE_PAUSED: call again on a scanner, with a new budget.
 * VARVE_END: there are no more changes, and `wake` is armed; or a long poll is full.
 * VARVE_BUSY: `may_hold` has refused, or the value of an initial key lacks memory. Other statuses
 * are those of transaction_next_change and of scans.
 */
MUST_CHECK enum varve_status subscriber_fill(struct feed_subscriber *subscriber, struct buf *out);

/* Returns the oldest position from which a subscriber like this one could begin. */
uint64_t subscriber_oldest_position(const struct feed_subscriber *subscriber);

/* Returns whether the text so far ends at a position: a point between two commits, from which a
 * client may resume. */
bool subscriber_is_at_position(const struct feed_subscriber *subscriber);

/* Writes a "progress" line, or in a physical feed a handover that has to precede it. Call it only
 * at a position. */
MUST_CHECK enum varve_status subscriber_progress(struct feed_subscriber *subscriber,
                                                 struct buf *out);
/* Writes the last line of a stream. Do not call it inside a line. */
MUST_CHECK enum varve_status subscriber_end_stream(struct feed_subscriber *subscriber,
                                                   enum problem_code code, struct buf *out);
/* Completes the document of a long poll, and closes the feed. Call it only at a position: a
 * point between two commits, from which the next poll resumes. */
MUST_CHECK enum varve_status subscriber_end_poll(struct feed_subscriber *subscriber,
                                                 struct buf *out);

#endif
