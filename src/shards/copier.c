/*
 * Pages and changes are written in the order in which they were read, one batch at a time. While
 * one batch is in flight, the next is filled.
 *
 * A page is never older than the changes that were read before it. It may be newer than those after
 * it, but they lead up to it again.
 */
#include "shards/copier.h"

#include <jansson.h>
#include <stdio.h>
#include <stdlib.h>

#include <varve/iterator.h>

#include "base/slice.h"
#include "format/replica.h"
#include "shards/move_page.h"
#include "json/base64.h"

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
    varve_batch_require_metadata(copier->filling, copier->map_revision);
    copier->write =
        (struct varve_write_request){.batch = copier->filling, .receiver = &copier->receiver};
    copier->filling = NULL;
    copier->filled_bytes = 0;

    copier->mu.is_writing = true; /* nothing is in flight, so no other thread looks */
    cluster_submit(copier->cluster, &copier->write, CLUSTER_NO_TOKEN);
    return VARVE_OK;
}

enum varve_status copier_flush(struct copier *copier)
{
    /* The second call only waits for the batch of the first. */
    const enum varve_status status = submit(copier);
    return status == VARVE_OK ? submit(copier) : status;
}

static enum varve_status add_write(struct copier *copier, const struct batch_op *op)
{
    enum varve_status status =
        copier->filling == NULL ? varve_batch_new(&copier->filling) : VARVE_OK;
    if (status == VARVE_OK)
        status = op->kind == ENTRY_DELETE
                     ? varve_batch_delete(copier->filling, op->key)
                     : varve_batch_put_with(copier->filling, op->key, op->value, &op->attributes);
    if (status != VARVE_OK)
        return fail(copier, "cannot make a batch", status);

    copier->filled_bytes += OPERATION_BYTES + op->key.size + op->value.size;
    return copier->filled_bytes >= BATCH_BYTES ? submit(copier) : VARVE_OK;
}

static enum varve_status add_copy(struct copier *copier, const struct batch_op *op)
{
    copier->bytes += op->key.size + op->value.size;
    return add_write(copier, op);
}

/* Requests to the source */

/* Asks for `path`, with the parameter `name` unless `value` is empty. The page borrows from the
 * client. */
static enum varve_status read_page(struct copier *copier, const char *path, const char *name,
                                   const char *value, struct move_page *ret_page)
{
    struct varve_client *client = copier->client;
    struct request request = {.method = "GET", .headers = {"Accept: application/octet-stream"}};
    enum varve_status status = target_begin(client, path);
    if (status == VARVE_OK)
        status = target_add_bytes(client, "move", varve_slice_str(copier->move->id));
    if (status == VARVE_OK && value[0] != '\0' &&
        buf_append_format(&client->target, "&%s=%s", name, value) != VARVE_OK)
        status = request_no_memory(client);

    client->nodes = &copier->source->nodes;
    if (status == VARVE_OK)
        status = request_perform(client, &request);
    client->nodes = &client->named;
    if (status != VARVE_OK)
        return status;
    return move_page_read(buf_slice(&client->response), ret_page) ? VARVE_OK
                                                                  : fail_malformed(copier);
}

/* Asks for the changes after the position `since`. If that is empty, it only gets a position. */
static enum varve_status read_changes(struct copier *copier, const char *since,
                                      struct move_page *ret_page)
{
    return read_page(copier, "/changes?wait=0", "since", since, ret_page);
}

static void set_position(struct copier *copier, const struct move_page *page)
{
    copier->position = page->end.revision;
    snprintf(copier->resume.position, sizeof copier->resume.position, "%016" PRIx64 ".%" PRIu64,
             page->end.history, page->end.revision);
}

/* An empty key says that there are no more pages. */
static enum varve_status set_last_key(struct copier *copier, struct varve_slice key)
{
    struct buf text = {0};
    enum varve_status status = buf_assign(&copier->last_key, key);
    if (status == VARVE_OK)
        status = base64url_encode(key, &text);
    if (status == VARVE_OK)
        *slice_copy((uint8_t *)copier->resume.after64, buf_slice(&text)) = '\0';
    buf_deinit(&text);

    copier->has_all_pages = key.size == 0;
    return status == VARVE_OK ? VARVE_OK : request_no_memory(copier->client);
}

