/* A request stays queued until the picker finds nothing left to compact for it, or fails. The
 * queue and each waiting caller hold a reference to the request, so a caller may stop waiting at
 * any time. */
#include "engine/compaction/manual.h"

#include <stdlib.h>

#include "base/minmax.h"
#include "engine/compaction/quarantine.h"
#include "engine/core/core.h"
#include "engine/wal/wal.h"
#include "engine/write/write_controller.h"

/* A waiting caller checks for an interruption at this interval. */
#define WAIT_CHECK_MS 100u

static void manual_free(struct manual_compaction *request)
{
    buf_deinit(&request->start);
    buf_deinit(&request->end);
    buf_deinit(&request->losses);
    free(request);
}

void manual_unref_locked(struct background *background, struct manual_compaction *request)
{
    request->references--;
    if (request->references == 0)
        manual_free(request);
}

void manual_end_first_locked(struct background *background, enum varve_status status)
{
    struct manual_compaction *request = background->mu.manual;
    background->mu.manual = request->next;
    request->next = NULL;
    request->done = true;
    request->status = status;
    manual_unref_locked(background, request);
}

/* Creates a request with copies of its bounds. The caller owns its one reference. */
static enum varve_status manual_new(struct varve_slice start, struct varve_slice end,
                                    struct manual_compaction **ret_request)
{
    struct manual_compaction *request = calloc(1, sizeof *request);
    if (request == NULL)
        return status_raise(VARVE_NO_MEMORY);
    enum varve_status status = buf_assign(&request->start, start);
    if (status == VARVE_OK)
        status = buf_assign(&request->end, end);
    request->references = 1;
    if (status == VARVE_OK)
        *ret_request = request;
    else
        manual_free(request);
    return status;
}

/* Extends a queued request to cover the writes that the newer request `request` covers. */
static void manual_widen(struct manual_compaction *queued, const struct manual_compaction *request)
{
    queued->sequence = max_u64(queued->sequence, request->sequence);
    queued->time_ms = max_u64(queued->time_ms, request->time_ms);
    queued->segment_id = max_u64(queued->segment_id, request->segment_id);
}

/* True if a queued request can also do the work of `request`, once it is widened. */
static bool manual_can_absorb(const struct manual_compaction *queued,
                              const struct manual_compaction *request)
{
    return !queued->begun && !queued->discard_damaged && !request->discard_damaged &&
           varve_slice_compare(buf_slice(&queued->start), buf_slice(&request->start)) == 0 &&
           varve_slice_compare(buf_slice(&queued->end), buf_slice(&request->end)) == 0;
}

/* Returns the link at which a discard enters the queue. It needs no flush, so it goes before the
 * compactions that have not begun: their flush may fail for as long as the disk is full. */
static struct manual_compaction **discard_place_locked(struct background *background)
    REQUIRES(background->mu.lock)
{
    struct manual_compaction **link = &background->mu.manual;
    while (*link != NULL && ((*link)->begun || (*link)->discard_damaged))
        link = &(*link)->next;
    return link;
}

/* Adds `request` to the queue, or extends a request for the same range that has not begun yet.
 * Returns the queued request with a reference for the caller. VARVE_BUSY: the queue is full. */
static enum varve_status manual_queue_locked(struct background *background,
                                             struct manual_compaction *request,
                                             struct manual_compaction **ret_queued)
    REQUIRES(background->mu.lock)
{
    struct manual_compaction **link = &background->mu.manual;
    size_t count = 0;
    if (background->mu.closing)
        return VARVE_CANCELLED;

    for (; *link != NULL && !manual_can_absorb(*link, request); link = &(*link)->next)
        count++;

    if (*link != NULL) {
        manual_widen(*link, request);
    } else {
        if (count >= MANUAL_MAX)
            return status_raise(VARVE_BUSY);
        if (request->discard_damaged)
            link = discard_place_locked(background);
        request->references++; /* the queue's */
        request->next = *link;
        *link = request;
    }
    (*link)->references++; /* the caller's */
    *ret_queued = *link;
    return VARVE_OK;
}

/* Sets *ret_done to whether all segments up to `segment_id` have been flushed. Returns an error if
 * waiting is pointless: the flush has failed, or the store is read-only or closing. */
