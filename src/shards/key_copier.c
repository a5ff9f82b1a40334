/*
 * Pages and changes are written in the order in which they were read, one batch at a time. While
 * one batch is in flight, the next is filled.
 *
 * A page is never older than the changes that were read before it. It may be newer than changes
 * that are read after it, but the later changes then bring each key up to date again.
 */
#include "shards/key_copier.h"

#include <assert.h>
#include <jansson.h>
#include <stdio.h>
#include <stdlib.h>

#include <varve/iterator.h>

#include "base/slice.h"
#include "client/server_clock.h"
#include "engine/replica/api.h"
#include "os/env.h"
#include "shards/move_page.h"
#include "json/base64.h"

#define BATCH_BYTES ((size_t)1 << 20)
/* Added for each operation, so that a batch of small keys has not too many. */
#define OPERATION_BYTES 128u
#define WAL_OPERATION_BYTES 24u /* what the WAL adds to a key and its value, at most */
#define DELETE_STEP_KEYS 20000u

static enum varve_status fail(struct copier *copier, const char *what, enum varve_status status)
{
    return request_fail(copier->client, status, "%s: %s", what, status_reason(status));
}

static enum varve_status fail_malformed(struct copier *copier)
{
    return request_fail(copier->client, VARVE_CORRUPT, "group %s sent a malformed response",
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
    varve_batch_free(copier->request.write.batch);
    varve_batch_free(copier->filling);
    buf_deinit(&copier->last_key);
    buf_deinit(&copier->page_bytes);
    cond_deinit(&copier->mu.done);
    mutex_deinit(&copier->mu.lock);
}

/* Waits for the batch in flight, and then submits the one that has been filled, without waiting for
 * it. Fails if the earlier batch has failed. No batch is ever sent again, because it could take
 * effect after newer ones. */
static enum varve_status submit(struct copier *copier)
{
    await_write(copier);
    if (copier->request.write.status != VARVE_OK)
        return fail(copier, "cannot commit a batch", copier->request.write.status);
    if (copier->filled_bytes == 0)
        return VARVE_OK;

    varve_batch_free(copier->request.write.batch);
    varve_batch_require_metadata(copier->filling, copier->map_revision);
    copier->request = (struct cluster_request){
        .write = {.batch = copier->filling, .receiver = &copier->receiver}};
    copier->filling = NULL;
    copier->filled_bytes = 0;

    mutex_lock(&copier->mu.lock);
    copier->mu.is_writing = true;
    mutex_unlock(&copier->mu.lock);
    cluster_submit(copier->cluster, &copier->request, CLUSTER_NO_TOKEN);
    return VARVE_OK;
}

enum varve_status copier_flush(struct copier *copier)
{
    RETURN_UNLESS_OK(submit(copier));
    return submit(copier); /* this only waits for the batch of the first call */
}

/* Adds a put or a delete to the batch that is being filled, and submits that when it is full. */
static enum varve_status add_write(struct copier *copier, const struct batch_op *op)
{
    enum varve_status status = VARVE_OK;
    if (copier->filling == NULL)
        status = varve_batch_new(&copier->filling);
    if (status == VARVE_OK && op->kind == ENTRY_DELETE)
        status = varve_batch_delete(copier->filling, op->key);
    else if (status == VARVE_OK)
        status = varve_batch_put_with(copier->filling, op->key, op->value, &op->attributes);
    if (status != VARVE_OK)
        return fail(copier, "cannot build a batch", status);

