/*
 * Locking may create a file. So CURRENT and the backup file list, if any, are read first to find
 * out whether this is a store. Some file names of LevelDB and RocksDB are the same as varve's.
 */
#include "engine/core/store_dir.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <varve/db.h>

#include "base/buf.h"
#include "format/backup_list.h"
#include "format/filename.h"

static int id_compare(const void *a, const void *b)
{
    uint64_t x = *(const uint64_t *)a, y = *(const uint64_t *)b;
    return (x > y) - (x < y);
}

bool id_list_has(const struct id_list *list, uint64_t id)
{
    return list->count > 0 &&
           bsearch(&id, list->ids, list->count, sizeof list->ids[0], id_compare) != NULL;
}

static enum varve_status id_list_add(struct id_list *list, uint64_t id)
{
    if (list->count == list->capacity) {
        size_t capacity = list->capacity == 0 ? 16 : list->capacity * 2;
        uint64_t *ids = realloc(list->ids, capacity * sizeof *ids);
        if (ids == NULL)
            return status_raise(VARVE_NO_MEMORY);
        list->ids = ids;
        list->capacity = capacity;
    }
    list->ids[list->count++] = id;
    return VARVE_OK;
}

static void id_list_sort(struct id_list *list)
{
    if (list->count > 1)
        qsort(list->ids, list->count, sizeof list->ids[0], id_compare);
}

/* Records one file name of the directory in the struct store_scan at `context`. A callback for
 * env_list. Names that are not the store's are ignored. */
static enum varve_status scan_name(void *context, const char *name)
{
    struct store_scan *scan = context;
    enum file_kind kind = FILE_CURRENT;
    uint64_t id = 0;

    if (!filename_parse(name, &kind, &id))
        return VARVE_OK;

    /* Tables and manifests take their ids from one counter. Segments have their own. */
    if (kind != FILE_WAL && id > scan->id_max)
        scan->id_max = id;

    switch (kind) {
    case FILE_CURRENT:
        scan->has_current = true;
        return VARVE_OK;
    case FILE_MANIFEST:
        return id_list_add(&scan->manifests, id);
    case FILE_WAL:
        return id_list_add(&scan->segments, id);
    case FILE_TABLE:
        return id_list_add(&scan->tables, id);
    case FILE_CURRENT_TEMPORARY:
        scan->has_current_temporary = true;
        return VARVE_OK;
    case FILE_RESERVE:
        scan->has_reserve = true;
        return VARVE_OK;
    case FILE_LIVE:
    case FILE_LIVE_TEMPORARY:
        scan->has_live = true;
        return VARVE_OK;
    case FILE_LOCK:
    case FILE_LOST_DIR:
        break;
    }
    return VARVE_OK;
}

enum varve_status store_scan_read(struct env *env, const char *dir, struct store_scan *ret_scan)
{
    struct store_scan scan = {0};
    enum varve_status status = env_list(env, dir, scan_name, &scan);
    if (status != VARVE_OK) {
        store_scan_deinit(&scan);
        return status;
    }
    id_list_sort(&scan.manifests);
    id_list_sort(&scan.segments);
    id_list_sort(&scan.tables);
    *ret_scan = scan;
    return VARVE_OK;
}

void store_scan_deinit(struct store_scan *scan)
{
    free(scan->manifests.ids);
    free(scan->segments.ids);
    free(scan->tables.ids);
    *scan = (struct store_scan){0};
}

/*
 * The locked directory.
 */

#define CURRENT_OF_OURS "varve " /* how varve's CURRENT file begins */

/* Reads the file CURRENT into `ret` as a string, truncated if it is too long. A missing file is no
 * error, and gives "". */
static enum varve_status current_peek(const struct store_dir *dir, char ret[CURRENT_BYTES_MAX + 1])
{
    char path[FILENAME_BYTES_MAX];
    struct env_file *file = NULL;
    size_t size = 0;
    enum varve_status status = filename_path(path, dir->path, FILE_CURRENT, 0);
    if (status == VARVE_OK)
        status = env_open(dir->env, path, ENV_OPEN_READ, &file);
    if (status == VARVE_OK)
        status = env_file_read(file, 0, ret, CURRENT_BYTES_MAX, &size);
    if (file != NULL)
        (void)env_file_close(file); /* it was only read */
    ret[size] = '\0';
    return status == VARVE_NOT_FOUND ? VARVE_OK : status;
}

