/*
 * A stream is split into lines as it is received. Its last line has the number of keys; if that
 * line is missing, the stream is incomplete. A paged scan never makes the server wait for the
 * caller, and does not occupy one of the server's stream slots.
 *
 * In a sharded store, a thread for each group runs such a scan, and the caller's thread merges
 * them.
 */
#include <stdlib.h>
#include <string.h>

#include "client/groups.h"
#include "client/item.h"
#include "os/sync.h"
#include "os/thread_pool.h"

#define PAGE_ITEMS_MAX 1000u
#define CHUNK_BYTES ((size_t)64 << 10) /* of items, which a thread hands over at once */

struct scan {
    struct varve_client *client;
    varve_client_item_fn each;
    void *context;
    const atomic_bool *stops; /* may be NULL */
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

static enum varve_status take_item(struct scan *scan, struct varve_slice line, json_t *object)
{
    struct varve_client_item item = {0};
    enum varve_status status = item_read(line, object, &scan->client->bytes, &item);
    if (status == VARVE_INVALID)
        return status_raise(VARVE_CORRUPT);
    return status == VARVE_OK ? pass_on(scan, &item) : status;
}

static enum varve_status take_line(void *context, struct varve_slice line)
{
    struct scan *scan = context;
    struct varve_client_item item;
    if (!scan->has_end && item_read_plain(line, &scan->client->bytes, &item))
        return pass_on(scan, &item);
    json_t *object = json_loadb((const char *)line.data, line.size, JSON_ALLOW_NUL, NULL);
    if (object == NULL || scan->has_end) {
        json_decref(object);
        return status_raise(VARVE_CORRUPT);
    }
    scan->has_end = item_read_end(object, &scan->end);
    enum varve_status status = scan->has_end ? VARVE_OK : take_item(scan, line, object);
    json_decref(object);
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
        .stops = scan->stops,
        .headers = {"Accept: application/x-ndjson"},
        .part = request_split_lines,
        .context = &scan->lines,
    };
    enum varve_status status = begin_items(client, range, range->limit);
    if (status == VARVE_OK)
        status = groups_perform(client, &request, range->prefix);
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
        enum varve_status status = take_item(scan, (struct varve_slice){0}, item);
        if (status != VARVE_OK)
            return request_fail(scan->client, status, "%s", varve_status_text(status));
    }
    return VARVE_OK;
}

static enum varve_status read_pages(struct scan *scan, const struct varve_client_range *range)
{
    struct varve_client *client = scan->client;
    struct request request = {
        .method = "GET", .stops = scan->stops, .headers = {"Accept: application/json"}};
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
            status = groups_perform(client, &request, range->prefix);
        if (status == VARVE_OK)
            status = take_page(scan, &page);
    } while (status == VARVE_OK && scan->end.truncated &&
             (range->limit == 0 || scan->count < range->limit));
    json_decref(page);
    return status;
}

static enum varve_status read_range(struct scan *scan, const struct varve_client_range *range)
{
    scan->limit = range->limit;
    scan->lines = (struct request_lines){.each = take_line, .context = scan};
    enum varve_status status = range->paged ? read_pages(scan, range) : read_stream(scan, range);
    buf_deinit(&scan->lines.rest);
    return status;
}

/* One group's part of a range. A chunk holds items, each followed by its key and value. It passes
 * from `filling` over `full` to `reading`, so a thread is at most two chunks ahead. */
struct source {
    struct thread_job job;
    struct merge *merge;
    /* The thread's, until it is done: */
    struct scan scan;
    struct buf filling;
    enum varve_status status;
    /* Under the lock: */
    struct buf full;
    bool is_done;
    /* The caller's: */
    struct buf reading;
    size_t offset;
    struct varve_client_item item; /* the next one; it has no key after the last */
};

struct merge {
    struct scan *scan; /* the caller's */
    const struct varve_client_range *range;
    struct mutex lock;
    struct cond changed;
    atomic_bool stops;
    size_t count;
    struct source sources[SLOT_GROUPS_MAX];
};

static void move_chunk(struct buf *from, struct buf *to)
{
    const struct buf spare = *to;
    *to = *from;
    *from = spare;
    buf_clear(from);
}

