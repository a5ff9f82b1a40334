/*
 * Pages and changes are written in the order in which they were read, one batch at a time. While
 * one batch is in flight, the next is filled.
 *
 * A page is never older than the changes that were read before it. It may be newer than those after
 * it, but they lead up to it again.
 */
#include "cluster/shards/copier.h"

#include <stdio.h>
#include <stdlib.h>

#include <varve/iterator.h>
#include <varve/replica.h>

#include "base/slice.h"
#include "json/base64.h"
#include "json/json_cursor.h"

#define BATCH_BYTES ((size_t)1 << 20)
/* Added for each operation, so that a batch of small keys has not too many. */
#define OPERATION_BYTES 128u
#define DELETE_STEP_KEYS 20000u

static enum varve_status fail(struct copier *copier, const char *what, enum varve_status status)
{
    return request_fail(copier->client, status, "%s: %s", what, status_reason(status));
}

static enum varve_status fail_malformed(struct copier *copier)
{
    return request_fail(copier->client, VARVE_CORRUPT, "group %s has sent a malformed response",
                        copier->source->listed.name);
}

/* Batches */

static void on_written(struct varve_write_receiver *receiver, struct varve_write_request *write)
{
    struct copier *copier = container_of(receiver, struct copier, receiver);
    mutex_lock(&copier->mu.lock);
    copier->mu.is_writing = false;
    cond_signal(&copier->mu.done);
    mutex_unlock(&copier->mu.lock);
}

static void await_write(struct copier *copier)
{
    mutex_lock(&copier->mu.lock);
    while (copier->mu.is_writing)
        cond_wait(&copier->mu.done, &copier->mu.lock);
    mutex_unlock(&copier->mu.lock);
}

void copier_init(struct copier *copier)
{
    *copier = (struct copier){.receiver.deliver = on_written};
    mutex_init(&copier->mu.lock);
    cond_init_untimed(&copier->mu.done);
}

void copier_deinit(struct copier *copier)
{
    await_write(copier);
    varve_batch_free(copier->write.batch);
    varve_batch_free(copier->filling);
    change_memory_deinit(&copier->memory);
    buf_deinit(&copier->last_key);
    cond_deinit(&copier->mu.done);
    mutex_deinit(&copier->mu.lock);
}

/* Submits what has been gathered, once the batch before it has succeeded. No batch is ever sent
 * again: it could take effect after newer ones. */
static enum varve_status submit(struct copier *copier)
{
    await_write(copier);
    if (copier->write.status != VARVE_OK)
        return fail(copier, "cannot commit a batch", copier->write.status);
    if (copier->filled_bytes == 0)
        return VARVE_OK;

    varve_batch_free(copier->write.batch);
    varve_batch_require_label(copier->filling, copier->map_revision);
    copier->write =
        (struct varve_write_request){.batch = copier->filling, .receiver = &copier->receiver};
    copier->filling = NULL;
    copier->filled_bytes = 0;

    copier->mu.is_writing = true; /* nothing is in flight, so no other thread looks */
    cluster_submit(copier->cluster, &copier->write);
    return VARVE_OK;
}

enum varve_status copier_flush(struct copier *copier)
{
    /* The second call only waits for the batch of the first. */
    const enum varve_status status = submit(copier);
    return status == VARVE_OK ? submit(copier) : status;
}

/* Adds a put of the item, or a delete of its key. */
static enum varve_status add_write(struct copier *copier, const struct varve_client_item *item,
                                   bool deletes)
{
    enum varve_status status =
        copier->filling == NULL ? varve_batch_new(&copier->filling) : VARVE_OK;
    if (status == VARVE_OK)
        status = deletes ? varve_batch_delete(copier->filling, item->key)
                         : varve_batch_put_with(copier->filling, item->key, item->value,
                                                &item->attributes);
    if (status != VARVE_OK)
        return fail(copier, "cannot make a batch", status);

    copier->filled_bytes += OPERATION_BYTES + item->key.size + item->value.size;
    return copier->filled_bytes >= BATCH_BYTES ? submit(copier) : VARVE_OK;
}

static enum varve_status add_copy(struct copier *copier, const struct varve_client_item *item,
                                  bool deletes)
{
    copier->bytes += item->key.size + item->value.size;
    return add_write(copier, item, deletes);
}

/* Requests to the source */

/* A page of keys, or the response to a long poll. It borrows from the client. */
struct page {
    struct varve_slice list, cursor, history;
    uint64_t revision;
};