/* Reads the directory's backup list into `list`, and puts the file's path in `path`. The caller
 * frees both, even on failure. */
static enum varve_status backup_list_load(const struct store_dir *dir, struct buf *path,
                                          struct backup_list *list)
{
    struct buf text = {0};
    enum varve_status status = buf_append_format(path, "%s/" BACKUP_LIST_NAME, dir->path);
    if (status == VARVE_OK)
        status = env_read_file(dir->env, (const char *)path->data, BACKUP_LIST_BYTES_MAX, &text);
    if (status == VARVE_OK)
        status = backup_list_decode(buf_slice(&text), list);
    buf_deinit(&text);
    return status;
}

/* True if the directory is a backup that was never opened: its backup list has the manifest that
 * `current`, the content of CURRENT, names. Opening turns a backup into a store, which gets a newer
 * manifest. False also if either file cannot be read. */
static bool is_unopened_backup(const struct store_dir *dir, const char *current)
{
    uint64_t manifest_id = 0;
    if (current_decode(current, strlen(current), &manifest_id) != VARVE_OK)
        return false;

    struct buf path = {0};
    struct backup_list list = {0};
    bool is_listed = false;
    if (backup_list_load(dir, &path, &list) == VARVE_OK)
        for (size_t i = 0; i < list.count && !is_listed; i++)
            is_listed = list.files[i].kind == FILE_MANIFEST && list.files[i].id == manifest_id;
    backup_list_deinit(&list);
    buf_deinit(&path);
    return is_listed;
}

/* Fails if the directory must not be opened as a store: if it belongs to LevelDB or RocksDB, if its
 * CURRENT marks it as unfinished, or if it is a backup. It changes no file. */
static enum varve_status refuse_unless_store(const struct store_dir *dir,
                                             struct varve_error *ret_error)
{
    char current[CURRENT_BYTES_MAX + 1] = "";
    const char *text = NULL;
    enum varve_status status = current_peek(dir, current);
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, dir->path, "cannot read CURRENT: %s",
                              status_reason(status));
    status = current_recognize(current, strlen(current), &text);
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, dir->path, "%s", text);
    if (is_unopened_backup(dir, current))
        return error_set_path(ret_error, VARVE_INVALID, dir->path,
                              "this is a backup, and opening it would modify it: create a store "
                              "from it with varve-tool restore, or remove its " BACKUP_LIST_NAME
                              " file to open it anyway");
    return VARVE_OK;
}

/* Syncs the parent directory of a new store, so that the store's directory entry is as durable as
 * its first write. `made`: this process has just created the directory. `env` is the environment in
 * which it was opened. */
static enum varve_status parent_dir_sync(const struct store_dir *dir, struct env *env, bool made)
{
    char path[FILENAME_BYTES_MAX];
    if (!made) {
        /* An existing directory gets a new store only if it has no file CURRENT. */
        struct env_file_info info = {0};
        RETURN_UNLESS_OK(filename_path(path, dir->path, FILE_CURRENT, 0));
        if (env_info(dir->env, path, &info) != VARVE_NOT_FOUND)
            return VARVE_OK;
    }

    /* DIR/.. is the right parent even if the path is "." or a link. An environment without
     * directory handles supports neither, so there the last part of the path is cut off. */
    const bool has_dir_handle = dir->env != env;
    int size = 0;
    if (has_dir_handle)
        size = snprintf(path, sizeof path, "%s/..", dir->path);
    else
        filename_parent(path, dir->path);

    enum varve_status status = VARVE_TOO_LARGE;
    if ((size_t)size < sizeof path)
        status = env_sync_dir(dir->env, path);