    copier->wal_bytes += WAL_OPERATION_BYTES + op->key.size + op->value.size;
    copier->filled_bytes += OPERATION_BYTES + op->key.size + op->value.size;
    if (copier->filled_bytes < BATCH_BYTES)
        return VARVE_OK;
    return submit(copier);
}

/* Adds an operation of the last page, with its expiry converted to this machine's wall clock. */
static enum varve_status add_copy(struct copier *copier, const struct batch_op *op)
{
    struct batch_op copy = *op;
    if (op->attributes.expires_at_ms != 0) {
        const int64_t expires_at_ms =
            (int64_t)op->attributes.expires_at_ms - copier->source_lead_ms;
        copy.attributes.expires_at_ms = expires_at_ms > 0 ? (uint64_t)expires_at_ms : 1;
    }
    copier->bytes += op->key.size + op->value.size;
    return add_write(copier, &copy);
}

/* Requests to the source */

/* Collects a part of a page in copier->page_bytes. */
static enum varve_status receive_part(void *context, struct varve_slice part)
{
    struct copier *copier = context;
    if (copier->page_bytes.size + part.size > HTTP_BODY_BYTES_MAX)
        return status_raise(VARVE_TOO_LARGE);
    RETURN_UNLESS_OK(buf_append_slice(&copier->page_bytes, part));
    return copier->on_progress(copier);
}

/* Fetches a page of the move from `path` in the source group, which ends with "?" or "&". Adds the
 * query parameter `name` unless `value` is empty. The page borrows from copier->page_bytes. */
static enum varve_status read_page(struct copier *copier, const char *path, const char *name,
                                   const char *value, struct move_page *ret_page)
{
    assert(copier->source != NULL);
    struct varve_client *client = copier->client;
    struct http_request request = {.method = "GET",
                                   .headers = {"Accept: application/octet-stream"},
                                   .part = receive_part,
                                   .context = copier};
    buf_clear(&copier->page_bytes);

    const uint64_t sent_ms = env_wall_ms(env_posix());
    client_use_nodes(client, &copier->source->nodes); /* only for this request */
    const enum varve_status status =
        value[0] == '\0' ? request_send(client, &request, "%smove=%s", path, copier->move->id)
                         : request_send(client, &request, "%smove=%s&%s=%s", path, copier->move->id,
                                        name, value);
    client_use_nodes(client, NULL);
    if (status != VARVE_OK)
        return status;
    if (!move_page_read(buf_slice(&copier->page_bytes), ret_page))
        return fail_malformed(copier);

    /* The lower bound makes a key expire late rather than early. */
    const struct server_clock source = server_clock_of_response(client, sent_ms);
    const int64_t lead_ms = (int64_t)(server_clock_earliest_ms(&source) - env_wall_ms(env_posix()));
    const bool clocks_agree = source.error_ms == 0;
    copier->source_lead_ms = clocks_agree ? 0 : lead_ms;
    return VARVE_OK;
}

/* Asks for the changes after the position `since`. If that is empty, it only gets a position. */
static enum varve_status read_changes(struct copier *copier, const char *since,
                                      struct move_page *ret_page)
{
    return read_page(copier, "/changes?wait=0&", "since", since, ret_page);
}

static void set_position(struct copier *copier, const struct move_page *page)
{
    copier->position = page->end.revision;
    snprintf(copier->resume.position, sizeof copier->resume.position, "%016" PRIx64 ".%" PRIu64,
             page->end.history, page->end.revision);
}

/* Records the key after which the next page begins. An empty key means that none follows. */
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
    if (status != VARVE_OK)
        return request_no_memory(copier->client);
    return VARVE_OK;
}

enum varve_status copier_ask_revision(struct copier *copier, uint64_t *ret_revision)
{
    struct move_page now = {0};
    const enum varve_status status = read_changes(copier, "", &now);
    *ret_revision = now.end.revision;
    return status;
}

/* Takes over the progress that an earlier attempt has saved in the map. `position` is the source's
 * revision up to which the changes are copied. */
static enum varve_status resume(struct copier *copier, uint64_t position)
{
    const struct varve_slice after64 = varve_slice_str(copier->move->resume.after64);
    copier->resume = copier->move->resume;
    copier->position = position;
    copier->keys = copier->move->keys;
    copier->bytes = copier->move->bytes;

    copier->has_all_pages = after64.size == 0;
    if (copier->has_all_pages)
        return VARVE_OK;
    const enum varve_status status = base64url_decode(after64, &copier->last_key);
    if (status != VARVE_OK)
        return fail(copier, "cannot read the saved key", status);
    return VARVE_OK;
}

enum varve_status copier_begin(struct copier *copier)
{
    /* A saved position is "HISTORY.REVISION". It is empty if no attempt has saved one. */
    const char *dot = strchr(copier->move->resume.position, '.');
    if (dot != NULL)
        return resume(copier, strtoull(dot + 1, NULL, 10));

    /* Take the position before the first page is read, so that no change is missed. */
    struct move_page now = {0};
    RETURN_UNLESS_OK(read_changes(copier, "", &now));
    set_position(copier, &now);
    return VARVE_OK;
}

/* Pages */

enum varve_status copier_copy_page(struct copier *copier, uint64_t *ret_revision)
{
    struct move_page page = {0};
    RETURN_UNLESS_OK(read_page(copier, "/kv/range?", "after64", copier->resume.after64, &page));
    *ret_revision = page.end.revision;
    for (struct batch_op op; move_page_next(&page, &op); copier->keys++)
        RETURN_UNLESS_OK(add_copy(copier, &op));
    return set_last_key(copier, page.end.last_key);
}

/* Changes */

