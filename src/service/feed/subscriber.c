/*
 * The three forms have the same JSON objects, and differ only in what stands around them
 * (line_begin, line_end). A large value is written in parts. The store pins that of a change until
 * the next change is asked for, and the scan keeps that of an initial key (scan_read_value).
 *
 * The long poll of a slot move is not JSON, but a page of shards/move_page.h.
 */
#include "service/feed/subscriber.h"

#include <inttypes.h>

#include "base/minmax.h"
#include "base/text/hex.h"
#include "engine/core/clock_reading.h"
#include "service/config/limits.h"
#include "service/transaction/transaction_follow.h"
#include "shards/move_page.h"
#include "json/item_writer.h"

#define HISTORY_FORMAT "%016" PRIx64

void subscriber_deinit(struct feed_subscriber *subscriber)
{
    varve_changes_close(subscriber->changes);
    handover_tracker_deinit(&subscriber->handovers);
    transaction_deinit(&subscriber->reader);
    range_query_deinit(&subscriber->query.range);
}

/* Handovers. A physical feed has a line for each. Any other subscriber ends at one that concerns
 * it, because it would not see the keys come or go. */

/* VARVE_HISTORY_CHANGED: a handover ends the subscriber. Otherwise sets `*ret_next` to the next one
 * that needs a line, or to NULL. */
static enum varve_status check_handovers(struct feed_subscriber *subscriber,
                                         const struct slot_handover **ret_next)
{
    RETURN_UNLESS_OK(handover_tracker_find(&subscriber->handovers, ret_next));
    if (*ret_next != NULL && !subscriber->query.physical)
        return status_raise(VARVE_HISTORY_CHANGED);
    return VARVE_OK;
}

/* Begins to track the handovers after `position`, and checks those that there are already. */
static enum varve_status track_handovers(struct feed_subscriber *subscriber, uint64_t position)
{
    const struct feed_query *query = &subscriber->query;
    struct handover_tracker *tracker = &subscriber->handovers;
    tracker->placements = subscriber->reader.work->routing.placements;
    tracker->db = subscriber->reader.db;
    tracker->passed = position;

    tracker->interest = HANDOVERS_OF_ONE_SLOT;
    if (query->physical)
        tracker->interest = HANDOVERS_ALL;
    else if (query->one_key)
        tracker->slot = slot_of_key(query->range.start);
    else if (!range_find_slot(query->range.start, query->range.end, &tracker->slot))
        tracker->interest = HANDOVERS_OF_ANY_SLOT;

    const struct slot_handover *next = NULL;
    return check_handovers(subscriber, &next);
}

uint64_t subscriber_oldest_position(const struct feed_subscriber *subscriber)
{
    struct varve_history history;
    varve_history_read(subscriber->reader.db, &history);
    return max_u64(history.oldest_revision, handover_tracker_oldest(&subscriber->handovers));
}

/* Opens the store's feed, unless a handover has made the client's position invalid. */
static enum varve_status follow_store(struct feed_subscriber *subscriber,
                                      const struct varve_changes_options *options,
                                      bool (*may_hold)(void *context, size_t bytes))
{
    const enum varve_status status =
        transaction_follow(&subscriber->reader, *options, may_hold, &subscriber->changes);
    if (status != VARVE_OK && status != VARVE_HISTORY_GONE)
        return status;

    /* A handover is the better reason, even if the changes after the position are gone too. */
    const enum varve_status tracked =
        track_handovers(subscriber, status == VARVE_OK ? varve_changes_position(subscriber->changes)
                                                       : options->since);
    if (tracked == VARVE_OK)
        return status;
    varve_changes_close(subscriber->changes);
    subscriber->changes = NULL;
    return tracked;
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
    };

    /* The store would take history 0 for "any history". No store has that id, so ask for a revision
     * that it has to refuse. */
    if (query->since.has_history && query->since.history == 0)
        options.since = UINT64_MAX;

    const enum varve_status status = follow_store(subscriber, &options, may_hold);
    const bool is_position_refused =
        query->since.is_given && (status == VARVE_HISTORY_GONE || status == VARVE_HISTORY_CHANGED);
    if (!is_position_refused || query->form != FEED_EVENTS)
        return status;

    /* A browser does not reconnect after an error status. So an event stream begins again without
     * the position, and tells the client so in a "reset" line. */
    subscriber->reset_reason = status;
    query->since = (struct feed_position){0};
    return subscriber_open(subscriber, wake, may_hold, context);
}

