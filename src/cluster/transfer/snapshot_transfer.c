/*
 * A transfer has these steps:
 * 1. CURRENT is replaced by a placeholder, so that the directory holds no store.
 * 2. Files that the peer does not list with that size are removed; missing ones are fetched.
 * 3. The others are compared with their checksums. That comes last because it may take longer than
 *    the peer keeps an unused checkpoint; the next attempt then begins with what was wrong.
 * 4. If the checkpoint is too old by now, 2 and 3 are repeated with a new one. Files that both list
 *    are not read again, so the rounds get shorter.
 * 5. The files must be a whole replica of this cluster. Then the peer's CURRENT takes its place.
 */
#include "cluster/transfer/snapshot_transfer.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/minmax.h"
#include "client/client_setup.h"
#include "client/file_download.h"
#include "cluster/transfer/peer_checkpoints.h"
#include "engine/recovery/replay.h"
#include "os/clock.h"

#define ROUTE "/admin/cluster/checkpoint"

/* How long a peer may take to make a checkpoint. It doubles each time that it was too short. */
#define WAIT_MS_FIRST 15000u
#define WAIT_MS_MAX (4u * 3600 * 1000)

#define ASK_AGAIN_MS 500u /* while the peer is busy */

struct transfer_job {
    struct snapshot_transfer *transfer;
    struct varve_error *error;
    struct download download;
    struct download_list list;
    struct download_list previous; /* of the last round, which has put these files in place */
    struct store_dir dir;
};

/* Returns the `status` of an operation on `path`. If that is a failure, also sets `ret_error`. */
static enum varve_status explain_disk_status(struct varve_error *ret_error,
                                             enum varve_status status, const char *path)
{
    if (status == VARVE_OK)
        return VARVE_OK;
    return error_set_path(ret_error, status, path, "%s: %s", path, status_reason(status));
}

/* The peer */

/* Sets the job's error for a failure of the peer, and returns its status. That is never
 * VARVE_INVALID or VARVE_LOCKED, which tell the caller that the own directory is unusable. */
static enum varve_status peer_failed(struct transfer_job *job, enum varve_status status,
                                     const char *text)
{
    if (atomic_load(job->transfer->stop_requested))
        status = VARVE_CANCELLED;
    else if (status == VARVE_INVALID || status == VARVE_LOCKED)
        status = VARVE_IO;
    return error_set(job->error, status, "%s", text);
}

static enum varve_status request_failed(struct transfer_job *job, enum varve_status status)
{
    return peer_failed(job, status, varve_client_failure(job->download.client)->text);
}

/* Returns whether a peer's list names only files of a store, among them CURRENT and exactly one
 * manifest. */
static bool list_is_of_store(const struct download_list *list)
{
    size_t manifests = 0;
    for (size_t i = 0; i < list->count; i++) {
        enum file_kind kind = FILE_CURRENT;
        uint64_t id = 0;
        if (!filename_parse(list->files[i].name, &kind, &id) ||
            (kind != FILE_TABLE && kind != FILE_WAL && kind != FILE_MANIFEST &&
             kind != FILE_CURRENT))
            return false;
        if (kind == FILE_MANIFEST)
            manifests++;
    }
    return manifests == 1 && download_list_find(list, "CURRENT") != NULL;
}

/* Creates the HTTP client for the peer, and sets up the job's download. */
static enum varve_status open_client(struct transfer_job *job)
{
    const struct snapshot_transfer *transfer = job->transfer;
    struct varve_client_options options;
    struct varve_error error = {0};

