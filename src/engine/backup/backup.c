/*
 * A backup is a checkpoint with a list of files. Its content is not trusted, because it may have
 * been copied by any means.
 */
#include "engine/backup/backup.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "engine/backup/checkpoint.h"
#include "engine/backup/staged_dir.h"
#include "engine/core/core.h"
#include "engine/core/file_copy.h"
#include "engine/recovery/verify.h"
#include "format/backup_list.h"
#include "format/manifest_log.h"

static void info_fill(const struct backup_list *list, struct varve_backup_info *ret_info)
{
    if (ret_info == NULL)
        return;
    *ret_info = (struct varve_backup_info){
        .revision = list->revision,
        .store_time_ms = list->store_time_ms,
        .files = list->count,
    };
    for (size_t i = 0; i < list->count; i++)
        ret_info->bytes += list->files[i].bytes;
}

static enum varve_status list_path(struct buf *path, const char *dir)
{
    buf_clear(path);
    return buf_append_format(path, "%s/" BACKUP_LIST_NAME, dir);
}

static int file_compare(const void *a, const void *b)
{
    uint64_t x = ((const struct backup_file *)a)->id, y = ((const struct backup_file *)b)->id;
    return (x > y) - (x < y);
}

/* Adds an entry for a file in `dir` to the list. The entry's size and checksum cover the first
 * `bytes` bytes of the file, or the whole file if `bytes` is 0. */
static enum varve_status list_add(struct env *env, const char *dir, struct backup_list *list,
                                  const struct file_watch *watch, enum file_kind kind, uint64_t id,
                                  uint64_t bytes)
{
    char path[FILENAME_BYTES_MAX];
    struct backup_file file = {.kind = kind, .id = id, .bytes = bytes};
    struct env_file_info info = {0};

    RETURN_UNLESS_OK(filename_path(path, dir, kind, id));
    if (bytes == 0) {
        RETURN_UNLESS_OK(env_info(env, path, &info));
        file.bytes = info.size_bytes;
    }
    RETURN_UNLESS_OK(file_checksum(env, path, file.bytes, watch, &file.crc));
    return backup_list_add(list, &file);
}

/* Adds a table to the list. Tables never change, so one that an earlier backup lists is not read
 * again. If it has been damaged since, it does not match its listed checksum, and whoever receives
 * the copy notices that. */
static enum varve_status list_add_table(struct core *core, const char *dir,
                                        const struct checkpoint *checkpoint,
                                        const struct manifest_table *table,
                                        const struct backup_list *earlier, struct backup_list *list)
{
    const struct backup_file *known = backup_list_find_table(earlier, table->file_id);
    if (known != NULL)
        return backup_list_add(list, known);

    const struct file_watch watch = checkpoint_watch(core);
    RETURN_UNLESS_OK(core_check_interrupted(core));
    return list_add(checkpoint->env, dir, list, &watch, FILE_TABLE, table->file_id,
                    table->file_bytes);
}

/* True if `table` may be left out of the list: this is a salvage backup, the table is quarantined,
 * and `status` says that its file is missing. */
static bool may_be_left_out(const struct checkpoint *checkpoint, const struct table *table,
                            enum varve_status status)
{
    return checkpoint->salvage && table_is_quarantined(table) && status == VARVE_NOT_FOUND;
}

/* Lists the files of the checkpoint in `dir` with their sizes and checksums, in the order that a
 * restore needs: tables by id, WAL segments, the manifest, and CURRENT last. */
static enum varve_status list_fill(struct core *core, const char *dir,
                                   const struct checkpoint *checkpoint,
                                   const struct backup_list *earlier, struct backup_list *list)
{
    const struct manifest_state *state = &checkpoint->state;
    const struct file_watch watch = checkpoint_watch(core);
    struct env *env = checkpoint->env;

    list->revision = state->last_sequence;
    list->store_time_ms = state->wall_time_ms;

    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        for (size_t r = 0; r < state->version->levels[l].run_count; r++) {
            const struct run *run = &state->version->levels[l].runs[r];
            for (size_t t = 0; t < run->table_count; t++) {
                const enum varve_status status =
                    list_add_table(core, dir, checkpoint, &run->tables[t]->meta, earlier, list);
                if (status != VARVE_OK && !may_be_left_out(checkpoint, run->tables[t], status))
                    return status;
            }
        }
    if (list->count > 0)
        qsort(list->files, list->count, sizeof list->files[0], file_compare);

    for (size_t i = 0; i < state->sealed_count; i++)
        RETURN_UNLESS_OK(list_add(env, dir, list, &watch, FILE_WAL, state->sealed[i].segment_id,
                                  state->sealed[i].length));
    RETURN_UNLESS_OK(list_add(env, dir, list, &watch, FILE_MANIFEST, checkpoint->manifest_id, 0));
    return list_add(env, dir, list, &watch, FILE_CURRENT, 0, 0);
}

