/*
 * Implements the calls for single keys and for administration. Keys are sent in the query, which
 * can contain any byte. In a path, libraries and proxies would interpret dots and double slashes as
 * directories.
 */
#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <varve/client.h>

#include "client/client_impl.h"
#include "client/items/item_reader.h"
#include "json/base64.h"
#include "json/jansson_tree.h"

#define HEADER_BYTES 64u

/* Starts the request URL for a key. VARVE_INVALID: the key is empty. */
static enum varve_status target_begin_key(struct varve_client *client, struct varve_slice key)
{
    if (key.size == 0)
        return request_fail(client, VARVE_INVALID, "the key is empty");
    RETURN_UNLESS_OK(target_begin(client, "/kv"));
    return target_add_bytes(client, "key", key);
}

/* Reads the key in client->target as JSON, and replaces the response's body with the value. */
static enum varve_status get_as_json(struct varve_client *client, uint64_t *ret_revision)
{
    struct http_request request = {.method = "GET", .headers = {"Accept: application/json"}};
    RETURN_UNLESS_OK(request_perform(client, &request));

    [[gnu::cleanup(item_reader_deinit)]] struct item_reader reader = {0};
    struct varve_client_item item;
    if (!item_reader_load(&reader, request_response_body(client)) ||
        !item_has(&reader, ITEM_FIELD_VALUE) || !item_has(&reader, ITEM_FIELD_REVISION))
        return request_unexpected_response(client);
    const enum varve_status status = item_read(&reader, &item);
    if (status == VARVE_INVALID)
        return request_unexpected_response(client);
    if (status != VARVE_OK || buf_assign(&client->http.response.body, item.value) != VARVE_OK)
        return request_no_memory(client);
    *ret_revision = item.revision;
    return VARVE_OK;
}

enum varve_status varve_client_get(struct varve_client *client, struct varve_slice key,
                                   struct varve_slice *ret_value, uint64_t *ret_revision)
{
    struct http_request request = {.method = "GET",
                                   .headers = {"Accept: application/octet-stream"}};
    RETURN_UNLESS_OK(target_begin_key(client, key));
    const enum varve_status status = request_perform(client, &request);
    if (status != VARVE_OK && client->failure.http_status != 200)
        return status;

    /* A bare value depends on headers that a proxy may remove, and doesn't show whether the proxy
     * has cut it off or compressed it. JSON includes all that we need to check. */
    uint64_t revision = request_header_revision(client);
    if (status != VARVE_OK || (revision == 0 && ret_revision != NULL) ||
        !http_is_framed(request_response(client)) ||
        request_header(client, "Content-Encoding") != NULL)
        RETURN_UNLESS_OK(get_as_json(client, &revision));
    *ret_value = request_response_body(client);
    if (ret_revision != NULL)
        *ret_revision = revision;
    return VARVE_OK;
}

/* Performs `request`, a write of one key, with the expiry, sync mode and condition in
 * `how`. `how` and `ret_revision` may be NULL. */
static enum varve_status write_key(struct varve_client *client, struct varve_slice key,
                                   const struct varve_client_write *how,
                                   struct http_request *request, uint64_t *ret_revision)
{
    static const struct varve_client_write defaults;
    if (how == NULL)
        how = &defaults;
    if (how->if_absent && how->if_revision != 0)
        return request_fail(client, VARVE_INVALID, "if_absent and if_revision cannot be combined");

    RETURN_UNLESS_OK(target_begin_key(client, key));
    if (how->ttl_ms != 0)
        RETURN_UNLESS_OK(target_add_uint(client, "ttl_ms", how->ttl_ms));
    RETURN_UNLESS_OK(target_add_sync(client, how->sync));

    /* The condition becomes the last header line. A key's ETag is its revision. */
    char condition[HEADER_BYTES] = "If-None-Match: *";
    assert(request->headers[HTTP_HEADERS_MAX - 1] == NULL);
    if (how->if_revision != 0)
        snprintf(condition, sizeof condition, "If-Match: \"%" PRIu64 "\"", how->if_revision);
    if (how->if_absent || how->if_revision != 0)
        request->headers[HTTP_HEADERS_MAX - 1] = condition;

