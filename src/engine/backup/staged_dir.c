/*
 * The lock distinguishes a directory that is being created from one that a crash left. The marker
 * file distinguishes that from an unrelated directory of the same name, which must not be removed.
 */
#include "engine/backup/staged_dir.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/buf.h"
#include "base/slice.h"
#include "format/backup_list.h"

#define PARTIAL_SUFFIX ".partial"
#define TEMPORARY_SUFFIX ".tmp" /* the suffix that env_replace_file uses */

static bool is_store_file_name(const char *name)
{
    enum file_kind kind = FILE_CURRENT;
    uint64_t id = 0;
    if (filename_parse(name, &kind, &id))
        return kind != FILE_LOCK && kind != FILE_LOST_DIR;
    return strcmp(name, BACKUP_LIST_NAME) == 0 ||
           strcmp(name, BACKUP_LIST_NAME TEMPORARY_SUFFIX) == 0;
}

/* Collects the NUL-terminated names of store files, except LOCK and CURRENT. */
static enum varve_status name_gather(void *context, const char *name)
{
    struct buf *names = context;
    if (!is_store_file_name(name) || strcmp(name, "CURRENT") == 0)
        return VARVE_OK;
    return buf_append(names, name, strlen(name) + 1);
}

/* Removes CURRENT or LOCK. */
static enum varve_status file_remove(struct env *env, const char *dir, enum file_kind kind)
{
    char path[FILENAME_BYTES_MAX];
    RETURN_UNLESS_OK(filename_path(path, dir, kind, 0));
    return env_remove(env, path);
}

static enum varve_status work_remove(struct env *env, const char *dir);

/* Removes the files of a store except LOCK and CURRENT, and any store in STAGED_DIR_WORK. */
static enum varve_status data_files_remove(struct env *env, const char *dir)
{
    struct buf names = {0}, path = {0};
    RETURN_UNLESS_OK(work_remove(env, dir));
    enum varve_status status = env_list(env, dir, name_gather, &names);
    for (size_t at = 0; status == VARVE_OK && at < names.size;
         at += strlen((const char *)names.data + at) + 1) {
        buf_clear(&path);
        status = buf_append_format(&path, "%s/%s", dir, (const char *)names.data + at);
        if (status == VARVE_OK)
            status = env_remove(env, (const char *)path.data);
    }
    buf_deinit(&names);
    buf_deinit(&path);
    return status;
}

/* Removes the files of a store except LOCK. CURRENT is removed last, because it may mark an
 * unfinished restore. */
static enum varve_status files_remove(struct env *env, const char *dir)
{
    enum varve_status status = data_files_remove(env, dir);
    if (status == VARVE_OK)
        status = file_remove(env, dir, FILE_CURRENT);
    return status == VARVE_NOT_FOUND ? VARVE_OK : status;
}

static enum varve_status path_join(char ret_path[FILENAME_BYTES_MAX], const char *dir,
                                   const char *name)
{
    const int size = snprintf(ret_path, FILENAME_BYTES_MAX, "%s/%s", dir, name);
    if (size >= FILENAME_BYTES_MAX)
        return status_raise(VARVE_TOO_LARGE);
    return VARVE_OK;
}

/* Removes the subdirectory STAGED_DIR_WORK of `dir` and the store in it, if there is one. Follows
 * no symbolic link. */
static enum varve_status work_remove(struct env *env, const char *dir)
{
    char work[FILENAME_BYTES_MAX];
    struct env_file_info info = {0};
    struct env *held = NULL;
    RETURN_UNLESS_OK(path_join(work, dir, STAGED_DIR_WORK));
    enum varve_status status = env_info(env, work, &info);
    if (status == VARVE_OK)
        status = env_hold_dir(env, work, ENV_HOLD_NO_LINKS, &held);
    if (status != VARVE_OK)
        return status == VARVE_NOT_FOUND ? VARVE_OK : status;