    /* If somebody else has created the directory, we may have no access to its parent, or that may
     * be on a file system that cannot be synced. But a disk error always counts, because the
     * directory may be left from our own earlier attempt, whose sync failed too. */
    const int error = status == VARVE_IO ? status_io_errno() : 0;
    const bool cannot_be_synced = error != 0 && error != EIO;
    return !made && cannot_be_synced ? VARVE_OK : status;
}

/* Checks that the store's path is a directory. With `create`, creates it if it is missing, and sets
 * *ret_made if this call did so. */
static enum varve_status dir_make(struct store_dir *dir, struct env *env, bool create,
                                  bool *ret_made, struct varve_error *ret_error)
{
    struct env_file_info info = {0};
    enum varve_status status = env_info(env, dir->path, &info);
    if (status == VARVE_OK && !info.is_directory)
        return error_set_path(ret_error, VARVE_INVALID, dir->path, "is not a directory");
    if (status == VARVE_NOT_FOUND && !create)
        return error_set_path(ret_error, status, dir->path, "there is no store here");
    if (status == VARVE_NOT_FOUND) {
        status = env_make_dir(env, dir->path);
        *ret_made = status == VARVE_OK;
        if (status == VARVE_EXISTS) /* another process has just created it */
            status = VARVE_OK;
    }

    if (status == VARVE_NOT_FOUND)
        return error_set_path(ret_error, status, dir->path,
                              "cannot be created: its parent directory does not exist");
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, dir->path,
                              "cannot create or read the directory: %s", status_reason(status));
    return VARVE_OK;
}

/* Locks the store's file LOCK, creating it if needed, so that no other process opens the store.
 * VARVE_LOCKED: one has it open. */
static enum varve_status dir_lock(struct store_dir *dir, struct varve_error *ret_error)
{
    char path[FILENAME_BYTES_MAX];
    struct env_file_info info = {0};
    enum varve_status status = filename_path(path, dir->path, FILE_LOCK, 0);
    if (status == VARVE_OK && env_info(dir->env, path, &info) == VARVE_OK && info.is_directory)
        return error_set_path(ret_error, VARVE_INVALID, path,
                              "is a directory, not a lock file: remove it");
    if (status == VARVE_OK)
        status = env_lock_file(dir->env, path, &dir->lock);

    if (status == VARVE_LOCKED)
        return error_set_path(ret_error, status, path, "another process has this store open");
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, path, "cannot be opened and locked: %s",
                              status_reason(status));
    return VARVE_OK;
}

enum varve_status store_dir_require_files(struct env *env, const char *path,
                                          struct varve_error *ret_error)
{
    struct store_scan scan = {0};
    const bool has_none = store_scan_read(env, path, &scan) == VARVE_OK && !scan.has_current &&
                          scan.manifests.count + scan.segments.count + scan.tables.count == 0;
    store_scan_deinit(&scan);
    if (has_none)
        return error_set_path(ret_error, VARVE_NOT_FOUND, path, "there is no store here");
    return VARVE_OK;
}

bool store_dir_is_foreign(struct env *env, const char *path)
{
    struct store_dir dir = {.outer = env, .env = env};
    snprintf(dir.path, sizeof dir.path, "%s", path);
    const enum varve_status status = refuse_unless_store(&dir, NULL);
    return status == VARVE_UNSUPPORTED || status == VARVE_INVALID; /* others mean damage */
}

enum varve_status store_dir_open(struct store_dir *dir, struct env *env, const char *path,
                                 bool create, struct varve_error *ret_error)
{
    bool made = false;
    *dir = (struct store_dir){.outer = env};

    /* Keep the path without trailing slashes. */
    size_t size = strlen(path);
    while (size > 1 && path[size - 1] == '/')
        size--;
    if (size == 0 || size >= sizeof dir->path)
        return error_set(ret_error, VARVE_INVALID, "the directory's name is empty or too long");
    memcpy(dir->path, path, size);

    RETURN_UNLESS_OK(dir_make(dir, env, create, &made, ret_error));
    enum varve_status status = env_hold_dir(env, dir->path, 0, &dir->env);
    if (status == VARVE_OK)
        status = parent_dir_sync(dir, env, made);
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, dir->path,
                              "cannot open the directory or sync its parent: %s",
                              status_reason(status));

    /* Check first, because locking may create the file LOCK. */
    RETURN_UNLESS_OK(refuse_unless_store(dir, ret_error));
    return dir_lock(dir, ret_error);
}

