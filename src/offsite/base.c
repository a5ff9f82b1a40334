/*
 * The backup on the server is named after the bucket. So a later run finds what this one has left,
 * and commands for different buckets leave each other alone. If two commands for one bucket replace
 * each other's backup, or the client turns to another node, a download fails on its checksum.
 */
#include "offsite/base.h"

#include <stdio.h>
#include <string.h>

#include "base/hash.h"
#include "base/minmax.h"
#include "client/download.h"
#include "offsite/prune.h"
#include "os/env.h"
#include "os/sync.h"

#define ROUTE "/admin/backups"
#define PATH_BYTES (sizeof ROUTE + DOWNLOAD_NAME_BYTES)
#define PROGRESS_MS 10000u

struct upload {
    struct base_request *request;
    struct bucket *bucket;
    struct download download;
    struct download_list served;
    struct base base;
    struct buf bytes; /* of the file in hand */
    uint64_t sent_bytes;
    struct varve_error *error;
};

enum varve_status server_fail(const struct varve_client *client, enum varve_status status,
                              struct varve_error *ret_error)
{
    if (status == VARVE_OK)
        return VARVE_OK;
    return error_set(ret_error, status, "%s", client->failure.text);
}

static enum varve_status start_take(void *context, const struct varve_client_change *change)
{
    struct server_position *position = context;
    if (change->kind != VARVE_CLIENT_CHANGE_START ||
        sscanf(change->position, "%" SCNx64 ".%" SCNu64, &position->history, &position->revision) !=
            2)
        return status_raise(VARVE_CORRUPT);
    return VARVE_END;
}

enum varve_status server_ask_about(struct varve_client *client, struct varve_slice prefix,
                                   const char *group, struct server_position *ret_position)
{
    const struct varve_client_follow what = {.prefix = prefix, .heartbeat_s = 1, .group = group};
    const enum varve_status status = varve_client_follow(client, &what, start_take, ret_position);
    return status == VARVE_END ? VARVE_OK : status;
}

enum varve_status server_ask(struct varve_client *client, struct server_position *ret_position,
                             struct varve_error *ret_error)
{
    struct group *group = NULL;
    enum varve_status status = groups_read(client, &client->named, &group);
    snprintf(ret_position->group, sizeof ret_position->group, "%s",
             status == VARVE_OK ? group->listed.name : "");

    /* 404: the store is not sharded. */
    if (status == VARVE_OK || client->failure.http_status == 404)
        status = server_ask_about(client, (struct varve_slice){0},
                                  status == VARVE_OK ? ret_position->group : NULL, ret_position);
    return server_fail(client, status, ret_error);
}

enum varve_status server_follow(struct varve_client *client, const struct server_position *server,
                                uint64_t revision, varve_client_change_fn each, void *context)
{
    char since[64];
    snprintf(since, sizeof since, HISTORY_FORMAT ".%" PRIu64, server->history, revision);
    const struct varve_client_follow what = {
        .since = since, .heartbeat_s = 1, .group = server->group[0] != '\0' ? server->group : NULL};
    return varve_client_follow(client, &what, each, context);
}

/* Writes the path of the backup on the server. Returns its name, which is the end of that. */
static const char *backup_path_write(const struct bucket *bucket, char ret_path[PATH_BYTES])
{
    snprintf(ret_path, PATH_BYTES, ROUTE "/" VARVE_CLIENT_OFFSITE_PREFIX "%016" PRIx64,
             hash_slice(varve_slice_str(bucket->address)));
    return ret_path + strlen(ROUTE "/");
}

enum varve_status base_clear(struct varve_client *client, const struct bucket *bucket,
                             struct varve_error *ret_error)
{
    char path[PATH_BYTES];
    enum varve_status result = VARVE_OK;
    (void)backup_path_write(bucket, path);
    for (size_t i = 0; i < client->named.count; i++) {
        enum varve_status status = target_begin(client, path);
        if (status == VARVE_OK)
            status = request_perform_in_turn(
                client, &(struct request){.method = "DELETE", .headers = {"Accept: */*"}});
        if (status == VARVE_INVALID)
            result = server_fail(client, status, ret_error);
    }
    return result;
}

/* Downloads a file of the backup into upload->bytes. */
static enum varve_status file_fetch(struct upload *upload, const char *name)
{
    struct varve_client *client = upload->request->client;
    const struct download_file *file = download_list_find(&upload->served, name);
    const enum varve_status status =
        file != NULL ? download_bytes(&upload->download, &upload->served, file, &upload->bytes)
                     : request_fail(client, VARVE_CORRUPT, "the server's backup lacks %s", name);
    return server_fail(client, status, upload->error);
}

/* Returns the object that has this table for the previous base, or NULL. Tables never change, and
 * that base keeps the object from being pruned. */
static const struct object *table_find(const struct base_request *request,
                                       const struct backup_file *file)
{
    const struct base *previous = request->previous;
    for (size_t i = 0; file->kind == FILE_TABLE && i < previous->list.count; i++) {
        const struct backup_file *known = &previous->list.files[i];
        char name[OBJECT_NAME_BYTES];
        if (known->kind == FILE_TABLE && known->id == file->id && known->bytes == file->bytes &&
            known->crc == file->crc)
            return catalog_find(request->catalog, base_file_name(previous, i, name));
    }
    return NULL;
}

/* Puts upload->bytes as `name`, unless an interrupted attempt has just done that. An older object
 * that no base names may be pruned at any time, so it is put again. */