    RETURN_UNLESS_OK(request_perform(client, request));
    return request_read_revision(client, ret_revision);
}

/* Like write_key, for a request with `body`. `type` is its Content-Type line. */
static enum varve_status write_body(struct varve_client *client, const char *method,
                                    const char *type, struct varve_slice key,
                                    struct varve_slice body, const struct varve_client_write *how,
                                    uint64_t *ret_revision)
{
    /* The body may be the result of a get. A response that leads to a retry overwrites that. */
    if (buf_assign(&client->body, body) != VARVE_OK)
        return request_no_memory(client);
    struct http_request request = {
        .method = method,
        .writes = true,
        .has_body = true,
        .body = buf_slice(&client->body),
        .headers = {type},
    };
    return write_key(client, key, how, &request, ret_revision);
}

enum varve_status varve_client_put(struct varve_client *client, struct varve_slice key,
                                   struct varve_slice value, const struct varve_client_write *how,
                                   uint64_t *ret_revision)
{
    return write_body(client, "PUT", "Content-Type: application/octet-stream", key, value, how,
                      ret_revision);
}

enum varve_status varve_client_patch(struct varve_client *client, struct varve_slice key,
                                     struct varve_slice patch, const struct varve_client_write *how,
                                     uint64_t *ret_revision)
{
    if (how != NULL && (how->ttl_ms != 0 || how->if_absent))
        return request_fail(client, VARVE_INVALID, "a patch cannot have ttl_ms or if_absent");
    return write_body(client, "PATCH", "Content-Type: application/merge-patch+json", key, patch,
                      how, ret_revision);
}

enum varve_status varve_client_delete(struct varve_client *client, struct varve_slice key,
                                      const struct varve_client_write *how, uint64_t *ret_revision)
{
    struct http_request request = {.method = "DELETE", .writes = true};
    if (how != NULL && how->ttl_ms != 0)
        return request_fail(client, VARVE_INVALID, "a delete cannot have a time to live");
    return write_key(client, key, how, &request, ret_revision);
}

enum varve_status varve_client_read(struct varve_client *client, enum varve_client_document which,
                                    struct varve_slice *ret_json)
{
    static const char *const paths[] = {"/health", "/stats", "/version"};
    struct http_request request = {.method = "GET", .headers = {"Accept: application/json"}};
    RETURN_UNLESS_OK(target_begin(client, paths[which]));

    /* "Not ready" (VARVE_BUSY) is a result of a health check. It is returned, not retried. */
    const bool retry = client->retry;
    client->retry = retry && which != VARVE_CLIENT_HEALTH;
    const enum varve_status status = request_perform(client, &request);
    client->retry = retry;
    if (status == VARVE_OK || (status == VARVE_BUSY && which == VARVE_CLIENT_HEALTH))
        *ret_json = request_response_body(client);
    return status;
}

/* Posts client->body to client->target, and waits as long as the server works on it. */
static enum varve_status post_admin_job(struct varve_client *client)
{
    struct http_request request = {
        .method = "POST",
        .writes = true,
        .may_take_long = true,
        .has_body = true,
        .body = buf_slice(&client->body),
        .headers = {"Content-Type: application/json"},
    };
    return request_perform(client, &request);
}

enum varve_status varve_client_flush(struct varve_client *client)
{
    buf_clear(&client->body);
    RETURN_UNLESS_OK(target_begin(client, "/admin/flush?wait=true"));
    return post_admin_job(client);
}

enum varve_status varve_client_compact(struct varve_client *client, struct varve_slice start,
                                       struct varve_slice end)
{
    buf_clear(&client->body);
    RETURN_UNLESS_OK(target_begin(client, "/admin/compact?wait=true"));
    RETURN_UNLESS_OK(target_add_bytes(client, "start", start));
    RETURN_UNLESS_OK(target_add_bytes(client, "end", end));
    return post_admin_job(client);
}

/* Decodes one element of "losses", the range of keys that a damaged table loses, and passes it to
 * `each`. VARVE_INVALID: `item` is malformed. VARVE_NO_MEMORY. */