static enum varve_status hand_over(struct source *source)
{
    struct merge *merge = source->merge;
    mutex_lock(&merge->lock);
    while (source->full.size > 0 && !merge->stops)
        cond_wait(&merge->changed, &merge->lock);
    move_chunk(&source->filling, &source->full);
    cond_broadcast(&merge->changed);
    mutex_unlock(&merge->lock);
    return merge->stops ? VARVE_END : VARVE_OK;
}

static enum varve_status collect(void *context, const struct varve_client_item *item)
{
    struct source *source = context;
    struct buf *chunk = &source->filling;
    if (buf_append(chunk, item, sizeof *item) != VARVE_OK ||
        buf_append_slice(chunk, item->key) != VARVE_OK ||
        buf_append_slice(chunk, item->value) != VARVE_OK)
        return status_raise(VARVE_NO_MEMORY);
    return chunk->size >= CHUNK_BYTES ? hand_over(source) : VARVE_OK;
}

static void run_source(struct thread_job *job)
{
    struct source *source = container_of(job, struct source, job);
    source->status = read_range(&source->scan, source->merge->range);
    if (source->status == VARVE_OK)
        source->status = hand_over(source);
    mutex_lock(&source->merge->lock);
    source->is_done = true;
    cond_broadcast(&source->merge->changed);
    mutex_unlock(&source->merge->lock);
}

/* Sets source->item. */
static enum varve_status source_advance(struct source *source)
{
    struct merge *merge = source->merge;
    struct varve_client_item *item = &source->item;
    if (source->offset == source->reading.size) {
        mutex_lock(&merge->lock);
        while (source->full.size == 0 && !source->is_done)
            cond_wait(&merge->changed, &merge->lock);
        move_chunk(&source->full, &source->reading);
        cond_broadcast(&merge->changed);
        mutex_unlock(&merge->lock);
        source->offset = 0;
    }
    if (source->reading.size == 0) {
        *item = (struct varve_client_item){0};
        merge->scan->client->failure = source->scan.client->failure;
        return source->status;
    }
    memcpy(item, source->reading.data + source->offset, sizeof *item);
    item->key.data = source->reading.data + source->offset + sizeof *item;
    item->value.data = item->key.data + item->key.size;
    source->offset += sizeof *item + item->key.size + item->value.size;
    return VARVE_OK;
}

/* Returns NULL when all sources have ended. */
static struct source *find_next(struct merge *merge)
{
    struct source *next = NULL;
    for (struct source *source = merge->sources; source < merge->sources + merge->count; source++)
        if (source->item.key.size > 0 &&
            (next == NULL ||
             (varve_slice_compare(source->item.key, next->item.key) > 0) == merge->range->reverse))
            next = source;
    return next;
}

/* No item is passed on before each group has responded. */
static enum varve_status merge_sources(struct merge *merge)
{
    struct scan *scan = merge->scan;
    enum varve_status status = VARVE_OK;
    for (size_t i = 0; status == VARVE_OK && i < merge->count; i++)
        status = source_advance(&merge->sources[i]);

    while (status == VARVE_OK) {
        struct source *next = find_next(merge);
        if (next == NULL)
            break;

        scan->client->failure = (struct varve_client_failure){0};
        status = pass_on(scan, &next->item);
        if (status != VARVE_OK)
            return request_fail(scan->client, status, "%s", varve_status_text(status));
        if (scan->count == merge->range->limit)
            break;
        status = source_advance(next);
    }
    return status;
}

static enum varve_status add_source(struct merge *merge, struct group *group)
{
    enum varve_status status =
        group->reader == NULL ? client_copy(merge->scan->client, &group->reader) : VARVE_OK;
    if (status != VARVE_OK)
        return status;
    struct source *source = &merge->sources[merge->count++];
    groups_enter(group->reader, group, &group->slots);
    *source = (struct source){
        .job = {.run = run_source},
        .merge = merge,
        .scan = {group->reader, collect, source, &merge->stops},
    };
    return VARVE_OK;
}

static enum varve_status run_sources(struct merge *merge)
{
    const struct thread_pool_options options = {.name = "varve-range",
                                                .high_priority_workers = merge->count};
    struct thread_pool *pool = NULL;
    enum varve_status status = thread_pool_new(&options, &pool);
    if (status != VARVE_OK)
        return request_fail(merge->scan->client, status, "%s", status_reason(status));
    mutex_init(&merge->lock);
    cond_init_untimed(&merge->changed);
    for (size_t i = 0; i < merge->count; i++)
        thread_pool_submit(pool, &merge->sources[i].job);
    status = merge_sources(merge);
    mutex_lock(&merge->lock);
    merge->stops = true;
    cond_broadcast(&merge->changed);
    mutex_unlock(&merge->lock);
    thread_pool_free(pool);
    cond_deinit(&merge->changed);
    mutex_deinit(&merge->lock);
    return status;
}

