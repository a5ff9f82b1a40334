/* A file goes to disk piece by piece, and no byte beyond its listed size is written. */
#include "client/file_download.h"

#include <jansson.h>
#include <stdlib.h>
#include <string.h>

#include "base/crc32c.h"
#include "os/env.h"
#include "json/jansson_load.h"

#define NAME_CHARACTERS "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-:+"

#define COMPARED_BYTES (64u << 10) /* at a time */

void download_list_deinit(struct download_list *list)
{
    free(list->files);
    *list = (struct download_list){0};
}

bool download_name_is_plain(const char *name)
{
    const size_t size = strspn(name, NAME_CHARACTERS);
    return size > 0 && size < DOWNLOAD_NAME_BYTES && name[size] == '\0' && name[0] != '.';
}

static bool copy_plain_name(const char *text, char ret_name[DOWNLOAD_NAME_BYTES])
{
    if (!download_name_is_plain(text))
        return false;
    memcpy(ret_name, text, strlen(text) + 1);
    return true;
}

static bool decode_file(json_t *json, struct download_file *ret_file)
{
    const char *name = NULL;
    json_int_t bytes = 0, crc = 0;
    if (json_unpack(json, "{s:s, s:I, s:I}", "name", &name, "bytes", &bytes, "crc32c", &crc) != 0 ||
        bytes < 0 || crc < 0 || crc > UINT32_MAX)
        return false;
    *ret_file = (struct download_file){.bytes = (uint64_t)bytes, .crc = (uint32_t)crc};
    return copy_plain_name(name, ret_file->name);
}

/* Compares names or struct download_file alike, because the name is that struct's first member. */
static int name_compare(const void *a, const void *b)
{
    return strcmp(a, b);
}

/* Fills the empty `list` from `json`, and sorts its files by name. VARVE_CORRUPT: the JSON is
 * missing or malformed, has no file, or has a name twice. The caller frees `list` in any case. */
static enum varve_status decode_list(json_t *json, struct download_list *list)
{
    const char *id = NULL;
    json_t *files = NULL;
    if (json == NULL || json_unpack(json, "{s:s, s:o}", "id", &id, "files", &files) != 0 ||
        !copy_plain_name(id, list->id) || json_array_size(files) == 0)
        return status_raise(VARVE_CORRUPT);
    list->files = calloc(json_array_size(files), sizeof *list->files);
    if (list->files == NULL)
        return status_raise(VARVE_NO_MEMORY);
    for (; list->count < json_array_size(files); list->count++)
        if (!decode_file(json_array_get(files, list->count), &list->files[list->count]))
            return status_raise(VARVE_CORRUPT);
    qsort(list->files, list->count, sizeof *list->files, name_compare);
    for (size_t i = 1; i < list->count; i++)
        if (strcmp(list->files[i - 1].name, list->files[i].name) == 0)
            return status_raise(VARVE_CORRUPT);
    return VARVE_OK;
}

enum varve_status download_list_decode(struct varve_slice text, struct download_list *ret_list)
{
    json_error_t error;
    json_t *json = tree_load(text, JSON_REJECT_DUPLICATES, &error);
    *ret_list = (struct download_list){0};
    if (json == NULL && tree_ran_out_of_memory(&error))
        return status_raise(VARVE_NO_MEMORY);
    enum varve_status status = decode_list(json, ret_list);
    json_decref(json);
    if (status != VARVE_OK)
        download_list_deinit(ret_list);
    return status;
}

const struct download_file *download_list_find(const struct download_list *list, const char *name)
{
    return bsearch(name, list->files, list->count, sizeof *list->files, name_compare);
}

static enum varve_status on_list_part(void *context, struct varve_slice part)
{
    struct buf *text = context;
    if (text->size + part.size > DOWNLOAD_LIST_BYTES_MAX)
        return status_raise(VARVE_TOO_LARGE);
    return buf_append_slice(text, part);
}

enum varve_status download_list(const struct download *download, const char *method,
                                uint32_t wait_ms, struct download_list *ret_list)
{
    struct varve_client *client = download->client;
    struct buf text = {0};
    struct http_request request = {.method = method,
                                   .wait_ms = wait_ms,
                                   .stop_requested = download->stop_requested,
                                   .headers = {"Accept: application/json"},
                                   .part = on_list_part,
                                   .context = &text};

    enum varve_status status = request_send(client, &request, "%s", download->route);

    /* The body of a 200 has gone to `text`, and that of any other 2xx to the client's buffer. */
    if (status == VARVE_OK) {
        const struct buf *body = text.size > 0 ? &text : &request_response(client)->body;
        status = VARVE_TOO_LARGE;
        if (body->size <= DOWNLOAD_LIST_BYTES_MAX)
            status = download_list_decode(buf_slice(body), ret_list);
        if (status != VARVE_OK)
            (void)request_fail(client, status, "its list of files cannot be used: %s",
                               varve_status_text(status));
    }
    buf_deinit(&text);
    return status;
}

/* Where the bytes of one file go while they arrive. */
struct file_receiver {
    const struct download *download;
    struct env_file *file; /* NULL: the bytes go to `memory` */
    struct buf *memory;
    uint64_t offset, max_bytes;
    uint32_t crc;
    enum varve_status disk_status; /* tells a failure here from one of the server */
};

/* Writes the next part of a download to its file or buffer, extends the checksum, and reports the
 * progress. VARVE_TOO_LARGE: the server sends more than the listed size. */
