/*
 * The three forms have the same JSON objects, and differ only in what stands around them
 * (line_begin, line_end). A large value is written in parts, straight from the store's memory. The
 * store pins it until the next change is asked for, and a scan until it moves on.
 *
 * The long poll of a move of slots is no JSON, but a page of shards/move_page.h.
 */
#include "service/feed/subscriber.h"

#include <stdio.h>

#include "service/config/limits.h"
#include "shards/move_page.h"

#define HISTORY_FORMAT "%016" PRIx64
#define LINE_BYTES_MAX 160u /* of a line without a key */

void subscriber_deinit(struct feed_subscriber *subscriber)
{
    varve_changes_close(subscriber->changes);
    transaction_deinit(&subscriber->reader);
    range_query_deinit(&subscriber->query.range);
}

enum varve_status subscriber_open(struct feed_subscriber *subscriber, void (*wake)(void *context),
                                  bool (*may_hold)(void *context, size_t bytes), void *context)
{
    struct feed_query *query = &subscriber->query;
    struct varve_history history;
    varve_history_read(subscriber->reader.db, &history);
    subscriber->history = history.id;
    struct varve_changes_options options = {
        .interest = {.start = query->range.start,
                     .end = query->one_key ? (struct varve_slice){0} : query->range.end,
                     .one_key = query->one_key,
                     .wake = wake,
                     .context = context},
        .has_since = query->since.is_given,
        .since = query->since.revision,
        .history = query->since.history,
        .may_hold = may_hold,
    };
    if (query->since.has_history && query->since.history == 0) /* no store has that one */
        options.since = UINT64_MAX;
    enum varve_status status =
        transaction_follow(&subscriber->reader, options, &subscriber->changes);
    if (query->form != FEED_EVENTS || !query->since.is_given ||
        (status != VARVE_HISTORY_GONE && status != VARVE_HISTORY_CHANGED))
        return status;
    subscriber->reset = status;
    query->since = (struct feed_position){0};
    return subscriber_open(subscriber, wake, may_hold, context);
}

static bool is_of_move(const struct feed_subscriber *subscriber)
{
    return routing_is_of_move(&subscriber->reader.work->routing);
}

/* Lines */

/* `position` is NULL unless a client may resume after this line. */
static enum varve_status line_begin(struct feed_subscriber *subscriber, const uint64_t *position,
                                    struct buf *out)
{
    const enum feed_form form = subscriber->query.form;
    subscriber->in_line = true;
    if (form == FEED_POLL && subscriber->lines > 0)
        return buf_append_byte(out, ',');
    if (form == FEED_EVENTS && position != NULL)
        return buf_append_format(
            out, "id: " HISTORY_FORMAT ".%" PRIu64 "\ndata: ", subscriber->history, *position);
    return form == FEED_EVENTS ? buf_append_slice(out, varve_slice_str("data: ")) : VARVE_OK;
}

static enum varve_status line_end(struct feed_subscriber *subscriber, struct buf *out)
{
    static const char *const ends[] = {
        [FEED_NDJSON] = "\n", [FEED_EVENTS] = "\n\n", [FEED_POLL] = ""};
    enum varve_status status = buf_append_slice(out, varve_slice_str(ends[subscriber->query.form]));
    subscriber->in_line = status != VARVE_OK;
    return status;
}

/* Writes a line that is no change. If it is a `position`, it gets that as its revision. */
static enum varve_status write_mark(struct feed_subscriber *subscriber, const uint64_t *position,
                                    const char *members, struct buf *out)
{
    enum varve_status status = line_begin(subscriber, position, out);
    if (status == VARVE_OK)
        status = position != NULL
                     ? buf_append_format(out, "{%s,\"revision\":%" PRIu64 "}", members, *position)
                     : buf_append_format(out, "{%s}", members);
    return status == VARVE_OK ? line_end(subscriber, out) : status;
}

static enum varve_status write_code(struct feed_subscriber *subscriber, const char *op,
                                    enum problem_code code, struct buf *out)
{
    char members[LINE_BYTES_MAX];
    snprintf(members, sizeof members, "\"op\":\"%s\",\"code\":\"%s\"", op, problem_code_text(code));
    return write_mark(subscriber, NULL, members, out);
}

