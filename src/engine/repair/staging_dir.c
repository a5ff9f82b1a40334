/* A store is marked as under repair by a special CURRENT file, which every version of varve refuses
 * to open. Once the store is marked, swapping the staged files with the originals takes only
 * renames, and the new manifest decides where each file belongs. So an interrupted swap can be
 * resumed at any point. */
#include "engine/repair/staging_dir.h"

#include <stdio.h>

#include "base/slice.h"
#include "engine/core/file_copy.h"
#include "engine/manifest/store_check.h"

#define STAGE_NAME "repair.partial"
#define REPORT_NAME "report.txt"
#define OLD_CURRENT_NAME "CURRENT.old"

static enum varve_status path_join(char ret_path[FILENAME_BYTES_MAX], const char *dir,
                                   const char *name)
{
    int size = snprintf(ret_path, FILENAME_BYTES_MAX, "%s/%s", dir, name);
    if (size >= FILENAME_BYTES_MAX)
        return status_raise(VARVE_TOO_LARGE);
    return VARVE_OK;
}

/* Creates a directory in lost/ if needed, and keeps it open (env_hold_dir). */
static enum varve_status dir_hold(const struct repair_staging *staging, struct env *env,
                                  const char *name, char ret_path[FILENAME_BYTES_MAX],
                                  struct env **ret_env)
{
    RETURN_UNLESS_OK(path_join(ret_path, staging->lost, name));
    const enum varve_status status = env_make_dir(env, ret_path);
    if (status != VARVE_OK && status != VARVE_EXISTS)
        return status;
    RETURN_UNLESS_OK(env_sync_dir(env, staging->lost));
    return env_hold_dir(env, ret_path, ENV_HOLD_NO_LINKS, ret_env);
}

enum varve_status repair_staging_open(struct repair_staging *staging, const struct store_dir *home)
{
    *staging = (struct repair_staging){.home = home};
    RETURN_UNLESS_OK(store_dir_hold_lost(home, staging->lost, &staging->lost_env));
    RETURN_UNLESS_OK(env_sync_dir(home->env, home->path));
    return dir_hold(staging, staging->lost_env, STAGE_NAME, staging->path, &staging->env);
}

void repair_staging_close(struct repair_staging *staging)
{
    if (staging->env != NULL) {
        env_release_dir(staging->env);
        enum varve_status removed = env_remove_dir(staging->lost_env, staging->path);
        (void)removed; /* if the directory remains, the next repair reuses it */
    }
    if (staging->lost_env != NULL)
        env_release_dir(staging->lost_env);
}

static enum varve_status name_add(void *names, const char *name)
{
    return buf_append(names, name, strlen(name) + 1);
}

/* Like env_list, but `each` may change the directory. */
static enum varve_status dir_visit(struct env *env, const char *dir, env_list_fn each,
                                   void *context)
{
    struct buf names = {0};
    enum varve_status status = env_list(env, dir, name_add, &names);
    for (size_t at = 0; status == VARVE_OK && at < names.size;) {
        const char *name = (const char *)names.data + at;
        status = each(context, name);
        at += strlen(name) + 1;
    }
    buf_deinit(&names);
    return status;
}

static enum varve_status staged_remove(void *context, const char *name)
{
    struct repair_staging *staging = context;
    char path[FILENAME_BYTES_MAX];
    RETURN_UNLESS_OK(path_join(path, staging->path, name));
    return env_remove(staging->env, path);
}

enum varve_status repair_staging_clear(struct repair_staging *staging)
{
    return dir_visit(staging->env, staging->path, staged_remove, staging);
}

enum varve_status repair_staging_is_marked(const struct store_dir *home, bool *ret_marked)
{
    char path[FILENAME_BYTES_MAX];
    struct buf text = {0};
    enum varve_status status = filename_path(path, home->path, FILE_CURRENT, 0);
    if (status == VARVE_OK)
        status = env_read_file(home->env, path, CURRENT_BYTES_MAX, &text);
    *ret_marked = slice_is(buf_slice(&text), CURRENT_IN_REPAIR);
    buf_deinit(&text);
    return status == VARVE_NOT_FOUND || status == VARVE_TOO_LARGE ? VARVE_OK : status;
}

enum varve_status repair_staging_commit(struct repair_staging *staging, struct varve_slice report)
{
    char current[FILENAME_BYTES_MAX], path[FILENAME_BYTES_MAX];
    struct env_file_info info = {0};
    uint32_t crc = 0;
    RETURN_UNLESS_OK(filename_path(current, staging->home->path, FILE_CURRENT, 0));

    /* Save the original CURRENT, unless it is missing. */
    RETURN_UNLESS_OK(path_join(path, staging->path, OLD_CURRENT_NAME));
    enum varve_status status = env_info(staging->env, current, &info);
    if (status == VARVE_OK)
        status = file_copy(staging->env, current, path, info.size_bytes, NULL, &crc);
    if (status != VARVE_OK && status != VARVE_NOT_FOUND)
        return status;

