/*
 * Between two steps the iterator is on the next item, or paused on the way to it, because there may
 * be any number of deleted keys in between. Scanners also create and free the iterator, because
 * both may wait for the disk. While a large item is sent in parts, the iterator stays on it.
 *
 * Whether more items follow a page or a limited stream is known only when the iterator is on the
 * first item that is left out. So the key of the last item is copied before the iterator moves on.
 */
#include "service/scan/scan.h"

#include <stdlib.h>

#include "base/hash.h"
#include "service/config/limits.h"
#include "service/core/transaction.h"
#include "shards/move_page.h"

#define SEEK_BYTES (16u << 10) /* the work of a seek: it reads a block of each run */

enum varve_status scan_new(struct varve_db *db, struct work *work, struct scan **ret_scan)
{
    struct scan *scan = calloc(1, sizeof *scan);
    if (scan == NULL)
        return status_raise(VARVE_NO_MEMORY);
    scan->db = db;
    scan->work = work;
    *ret_scan = scan;
    return VARVE_OK;
}

void scan_free(struct scan *scan)
{
    if (scan == NULL)
        return;
    varve_iterator_free(scan->iterator);
    range_query_deinit(&scan->range);
    buf_deinit(&scan->last_key);
    buf_deinit(&scan->target);
    free(scan);
}

enum varve_status scan_explain(const struct scan *scan, enum varve_status status,
                               struct problem *ret_problem)
{
    if (status == VARVE_CANCELLED && cancel_get(&scan->work->cancel) == CANCEL_TIMED_OUT)
        (void)problem_set(ret_problem, PROBLEM_BUSY, "the scan exceeded its time limit");
    else
        (void)problem_set_status(ret_problem, status);
    return status;
}

/* Completes a move that has returned `status`, and records whether the iterator has paused. */
static enum varve_status note_pause(struct scan *scan, enum varve_status status)
{
    /* The page of a move of slots passes over other keys by itself, since it may end there. */
    if (!routing_is_of_move(&scan->work->routing))
        status = transaction_finish_move(scan->db, scan->work, scan->iterator, scan->range.reverse,
                                         status);
    scan->paused = status == VARVE_BUSY;
    return status;
}

/* Creates the iterator and seeks to the first item. Streams and counts read each block once, so
 * they do not fill the block cache. Pages do, because they may be requested again. */
static enum varve_status begin(struct scan *scan, bool is_page)
{
    const struct range_query *range = &scan->range;
    struct varve_iterator_options options = {
        .start = range->start,
        .end = range->end,
        .snapshot = scan->snapshot,
        .fill_cache = is_page,
        .max_hidden = LIMIT_SCAN_STEP_HIDDEN,
        .skip_damaged = range->skip_damaged,
        /* A value is read when its item is written, so not for the key after the last item, nor for
           a common prefix. Only a salvage needs the moves to read values, to skip the damaged ones.
         */
        .keys_only = range->keys_only || !range->skip_damaged,
    };
    struct transaction reader = {.db = scan->db, .work = scan->work};
    enum varve_status status = transaction_iterate(&reader, &options, &scan->iterator);
    if (status != VARVE_OK)
        return status;
    scan->revision = varve_iterator_view_revision(scan->iterator);
    if (range->is_empty)
        return VARVE_END;
    return note_pause(scan, range->reverse ? varve_iterator_seek_last(scan->iterator)
                                           : varve_iterator_seek_first(scan->iterator));
}

/* Begins a step. Returns VARVE_OK if the iterator is on an item, VARVE_END if the range is
 * exhausted, and VARVE_BUSY if reaching the next item needs another step. */
static enum varve_status begin_step(struct scan *scan, bool is_page)
{
    work_begin(scan->work, WORK_ON_WORKER);
    if (work_is_cancelled(scan->work))
        return VARVE_CANCELLED;
    if (scan->iterator == NULL)
        return begin(scan, is_page);
    return scan->paused ? note_pause(scan, varve_iterator_resume(scan->iterator)) : VARVE_OK;
}

static enum varve_status move_on(struct scan *scan)
{
    if (work_is_cancelled(scan->work))
        return VARVE_CANCELLED;
    work_charge_entry(scan->work, scan->iterator);
    return note_pause(scan, scan->range.reverse ? varve_iterator_prev(scan->iterator)
                                                : varve_iterator_next(scan->iterator));
}