/* Sets `name` to the key in base64, with a NUL at its end. Before version 2.14, jansson takes only
 * C strings as the names of members. */
static enum varve_status encode_key_as_name(struct copier *copier, struct varve_slice key,
                                            struct buf *name)
{
    buf_clear(name);
    if (base64_encode(key, name) != VARVE_OK || buf_append_byte(name, 0) != VARVE_OK)
        return request_no_memory(copier->client);
    return VARVE_OK;
}

/* Fills the JSON object `ret_last`, which serves as a hash table: it maps each key of the page, in
 * base64, to the index of that key's last change in the page. */
static enum varve_status index_last_changes(struct copier *copier, struct move_page page,
                                            json_t *ret_last)
{
    enum varve_status status = VARVE_OK;
    struct buf name = {0};
    struct batch_op op;
    for (json_int_t index = 0; status == VARVE_OK && move_page_next(&page, &op); index++) {
        status = encode_key_as_name(copier, op.key, &name);
        if (status == VARVE_OK &&
            json_object_set_new(ret_last, (const char *)name.data, json_integer(index)) != 0)
            status = request_no_memory(copier->client);
    }
    buf_deinit(&name);
    return status;
}

static enum varve_status copy_change(struct copier *copier, const struct batch_op *op)
{
    /* Skip a key that the pages have not reached yet. Its page will have the newer value. */
    if (!copier->has_all_pages && varve_slice_compare(op->key, buf_slice(&copier->last_key)) > 0)
        return VARVE_OK;
    return add_copy(copier, op);
}

/* Copies only the last change of each key in the page, so that the copy can catch up with clients
 * that keep overwriting the same keys. */
static enum varve_status copy_last_changes(struct copier *copier, struct move_page page)
{
    json_t *last = json_object();
    if (last == NULL)
        return request_no_memory(copier->client);

    enum varve_status status = index_last_changes(copier, page, last);
    struct buf name = {0};
    struct batch_op op;
    for (json_int_t index = 0; status == VARVE_OK && move_page_next(&page, &op); index++) {
        status = encode_key_as_name(copier, op.key, &name);
        if (status == VARVE_OK &&
            json_integer_value(json_object_get(last, (const char *)name.data)) == index)
            status = copy_change(copier, &op);
    }
    buf_deinit(&name);
    json_decref(last);
    return status;
}

enum varve_status copier_copy_changes(struct copier *copier)
{
    struct move_page page = {0};
    RETURN_UNLESS_OK(read_changes(copier, copier->resume.position, &page));
    if (page.end.revision <= copier->position) /* without progress, the caller would never end */
        return fail_malformed(copier);
    RETURN_UNLESS_OK(copy_last_changes(copier, page));
    set_position(copier, &page);
    return VARVE_OK;
}

/* Deleting */

/* Moves to the first key after `after`, which may be empty. VARVE_END: there is none. */
static enum varve_status seek_after(struct varve_iterator *iterator, struct varve_slice after)
{
    if (after.size > 0)
        RETURN_UNLESS_OK(varve_iterator_seek(iterator, after));
    else
        RETURN_UNLESS_OK(varve_iterator_seek_first(iterator));
    if (varve_slice_compare(varve_iterator_key(iterator), after) != 0)
        return VARVE_OK;
    return varve_iterator_next(iterator);
}

enum varve_status copier_delete_some(struct copier *copier, struct buf *after)
{
    const struct varve_iterator_options options = {.keys_only = true};
    struct varve_iterator *iterator = NULL;
    enum varve_status write_status = VARVE_OK;
    enum varve_status status = varve_iterator_new(copier->db, &options, &iterator);
    if (status == VARVE_OK)
        status = seek_after(iterator, buf_slice(after));

    /* Keys are not sorted by slot, so each key has to be looked at. */
    for (unsigned seen = 1; status == VARVE_OK && write_status == VARVE_OK; seen++) {
        const struct batch_op op = {.kind = ENTRY_DELETE, .key = varve_iterator_key(iterator)};
        const unsigned slot = slot_of_key(op.key);
        if (slot >= copier->move->first && slot <= copier->move->last)
            write_status = add_write(copier, &op);
        if (seen == DELETE_STEP_KEYS) { /* the next call continues after this key */
            status = buf_assign(after, op.key);
            break;
        }
        status = varve_iterator_next(iterator);
    }
    varve_iterator_free(iterator);

    if (write_status != VARVE_OK) /* add_write has described the failure */
        return write_status;
    if (status != VARVE_OK && status != VARVE_END)
        return fail(copier, "cannot read this group's keys", status);
    return status;
}