/* Returns whether the client is another group, to which slots are being moved. */
static bool serves_slot_move(const struct feed_subscriber *subscriber)
{
    return routing_is_of_move(&subscriber->reader.work->routing);
}

/* Lines */

/* Writes what precedes a line's JSON object: a comma in a long poll's array, or the fields of a
 * Server-Sent Event. `position` is NULL unless a client may resume after this line. */
static enum varve_status line_begin(struct feed_subscriber *subscriber, const uint64_t *position,
                                    struct buf *out)
{
    const enum feed_form form = subscriber->query.form;
    subscriber->is_mid_line = true;
    if (form == FEED_POLL && subscriber->lines > 0)
        return buf_append_byte(out, ',');
    if (form != FEED_EVENTS)
        return VARVE_OK;
    if (position == NULL)
        return buf_append_slice(out, varve_slice_str("data: "));
    return buf_append_format(out, "id: " HISTORY_FORMAT ".%" PRIu64 "\ndata: ", subscriber->history,
                             *position);
}

static enum varve_status line_end(struct feed_subscriber *subscriber, struct buf *out)
{
    static const char *const ends[] = {
        [FEED_NDJSON] = "\n", [FEED_EVENTS] = "\n\n", [FEED_POLL] = ""};
    enum varve_status status = buf_append_slice(out, varve_slice_str(ends[subscriber->query.form]));
    subscriber->is_mid_line = status != VARVE_OK;
    return status;
}

static void write_history(const struct feed_subscriber *subscriber, struct item_writer *w)
{
    char digits[HEX_DIGITS_ALL];
    hex_digits_write(subscriber->history, digits);
    writer_name(w, "history");
    writer_string(w, varve_slice_of(digits, sizeof digits));
}

static void write_clock(struct item_writer *w, struct clock_reading reading)
{
    writer_member_uint(w, "store_time_ms", reading.store_ms);
    writer_member_uint(w, "wall_time_ms", reading.wall_ms);
}

/* A line that is not a change, such as "start" or "progress". */
struct control_line {
    const char *op;
    const char *code; /* of an error, which has no revision; otherwise NULL */
    uint64_t revision;
    const char *group; /* may be NULL */
    bool has_history;
    bool has_clock; /* true if it has a clock reading even outside the physical feed */
    bool more;      /* a client must not resume at this revision yet */
};

static enum varve_status write_control_line(struct feed_subscriber *subscriber,
                                            struct control_line line, struct buf *out)
{
    const bool may_resume = line.code == NULL && !line.more;
    RETURN_UNLESS_OK(line_begin(subscriber, may_resume ? &line.revision : NULL, out));

    struct item_writer w;
    writer_init(&w, out);
    writer_object_begin(&w);
    writer_member_text(&w, "op", line.op);
    if (line.has_history)
        write_history(subscriber, &w);
    if (line.code != NULL)
        writer_member_text(&w, "code", line.code);
    else
        writer_member_uint(&w, "revision", line.revision);
    if (line.group != NULL)
        writer_member_text(&w, "group", line.group);
    if (line.more)
        writer_member_bool(&w, "more", true);
    if (line.has_clock || (subscriber->query.physical && line.code == NULL))
        write_clock(&w, varve_clock_read(subscriber->reader.db));
    writer_object_end(&w);
    RETURN_UNLESS_OK(writer_status(&w));
    return line_end(subscriber, out);
}

static enum varve_status write_error_line(struct feed_subscriber *subscriber, const char *op,
                                          enum problem_code code, struct buf *out)
{
    const struct control_line line = {.op = op, .code = problem_code_text(code)};
    return write_control_line(subscriber, line, out);
}

/* Writes the line of a handover in a physical feed. */
static enum varve_status write_handover(struct feed_subscriber *subscriber,
                                        const struct slot_handover *handover, struct buf *out)
{
    struct handover_tracker *tracker = &subscriber->handovers;
    RETURN_UNLESS_OK(line_begin(subscriber, &handover->revision, out));
    RETURN_UNLESS_OK(buf_append_format(out,
                                       "{\"op\":\"handover\",\"revision\":%" PRIu64
                                       ",\"time_ms\":%" PRIu64 ",\"group\":\"%s\",\"map\":",
                                       handover->revision, handover->time_ms,
                                       tracker->placements->group));
    RETURN_UNLESS_OK(handover_tracker_pass(tracker, handover, out));
    RETURN_UNLESS_OK(buf_append_byte(out, '}'));
    return line_end(subscriber, out);
}