void scan_close(struct scan *scan)
{
    varve_iterator_free(scan->iterator);
    scan->iterator = NULL;
}

/* Frees the iterator after the last step. Returns `status`. */
static enum varve_status end(struct scan *scan, enum varve_status status)
{
    scan_close(scan);
    return status;
}

enum varve_status scan_count(struct scan *scan)
{
    enum varve_status status = begin_step(scan, false);
    while (status == VARVE_OK && !work_is_spent(scan->work)) {
        scan->count++;
        scan->counted_bytes +=
            varve_iterator_key(scan->iterator).size + varve_iterator_value_bytes(scan->iterator);
        status = move_on(scan);
    }
    if (status == VARVE_OK || status == VARVE_BUSY)
        return work_pause(scan->work, RETRY_BUDGET);
    return end(scan, status);
}

/* Frees what the iterator can while the client receives a chunk. */
static void pause_on_item(struct scan *scan)
{
    varve_iterator_pause(scan->iterator);
    scan->paused = true;
}

enum varve_status scan_visit(struct scan *scan, scan_visit_fn *visit, void *context)
{
    enum varve_status status = begin_step(scan, false);
    while (status == VARVE_OK && !work_is_spent(scan->work)) {
        status = visit(context, scan->iterator);
        if (status == VARVE_OK)
            status = move_on(scan);
    }
    if (status != VARVE_OK && status != VARVE_PAUSED && status != VARVE_BUSY)
        return end(scan, status);
    pause_on_item(scan);
    return VARVE_OK;
}

static struct item_stamp stamp_of(const struct varve_iterator *iterator)
{
    return (struct item_stamp){
        .revision = varve_iterator_revision(iterator),
        .attributes = varve_iterator_attributes(iterator),
    };
}

static enum varve_status add_part(struct scan *scan, struct varve_slice value, struct buf *out,
                                  size_t room)
{
    /* Set the key and the value again, because a pause may have moved them in memory. */
    scan->item.key = varve_iterator_key(scan->iterator);
    scan->item.value = value;
    enum varve_status status = item_parts_write(&scan->item, out, room);
    scan->in_item = !scan->item.complete;
    return status;
}

/* Appends the current item to the chunk `out`. Sets `ret_full` if it does not fit. The item then
 * goes into the next chunk, or is written in parts if it may be larger than a whole chunk. */
static enum varve_status add_item(struct scan *scan, struct buf *out, bool *ret_full)
{
    const struct range_query *range = &scan->range;
    size_t room = LIMIT_SCAN_CHUNK_BYTES > out->size ? LIMIT_SCAN_CHUNK_BYTES - out->size : 0;
    struct varve_slice key = varve_iterator_key(scan->iterator);
    struct item_stamp stamp = stamp_of(scan->iterator);
    struct varve_slice value = {0};
    enum varve_status status =
        range->keys_only ? VARVE_OK : varve_iterator_read_value(scan->iterator, &value);
    if (status != VARVE_OK)
        return status;

    size_t bytes_max = response_body_item_bytes_max(key, value.size, range->encoding);
    if (!scan->in_item && bytes_max <= room) {
        status =
            range->keys_only
                ? response_body_key(out, key, varve_iterator_value_bytes(scan->iterator), stamp)
                : response_body_item(out, key, value, range->encoding, stamp);
    } else if (!scan->in_item && bytes_max <= LIMIT_SCAN_CHUNK_BYTES) {
        *ret_full = true;
    } else if (room < ITEM_PART_BYTES_MIN) {
        *ret_full = true;
    } else {
        if (!scan->in_item)
            item_parts_init(&scan->item, key, value, range->encoding, stamp);
        status = add_part(scan, value, out, room);
        *ret_full = scan->in_item;
    }
    return status == VARVE_OK && !*ret_full ? buf_append_byte(out, '\n') : status;
}

/* Counts the current item, saves its key for the cursor if the limit is reached, and moves to the
 * next item. Returns VARVE_END if the range is exhausted. */
