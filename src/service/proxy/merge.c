/*
 * Each group that has slots gets the client's request, with its own name as `group`. That includes
 * this node's group, so all parts are alike. Items pass through as text: only their keys are read.
 */
#include "service/proxy/merge.h"

#include <stdlib.h>

#include "json/item_key.h"
#include "json/scanner.h"
#include "json/tree.h"

/* A longer page has only one item, since the first one always fits. Its end is much shorter than
 * the margin. */
#define LARGE_PAGE_BYTES (LIMIT_RANGE_PAGE_BYTES + LIMIT_UNCHARGED_BYTES)

/* The items of one group. */
struct source {
    struct peer_call *call;
    struct scanner list;     /* of a page: its items that have not been read */
    struct varve_slice item; /* of a page: the text of the next one */
    size_t taken;            /* of a stream: the bytes in the call's body that have been used */
    struct buf key;          /* of the next item */
    bool has_item, is_prefix;
    bool has_ended, is_truncated;
    /* Of a page: only its first key was received, so the merge ends before that. */
    bool is_left_out;
};

struct merge {
    struct source *copied; /* of a stream: the source whose line is being copied; NULL: none */
    uint64_t damaged;
    size_t count;
    struct source sources[SLOT_GROUPS_MAX];
};

void merge_end(struct forward *forward)
{
    for (size_t i = 0; forward->merge != NULL && i < forward->merge->count; i++)
        buf_deinit(&forward->merge->sources[i].key);
    free(forward->merge);
    forward->merge = NULL;
}

/* Coverage */

bool merge_covers_all_slots(const struct forward *forward)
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
    return count == SLOT_COUNT && slot_set_count(&all) == SLOT_COUNT;
}

static uint64_t number_of(struct varve_slice text)
{
    uint64_t number = 0;
    return decimal_parse(text, &number) ? number : 0;
}

/* Revisions of different groups cannot be compared, but their sum grows with each commit. */
static uint64_t sum_of_revisions(const struct forward *forward)
{
    uint64_t sum = 0;
    for (size_t i = 0; i < forward->count; i++) {
        const char *text = peer_call_field(&forward->parts[i].call, "X-Varve-Revision");
        sum += text != NULL ? number_of(varve_slice_str(text)) : 0;
    }
    return sum;
}

/* Merging */

/* Returns the source whose item comes next, or NULL if none has one. */
static struct source *find_next(struct merge *merge, bool reverse)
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

static bool has_more(const struct merge *merge)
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

static enum varve_status read_page_item(struct source *source)
{
    source->has_item = (scanner_take(&source->list, '[') || scanner_take(&source->list, ',')) &&
                       scanner_is_next(&source->list, '{') &&
                       scanner_take_value(&source->list, &source->item);
    if (!source->has_item)
        return scanner_take(&source->list, ']') ? VARVE_OK : status_raise(VARVE_CORRUPT);
    const enum varve_status status = item_key_read(source->item, &source->key, &source->is_prefix);
    return status == VARVE_OK || status == VARVE_NO_MEMORY ? status : status_raise(VARVE_CORRUPT);
}

static enum varve_status open_page(struct source *source)
{
    const struct varve_slice page = buf_slice(&source->call->body);
    if (source->is_left_out)
        return VARVE_OK;
    const struct varve_slice items = scanner_find_member(page, "items");
    if (items.size == 0)
        return status_raise(VARVE_CORRUPT);
    source->list = scanner_of(items);
    source->is_truncated = says_truncated(page);

    /* Only a page of a move can be truncated before its first item. It would bound no key. */
    const enum varve_status status = read_page_item(source);
    if (status == VARVE_OK && source->is_truncated && !source->has_item)
        return status_raise(VARVE_CORRUPT);
    return status;
}

/* Moves on in each source that is on the scan's last key: several groups may have the same folder.
 * VARVE_END: a truncated page is used up, so nobody knows which key of that group comes next. */
static enum varve_status pass_last_key(struct merge *merge, const struct scan *scan)
{
    bool is_used_up = false;
    for (struct source *source = merge->sources; source < merge->sources + merge->count; source++) {
        if (!source->has_item || source->is_left_out ||
            varve_slice_compare(buf_slice(&source->key), buf_slice(&scan->last_key)) != 0)
            continue;
        const enum varve_status status = read_page_item(source);
        if (status != VARVE_OK)
            return status;
        is_used_up |= !source->has_item && source->is_truncated;
    }
    return is_used_up ? VARVE_END : VARVE_OK;
}

static enum varve_status merge_pages(struct exchange *exchange)
{
    struct merge *merge = exchange->forward->merge;
    struct scan *scan = exchange->scan;
    enum varve_status status = item_page_begin(&scan->page, &exchange->response.body);
    for (size_t i = 0; status == VARVE_OK && i < merge->count; i++)
        status = open_page(&merge->sources[i]);

