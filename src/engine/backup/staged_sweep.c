/*
 * Finds the directories NAME.partial that interrupted copies left behind. It does not remove them
 * itself: staged_dir_begin removes the leftovers of an earlier attempt, and staged_dir_end without
 * a commit removes the directory.
 */
#include <string.h>

#include "base/buf.h"
#include "engine/backup/staged_dir.h"

#define PARTIAL_SUFFIX ".partial"

/* Collects the NUL-terminated final names of all incomplete directories. */
static enum varve_status name_gather(void *context, const char *name)
{
    struct buf *names = context;
    size_t size = strlen(name), suffix = strlen(PARTIAL_SUFFIX);
    if (size <= suffix || strcmp(name + size - suffix, PARTIAL_SUFFIX) != 0)
        return VARVE_OK;
    enum varve_status status = buf_append(names, name, size - suffix);
    return status == VARVE_OK ? buf_append_byte(names, 0) : status;
}

static bool is_marked(struct env *env, const char *path)
{
    struct buf mark = {0};
    struct env_file_info info = {0};
    enum varve_status status =
        buf_append_format(&mark, "%s" PARTIAL_SUFFIX "/" STAGED_DIR_MARK, path);
    if (status == VARVE_OK)
        status = env_info(env, (const char *)mark.data, &info);
    buf_deinit(&mark);
    return status == VARVE_OK;
}

static bool sweep_one(struct env *env, const char *path)
{
    struct staged_dir dir = {0};
    if (!is_marked(env, path))
        return false;
    enum varve_status status = staged_dir_begin(&dir, env, path, NULL);
    staged_dir_end(&dir);
    return status == VARVE_OK && !is_marked(env, path);
}

enum varve_status staged_dir_sweep(struct env *env, const char *parent, uint64_t *ret_count)
{
    struct buf names = {0}, path = {0};
    uint64_t count = 0;
    enum varve_status status = env_list(env, parent, name_gather, &names);
    for (size_t at = 0; status == VARVE_OK && at < names.size;
         at += strlen((const char *)names.data + at) + 1) {
        buf_clear(&path);
        status = buf_append_format(&path, "%s/%s", parent, (const char *)names.data + at);
        count += status == VARVE_OK && sweep_one(env, (const char *)path.data);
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