static enum varve_status file_put(struct upload *upload, const char *name)
{
    const struct object *there = catalog_find(upload->request->catalog, name);
    if (there != NULL && !there->is_archived && there->bytes == upload->bytes.size &&
        left_of(env_wall_ms(env_posix()), there->modified_ms) < PRUNE_GRACE_MS / 7)
        return VARVE_OK;
    upload->sent_bytes += upload->bytes.size;
    return bucket_put(upload->bucket, name, buf_slice(&upload->bytes), upload->error);
}

/* Makes sure that the bucket has the file, and adds its digest to the base. */
static enum varve_status file_send(struct upload *upload, const struct backup_file *file)
{
    char path[FILENAME_BYTES_MAX], name[OBJECT_NAME_BYTES] = OBJECT_FILE_PREFIX;
    char *digest = name + strlen(OBJECT_FILE_PREFIX);
    const struct object *known = table_find(upload->request, file);

    if (known != NULL && !known->is_archived && known->bytes == file->bytes) {
        memcpy(name, known->name, sizeof name);
    } else {
        enum varve_status status = filename_path(path, "", file->kind, file->id);
        if (status == VARVE_OK)
            status = file_fetch(upload, path + strlen("/"));
        if (status == VARVE_OK)
            status = upload->bucket->is_encrypted
                         ? cipher_digest(&upload->bucket->cipher, buf_slice(&upload->bytes), digest,
                                         upload->error)
                         : object_digest(buf_slice(&upload->bytes), digest, upload->error);
        if (status == VARVE_OK)
            status = file_put(upload, name);
        if (status != VARVE_OK)
            return status;
    }
    return buf_append_format(&upload->base.digests, "%s\n", digest) == VARVE_OK
               ? VARVE_OK
               : error_no_memory(upload->error);
}

static enum varve_status files_send(struct upload *upload)
{
    const struct backup_list *list = &upload->base.list;
    enum varve_status status = VARVE_OK;
    uint64_t told_ms = monotonic_ms();
    for (size_t i = 0; status == VARVE_OK && i < list->count; i++) {
        if (monotonic_ms() - told_ms >= PROGRESS_MS) {
            told_ms = monotonic_ms();
            log_write(upload->request->log, VARVE_LOG_INFO,
                      "sending a base: %zu of %zu files are in the bucket", i, list->count);
        }
        status = file_send(upload, &list->files[i]);
    }
    return status;
}

/* Reads the two lists of the backup at `path`: what the server offers, and the file BACKUP. */
static enum varve_status lists_fetch(struct upload *upload, const char *path)
{
    struct varve_client *client = upload->request->client;
    enum varve_status status = download_list(&(struct download){.client = client, .route = path},
                                             "GET", 0, &upload->served);
    if (status != VARVE_OK)
        return server_fail(client, status, upload->error);
    status = file_fetch(upload, BACKUP_LIST_NAME);
    if (status != VARVE_OK)
        return status;

    status = backup_list_decode(buf_slice(&upload->bytes), &upload->base.list);
    if (status != VARVE_OK)
        return error_set(upload->error, status, "the server's list of files cannot be used: %s",
                         varve_status_text(status));
    return VARVE_OK;
}

/* The base comes after all its files, so one that is listed is complete. */
static enum varve_status base_put(struct upload *upload)
{
    const struct backup_list *list = &upload->base.list;
    struct object object = {.kind = OBJECT_BASE,
                            .history = upload->request->span.line,
                            .last = list->revision,
                            .time_ms = list->store_time_ms};
    object_name_write(&object);
    upload->request->sent = object;
    buf_clear(&upload->bytes);
    if (base_encode(&upload->base, &upload->bytes) != VARVE_OK)
        return error_no_memory(upload->error);

    const enum varve_status status =
        catalog_put(upload->bucket, &object, buf_slice(&upload->bytes), upload->error);
    if (status == VARVE_OK)
        log_write(upload->request->log, VARVE_LOG_INFO,
                  "the base at revision %" PRIu64 " is complete: %zu files, %" PRIu64
                  " bytes, of which %" PRIu64 " were sent",
                  list->revision, list->count, base_bytes(&upload->base), upload->sent_bytes);
    return status;
}

enum varve_status base_send(struct base_request *request, struct varve_error *ret_error)
{
    char path[PATH_BYTES];
    struct varve_client *client = request->client;
    struct varve_client_backup made = {0};
    struct upload upload = {.request = request,
                            .bucket = request->catalog->bucket,
                            .download = {.client = client, .route = ROUTE},
                            .error = ret_error};
    const char *name = backup_path_write(upload.bucket, path);

    /* If a leftover cannot be removed, making the backup fails, and says why. */
    (void)!base_clear(client, upload.bucket, NULL);
    enum varve_status status =
        server_fail(client, varve_client_backup(client, name, 0, &made), ret_error);
    request->is_made = status == VARVE_OK || status == VARVE_CORRUPT || status == VARVE_NO_SPACE;
    if (status != VARVE_OK)
        return status;

    if (made.history != request->span.history)
        status = error_set(ret_error, VARVE_HISTORY_CHANGED,
                           "%s has another store than the one that is followed",
                           nodes_url(&client->named));
    if (status == VARVE_OK)
        status = lists_fetch(&upload, path);

    /* Only changes can be compared with a server later, so no base may be ahead of them. */
    if (status == VARVE_OK &&
        !job_wait_sent(request->job, request->connection, upload.base.list.revision))
        status = error_set(ret_error, VARVE_UNREACHABLE,
                           "the changes up to the new base have not been sent");
    if (status == VARVE_OK)
        status = files_send(&upload);
    if (status == VARVE_OK)
        status = base_put(&upload);

    /* If this fails, the next base or the next start removes the backup. */
    (void)!base_clear(client, upload.bucket, NULL);
    download_list_deinit(&upload.served);
    base_deinit(&upload.base);
    buf_deinit(&upload.bytes);
    return status;
}
