/*
 * Implements range reads and counts. A stream is split into lines as it is received. Its last line
 * has the number of keys; if that line is missing, the stream is incomplete. A paged scan never
 * makes the server wait for the caller, and does not occupy one of the server's stream slots.
 */

#include "base/key_bounds.h"
#include "base/minmax.h"
#include "client/client_impl.h"
#include "client/items/item_reader.h"
#include "client/items/line_splitter.h"

#define PAGE_ITEMS_MAX 1000u

struct range_reader {
    struct varve_client *client;
    varve_client_item_fn each;
    void *context;
    uint64_t count, limit; /* limit 0: none */
    bool has_end;          /* the stream's summary has arrived */
    struct item_end end;
    struct item_reader reader;
};

/* Decodes the item that the scan's reader has loaded, and passes it to the scan's callback. Returns
 * VARVE_CORRUPT if it is malformed. */
static enum varve_status deliver_item(struct range_reader *scan)
{
    struct varve_client_item item;
    const enum varve_status status = item_read(&scan->reader, &item);
    if (status == VARVE_INVALID)
        return status_raise(VARVE_CORRUPT);
    if (status != VARVE_OK)
        return status;

    /* Reject items beyond the limit, because callers allocate memory for only `limit` items. */
    if (scan->limit != 0 && scan->count == scan->limit)
        return status_raise(VARVE_CORRUPT);
    scan->count++;
    return scan->each(scan->context, &item);
}

/* Handles one line of a streamed range: an item, or the summary that ends the stream.
 * VARVE_CORRUPT: the line is malformed, or follows the summary. */
static enum varve_status on_stream_line(void *context, struct varve_slice line)
{
    struct range_reader *scan = context;
    if (scan->has_end || !item_reader_load(&scan->reader, line))
        return status_raise(VARVE_CORRUPT);
    scan->has_end = item_read_end(&scan->reader, &scan->end);
    return scan->has_end ? VARVE_OK : deliver_item(scan);
}

/* Builds the target that requests up to `limit` items of the range, or all of them for 0. */
static enum varve_status target_begin_scan(struct varve_client *client,
                                           const struct varve_client_range *range, uint64_t limit)
{
    RETURN_UNLESS_OK(target_begin_range(client, "/kv/range", range));
    if (range->reverse)
        RETURN_UNLESS_OK(target_add_bytes(client, "reverse", varve_slice_str("true")));
    if (range->keys_only)
        RETURN_UNLESS_OK(target_add_bytes(client, "keys_only", varve_slice_str("true")));
    if (range->ret_damaged != NULL)
        RETURN_UNLESS_OK(target_add_bytes(client, "skip_damaged", varve_slice_str("true")));
    if (limit > 0)
        RETURN_UNLESS_OK(target_add_uint(client, "limit", limit));
    return VARVE_OK;
}

/* Reads the range as one stream of lines, and passes each item to the scan's callback. */
static enum varve_status read_stream(struct range_reader *scan,
                                     const struct varve_client_range *range)
{
    struct varve_client *client = scan->client;
    struct request_lines lines = {.each = on_stream_line, .context = scan};
    struct http_request request = {
        .method = "GET",
        .may_take_long = true,
        .headers = {"Accept: application/x-ndjson"},
        .part = request_split_lines,
        .context = &lines,
    };
    RETURN_UNLESS_OK(target_begin_scan(client, range, range->limit));
    const enum varve_status status = request_perform(client, &request);
    const bool ends_inside_line = lines.rest.size > 0;
    buf_deinit(&lines.rest);
    if (status != VARVE_OK)
        return status;

    /* A complete stream ends with a summary that counts the items before it. */
    if (!scan->has_end || ends_inside_line || scan->count != scan->end.count)
        return request_fail(client, VARVE_UNREACHABLE,
                            "the response ended early, after %" PRIu64 " keys", scan->count);
    return VARVE_OK;
}

/* Moves from the beginning of a page to the value of its field "items". Returns false if there is
 * none. This doesn't check the syntax of what it passes. */
static bool find_items(struct scanner *page)
{
    for (struct varve_slice name, value; scanner_take_name(page, &name);) {
        if (scanner_string_is(name, varve_slice_str("items")))
            return true;
        if (!scanner_take_value(page, &value))
            return false;
    }
    return false;
}

/* Takes an array of items from `page`, and passes each to the scan's callback. */
static enum varve_status deliver_items(struct range_reader *scan, struct scanner *page)
{
    if (!scanner_take(page, '['))
        return request_unexpected_response(scan->client);

    for (bool is_first = true; !scanner_take(page, ']'); is_first = false) {
        if ((!is_first && !scanner_take(page, ',')) || !item_reader_take(&scan->reader, page))
            return request_unexpected_response(scan->client);
        const enum varve_status status = deliver_item(scan);
        if (status != VARVE_OK)
            return request_fail(scan->client, status, "%s", varve_status_text(status));
    }
    return VARVE_OK;
}

/* Parses the response as one page and passes its items to the scan's callback. Replaces the content
 * of `cursor` with the page's cursor. As in a stream, the summary is checked after the items, so
 * that they are scanned only once. */