enum varve_status store_dir_hold_lost(const struct store_dir *dir,
                                      char ret_path[FILENAME_BYTES_MAX], struct env **ret_env)
{
    RETURN_UNLESS_OK(filename_path(ret_path, dir->path, FILE_LOST_DIR, 0));
    const enum varve_status status = env_make_dir(dir->env, ret_path);
    if (status != VARVE_OK && status != VARVE_EXISTS)
        return status;
    return env_hold_dir(dir->env, ret_path, ENV_HOLD_NO_LINKS, ret_env);
}

unsigned store_dir_changes(const struct store_dir *dir)
{
    char lock[FILENAME_BYTES_MAX];
    struct env_file_info held = {0}, named = {0};
    unsigned changes = 0;
    if (env_info(dir->env, dir->path, &held) != VARVE_OK ||
        filename_path(lock, dir->path, FILE_LOCK, 0) != VARVE_OK)
        return 0; /* nothing can be compared, so no change is reported */

    /* `dir->env` reaches the directory that was opened, and `dir->outer` whatever has its path
     * now. */
    enum varve_status status = env_info(dir->outer, dir->path, &named);
    if (status == VARVE_NOT_FOUND ||
        (status == VARVE_OK && (held.inode != named.inode || held.device != named.device)))
        changes |= STORE_DIR_MOVED;
    if (env_info(dir->env, lock, &named) == VARVE_NOT_FOUND)
        changes |= STORE_DIR_UNLOCKED;
    return changes;
}

void store_dir_close(struct store_dir *dir)
{
    if (dir->lock != NULL)
        env_unlock_file(dir->env, dir->lock);
    if (dir->env != NULL)
        env_release_dir(dir->env);
    dir->lock = NULL;
    dir->env = NULL;
}

static enum varve_status file_remove(const struct store_dir *dir, enum file_kind kind, uint64_t id,
                                     struct varve_error *ret_error)
{
    char path[FILENAME_BYTES_MAX];
    enum varve_status status = filename_path(path, dir->path, kind, id);
    if (status == VARVE_OK)
        status = env_remove(dir->env, path);
    if (status == VARVE_OK || status == VARVE_NOT_FOUND)
        return VARVE_OK;
    return error_set_path(ret_error, status, path, "cannot remove: %s", status_reason(status));
}

/* Removes the backup list, which a store that once was a backup may still have. A file of that name
 * that cannot be read as a list may be somebody else's, and stays. */
static enum varve_status backup_list_remove(const struct store_dir *dir,
                                            struct varve_error *ret_error)
{
    struct buf path = {0};
    struct backup_list list = {0};
    enum varve_status status = VARVE_OK;
    if (backup_list_load(dir, &path, &list) == VARVE_OK)
        status = env_remove(dir->env, (const char *)path.data);
    if (status != VARVE_OK)
        (void)error_set_path(ret_error, status, (const char *)path.data, "cannot remove: %s",
                             status_reason(status));
    backup_list_deinit(&list);
    buf_deinit(&path);
    return status;
}

/* A callback for env_list that stops the listing at the first name other than LOCK. */
static enum varve_status stop_unless_lock(void *context, const char *name)
{
    return strcmp(name, "LOCK") == 0 ? VARVE_OK : VARVE_EXISTS;
}

/* Removes the files of the store that `scan` has found. CURRENT goes first, so that an interrupted
 * removal does not leave a store. The manifests go last, because their names are unique to varve,
 * and so identify the remaining files as varve's. */