    status = files_remove(held, work);
    if (status == VARVE_OK)
        status = file_remove(held, work, FILE_LOCK);
    env_release_dir(held);
    if (status != VARVE_OK && status != VARVE_NOT_FOUND) /* it need not have a LOCK */
        return status;
    return env_remove_dir(env, work);
}

/* Returns VARVE_EXISTS unless `name` comes from a new file system or from an earlier attempt. */
static enum varve_status not_empty_refuse(void *context, const char *name)
{
    static const char *const ignored[] = {"lost+found", "LOCK", ("CURRENT" TEMPORARY_SUFFIX)};
    const bool *unfinished = context;
    bool may_stay = *unfinished && (is_store_file_name(name) || strcmp(name, STAGED_DIR_WORK) == 0);
    for (size_t i = 0; i < ARRAY_COUNT(ignored); i++)
        may_stay = may_stay || strcmp(name, ignored[i]) == 0;
    return may_stay ? VARVE_OK : status_raise(VARVE_EXISTS);
}

/* Returns VARVE_EXISTS unless `name` is LOCK or STAGED_DIR_MARKER. VARVE_LOCKED: it is a removed
 * file that is still open, which NFS and FUSE keep under a hidden name. */
static enum varve_status foreign_file_refuse(void *context, const char *name)
{
    if (strncmp(name, ".nfs", 4) == 0 || strncmp(name, ".fuse_hidden", 12) == 0)
        return status_raise(VARVE_LOCKED);

    enum file_kind kind = FILE_CURRENT;
    uint64_t id = 0;
    (void)context;
    bool stays = (filename_parse(name, &kind, &id) && kind == FILE_LOCK) ||
                 strcmp(name, STAGED_DIR_MARKER) == 0;
    return stays ? VARVE_OK : status_raise(VARVE_EXISTS);
}

static bool has_marker_file(struct env *env, const char *path)
{
    struct buf mark = {0};
    struct env_file_info info = {0};
    enum varve_status status =
        buf_append_format(&mark, "%s" PARTIAL_SUFFIX "/" STAGED_DIR_MARKER, path);
    if (status == VARVE_OK)
        status = env_info(env, (const char *)mark.data, &info);
    buf_deinit(&mark);
    return status == VARVE_OK;
}

/* Creates the marker file durably, so that no crash leaves other files without it. */
static enum varve_status marker_file_create(struct env *env, const char *dir)
{
    struct buf path = {0};
    struct env_file *file = NULL;
    enum varve_status status = buf_append_format(&path, "%s/" STAGED_DIR_MARKER, dir);
    if (status == VARVE_OK)
        status = env_open(env, (const char *)path.data, ENV_OPEN_WRITE | ENV_OPEN_CREATE, &file);
    if (status == VARVE_OK)
        status = env_file_close(file);
    if (status == VARVE_OK)
        status = env_sync_dir(env, dir);
    buf_deinit(&path);
    return status;
}

static enum varve_status marker_file_remove(struct env *env, const char *dir)
{
    struct buf path = {0};
    enum varve_status status = buf_append_format(&path, "%s/" STAGED_DIR_MARKER, dir);
    if (status == VARVE_OK)
        status = env_remove(env, (const char *)path.data);
    buf_deinit(&path);
    return status == VARVE_NOT_FOUND ? VARVE_OK : status;
}

static enum varve_status paths_make(struct staged_dir *dir, const char *path)
{
    size_t size = strlen(path);
    while (size > 1 && path[size - 1] == '/')
        size--;
    if (size == 0)
        return status_raise(VARVE_INVALID);
    if (size + strlen(PARTIAL_SUFFIX) >= sizeof dir->partial)
        return status_raise(VARVE_TOO_LARGE);
    snprintf(dir->path, sizeof dir->path, "%.*s", (int)size, path);
    snprintf(dir->partial, sizeof dir->partial, "%.*s" PARTIAL_SUFFIX, (int)size, path);
    return VARVE_OK;
}

/* Opens the directory `dir->partial` and locks it. The caller calls partial_release, also after a
 * failure. VARVE_EXISTS: it is somebody else's, and nothing in it has been changed. */
