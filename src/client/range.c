/*
 * Implements range reads and counts. A stream is split into lines as it is received. Its last line
 * has the number of keys; if that line is missing, the stream is incomplete. A paged scan never
 * makes the server wait for the caller, and does not occupy one of the server's stream slots.
 */

#include "base/key_bounds.h"
#include "base/minmax.h"
#include "client/item_json.h"
#include "client/request.h"

#define PAGE_ITEMS_MAX 1000u

struct range_reader {
    struct varve_client *client;
    varve_client_item_fn each;
    void *context;
    uint64_t count, limit; /* limit 0: none */
    bool has_end;          /* the stream's summary has arrived */
    struct item_end end;
};

/* Decodes an item, and passes it to the scan's callback. VARVE_CORRUPT: it is malformed. */
static enum varve_status deliver_item(struct range_reader *scan, const struct envelope *envelope)
{
    struct varve_client_item item = {0};
    const enum varve_status status = item_read(envelope, &scan->client->bytes, &item);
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
    if (scan->has_end)
        return status_raise(VARVE_CORRUPT);

    struct envelope envelope = {0};
    struct syntax_error error;
    enum varve_status status = envelope_parse(&envelope, line, &error);
    if (status == VARVE_OK) {
        scan->has_end = item_read_end(envelope.tree, &scan->end);
        if (!scan->has_end)
            status = deliver_item(scan, &envelope);
    } else if (status == VARVE_INVALID) {
        status = status_raise(VARVE_CORRUPT);
    }
    envelope_deinit(&envelope);
    return status;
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
    struct request request = {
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

/* Parses the response as one page and passes its items to the scan's callback. The caller must
 * release `*ret_page`, even on failure. */
static enum varve_status deliver_page(struct range_reader *scan, json_t **ret_page)
{
    size_t at = 0;
    json_t *item = NULL;
    json_t *page = request_parse_response(scan->client, JSON_ALLOW_NUL);
    json_t *items = json_object_get(page, "items");
    *ret_page = page;

    /* A page counts its items, and has a cursor if more of them follow. */
    if (!json_is_array(items) || !item_read_end(page, &scan->end) ||
        scan->end.count != json_array_size(items) ||
        (scan->end.truncated && !json_is_string(json_object_get(page, "next_cursor"))))
        return request_unexpected_response(scan->client);

    json_array_foreach(items, at, item)
    {
        /* Pages are requested in base64, so no value needs its JSON text. */
        const struct envelope borrowed = {.tree = item,
                                          .string = tree_slice(json_object_get(item, "value"))};
        enum varve_status status = deliver_item(scan, &borrowed);
        if (status != VARVE_OK)
            return request_fail(scan->client, status, "%s", varve_status_text(status));
    }
    return VARVE_OK;
}

/* Reads the range page by page, up to its end or its limit, and passes each item to the scan's
 * callback. Each request but the first continues at the cursor of the page before it. */
static enum varve_status read_pages(struct range_reader *scan,
                                    const struct varve_client_range *range)
{
    struct varve_client *client = scan->client;
    struct request request = {.method = "GET", .headers = {"Accept: application/json"}};
    struct varve_client_range next = *range;
    json_t *page = NULL;
    enum varve_status status = VARVE_OK;
    do {
        uint64_t left = range->limit != 0 ? range->limit - scan->count : PAGE_ITEMS_MAX;
        const char *cursor = json_string_value(json_object_get(page, "next_cursor"));
        if (cursor != NULL) /* it has the bounds, and with long keys there is no room for both */
            next.prefix = next.start = next.end = (struct varve_slice){0};
        status = target_begin_scan(client, &next, min_u64(left, PAGE_ITEMS_MAX));
        if (status == VARVE_OK && cursor != NULL)
            status = target_add_bytes(client, "cursor", varve_slice_str(cursor));
        json_decref(page);
        page = NULL;
        if (status == VARVE_OK)
            status = request_perform(client, &request);
        if (status == VARVE_OK)
            status = deliver_page(scan, &page);
    } while (status == VARVE_OK && scan->end.truncated &&
             (range->limit == 0 || scan->count < range->limit));
    json_decref(page);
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
    struct range_reader scan = {
        .client = client, .each = each, .context = context, .limit = range->limit};
    if (range->paged)
        RETURN_UNLESS_OK(read_pages(&scan, range));
    else
        RETURN_UNLESS_OK(read_stream(&scan, range));

    if (ret_revision != NULL)
        *ret_revision = scan.end.revision;
    if (range->ret_damaged != NULL)
        *range->ret_damaged = scan.end.damaged;
    return VARVE_OK;
}

enum varve_status varve_client_count(struct varve_client *client,
                                     const struct varve_client_range *range, uint64_t *ret_count)
{
    struct request request = {
        .method = "GET", .may_take_long = true, .headers = {"Accept: application/json"}};
    struct item_end end = {0};
    RETURN_UNLESS_OK(target_begin_range(client, "/kv/range", range));
    RETURN_UNLESS_OK(target_add_bytes(client, "count_only", varve_slice_str("true")));
    RETURN_UNLESS_OK(request_perform(client, &request));

    json_t *response = request_parse_response(client, 0);
    bool is_read = response != NULL && item_read_end(response, &end);
    json_decref(response);
    if (!is_read)
        return request_unexpected_response(client);
    *ret_count = end.count;
    return VARVE_OK;
}