/* Writes the "start" line of a stream, with the history and revision at which it begins. */
static enum varve_status write_start(struct feed_subscriber *subscriber, struct buf *out)
{
    struct control_line line = {
        .op = "start",
        .has_clock = true,
        .has_history = true,
        .revision = varve_changes_position(subscriber->changes),
        /* If the initial keys follow, a client that resumed here would miss them. */
        .more = subscriber->scan != NULL,
    };

    /* A snapshot for the initial keys may have taken the subscriber past a handover. */
    const struct slot_handover *next = NULL;
    RETURN_UNLESS_OK(check_handovers(subscriber, &next));

    /* A physical feed names its group, if the store was sharded at this position already. */
    const struct handover_tracker *tracker = &subscriber->handovers;
    if (subscriber->query.physical && tracker->placement != NULL &&
        (next == NULL || next->kind != SLOT_FIRST_MAP))
        line.group = tracker->placements->group;
    return write_control_line(subscriber, line, out);
}

enum varve_status subscriber_begin(struct feed_subscriber *subscriber, struct scan *scan,
                                   struct buf *out)
{
    const struct range_query *range = &subscriber->query.range;
    if (serves_slot_move(subscriber)) /* it gets a binary page instead of JSON */
        return move_page_begin(out);
    if (subscriber->query.form == FEED_POLL)
        return buf_append_slice(out, varve_slice_str("{\"changes\":["));

    /* The initial keys come from a snapshot, and the feed continues at exactly its revision. The
     * subscriber is opened before the snapshot is taken, so the WAL is kept from then on. The keys
     * count as one commit, so that no client resumes among them. */
    if (scan != NULL) {
        const enum varve_status status =
            transaction_follow_snapshot(&subscriber->reader, subscriber->changes);
        scan->snapshot = subscriber->reader.snapshot;
        scan->range = (struct range_query){
            .start = range->start, .end = range->end, .is_empty = range->is_empty};
        subscriber->scan = scan;
        subscriber->is_mid_commit = true;
        if (status != VARVE_OK)
            return status;
    }

    /* The client's position was refused, so it has to discard its copy of the keys. */
    if (subscriber->reset_reason != VARVE_OK)
        RETURN_UNLESS_OK(
            write_error_line(subscriber, "reset", problem_code_of(subscriber->reset_reason), out));
    return write_start(subscriber, out);
}

enum varve_status subscriber_progress(struct feed_subscriber *subscriber, struct buf *out)
{
    struct control_line line = {.op = "progress",
                                .revision = varve_changes_position(subscriber->changes)};
    const struct slot_handover *next = NULL;
    RETURN_UNLESS_OK(check_handovers(subscriber, &next));
    if (next != NULL && next->revision <= line.revision)
        return write_handover(subscriber, next, out);
    return write_control_line(subscriber, line, out);
}

enum varve_status subscriber_end_stream(struct feed_subscriber *subscriber, enum problem_code code,
                                        struct buf *out)
{
    return write_error_line(subscriber, "end", code, out);
}

enum varve_status subscriber_end_poll(struct feed_subscriber *subscriber, struct buf *out)
{
    /* Stay before a handover that ends the subscriber, so that the next poll learns of it. */
    uint64_t position = varve_changes_position(subscriber->changes);
    const struct slot_handover *next = NULL;
    RETURN_UNLESS_OK(handover_tracker_find(&subscriber->handovers, &next));
    if (next != NULL)
        position = min_u64(position, next->revision - 1);

    /* The feed may hold a large commit, which must not stay in memory while a slow client reads. */
    varve_changes_close(subscriber->changes);
    subscriber->changes = NULL;
    if (serves_slot_move(subscriber)) /* it gets a binary page instead of JSON */
        return move_page_finish(
            out, &(struct move_page_end){.history = subscriber->history, .revision = position});

    struct item_writer w;
    writer_resume(&w, out, /* comma */ false);
    writer_array_end(&w);
    write_history(subscriber, &w);
    writer_member_uint(&w, "revision", position);
    writer_object_end(&w);
    return writer_status(&w);
}