static enum varve_status flush_check(const struct manual *manual, uint64_t segment_id,
                                     bool *ret_done)
{
    *ret_done = atomic_load(&manual->core->gauges.first_live_segment) > segment_id;
    if (*ret_done)
        return VARVE_OK;
    if (core_state(manual->core) == VARVE_STATE_READ_ONLY)
        return status_raise(VARVE_READ_ONLY);

    /* While a flush job is queued or running, it may succeed where the last one has failed. */
    mutex_lock(&manual->background->mu.lock);
    enum varve_status status = manual->background->mu.flush_failure;
    bool trying = manual->background->mu.flush.queued;
    if (!trying && status == VARVE_OK && manual->background->mu.closing)
        status = VARVE_CANCELLED;
    mutex_unlock(&manual->background->mu.lock);
    return trying ? VARVE_OK : status;
}

/* Blocks until the queued request is done, and returns its result. Gives up if the store is
 * interrupted or becomes read-only, or if the queue waits for a flush that has failed. */
static enum varve_status manual_wait(const struct manual *manual,
                                     const struct manual_compaction *request)
{
    struct background *background = manual->background;
    uint64_t seen = 0;
    for (;;) {
        mutex_lock(&background->mu.lock);
        bool done = request->done;
        enum varve_status status = request->status;
        const uint64_t awaited_segment_id = done ? 0 : background->mu.manual->segment_id;
        mutex_unlock(&background->mu.lock);
        if (done)
            return status;

        bool is_flushed = false;
        RETURN_UNLESS_OK(flush_check(manual, awaited_segment_id, &is_flushed));
        RETURN_UNLESS_OK(core_check_interrupted(manual->core));
        if (core_state(manual->core) == VARVE_STATE_READ_ONLY)
            return status_raise(VARVE_READ_ONLY);
        if (!background_wait(manual->background, &seen, WAIT_CHECK_MS))
            return status_raise(VARVE_BUSY); /* a store without threads has no job to run */
    }
}

enum varve_status manual_flush_begin(const struct manual *manual, uint64_t *ret_segment_id)
{
    enum varve_status status = VARVE_OK;

    mutex_lock(&manual->wal->lock);
    uint64_t segment_id = manual->wal->writer.segment_id;
    bool empty = memtable_entry_count(manual->wal->memtable) == 0;
    if (!empty)
        status = write_controller_rotate_locked(manual->controller);
    mutex_unlock(&manual->wal->lock);
    if (status != VARVE_OK)
        return status;
    if (empty) /* nothing was rotated, so only the earlier segments have to be flushed */
        segment_id--;
    background_schedule_flush(manual->background);
    *ret_segment_id = segment_id;
    return VARVE_OK;
}

enum varve_status manual_flush_wait(const struct manual *manual, uint64_t segment_id)
{
    uint64_t seen = 0;
    for (;;) {
        bool done = false;
        RETURN_UNLESS_OK(flush_check(manual, segment_id, &done));
        if (done)
            return VARVE_OK;
        RETURN_UNLESS_OK(core_check_interrupted(manual->core));
        if (!background_wait(manual->background, &seen, WAIT_CHECK_MS))
            return status_raise(VARVE_BUSY); /* a store without threads has no job to run */
    }
}

/* The parameters of a request, apart from its key range. */
struct manual_extent {
    uint64_t sequence, segment_id;
    bool for_reads, discard_damaged;
};

/* Queues a compaction of the keys in [start, end), and schedules a job for it. The caller gets a
 * reference to *ret_queued. */
static enum varve_status manual_queue(const struct manual *manual, struct varve_slice start,
                                      struct varve_slice end, struct manual_extent extent,
                                      struct manual_compaction **ret_queued)
{
    struct background *background = manual->background;
    struct manual_compaction *request = NULL;
    RETURN_UNLESS_OK(manual_new(start, end, &request));
    request->sequence = extent.sequence;
    request->time_ms = core_store_time_ms(manual->core);
    request->segment_id = extent.segment_id;
    request->for_reads = extent.for_reads;
    request->discard_damaged = extent.discard_damaged;

    mutex_lock(&background->mu.lock);
    const enum varve_status status = manual_queue_locked(background, request, ret_queued);
    manual_unref_locked(background, request); /* frees it, unless the queue has taken it */
    mutex_unlock(&background->mu.lock);
    if (status == VARVE_OK)
        background_schedule_compaction(background);
    return status;
}

