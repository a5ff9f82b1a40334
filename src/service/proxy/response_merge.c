/*
 * Each group that has slots gets the client's request, with its own name as `group`. That includes
 * this node's group, so all parts are alike. Items pass through as text: only their keys are read.
 */
#include "service/proxy/response_merge.h"

#include <assert.h>
#include <stdlib.h>

#include "json/item_key.h"
#include "json/jansson_tree.h"
#include "json/scanner.h"

/* A page above this size consists of one oversized item, since only a first item may exceed
 * LIMIT_RANGE_PAGE_BYTES. The margin is far more than the text after the items needs. */
#define LARGE_PAGE_BYTES (LIMIT_RANGE_PAGE_BYTES + LIMIT_UNCHARGED_BYTES)

/* One group's response, as a sorted sequence of items to merge. */
struct source {
    struct peer_call *call;
    struct scanner list;     /* of a page: its items that have not been read */
    struct varve_slice item; /* of a page: the text of the next one */
    size_t taken;            /* of a stream: the bytes in the call's body that have been used */
    struct buf key;          /* of the next item */
    bool has_item;           /* there is a next item */
    bool is_prefix;    /* that item is a folder: it stands for all keys with the prefix `key` */
    bool has_ended;    /* of a stream: its last line has been read */
    bool is_truncated; /* the group has more items than it has sent */
    /* Of a page: only its first key was received, so the merge ends before that. */
    bool is_left_out;
};

struct response_merge {
    struct source *copied; /* of a stream: the source whose line is being copied; NULL: none */
    uint64_t damaged;      /* the sum of "damaged" in the last lines of the streams */
    size_t count;
    struct source sources[SLOT_GROUPS_MAX];
};

void response_merge_end(struct forward *forward)
{
    for (size_t i = 0; forward->merge != NULL && i < forward->merge->count; i++)
        buf_deinit(&forward->merge->sources[i].key);
    free(forward->merge);
    forward->merge = NULL;
}

/* Coverage */

bool response_merge_covers_all_slots(const struct forward *forward)
{
    struct slot_set all = {0}, own;
    unsigned count = 0;
    for (size_t i = 0; i < forward->count; i++) {
        const char *text = peer_call_field(&forward->parts[i].call, "X-Varve-Slots");
        if (text == NULL || !slot_set_parse(varve_slice_str(text), &own))
            return false;
        count += slot_set_count(&own);
        slot_set_unite(&all, &own);
    }

    /* The union has every slot, and the sum shows that none of them occurs twice. */
    return count == SLOT_COUNT && slot_set_count(&all) == SLOT_COUNT;
}

static uint64_t number_or_zero(struct varve_slice text)
{
    uint64_t number = 0;
    return decimal_parse(text, &number) ? number : 0;
}

/* Returns the revision for a merged response, the sum of those of the groups. Their revisions
 * cannot be compared, but the sum grows with each commit. */
static uint64_t sum_of_revisions(const struct forward *forward)
{
    uint64_t sum = 0;
    for (size_t i = 0; i < forward->count; i++) {
        const char *text = peer_call_field(&forward->parts[i].call, "X-Varve-Revision");
        if (text != NULL)
            sum += number_or_zero(varve_slice_str(text));
    }
    return sum;
}

/* Merging */

/* Returns the source whose next item has the lowest key, or with `reverse` the highest. Returns
 * NULL if no source has an item. */
static struct source *find_next(struct response_merge *merge, bool reverse)
{
    struct source *next = NULL;
    for (struct source *source = merge->sources; source < merge->sources + merge->count; source++) {
        if (!source->has_item)
            continue;
        if (next == NULL ||
            (varve_slice_compare(buf_slice(&source->key), buf_slice(&next->key)) > 0) == reverse)
            next = source;
    }
    return next;
}

static bool has_more(const struct response_merge *merge)
{
    for (size_t i = 0; i < merge->count; i++) {
        if (merge->sources[i].has_item || merge->sources[i].is_truncated)
            return true;
    }
    return false;
}

static bool says_truncated(struct varve_slice object)
{
    return slice_is(scanner_find_member(object, "truncated"), "true");
}

