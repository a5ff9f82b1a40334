/*
 * A subscriber looks one change ahead, because each change says whether its commit has more. Its
 * position moves only when the last change of a commit has been returned.
 */
#include "engine/changes/changes.h"

#include <stdlib.h>

#include "base/minmax.h"
#include "base/slice.h"
#include "engine/read/iterate.h"
#include "format/wal_reader.h"

#define BOUND_BYTES_MAX (VARVE_KEY_BYTES_MAX + 1)
/* One call searches this much of the log. A chunk counts as at least CHUNK_COST_BYTES. */
#define SEARCH_BYTES ((size_t)1 << 20)
#define CHUNK_COST_BYTES ((size_t)1 << 10)
/* A larger chunk takes too long for an event loop. */
#define CACHED_CHUNK_BYTES_MAX ((size_t)2 << 20)

struct varve_watch {
    struct feed *feed;
    struct listener listener;
    uint8_t bounds[];
};

struct varve_changes {
    struct feed *feed;
    struct iterators *iterators;
    struct subscriber subscriber;
    bool one_key;
    uint64_t opened_revision;
    uint64_t epoch; /* of the replica metadata, when it was opened */
    bool (*selects)(void *selection, struct varve_slice key);
    void *selection;
    struct varve_slice rest;    /* the batches of the chunk that are still to be read */
    uint64_t revision;          /* of the batch before `rest` */
    struct batch_reader reader; /* in that batch */
    bool has_ahead;
    struct batch_op ahead; /* the next change to return */
    uint8_t bounds[];
};

static bool interest_is_valid(const struct varve_interest *interest)
{
    if (interest->one_key)
        return interest->start.size > 0 && interest->start.size <= VARVE_KEY_BYTES_MAX &&
               interest->end.size == 0;
    return interest->start.size <= BOUND_BYTES_MAX && interest->end.size <= BOUND_BYTES_MAX;
}

static size_t interest_bytes(const struct varve_interest *interest)
{
    return interest->start.size + interest->end.size + 1;
}

/* Copies the bounds to `bounds`, which has interest_bytes zeros. The range of one key ends at the
 * key with a zero appended. */
static struct listener listener_of(const struct varve_interest *interest, uint8_t *bounds)
{
    uint8_t *end = slice_copy(bounds, interest->start);
    slice_copy(end, interest->end);
    return (struct listener){
        .interval = {.start = varve_slice_of(bounds, interest->start.size),
                     .end = interest->one_key ? varve_slice_of(bounds, interest->start.size + 1)
                                              : varve_slice_of(end, interest->end.size)},
        .wake = interest->wake,
        .context = interest->context,
    };
}

enum varve_status watch_open(struct feed *feed, const struct varve_interest *interest,
                             struct varve_watch **ret_watch)
{
    if (!interest_is_valid(interest))
        return status_raise(VARVE_INVALID);
    struct varve_watch *watch = calloc(1, sizeof *watch + interest_bytes(interest));
    if (watch == NULL)
        return status_raise(VARVE_NO_MEMORY);
    watch->feed = feed;
    watch->listener = listener_of(interest, watch->bounds);
    feed->watches++;
    *ret_watch = watch;
    feed_watch(feed, &watch->listener, true);
    return VARVE_OK;
}

void varve_watch_arm(struct varve_watch *watch)
{
    if (!core_is_forked(watch->feed->core))
        feed_watch(watch->feed, &watch->listener, true);
}

void varve_watch_close(struct varve_watch *watch)
{
    if (watch == NULL || core_is_forked(watch->feed->core))
        return;
    feed_watch(watch->feed, &watch->listener, false);
    watch->feed->watches--;
    free(watch);
}

static uint64_t store_revision(const struct varve_changes *changes)
{
    return atomic_load(&changes->iterators->versions->read_state.visible);
}

/* The epoch is set before its revision is visible. So read it after anything that may have shown a
 * later revision. */