static enum varve_status partial_lock(struct staged_dir *dir)
{
    char path[FILENAME_BYTES_MAX];
    const unsigned flags = dir->in_place ? 0 : ENV_HOLD_NO_LINKS;
    RETURN_UNLESS_OK(env_hold_dir(dir->outer, dir->partial, flags, &dir->env));

    /* NAME.partial is ours only if it has the marker file, or has not got that far. Check before
     * locking, so that no LOCK is created in somebody else's directory. */
    if (!dir->in_place && !has_marker_file(dir->env, dir->path))
        RETURN_UNLESS_OK(env_list(dir->env, dir->partial, foreign_file_refuse, NULL));
    RETURN_UNLESS_OK(filename_path(path, dir->partial, FILE_LOCK, 0));
    return env_lock_file(dir->env, path, &dir->lock);
}

static void partial_release(struct staged_dir *dir)
{
    if (dir->lock != NULL)
        env_unlock_file(dir->env, dir->lock);
    if (dir->env != NULL)
        env_release_dir(dir->env);
    dir->lock = NULL;
    dir->env = NULL;
}

/* Syncs the directory that holds `path`. */
static enum varve_status parent_sync(struct env *env, const char *path)
{
    char parent[FILENAME_BYTES_MAX];
    filename_parent(parent, path);
    return env_sync_dir(env, parent);
}

/* Removes the unfinished directory `dir->partial` with the store files in it. VARVE_LOCKED: it is
 * still being created or read. VARVE_EXISTS: it is not ours, or it also has foreign files, which
 * stay. */
static enum varve_status leftover_remove(struct staged_dir *dir)
{
    enum varve_status status = partial_lock(dir);
    /* The directory may have been renamed from its final name. That must be durable first, or a
     * crash could leave a part of it under that name. */
    if (status == VARVE_OK)
        status = parent_sync(dir->outer, dir->partial);
    if (status == VARVE_OK)
        status = files_remove(dir->env, dir->partial);
    if (status == VARVE_OK)
        status = env_list(dir->env, dir->partial, foreign_file_refuse, NULL);
    /* The marker file identifies the directory as unfinished. Remove it after the data, so that
     * staged_dir_sweep can complete this removal after a crash. */
    if (status == VARVE_OK)
        status = marker_file_remove(dir->env, dir->partial);
    if (status == VARVE_OK)
        status = file_remove(dir->env, dir->partial, FILE_LOCK);
    partial_release(dir); /* on NFS, the directory is not empty while LOCK is open */
    RETURN_UNLESS_OK(status);
    return env_remove_dir(dir->outer, dir->partial);
}

/* Creates and locks NAME.partial, and puts the marker file into it. If a crash left such a
 * directory, removes that first. */
static enum varve_status partial_create(struct staged_dir *dir)
{
    enum varve_status status = env_make_dir(dir->outer, dir->partial);
    if (status == VARVE_EXISTS) {
        RETURN_UNLESS_OK(leftover_remove(dir));
        status = env_make_dir(dir->outer, dir->partial);
    }
    RETURN_UNLESS_OK(status);
    dir->needs_cleanup = true;
    RETURN_UNLESS_OK(partial_lock(dir));
    return marker_file_create(dir->env, dir->partial);
}

/* Checks whether `path` is the CURRENT of an interrupted restore. */
static enum varve_status unfinished_check(struct env *env, const char *path, bool *ret_unfinished)
{
    struct buf text = {0};
    enum varve_status status = env_read_file(env, path, CURRENT_BYTES_MAX, &text);
    *ret_unfinished = status == VARVE_OK && slice_is(buf_slice(&text), CURRENT_UNFINISHED);
    buf_deinit(&text);
    return status == VARVE_NOT_FOUND || status == VARVE_TOO_LARGE ? VARVE_OK : status;
}

/* Prepares to fill the existing directory `dir->path` in place: locks it, and writes a placeholder
 * CURRENT that keeps it from being opened as a store. VARVE_EXISTS unless it is empty, except for
 * the leftovers of an unfinished attempt, which are removed. Those are known by that
 * placeholder. */