/* Pages and counts */

/* Reads the key of the item that `text` begins with. VARVE_CORRUPT: there is no whole key. */
static enum varve_status read_item_key(struct source *source, struct varve_slice text)
{
    enum item_head head;
    RETURN_UNLESS_OK(item_key_read(text, &source->key, &head));
    source->is_prefix = head == ITEM_HEAD_PREFIX;
    return item_head_is_item(head) ? VARVE_OK : status_raise(VARVE_CORRUPT);
}

/* Moves the source to the next item of its page's JSON array. At the end, clears `has_item`. */
static enum varve_status read_page_item(struct source *source)
{
    source->has_item = (scanner_take(&source->list, '[') || scanner_take(&source->list, ',')) &&
                       scanner_is_next(&source->list, '{') &&
                       scanner_take_value(&source->list, &source->item);
    if (source->has_item)
        return read_item_key(source, source->item);
    if (!scanner_take(&source->list, ']'))
        return status_raise(VARVE_CORRUPT);
    return VARVE_OK;
}

/* Finds the items in the JSON page that a group has sent, and moves the source to the first one.
 * VARVE_CORRUPT: the page is malformed. */
static enum varve_status open_page(struct source *source)
{
    if (source->is_left_out) /* only the page's first key was received, and has been read */
        return VARVE_OK;

    const struct varve_slice page = buf_slice(&source->call->body);
    const struct varve_slice items = scanner_find_member(page, "items");
    if (items.size == 0)
        return status_raise(VARVE_CORRUPT);
    source->list = scanner_of(items);
    source->is_truncated = says_truncated(page);
    RETURN_UNLESS_OK(read_page_item(source));

    /* A truncated page without items would not tell up to which key the merge is complete. Groups
     * send such pages only for moving slots, never for a client's range. */
    if (source->is_truncated && !source->has_item)
        return status_raise(VARVE_CORRUPT);
    return VARVE_OK;
}

/* Advances every source that is on the key just added to the merged page. There may be several,
 * because groups can have the same folder (common prefix). Sets `*is_last` if the merged page has
 * to end here, because a truncated page is used up, and that group's next key is unknown. */
static enum varve_status advance_past_last_key(struct response_merge *merge,
                                               const struct scan *scan, bool *is_last)
{
    for (struct source *source = merge->sources; source < merge->sources + merge->count; source++) {
        if (!source->has_item || source->is_left_out ||
            varve_slice_compare(buf_slice(&source->key), buf_slice(&scan->last_key)) != 0)
            continue;
        RETURN_UNLESS_OK(read_page_item(source));
        *is_last |= !source->has_item && source->is_truncated;
    }
    return VARVE_OK;
}

/* Merges the pages of all groups by key into one page, the body of the response. Returns VARVE_END
 * on success, as a finished scan does. */
static enum varve_status merge_pages(struct exchange *exchange)
{
    struct response_merge *merge = exchange->forward->merge;
    struct scan *scan = exchange->scan;
    RETURN_UNLESS_OK(item_page_begin(&scan->page, &exchange->response.body));
    for (size_t i = 0; i < merge->count; i++)
        RETURN_UNLESS_OK(open_page(&merge->sources[i]));

    for (bool is_last = false; !is_last && scan->page.count < scan->range.limit;) {
        const struct source *next = find_next(merge, scan->range.reverse);
        if (next == NULL || next->is_left_out) /* no further item is available */
            break;
        RETURN_UNLESS_OK(item_page_add_text(&scan->page, next->item));
        if (scan->page.is_full)
            break;
        scan->is_last_prefix = next->is_prefix;
        RETURN_UNLESS_OK(buf_assign(&scan->last_key, buf_slice(&next->key)));
        RETURN_UNLESS_OK(advance_past_last_key(merge, scan, &is_last));
    }
    return scan_end_page(scan, has_more(merge));
}

/* Adds up the counts that the groups have sent, in the exchange's scan. Returns VARVE_END on
 * success, as a finished scan does. */
