/*
 * A key's entries are only in tables whose bounds include it, and in the WAL. Range tombstones are
 * in the manifest and the WAL. So leaving out other tables changes nothing for that key.
 */
#include "engine/backup/partial_restore.h"

#include "engine/manifest/replay.h"
#include "format/format_version.h"
#include "format/manifest_log.h"

static bool overlaps(const struct manifest_table *table, struct varve_slice start,
                     struct varve_slice end)
{
    const struct varve_slice first = entry_user_key(buf_slice(&table->smallest));
    const struct varve_slice last = entry_user_key(buf_slice(&table->largest));
    return varve_slice_compare(last, start) >= 0 &&
           (end.size == 0 || varve_slice_compare(first, end) < 0);
}

/* Reads the manifest `id` at `path`, and puts the whole state that it describes into `edit`. */
static enum varve_status state_read(struct env *env, const char *path, uint64_t id,
                                    struct manifest_edit *edit, struct varve_error *ret_error)
{
    struct manifest_state state = {0};
    struct manifest_replay replay = {.state = &state};
    uint64_t bad_offset = UINT64_MAX;
    bool valid_follows = false;
    enum varve_status status = manifest_state_init(&state);
    if (status == VARVE_OK)
        status = manifest_read(env, path, id, manifest_replay_edit, &replay, &bad_offset,
                               &valid_follows, ret_error);
    if (status == VARVE_OK && bad_offset != UINT64_MAX) /* that of a backup is never torn */
        status = status_raise(VARVE_CORRUPT);
    if (status == VARVE_OK)
        status = manifest_replay_end(&replay, ret_error);
    if (status == VARVE_OK)
        status = manifest_state_to_edit(&state, replay.next_file_id, edit);
    edit->format = state.format;
    manifest_replay_deinit(&replay);
    manifest_state_deinit(&state);
    return status;
}

/* Drops the tables outside the range from `edit`. */
static void tables_drop(struct manifest_edit *edit, struct varve_slice start,
                        struct varve_slice end)
{
    size_t kept = 0;
    for (size_t i = 0; i < edit->added_count; i++) {
        if (overlaps(&edit->added[i], start, end))
            edit->added[kept++] = edit->added[i];
        else
            manifest_table_deinit(&edit->added[i]);
    }
    edit->added_count = kept;
}

/* Whether the store that `edit` describes needs this file, apart from its manifest and CURRENT. */
static bool is_needed(const struct manifest_edit *edit, const struct backup_file *file)
{
    for (size_t i = 0; file->kind == FILE_TABLE && i < edit->added_count; i++)
        if (edit->added[i].file_id == file->id)
            return true;
    return file->kind == FILE_WAL;
}

enum varve_status partial_restore_prepare(struct env *env, const char *dir,
                                          const struct backup_list *list, struct varve_slice start,
                                          struct varve_slice end, struct backup_list *needed,
                                          struct varve_error *ret_error)
{
    char path[FILENAME_BYTES_MAX];
    const uint64_t id = backup_list_manifest(list)->id;
    struct manifest_edit edit = {0};
    struct manifest_writer writer = {0};
    struct varve_error error = {0};

    enum varve_status status = filename_path(path, dir, FILE_MANIFEST, id);
    if (status == VARVE_OK)
        status = state_read(env, path, id, &edit, &error);
    tables_drop(&edit, start, end);
    for (size_t i = 0; status == VARVE_OK && i < list->count; i++)
        if (is_needed(&edit, &list->files[i]))
            status = backup_list_add(needed, &list->files[i]);

    if (status == VARVE_OK)
        status = env_remove(env, path);
    if (status == VARVE_OK)
        status =
            manifest_create(env, dir, id, format_version_to_write(edit.format), &edit, &writer);
    manifest_writer_close(&writer);
    manifest_edit_deinit(&edit);
    if (status == VARVE_OK)
        return VARVE_OK;
    return error_set_path(ret_error, status, dir, "the backup's manifest cannot be used: %s",
                          error.status == status ? error.text : status_reason(status));
}
