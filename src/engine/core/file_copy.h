/*
 * engine/core/file_copy.h: reads or copies whole files in chunks. Thread safe.
 */
#ifndef ENGINE_CORE_FILE_COPY_H
#define ENGINE_CORE_FILE_COPY_H

#include "os/env.h"

/* A progress callback. `piece` is called after each chunk of at most 1 MiB was checksummed or
 * copied. If it returns anything but VARVE_OK, the operation stops and returns that status. */
struct file_watch {
    enum varve_status (*piece)(void *context, uint64_t bytes);
    void *context;
};

/* Computes the CRC-32C of the first `bytes` of a file. `watch` may be NULL. VARVE_CORRUPT if the
 * file is shorter. */
MUST_CHECK enum varve_status file_checksum(struct env *env, const char *path, uint64_t bytes,
                                           const struct file_watch *watch, uint32_t *ret_crc);

/* Like file_copy below, but reads from a file that is already open. */
MUST_CHECK enum varve_status file_copy_open(struct env *env, struct env_file *from, const char *to,
                                            uint64_t bytes, const struct file_watch *watch,
                                            uint32_t *ret_crc);

/* Like file_copy_open, but writes zeros in place of the parts of `from` that are unreadable or
 * missing. */
MUST_CHECK enum varve_status file_salvage(struct env *env, struct env_file *from, const char *to,
                                          uint64_t bytes, const struct file_watch *watch);

/* Copies the first `bytes` of `from` to a new file `to` and syncs it; the caller syncs the
 * directory. *ret_crc is the checksum of the copied data. VARVE_CORRUPT if `from` is shorter,
 * VARVE_EXISTS if `to` exists. On failure the caller removes `to`. */
MUST_CHECK enum varve_status file_copy(struct env *env, const char *from, const char *to,
                                       uint64_t bytes, const struct file_watch *watch,
                                       uint32_t *ret_crc);

#endif