static enum varve_status sum_counts(struct exchange *exchange)
{
    struct response_merge *merge = exchange->forward->merge;
    struct scan *scan = exchange->scan;
    for (size_t i = 0; i < merge->count; i++) {
        const struct varve_slice object = buf_slice(&merge->sources[i].call->body);
        uint64_t count = 0;
        if (!decimal_parse(scanner_find_member(object, "count"), &count))
            return status_raise(VARVE_CORRUPT);
        scan->count += count;
        scan->counted_bytes += number_or_zero(scanner_find_member(object, "bytes"));
        scan->revision += number_or_zero(scanner_find_member(object, "revision"));
    }
    return VARVE_END;
}

static size_t length_of_parts(const struct response_merge *merge)
{
    size_t length = 0;
    for (size_t i = 0; i < merge->count; i++) {
        if (!merge->sources[i].is_left_out)
            length += merge->sources[i].call->length;
    }
    return length;
}

bool response_merge_is_long(const struct response_merge *merge)
{
    return length_of_parts(merge) > LIMIT_INLINE_JSON_BYTES;
}

enum varve_status response_merge_bodies(struct exchange *exchange)
{
    /* The event loop would write to the body of a call that still runs. */
    for (size_t i = 0; i < exchange->forward->count; i++)
        assert(exchange->forward->parts[i].call.state != PEER_CALL_RUNS);

    if (exchange->range_form == RANGE_COUNT)
        return sum_counts(exchange);
    return merge_pages(exchange);
}

enum varve_status response_merge_reserve(struct exchange *exchange)
{
    struct forward *forward = exchange->forward;
    for (size_t i = 0; i < forward->count; i++) {
        /* No valid page is that long. This also catches PEER_CALL_LENGTH_UNKNOWN. */
        if (forward->parts[i].call.length > UINT32_MAX)
            return status_raise(VARVE_CORRUPT);
    }

    /* Twice the length: once for the bodies, and once for the merged page. */
    RETURN_UNLESS_OK(work_reserve_bytes(&exchange->work, RESOURCE_FORWARDED,
                                        2 * length_of_parts(forward->merge)));

    /* Raise each call's limit above its whole body, and resume the transfer if it has paused. */
    for (size_t i = 0; i < forward->count; i++) {
        struct peer_call *call = &forward->parts[i].call;
        call->body_limit = call->length + 1;
        peer_call_consume(call, 0);
    }
    return VARVE_OK;
}

/* Reads the key of a page's first item, for which the beginning of the body is enough. For an empty
 * page, clears `has_item`. VARVE_CORRUPT: the body does not begin with {"items":[. */
static enum varve_status read_first_key(struct source *source)
{
    struct scanner head = scanner_of(buf_slice(&source->call->body));
    struct varve_slice name;
    if (!scanner_take(&head, '{') || !scanner_take_value(&head, &name) ||
        !slice_is(name, "\"items\"") || !scanner_take(&head, ':') || !scanner_take(&head, '['))
        return status_raise(VARVE_CORRUPT);

    source->has_item = scanner_is_next(&head, '{');
    if (!source->has_item)
        return VARVE_OK;
    return read_item_key(source, varve_slice_of(head.at, (size_t)(head.end - head.at)));
}

static bool is_large(const struct source *source)
{
    return source->call->length > LARGE_PAGE_BYTES;
}

/* A group may send a "large" page, which is a single item far above the size limit of pages. The
 * merged page can hold such an item only as its first, and then holds no other. So the first keys
 * decide which bodies are worth receiving. */
enum varve_status response_merge_choose_pages(struct exchange *exchange)
{
    struct response_merge *merge = exchange->forward->merge;
    struct source *const end = merge->sources + merge->count;
    bool has_large_part = false;
    for (const struct source *source = merge->sources; source < end; source++)
        has_large_part |= is_large(source);
    if (exchange->range_form != RANGE_PAGE || !has_large_part)
        return VARVE_OK;

    for (struct source *source = merge->sources; source < end; source++) {
        const struct peer_call *call = source->call;
        if (call->state == PEER_CALL_RUNS && call->body.size < call->body_limit)
            return VARVE_PAUSED; /* the beginning of this page is still arriving */
        RETURN_UNLESS_OK(read_first_key(source));
    }

