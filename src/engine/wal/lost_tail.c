/* A partial copy in lost/ is removed, because it wastes space and could pass for a complete one. */
#include "engine/wal/lost_tail.h"

#include <stdio.h>

#include "engine/core/core.h"

#define LOST_COPY_BYTES ((size_t)1 << 16)

static enum varve_status range_copy(struct env_file *from, uint64_t offset, uint64_t end,
                                    struct env_file *to)
{
    uint8_t data[LOST_COPY_BYTES];
    uint64_t start = offset, file_bytes = 0, unreadable_end = 0;
    enum varve_status status = env_file_size(from, &file_bytes);
    end = end < file_bytes ? end : file_bytes;
    while (status == VARVE_OK && offset < end) {
        size_t size = end - offset < sizeof data ? (size_t)(end - offset) : sizeof data;
        status = env_file_salvage(from, offset, data, size, &unreadable_end);
        if (status == VARVE_OK)
            status = env_file_write(to, offset - start, varve_slice_of(data, size));
        offset += size;
    }
    return status;
}

enum varve_status lost_tail_save(struct core *core, const struct lost_tail *tail)
{
    char dir[FILENAME_BYTES_MAX], from_path[FILENAME_BYTES_MAX];
    char path[FILENAME_BYTES_MAX + 64];
    struct env_file *from = NULL, *file = NULL;
    struct env *lost = NULL;

    enum varve_status status = filename_path(from_path, core->dir, FILE_WAL, tail->segment_id);
    if (status == VARVE_OK)
        status = store_dir_hold_lost(&core->home, dir, &lost);
    if (status != VARVE_OK)
        return status;
    snprintf(path, sizeof path, "%s/%06" PRIu64 ".wal-%" PRIu64, dir, tail->segment_id,
             tail->offset);
    status = env_open(core->env, from_path, ENV_OPEN_READ, &from);
    if (status != VARVE_OK)
        goto out;
    status = env_open(lost, path, ENV_OPEN_WRITE | ENV_OPEN_CREATE | ENV_OPEN_TRUNCATE, &file);
    if (status == VARVE_OK) {
        status = range_copy(from, tail->offset, tail->end_offset, file);
        if (status == VARVE_OK)
            status = env_file_sync(file);
        enum varve_status closed = env_file_close(file);
        if (status == VARVE_OK)
            status = closed;
        if (status != VARVE_OK) {
            enum varve_status removed = env_remove(lost, path);
            (void)removed; /* return the error of the copy, not of the removal */
        }
    }
    (void)env_file_close(from); /* it was only read */
    if (status == VARVE_OK)
        status = env_sync_dir(lost, dir);
    if (status == VARVE_OK)
        status = env_sync_dir(core->env, core->dir);
out:
    env_release_dir(lost);
    return status;
}