static enum varve_status leave_item(struct scan *scan)
{
    enum varve_status status = VARVE_OK;
    if (++scan->count == scan->range.limit)
        status = buf_assign(&scan->last_key, varve_iterator_key(scan->iterator));
    return status == VARVE_OK ? move_on(scan) : status;
}

/* Appends the cursor with which a client continues after last_key. */
static enum varve_status next_cursor(const struct scan *scan, struct buf *out)
{
    return range_query_next_cursor(&scan->range, buf_slice(&scan->last_key), scan->is_last_prefix,
                                   out);
}

enum varve_status scan_end_stream(const struct scan *scan, bool has_more, uint64_t damaged,
                                  struct buf *out)
{
    struct buf cursor = {0};
    enum varve_status status = has_more ? next_cursor(scan, &cursor) : VARVE_OK;
    if (status == VARVE_OK)
        status =
            response_body_stream_end(out, scan->count, scan->revision, buf_slice(&cursor), damaged);
    if (status == VARVE_OK)
        status = buf_append_byte(out, '\n');
    buf_deinit(&cursor);
    return status == VARVE_OK ? VARVE_END : status;
}

enum varve_status scan_fill(struct scan *scan, struct buf *out)
{
    bool full = false, has_more = false;
    enum varve_status status = VARVE_OK;
    if (out->size < LIMIT_SCAN_CHUNK_BYTES)
        status = buf_reserve(out, LIMIT_SCAN_CHUNK_BYTES - out->size);
    if (status == VARVE_OK)
        status = begin_step(scan, false);

    /* The limit is checked on an item, because only that shows that more of them follow. */
    while (status == VARVE_OK && !full && !has_more && !work_is_spent(scan->work)) {
        has_more = scan->count == scan->range.limit;
        if (!has_more)
            status = add_item(scan, out, &full);
        if (status == VARVE_OK && !full && !has_more)
            status = leave_item(scan);
    }

    /* A full chunk goes to the client. Otherwise the next step adds to the same chunk. */
    if (status == VARVE_OK && full)
        pause_on_item(scan);
    if (status == VARVE_BUSY || (status == VARVE_OK && !full && !has_more))
        return work_pause(scan->work, RETRY_BUDGET);

    if (status == VARVE_END || has_more)
        status = scan_end_stream(scan, has_more, varve_iterator_skipped(scan->iterator), out);
    return status == VARVE_OK ? status : end(scan, status);
}

/* Seeks past all keys that begin with last_key, because there may be any number of them. */
static enum varve_status pass_prefix(struct scan *scan)
{
    enum varve_status status =
        range_query_pass_prefix(&scan->range, buf_slice(&scan->last_key), &scan->target);
    struct varve_slice target = buf_slice(&scan->target);
    if (status != VARVE_OK || target.size == 0)
        return status != VARVE_OK ? status : VARVE_END;
    if (work_is_cancelled(scan->work))
        return VARVE_CANCELLED;
    work_charge_entry(scan->work, scan->iterator);
    work_charge(scan->work, SEEK_BYTES);
    return note_pause(scan, scan->range.reverse
                                ? varve_iterator_seek_for_prev(scan->iterator, target)
                                : varve_iterator_seek(scan->iterator, target));
}

/* Adds the current key to the page, or instead its common prefix `prefix` if that is not empty.
 * Returns VARVE_END if the item does not fit into the page. */
static enum varve_status add_page_item(struct scan *scan, struct varve_slice prefix)
{
    const struct range_query *range = &scan->range;
    if (scan->page.count == range->limit)
        return VARVE_END;
    if (prefix.size > 0)
        return item_page_add_prefix(&scan->page, prefix);
    struct varve_slice key = varve_iterator_key(scan->iterator);
    struct item_stamp stamp = stamp_of(scan->iterator);
    if (range->keys_only)
        return item_page_add_key(&scan->page, key, varve_iterator_value_bytes(scan->iterator),
                                 stamp);

    struct varve_slice value = {0};
    const enum varve_status status = varve_iterator_read_value(scan->iterator, &value);
    return status == VARVE_OK ? item_page_add(&scan->page, key, value, range->encoding, stamp)
                              : status;
}