enum varve_status manual_compact_for_reads(const struct manual *manual, struct varve_slice start,
                                           struct varve_slice end, uint64_t segment_id)
{
    struct manual_compaction *queued = NULL;
    const struct manual_extent extent = {
        .sequence = atomic_load(&manual->versions->read_state.visible),
        .segment_id = segment_id,
        .for_reads = true,
    };
    RETURN_UNLESS_OK(manual_queue(manual, start, end, extent, &queued));

    /* Nobody waits for this compaction, so release the reference. The queue has its own. */
    mutex_lock(&manual->background->mu.lock);
    manual_unref_locked(manual->background, queued);
    mutex_unlock(&manual->background->mu.lock);
    return VARVE_OK;
}

/* Queues a compaction of the keys in [start, end). With `wait`, returns when it is done. */
static enum varve_status manual_request(const struct manual *manual, struct varve_slice start,
                                        struct varve_slice end, struct manual_extent extent,
                                        bool wait)
{
    struct background *background = manual->background;
    struct manual_compaction *queued = NULL;
    if (wait)
        RETURN_UNLESS_OK(manual_flush_wait(manual, extent.segment_id));
    if (core_state(manual->core) == VARVE_STATE_READ_ONLY)
        return status_raise(VARVE_READ_ONLY);
    RETURN_UNLESS_OK(manual_queue(manual, start, end, extent, &queued));

    enum varve_status status = VARVE_OK;
    if (wait)
        status = manual_wait(manual, queued);

    /* Compactions skip quarantined (damaged) tables, so a range that has one is not complete. */
    if (wait && status == VARVE_OK && quarantine_overlaps(manual->versions, start, end))
        status = status_raise(VARVE_CORRUPT);

    mutex_lock(&background->mu.lock);
    manual_unref_locked(background, queued);
    mutex_unlock(&background->mu.lock);
    return status;
}

enum varve_status manual_compact_flushed(const struct manual *manual, struct varve_slice start,
                                         struct varve_slice end, uint64_t sequence)
{
    return manual_request(manual, start, end, (struct manual_extent){.sequence = sequence},
                          /* wait */ true);
}

enum varve_status manual_enter(const struct manual *manual)
{
    struct background *background = manual->background;
    mutex_lock(&background->mu.lock);
    const bool closing = background->mu.closing;
    if (!closing)
        background->mu.waiters++;
    mutex_unlock(&background->mu.lock);
    return closing ? VARVE_CANCELLED : VARVE_OK;
}

void manual_leave(const struct manual *manual)
{
    struct background *background = manual->background;
    mutex_lock(&background->mu.lock);
    background->mu.waiters--;
    /* Wake the waiting threads before unlocking, because the store may be freed right after the
     * unlock. */
    background_signal_locked(background);
    mutex_unlock(&background->mu.lock);
}

enum varve_status manual_compact(const struct manual *manual, struct varve_slice start,
                                 struct varve_slice end, bool wait)
{
    RETURN_UNLESS_OK(manual_enter(manual));
    struct manual_extent extent = {.sequence = atomic_load(&manual->versions->read_state.visible)};

    /* A compaction reads only tables, so flush what has been written until now. */
    enum varve_status status = manual_flush_begin(manual, &extent.segment_id);
    if (status == VARVE_OK)
        status = manual_request(manual, start, end, extent, wait);
    manual_leave(manual);
    return status;
}

enum varve_status manual_discard(const struct manual *manual, struct buf *ret_losses)
{
    const struct varve_slice all = {0};
    struct manual_compaction *queued = NULL;
    RETURN_UNLESS_OK(
        manual_queue(manual, all, all, (struct manual_extent){.discard_damaged = true}, &queued));
    const enum varve_status status = manual_wait(manual, queued);

    /* Hand over the losses even after a failure: some tables may have been discarded by then. */
    mutex_lock(&manual->background->mu.lock);
    *ret_losses = queued->losses;
    queued->losses = (struct buf){0};
    manual_unref_locked(manual->background, queued);
    mutex_unlock(&manual->background->mu.lock);
    return status;
}

enum varve_status manual_flush(const struct manual *manual, bool wait)
{
    uint64_t segment_id = 0;
    RETURN_UNLESS_OK(manual_flush_begin(manual, &segment_id));
    if (!wait)
        return VARVE_OK;
    return manual_flush_wait(manual, segment_id);
}
