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
#define WINDOW_UNMEASURED 2u /* for a file that is continued on a device that was not timed */
#define MINUTE_US 60000000u
#define REMEMBERED_MINUTES 10u
#define DEVICE_SLOTS 251u /* a prime, since device numbers have regular strides */

/* The smallest window recently measured on a device. It fits one lock-free atomic. */
struct device_window {
    uint32_t device;
    uint16_t window; /* 0 in an unused slot */
    uint16_t minute; /* when it was measured; wraps around */
};

/* If threads race or devices share a slot, one measurement is forgotten, which is harmless. */
static _Atomic struct device_window slots[DEVICE_SLOTS];

static uint16_t current_minute(void)
{
    return (uint16_t)(monotonic_us() / MINUTE_US);
}

/* Returns the smallest window recently measured on the device, or 0 if there is none. */
static uint32_t recent_window(uint32_t device)
{
    const struct device_window known = atomic_load(&slots[device % DEVICE_SLOTS]);
    const bool is_recent = (uint16_t)(current_minute() - known.minute) < REMEMBERED_MINUTES;
    return known.device == device && is_recent ? known.window : 0;
}

/* Records a round trip, unless a recent one was shorter. A longer trip may have waited behind
 * another writer, and two writers must not mistake each other's queue for distance. */
static void record_trip(uint32_t device, uint64_t trip_us)
{
    const uint16_t window = (uint16_t)min_u64(1 + trip_us / TRIP_US_PER_PIECE, WINDOW_MAX);
    const uint32_t recent = recent_window(device);
    if (recent == 0 || window <= recent)
        atomic_store(&slots[device % DEVICE_SLOTS],
                     ((struct device_window){device, window, current_minute()}));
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

/* Learns the file's device, and whether it can be waited for. */
static enum varve_status prepare(struct writeback *writeback, int fd)
{
    struct stat info;
    if (fstat(fd, &info) != 0)
        return posix_status(errno);
    writeback->device = (uint32_t)info.st_dev;

    /* A wait returns whatever errno the writeback has met, and on a network file system that can
     * look like a refusal. So try one before any writeback has been started. */
    const bool works = sync_file_range(fd, 0, 1, SYNC_FILE_RANGE_WAIT_BEFORE) == 0;
    if (!works && !is_refusal(errno))
        return posix_status(errno);
    writeback->waits = works ? WAITS_WORK : WAITS_REFUSED;
    return VARVE_OK;
}

enum varve_status writeback_start(struct writeback *writeback, int fd, uint64_t offset,
                                  uint64_t size)
{
    if (writeback->waits == WAITS_UNTRIED)
        RETURN_UNLESS_OK(prepare(writeback, fd));
    if (writeback->waits == WAITS_REFUSED)
        return start_range(fd, offset, size);

    if (offset + size <= ENV_PACED_PROBE_BYTES) {
        const uint64_t began_us = monotonic_us();
        RETURN_UNLESS_OK(start_range(fd, offset, size));
        RETURN_UNLESS_OK(await_bytes(fd, offset + size));
        record_trip(writeback->device, monotonic_us() - began_us);
        return VARVE_OK;
    }

    /* The file keeps its window, even if it takes longer than the device's is remembered. */
    if (writeback->window == 0)
        writeback->window = recent_window(writeback->device);
    const uint32_t window = writeback->window != 0 ? writeback->window : WINDOW_UNMEASURED;
    const uint64_t others_in_flight = (window - 1) * size;
    if (offset > others_in_flight)
        RETURN_UNLESS_OK(await_bytes(fd, offset - others_in_flight));
    return start_range(fd, offset, size);
}
