/*
 * os/file/writeback.h: sends a large file to the disk piece by piece, with only as many pieces in
 * flight as the disk's round-trip time requires. ../README.md explains the design.
 *
 * Calls for one file must not overlap. A zeroed struct is that of a newly opened file.
 */
#ifndef OS_FILE_WRITEBACK_H
#define OS_FILE_WRITEBACK_H

#include <stdint.h>

#include "base/status.h"

struct writeback {
    enum { WAITS_UNTRIED, WAITS_WORK, WAITS_REFUSED } waits;
    uint32_t device;
    uint32_t window; /* the number of pieces that may be in flight, or 0 if not known yet */
};

/* Waits for room in the file's window, and starts the writeback of the piece at `offset`. A range
 * within the first ENV_PACED_PROBE_BYTES is timed instead, so it must have just been written. Treat
 * a failure as a failed sync, because Linux reports a write error only once. */
MUST_CHECK enum varve_status writeback_start(struct writeback *writeback, int fd, uint64_t offset,
                                             uint64_t size);

#endif