static enum varve_status read_groups(struct varve_client *client, void *context, bool *ret_is_final)
{
    struct merge *merge = context;
    struct item_end sum = {0};
    enum varve_status status = VARVE_OK;
    merge->count = 0;
    merge->stops = false;
    for (unsigned i = 0; status == VARVE_OK && i < client->groups->count; i++)
        if (slot_set_count(&client->groups->at[i].slots) > 0)
            status = add_source(merge, &client->groups->at[i]);
    if (status == VARVE_OK)
        status = run_sources(merge);
    for (struct source *source = merge->sources; source < merge->sources + merge->count; source++) {
        const char *revision = request_header(source->scan.client, "X-Varve-Revision");
        sum.revision += revision != NULL ? strtoull(revision, NULL, 10) : 0;
        sum.damaged += source->scan.end.damaged;
        buf_deinit(&source->filling);
        buf_deinit(&source->full);
        buf_deinit(&source->reading);
    }
    merge->scan->end = sum;
    if (client->failure.revision != 0)
        client->failure.revision = sum.revision;
    *ret_is_final = merge->scan->count > 0;
    return status;
}

enum varve_status varve_client_range(struct varve_client *client,
                                     const struct varve_client_range *range,
                                     varve_client_item_fn each, void *context,
                                     uint64_t *ret_revision)
{
    struct scan scan = {.client = client, .each = each, .context = context};
    const bool is_spanning = groups_are_spanned(client, range->prefix);
    enum varve_status status = is_spanning ? VARVE_OK : read_range(&scan, range);
    if (is_spanning ||
        (status != VARVE_OK && scan.count == 0 && request_failed_with(client, "needs_group")))
        status = groups_run(client, read_groups, &(struct merge){.scan = &scan, .range = range});
    if (status == VARVE_OK && ret_revision != NULL)
        *ret_revision = scan.end.revision;
    if (status == VARVE_OK && range->ret_damaged != NULL)
        *range->ret_damaged = scan.end.damaged;
    return status;
}

struct tally {
    const struct varve_client_range *range;
    uint64_t count;
};

static enum varve_status add_count(struct varve_client *client, struct tally *tally)
{
    const struct varve_client_range *range = tally->range;
    struct request request = {
        .method = "GET", .may_take_long = true, .headers = {"Accept: application/json"}};
    struct item_end end = {0};
    enum varve_status status = target_begin_range(client, "/kv/range", range);
    if (status == VARVE_OK)
        status = target_add_bytes(client, "count_only", varve_slice_str("true"));
    if (status == VARVE_OK)
        status = groups_perform(client, &request, range->prefix);
    if (status != VARVE_OK)
        return status;
    json_t *response =
        json_loadb((const char *)client->response.data, client->response.size, 0, NULL);
    bool is_read = response != NULL && item_read_end(response, &end);
    json_decref(response);
    if (!is_read)
        return request_fail(client, VARVE_CORRUPT, "unexpected response; is this server varved?");
    tally->count += end.count;
    return VARVE_OK;
}

static enum varve_status count_groups(struct varve_client *client, void *context,
                                      bool *ret_is_final)
{
    struct tally *tally = context;
    enum varve_status status = VARVE_OK;
    tally->count = 0;
    for (unsigned i = 0; status == VARVE_OK && i < client->groups->count; i++) {
        struct group *group = &client->groups->at[i];
        groups_enter(client, group, &group->slots);
        if (slot_set_count(&group->slots) > 0)
            status = add_count(client, tally);
    }
    return status;
}

enum varve_status varve_client_count(struct varve_client *client,
                                     const struct varve_client_range *range, uint64_t *ret_count)
{
    struct tally tally = {.range = range};
    const bool is_spanning = groups_are_spanned(client, range->prefix);
    enum varve_status status = is_spanning ? VARVE_OK : add_count(client, &tally);
    if (is_spanning || (status != VARVE_OK && request_failed_with(client, "needs_group")))
        status = groups_run(client, count_groups, &tally);
    if (status == VARVE_OK)
        *ret_count = tally.count;
    return status;
}