static enum varve_status in_place_prepare(struct staged_dir *dir)
{
    char current[FILENAME_BYTES_MAX];
    bool unfinished = false;

    /* Check before locking, so that no LOCK is created in somebody else's directory. */
    RETURN_UNLESS_OK(filename_path(current, dir->path, FILE_CURRENT, 0));
    RETURN_UNLESS_OK(unfinished_check(dir->outer, current, &unfinished));
    RETURN_UNLESS_OK(env_list(dir->outer, dir->path, not_empty_refuse, &unfinished));

    /* Then check again, because files may have appeared until it was locked. */
    snprintf(dir->partial, sizeof dir->partial, "%s", dir->path);
    dir->in_place = true;
    RETURN_UNLESS_OK(partial_lock(dir));
    RETURN_UNLESS_OK(env_list(dir->env, dir->path, not_empty_refuse, &unfinished));

    RETURN_UNLESS_OK(
        env_replace_file(dir->env, dir->partial, current, varve_slice_str(CURRENT_UNFINISHED)));
    dir->needs_cleanup = true;
    return data_files_remove(dir->env, dir->partial);
}

enum varve_status staged_dir_begin_in(struct staged_dir *dir, struct env *env, const char *path,
                                      struct varve_error *ret_error)
{
    struct env_file_info info = {0};
    *dir = (struct staged_dir){.outer = env};

    /* Only an existing directory is filled in place. */
    if (paths_make(dir, path) != VARVE_OK || env_info(env, dir->path, &info) != VARVE_OK ||
        !info.is_directory)
        return staged_dir_begin(dir, env, path, ret_error);

    enum varve_status status = in_place_prepare(dir);
    if (status == VARVE_OK)
        return VARVE_OK;
    if (status == VARVE_LOCKED)
        return error_set_path(ret_error, status, dir->path, "is in use by another process");
    if (status == VARVE_EXISTS)
        return error_set_path(ret_error, status, dir->path, "already exists and is not empty");
    return error_set_path(ret_error, status, dir->path, "cannot be written to: %s",
                          status_reason(status));
}

enum varve_status staged_dir_begin(struct staged_dir *dir, struct env *env, const char *path,
                                   struct varve_error *ret_error)
{
    struct env_file_info info = {0};
    *dir = (struct staged_dir){.outer = env};
    enum varve_status status = paths_make(dir, path);
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, path, "the directory's name is empty or too long");

    status = env_info(env, dir->path, &info);
    if (status == VARVE_OK)
        return error_set_path(ret_error, VARVE_EXISTS, dir->path, "exists already");
    if (status == VARVE_NOT_FOUND)
        status = partial_create(dir);
    if (status == VARVE_OK)
        return VARVE_OK;

    if (status == VARVE_LOCKED)
        return error_set_path(ret_error, status, dir->partial, "another process is creating it");
    if (status == VARVE_EXISTS)
        return error_set_path(ret_error, status, dir->partial,
                              "already exists and is not just the leftovers of an interrupted "
                              "copy; move it away or choose another name");
    return error_set_path(ret_error, status, dir->partial, "cannot be created: %s",
                          status == VARVE_NOT_FOUND ? "its parent directory does not exist"
                                                    : status_reason(status));
}

enum varve_status staged_dir_remove(struct env *env, const char *path)
{
    struct staged_dir dir = {.outer = env};
    struct env *held = NULL;
    RETURN_UNLESS_OK(paths_make(&dir, path));

    /* Make it look like an unfinished directory, which has the marker file and is named
     * NAME.partial. */
    RETURN_UNLESS_OK(env_hold_dir(env, dir.path, ENV_HOLD_NO_LINKS, &held));
    enum varve_status status = marker_file_create(held, dir.path);
    env_release_dir(held);
    RETURN_UNLESS_OK(status);
    RETURN_UNLESS_OK(env_rename(env, dir.path, dir.partial));