enum varve_status scan_end_page(struct scan *scan, bool has_more)
{
    struct buf cursor = {0};
    enum varve_status status = has_more ? next_cursor(scan, &cursor) : VARVE_OK;
    const struct item_page *page = &scan->page;
    scan->page_hash = hash_mix(hash_bytes(page->out->data, page->out->size) + has_more);
    if (status == VARVE_OK)
        status = item_page_end(&scan->page, buf_slice(&cursor), scan->revision);
    buf_deinit(&cursor);
    return status == VARVE_OK ? VARVE_END : status;
}

/* Adds the iterator's item to the page, and moves to the next one. If the page is full, sets
 * `ret_has_more` instead. */
static enum varve_status take_page_item(struct scan *scan, bool *ret_has_more)
{
    const struct varve_slice key = varve_iterator_key(scan->iterator);

    /* No commit announces an expiry, so a request that waits for the page to change needs an alarm.
     * The first item that is left out counts too, because it decides whether the page is the last.
     */
    const uint64_t expires_at_ms = varve_iterator_attributes(scan->iterator).expires_at_ms;
    if (expires_at_ms != 0 && (scan->expires_at_ms == 0 || expires_at_ms < scan->expires_at_ms))
        scan->expires_at_ms = expires_at_ms;

    const struct varve_slice prefix = range_query_common_prefix(&scan->range, key);
    enum varve_status status = add_page_item(scan, prefix);
    *ret_has_more = status == VARVE_END;
    if (status != VARVE_OK)
        return *ret_has_more ? VARVE_OK : status;

    scan->is_last_prefix = prefix.size > 0;
    status = buf_assign(&scan->last_key, scan->is_last_prefix ? prefix : key);
    if (status != VARVE_OK)
        return status;
    return scan->is_last_prefix ? pass_prefix(scan) : move_on(scan);
}

enum varve_status scan_page(struct scan *scan, struct buf *out)
{
    bool has_more = false;
    enum varve_status status =
        scan->page.out == NULL ? item_page_begin(&scan->page, out) : VARVE_OK;
    if (status == VARVE_OK)
        status = begin_step(scan, true);
    while (status == VARVE_OK && !has_more && !work_is_spent(scan->work))
        status = take_page_item(scan, &has_more);

    /* The step is over before the page is: the iterator has paused among deleted keys, or the
     * budget is spent. */
    if (status == VARVE_BUSY || (status == VARVE_OK && !has_more))
        return work_pause(scan->work, RETRY_BUDGET);

    if (status == VARVE_OK || status == VARVE_END)
        status = scan_end_page(scan, has_more);
    return end(scan, status);
}

/* Adds the iterator's item to the page of a move if its slot moves, and goes to the next one. */
static enum varve_status take_moving_item(struct scan *scan, struct buf *out)
{
    struct batch_op op = {
        .kind = ENTRY_PUT,
        .key = varve_iterator_key(scan->iterator),
        .attributes = varve_iterator_attributes(scan->iterator),
    };
    enum varve_status status = buf_assign(&scan->last_key, op.key);
    if (status == VARVE_OK &&
        slot_set_has(routing_cover(&scan->work->routing), slot_of_key(op.key))) {
        status = varve_iterator_read_value(scan->iterator, &op.value);
        if (status == VARVE_OK)
            status = move_page_add(out, &op);
    }
    return status == VARVE_OK ? move_on(scan) : status;
}

enum varve_status scan_move_page(struct scan *scan, struct buf *out)
{
    enum varve_status status = out->size == 0 ? move_page_begin(out) : VARVE_OK;
    if (status == VARVE_OK)
        status = begin_step(scan, false);
    while (status == VARVE_OK && !work_is_spent(scan->work))
        status = take_moving_item(scan, out);

    const bool has_more = status == VARVE_OK || status == VARVE_BUSY;
    if (!has_more && status != VARVE_END)
        return end(scan, status);
    if (has_more && scan->last_key.size == 0) /* it has met only deleted keys so far */
        return work_pause(scan->work, RETRY_BUDGET);

    struct move_page_end page_end = {.revision = scan->revision};
    if (has_more)
        page_end.last_key = buf_slice(&scan->last_key);
    status = move_page_finish(out, &page_end);
    return end(scan, status == VARVE_OK ? VARVE_END : status);
}
