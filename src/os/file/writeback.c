/* Paces a file's writeback with sync_file_range, and remembers each device's round-trip time. */
#include "os/file/writeback.h"

#include <errno.h>
#include <fcntl.h>
#include <stdatomic.h>
#include <sys/stat.h>

#include "base/minmax.h"
#include "os/clock.h"
#include "os/env_posix.h"

#define TRIP_US_PER_PIECE 1000u /* a volume of 250 MB/s takes about this long to move a piece */
#define WINDOW_MAX 8u
#define MINUTE_US 60000000u
#define REMEMBERED_MINUTES 10u
#define DEVICE_SLOTS 251u /* a prime, since device numbers have regular strides */

/* The smallest window recently measured on a device. It fits one lock-free atomic. */
struct device_window {
    uint32_t device;
    uint16_t window; /* 0 in an unused slot */
    uint16_t minute; /* when it was measured; wraps around */
};

/* Returns the smaller of `measured` and the device's recent window. A longer trip may have waited
 * behind another writer, and two writers must not mistake each other's queue for distance. If
 * threads race or devices share a slot, one measurement is forgotten, which is harmless. */
static uint32_t smallest_recent_window(uint32_t device, uint32_t measured)
{
    static _Atomic struct device_window slots[DEVICE_SLOTS];
    _Atomic struct device_window *slot = &slots[device % DEVICE_SLOTS];
    const uint16_t minute = (uint16_t)(monotonic_us() / MINUTE_US);

    const struct device_window known = atomic_load(slot);
    const bool is_recent = known.window != 0 && known.device == device &&
                           (uint16_t)(minute - known.minute) < REMEMBERED_MINUTES;
    if (is_recent && known.window < measured)
        return known.window;
    atomic_store(slot, ((struct device_window){device, (uint16_t)measured, minute}));
    return measured;
}

/* Returns whether this errno of sync_file_range may mean that a sandbox or the file system rejects
 * the call. That only loses the pacing. */
static bool is_refusal(int error)
{
    return error == ENOSYS || error == EPERM || error == EOPNOTSUPP || error == EINVAL ||
           error == ESPIPE;
}

/* Starts the writeback of a range. This doesn't wait, so any write error is reported later. */
static enum varve_status start_range(int fd, uint64_t offset, uint64_t size)
{
    if (sync_file_range(fd, (off_t)offset, (off_t)size, SYNC_FILE_RANGE_WRITE) != 0 &&
        !is_refusal(errno))
        return posix_status(errno);
    return VARVE_OK;
}

/* Waits for the writeback of all bytes before `end`, which must not be 0. */
static enum varve_status await_bytes(int fd, uint64_t end)
{
    if (sync_file_range(fd, 0, (off_t)end, SYNC_FILE_RANGE_WAIT_BEFORE) != 0)
        return posix_status(errno); /* it is reported only once, so fdatasync would succeed */
    return VARVE_OK;
}

/* Chooses the file's window by timing single sectors of its first piece. A whole piece would make
 * a slow disk look like a distant one. */
static enum varve_status choose_window(struct writeback *writeback, int fd, uint64_t offset,
                                       uint64_t piece_bytes)
{
    struct stat info;
    if (fstat(fd, &info) != 0)
        return posix_status(errno);

    /* The first sector may find a queue, or a file system that has to read its free-space map. By
     * the time of the next one, that is over. */
    const uint64_t end = offset + min_u64(ENV_PACED_PROBE_BYTES, piece_bytes);
    for (uint64_t at = offset; at < end && writeback->window != 1; at += ENV_SECTOR_BYTES) {
        const uint64_t began_us = monotonic_us();
        RETURN_UNLESS_OK(start_range(fd, at, ENV_SECTOR_BYTES));
        RETURN_UNLESS_OK(await_bytes(fd, at + ENV_SECTOR_BYTES));
        const uint64_t pieces = 1 + (monotonic_us() - began_us) / TRIP_US_PER_PIECE;
        writeback->window =
            smallest_recent_window((uint32_t)info.st_dev, (uint32_t)min_u64(pieces, WINDOW_MAX));
    }
    return VARVE_OK;
}

enum varve_status writeback_start(struct writeback *writeback, int fd, uint64_t offset,
                                  uint64_t piece_bytes)
{
    /* A wait returns whatever errno the writeback has met, and on a network file system that can
     * look like a refusal. So try one before any writeback has been started. */
    if (writeback->waits == WAITS_UNTRIED) {
        const bool works = sync_file_range(fd, 0, 1, SYNC_FILE_RANGE_WAIT_BEFORE) == 0;
        if (!works && !is_refusal(errno))
            return posix_status(errno);
        writeback->waits = works ? WAITS_WORK : WAITS_REFUSED;
    }

    if (writeback->waits == WAITS_WORK) {
        if (writeback->window == 0)
            RETURN_UNLESS_OK(choose_window(writeback, fd, offset, piece_bytes));
        const uint64_t others_in_flight = (writeback->window - 1) * piece_bytes;
        if (offset > others_in_flight)
            RETURN_UNLESS_OK(await_bytes(fd, offset - others_in_flight));
    }
    return start_range(fd, offset, piece_bytes);
}
