/*
 * Paced writing and helpers for whole files, on top of any environment. A replacement is written
 * under a temporary name and synced before it is renamed, so `path` always has either the old
 * content or the new one.
 */
#include "os/env.h"

#include "base/buf.h"
#include "base/minmax.h"

#define TEMPORARY_SUFFIX ".tmp"

enum varve_status env_file_write_paced(struct env_file *file, uint64_t offset,
                                       struct varve_slice data)
{
    /* Pieces begin at multiples of their size, however the caller divides the file. So this needs
     * no state, and no page goes to the disk before it is complete. */
    for (size_t done = 0, size = 0; done < data.size; done += size) {
        /* The first sectors go singly, to time the disk. A whole piece would make a slow disk look
         * like a distant one. */
        const uint64_t at = offset + done;
        const uint64_t piece =
            at < ENV_PACED_PROBE_BYTES ? ENV_SECTOR_BYTES : ENV_PACED_PIECE_BYTES;
        size = min_u64(piece - at % piece, data.size - done);
        RETURN_UNLESS_OK(env_file_write(file, at, varve_slice_of(data.data + done, size)));
        if ((at + size) % piece == 0)
            RETURN_UNLESS_OK(env_file_write_back(file, at + size - piece, piece));
    }
    return VARVE_OK;
}

/* Reads all of an open file into the empty `content`. */
static enum varve_status read_whole(struct env_file *file, size_t max_bytes, struct buf *content)
{
    uint64_t bytes = 0;
    RETURN_UNLESS_OK(env_file_size(file, &bytes));
    if (bytes > max_bytes)
        return status_raise(VARVE_TOO_LARGE);
    RETURN_UNLESS_OK(buf_reserve(content, (size_t)bytes));
    return env_file_read(file, 0, content->data, (size_t)bytes, &content->size);
}

enum varve_status env_read_file(struct env *env, const char *path, size_t max_bytes,
                                struct buf *ret)
{
    struct env_file *file = NULL;
    RETURN_UNLESS_OK(env_open(env, path, ENV_OPEN_READ, &file));
    struct buf content = {0};
    const enum varve_status status = read_whole(file, max_bytes, &content);
    (void)env_file_close(file); /* opened for reading only */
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
        RETURN_UNLESS_OK(env_remove(env, path));
        status = env_open(env, path, flags, &file);
    }
    if (status != VARVE_OK)
        return status;
    status = env_file_write_paced(file, 0, content);
    if (status == VARVE_OK)
        status = env_file_sync(file);
    enum varve_status closed = env_file_close(file);
    return status != VARVE_OK ? status : closed;
}

enum varve_status env_replace_file(struct env *env, const char *dir, const char *path,
                                   struct varve_slice content)
{
    struct buf name = {0};
    RETURN_UNLESS_OK(buf_append_format(&name, "%s" TEMPORARY_SUFFIX, path));
    const char *temporary = (const char *)name.data;
    enum varve_status status = env_write_file(env, temporary, content);
    if (status == VARVE_OK)
        status = env_rename(env, temporary, path);
    if (status == VARVE_OK)
        status = env_sync_dir(env, dir);
    else
        (void)!env_remove(env, temporary); /* if this fails, the next replacement removes it */
    buf_deinit(&name);
    return status;
}

enum varve_status env_file_salvage(struct env_file *file, uint64_t offset, void *data, size_t size,
                                   uint64_t *unreadable_end)
{
    size_t got = 0;
    if (size == 0 || (env_file_read(file, offset, data, size, &got) == VARVE_OK && got == size))
        return VARVE_OK;

    /* Read again sector by sector, so that a bad one costs only its own bytes. */
    for (size_t at = 0, piece = 0; at < size; at += piece) {
        piece = min_u64(ENV_SECTOR_BYTES - (offset + at) % ENV_SECTOR_BYTES, size - at);
        enum varve_status status = env_file_read(file, offset + at, (char *)data + at, piece, &got);
        if (status == VARVE_IO) {
            memset((char *)data + at, 0, piece);
            *unreadable_end = max_u64(*unreadable_end, offset + at + piece);
        } else if (status != VARVE_OK) {
            return status;
        } else if (got < piece) { /* the file is too short */
            return status_raise(VARVE_IO);
        }
    }
    return VARVE_OK;
}