enum varve_status copier_ask_revision(struct copier *copier, uint64_t *ret_revision)
{
    struct move_page now = {0};
    const enum varve_status status = read_changes(copier, "", &now);
    *ret_revision = now.end.revision;
    return status;
}

static enum varve_status resume(struct copier *copier, uint64_t position)
{
    const struct varve_slice after64 = varve_slice_str(copier->move->resume.after64);
    copier->resume = copier->move->resume;
    copier->position = position;
    copier->keys = copier->move->keys;
    copier->bytes = copier->move->bytes;

    copier->has_all_pages = after64.size == 0;
    const enum varve_status status =
        after64.size > 0 ? base64url_decode(after64, &copier->last_key) : VARVE_OK;
    return status == VARVE_OK ? status : fail(copier, "cannot read the saved key", status);
}

enum varve_status copier_begin(struct copier *copier)
{
    const char *dot = strchr(copier->move->resume.position, '.');
    if (dot != NULL)
        return resume(copier, strtoull(dot + 1, NULL, 10));

    /* The position comes before the first page, so that no change lies between them. */
    struct move_page now = {0};
    const enum varve_status status = read_changes(copier, "", &now);
    if (status == VARVE_OK)
        set_position(copier, &now);
    return status;
}

/* Pages */

enum varve_status copier_copy_page(struct copier *copier, uint64_t *ret_revision)
{
    struct move_page page = {0};
    enum varve_status status =
        read_page(copier, "/kv/range", "after64", copier->resume.after64, &page);
    for (struct batch_op op; status == VARVE_OK && move_page_next(&page, &op); copier->keys++)
        status = add_copy(copier, &op);

    *ret_revision = page.end.revision;
    return status == VARVE_OK ? set_last_key(copier, page.end.last_key) : status;
}

/* Changes */

/* Sets `name` to the key in base64, with a NUL at its end. Before version 2.14, jansson takes only
 * C strings as the names of members. */
static enum varve_status name_key(struct copier *copier, struct varve_slice key, struct buf *name)
{
    buf_clear(name);
    if (base64_encode(key, name) != VARVE_OK || buf_append_byte(name, 0) != VARVE_OK)
        return request_no_memory(copier->client);
    return VARVE_OK;
}

/* Maps the name of each key to the index of its last change in the page. */
static enum varve_status find_last_changes(struct copier *copier, struct move_page page,
                                           json_t *ret_last)
{
    enum varve_status status = VARVE_OK;
    struct buf name = {0};
    struct batch_op op;
    for (json_int_t index = 0; status == VARVE_OK && move_page_next(&page, &op); index++) {
        status = name_key(copier, op.key, &name);
        if (status == VARVE_OK &&
            json_object_set_new(ret_last, (const char *)name.data, json_integer(index)) != 0)
            status = request_no_memory(copier->client);
    }
    buf_deinit(&name);
    return status;
}

static enum varve_status copy_change(struct copier *copier, const struct batch_op *op)
{
    /* A page that has yet to be requested will show the key as it is by then. */
    if (!copier->has_all_pages && varve_slice_compare(op->key, buf_slice(&copier->last_key)) > 0)
        return VARVE_OK;
    return add_copy(copier, op);
}

enum varve_status copier_copy_changes(struct copier *copier)
{
    struct move_page page = {0};
    enum varve_status status = read_changes(copier, copier->resume.position, &page);
    if (status != VARVE_OK)
        return status;
    if (page.end.revision <= copier->position)
        return fail_malformed(copier);

    json_t *last = json_object();
    status =
        last != NULL ? find_last_changes(copier, page, last) : request_no_memory(copier->client);
    struct buf name = {0};
    struct batch_op op;
    for (json_int_t index = 0; status == VARVE_OK && move_page_next(&page, &op); index++) {
        status = name_key(copier, op.key, &name);
        if (status == VARVE_OK &&
            json_integer_value(json_object_get(last, (const char *)name.data)) == index)
            status = copy_change(copier, &op);
    }
    buf_deinit(&name);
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
        const struct batch_op op = {.kind = ENTRY_DELETE, .key = varve_iterator_key(iterator)};
        const unsigned slot = slot_of_key(op.key);
        if (slot >= copier->move->first && slot <= copier->move->last)
            written = add_write(copier, &op);
        if (seen == DELETE_STEP_KEYS) {
            status = buf_assign(after, op.key);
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