/* Writes the list to the file BACKUP in `dir`, durably. Refuses a list that is too long to be read
 * back. */
static enum varve_status list_write(struct env *env, const char *dir,
                                    const struct backup_list *list, struct varve_error *ret_error)
{
    struct buf text = {0}, path = {0};
    enum varve_status status = backup_list_encode(list, &text);
    if (status == VARVE_OK && text.size > BACKUP_LIST_BYTES_MAX)
        status = status_raise(VARVE_TOO_LARGE);
    if (status == VARVE_OK)
        status = list_path(&path, dir);
    if (status == VARVE_OK)
        status = env_replace_file(env, dir, (const char *)path.data, buf_slice(&text));
    buf_deinit(&text);
    buf_deinit(&path);
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, dir, "writing the list of files failed: %s",
                              status_reason(status));
    return VARVE_OK;
}

/* Changes the error's path from the backup's hard link to the store's own file, because the link is
 * removed with the unfinished backup. */
static void error_point_to_store(const struct core *core, const char *dir,
                                 struct varve_error *error)
{
    char name[64];
    size_t size = strlen(dir);
    if (error == NULL || strncmp(error->path, dir, size) != 0)
        return;
    snprintf(name, sizeof name, "%s", error->path + size);
    snprintf(error->path, sizeof error->path, "%.400s%s", core->dir, name);
}

enum varve_status backup_create(const struct checkpoint_source *source, const char *path,
                                struct backup_kind kind, struct varve_backup_info *ret_info,
                                struct varve_error *ret_error)
{
    struct staged_dir dir = {0};
    struct checkpoint checkpoint = {
        .salvage = kind.salvage, .is_replica = kind.is_replica, .links_only = kind.links_only};
    struct backup_list list = {0}, earlier = {0};
    struct core *core = source->core;

    /* Tables that an earlier backup lists are not read again. If its list cannot be read, continue
     * with an empty one. */
    if (kind.earlier_path != NULL &&
        backup_read_list(core->env, kind.earlier_path, &earlier, NULL) != VARVE_OK)
        backup_list_deinit(&earlier);

    COUNT(core->counters.copies, 1); /* counts the running ones */
    checkpoint_remove_leftovers(core, path);
    enum varve_status status = staged_dir_begin(&dir, core->env, path, ret_error);
    if (status == VARVE_OK)
        status = checkpoint_fill(source, &dir, &checkpoint, ret_error);

    /* Read every block, so that a backup does not preserve damage unnoticed. */
    if (status == VARVE_OK)
        status = store_verify_copy(core, source->tables, dir.env, dir.partial, kind.salvage,
                                   &earlier, ret_error);
    /* If the files are hard links, the damage is in the store itself. Name that file. */
    if (status == VARVE_CORRUPT && !checkpoint.must_copy)
        error_point_to_store(core, dir.partial, ret_error);

    /* The list makes the checkpoint a backup. Then the directory gets its final name. */
    if (status == VARVE_OK) {
        status = list_fill(core, dir.partial, &checkpoint, &earlier, &list);
        if (status != VARVE_OK)
            (void)error_set_path(ret_error, status, dir.partial,
                                 "reading the new backup failed: %s", status_reason(status));
    }
    if (status == VARVE_OK)
        status = list_write(dir.env, dir.partial, &list, ret_error);
    if (status == VARVE_OK)
        status = staged_dir_commit(&dir, ret_error);
    if (status == VARVE_OK && ret_info != NULL) {
        info_fill(&list, ret_info);
        ret_info->tables_damaged = checkpoint.state.version->quarantined_count;
        ret_info->history = checkpoint.state.history;
    }