/* Asks for `path`, with the parameter `name` unless `value` is empty. */
static enum varve_status read_page(struct copier *copier, const char *path, const char *name,
                                   const char *value, struct page *ret_page)
{
    struct varve_client *client = copier->client;
    struct request request = {.method = "GET", .headers = {"Accept: application/json"}};
    enum varve_status status = target_begin(client, path);
    if (status == VARVE_OK && value[0] != '\0' &&
        buf_append_format(&client->target, "&%s=%s", name, value) != VARVE_OK)
        status = request_no_memory(client);
    if (status == VARVE_OK)
        status = target_add_bytes(client, "move", varve_slice_str(copier->move->id));

    client->nodes = &copier->source->nodes;
    if (status == VARVE_OK)
        status = request_perform(client, &request);
    client->nodes = &client->named;
    if (status != VARVE_OK)
        return status;
    if (client->response.size == 0)
        return fail_malformed(copier);

    struct json_cursor cursor = json_cursor_of(buf_slice(&client->response));
    *ret_page = (struct page){0};
    for (struct varve_slice member, text; json_take_member(&cursor, &member, &text);) {
        if (slice_is(member, "\"items\"") || slice_is(member, "\"changes\""))
            ret_page->list = text;
        else if (slice_is(member, "\"next_cursor\""))
            ret_page->cursor = json_string_content(text);
        else if (slice_is(member, "\"history\""))
            ret_page->history = json_string_content(text);
        else if (slice_is(member, "\"revision\"") && !json_is_at_end(&cursor))
            ret_page->revision = strtoull((const char *)text.data, NULL, 10);
    }
    const bool is_whole = json_take(&cursor, '}') && ret_page->list.size > 0 &&
                          ret_page->revision != 0 && ret_page->cursor.size < SLOT_KEY64_BYTES;
    return is_whole ? VARVE_OK : fail_malformed(copier);
}

static bool take_object(struct json_cursor *list, struct varve_slice *ret_object)
{
    return (json_take(list, '[') || json_take(list, ',')) && json_is_next(list, '{') &&
           json_take_value(list, ret_object);
}

static void set_position(struct copier *copier, const struct page *page)
{
    copier->position = page->revision;
    snprintf(copier->resume.position, sizeof copier->resume.position, "%.*s.%" PRIu64,
             (int)page->history.size, page->history.data, page->revision);
}

/* An empty cursor says that there are no more pages. */
static enum varve_status set_cursor(struct copier *copier, struct varve_slice cursor)
{
    *slice_copy((uint8_t *)copier->resume.after64, cursor) = '\0';
    copier->has_all_pages = cursor.size == 0;
    buf_clear(&copier->last_key);
    const enum varve_status status =
        cursor.size > 0 ? base64url_decode(cursor, &copier->last_key) : VARVE_OK;
    return status == VARVE_OK ? status : fail(copier, "cannot read a cursor", status);
}

enum varve_status copier_ask_revision(struct copier *copier, uint64_t *ret_revision)
{
    struct page now = {0};
    const enum varve_status status = read_page(copier, "/changes?wait=0", "since", "", &now);
    *ret_revision = now.revision;
    return status;
}

enum varve_status copier_begin(struct copier *copier)
{
    const struct slot_resume *saved = &copier->move->resume;
    const char *dot = strchr(saved->position, '.');
    if (dot != NULL) {
        memcpy(copier->resume.position, saved->position, sizeof saved->position);
        copier->position = strtoull(dot + 1, NULL, 10);
        copier->keys = copier->move->keys;
        copier->bytes = copier->move->bytes;
        return set_cursor(copier, varve_slice_str(saved->after64));
    }

    /* The position comes before the first page, so that no change lies between them. */
    struct page now = {0};
    const enum varve_status status = read_page(copier, "/changes?wait=0", "since", "", &now);
    if (status == VARVE_OK)
        set_position(copier, &now);
    return status;
}

/* Pages */

static enum varve_status read_item(struct copier *copier, struct varve_slice text,
                                   struct varve_client_item *ret_item)
{
    struct change_memory *memory = &copier->memory;
    if (item_read_plain(text, &memory->bytes, ret_item))
        return VARVE_OK;
    json_decref(memory->object);
    memory->object = json_loadb((const char *)text.data, text.size, JSON_ALLOW_NUL, NULL);
    const enum varve_status status = item_read(text, memory->object, &memory->bytes, ret_item);
    return status == VARVE_OK ? status : fail(copier, "cannot read an item", status);
}

enum varve_status copier_copy_page(struct copier *copier, uint64_t *ret_revision)
{
    struct page page = {0};
    enum varve_status status =
        read_page(copier, "/kv/range?limit=1000", "after64", copier->resume.after64, &page);
    if (status != VARVE_OK)
        return status;

