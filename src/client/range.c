/*
 * A stream is split into lines as it is received. Its last line has the number of keys; if that
 * line is missing, the stream is incomplete. A paged scan never makes the server wait for the
 * caller, and does not occupy one of the server's stream slots.
 */
#include <stdlib.h>
#include <string.h>

#include "client/item.h"
#include "client/request.h"

#define PAGE_ITEMS_MAX 1000u

struct scan {
    struct varve_client *client;
    varve_client_item_fn each;
    void *context;
    struct request_lines lines;
    uint64_t count, limit; /* limit 0: none */
    bool has_end;
    struct item_end end;
};

static enum varve_status pass_on(struct scan *scan, const struct varve_client_item *item)
{
    /* Reject items beyond the limit, because callers allocate memory for only `limit` items. */
    if (scan->limit != 0 && scan->count == scan->limit)
        return status_raise(VARVE_CORRUPT);
    scan->count++;
    return scan->each(scan->context, item);
}

static enum varve_status take_item(struct scan *scan, const struct envelope *envelope)
{
    struct varve_client_item item = {0};
    enum varve_status status = item_read(envelope, &scan->client->bytes, &item);
    if (status == VARVE_INVALID)
        return status_raise(VARVE_CORRUPT);
    return status == VARVE_OK ? pass_on(scan, &item) : status;
}

static enum varve_status take_line(void *context, struct varve_slice line)
{
    struct scan *scan = context;
    if (scan->has_end)
        return status_raise(VARVE_CORRUPT);

    struct envelope envelope = {0};
    struct syntax_error error;
    enum varve_status status = envelope_parse(&envelope, line, &error);
    if (status == VARVE_OK) {
        scan->has_end = item_read_end(envelope.tree, &scan->end);
        status = scan->has_end ? VARVE_OK : take_item(scan, &envelope);
    } else if (status == VARVE_INVALID) {
        status = status_raise(VARVE_CORRUPT);
    }
    envelope_deinit(&envelope);
    return status;
}

static enum varve_status begin_items(struct varve_client *client,
                                     const struct varve_client_range *range, uint64_t limit)
{
    enum varve_status status = target_begin_range(client, "/kv/range", range);
    if (status == VARVE_OK && range->reverse)
        status = target_add_bytes(client, "reverse", varve_slice_str("true"));
    if (status == VARVE_OK && range->keys_only)
        status = target_add_bytes(client, "keys_only", varve_slice_str("true"));
    if (status == VARVE_OK && range->ret_damaged != NULL)
        status = target_add_bytes(client, "skip_damaged", varve_slice_str("true"));
    return status == VARVE_OK && limit > 0 ? target_add_uint(client, "limit", limit) : status;
}

static enum varve_status read_stream(struct scan *scan, const struct varve_client_range *range)
{
    struct varve_client *client = scan->client;
    struct request request = {
        .method = "GET",
        .may_take_long = true,
        .headers = {"Accept: application/x-ndjson"},
        .part = request_split_lines,
        .context = &scan->lines,
    };
    enum varve_status status = begin_items(client, range, range->limit);
    if (status == VARVE_OK)
        status = request_perform(client, &request);
    if (status == VARVE_OK &&
        (!scan->has_end || scan->lines.rest.size > 0 || scan->count != scan->end.count))
        status = request_fail(client, VARVE_UNREACHABLE,
                              "the response ended early, after %" PRIu64 " keys", scan->count);
    return status;
}

/* Parses the response as one page and passes its items to the scan's callback. The caller must
 * release `*ret_page`, even on failure. */
static enum varve_status take_page(struct scan *scan, json_t **ret_page)
{
    struct buf *response = &scan->client->response;
    size_t at = 0;
    json_t *item = NULL;
    json_t *page = json_loadb((const char *)response->data, response->size, JSON_ALLOW_NUL, NULL);
    json_t *items = json_object_get(page, "items");
    *ret_page = page;
    if (!json_is_array(items) || !item_read_end(page, &scan->end) ||
        scan->end.count != json_array_size(items) ||
        (scan->end.truncated && !json_is_string(json_object_get(page, "next_cursor"))))
        return request_fail(scan->client, VARVE_CORRUPT,
                            "unexpected response; is this server varved?");
    json_array_foreach(items, at, item)
    {
        /* Pages are requested in base64, so no value needs its JSON text. */
        const struct envelope borrowed = {.tree = item,
                                          .string = tree_slice(json_object_get(item, "value"))};
        enum varve_status status = take_item(scan, &borrowed);
        if (status != VARVE_OK)
            return request_fail(scan->client, status, "%s", varve_status_text(status));
    }
    return VARVE_OK;
}

static enum varve_status read_pages(struct scan *scan, const struct varve_client_range *range)
{
    struct varve_client *client = scan->client;
    struct request request = {.method = "GET", .headers = {"Accept: application/json"}};
    json_t *page = NULL;
    enum varve_status status = VARVE_OK;
    do {
        uint64_t left = range->limit != 0 ? range->limit - scan->count : PAGE_ITEMS_MAX;
        const char *cursor = json_string_value(json_object_get(page, "next_cursor"));
        status = begin_items(client, range, left < PAGE_ITEMS_MAX ? left : PAGE_ITEMS_MAX);
        if (status == VARVE_OK && cursor != NULL)
            status = target_add_bytes(client, "cursor", varve_slice_str(cursor));
        json_decref(page);
        page = NULL;
        if (status == VARVE_OK)
            status = request_perform(client, &request);
        if (status == VARVE_OK)
            status = take_page(scan, &page);
    } while (status == VARVE_OK && scan->end.truncated &&
             (range->limit == 0 || scan->count < range->limit));
    json_decref(page);
    return status;
}

enum varve_status varve_client_range(struct varve_client *client,
                                     const struct varve_client_range *range,
                                     varve_client_item_fn each, void *context,
                                     uint64_t *ret_revision)
{
    struct scan scan = {.client = client, .each = each, .context = context, .limit = range->limit};
    scan.lines = (struct request_lines){.each = take_line, .context = &scan};
    const enum varve_status status =
        range->paged ? read_pages(&scan, range) : read_stream(&scan, range);
    buf_deinit(&scan.lines.rest);

    if (status == VARVE_OK && ret_revision != NULL)
        *ret_revision = scan.end.revision;
    if (status == VARVE_OK && range->ret_damaged != NULL)
        *range->ret_damaged = scan.end.damaged;
    return status;
}

enum varve_status varve_client_count(struct varve_client *client,
                                     const struct varve_client_range *range, uint64_t *ret_count)
{
    struct request request = {
        .method = "GET", .may_take_long = true, .headers = {"Accept: application/json"}};
    struct item_end end = {0};
    enum varve_status status = target_begin_range(client, "/kv/range", range);
    if (status == VARVE_OK)
        status = target_add_bytes(client, "count_only", varve_slice_str("true"));
    if (status == VARVE_OK)
        status = request_perform(client, &request);
    if (status != VARVE_OK)
        return status;

    json_t *response =
        json_loadb((const char *)client->response.data, client->response.size, 0, NULL);
    bool is_read = response != NULL && item_read_end(response, &end);
    json_decref(response);
    if (!is_read)
        return request_fail(client, VARVE_CORRUPT, "unexpected response; is this server varved?");
    *ret_count = end.count;
    return VARVE_OK;
}