    backup_list_deinit(&earlier);
    backup_list_deinit(&list);
    checkpoint_deinit(&checkpoint);
    staged_dir_end(&dir);
    atomic_fetch_sub_explicit(&core->counters.copies, 1, memory_order_relaxed);
    return status;
}

enum varve_status backup_read_list(struct env *env, const char *dir, struct backup_list *ret_list,
                                   struct varve_error *ret_error)
{
    struct buf path = {0}, text = {0};
    struct env_file_info info = {0};

    enum varve_status status = env_info(env, dir, &info);
    if (status == VARVE_NOT_FOUND)
        return error_set_path(ret_error, status, dir, "there is no backup here");
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, dir, "cannot be read: %s", status_reason(status));

    status = list_path(&path, dir);
    if (status != VARVE_OK)
        return error_no_memory(ret_error);
    const char *name = (const char *)path.data;
    status = env_read_file(env, name, BACKUP_LIST_BYTES_MAX, &text);
    if (status == VARVE_OK)
        status = backup_list_decode(buf_slice(&text), ret_list);

    if (status == VARVE_NOT_FOUND)
        status = error_set_path(
            ret_error, VARVE_CORRUPT, name,
            "is missing: the directory is not a backup, or the backup was not finished");
    else if (status == VARVE_UNSUPPORTED)
        status = error_set_path(ret_error, status, name,
                                "has an unknown format version; only " BACKUP_LIST_VERSION
                                " is supported");
    else if (status == VARVE_CORRUPT || status == VARVE_TOO_LARGE)
        status = error_set_path(ret_error, VARVE_CORRUPT, name,
                                "is damaged: it is not a valid list of backup files");
    else if (status != VARVE_OK)
        status =
            error_set_path(ret_error, status, name, "cannot be read: %s", status_reason(status));

    buf_deinit(&path);
    buf_deinit(&text);
    return status;
}

/* Copies a file of a backup from `path` into `to_dir`, and returns its checksum. CURRENT gets its
 * temporary name, so that the directory does not open as a store yet. */
static enum varve_status file_restore(struct env *env, const char *path, const char *to_dir,
                                      const struct backup_file *file, uint32_t *ret_crc)
{
    char to[FILENAME_BYTES_MAX];
    const enum file_kind kind = file->kind == FILE_CURRENT ? FILE_CURRENT_TEMPORARY : file->kind;
    RETURN_UNLESS_OK(filename_path(to, to_dir, kind, file->id));
    return file_copy(env, path, to, file->bytes, NULL, ret_crc);
}

/* Compares the size and the checksum of a backup's file with its entry in the list. If `to_dir` is
 * not NULL, copies the file there while it reads it. */
static enum varve_status file_check(struct env *env, const char *dir, const char *to_dir,
                                    const struct backup_file *file, struct varve_error *ret_error)
{
    char path[FILENAME_BYTES_MAX];
    struct env_file_info info = {0};
    uint32_t crc = 0;

    enum varve_status status = filename_path(path, dir, file->kind, file->id);
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, dir, "the path is too long");
    status = env_info(env, path, &info);
    if (status == VARVE_NOT_FOUND)
        return error_set_path(ret_error, VARVE_CORRUPT, path, "a backup file is missing");

    /* A WAL segment may be longer than listed. What follows its frames is preallocated, or from
     * before it was recycled. */
    const bool has_size =
        info.size_bytes == file->bytes || (file->kind == FILE_WAL && info.size_bytes > file->bytes);
    if (status == VARVE_OK && !has_size)
        return error_set_at(ret_error, VARVE_CORRUPT, path, info.size_bytes,
                            "the file has %" PRIu64 " bytes, not %" PRIu64, info.size_bytes,
                            file->bytes);

    if (status == VARVE_OK && to_dir == NULL)
        status = file_checksum(env, path, file->bytes, NULL, &crc);
    else if (status == VARVE_OK)
        status = file_restore(env, path, to_dir, file, &crc);
    if (status != VARVE_OK && to_dir == NULL)
        return error_set_path(ret_error, status, path, "reading it failed: %s",
                              status_reason(status));
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, path, "copying it to %s failed: %s", to_dir,
                              status_reason(status));

    if (crc != file->crc)
        return error_set_path(ret_error, VARVE_CORRUPT, path,
                              "the file is damaged: its checksum does not match the backup's list");
    return VARVE_OK;
}

