/*
 * service/feed/subscriber.h: turns the store's change feed into the text of a response to
 * GET /changes. A subscriber accesses the store, but neither the request nor a clock. All functions
 * with a buf append to it, and may fail with VARVE_NO_MEMORY. For one thread at a time.
 */
#ifndef SERVICE_FEED_SUBSCRIBER_H
#define SERVICE_FEED_SUBSCRIBER_H

#include <stdbool.h>
#include <stdint.h>

#include <varve/changes.h>

#include "base/buf.h"
#include "base/status.h"
#include "service/body/response_body.h"
#include "service/core/transaction.h"
#include "service/feed/feed_query.h"
#include "service/scan/scan.h"

/* To initialize, zero the struct and set the first two members. */
struct feed_subscriber {
    struct feed_query query;   /* owned */
    struct transaction reader; /* owned: `db` and `work` are set; holds the snapshot for `scan` */

    struct varve_changes *changes; /* owned */
    uint64_t history;
    enum varve_status reset; /* why the position of an event stream was given up, if it was */
    struct scan *scan;       /* borrowed until the present keys have been written; then NULL */
    uint64_t lines;          /* of changes and present keys */
    bool in_line;            /* the text ends inside a line, so no other line can follow */

    /* private */
    struct varve_change change; /* the one that is being written, if `has_change` */
    bool has_change;
    bool in_commit; /* the last line had "more" */
    struct item_parts item;
    struct buf *out; /* borrowed during subscriber_fill, which ends at `out_limit` */
    size_t out_limit;
};

void subscriber_deinit(struct feed_subscriber *subscriber); /* free its scan first */

/* Opens the store's feed, and fails like transaction_follow. `wake`, `may_hold` and their
 * `context` are as in struct varve_changes_options. An event stream whose position is refused
 * begins as if it had none. */
MUST_CHECK enum varve_status subscriber_open(struct feed_subscriber *subscriber,
                                             void (*wake)(void *context),
                                             bool (*may_hold)(void *context, size_t bytes),
                                             void *context);

static inline bool subscriber_needs_scan(const struct feed_subscriber *subscriber)
{
    return subscriber->query.initial && !subscriber->query.since.is_given;
}

/* Writes the beginning of the response. `scan` is a new one if subscriber_needs_scan, else NULL. */
MUST_CHECK enum varve_status subscriber_begin(struct feed_subscriber *subscriber, struct scan *scan,
                                              struct buf *out);

/*
 * Writes about LIMIT_FEED_CHUNK_BYTES, within the budget of the work. A line may continue in the
 * next call. Whatever the result, it may have written some lines.
 * VARVE_OK: call again. VARVE_PAUSED: call again on a scanner, with a new budget.
 * VARVE_END: there are no more changes, and `wake` is armed; or a long poll is full.
 * VARVE_BUSY: `may_hold` has refused. Other statuses are those of transaction_next_change and of
 * scans.
 */
MUST_CHECK enum varve_status subscriber_fill(struct feed_subscriber *subscriber, struct buf *out);

/* Returns whether the text ends with a position, and so may continue with a later one. */
bool subscriber_is_at_position(const struct feed_subscriber *subscriber);

/* Writes a "progress" line. Only at a position. */
MUST_CHECK enum varve_status subscriber_progress(struct feed_subscriber *subscriber,
                                                 struct buf *out);
/* Writes the last line of a stream. Not inside a line. */
MUST_CHECK enum varve_status subscriber_end_stream(struct feed_subscriber *subscriber,
                                                   enum problem_code code, struct buf *out);
/* Completes the document of a long poll, and closes the feed. Only at a position. */
MUST_CHECK enum varve_status subscriber_end_poll(struct feed_subscriber *subscriber,
                                                 struct buf *out);

#endif