static enum varve_status on_file_part(void *context, struct varve_slice part)
{
    struct file_receiver *to = context;
    if (part.size > to->max_bytes - to->offset)
        return status_raise(VARVE_TOO_LARGE);
    if (to->file != NULL)
        to->disk_status = env_file_write_paced(to->file, to->offset, part);
    else
        to->disk_status = buf_append_slice(to->memory, part);
    to->offset += part.size;
    to->crc = crc32c_extend(to->crc, part.data, part.size);

    if (to->download->bytes != NULL)
        *to->download->bytes += part.size;
    if (to->download->progress != NULL)
        to->download->progress(to->download->context, to->offset);
    return to->disk_status;
}

/* Downloads one file of the list into `to`, and checks its size and checksum. */
static enum varve_status receive_file(const struct download_list *list,
                                      const struct download_file *file, struct file_receiver *to)
{
    struct varve_client *client = to->download->client;
    struct http_request request = {.method = "GET",
                                   .stop_requested = to->download->stop_requested,
                                   .headers = {"Accept: application/octet-stream"},
                                   .part = on_file_part,
                                   .context = to};

    const enum varve_status status =
        request_send(client, &request, "%s/%s/%s", to->download->route, list->id, file->name);

    const bool is_too_long = request.part_status == VARVE_TOO_LARGE;
    if (is_too_long || (status == VARVE_OK && (to->offset != file->bytes || to->crc != file->crc)))
        return request_fail(client, VARVE_CORRUPT, "%s does not have the listed size and checksum",
                            file->name);
    return status;
}

enum varve_status download_bytes(const struct download *download, const struct download_list *list,
                                 const struct download_file *file, struct buf *out)
{
    struct file_receiver to = {.download = download, .memory = out, .max_bytes = file->bytes};
    buf_clear(out);
    return receive_file(list, file, &to);
}

/* Downloads a file of the list to `path`, which must not exist, and syncs it. Removes it again
 * after a failure. */
static enum varve_status fetch_new_file(const struct download *download,
                                        const struct download_list *list,
                                        const struct download_file *file, const char *path)
{
    uint64_t free_bytes = 0, total_bytes = 0;
    if (env_space(env_posix(), download->dir, &free_bytes, &total_bytes) == VARVE_OK &&
        free_bytes < file->bytes)
        return request_fail(download->client, VARVE_NO_SPACE,
                            "cannot write %s: the disk is too full", path);

    struct file_receiver to = {.download = download, .max_bytes = file->bytes};
    enum varve_status status = env_open(
        env_posix(), path, ENV_OPEN_WRITE | ENV_OPEN_CREATE | ENV_OPEN_EXCLUSIVE, &to.file);
    if (status != VARVE_OK)
        return request_fail(download->client, status, "cannot write %s: %s", path,
                            status_reason(status));

    status = receive_file(list, file, &to);
    if (status == VARVE_OK)
        status = to.disk_status = env_file_sync(to.file);
    if (to.disk_status != VARVE_OK) /* other failures are stored in the client already */
        (void)request_fail(download->client, status, "cannot write %s: %s", path,
                           status_reason(status));
    (void)env_file_close(to.file); /* it is synced, or about to be removed */
    if (status != VARVE_OK)
        (void)!env_remove(env_posix(), path); /* if it stays, its checksum gives it away */
    return status;
}

/* Checks that `path` has the listed size and checksum, and then syncs it, because an interrupted
 * download may not have done so. VARVE_NOT_FOUND: there is no such file. VARVE_CORRUPT: it
 * differs. */
static enum varve_status verify_local_file(const struct download *download,
                                           const struct download_file *file, const char *path)
{
    uint8_t piece[COMPARED_BYTES];
    struct env_file *here = NULL;
    uint64_t offset = 0;
    uint32_t crc = 0;
    RETURN_UNLESS_OK(env_open(env_posix(), path, ENV_OPEN_READ, &here));

    /* Read until the end of the file, or until it proves to be longer than listed. */
    enum varve_status status = VARVE_OK;
    for (size_t size = 1; status == VARVE_OK && size > 0 && offset <= file->bytes; offset += size) {
        size = 0;
        if (download->stop_requested != NULL && atomic_load(download->stop_requested))
            status = VARVE_CANCELLED;
        else
            status = env_file_read(here, offset, piece, sizeof piece, &size);
        crc = crc32c_extend(crc, piece, size);
        if (download->progress != NULL)
            download->progress(download->context, offset);
    }
    if (status == VARVE_OK && (offset != file->bytes || crc != file->crc))
        status = VARVE_CORRUPT;
    if (status == VARVE_OK)
        status = env_file_sync(here);
    (void)env_file_close(here); /* nothing was written */
    return status;
}

enum varve_status download_file(const struct download *download, const struct download_list *list,
                                const struct download_file *file, const char *path)
{
    enum varve_status status = verify_local_file(download, file, path);
    if (status == VARVE_OK)
        return VARVE_OK;

    /* The file is missing, different or unreadable, unless the check was only interrupted. */
    if (status != VARVE_CANCELLED)
        status = env_remove(env_posix(), path);
    if (status == VARVE_OK || status == VARVE_NOT_FOUND)
        return fetch_new_file(download, list, file, path);
    return request_fail(download->client, status, "cannot replace %s: %s", path,
                        status_reason(status));
}
