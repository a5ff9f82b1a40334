/*
 * programs/common/line_log.h: the simplest possible store: an append-only file of `key,value`
 * lines. To find a key, the whole file is read, and the key's last line wins. A line without a
 * comma deletes its key. Line feeds and backslashes are escaped (\n, \\), and in keys so are commas
 * (\c). Keys and values may therefore contain any bytes. Not thread safe.
 */
#ifndef PROGRAMS_COMMON_LINE_LOG_H
#define PROGRAMS_COMMON_LINE_LOG_H

#include <stdbool.h>

#include <varve/slice.h>

#include "base/buf.h"
#include "base/status.h"

/* Opens the file for reading and writing, waits for an exclusive lock on it, and removes an
 * incomplete last line that a crash has left. The caller closes `*ret_fd`, which releases the lock.
 * VARVE_NOT_FOUND (without `create`), VARVE_IO. */
MUST_CHECK enum varve_status line_log_open(const char *path, bool create, int *ret_fd);

/* `fd` is from line_log_open. A `value` of NULL deletes the key. VARVE_IO, VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status line_log_set(int fd, struct varve_slice key,
                                          const struct varve_slice *value, bool sync);

/* Reads the key's newest value into `ret_value`, overwriting its content. Returns VARVE_NOT_FOUND
 * if the key is absent. May fail with VARVE_IO or VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status line_log_get(int fd, struct varve_slice key, struct buf *ret_value);

#endif
