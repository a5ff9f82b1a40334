/* Only workers access the folder, because it may be on a disk that does not respond. */
#include "service/backup/backup_dir.h"

#include <dirent.h>
#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include <varve/client.h>
#include <varve/stats.h>

#include "base/buf.h"
#include "base/minmax.h"
#include "base/slice.h"
#include "cluster/transfer/peer_checkpoints.h"
#include "cluster/transfer/served_files.h"
#include "engine/backup/backup.h"
#include "os/clock.h"
#include "os/env.h"
#include "service/state/node.h"
#include "service/state/service.h"

#define BASE_DIGITS 16u /* the hexadecimal digits in the name of a base */

static void log_failure(const struct service *service, const char *what, const char *name,
                        enum varve_status status, const struct varve_error *error)
{
    logger_print(service->logger, VARVE_LOG_WARNING, "%s %s failed: %s: %s%s%s", what, name,
                 varve_status_text(status), error->path, error->path[0] != '\0' ? ": " : "",
                 error->text);
}

static enum varve_status path_make(const struct service *service, const char *name,
                                   struct buf *path)
{
    buf_clear(path);
    return buf_append_format(path, "%s/%s", service->config->backup_dir, name);
}

bool backup_name_is_base(const char *name)
{
    if (!backup_name_is_offsite(name))
        return false;
    const char *digits = name + strlen(VARVE_CLIENT_OFFSITE_PREFIX);
    return strlen(digits) == BASE_DIGITS && strspn(digits, "0123456789abcdef") == BASE_DIGITS;
}

static enum varve_status base_path_make(const struct service *service, const char *name,
                                        struct buf *path)
{
    char text[FILENAME_BYTES_MAX];
    RETURN_UNLESS_OK(checkpoints_path(text, service->config->data_dir, name));
    buf_clear(path);
    return buf_append_format(path, "%s", text);
}

/* Fails with VARVE_NO_SPACE unless a tenth of the disk of `dir` stays free after copies of `bytes`.
 * The store may need that room, and so may whatever else is on that disk. */
static enum varve_status check_room(const char *dir, uint64_t bytes, struct varve_error *ret_error)
{
    uint64_t free_bytes = 0, total_bytes = 0;
    const enum varve_status status = env_space(env_posix(), dir, &free_bytes, &total_bytes);
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, dir, "cannot read its free space: %s",
                              status_reason(status));

    /* Some network file systems report no size. */
    if (total_bytes == 0 || bytes <= left_of(free_bytes, total_bytes / 10))
        return VARVE_OK;
    return error_set_path(
        ret_error, VARVE_NO_SPACE, dir,
        "using %" PRIu64
        " MiB more would leave less than a tenth of the disk free (free now: %" PRIu64
        " of %" PRIu64 " MiB)",
        bytes >> 20, free_bytes >> 20, total_bytes >> 20);
}

/* Creates the backup at `path` from hard links. If that is impossible, says why in `ret_note`, and
 * copies the store if the disk has room. */
static enum varve_status link_or_copy(struct service *service, const char *name, const char *path,
                                      unsigned flags, struct varve_backup_info *ret_info,
                                      char ret_note[BACKUP_NOTE_BYTES],
                                      struct varve_error *ret_error)
{
    struct varve_db *db = service_db(service);
    enum varve_status status =
        varve_backup_create(db, path, flags | VARVE_BACKUP_LINKS_ONLY, ret_info, ret_error);
    if (status != VARVE_UNSUPPORTED)
        return status;

    /* VARVE_UNSUPPORTED: hard links are impossible, for example between two mounts. */
    snprintf(ret_note, BACKUP_NOTE_BYTES,
             "the backup is a full copy because the store's files cannot be hard-linked (%.60s)",
             ret_error->text);
    logger_print(service->logger, VARVE_LOG_INFO, "backup %s: %s", name, ret_note);

    /* Copies that are still running count with their full size. Otherwise several of them could
     * each count on the same free space. */
    struct varve_stats stats = {0};
    varve_stats_read(db, &stats);
    const uint64_t bytes = stats.table_bytes + stats.wal_live_bytes;
    const uint64_t running = atomic_fetch_add(&service->backups.copying_bytes, bytes);
    const char *dir =
        backup_name_is_base(name) ? service->config->data_dir : service->config->backup_dir;
    status = check_room(dir, running + bytes, ret_error);
    if (status == VARVE_OK)
        status = varve_backup_create(db, path, flags, ret_info, ret_error);
    else
        snprintf(ret_note + strlen(ret_note), BACKUP_NOTE_BYTES - strlen(ret_note),
                 ", and was rejected: %.120s", ret_error->text);
    atomic_fetch_sub(&service->backups.copying_bytes, bytes);
    return status;
}