static uint64_t store_epoch(const struct varve_changes *changes)
{
    return atomic_load(&changes->iterators->versions->metadata.epoch);
}

enum varve_status changes_open(struct feed *feed, struct iterators *iterators,
                               const struct varve_changes_options *options,
                               struct varve_changes **ret_changes)
{
    if (!interest_is_valid(&options->interest))
        return status_raise(VARVE_INVALID);

    struct varve_changes *changes = calloc(1, sizeof *changes + interest_bytes(&options->interest));
    if (changes == NULL)
        return status_raise(VARVE_NO_MEMORY);

    changes->feed = feed;
    changes->iterators = iterators;
    changes->subscriber.listener = listener_of(&options->interest, changes->bounds);
    changes->subscriber.may_hold = options->may_hold;
    changes->one_key = options->interest.one_key;
    changes->opened_revision = store_revision(changes);
    changes->selects = options->selects;
    changes->selection = options->selection;

    enum varve_status status = feed_join(feed, &changes->subscriber, options);
    changes->epoch = store_epoch(changes);

    /* Before the epoch, the store had other keys. That matters more than a segment that is gone. */
    if ((status == VARVE_OK || status == VARVE_HISTORY_GONE) &&
        changes->subscriber.position < changes->epoch)
        status = status_raise(VARVE_HISTORY_CHANGED);

    if (status == VARVE_OK)
        *ret_changes = changes;
    else
        varve_changes_close(changes);
    return status;
}

void varve_changes_close(struct varve_changes *changes)
{
    if (changes == NULL || core_is_forked(changes->feed->core))
        return;
    feed_leave(changes->feed, &changes->subscriber);
    free(changes);
}

enum varve_status varve_changes_snapshot(struct varve_changes *changes,
                                         const struct varve_snapshot **ret_snapshot)
{
    if (core_is_forked(changes->feed->core))
        return status_raise(VARVE_CLOSED);
    enum varve_status status = iterators_snapshot(changes->iterators, ret_snapshot);
    if (status != VARVE_OK)
        return status;
    if (store_epoch(changes) != changes->epoch) {
        iterators_snapshot_release(changes->iterators, *ret_snapshot);
        *ret_snapshot = NULL;
        return status_raise(VARVE_HISTORY_CHANGED);
    }
    changes->subscriber.position = (*ret_snapshot)->sequence;
    changes->rest = (struct varve_slice){0};
    changes->has_ahead = false;
    return VARVE_OK;
}

uint64_t varve_changes_position(struct varve_changes *changes)
{
    if (changes->subscriber.chunk == NULL && !core_is_forked(changes->feed->core))
        feed_catch_up(changes->feed, &changes->subscriber);
    /* Nobody may resume in an epoch without having been told of it. */
    const uint64_t epoch = store_epoch(changes);
    return min_u64(changes->subscriber.position, epoch == changes->epoch ? UINT64_MAX : epoch - 1);
}

static bool is_concerned(const struct varve_changes *changes, const struct batch_op *op)
{
    return interval_is_touched(&changes->subscriber.listener.interval, op) &&
           (changes->selects == NULL || op->kind == ENTRY_DELETE_RANGE ||
            changes->selects(changes->selection, op->key));
}

/* Finds the batch's next operation that concerns the subscriber. If there is none, the subscriber
 * is done with this commit. */
static void ahead_find(struct varve_changes *changes)
{
    do
        changes->has_ahead = batch_reader_next(&changes->reader, &changes->ahead) == VARVE_OK;
    while (changes->has_ahead && !is_concerned(changes, &changes->ahead));
    if (!changes->has_ahead)
        changes->subscriber.position = changes->revision;
}

static struct varve_change change_of(const struct varve_changes *changes, const struct batch_op *op)
{
    const struct interval *range = &changes->subscriber.listener.interval;
    struct varve_change change = {.kind = VARVE_CHANGE_DELETE,
                                  .revision = changes->revision,
                                  .key = op->key,
                                  .time_ms = changes->reader.commit_wall_ms};