    struct json_cursor list = json_cursor_of(page.list);
    for (struct varve_slice text; status == VARVE_OK && take_object(&list, &text); copier->keys++) {
        struct varve_client_item item;
        status = read_item(copier, text, &item);
        if (status == VARVE_OK)
            status = add_copy(copier, &item, false);
    }
    if (status != VARVE_OK)
        return status;

    *ret_revision = page.revision;
    return json_take(&list, ']') ? set_cursor(copier, page.cursor) : fail_malformed(copier);
}

/* Changes */

/* Returns the text of the change's key, which is the same for all changes of one key. A range
 * deletion has none: during a move it concerns only slots that stay. */
static struct varve_slice key_text_of(struct varve_slice change)
{
    struct json_cursor cursor = json_cursor_of(change);
    struct varve_slice name, value;
    while (json_take_member(&cursor, &name, &value)) {
        if (slice_is(name, "\"key\"") || slice_is(name, "\"key64\""))
            return varve_slice_of(name.data, (size_t)(cursor.at - name.data));
    }
    return (struct varve_slice){0};
}

/* Maps the text of each key to the offset of its last change in the list. */
static enum varve_status find_last_changes(struct copier *copier, struct varve_slice text,
                                           json_t *ret_last)
{
    struct json_cursor list = json_cursor_of(text);
    for (struct varve_slice change; take_object(&list, &change);) {
        const struct varve_slice key = key_text_of(change);
        if (key.size > 0 &&
            json_object_setn_new_nocheck(ret_last, (const char *)key.data, key.size,
                                         json_integer(change.data - text.data)) != 0)
            return request_no_memory(copier->client);
    }
    return json_take(&list, ']') ? VARVE_OK : fail_malformed(copier);
}

static enum varve_status copy_change(struct copier *copier, struct varve_slice text)
{
    struct varve_client_change change;
    const enum varve_status status = item_read_change(text, &copier->memory, &change);
    if (status != VARVE_OK)
        return fail(copier, "cannot read a change", status);

    /* A page that has yet to be requested will show the key as it is by then. */
    if (!copier->has_all_pages &&
        varve_slice_compare(change.item.key, buf_slice(&copier->last_key)) > 0)
        return VARVE_OK;
    return add_copy(copier, &change.item, change.kind == VARVE_CLIENT_CHANGE_DELETE);
}

enum varve_status copier_copy_changes(struct copier *copier)
{
    struct page page = {0};
    enum varve_status status =
        read_page(copier, "/changes?wait=0", "since", copier->resume.position, &page);
    if (status != VARVE_OK)
        return status;
    if (page.revision <= copier->position)
        return fail_malformed(copier);

    json_t *last = json_object();
    status = last != NULL ? find_last_changes(copier, page.list, last)
                          : request_no_memory(copier->client);
    struct json_cursor list = json_cursor_of(page.list);
    for (struct varve_slice change; status == VARVE_OK && take_object(&list, &change);) {
        const struct varve_slice key = key_text_of(change);
        const json_t *offset = json_object_getn(last, (const char *)key.data, key.size);
        if (offset != NULL && json_integer_value(offset) == change.data - page.list.data)
            status = copy_change(copier, change);
    }
    json_decref(last);

    if (status == VARVE_OK)
        set_position(copier, &page);
    return status;
}

/* Deleting */

enum varve_status copier_delete_some(struct copier *copier, struct buf *after)
{
    const struct varve_iterator_options options = {.keys_only = true};
    struct varve_iterator *iterator = NULL;
    enum varve_status written = VARVE_OK;
    enum varve_status status = varve_iterator_new(copier->db, &options, &iterator);
    if (status == VARVE_OK)
        status = after->size > 0 ? varve_iterator_seek(iterator, buf_slice(after))
                                 : varve_iterator_seek_first(iterator);
    if (status == VARVE_OK &&
        varve_slice_compare(varve_iterator_key(iterator), buf_slice(after)) == 0)
        status = varve_iterator_next(iterator);

    for (unsigned seen = 1; status == VARVE_OK && written == VARVE_OK; seen++) {
        const struct varve_client_item item = {.key = varve_iterator_key(iterator)};
        const unsigned slot = slot_of_key(item.key);
        if (slot >= copier->move->first && slot <= copier->move->last)
            written = add_write(copier, &item, true);
        if (seen == DELETE_STEP_KEYS) {
            status = buf_assign(after, item.key);
            break;
        }
        status = varve_iterator_next(iterator);
    }
    varve_iterator_free(iterator);

    if (written != VARVE_OK)
        return written;
    if (status != VARVE_OK && status != VARVE_END)
        return fail(copier, "cannot read this group's keys", status);
    return status;
}