    varve_client_options_init(&options);
    options.url = transfer->url;
    options.ca_file = transfer->ca_file[0] != '\0' ? transfer->ca_file : NULL;
    options.token_file = transfer->token_file[0] != '\0' ? transfer->token_file : NULL;
    options.insecure = transfer->insecure;
    options.retry = false;
    job->download = (struct download){.route = ROUTE,
                                      .dir = transfer->data_dir,
                                      .stop_requested = transfer->stop_requested,
                                      .bytes = transfer->bytes};
    const enum varve_status status =
        client_open_direct(&options, transfer->stop_requested, &job->download.client, &error);
    if (status != VARVE_OK)
        return peer_failed(job, status, error.text);
    return VARVE_OK;
}

/* Asks the peer once to make a checkpoint, and puts the list of its files into the job.
 * `*ret_timed_out` says whether the request has failed for lack of time. */
static enum varve_status request_checkpoint(struct transfer_job *job, bool *ret_timed_out)
{
    struct snapshot_transfer *transfer = job->transfer;
    if (transfer->before_request != NULL)
        transfer->before_request(transfer->context);

    const uint64_t began_ms = monotonic_ms();
    const uint32_t wait_ms = transfer->wait_ms != 0 ? transfer->wait_ms : WAIT_MS_FIRST;
    const enum varve_status status = download_list(&job->download, "POST", wait_ms, &job->list);
    const uint64_t waited_ms = monotonic_ms() - began_ms;

    /* A large store takes long, so give a slow peer twice as much time with the next request. */
    if (waited_ms > wait_ms / 2)
        transfer->wait_ms = (uint32_t)min_u64(2 * wait_ms, WAIT_MS_MAX);
    *ret_timed_out = status != VARVE_OK && waited_ms >= wait_ms;
    return status;
}

/* Asks the peer for a checkpoint until it has made one, for as long as it seems to be working on
 * one. Changing to another peer would not help, since that would have to read its whole store
 * too. */
static enum varve_status await_checkpoint(struct transfer_job *job)
{
    const struct snapshot_transfer *transfer = job->transfer;
    const uint64_t until_ms = monotonic_ms() + WAIT_MS_MAX;
    bool last_timed_out = false, is_logged = false;

    for (;;) {
        bool timed_out = false;
        const enum varve_status status = request_checkpoint(job, &timed_out);
        if (status == VARVE_OK)
            return status;

        /* The peer responds with "busy" while it makes a checkpoint. After one timeout it may be
         * doing that, or hang, and the next request tells which. Give up after two in a row. */
        const bool is_busy = strcmp(varve_client_failure(job->download.client)->code, "busy") == 0;
        const bool may_be_at_work = is_busy || (timed_out && !last_timed_out);
        if (!may_be_at_work || atomic_load(transfer->stop_requested) || monotonic_ms() > until_ms)
            return request_failed(job, status);

        if (is_busy && !is_logged) {
            log_write(
                transfer->log, VARVE_LOG_INFO,
                "waiting for %s to create a checkpoint, which requires reading its whole store",
                transfer->url);
            is_logged = true;
        }
        last_timed_out = timed_out;
        sleep_us(ASK_AGAIN_MS * 1000);
    }
}

static enum varve_status get_file_list(struct transfer_job *job)
{
    RETURN_UNLESS_OK(await_checkpoint(job));
    if (!list_is_of_store(&job->list))
        return peer_failed(job, VARVE_CORRUPT, "its file list does not describe a store");
    return VARVE_OK;
}

static void job_deinit(struct transfer_job *job)
{
    store_dir_close(&job->dir);
    download_list_deinit(&job->list);
    download_list_deinit(&job->previous);
    varve_client_close(job->download.client);
}

enum varve_status snapshot_transfer_probe(struct snapshot_transfer *transfer,
                                          struct varve_error *ret_error)
{
    struct transfer_job job = {.transfer = transfer, .error = ret_error};
    enum varve_status status = open_client(&job);
    if (status == VARVE_OK)
        status = get_file_list(&job);

    /* The peer's sizes are not trusted, so the sum saturates instead of overflowing. */
    uint64_t bytes = 0;
    for (size_t i = 0; status == VARVE_OK && i < job.list.count; i++)
        bytes += min_u64(job.list.files[i].bytes, UINT64_MAX - bytes);
    transfer->checkpoint_bytes = bytes;
    job_deinit(&job);
    return status;
}