    while (status == VARVE_OK && scan->page.count < scan->range.limit) {
        const struct source *next = find_next(merge, scan->range.reverse);
        status = next != NULL && !next->is_left_out ? item_page_add_text(&scan->page, next->item)
                                                    : VARVE_END;
        if (status != VARVE_OK)
            break;
        scan->is_last_prefix = next->is_prefix;
        status = buf_assign(&scan->last_key, buf_slice(&next->key));
        if (status == VARVE_OK)
            status = pass_last_key(merge, scan);
    }
    return status_failed(status) ? status : scan_end_page(scan, has_more(merge));
}

static enum varve_status add_counts(struct exchange *exchange)
{
    struct merge *merge = exchange->forward->merge;
    struct scan *scan = exchange->scan;
    for (size_t i = 0; i < merge->count; i++) {
        const struct varve_slice object = buf_slice(&merge->sources[i].call->body);
        uint64_t count = 0;
        if (!decimal_parse(scanner_find_member(object, "count"), &count))
            return status_raise(VARVE_CORRUPT);
        scan->count += count;
        scan->counted_bytes += number_of(scanner_find_member(object, "bytes"));
        scan->revision += number_of(scanner_find_member(object, "revision"));
    }
    return VARVE_END;
}

static size_t length_of_parts(const struct merge *merge)
{
    size_t length = 0;
    for (size_t i = 0; i < merge->count; i++) {
        if (!merge->sources[i].is_left_out)
            length += merge->sources[i].call->length;
    }
    return length;
}

bool merge_is_long(const struct merge *merge)
{
    return length_of_parts(merge) > LIMIT_INLINE_JSON_BYTES;
}

enum varve_status merge_bodies(struct exchange *exchange)
{
    return exchange->range_form == RANGE_COUNT ? add_counts(exchange) : merge_pages(exchange);
}

enum varve_status merge_reserve(struct exchange *exchange)
{
    struct forward *forward = exchange->forward;
    for (size_t i = 0; i < forward->count; i++) {
        if (forward->parts[i].call.length > UINT32_MAX) /* or unknown */
            return status_raise(VARVE_CORRUPT);
    }
    const enum varve_status status = work_reserve_bytes(&exchange->work, RESOURCE_FORWARDED,
                                                        2 * length_of_parts(forward->merge));
    if (status != VARVE_OK)
        return status;

    for (size_t i = 0; i < forward->count; i++) {
        struct peer_call *call = &forward->parts[i].call;
        call->body_limit = call->length + 1;
        peer_call_take(call, 0);
    }
    return VARVE_OK;
}

/* Reads the first key from the beginning of a page. */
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
    const enum varve_status status = item_key_read(
        varve_slice_of(head.at, (size_t)(head.end - head.at)), &source->key, &source->is_prefix);
    return status == VARVE_OK || status == VARVE_NO_MEMORY ? status : status_raise(VARVE_CORRUPT);
}

static bool is_large(const struct source *source)
{
    return source->call->length > LARGE_PAGE_BYTES;
}

/* Each group may send an item that is far larger than a page. The merged page has such an item only
 * as its first, and then no other. So the first keys decide which bodies are worth their memory. */
enum varve_status merge_choose_pages(struct exchange *exchange)
{
    struct merge *merge = exchange->forward->merge;
    struct source *const end = merge->sources + merge->count;
    bool has_large_part = false;
    for (const struct source *source = merge->sources; source < end; source++)
        has_large_part |= is_large(source);
    if (exchange->range_form != RANGE_PAGE || !has_large_part)
        return VARVE_OK;

    for (struct source *source = merge->sources; source < end; source++) {
        const struct peer_call *call = source->call;
        if (call->state == PEER_CALL_RUNS && call->body.size < call->body_limit)
            return VARVE_PAUSED;
        const enum varve_status status = read_first_key(source);
        if (status != VARVE_OK)
            return status;
    }

    const struct source *first = find_next(merge, exchange->scan->range.reverse);
    for (struct source *source = merge->sources; source < end; source++) {
        source->is_left_out =
            source->has_item && source != first && (is_large(source) || is_large(first));
        if (source->is_left_out)
            peer_call_cut_short(source->call);
    }
    return VARVE_OK;
}

/* Streams. A line is copied as it arrives, so a value of any size needs no more memory. The next
 * three functions return VARVE_PAUSED if they need more bytes of a source. */

static struct varve_slice unread_text(const struct source *source)
{
    const struct buf *body = &source->call->body;
    return body->size > 0 ? slice_skip(buf_slice(body), source->taken) : (struct varve_slice){0};
}

static enum varve_status ask_for_more(const struct source *source)
{
    const struct peer_call *call = source->call;
    if (call->state != PEER_CALL_RUNS)
        return status_raise(VARVE_UNREACHABLE);
    return unread_text(source).size < call->body_limit ? VARVE_PAUSED : status_raise(VARVE_CORRUPT);
}