static enum varve_status write_start(struct feed_subscriber *subscriber, struct buf *out)
{
    char members[LINE_BYTES_MAX];
    const uint64_t position = varve_changes_position(subscriber->changes);
    const size_t size = (size_t)snprintf(members, sizeof members,
                                         "\"op\":\"start\",\"history\":\"" HISTORY_FORMAT "\"",
                                         subscriber->history);
    if (subscriber->scan != NULL)
        snprintf(members + size, sizeof members - size, ",\"revision\":%" PRIu64 ",\"more\":true",
                 position);
    return write_mark(subscriber, subscriber->scan == NULL ? &position : NULL, members, out);
}

enum varve_status subscriber_begin(struct feed_subscriber *subscriber, struct scan *scan,
                                   struct buf *out)
{
    const struct range_query *range = &subscriber->query.range;
    enum varve_status status = VARVE_OK;
    if (is_of_move(subscriber))
        return move_page_begin(out);
    if (subscriber->query.form == FEED_POLL)
        return buf_append_slice(out, varve_slice_str("{\"changes\":["));
    if (scan != NULL) {
        status = transaction_follow_snapshot(&subscriber->reader, subscriber->changes);
        scan->snapshot = subscriber->reader.snapshot;
        scan->range = (struct range_query){
            .start = range->start, .end = range->end, .is_empty = range->is_empty};
        subscriber->scan = scan;
        subscriber->in_commit = true;
    }
    if (status == VARVE_OK && subscriber->reset != VARVE_OK)
        status = write_code(subscriber, "reset", problem_code_of(subscriber->reset), out);
    return status == VARVE_OK ? write_start(subscriber, out) : status;
}

enum varve_status subscriber_progress(struct feed_subscriber *subscriber, struct buf *out)
{
    const uint64_t position = varve_changes_position(subscriber->changes);
    return write_mark(subscriber, &position, "\"op\":\"progress\"", out);
}

enum varve_status subscriber_end_stream(struct feed_subscriber *subscriber, enum problem_code code,
                                        struct buf *out)
{
    return write_code(subscriber, "end", code, out);
}

enum varve_status subscriber_end_poll(struct feed_subscriber *subscriber, struct buf *out)
{
    const uint64_t position = varve_changes_position(subscriber->changes);

    /* It may hold a large commit, which must not stay in memory while a slow client reads. */
    varve_changes_close(subscriber->changes);
    subscriber->changes = NULL;
    if (is_of_move(subscriber))
        return move_page_finish(
            out, &(struct move_page_end){.history = subscriber->history, .revision = position});
    return buf_append_format(out, "],\"history\":\"" HISTORY_FORMAT "\",\"revision\":%" PRIu64 "}",
                             subscriber->history, position);
}

/* Changes */

/* Writes the line of `change`, or its next part if `in_line` is set. After a part that is not the
 * first, the chunk ends: a stream can end only between two lines, so it has to stop there now and
 * then. `value_bytes` is the size of the value, which a scan of keys has not read. */
static enum varve_status write_change(struct feed_subscriber *subscriber,
                                      const struct varve_change *change, size_t value_bytes)
{
    const struct range_query *range = &subscriber->query.range;
    const bool has_value = change->kind == VARVE_CHANGE_PUT && !range->keys_only;
    struct item_parts *item = &subscriber->item;
    struct buf *out = subscriber->out;
    const size_t before = out->size;
    enum varve_status status = VARVE_OK;

    if (subscriber->in_line) {
        item->value = change->value; /* a pause of the scan may have moved it */
        subscriber->out_limit = 0;
    } else {
        subscriber->in_commit = true;
        status = line_begin(subscriber, change->more ? NULL : &change->revision, out);
        if (has_value)
            item_parts_init_change(item, change, range->encoding);
    }
    if (status == VARVE_OK)
        status = has_value ? item_parts_write(item, out, ITEM_PART_BYTES_MIN)
                           : response_body_change(out, change, value_bytes);
    work_charge(subscriber->reader.work, out->size - before);
    if (status != VARVE_OK || (has_value && !item->complete))
        return status;
    subscriber->lines++;
    subscriber->in_commit = change->more;
    return line_end(subscriber, out);
}