/* The directory */

/* Replaces CURRENT by a placeholder, so that the directory counts as an unfinished transfer, and no
 * longer as a store. */
static enum varve_status write_placeholder(const struct store_dir *dir,
                                           struct varve_error *ret_error)
{
    char path[FILENAME_BYTES_MAX] = "";

    /* The disk may be full, so first remove the checkpoints and the reserve file, if there is
     * one. */
    enum varve_status status = checkpoints_clear(dir->path);
    if (status == VARVE_OK)
        status = filename_path(path, dir->path, FILE_RESERVE, 0);
    if (status == VARVE_OK)
        status = env_remove(dir->env, path);
    if (status == VARVE_OK || status == VARVE_NOT_FOUND)
        status = filename_path(path, dir->path, FILE_CURRENT, 0);
    if (status == VARVE_OK)
        status = env_replace_file(dir->env, dir->path, path, varve_slice_str(CURRENT_IN_TRANSFER));
    return explain_disk_status(ret_error, status, dir->path);
}

enum varve_status snapshot_transfer_discard_store(const char *data_dir,
                                                  struct varve_error *ret_error)
{
    struct store_dir dir = {0};
    enum varve_status status =
        store_dir_open(&dir, env_posix(), data_dir, /* create */ false, ret_error);
    if (status == VARVE_OK)
        status = write_placeholder(&dir, ret_error);
    store_dir_close(&dir);
    return status;
}

/* Creates and locks the data directory, and marks it as an unfinished transfer. VARVE_INVALID: it
 * cannot be used, for example because it holds a store. */
static enum varve_status prepare_dir(struct transfer_job *job)
{
    uint64_t manifest_id = 0;
    enum varve_status status = store_dir_open(&job->dir, env_posix(), job->transfer->data_dir,
                                              /* create */ true, job->error);
    if (status == VARVE_NOT_FOUND) /* it cannot be created */
        return VARVE_INVALID;
    RETURN_UNLESS_OK(status);

    /* That store is this transfer's own. A repeated sync proves nothing, so install it again. */
    if (job->transfer->has_unsynced_store) {
        RETURN_UNLESS_OK(write_placeholder(&job->dir, job->error));
        job->transfer->has_unsynced_store = false;
        return VARVE_OK;
    }

    struct store_files files = {.env = job->dir.env, .dir = job->dir.path};
    status = explain_disk_status(job->error, store_scan_read(files.env, files.dir, &files.scan),
                                 files.dir);
    if (status == VARVE_OK)
        status = store_check_current(&files, &manifest_id, job->error);
    store_scan_deinit(&files.scan);

    /* There is no store (VARVE_NOT_FOUND), or only an earlier transfer (VARVE_INVALID). */
    if (status == VARVE_NOT_FOUND || status == VARVE_INVALID)
        return write_placeholder(&job->dir, job->error);

    /* Never overwrite a store, not even one that is damaged or of a newer release. */
    if (status == VARVE_OK || status == VARVE_CORRUPT || status == VARVE_UNSUPPORTED)
        return error_set_path(job->error, VARVE_INVALID, job->dir.path,
                              "it already contains a store");
    return status;
}

/* Writes the path to which a listed file is downloaded. CURRENT gets a temporary name until the
 * end. */
static enum varve_status path_of(const struct transfer_job *job, const char *name,
                                 char ret_path[FILENAME_BYTES_MAX])
{
    enum file_kind kind = FILE_CURRENT;
    uint64_t id = 0;
    (void)filename_parse(name, &kind, &id);
    return filename_path(ret_path, job->dir.path,
                         kind == FILE_CURRENT ? FILE_CURRENT_TEMPORARY : kind, id);
}