/* Reads the key of the source's next line, or its last line. */
static enum varve_status read_line_head(struct merge *merge, struct source *source)
{
    const struct varve_slice text = unread_text(source);
    if (source->has_item || source->has_ended)
        return VARVE_OK;
    const enum varve_status status = item_key_read(text, &source->key, &source->is_prefix);
    source->has_item = status == VARVE_OK;
    if (status != VARVE_END && status != VARVE_NOT_FOUND)
        return status;
    if (status == VARVE_END || memchr(text.data, '\n', text.size) == NULL)
        return ask_for_more(source);

    source->has_ended = true;
    source->is_truncated = says_truncated(text);
    merge->damaged += number_of(scanner_find_member(text, "damaged"));
    return scanner_find_member(text, "count").size > 0 ? VARVE_OK : status_raise(VARVE_CORRUPT);
}

static enum varve_status copy_line(struct merge *merge, struct buf *out)
{
    struct source *source = merge->copied;
    struct varve_slice text = unread_text(source);
    if (text.size == 0)
        return ask_for_more(source);

    const uint8_t *feed = memchr(text.data, '\n', text.size);
    if (feed != NULL) {
        text.size = (size_t)(feed - text.data) + 1;
        source->has_item = false;
        merge->copied = NULL;
    }
    source->taken += text.size;
    return buf_append_slice(out, text);
}

/* Chooses the next line. VARVE_END: it has written the last one instead. */
static enum varve_status choose_line(struct merge *merge, struct scan *scan, struct buf *out)
{
    for (size_t i = 0; i < merge->count; i++) {
        const enum varve_status status = read_line_head(merge, &merge->sources[i]);
        if (status != VARVE_OK)
            return status;
    }

    struct source *next = find_next(merge, scan->range.reverse);
    if (next == NULL || scan->count == scan->range.limit)
        return scan_end_stream(scan, has_more(merge), merge->damaged, out);
    merge->copied = next;
    scan->count++;
    return buf_assign(&scan->last_key, buf_slice(&next->key));
}

enum varve_status merge_fill_chunk(struct exchange *exchange, struct buf *chunk)
{
    struct merge *merge = exchange->forward->merge;
    enum varve_status status = VARVE_OK;
    while (status == VARVE_OK && chunk->size < LIMIT_FEED_CHUNK_BYTES)
        status = merge->copied != NULL ? copy_line(merge, chunk)
                                       : choose_line(merge, exchange->scan, chunk);
    if (status != VARVE_OK && status != VARVE_END && status != VARVE_PAUSED)
        return status;

    for (size_t i = 0; i < merge->count; i++) {
        peer_call_take(merge->sources[i].call, merge->sources[i].taken);
        merge->sources[i].taken = 0;
    }
    return status == VARVE_END ? VARVE_END : VARVE_OK;
}

/* Ranges */

enum varve_status merge_begin(struct exchange *exchange)
{
    struct forward *forward = exchange->forward;
    enum varve_status status = exchange_new_scan(exchange);
    if (status == VARVE_OK)
        status = range_query_parse(&exchange->scan->range, &exchange->target.query,
                                   exchange->range_form, &exchange->problem);
    if (status != VARVE_OK)
        return status;

    /* A count has its revision in the body, where add_counts finds it. */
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

static enum exchange_outcome refuse_partial_deletion(struct exchange *exchange)
{
    const struct forward *forward = exchange->forward;
    const struct forward_part *failed = forward_find_failure(forward);
    if (failed != NULL)
        (void)problem_set(&exchange->problem, PROBLEM_OUTCOME_UNKNOWN,
                          "the range may be deleted only in part, because group %s has failed",
                          failed->group);
    else
        (void)problem_set(&exchange->problem, PROBLEM_OUTCOME_UNKNOWN,
                          "the range may be deleted only in part, because slots have moved");

    json_t *committed = json_array();
    for (size_t i = 0; i < forward->count; i++) {
        if (has_committed(&forward->parts[i]))
            tree_append(&committed, tree_text(forward->parts[i].group));
    }
    exchange->problem.members = json_pack("{s:o}", "committed", committed);
    return exchange->problem.members != NULL ? exchange_refuse(exchange)
                                             : exchange_fail(exchange, VARVE_OUTCOME_UNKNOWN);
}

bool merge_may_have_deleted(const struct forward *forward)
{
    for (size_t i = 0; i < forward->count; i++) {
        if (has_committed(&forward->parts[i]) || forward_is_in_doubt(forward, &forward->parts[i]))
            return true;
    }
    return false;
}

enum exchange_outcome merge_respond_deletion(struct exchange *exchange)
{
    const struct forward *forward = exchange->forward;
    if (forward_find_failure(forward) != NULL || !merge_covers_all_slots(forward))
        return refuse_partial_deletion(exchange);
    exchange->response.has_revision = true;
    exchange->response.revision = sum_of_revisions(forward);
    return exchange_respond(exchange, HTTP_NO_CONTENT, NULL);
}
