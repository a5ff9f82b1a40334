/* Nothing is cached: each call asks the kernel, mostly through /proc/self. */
#include "process.h"

#include <errno.h>
#include <fcntl.h>
#include <fts.h>
#include <stdio.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#define STAT_BLOCK_BYTES 512u /* the unit of st_blocks */

/* Reads a clock, in nanoseconds. */
static uint64_t clock_ns(clockid_t clock)
{
    struct timespec now;
    clock_gettime(clock, &now);
    return (uint64_t)now.tv_sec * 1000000000u + (uint64_t)now.tv_nsec;
}

uint64_t process_now_ns(void)
{
    return clock_ns(CLOCK_MONOTONIC);
}

uint64_t process_cpu_ns(void)
{
    return clock_ns(CLOCK_PROCESS_CPUTIME_ID);
}

uint64_t process_rss_bytes(void)
{
    FILE *file = fopen("/proc/self/statm", "re");
    if (file == NULL)
        return 0;
    unsigned long all = 0, resident = 0;
    if (fscanf(file, "%lu %lu", &all, &resident) != 2)
        resident = 0;
    fclose(file);
    return resident * (uint64_t)sysconf(_SC_PAGESIZE);
}

uint64_t process_rss_max_bytes(void)
{
    struct rusage usage;
    if (getrusage(RUSAGE_SELF, &usage) != 0)
        return 0;
    return (uint64_t)usage.ru_maxrss * 1024;
}

/* Reads the counter `name` from one of the kernel's files of I/O statistics. */
static uint64_t io_figure(const char *path, const char *name)
{
    FILE *file = fopen(path, "re");
    if (file == NULL)
        return 0;
    char line_name[32];
    unsigned long value = 0, found = 0;
    while (found == 0 && fscanf(file, "%31[^:]: %lu\n", line_name, &value) == 2) {
        if (strcmp(line_name, name) == 0)
            found = value;
    }
    fclose(file);
    return found;
}

uint64_t process_written_bytes(void)
{
    return io_figure("/proc/self/io", "wchar");
}

uint64_t process_thread_written_bytes(void)
{
    return io_figure("/proc/thread-self/io", "wchar");
}

uint64_t process_device_write_bytes(void)
{
    return io_figure("/proc/self/io", "write_bytes");
}

uint64_t process_device_read_bytes(void)
{
    return io_figure("/proc/self/io", "read_bytes");
}

static bool is_any(const FTSENT *entry)
{
    return true;
}

static bool is_table(const FTSENT *entry)
{
    const char *end = strrchr(entry->fts_name, '.');
    return end != NULL && (strcmp(end, ".sst") == 0 || strcmp(end, ".ldb") == 0);
}

static uint64_t files_bytes(const char *path, bool (*counts)(const FTSENT *entry))
{
    char *roots[] = {(char *)path, NULL};
    FTS *walk = fts_open(roots, FTS_PHYSICAL | FTS_NOCHDIR, NULL);
    if (walk == NULL)
        return 0;
    uint64_t bytes = 0;
    for (FTSENT *entry = fts_read(walk); entry != NULL; entry = fts_read(walk)) {
        if (entry->fts_info == FTS_F && counts(entry))
            bytes += (uint64_t)entry->fts_statp->st_blocks * STAT_BLOCK_BYTES;
    }
    fts_close(walk);
    return bytes;
}

uint64_t process_directory_bytes(const char *path)
{
    return files_bytes(path, is_any);
}

uint64_t process_table_bytes(const char *path)
{
    return files_bytes(path, is_table);
}

/* Drops one file from the page cache. Returns 0 or an errno value. */
static int drop_file_pages(const char *path)
{
    const int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return errno == ENOENT ? 0 : errno; /* a compaction may have deleted it */

    /* The kernel drops only clean pages, so the file is synced first. */
    const int error = fdatasync(fd) != 0 ? errno : posix_fadvise(fd, 0, 0, POSIX_FADV_DONTNEED);
    close(fd);
    return error;
}

enum varve_status process_drop_page_cache(const char *path, struct varve_error *ret_error)
{
    char *roots[] = {(char *)path, NULL};
    FTS *walk = fts_open(roots, FTS_PHYSICAL | FTS_COMFOLLOW | FTS_NOCHDIR, NULL);
    if (walk == NULL)
        return error_set_path(ret_error, VARVE_IO, path, "cannot list it: %s", strerror(errno));
    int error = 0;
    for (FTSENT *entry = fts_read(walk); entry != NULL && error == 0; entry = fts_read(walk)) {
        if (entry->fts_info == FTS_F)
            error = drop_file_pages(entry->fts_path);
    }
    fts_close(walk);
    if (error != 0)
        return error_set_path(ret_error, VARVE_IO, path,
                              "cannot drop a file from the page cache: %s", strerror(error));
    return VARVE_OK;
}