/* Removes the file `name` from the data directory, unless the peer lists it with the same size. A
 * callback of env_list. */
static enum varve_status remove_if_stale(void *context, const char *name)
{
    const struct transfer_job *job = context;
    const struct download_file *file = download_list_find(&job->list, name);
    char path[FILENAME_BYTES_MAX];
    struct env_file_info info = {0};
    enum file_kind kind = FILE_CURRENT;
    uint64_t id = 0;

    /* Keep what is not ours, the placeholder in CURRENT, the lock, and the folder of lost files. */
    if (!filename_parse(name, &kind, &id) || kind == FILE_CURRENT || kind == FILE_LOCK ||
        kind == FILE_LOST_DIR)
        return VARVE_OK;
    enum varve_status status = filename_path(path, job->dir.path, kind, id);
    if (status == VARVE_OK)
        status = env_info(job->dir.env, path, &info);
    if (status == VARVE_OK && (file == NULL || file->bytes != info.size_bytes))
        status = env_remove(job->dir.env, path);
    return status == VARVE_NOT_FOUND ? VARVE_OK : status;
}

/* Downloads a listed file to `path`, unless a file with the right checksum is there. */
static enum varve_status fetch_file(struct transfer_job *job, const struct download_file *file,
                                    const char *path)
{
    const enum varve_status status = download_file(&job->download, &job->list, file, path);
    if (status != VARVE_OK)
        return request_failed(job, status);
    return VARVE_OK;
}

/* True if the previous round has already downloaded or verified this very file. */
static bool is_in_place(const struct transfer_job *job, const struct download_file *file)
{
    const struct download_file *same =
        job->previous.count > 0 ? download_list_find(&job->previous, file->name) : NULL;
    return same != NULL && same->bytes == file->bytes && same->crc == file->crc;
}

/* Makes the files in the data directory equal to those in the peer's list. */
static enum varve_status fetch_files(struct transfer_job *job)
{
    char path[FILENAME_BYTES_MAX] = "";
    struct env_file_info info = {0};
    bool *was_here = calloc(job->list.count, sizeof *was_here);
    if (was_here == NULL)
        return explain_disk_status(job->error, status_raise(VARVE_NO_MEMORY), job->dir.path);

    /* Remove the files that cannot be right, and download the missing ones. */
    enum varve_status status = env_list(job->dir.env, job->dir.path, remove_if_stale, job);
    status = explain_disk_status(job->error, status, job->dir.path);
    for (size_t i = 0; status == VARVE_OK && i < job->list.count; i++) {
        status = explain_disk_status(job->error, path_of(job, job->list.files[i].name, path), path);
        was_here[i] = status == VARVE_OK && env_info(job->dir.env, path, &info) == VARVE_OK;
        if (status == VARVE_OK && !was_here[i])
            status = fetch_file(job, &job->list.files[i], path);
    }

    /* Verify the files that were here before, and replace those that differ. This comes last,
     * because it may take longer than the peer keeps an unused checkpoint. */
    for (size_t i = 0; status == VARVE_OK && i < job->list.count; i++) {
        if (!was_here[i] || is_in_place(job, &job->list.files[i]))
            continue;
        status = path_of(job, job->list.files[i].name, path);
        if (status == VARVE_OK)
            status = fetch_file(job, &job->list.files[i], path);
    }
    free(was_here);
    return status;
}

/* Downloads a checkpoint of the peer. If by then the log has been trimmed beyond it, repeats that
 * with a new one, of which only the changed files are needed. */
static enum varve_status fetch_in_rounds(struct transfer_job *job)
{
    const struct snapshot_transfer *transfer = job->transfer;
    for (;;) {
        RETURN_UNLESS_OK(get_file_list(job));
        RETURN_UNLESS_OK(fetch_files(job));
        if (transfer->is_too_old == NULL || !transfer->is_too_old(transfer->context))
            return VARVE_OK;

        download_list_deinit(&job->previous);
        job->previous = job->list;
        job->list = (struct download_list){0};
    }
}