    status = leftover_remove(&dir);
    if (status != VARVE_LOCKED)
        return status;

    /* A download still has a file open. Free the name now, and leave the rest to a later sweep. */
    char aside[FILENAME_BYTES_MAX + 32];
    snprintf(aside, sizeof aside, "%s-%" PRIu64 PARTIAL_SUFFIX, dir.path, env_mono_us(env));
    return env_rename(env, dir.partial, aside);
}

enum varve_status staged_dir_commit(struct staged_dir *dir, struct varve_error *ret_error)
{
    assert(dir->needs_cleanup);

    /* A directory that was filled in place has its final name. It became a store when the caller
     * replaced its placeholder CURRENT, so it only has to be kept now. */
    if (dir->in_place) {
        dir->needs_cleanup = false;
        return VARVE_OK;
    }

    /* The marker file goes only after the rename. Without it, a NAME.partial that a crash has left
     * could never be removed. */
    enum varve_status status = env_rename(dir->outer, dir->partial, dir->path);
    if (status == VARVE_OK) {
        status = parent_sync(dir->outer, dir->path);
        if (status == VARVE_OK)
            status = marker_file_remove(dir->outer, dir->path);
        if (status != VARVE_OK) {
            /* Undo the rename, so that staged_dir_end removes the directory. Unless that succeeds
             * and is durable, the directory must stay complete, because it has the final name or
             * may get it back in a crash. */
            enum varve_status undone = env_rename(dir->outer, dir->path, dir->partial);
            if (undone == VARVE_OK)
                undone = parent_sync(dir->outer, dir->path);
            dir->needs_cleanup = undone == VARVE_OK;
        }
    }
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, dir->path, "cannot be renamed: %s",
                              status_reason(status));
    dir->needs_cleanup = false;
    return VARVE_OK;
}

/* Removes a directory that was begun but not committed. staged_dir_begin may have failed before it
 * had opened (`env`) or locked it. One that was filled in place is only emptied. */
static enum varve_status uncommitted_remove(struct staged_dir *dir)
{
    if (dir->env != NULL) {
        RETURN_UNLESS_OK(files_remove(dir->env, dir->partial));
        RETURN_UNLESS_OK(marker_file_remove(dir->env, dir->partial));
    }
    if (dir->lock != NULL)
        RETURN_UNLESS_OK(file_remove(dir->env, dir->partial, FILE_LOCK));
    if (dir->in_place)
        return VARVE_OK;
    partial_release(dir); /* on NFS, the directory is not empty while LOCK is open */
    return env_remove_dir(dir->outer, dir->partial);
}

void staged_dir_end(struct staged_dir *dir)
{
    assert(dir->lock == NULL || dir->env != NULL); /* the lock is taken through it */
    if (dir->needs_cleanup)
        (void)uncommitted_remove(dir); /* the next attempt to create it removes what is left */
    partial_release(dir);
    *dir = (struct staged_dir){0};
}

/* Moves the files of the store in the subdirectory `work` up into the staged directory, and removes
 * `work`. CURRENT comes last, because a directory that is filled in place opens as a store from
 * then on. */
static enum varve_status work_move_up(const struct staged_dir *dir, const char *work)
{
    char from[FILENAME_BYTES_MAX], to[FILENAME_BYTES_MAX];
    struct buf names = {0};
    enum varve_status status = env_list(dir->env, work, name_gather, &names);
    if (status == VARVE_OK)
        status = buf_append(&names, "CURRENT", sizeof "CURRENT");

    for (size_t at = 0; status == VARVE_OK && at < names.size;) {
        const char *name = (const char *)names.data + at;
        at += strlen(name) + 1;
        status = path_join(from, work, name);
        if (status == VARVE_OK)
            status = path_join(to, dir->partial, name);
        if (status == VARVE_OK && at == names.size) /* the others are durable before CURRENT */
            status = env_sync_dir(dir->env, dir->partial);
        if (status == VARVE_OK)
            status = env_rename(dir->env, from, to);
    }
    buf_deinit(&names);