static enum varve_status deliver_page(struct range_reader *scan, struct buf *cursor)
{
    struct varve_client *client = scan->client;
    const struct varve_slice body = request_response_body(client);
    const uint64_t count_before = scan->count;
    if (body.size == 0) /* it may have no memory */
        return request_unexpected_response(client);
    struct scanner page = scanner_of(body);
    if (!find_items(&page))
        return request_unexpected_response(client);
    const size_t items_at = (size_t)(page.at - body.data);
    RETURN_UNLESS_OK(deliver_items(scan, &page));

    /* The summary is the page with an empty array. */
    [[gnu::cleanup(buf_deinit)]] struct buf summary = {0};
    if (buf_append(&summary, body.data, items_at) != VARVE_OK ||
        buf_append_slice(&summary, varve_slice_str("[]")) != VARVE_OK ||
        buf_append(&summary, page.at, (size_t)(page.end - page.at)) != VARVE_OK)
        return request_no_memory(client);
    struct item_reader *reader = &scan->reader;
    if (!item_reader_load(reader, buf_slice(&summary)) || !item_read_end(reader, &scan->end) ||
        scan->end.count != scan->count - count_before)
        return request_unexpected_response(client);

    struct varve_slice next_cursor = {0};
    if (item_read_text(reader, ITEM_FIELD_NEXT_CURSOR, &next_cursor) != VARVE_OK ||
        buf_assign(cursor, next_cursor) != VARVE_OK)
        return request_no_memory(client);
    return scan->end.truncated && cursor->size == 0 ? request_unexpected_response(client)
                                                    : VARVE_OK;
}

/* Reads the next page of the range. `cursor` is that of the previous page, or empty for the first
 * one, and receives that of this page. */
static enum varve_status read_page(struct range_reader *scan, struct varve_client_range range,
                                   struct buf *cursor)
{
    struct http_request request = {.method = "GET", .headers = {"Accept: application/json"}};
    const uint64_t left = range.limit != 0 ? range.limit - scan->count : PAGE_ITEMS_MAX;
    if (cursor->size > 0) /* it has the bounds, and with long keys there is no room for both */
        range.prefix = range.start = range.end = (struct varve_slice){0};
    RETURN_UNLESS_OK(target_begin_scan(scan->client, &range, min_u64(left, PAGE_ITEMS_MAX)));
    RETURN_UNLESS_OK(target_add_bytes(scan->client, "cursor", buf_slice(cursor)));
    RETURN_UNLESS_OK(request_perform(scan->client, &request));
    return deliver_page(scan, cursor);
}

/* Reads the range page by page, up to its end or its limit, and passes each item to the scan's
 * callback. */
static enum varve_status read_pages(struct range_reader *scan,
                                    const struct varve_client_range *range)
{
    struct buf cursor = {0};
    enum varve_status status;
    do {
        status = read_page(scan, *range, &cursor);
    } while (status == VARVE_OK && scan->end.truncated &&
             (range->limit == 0 || scan->count < range->limit));
    buf_deinit(&cursor);
    return status;
}

void varve_client_range_after(struct varve_client_range *range, struct varve_slice key,
                              uint8_t storage[VARVE_KEY_BYTES_MAX])
{
    if (key.size == 0)
        return;
    if (range->reverse) { /* the end must not fall below the start */
        range->end = bounds_narrower_end(range->end, bounds_narrower_start(range->start, key));
        return;
    }

    const struct varve_slice next = bounds_key_successor(key, storage);
    if (next.size == 0) /* no key can follow, so the range is empty */
        range->start = range->end = key;
    else /* the start must not pass the end */
        range->start = bounds_narrower_start(range->start, bounds_narrower_end(range->end, next));
}

enum varve_status varve_client_range(struct varve_client *client,
                                     const struct varve_client_range *range,
                                     varve_client_item_fn each, void *context,
                                     uint64_t *ret_revision)
{
    struct range_reader scan = {.client = client,
                                .each = each,
                                .context = context,
                                .limit = range->limit,
                                .reader.keeps_base64 = client->keeps_base64};
    const enum varve_status status =
        range->paged ? read_pages(&scan, range) : read_stream(&scan, range);
    item_reader_deinit(&scan.reader);
    RETURN_UNLESS_OK(status);

    if (ret_revision != NULL)
        *ret_revision = scan.end.revision;
    if (range->ret_damaged != NULL)
        *range->ret_damaged = scan.end.damaged;
    return VARVE_OK;
}

enum varve_status varve_client_count(struct varve_client *client,
                                     const struct varve_client_range *range, uint64_t *ret_count)
{
    struct http_request request = {
        .method = "GET", .may_take_long = true, .headers = {"Accept: application/json"}};
    struct item_end end = {0};
    RETURN_UNLESS_OK(target_begin_range(client, "/kv/range", range));
    RETURN_UNLESS_OK(target_add_bytes(client, "count_only", varve_slice_str("true")));
    RETURN_UNLESS_OK(request_perform(client, &request));

    struct item_reader reader = {0}; /* numbers take no memory, so there is nothing to free */
    if (!item_reader_load(&reader, request_response_body(client)) || !item_read_end(&reader, &end))
        return request_unexpected_response(client);
    *ret_count = end.count;
    return VARVE_OK;
}