/* Checks the downloaded manifest, tables and WAL as opening them would, so that a bad copy never
 * becomes this node's store. */
static enum varve_status check_replica(struct transfer_job *job, const struct store_files *files,
                                       uint64_t manifest_id)
{
    struct manifest_state state = {0};
    struct manifest_replay manifest = {.state = &state};
    struct wal_replay log = {.env = files->env, .dir = files->dir, .state = &state};
    struct varve_error error = {.text = "its checkpoint cannot be checked"};
    uint64_t torn_offset = UINT64_MAX;

    enum varve_status status = manifest_state_init(&state);
    if (status == VARVE_OK)
        status = store_check_manifest(files, manifest_id, &manifest, &torn_offset, &error);

    /* A checkpoint is a cleanly closed replica with a whole manifest, and with the cluster's
     * history. */
    if (status == VARVE_OK &&
        (!state.replica || state.copy || !state.clean_shutdown || torn_offset != UINT64_MAX ||
         state.history != job->transfer->history))
        status =
            error_set(&error, VARVE_CORRUPT, "its checkpoint is not a replica of this cluster");
    if (status == VARVE_OK)
        status = store_check_tables(files->env, files->dir, state.version, &error);
    if (status == VARVE_OK)
        status = wal_replay_all(&log, files, NULL, &error);
    manifest_replay_deinit(&manifest);
    manifest_state_deinit(&state);
    if (status != VARVE_OK)
        return peer_failed(job, status, error.text);
    return VARVE_OK;
}

/* Checks the downloaded files, and makes them this node's store by renaming the peer's CURRENT over
 * the placeholder. */
static enum varve_status install_current(struct transfer_job *job)
{
    char temporary[FILENAME_BYTES_MAX], current[FILENAME_BYTES_MAX];
    struct store_files files = {.env = job->dir.env, .dir = job->dir.path};
    struct buf text = {0};
    uint64_t manifest_id = 0;

    /* The peer's CURRENT, which still has a temporary name, names the manifest. */
    enum varve_status status = path_of(job, "CURRENT", temporary);
    if (status == VARVE_OK)
        status = env_read_file(files.env, temporary, CURRENT_BYTES_MAX, &text);
    if (status == VARVE_OK)
        status = current_decode(text.data, text.size, &manifest_id);
    buf_deinit(&text);
    if (status == VARVE_OK)
        status = store_scan_read(files.env, files.dir, &files.scan);
    if (status != VARVE_OK)
        return explain_disk_status(job->error, status, temporary);

    status = check_replica(job, &files, manifest_id);
    store_scan_deinit(&files.scan);
    RETURN_UNLESS_OK(status);

    /* The names of all other files must be durable before CURRENT makes them a store. */
    status = filename_path(current, files.dir, FILE_CURRENT, 0);
    if (status == VARVE_OK)
        status = env_sync_dir(files.env, files.dir);
    RETURN_UNLESS_OK(explain_disk_status(job->error, status, files.dir));

    /* Even a rename that reports a failure may have taken effect. */
    status = env_rename(files.env, temporary, current);
    if (status == VARVE_OK)
        status = env_sync_dir(files.env, files.dir);
    job->transfer->has_unsynced_store = status != VARVE_OK;
    return explain_disk_status(job->error, status, files.dir);
}

enum varve_status snapshot_transfer_run(struct snapshot_transfer *transfer,
                                        struct varve_error *ret_error)
{
    struct transfer_job job = {.transfer = transfer, .error = ret_error};
    enum varve_status status = prepare_dir(&job);
    if (status == VARVE_OK)
        status = open_client(&job);
    if (status == VARVE_OK)
        status = fetch_in_rounds(&job);
    if (status == VARVE_OK)
        status = install_current(&job);
    job_deinit(&job);
    return status;
}
