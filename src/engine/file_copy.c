/* Checksumming and copying share one loop, which reads and optionally writes. */
#include "engine/file_copy.h"

#include <stdlib.h>

#include "base/crc32c.h"

#define PIECE_BYTES ((size_t)1 << 20)

/* Computes the CRC-32C of the first `bytes` of `from`. Also copies them, unless `to` is NULL. */
static enum varve_status bytes_pass(struct env_file *from, struct env_file *to, uint64_t bytes,
                                    const struct file_watch *watch, uint32_t *ret_crc)
{
    uint32_t crc = 0;
    uint8_t *piece = malloc(PIECE_BYTES);
    if (piece == NULL)
        return status_raise(VARVE_NO_MEMORY);
    enum varve_status status = VARVE_OK;
    for (uint64_t offset = 0; status == VARVE_OK && offset < bytes;) {
        size_t want = bytes - offset < PIECE_BYTES ? (size_t)(bytes - offset) : PIECE_BYTES;
        size_t size = 0;
        status = env_file_read(from, offset, piece, want, &size);
        if (status == VARVE_OK && size < want)
            status = status_raise(VARVE_CORRUPT);
        if (status == VARVE_OK && to != NULL)
            status = env_file_write(to, offset, varve_slice_of(piece, size));
        crc = crc32c_extend(crc, piece, size);
        offset += size;
        if (status == VARVE_OK && watch != NULL)
            status = watch->piece(watch->context, size);
    }
    free(piece);
    if (status == VARVE_OK)
        *ret_crc = crc;
    return status;
}

enum varve_status file_checksum(struct env *env, const char *path, uint64_t bytes,
                                const struct file_watch *watch, uint32_t *ret_crc)
{
    struct env_file *file = NULL;
    enum varve_status status = env_open(env, path, ENV_OPEN_READ, &file);
    if (status != VARVE_OK)
        return status;
    status = bytes_pass(file, NULL, bytes, watch, ret_crc);
    (void)env_file_close(file); /* nothing was written */
    return status;
}

enum varve_status file_copy_open(struct env *env, struct env_file *from, const char *to,
                                 uint64_t bytes, const struct file_watch *watch, uint32_t *ret_crc)
{
    struct env_file *target = NULL;
    uint32_t crc = 0;
    enum varve_status status =
        env_open(env, to, ENV_OPEN_WRITE | ENV_OPEN_CREATE | ENV_OPEN_EXCLUSIVE, &target);
    if (status != VARVE_OK)
        return status;
    status = bytes_pass(from, target, bytes, watch, &crc);
    if (status == VARVE_OK)
        status = env_file_sync(target);
    enum varve_status closed = env_file_close(target);
    if (status == VARVE_OK)
        status = closed;
    if (status == VARVE_OK)
        *ret_crc = crc;
    return status;
}

enum varve_status file_copy(struct env *env, const char *from, const char *to, uint64_t bytes,
                            const struct file_watch *watch, uint32_t *ret_crc)
{
    struct env_file *source = NULL;
    enum varve_status status = env_open(env, from, ENV_OPEN_READ, &source);
    if (status != VARVE_OK)
        return status;
    status = file_copy_open(env, source, to, bytes, watch, ret_crc);
    (void)env_file_close(source); /* nothing was written */
    return status;
}
