/*
 * The three forms have the same JSON objects, and differ only in what stands around them
 * (line_begin, line_end). A large value is written in parts, straight from the store's memory. The
 * store pins it until the next change is asked for, and a scan until it moves on.
 *
 * The long poll of a move of slots is no JSON, but a page of cluster/shards/move_page.h.
 */
#include "service/feed/follower.h"

#include <stdio.h>

#include "cluster/shards/move_page.h"
#include "service/config/limits.h"

#define HISTORY_FORMAT "%016" PRIx64
#define LINE_BYTES_MAX 160u /* of a line without a key */

void follower_deinit(struct feed_follower *follower)
{
    varve_changes_close(follower->changes);
    transaction_deinit(&follower->reader);
    range_query_deinit(&follower->query.range);
}

enum varve_status follower_open(struct feed_follower *follower, void (*wake)(void *context),
                                bool (*may_hold)(void *context, size_t bytes), void *context)
{
    struct feed_query *query = &follower->query;
    struct varve_history history;
    varve_history_read(follower->reader.db, &history);
    follower->history = history.id;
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
    enum varve_status status = transaction_follow(&follower->reader, options, &follower->changes);
    if (query->form != FEED_EVENTS || !query->since.is_given ||
        (status != VARVE_HISTORY_GONE && status != VARVE_HISTORY_CHANGED))
        return status;
    follower->reset = status;
    query->since = (struct feed_position){0};
    return follower_open(follower, wake, may_hold, context);
}

static bool is_of_move(const struct feed_follower *follower)
{
    return routing_is_of_move(&follower->reader.work->routing);
}

/* Lines */

/* `position` is NULL unless a client may resume after this line. */
static enum varve_status line_begin(struct feed_follower *follower, const uint64_t *position,
                                    struct buf *out)
{
    const enum feed_form form = follower->query.form;
    follower->in_line = true;
    if (form == FEED_POLL && follower->lines > 0)
        return buf_append_byte(out, ',');
    if (form == FEED_EVENTS && position != NULL)
        return buf_append_format(
            out, "id: " HISTORY_FORMAT ".%" PRIu64 "\ndata: ", follower->history, *position);
    return form == FEED_EVENTS ? buf_append_slice(out, varve_slice_str("data: ")) : VARVE_OK;
}

static enum varve_status line_end(struct feed_follower *follower, struct buf *out)
{
    static const char *const ends[] = {
        [FEED_NDJSON] = "\n", [FEED_EVENTS] = "\n\n", [FEED_POLL] = ""};
    enum varve_status status = buf_append_slice(out, varve_slice_str(ends[follower->query.form]));
    follower->in_line = status != VARVE_OK;
    return status;
}

/* Writes a line that is no change. If it is a `position`, it gets that as its revision. */
static enum varve_status write_mark(struct feed_follower *follower, const uint64_t *position,
                                    const char *members, struct buf *out)
{
    enum varve_status status = line_begin(follower, position, out);
    if (status == VARVE_OK)
        status = position != NULL
                     ? buf_append_format(out, "{%s,\"revision\":%" PRIu64 "}", members, *position)
                     : buf_append_format(out, "{%s}", members);
    return status == VARVE_OK ? line_end(follower, out) : status;
}

static enum varve_status write_code(struct feed_follower *follower, const char *op,
                                    enum problem_code code, struct buf *out)
{
    char members[LINE_BYTES_MAX];
    snprintf(members, sizeof members, "\"op\":\"%s\",\"code\":\"%s\"", op, problem_code_text(code));
    return write_mark(follower, NULL, members, out);
}

static enum varve_status write_start(struct feed_follower *follower, struct buf *out)
{
    char members[LINE_BYTES_MAX];
    const uint64_t position = varve_changes_position(follower->changes);
    const size_t size =
        (size_t)snprintf(members, sizeof members,
                         "\"op\":\"start\",\"history\":\"" HISTORY_FORMAT "\"", follower->history);
    if (follower->scan != NULL)
        snprintf(members + size, sizeof members - size, ",\"revision\":%" PRIu64 ",\"more\":true",
                 position);
    return write_mark(follower, follower->scan == NULL ? &position : NULL, members, out);
}