    /* Keep the page with the first key. If that is large, no other page fits after it. If not, only
     * the other large pages are left out. */
    const struct source *first = find_next(merge, exchange->scan->range.reverse);
    for (struct source *source = merge->sources; source < end; source++) {
        source->is_left_out =
            source->has_item && source != first && (is_large(source) || is_large(first));
        if (source->is_left_out)
            peer_call_cut_short(source->call);
    }
    return VARVE_OK;
}

/* Streams. A line is copied as it arrives, so a value of any size needs no more memory. */

static struct varve_slice unread_text(const struct source *source)
{
    const struct buf *body = &source->call->body;
    return body->size > 0 ? slice_skip(buf_slice(body), source->taken) : (struct varve_slice){0};
}

/* Returns VARVE_PAUSED if more bytes of the source can arrive. Fails if they cannot, because its
 * call has ended, or its buffer is full. */
static enum varve_status need_more_bytes(const struct source *source)
{
    const struct peer_call *call = source->call;
    if (call->state != PEER_CALL_RUNS)
        return status_raise(VARVE_UNREACHABLE);
    if (unread_text(source).size >= call->body_limit)
        return status_raise(VARVE_CORRUPT);
    return VARVE_PAUSED;
}

/* Reads the key of the next line in a group's stream, unless that is known already. If the line is
 * the final summary instead, marks the source as ended. VARVE_PAUSED: more bytes have to arrive
 * first. */
static enum varve_status read_line_head(struct response_merge *merge, struct source *source)
{
    const struct varve_slice text = unread_text(source);
    if (source->has_item || source->has_ended)
        return VARVE_OK;
    enum item_head head;
    RETURN_UNLESS_OK(item_key_read(text, &source->key, &head));
    source->is_prefix = head == ITEM_HEAD_PREFIX;
    source->has_item = item_head_is_item(head);
    if (source->has_item)
        return VARVE_OK;

    /* A line that is no item is the summary that ends the stream. All of it is needed. */
    if (head == ITEM_HEAD_INCOMPLETE || memchr(text.data, '\n', text.size) == NULL)
        return need_more_bytes(source);
    source->has_ended = true;
    source->is_truncated = says_truncated(text);
    merge->damaged += number_or_zero(scanner_find_member(text, "damaged"));
    if (scanner_find_member(text, "count").size == 0) /* every summary has a count */
        return status_raise(VARVE_CORRUPT);
    return VARVE_OK;
}

/* Appends to `out` what has arrived of the current line of the source `merge->copied`. At the end
 * of the line, clears `merge->copied`. VARVE_PAUSED: more bytes have to arrive first. */
static enum varve_status copy_line(struct response_merge *merge, struct buf *out)
{
    struct source *source = merge->copied;
    struct varve_slice text = unread_text(source);
    if (text.size == 0)
        return need_more_bytes(source);

    const uint8_t *newline = memchr(text.data, '\n', text.size);
    if (newline != NULL) {
        text.size = (size_t)(newline - text.data) + 1;
        source->has_item = false;
        merge->copied = NULL;
    }
    source->taken += text.size;
    return buf_append_slice(out, text);
}

/* Sets `merge->copied` to the source whose line comes next in key order. If there is none, or the
 * client's limit is reached, appends the stream's final line instead, and returns VARVE_END.
 * VARVE_PAUSED: the next key of some source has not arrived yet. */
static enum varve_status choose_line(struct response_merge *merge, struct scan *scan,
                                     struct buf *out)
{
    for (size_t i = 0; i < merge->count; i++)
        RETURN_UNLESS_OK(read_line_head(merge, &merge->sources[i]));

    struct source *next = find_next(merge, scan->range.reverse);
    if (next == NULL || scan->count == scan->range.limit)
        return scan_end_stream(scan, has_more(merge), merge->damaged, out);
    merge->copied = next;
    scan->count++;
    return buf_assign(&scan->last_key, buf_slice(&next->key));
}