enum varve_status backup_copy_file(struct env *env, const char *backup_path, const char *dir,
                                   const struct backup_file *file, struct varve_error *ret_error)
{
    return file_check(env, backup_path, dir, file, ret_error);
}

/* Checks that the files hold the revision recorded in the list, and have no torn tail. */
static enum varve_status revision_check(const char *path, const struct backup_list *list,
                                        const struct varve_verify_report *report,
                                        struct varve_error *ret_error)
{
    if (report->revision == list->revision && report->unfinished == 0)
        return VARVE_OK;
    return error_set_path(
        ret_error, VARVE_CORRUPT, path,
        "the backup has a torn tail or the wrong revision: its files are at revision %" PRIu64
        ", but its file list says %" PRIu64,
        report->revision, list->revision);
}

enum varve_status backup_verify(const char *path, struct env *env,
                                struct varve_backup_info *ret_info, struct varve_error *ret_error)
{
    struct backup_list list = {0};
    struct env_lock *lock = NULL;
    struct varve_verify_report report = {0};

    enum varve_status status = backup_read_list(env, path, &list, ret_error);
    if (status == VARVE_OK)
        status = store_lock_if_any(env, path, &lock, ret_error);
    for (size_t i = 0; status == VARVE_OK && i < list.count; i++)
        status = file_check(env, path, /* to_dir */ NULL, &list.files[i], ret_error);
    if (status == VARVE_OK)
        status = store_verify(env, path, NULL, NULL, &report, ret_error);
    if (status == VARVE_OK)
        status = revision_check(path, &list, &report, ret_error);
    if (status == VARVE_OK)
        info_fill(&list, ret_info);
    if (lock != NULL)
        env_unlock_file(env, lock);
    backup_list_deinit(&list);
    return status;
}

static enum varve_status history_from_edit(void *history, const struct manifest_edit *edit)
{
    if (edit->has_history)
        *(uint64_t *)history = edit->history;
    return VARVE_OK;
}

/* Reads the store's history id from the backup's manifest. Leaves `*history` unchanged if the
 * manifest has none. */
static enum varve_status history_read(struct env *env, const char *dir,
                                      const struct backup_list *list, uint64_t *history,
                                      struct varve_error *ret_error)
{
    char path[FILENAME_BYTES_MAX];
    const uint64_t id = backup_list_manifest(list)->id;
    uint64_t bad_offset = STATUS_NO_OFFSET;
    bool valid_follows = false;

    enum varve_status status = filename_path(path, dir, FILE_MANIFEST, id);
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, dir, "the path is too long");
    status = manifest_read(env, path, id, history_from_edit, history, &bad_offset, &valid_follows,
                           ret_error);
    /* A backup's manifest was complete when it was written, so even a torn last record is
     * damage. */
    if (status == VARVE_NOT_FOUND || (status == VARVE_OK && bad_offset != UINT64_MAX))
        return error_set_at(ret_error, VARVE_CORRUPT, path, bad_offset,
                            "the manifest of the backup is missing or damaged");
    return status;
}

/* Refuses a backup that this build could restore but not open. Any other problem of the manifest is
 * left to the restore, which reads it again and knows its checksum. */
static enum varve_status format_check(struct env *env, const char *dir,
                                      const struct backup_list *list, struct varve_error *ret_error)
{
    uint64_t history = 0;
    struct varve_error error = {0};
    if (history_read(env, dir, list, &history, &error) != VARVE_UNSUPPORTED)
        return VARVE_OK;

    if (ret_error != NULL)
        *ret_error = error;
    return VARVE_UNSUPPORTED;
}

/* Completes a restored store: once all its files are durable, renames the temporary CURRENT. */
static enum varve_status current_commit(struct env *env, const char *dir)
{
    char temporary[FILENAME_BYTES_MAX], current[FILENAME_BYTES_MAX];
    RETURN_UNLESS_OK(filename_path(temporary, dir, FILE_CURRENT_TEMPORARY, 0));
    RETURN_UNLESS_OK(filename_path(current, dir, FILE_CURRENT, 0));
    RETURN_UNLESS_OK(env_sync_dir(env, dir));
    RETURN_UNLESS_OK(env_rename(env, temporary, current));
    return env_sync_dir(env, dir);
}