/* Changes */

/* Adds the clock reading of the last change to its JSON object, with which `out` ends. From that, a
 * restore gets the store time of the expiry. */
static enum varve_status append_change_clock(struct feed_subscriber *subscriber, struct buf *out)
{
    struct item_writer w;
    out->size--; /* the closing brace */
    writer_resume(&w, out, /* comma */ true);
    write_clock(&w, varve_changes_read_clock(subscriber->changes));
    writer_object_end(&w);
    return writer_status(&w);
}

/* Writes the line of `change`. A large value takes several calls, each of which writes a part;
 * `is_mid_line` stays set until the last one. `value_bytes` is the size of the value, which is
 * known even if the value itself was not read. */
static enum varve_status write_change(struct feed_subscriber *subscriber,
                                      const struct varve_change *change, size_t value_bytes)
{
    const struct range_query *range = &subscriber->query.range;
    const bool has_value = change->kind == VARVE_CHANGE_PUT && !range->keys_only;
    struct item_parts *item = &subscriber->item;
    struct buf *out = subscriber->out;
    const size_t size_before = out->size;
    enum varve_status status = VARVE_OK;

    if (subscriber->is_mid_line) {
        item->value = change->value; /* a pause of the scan may have moved it */
        /* End the chunk after this part. A stream can stop only between two lines, and with large
         * values no chunk might otherwise end there. */
        subscriber->out_limit = 0;
    } else {
        /* A client may resume only after the last change of a commit. */
        const uint64_t *position = change->more ? NULL : &change->revision;
        subscriber->is_mid_commit = true;
        status = line_begin(subscriber, position, out);
        if (has_value)
            item_parts_init_change(item, change, range->encoding);
    }

    if (status == VARVE_OK && has_value)
        status = item_parts_write(item, out, ITEM_PART_BYTES_MIN);
    else if (status == VARVE_OK)
        status = response_body_change(out, change, value_bytes);
    work_charge(subscriber->reader.work, out->size - size_before);

    const bool has_more_parts = has_value && !item->complete;
    if (status != VARVE_OK || has_more_parts)
        return status;
    if (subscriber->query.physical && (!change->more || change->attributes.expires_at_ms != 0))
        RETURN_UNLESS_OK(append_change_clock(subscriber, out));
    subscriber->lines++;
    subscriber->is_mid_commit = change->more;
    return line_end(subscriber, out);
}

/* Adds a put or a delete to the binary page for a group to which slots are being moved. */
static enum varve_status write_moving_change(struct feed_subscriber *subscriber,
                                             const struct varve_change *change)
{
    const struct batch_op op = {
        .kind = change->kind == VARVE_CHANGE_PUT ? ENTRY_PUT : ENTRY_DELETE,
        .key = change->key,
        .value = change->value,
        .attributes = change->attributes,
    };

    /* A range deletion is left out: during a move it concerns only slots that stay. */
    enum varve_status status = VARVE_OK;
    if (change->kind != VARVE_CHANGE_DELETE_RANGE)
        status = move_page_add(subscriber->out, &op);
    work_charge(subscriber->reader.work, op.key.size + op.value.size);

    /* After a failure the change is missing. Staying `is_mid_commit` keeps the page from being
     * sent. */
    subscriber->is_mid_commit = change->more || status != VARVE_OK;
    subscriber->lines++;
    return status;
}

/* Writes the key that the scan is on as a put, for a client that asked for the initial keys. */
static enum varve_status write_initial_key(struct scan *scan, void *context, enum scan_stop *stop)
{
    struct feed_subscriber *subscriber = context;
    struct varve_iterator *iterator = scan->iterator;
    struct varve_change change = {
        .kind = VARVE_CHANGE_PUT,
        .revision = varve_iterator_revision(iterator),
        .more = true, /* a client cannot resume among the initial keys */
        .key = varve_iterator_key(iterator),
        .attributes = varve_iterator_attributes(iterator),
    };
    if (subscriber->out->size >= subscriber->out_limit)
        return scan_stop_with(stop, SCAN_BUFFER_FULL);