enum varve_status response_merge_fill_chunk(struct exchange *exchange, struct buf *chunk)
{
    struct response_merge *merge = exchange->forward->merge;
    enum varve_status status = VARVE_OK;
    while (status == VARVE_OK && chunk->size < LIMIT_FEED_CHUNK_BYTES) {
        if (merge->copied != NULL) /* a line has been chosen, and is not complete yet */
            status = copy_line(merge, chunk);
        else
            status = choose_line(merge, exchange->scan, chunk);
    }

    /* VARVE_PAUSED is no failure: a group has to send more, so the chunk stays as it is. */
    if (status != VARVE_OK && status != VARVE_END && status != VARVE_PAUSED)
        return status;

    /* Drop the bytes that have been copied, so that paused transfers can resume. */
    for (size_t i = 0; i < merge->count; i++) {
        peer_call_consume(merge->sources[i].call, merge->sources[i].taken);
        merge->sources[i].taken = 0;
    }
    return status == VARVE_END ? VARVE_END : VARVE_OK;
}

/* Ranges */

enum varve_status response_merge_begin(struct exchange *exchange)
{
    struct forward *forward = exchange->forward;
    assert(forward->count <= SLOT_GROUPS_MAX);
    RETURN_UNLESS_OK(exchange_new_scan(exchange));
    RETURN_UNLESS_OK(range_query_parse(&exchange->scan->range, &exchange->target.query,
                                       exchange->range_form, &exchange->problem));

    /* A count has its revision in the body, where sum_counts finds it. */
    if (exchange->range_form != RANGE_COUNT)
        exchange->scan->revision = sum_of_revisions(forward);

    forward->merge = calloc(1, sizeof *forward->merge);
    if (forward->merge == NULL)
        return exchange_set_status(exchange, status_raise(VARVE_NO_MEMORY));
    forward->merge->count = forward->count;
    for (size_t i = 0; i < forward->count; i++)
        forward->merge->sources[i].call = &forward->parts[i].call;
    return VARVE_OK;
}

/* Range deletions */

static bool has_committed(const struct forward_part *part)
{
    return part->call.http_status == HTTP_NO_CONTENT;
}

/* Responds with outcome_unknown to a range deletion that may not have covered all slots. The
 * problem lists the groups that have committed their part. */
static enum exchange_outcome refuse_partial_deletion(struct exchange *exchange)
{
    const struct forward *forward = exchange->forward;
    const struct forward_part *failed = forward_find_failure(forward);
    if (failed != NULL)
        (void)problem_set(&exchange->problem, PROBLEM_OUTCOME_UNKNOWN,
                          "the range may be only partly deleted because group %s failed",
                          failed->group);
    else
        (void)problem_set(&exchange->problem, PROBLEM_OUTCOME_UNKNOWN,
                          "the range may be only partly deleted because slots have moved");

    json_t *committed = json_array();
    for (size_t i = 0; i < forward->count; i++) {
        if (has_committed(&forward->parts[i]))
            tree_append(&committed, tree_text(forward->parts[i].group));
    }
    exchange->problem.members = json_pack("{s:o}", "committed", committed);
    if (exchange->problem.members == NULL) /* out of memory: send the problem without details */
        return exchange_fail(exchange, VARVE_OUTCOME_UNKNOWN);
    return exchange_refuse(exchange);
}

bool response_merge_may_have_deleted(const struct forward *forward)
{
    for (size_t i = 0; i < forward->count; i++) {
        if (has_committed(&forward->parts[i]) || forward_is_in_doubt(forward, &forward->parts[i]))
            return true;
    }
    return false;
}

enum exchange_outcome response_merge_respond_deletion(struct exchange *exchange)
{
    const struct forward *forward = exchange->forward;
    if (forward_find_failure(forward) != NULL || !response_merge_covers_all_slots(forward))
        return refuse_partial_deletion(exchange);
    exchange->response.has_revision = true;
    exchange->response.revision = sum_of_revisions(forward);
    return exchange_respond(exchange, HTTP_NO_CONTENT, NULL);
}