    if (op->kind == ENTRY_DELETE_RANGE && changes->one_key) {
        change.key = range->start;
    } else if (op->kind == ENTRY_DELETE_RANGE) {
        const bool ends_inside =
            op->value.size != 0 &&
            (range->end.size == 0 || varve_slice_compare(op->value, range->end) < 0);
        change.kind = VARVE_CHANGE_DELETE_RANGE;
        change.key = varve_slice_compare(op->key, range->start) > 0 ? op->key : range->start;
        change.end = ends_inside ? op->value : range->end;
    } else if (op->kind != ENTRY_DELETE) {
        change.kind = VARVE_CHANGE_PUT;
        change.value = op->value;
        change.attributes =
            attributes_to_unix(op->attributes, store_clock_offset_ms(&changes->feed->core->clock));
    }
    return change;
}

static bool is_in_large_chunk(const struct varve_changes *changes)
{
    return (changes->has_ahead || changes->rest.size > 0) &&
           changes->subscriber.chunk->batches.size > CACHED_CHUNK_BYTES_MAX;
}

static enum varve_status changes_find(struct varve_changes *changes, bool must_not_wait,
                                      struct varve_change *ret_change)
{
    struct subscriber *subscriber = &changes->subscriber;
    size_t searched = 0;

    if (core_is_forked(changes->feed->core))
        return status_raise(VARVE_CLOSED);

    const uint64_t revision = must_not_wait ? changes->opened_revision : store_revision(changes);
    for (;;) {
        if (must_not_wait && is_in_large_chunk(changes))
            return VARVE_WOULD_BLOCK;
        if (changes->has_ahead)
            break;

        /* Return after a bounded search, so that a subscriber of rare keys cannot occupy its
         * thread. */
        if (searched >= SEARCH_BYTES) {
            *ret_change = (struct varve_change){.kind = VARVE_CHANGE_PROGRESS,
                                                .revision = subscriber->position,
                                                .read_bytes = searched};
            return VARVE_OK;
        }

        /* Search the chunk's next batch, unless the subscriber has seen it already. */
        if (chunk_take_batch(&changes->rest, &changes->reader)) {
            searched += BATCH_HEADER_BYTES + changes->reader.rest.size;
            if (++changes->revision > subscriber->position)
                ahead_find(changes);
            continue;
        }

        enum varve_status status =
            feed_next_chunk(changes->feed, subscriber, revision, must_not_wait);
        if (status != VARVE_OK)
            return status;
        searched += CHUNK_COST_BYTES;
        changes->rest = buf_slice(&subscriber->chunk->batches);
        changes->revision = subscriber->chunk->before;
        subscriber->position = max_u64(subscriber->position, changes->revision);
    }

    /* Look one change ahead, to tell the caller whether this commit has more. */
    *ret_change = change_of(changes, &changes->ahead);
    ahead_find(changes);
    ret_change->more = changes->has_ahead;
    ret_change->read_bytes = searched;
    return VARVE_OK;
}

/* A subscriber that is armed after a new epoch has woken the others learns of it here. */
static enum varve_status changes_next(struct varve_changes *changes, bool must_not_wait,
                                      struct varve_change *ret_change)
{
    const enum varve_status status = changes_find(changes, must_not_wait, ret_change);
    return store_epoch(changes) == changes->epoch ? status : status_raise(VARVE_HISTORY_CHANGED);
}

enum varve_status varve_changes_next(struct varve_changes *changes, struct varve_change *ret_change)
{
    return changes_next(changes, false, ret_change);
}

enum varve_status varve_changes_next_cached(struct varve_changes *changes,
                                            struct varve_change *ret_change)
{
    return changes_next(changes, true, ret_change);
}