    RETURN_UNLESS_OK(path_join(path, staging->path, REPORT_NAME));
    RETURN_UNLESS_OK(env_replace_file(staging->env, staging->path, path, report));
    return env_replace_file(staging->env, staging->home->path, current,
                            varve_slice_str(CURRENT_IN_REPAIR));
}

struct install {
    struct repair_staging *staging;
    struct env *env;
    const char *aside;
    uint64_t manifest_id;
    struct manifest_state state;
};

static enum varve_status file_move(struct env *env, const char *name, const char *from_dir,
                                   const char *to_dir)
{
    char from[FILENAME_BYTES_MAX], to[FILENAME_BYTES_MAX];
    RETURN_UNLESS_OK(path_join(from, from_dir, name));
    RETURN_UNLESS_OK(path_join(to, to_dir, name));
    return env_rename(env, from, to);
}

/* True if the file is not part of the repaired store. */
static bool is_obsolete(const struct install *install, enum file_kind kind, uint64_t id)
{
    return kind == FILE_LIVE || (kind == FILE_MANIFEST && id != install->manifest_id) ||
           (kind == FILE_WAL && id != install->state.last_segment) ||
           (kind == FILE_TABLE && version_find(install->state.version, id) == NULL);
}

static enum varve_status original_set_aside(void *context, const char *name)
{
    const struct install *install = context;
    enum file_kind kind = FILE_LOCK;
    uint64_t id = 0;
    if (!filename_parse(name, &kind, &id) || !is_obsolete(install, kind, id))
        return VARVE_OK;
    return file_move(install->env, name, install->staging->home->path, install->aside);
}

/* Moves a file of the staging directory to where it belongs, which is usually the store. */
static enum varve_status staged_file_install(void *context, const char *name)
{
    const struct install *install = context;
    struct repair_staging *staging = install->staging;
    enum file_kind kind = FILE_LOCK;
    uint64_t id = 0;
    if (!filename_parse(name, &kind, &id)) /* the report, or the old CURRENT */
        return file_move(install->env, name, staging->path, install->aside);
    if (is_obsolete(install, kind, id)) /* an intermediate table of the repair's merge */
        return staged_remove(staging, name);
    if (kind == FILE_CURRENT) /* it is moved last, because that ends the repair */
        return VARVE_OK;
    return file_move(install->env, name, staging->path, staging->home->path);
}

/* Reads the repaired store's manifest into install->state. The staged CURRENT names it. */
static enum varve_status manifest_load(struct install *install, struct varve_error *ret_error)
{
    struct store_files files = {.env = install->staging->env, .dir = install->staging->path};
    struct manifest_replay replay = {.state = &install->state};
    uint64_t torn_offset = 0;
    RETURN_UNLESS_OK(manifest_state_init(&install->state));
    enum varve_status status = store_scan_read(files.env, files.dir, &files.scan);
    if (status == VARVE_OK && !files.scan.has_current)
        status =
            error_set_path(ret_error, VARVE_NOT_FOUND, files.dir,
                           "the files of an unfinished repair are missing here; put them back");
    if (status == VARVE_OK)
        status = store_check_current(&files, &install->manifest_id, ret_error);
    if (files.scan.manifests.count == 0) /* an interrupted call has moved it into the store */
        files.dir = install->staging->home->path;
    if (status == VARVE_OK)
        status =
            store_check_manifest(&files, install->manifest_id, &replay, &torn_offset, ret_error);
    manifest_replay_deinit(&replay);
    store_scan_deinit(&files.scan);
    return status;
}

enum varve_status repair_staging_install(struct repair_staging *staging,
                                         char ret_aside[FILENAME_BYTES_MAX],
                                         struct varve_error *ret_error)
{
    const char *home = staging->home->path, *const dirs[] = {ret_aside, staging->path, home};
    struct install install = {.staging = staging, .aside = ret_aside};
    char name[32];

    /* The new manifest says which files belong to the store. Its history id names the directory for
     * the originals, so a repeated call finds the same one. */
    enum varve_status status = manifest_load(&install, ret_error);
    snprintf(name, sizeof name, "repair-%016" PRIx64, install.state.history);
    if (status == VARVE_OK)
        status = dir_hold(staging, staging->env, name, ret_aside, &install.env);
    if (status == VARVE_OK)
        status = dir_visit(install.env, staging->path, staged_file_install, &install);
    if (status == VARVE_OK)
        status = dir_visit(install.env, home, original_set_aside, &install);

    /* Once all moves are durable, the new CURRENT replaces the one that marks the store as under
     * repair. Then the store can be opened again. */
    for (size_t i = 0; status == VARVE_OK && i < ARRAY_COUNT(dirs); i++)
        status = env_sync_dir(install.env, dirs[i]);
    if (status == VARVE_OK)
        status = file_move(install.env, "CURRENT", staging->path, home);
    if (status == VARVE_OK)
        status = env_sync_dir(install.env, home);
    if (install.env != NULL)
        env_release_dir(install.env);
    manifest_state_deinit(&install.state);
    return status;
}