enum varve_status follower_begin(struct feed_follower *follower, struct scan *scan, struct buf *out)
{
    const struct range_query *range = &follower->query.range;
    enum varve_status status = VARVE_OK;
    if (is_of_move(follower))
        return move_page_begin(out);
    if (follower->query.form == FEED_POLL)
        return buf_append_slice(out, varve_slice_str("{\"changes\":["));
    if (scan != NULL) {
        status = transaction_follow_snapshot(&follower->reader, follower->changes);
        scan->snapshot = follower->reader.snapshot;
        scan->range =
            (struct range_query){.start = range->start, .end = range->end, .none = range->none};
        follower->scan = scan;
        follower->in_commit = true;
    }
    if (status == VARVE_OK && follower->reset != VARVE_OK)
        status = write_code(follower, "reset", problem_code_of(follower->reset), out);
    return status == VARVE_OK ? write_start(follower, out) : status;
}

enum varve_status follower_progress(struct feed_follower *follower, struct buf *out)
{
    const uint64_t position = varve_changes_position(follower->changes);
    return write_mark(follower, &position, "\"op\":\"progress\"", out);
}

enum varve_status follower_end_stream(struct feed_follower *follower, enum problem_code code,
                                      struct buf *out)
{
    return write_code(follower, "end", code, out);
}

enum varve_status follower_end_poll(struct feed_follower *follower, struct buf *out)
{
    const uint64_t position = varve_changes_position(follower->changes);

    /* It may hold a large commit, which must not stay in memory while a slow client reads. */
    varve_changes_close(follower->changes);
    follower->changes = NULL;
    if (is_of_move(follower))
        return move_page_finish(
            out, &(struct move_page_end){.history = follower->history, .revision = position});
    return buf_append_format(out, "],\"history\":\"" HISTORY_FORMAT "\",\"revision\":%" PRIu64 "}",
                             follower->history, position);
}

/* Changes */

/* Writes the line of `change`, or its next part if `in_line` is set. After a part that is not the
 * first, the chunk ends: a stream can end only between two lines, so it has to stop there now and
 * then. `value_bytes` is the size of the value, which a scan of keys has not read. */
static enum varve_status write_change(struct feed_follower *follower,
                                      const struct varve_change *change, size_t value_bytes)
{
    const struct range_query *range = &follower->query.range;
    const bool has_value = change->kind == VARVE_CHANGE_PUT && !range->keys_only;
    struct item_parts *item = &follower->item;
    struct buf *out = follower->out;
    const size_t before = out->size;
    enum varve_status status = VARVE_OK;

    if (follower->in_line) {
        item->value = change->value; /* a pause of the scan may have moved it */
        follower->out_limit = 0;
    } else {
        follower->in_commit = true;
        status = line_begin(follower, change->more ? NULL : &change->revision, out);
        if (has_value)
            item_parts_init_change(item, change, range->encoding);
    }
    if (status == VARVE_OK)
        status = has_value ? item_parts_write(item, out, ITEM_PART_BYTES_MIN)
                           : response_body_change(out, change, value_bytes);
    work_charge(follower->reader.work, out->size - before);
    if (status != VARVE_OK || (has_value && !item->complete))
        return status;
    follower->lines++;
    follower->in_commit = change->more;
    return line_end(follower, out);
}