    if (!subscriber->query.range.keys_only)
        RETURN_UNLESS_OK(scan_read_value(scan, &change.value));
    RETURN_UNLESS_OK(write_change(subscriber, &change, varve_iterator_value_bytes(iterator)));
    if (subscriber->is_mid_line) /* a large value has more parts */
        return scan_stop_with(stop, SCAN_BUFFER_FULL);
    return VARVE_OK;
}

/* Writes the next of the initial keys, and after the last one the line "synced". VARVE_BUSY: the
 * next value has to wait for memory. */
static enum varve_status write_initial_keys(struct feed_subscriber *subscriber)
{
    if (subscriber->reader.work->place == WORK_ON_LOOP) /* a scan may wait for the disk */
        return work_pause(subscriber->reader.work, RETRY_SCAN);
    const enum varve_status status = scan_visit(subscriber->scan, write_initial_key, subscriber);
    if (subscriber->scan->lacks_memory)
        return VARVE_BUSY;
    if (status != VARVE_END)
        return status;

    /* All keys are written. Release the snapshot; the changes follow from its revision on. */
    const struct control_line line = {.op = "synced", .revision = subscriber->reader.revision};
    subscriber->scan = NULL;
    subscriber->is_mid_commit = false;
    transaction_clear(&subscriber->reader, /* kept_bytes */ 0);
    return write_control_line(subscriber, line, subscriber->out);
}

/* Returns whether the pending change is too slow for the event loop. Before a value is sent as
 * text, all of it is validated at once. */
static bool needs_worker(const struct feed_subscriber *subscriber)
{
    const struct range_query *range = &subscriber->query.range;
    return subscriber->reader.work->place == WORK_ON_LOOP && !subscriber->is_mid_line &&
           !range->keys_only && range->encoding != VALUE_BASE64 &&
           subscriber->change.value.size > LIMIT_INLINE_JSON_BYTES;
}

static bool poll_is_full(const struct feed_subscriber *subscriber)
{
    return subscriber->query.form == FEED_POLL && !subscriber->is_mid_commit &&
           (subscriber->lines >= subscriber->query.limit ||
            subscriber->out->size >= LIMIT_RANGE_PAGE_BYTES);
}

/* Fetches the next change unless one is pending, and writes it, or its next part. VARVE_OK: call
 * again. VARVE_END: there are no more changes, or the long poll is full. VARVE_PAUSED: continue on
 * a scanner. */
static enum varve_status write_next_change(struct feed_subscriber *subscriber)
{
    struct varve_change *change = &subscriber->change;
    struct work *work = subscriber->reader.work;
    if (poll_is_full(subscriber))
        return VARVE_END;
    if (work_is_spent(work))
        return work_pause(work, RETRY_BUDGET);

    /* With VARVE_CHANGE_PROGRESS, the store has found no wanted key so far. */
    enum varve_status status = VARVE_OK;
    if (!subscriber->has_change) {
        status = transaction_next_change(&subscriber->reader, subscriber->changes, change);
        subscriber->has_change = status == VARVE_OK && change->kind != VARVE_CHANGE_PROGRESS;
    }

    /* Look for handovers also if there is no change: a new map may be what has woken the client. */
    const struct slot_handover *next = NULL;
    if (!subscriber->is_mid_line)
        RETURN_UNLESS_OK(check_handovers(subscriber, &next));
    if (!subscriber->has_change)
        return status;
    if (next != NULL && next->revision < change->revision)
        return write_handover(subscriber, next, subscriber->out);
    if (needs_worker(subscriber))
        return work_pause(work, RETRY_LONG_WORK);

    if (serves_slot_move(subscriber))
        status = write_moving_change(subscriber, change);
    else
        status = write_change(subscriber, change, change->value.size);
    /* The change is pending until its last part is written. */
    subscriber->has_change = subscriber->is_mid_line;
    return status;
}

enum varve_status subscriber_fill(struct feed_subscriber *subscriber, struct buf *out)
{
    enum varve_status status = VARVE_OK;
    subscriber->out = out;
    subscriber->out_limit = out->size + LIMIT_FEED_CHUNK_BYTES;
    if (subscriber->scan != NULL)
        return write_initial_keys(subscriber);
    while (status == VARVE_OK && out->size < subscriber->out_limit)
        status = write_next_change(subscriber);
    return status;
}

bool subscriber_is_at_position(const struct feed_subscriber *subscriber)
{
    return !subscriber->is_mid_commit && !subscriber->has_change;
}