/* A range deletion is left out: during a move it concerns only slots that stay. */
static enum varve_status write_moving_change(struct feed_subscriber *subscriber,
                                             const struct varve_change *change)
{
    const struct batch_op op = {
        .kind = change->kind == VARVE_CHANGE_PUT ? ENTRY_PUT : ENTRY_DELETE,
        .key = change->key,
        .value = change->value,
        .attributes = change->attributes,
    };
    const enum varve_status status =
        change->kind == VARVE_CHANGE_DELETE_RANGE ? VARVE_OK : move_page_add(subscriber->out, &op);
    work_charge(subscriber->reader.work, op.key.size + op.value.size);

    /* After a failure the change is missing, so the page must not be sent. */
    subscriber->in_commit = change->more || status != VARVE_OK;
    subscriber->lines++;
    return status;
}

/* The callback of scan_visit. */
static enum varve_status write_present(struct scan *scan, void *context)
{
    struct feed_subscriber *subscriber = context;
    struct varve_iterator *iterator = scan->iterator;
    struct varve_change change = {
        .kind = VARVE_CHANGE_PUT,
        .revision = varve_iterator_revision(iterator),
        .more = true,
        .key = varve_iterator_key(iterator),
        .attributes = varve_iterator_attributes(iterator),
    };
    if (subscriber->out->size >= subscriber->out_limit)
        return VARVE_PAUSED;

    enum varve_status status = VARVE_OK;
    if (!subscriber->query.range.keys_only)
        status = varve_iterator_read_value(iterator, &change.value);
    if (status == VARVE_OK)
        status = write_change(subscriber, &change, varve_iterator_value_bytes(iterator));
    return status == VARVE_OK && subscriber->in_line ? VARVE_PAUSED : status;
}

static enum varve_status fill_present(struct feed_subscriber *subscriber)
{
    if (subscriber->reader.work->place == WORK_ON_LOOP)
        return work_pause(subscriber->reader.work, RETRY_SCAN);
    enum varve_status status = scan_visit(subscriber->scan, write_present, subscriber);
    if (status != VARVE_END)
        return status;
    const uint64_t position = subscriber->reader.revision;
    subscriber->scan = NULL;
    subscriber->in_commit = false;
    transaction_clear(&subscriber->reader, 0);
    return write_mark(subscriber, &position, "\"op\":\"synced\"", subscriber->out);
}

/* Before a value is sent as text, all of it is checked at once. */
static bool needs_worker(const struct feed_subscriber *subscriber)
{
    const struct range_query *range = &subscriber->query.range;
    return subscriber->reader.work->place == WORK_ON_LOOP && !subscriber->in_line &&
           !range->keys_only && range->encoding != VALUE_BASE64 &&
           subscriber->change.value.size > LIMIT_INLINE_JSON_BYTES;
}

static bool poll_is_full(const struct feed_subscriber *subscriber)
{
    return subscriber->query.form == FEED_POLL && !subscriber->in_commit &&
           (subscriber->lines >= subscriber->query.limit ||
            subscriber->out->size >= LIMIT_RANGE_PAGE_BYTES);
}

/* Writes a line or a part of one, or searches some of the log. */
static enum varve_status fill_step(struct feed_subscriber *subscriber)
{
    struct varve_change *change = &subscriber->change;
    enum varve_status status = VARVE_OK;
    if (poll_is_full(subscriber))
        return VARVE_END;
    if (work_is_spent(subscriber->reader.work))
        return work_pause(subscriber->reader.work, RETRY_BUDGET);
    if (!subscriber->has_change)
        status = transaction_next_change(&subscriber->reader, subscriber->changes, change);
    subscriber->has_change = status == VARVE_OK && change->kind != VARVE_CHANGE_PROGRESS;
    if (!subscriber->has_change)
        return status;
    if (needs_worker(subscriber))
        return work_pause(subscriber->reader.work, RETRY_LONG_WORK);
    status = is_of_move(subscriber) ? write_moving_change(subscriber, change)
                                    : write_change(subscriber, change, change->value.size);
    subscriber->has_change = subscriber->in_line;
    return status;
}

enum varve_status subscriber_fill(struct feed_subscriber *subscriber, struct buf *out)
{
    enum varve_status status = VARVE_OK;
    subscriber->out = out;
    subscriber->out_limit = out->size + LIMIT_FEED_CHUNK_BYTES;
    if (subscriber->scan != NULL)
        return fill_present(subscriber);
    while (status == VARVE_OK && out->size < subscriber->out_limit)
        status = fill_step(subscriber);
    return status;
}

bool subscriber_is_at_position(const struct feed_subscriber *subscriber)
{
    return !subscriber->in_commit && !subscriber->has_change;
}