/* A range deletion is left out: during a move it concerns only slots that stay. */
static enum varve_status write_moving_change(struct feed_follower *follower,
                                             const struct varve_change *change)
{
    const struct batch_op op = {
        .kind = change->kind == VARVE_CHANGE_PUT ? ENTRY_PUT : ENTRY_DELETE,
        .key = change->key,
        .value = change->value,
        .attributes = change->attributes,
    };
    const enum varve_status status =
        change->kind == VARVE_CHANGE_DELETE_RANGE ? VARVE_OK : move_page_add(follower->out, &op);
    work_charge(follower->reader.work, op.key.size + op.value.size);

    /* After a failure the change is missing, so the page must not be sent. */
    follower->in_commit = change->more || status != VARVE_OK;
    follower->lines++;
    return status;
}

/* The callback of scan_visit. */
static enum varve_status write_present(void *context, struct varve_iterator *iterator)
{
    struct feed_follower *follower = context;
    struct varve_change change = {
        .kind = VARVE_CHANGE_PUT,
        .revision = varve_iterator_revision(iterator),
        .more = true,
        .key = varve_iterator_key(iterator),
        .attributes = varve_iterator_attributes(iterator),
    };
    if (follower->out->size >= follower->out_limit)
        return VARVE_PAUSED;

    enum varve_status status = VARVE_OK;
    if (!follower->query.range.keys_only)
        status = varve_iterator_read_value(iterator, &change.value);
    if (status == VARVE_OK)
        status = write_change(follower, &change, varve_iterator_value_bytes(iterator));
    return status == VARVE_OK && follower->in_line ? VARVE_PAUSED : status;
}

static enum varve_status fill_present(struct feed_follower *follower)
{
    if (follower->reader.work->place == WORK_ON_LOOP)
        return work_pause(follower->reader.work, RETRY_SCAN);
    enum varve_status status = scan_visit(follower->scan, write_present, follower);
    if (status != VARVE_END)
        return status;
    const uint64_t position = follower->reader.revision;
    follower->scan = NULL;
    follower->in_commit = false;
    transaction_clear(&follower->reader, 0);
    return write_mark(follower, &position, "\"op\":\"synced\"", follower->out);
}

/* Before a value is sent as text, all of it is checked at once. */
static bool needs_worker(const struct feed_follower *follower)
{
    const struct range_query *range = &follower->query.range;
    return follower->reader.work->place == WORK_ON_LOOP && !follower->in_line &&
           !range->keys_only && range->encoding != VALUE_BASE64 &&
           follower->change.value.size > LIMIT_INLINE_JSON_BYTES;
}

static bool poll_is_full(const struct feed_follower *follower)
{
    return follower->query.form == FEED_POLL && !follower->in_commit &&
           (follower->lines >= follower->query.limit ||
            follower->out->size >= LIMIT_RANGE_PAGE_BYTES);
}

/* Writes a line or a part of one, or searches some of the log. */
static enum varve_status fill_step(struct feed_follower *follower)
{
    struct varve_change *change = &follower->change;
    enum varve_status status = VARVE_OK;
    if (poll_is_full(follower))
        return VARVE_END;
    if (work_is_spent(follower->reader.work))
        return work_pause(follower->reader.work, RETRY_BUDGET);
    if (!follower->has_change)
        status = transaction_next_change(&follower->reader, follower->changes, change);
    follower->has_change = status == VARVE_OK && change->kind != VARVE_CHANGE_PROGRESS;
    if (!follower->has_change)
        return status;
    if (needs_worker(follower))
        return work_pause(follower->reader.work, RETRY_LONG_WORK);
    status = is_of_move(follower) ? write_moving_change(follower, change)
                                  : write_change(follower, change, change->value.size);
    follower->has_change = follower->in_line;
    return status;
}

enum varve_status follower_fill(struct feed_follower *follower, struct buf *out)
{
    enum varve_status status = VARVE_OK;
    follower->out = out;
    follower->out_limit = out->size + LIMIT_FEED_CHUNK_BYTES;
    if (follower->scan != NULL)
        return fill_present(follower);
    while (status == VARVE_OK && out->size < follower->out_limit)
        status = fill_step(follower);
    return status;
}

bool follower_is_at_position(const struct feed_follower *follower)
{
    return !follower->in_commit && !follower->has_change;
}
