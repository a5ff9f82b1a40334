/*
 * os/file/mmap_window.h: appends to a file through a mapped window (mmap), which replaces a system
 * call by a copy in memory. As with write(), the data survives the process, and is durable after a
 * sync of the file.
 *
 * A mapping cannot return an error. If the kernel cannot provide a page (the disk fails or is full,
 * the file was truncated) it sends SIGBUS. Therefore a window's pages are populated before use,
 * which does report errors. If a copy still faults, a SIGBUS handler ends the copy. The handler is
 * installed when the process maps its first window. Signals that do not come from a copy into a
 * window are passed to the previous handler.
 *
 * Not thread safe: the caller serializes writes to a file anyway. A zeroed struct is a closed
 * window.
 */
#ifndef OS_FILE_MMAP_WINDOW_H
#define OS_FILE_MMAP_WINDOW_H

#include <stddef.h>
#include <stdint.h>

#include <varve/slice.h>

#include "base/status.h"

struct mmap_window {
    uint8_t *memory; /* NULL if closed */
    uint64_t offset; /* offset in the file */
    size_t size;
    bool unsupported; /* the file cannot be mapped */
};

/* Writes `data` to [offset, offset + data.size), which must be within the file and already
 * allocated. Moves the window if needed. VARVE_UNSUPPORTED: the caller falls
 * back to a normal write. VARVE_IO: the file was truncated. In both cases a part may have been
 * written. */
MUST_CHECK enum varve_status mmap_window_write(struct mmap_window *window, int fd, uint64_t offset,
                                               struct varve_slice data);
void mmap_window_close(struct mmap_window *window);

#endif