static enum varve_status report_loss(json_t *item, varve_loss_fn each, void *context)
{
    json_int_t table = 0, first_revision = 0, last_revision = 0, keys_deleted = 0;
    const char *first_text = NULL, *last_text = NULL;
    struct buf first = {0}, last = {0};
    if (json_unpack(item, "{s:I, s:s, s:s, s:I, s:I, s:I}", "table", &table, "first_key64",
                    &first_text, "last_key64", &last_text, "first_revision", &first_revision,
                    "last_revision", &last_revision, "keys_deleted", &keys_deleted) != 0)
        return VARVE_INVALID;
    enum varve_status status = base64url_decode(varve_slice_str(first_text), &first);
    if (status == VARVE_OK)
        status = base64url_decode(varve_slice_str(last_text), &last);
    if (status == VARVE_OK)
        each(context, &(struct varve_loss){.table = (uint64_t)table,
                                           .first_key = buf_slice(&first),
                                           .last_key = buf_slice(&last),
                                           .first_revision = (uint64_t)first_revision,
                                           .last_revision = (uint64_t)last_revision,
                                           .keys_deleted = (uint64_t)keys_deleted});
    buf_deinit(&first);
    buf_deinit(&last);
    return status;
}

enum varve_status varve_client_discard_damaged(struct varve_client *client, bool accept_data_loss,
                                               varve_loss_fn each, void *context)
{
    buf_clear(&client->body);
    RETURN_UNLESS_OK(target_begin(client, "/admin/discard-damaged"));
    if (accept_data_loss)
        RETURN_UNLESS_OK(target_add_bytes(client, "accept_data_loss", varve_slice_str("true")));
    RETURN_UNLESS_OK(post_admin_job(client));

    /* The response lists what is lost, or would be. VARVE_INVALID means that it is malformed. */
    json_t *response = request_parse_response(client, JSON_ALLOW_NUL);
    json_t *losses = json_object_get(response, "losses");
    enum varve_status status = json_is_array(losses) ? VARVE_OK : VARVE_INVALID;
    for (size_t i = 0; status == VARVE_OK && each != NULL && i < json_array_size(losses); i++)
        status = report_loss(json_array_get(losses, i), each, context);
    json_decref(response);
    if (status == VARVE_INVALID)
        return request_unexpected_response(client);
    if (status != VARVE_OK)
        return request_no_memory(client);
    return VARVE_OK;
}

enum varve_status varve_client_backup(struct varve_client *client, const char *name, unsigned flags,
                                      struct varve_client_backup *ret_backup)
{
    json_int_t revision = 0, files = 0, bytes = 0, damaged = 0;
    const char *history = NULL;
    buf_clear(&client->body);
    json_t *body = json_object();
    tree_set(&body, "name", tree_text(name));
    if ((flags & VARVE_CLIENT_BACKUP_SALVAGE) != 0)
        tree_set(&body, "salvage", json_boolean(true));
    if (tree_write(body, &client->body) != VARVE_OK)
        return request_no_memory(client);
    RETURN_UNLESS_OK(target_begin(client, "/admin/backup"));
    if ((flags & VARVE_CLIENT_BACKUP_STALE) != 0)
        RETURN_UNLESS_OK(target_add_bytes(client, "consistency", varve_slice_str("stale")));
    RETURN_UNLESS_OK(post_admin_job(client));

    json_t *response = request_parse_response(client, 0);
    bool is_read =
        json_unpack(response, "{s:I, s:I, s:I, s?I, s:s}", "revision", &revision, "files", &files,
                    "bytes", &bytes, "tables_damaged", &damaged, "history", &history) == 0;
    if (is_read)
        *ret_backup = (struct varve_client_backup){.revision = (uint64_t)revision,
                                                   .files = (uint64_t)files,
                                                   .bytes = (uint64_t)bytes,
                                                   .tables_damaged = (uint64_t)damaged,
                                                   .history = strtoull(history, NULL, 16)};
    json_decref(response);
    if (!is_read)
        return request_unexpected_response(client);
    return VARVE_OK;
}