enum varve_status backup_dir_make(struct service *service, const char *name, unsigned flags,
                                  bool is_stale, struct varve_backup_info *ret_info,
                                  char ret_note[BACKUP_NOTE_BYTES])
{
    struct buf path = {0};
    struct varve_error error = {.offset = STATUS_NO_OFFSET};
    ret_note[0] = '\0';

    /* A base of `varve backup to` is staged in the store's folder; all others go to backup_dir. */
    enum varve_status status = VARVE_OK;
    struct peer_checkpoint *slot = NULL;
    if (backup_name_is_base(name)) {
        RETURN_UNLESS_OK(checkpoints_reserve_base(&service->checkpoints, name, &slot));
        status = base_path_make(service, name, &path);
        if (status == VARVE_OK)
            status = checkpoints_make_folder(service->config->data_dir, &error);
    } else {
        status = path_make(service, name, &path);
    }

    if (status == VARVE_OK && !is_stale)
        status = service_wait_for_barrier(service);
    if (status == VARVE_OK)
        status =
            link_or_copy(service, name, (const char *)path.data, flags, ret_info, ret_note, &error);
    buf_deinit(&path);
    if (slot != NULL)
        checkpoints_publish(&service->checkpoints, slot, status);
    if (status != VARVE_OK) {
        log_failure(service, "backup", name, status, &error);
        return status;
    }

    /* An offsite backup is removed after its upload, so it does not count as the newest. */
    if (!backup_name_is_offsite(name))
        atomic_store(&service->backups.newest_ms, env_wall_ms(env_posix()));
    logger_print(service->logger, VARVE_LOG_INFO,
                 "backup %s: revision %" PRIu64 ", %" PRIu64 " files, %" PRIu64 " bytes", name,
                 ret_info->revision, ret_info->files, ret_info->bytes);
    return VARVE_OK;
}

/* Raises `*newest_ms` to the time of the newest backup of this store in backup_dir. A backup does
 * not count if it cannot be read, or if it has another history or a higher revision. */
static enum varve_status find_newest(struct service *service, uint64_t *newest_ms)
{
    struct varve_stats stats = {0};
    varve_stats_read(service_db(service), &stats);
    DIR *dir = opendir(service->config->backup_dir);
    if (dir == NULL)
        return status_of_errno(errno);

    struct buf path = {0};
    enum varve_status status = VARVE_OK;
    for (struct dirent *entry = readdir(dir); status == VARVE_OK && entry != NULL;
         entry = readdir(dir)) {
        const char *name = entry->d_name;
        struct varve_backup_info info = {0};
        if (!backup_name_is_valid(varve_slice_str(name)) || backup_name_is_offsite(name))
            continue;
        status = path_make(service, name, &path);
        if (status != VARVE_OK ||
            varve_backup_read((const char *)path.data, &info, NULL) != VARVE_OK)
            continue;
        if (info.history == stats.history && info.revision <= stats.revision)
            *newest_ms = max_u64(*newest_ms, info.store_time_ms);
    }
    buf_deinit(&path);
    closedir(dir);
    return status;
}

/* Writes the path of the existing backup `name` to `path`. Any folder with a file BACKUP counts as
 * a backup, even a damaged one. VARVE_NOT_FOUND: there is none. */
static enum varve_status find_backup_path(const struct service *service, const char *name,
                                          struct buf *path)
{
    /* A base of `varve backup to` is staged in the store's folder. */
    if (backup_name_is_base(name)) {
        RETURN_UNLESS_OK(base_path_make(service, name, path));
        return access((const char *)path->data, F_OK) == 0 ? VARVE_OK : VARVE_NOT_FOUND;
    }

    RETURN_UNLESS_OK(path_make(service, name, path));
    RETURN_UNLESS_OK(buf_append_format(path, "/" BACKUP_LIST_NAME));
    if (access((const char *)path->data, F_OK) == 0)
        return path_make(service, name, path); /* again, without the file's name */
    if (errno == ENOENT || errno == ENOTDIR)
        return VARVE_NOT_FOUND;
    return status_of_errno(errno);
}

enum varve_status backup_dir_remove(struct service *service, const char *name)
{
    struct buf path = {0};
    struct varve_error error = {.offset = STATUS_NO_OFFSET};
    enum varve_status status = find_backup_path(service, name, &path);
    if (status == VARVE_OK)
        status = varve_backup_remove((const char *)path.data, &error);
    if (status != VARVE_OK && status != VARVE_NOT_FOUND)
        log_failure(service, "removing backup", name, status, &error);
    else if (backup_name_is_base(name))
        checkpoints_remove(&service->checkpoints, name); /* frees its slot */
    buf_deinit(&path);
    return status;
}

/* Examines backup_dir once after the start, on a worker: removes incomplete backups, finds the time
 * of the newest backup, and warns if the folder is not usable. */