/* Copies and checks all files of the backup in `from`, and then makes `to` a store. */
static enum varve_status files_restore(struct env *env, const char *from, const char *to,
                                       const struct backup_list *list,
                                       struct varve_error *ret_error)
{
    for (size_t i = 0; i < list->count; i++)
        RETURN_UNLESS_OK(file_check(env, from, to, &list->files[i], ret_error));
    const enum varve_status status = current_commit(env, to);
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, to, "syncing failed: %s", status_reason(status));
    return VARVE_OK;
}

enum varve_status backup_restore(const char *backup_path, const char *store_path, struct env *env,
                                 struct varve_backup_info *ret_info, struct varve_error *ret_error)
{
    struct backup_list list = {0};
    struct env_lock *lock = NULL;
    struct staged_dir dir = {0};

    enum varve_status status = backup_read_list(env, backup_path, &list, ret_error);
    if (status == VARVE_OK)
        status = store_lock_if_any(env, backup_path, &lock, ret_error);
    if (status == VARVE_OK)
        status = format_check(env, backup_path, &list, ret_error);
    if (status == VARVE_OK) {
        (void)staged_dir_sweep_beside(env, store_path); /* leftovers of interrupted restores */
        status = staged_dir_begin_in(&dir, env, store_path, ret_error);
        if (status == VARVE_OK)
            status = files_restore(dir.env, backup_path, dir.partial, &list, ret_error);
        if (status == VARVE_OK)
            status = staged_dir_commit(&dir, ret_error);
        staged_dir_end(&dir);
    }
    if (status == VARVE_OK)
        info_fill(&list, ret_info);
    if (lock != NULL)
        env_unlock_file(env, lock);
    backup_list_deinit(&list);
    return status;
}

enum varve_status backup_remove(const char *path, struct env *env, struct varve_error *ret_error)
{
    struct backup_list list = {0};
    struct env_lock *lock = NULL;

    /* The list and the lock only prove that this is a backup, and that nobody is using it. */
    enum varve_status status = backup_read_list(env, path, &list, ret_error);
    backup_list_deinit(&list);
    RETURN_UNLESS_OK(status);
    RETURN_UNLESS_OK(store_lock_if_any(env, path, &lock, ret_error));
    if (lock != NULL)
        env_unlock_file(env, lock);

    status = staged_dir_remove(env, path);
    if (status == VARVE_OK)
        return VARVE_OK;
    return error_set_path(ret_error, status, path, "cannot be removed: %s",
                          status == VARVE_EXISTS ? "other files remain in its .partial directory"
                                                 : status_reason(status));
}

enum varve_status varve_backup_remove(const char *path, struct varve_error *ret_error)
{
    return backup_remove(path, env_posix(), ret_error);
}

enum varve_status varve_backup_read(const char *path, struct varve_backup_info *ret_info,
                                    struct varve_error *ret_error)
{
    struct backup_list list = {0};
    uint64_t history = 0;
    enum varve_status status = backup_read_list(env_posix(), path, &list, ret_error);
    if (status == VARVE_OK)
        status = history_read(env_posix(), path, &list, &history, ret_error);
    if (status == VARVE_OK && ret_info != NULL) {
        info_fill(&list, ret_info);
        ret_info->history = history;
    }
    backup_list_deinit(&list);
    return status;
}

enum varve_status varve_backup_verify(const char *path, struct varve_backup_info *ret_info,
                                      struct varve_error *ret_error)
{
    return backup_verify(path, env_posix(), ret_info, ret_error);
}

enum varve_status varve_backup_restore(const char *backup_path, const char *store_path,
                                       struct varve_backup_info *ret_info,
                                       struct varve_error *ret_error)
{
    return backup_restore(backup_path, store_path, env_posix(), ret_info, ret_error);
}

enum varve_status varve_backup_clear(const char *dir, uint64_t *ret_count)
{
    return staged_dir_sweep(env_posix(), dir, ret_count);
}
