/*
 * Helpers for small files, on top of any environment. A replacement is written under a temporary
 * name and synced before it is renamed, so `path` always has either the old content or the new one.
 */
#include "os/env.h"

#include "base/buf.h"

#define SECTOR_BYTES 4096u
#define TEMPORARY_SUFFIX ".tmp"

enum varve_status env_read_file(struct env *env, const char *path, size_t max_bytes,
                                struct buf *ret)
{
    struct env_file *file = NULL;
    enum varve_status status = env_open(env, path, ENV_OPEN_READ, &file);
    if (status != VARVE_OK)
        return status;
    struct buf content = {0};
    uint64_t bytes = 0;
    status = env_file_size(file, &bytes);
    if (status != VARVE_OK)
        goto out;
    if (bytes > max_bytes) {
        status = status_raise(VARVE_TOO_LARGE);
        goto out;
    }
    status = buf_reserve(&content, (size_t)bytes);
    if (status != VARVE_OK)
        goto out;
    status = env_file_read(file, 0, content.data, (size_t)bytes, &content.size);
out:
    env_file_close(file); /* opened for reading only */
    if (status != VARVE_OK) {
        buf_deinit(&content);
        return status;
    }
    buf_deinit(ret);
    *ret = content;
    return VARVE_OK;
}

enum varve_status env_write_file(struct env *env, const char *path, struct varve_slice content)
{
    const unsigned flags = ENV_OPEN_WRITE | ENV_OPEN_CREATE | ENV_OPEN_EXCLUSIVE;
    struct env_file *file = NULL;
    enum varve_status status = env_open(env, path, flags, &file);
    if (status == VARVE_EXISTS) { /* left over from an interrupted replacement */
        status = env_remove(env, path);
        if (status == VARVE_OK)
            status = env_open(env, path, flags, &file);
    }
    if (status != VARVE_OK)
        return status;
    status = env_file_write(file, 0, content);
    if (status == VARVE_OK)
        status = env_file_sync(file);
    enum varve_status closed = env_file_close(file);
    return status != VARVE_OK ? status : closed;
}

enum varve_status env_replace_file(struct env *env, const char *dir, const char *path,
                                   struct varve_slice content)
{
    struct buf name = {0};
    enum varve_status status = buf_append_format(&name, "%s" TEMPORARY_SUFFIX, path);
    if (status != VARVE_OK)
        return status;
    const char *temporary = (const char *)name.data;
    status = env_write_file(env, temporary, content);
    if (status == VARVE_OK)
        status = env_rename(env, temporary, path);
    if (status == VARVE_OK) {
        status = env_sync_dir(env, dir);
    } else {
        enum varve_status removed = env_remove(env, temporary);
        (void)removed; /* on failure, the next replacement removes the file */
    }
    buf_deinit(&name);
    return status;
}

enum varve_status env_file_salvage(struct env_file *file, uint64_t offset, void *data, size_t size,
                                   uint64_t *unreadable_end)
{
    size_t got = 0;
    if (size == 0 || (env_file_read(file, offset, data, size, &got) == VARVE_OK && got == size))
        return VARVE_OK;
    for (size_t at = 0, piece = 0; at < size; at += piece) {
        piece = SECTOR_BYTES - (size_t)((offset + at) % SECTOR_BYTES);
        piece = piece < size - at ? piece : size - at;
        enum varve_status status = env_file_read(file, offset + at, (char *)data + at, piece, &got);
        if (status == VARVE_IO) {
            memset((char *)data + at, 0, piece);
            if (*unreadable_end < offset + at + piece)
                *unreadable_end = offset + at + piece;
        } else if (status != VARVE_OK || got < piece) {
            return status != VARVE_OK ? status : status_raise(VARVE_IO);
        }
    }
    return VARVE_OK;
}