static enum varve_status scanned_files_remove(const struct store_dir *dir,
                                              const struct store_scan *scan,
                                              struct varve_error *ret_error)
{
    if (scan->has_current)
        RETURN_UNLESS_OK(file_remove(dir, FILE_CURRENT, 0, ret_error));
    if (scan->has_current_temporary)
        RETURN_UNLESS_OK(file_remove(dir, FILE_CURRENT_TEMPORARY, 0, ret_error));
    if (scan->has_reserve)
        RETURN_UNLESS_OK(file_remove(dir, FILE_RESERVE, 0, ret_error));
    if (scan->has_live) {
        RETURN_UNLESS_OK(file_remove(dir, FILE_LIVE, 0, ret_error));
        RETURN_UNLESS_OK(file_remove(dir, FILE_LIVE_TEMPORARY, 0, ret_error));
    }
    RETURN_UNLESS_OK(backup_list_remove(dir, ret_error));

    for (size_t i = 0; i < scan->tables.count; i++)
        RETURN_UNLESS_OK(file_remove(dir, FILE_TABLE, scan->tables.ids[i], ret_error));
    for (size_t i = 0; i < scan->segments.count; i++)
        RETURN_UNLESS_OK(file_remove(dir, FILE_WAL, scan->segments.ids[i], ret_error));
    for (size_t i = 0; i < scan->manifests.count; i++)
        RETURN_UNLESS_OK(file_remove(dir, FILE_MANIFEST, scan->manifests.ids[i], ret_error));
    return VARVE_OK;
}

/* Removes the store's files, except for LOCK. Other databases have files with the same names. So it
 * removes nothing, and returns VARVE_NOT_FOUND, unless a manifest or the content of CURRENT shows
 * that the store is varve's. */
static enum varve_status files_remove(const struct store_dir *dir, struct varve_error *ret_error)
{
    struct store_scan scan = {0};
    enum varve_status status = store_scan_read(dir->env, dir->path, &scan);
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, dir->path, "listing failed: %s",
                              status_reason(status));

    char current[CURRENT_BYTES_MAX + 1] = "";
    status = current_peek(dir, current);
    const bool is_ours = scan.manifests.count > 0 ||
                         strncmp(current, CURRENT_OF_OURS, sizeof CURRENT_OF_OURS - 1) == 0;
    if (status == VARVE_OK && is_ours)
        status = scanned_files_remove(dir, &scan, ret_error);
    else
        status = error_set_path(ret_error, VARVE_NOT_FOUND, dir->path,
                                "there is no store here, so nothing was removed");
    store_scan_deinit(&scan);
    return status;
}

enum varve_status store_dir_destroy(const char *path, struct env *env, bool keeps_dir,
                                    struct varve_error *ret_error)
{
    struct store_dir dir = {0};
    struct env_file_info info = {0};
    char lock[FILENAME_BYTES_MAX];
    bool had_lock = filename_path(lock, path, FILE_LOCK, 0) == VARVE_OK &&
                    env_info(env, lock, &info) == VARVE_OK;

    /* Opening takes the lock, so a store in use is not touched. If the listing reaches its end, the
     * directory has nothing but LOCK, and counts as destroyed already. */
    enum varve_status status = store_dir_open(&dir, env, path, /* create */ false, ret_error);
    if (status == VARVE_OK && env_list(dir.env, dir.path, stop_unless_lock, NULL) != VARVE_OK)
        status = files_remove(&dir, ret_error);

    if (status == VARVE_OK)
        status = file_remove(&dir, FILE_LOCK, 0, ret_error);
    else if (dir.lock != NULL && !had_lock) /* opening has created LOCK: do not leave it behind */
        (void)file_remove(&dir, FILE_LOCK, 0, NULL);
    store_dir_close(&dir);

    if (status != VARVE_OK || keeps_dir)
        return status;

    /* The directory remains if it contains other entries, such as lost/. That is not an error. */
    enum varve_status removed = env_remove_dir(env, dir.path);
    (void)removed;
    return VARVE_OK;
}

enum varve_status db_destroy(const char *path, struct env *env, struct varve_error *ret_error)
{
    return store_dir_destroy(path, env, /* keeps_dir */ false, ret_error);
}

enum varve_status varve_destroy(const char *path, struct varve_error *ret_error)
{
    return db_destroy(path, env_posix(), ret_error);
}