static void run_startup_scan(struct thread_job *job)
{
    struct service *service = container_of(job, struct service, backups.scan);
    const char *dir = service->config->backup_dir;
    uint64_t removed = 0, newest_ms = 0;
    enum varve_status status = varve_backup_clear(dir, &removed);
    if (status == VARVE_OK)
        status = find_newest(service, &newest_ms);
    if (status == VARVE_OK && access(dir, W_OK | X_OK) != 0)
        status = status_of_errno(errno);
    if (status != VARVE_OK)
        logger_print(service->logger, VARVE_LOG_WARNING, "backup_dir = %s cannot be used: %s", dir,
                     status == VARVE_NOT_FOUND ? "the directory does not exist"
                                               : status_reason(status));
    else if (removed > 0)
        logger_print(service->logger, VARVE_LOG_INFO,
                     "removed %" PRIu64 " incomplete backups from %s", removed, dir);

    /* Set newest_ms only if it is still 0: a client may have made a newer backup meanwhile. */
    uint64_t none = 0;
    atomic_compare_exchange_strong(&service->backups.newest_ms, &none, newest_ms);
}

void backup_dir_clear_staged(const struct service *service)
{
    const enum varve_status status = checkpoints_clear(service->config->data_dir);
    if (status != VARVE_OK)
        logger_print(service->logger, VARVE_LOG_WARNING,
                     "cannot remove the old checkpoints in %s: %s", service->config->data_dir,
                     status_reason(status));
}

static void run_expiry(struct thread_job *job)
{
    struct service *service = container_of(job, struct service, backups.expiry);
    checkpoints_expire(&service->checkpoints, monotonic_ms());
    atomic_store(&service->backups.is_expiring, false);
}

void backup_dir_expire_staged(struct service *service)
{
    if (atomic_exchange(&service->backups.is_expiring, true))
        return;
    service->backups.expiry = (struct thread_job){.run = run_expiry, .priority = THREAD_JOB_LOW};
    thread_pool_submit(service->workers, &service->backups.expiry);
}

void backup_dir_open(struct service *service)
{
    if (service->config->backup_dir[0] == '\0')
        return;
    service->backups.scan =
        (struct thread_job){.run = run_startup_scan, .priority = THREAD_JOB_LOW};
    thread_pool_submit(service->workers, &service->backups.scan);
}

/* For clients */

/* Appends the description of the backup `name` to the JSON array `*backups`. Appends nothing if
 * `name` is no backup, and marks one that cannot be read as "unreadable". `path` is scratch
 * space. */
static enum varve_status append_backup_json(const struct service *service, const char *name,
                                            struct buf *path, json_t **backups)
{
    struct varve_backup_info info = {0};
    struct varve_error error = {.offset = STATUS_NO_OFFSET};
    if (!backup_name_is_valid(varve_slice_str(name)))
        return VARVE_OK;

    enum varve_status status = find_backup_path(service, name, path);
    if (status == VARVE_OK)
        status = varve_backup_read((const char *)path->data, &info, &error);
    if (status == VARVE_NOT_FOUND)
        return VARVE_OK;
    if (status == VARVE_NO_MEMORY || status == VARVE_NO_FILES)
        return status; /* a limit of this process, which says nothing about the backup */

    json_t *entry = json_object();
    tree_set(&entry, "name", tree_text(name));
    if (status == VARVE_OK) {
        tree_set(&entry, "created_at", tree_uint(info.store_time_ms / 1000));
        tree_set(&entry, "revision", tree_uint(info.revision));
        tree_set(&entry, "files", tree_uint(info.files));
        tree_set(&entry, "bytes", tree_uint(info.bytes));
    } else {
        log_failure(service, "reading backup", name, status, &error);
        tree_set(&entry, "unreadable", json_boolean(true));
    }
    tree_append(backups, entry);
    return VARVE_OK;
}

static int is_not_lost_and_found(const struct dirent *entry)
{
    return strcmp(entry->d_name, "lost+found") != 0;
}

static int is_base_entry(const struct dirent *entry)
{
    return backup_name_is_base(entry->d_name);
}

/* Appends the backups among the entries of `dir` that pass the filter. */
static enum varve_status append_folder_json(const struct service *service, const char *dir,
                                            int (*filter)(const struct dirent *entry),
                                            json_t **backups)
{
    struct dirent **entries = NULL;
    struct buf path = {0};
    const int count = scandir(dir, &entries, filter, alphasort);
    enum varve_status status = count >= 0 ? VARVE_OK : status_of_errno(errno);
    for (int i = 0; i < count; i++) {
        if (status == VARVE_OK)
            status = append_backup_json(service, entries[i]->d_name, &path, backups);
        free(entries[i]);
    }
    free(entries);
    buf_deinit(&path);
    return status;
}