    RETURN_UNLESS_OK(status);
    RETURN_UNLESS_OK(work_remove(dir->env, dir->partial));
    return env_sync_dir(dir->env, dir->partial);
}

/* Lets `build` make a store in the subdirectory STAGED_DIR_WORK, and then moves its files up into
 * the staged directory. */
static enum varve_status work_build(const struct staged_dir *dir, staged_dir_build_fn build,
                                    void *context, struct varve_error *ret_error)
{
    char work[FILENAME_BYTES_MAX];
    enum varve_status status = path_join(work, dir->partial, STAGED_DIR_WORK);
    if (status == VARVE_OK)
        status = env_make_dir(dir->env, work);
    if (status == VARVE_OK) {
        RETURN_UNLESS_OK(build(context, work, ret_error)); /* it describes its own failure */
        status = work_move_up(dir, work);
    }
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, dir->partial, "cannot be written to: %s",
                              status_reason(status));
    return VARVE_OK;
}

enum varve_status staged_dir_build_store(struct env *env, const char *path,
                                         staged_dir_build_fn build, void *context,
                                         struct varve_error *ret_error)
{
    struct staged_dir dir = {0};
    (void)staged_dir_sweep_beside(env, path); /* removes the leftovers of interrupted attempts */
    enum varve_status status = staged_dir_begin_in(&dir, env, path, ret_error);
    if (status == VARVE_OK)
        status = work_build(&dir, build, context, ret_error);
    if (status == VARVE_OK)
        status = staged_dir_commit(&dir, ret_error);
    staged_dir_end(&dir);
    return status;
}

/*
 * Removing the directories NAME.partial that interrupted copies have left.
 */

/* Collects the NUL-terminated final names of all incomplete directories. */
static enum varve_status partial_gather(void *context, const char *name)
{
    struct buf *names = context;
    size_t size = strlen(name), suffix = strlen(PARTIAL_SUFFIX);
    if (size <= suffix || strcmp(name + size - suffix, PARTIAL_SUFFIX) != 0)
        return VARVE_OK;
    RETURN_UNLESS_OK(buf_append(names, name, size - suffix));
    return buf_append_byte(names, 0);
}

/* Removes `path`.partial if it has the marker file, and returns true if it is gone.
 * staged_dir_begin removes the leftovers of an earlier attempt, and staged_dir_end without a commit
 * removes the directory. */
static bool unfinished_dir_remove(struct env *env, const char *path)
{
    struct staged_dir dir = {0};
    if (!has_marker_file(env, path))
        return false;
    enum varve_status status = staged_dir_begin(&dir, env, path, NULL);
    staged_dir_end(&dir);
    return status == VARVE_OK && !has_marker_file(env, path);
}

enum varve_status staged_dir_sweep(struct env *env, const char *parent, uint64_t *ret_count)
{
    struct buf names = {0}, path = {0};
    uint64_t count = 0;
    enum varve_status status = env_list(env, parent, partial_gather, &names);
    for (size_t at = 0; status == VARVE_OK && at < names.size;
         at += strlen((const char *)names.data + at) + 1) {
        buf_clear(&path);
        status = buf_append_format(&path, "%s/%s", parent, (const char *)names.data + at);
        if (status == VARVE_OK && unfinished_dir_remove(env, (const char *)path.data))
            count++;
    }

    buf_deinit(&names);
    buf_deinit(&path);
    *ret_count = count;
    return status;
}

uint64_t staged_dir_sweep_beside(struct env *env, const char *path)
{
    char bare[FILENAME_BYTES_MAX], parent[FILENAME_BYTES_MAX];
    size_t size = strlen(path);
    uint64_t count = 0;
    while (size > 1 && path[size - 1] == '/')
        size--;
    if (size >= sizeof bare)
        return 0;
    memcpy(bare, path, size);
    bare[size] = '\0';
    filename_parent(parent, bare);
    enum varve_status status = staged_dir_sweep(env, parent, &count);
    return status == VARVE_OK ? count : 0;
}
