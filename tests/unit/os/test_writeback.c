/*
 * How many pieces of a paced file are in flight on near, slow, and distant disks. The linker
 * replaces the clock and the kernel's writeback with a model, so no test depends on real time.
 */
#include <fcntl.h>
#include <sys/stat.h>

#include "base/minmax.h"
#include "fake_clock.h"
#include "must.h"
#include "os/env_posix.h"
#include "suite.h"
#include "tmpdir.h"

#define PIECE_BYTES ((uint64_t)ENV_PACED_PIECE_BYTES)
#define FILE_PIECES 32u
#define WRITES_MAX (2 * FILE_PIECES)

struct disk {
    const char *name;
    dev_t device;
    uint64_t bytes_per_us, trip_us;
    uint64_t window; /* the pieces that it should have in flight */
};

static const struct disk near_disk = {"a near disk", 1, 125, 300, 1};
static const struct disk far_disk = {"a distant disk", 2, 250, 10000, 8};

/* The model: writes share the disk's rate, and each completes one round trip after it was moved. */
static const struct disk *disk;
static uint64_t now_us, idle_at_us;
static uint64_t others_queue_us; /* another writer keeps this much work ahead of each write */
static struct write {
    uint64_t offset, size, done_at_us;
} writes[WRITES_MAX];
static size_t write_count;
static uint64_t clean_bytes; /* the file's first bytes that are on the disk already */
static uint64_t peak_bytes_in_flight;

uint64_t __wrap_monotonic_us(void);
uint64_t __wrap_monotonic_us(void)
{
    return now_us;
}

int __real_fstat64(int fd, struct stat *info);
int __wrap_fstat64(int fd, struct stat *info);
int __wrap_fstat64(int fd, struct stat *info)
{
    const int result = __real_fstat64(fd, info);
    if (disk != NULL)
        info->st_dev = disk->device;
    return result;
}

static void start_write(uint64_t offset, uint64_t size)
{
    must(write_count < ARRAY_COUNT(writes));
    idle_at_us = max_u64(idle_at_us, now_us + others_queue_us) + size / disk->bytes_per_us;
    writes[write_count++] = (struct write){offset, size, idle_at_us + disk->trip_us};

    uint64_t bytes = 0;
    for (size_t i = 0; i < write_count; i++)
        bytes += writes[i].done_at_us > now_us ? writes[i].size : 0;
    peak_bytes_in_flight = max_u64(peak_bytes_in_flight, bytes);
}

int __wrap_sync_file_range(int fd, off_t offset, off_t size, unsigned flags);
int __wrap_sync_file_range(int fd, off_t offset, off_t size, unsigned flags)
{
    for (size_t i = 0; i < write_count && (flags & SYNC_FILE_RANGE_WAIT_BEFORE) != 0; i++)
        if (writes[i].offset < (uint64_t)(offset + size))
            now_us = max_u64(now_us, writes[i].done_at_us);
    if ((flags & SYNC_FILE_RANGE_WRITE) != 0 && (uint64_t)(offset + size) > clean_bytes)
        start_write((uint64_t)offset, (uint64_t)size);
    return 0;
}

/* Writes a paced file to `target` from `clean_bytes` on. Returns the most pieces in flight. */
static uint64_t pieces_in_flight_on(const struct disk *target)
{
    static const uint8_t piece[ENV_PACED_PIECE_BYTES];
    struct tmpdir dir;
    struct env_file *file = NULL;
    tmpdir_make(&dir);
    must_ok(
        env_open(env_posix(), tmpdir_path(&dir, "file"), ENV_OPEN_WRITE | ENV_OPEN_CREATE, &file));
    disk = target;
    write_count = peak_bytes_in_flight = 0;

    for (uint64_t i = 0; i < FILE_PIECES; i++)
        must_ok(env_file_write_paced(file, clean_bytes + i * PIECE_BYTES,
                                     varve_slice_of(piece, sizeof piece)));

    now_us = writes[write_count - 1].done_at_us;
    disk = NULL;
    must_ok(env_file_close(file));
    tmpdir_remove(&dir);
    return peak_bytes_in_flight / PIECE_BYTES;
}

static const struct disk disks[] = {
    {"a local SSD", 1, 2000, 50, 1},
    {"a throttled volume nearby", 1, 125, 300, 1},
    {"a very slow disk nearby", 1, 10, 300, 1},
    {"a volume with 2 ms of latency", 1, 250, 2000, 3},
    {"a volume with 10 ms of latency", 1, 250, 10000, 8},
    {"a volume with a second of latency", 1, 250, SECOND_US, 8},
};

TEST_EACH(window_grows_by_one_piece_per_millisecond_of_latency, row, disks)
{
    ck_assert_uint_eq(pieces_in_flight_on(row), row->window);
}

TEST(queue_ahead_of_first_file_is_not_taken_for_latency)
{
    idle_at_us = now_us + SECOND_US;

    ck_assert_uint_eq(pieces_in_flight_on(&near_disk), near_disk.window);
}

TEST(other_writers_do_not_widen_window)
{
    pieces_in_flight_on(&near_disk);

    others_queue_us = 2 * PIECE_BYTES / near_disk.bytes_per_us;

    ck_assert_uint_eq(pieces_in_flight_on(&near_disk), near_disk.window);
}

TEST(each_device_has_its_own_window)
{
    struct disk other = far_disk;

    /* Some of these device numbers share a slot with the near disk's. */
    for (other.device = 2; other.device < 256; other.device += 25) {
        ck_assert_uint_eq(pieces_in_flight_on(&near_disk), near_disk.window);
        ck_assert_uint_eq(pieces_in_flight_on(&other), far_disk.window);
    }
}

/* The disk reserve and resumed downloads continue a file in the middle of a piece. Timing the clean
 * start of that piece would make any disk look near. */
TEST(continued_file_uses_window_of_its_device)
{
    pieces_in_flight_on(&far_disk);

    clean_bytes = PIECE_BYTES + PIECE_BYTES / 2;

    ck_assert_uint_eq(pieces_in_flight_on(&far_disk), far_disk.window);
}

/* A volume can move to another zone, or become a different one under the same device number. */
TEST(short_round_trip_is_forgotten_after_ten_minutes)
{
    struct disk moved = far_disk;
    moved.device = near_disk.device;
    pieces_in_flight_on(&near_disk);

    now_us += 9 * MINUTE_US;
    ck_assert_uint_eq(pieces_in_flight_on(&moved), near_disk.window);

    now_us += MINUTE_US;
    ck_assert_uint_eq(pieces_in_flight_on(&moved), far_disk.window);
}

/* Makes each test start with an idle disk, long after any earlier measurement. */
static void setup(void)
{
    now_us += 60 * MINUTE_US;
    others_queue_us = clean_bytes = 0;
}

int main(void)
{
    return suite_run(setup, NULL);
}