enum varve_status backup_dir_list(const struct service *service, struct buf *out)
{
    const char *dir = service->config->backup_dir;
    char bases[FILENAME_BYTES_MAX];
    json_t *backups = json_array();
    enum varve_status status = append_folder_json(service, dir, is_not_lost_and_found, &backups);

    /* Also list the staged bases of `varve backup to`. Each keeps old tables on the disk, so
     * the operator has to see it. */
    if (status == VARVE_OK)
        status = checkpoints_path(bases, service->config->data_dir, "");
    if (status == VARVE_OK && access(bases, F_OK) == 0)
        status = append_folder_json(service, bases, is_base_entry, &backups);
    if (status == VARVE_OK)
        return tree_write(json_pack("{s:o}", "backups", backups), out);

    json_decref(backups);
    logger_print(service->logger, VARVE_LOG_WARNING, "cannot list backup_dir = %s: %s", dir,
                 status_reason(status));

    /* A missing folder is a fault of the server; VARVE_NOT_FOUND would mean a missing backup. */
    return status == VARVE_NOT_FOUND ? VARVE_IO : status;
}

/* A backup whose list of files has been read. */
struct loaded_backup {
    struct buf path; /* of the backup */
    struct buf text; /* the content of its file BACKUP */
    struct backup_list list;
};

static void loaded_backup_deinit(struct loaded_backup *backup)
{
    buf_deinit(&backup->path);
    buf_deinit(&backup->text);
    backup_list_deinit(&backup->list);
}

/* Finds the backup `name`, and reads its list of files. Logs any failure but VARVE_NOT_FOUND. Call
 * loaded_backup_deinit in any case. */
static enum varve_status load_backup(const struct service *service, const char *name,
                                     struct loaded_backup *backup)
{
    struct varve_error error = {.offset = STATUS_NO_OFFSET};
    enum varve_status status = find_backup_path(service, name, &backup->path);
    if (status == VARVE_OK)
        status =
            backup_read_list(env_posix(), (const char *)backup->path.data, &backup->list, &error);
    if (status == VARVE_OK) /* a list has only one encoding, so this gives the same text */
        status = backup_list_encode(&backup->list, &backup->text);
    if (status != VARVE_OK && status != VARVE_NOT_FOUND)
        log_failure(service, "reading backup", name, status, &error);
    return status;
}

enum varve_status backup_dir_describe(const struct service *service, const char *name,
                                      struct buf *out)
{
    struct loaded_backup backup = {0};
    char absolute[PATH_MAX];
    enum varve_status status = load_backup(service, name, &backup);
    if (status == VARVE_OK) {
        const char *path = (const char *)backup.path.data;
        json_t *body = json_object();
        tree_set(&body, "id", tree_text(name));
        tree_set(&body, "path", tree_text(realpath(path, absolute) != NULL ? absolute : path));
        tree_set(&body, "files", served_files_describe(&backup.list, buf_slice(&backup.text)));
        status = tree_write(body, out);
    }
    loaded_backup_deinit(&backup);
    return status;
}

enum varve_status backup_dir_open_file(const struct service *service, const char *name,
                                       struct varve_slice file, int *ret_fd, uint64_t *ret_bytes)
{
    struct loaded_backup backup = {0};
    enum varve_status status = load_backup(service, name, &backup);
    const struct backup_file *found = served_files_find(&backup.list, file);
    *ret_bytes = found != NULL ? found->bytes : backup.text.size;

    /* `file` comes from the client, so only the listed files and the list itself are served. */
    if (status == VARVE_OK && found == NULL && !slice_is(file, BACKUP_LIST_NAME))
        status = VARVE_NOT_FOUND;
    if (status == VARVE_OK)
        status = served_files_open((const char *)backup.path.data, file, ret_fd);
    loaded_backup_deinit(&backup);
    return status;
}

bool backup_name_is_offsite(const char *name)
{
    return slice_begins(varve_slice_str(name), varve_slice_str(VARVE_CLIENT_OFFSITE_PREFIX));
}

static bool is_name_character(uint8_t c)
{
    return (c >= '0' && c <= '9') || (c >= 'A' && c <= 'Z') || (c >= 'a' && c <= 'z') || c == '.' ||
           c == '_' || c == '-' || c == ':' || c == '+';
}

bool backup_name_is_valid(struct varve_slice name)
{
    /* Without a slash or a leading dot, a name cannot lead out of the folder. */
    if (name.size == 0 || name.size >= BACKUP_NAME_BYTES || name.data[0] == '.')
        return false;
    for (size_t i = 0; i < name.size; i++) {
        if (!is_name_character(name.data[i]))
            return false;
    }

    /* The engine would take such a backup for an unfinished one, and remove it. */
    static const char reserved[] = ".partial";
    const size_t tail = sizeof reserved - 1;
    return name.size < tail || memcmp(name.data + name.size - tail, reserved, tail) != 0;
}
