/*
 * A hung statvfs call occupies one worker, and /health reports it like a hung read.
 */
#include "service/counters/system_stats.h"

#include <dirent.h>
#include <stdio.h>
#include <sys/resource.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include "base/minmax.h"

void disk_space_sample(struct disk_space *space)
{
    struct statvfs info = {0};
    bool is_known = statvfs(space->path, &info) == 0;
    atomic_store(&space->free_bytes, is_known ? (uint64_t)info.f_bavail * info.f_frsize : 0);
    atomic_store(&space->size_bytes, is_known ? (uint64_t)info.f_blocks * info.f_frsize : 0);
}

static void run_sample(struct thread_job *job)
{
    struct disk_space *space = (struct disk_space *)(void *)job;
    disk_space_sample(space);
    atomic_store(&space->is_busy, false);
}

void disk_space_refresh(struct disk_space *space, struct thread_pool *workers)
{
    if (atomic_exchange(&space->is_busy, true))
        return;
    space->job = (struct thread_job){.run = run_sample, .priority = THREAD_JOB_HIGH};
    thread_pool_submit(workers, &space->job);
}

/* The statistics of this process, from getrusage, getrlimit and /proc/self. */

static double seconds(struct timeval time)
{
    return (double)time.tv_sec + (double)time.tv_usec / 1e6;
}

static uint64_t count_fds(void)
{
    DIR *dir = opendir("/proc/self/fd");
    if (dir == NULL)
        return 0;
    uint64_t count = 0;
    for (struct dirent *entry = readdir(dir); entry != NULL; entry = readdir(dir)) {
        if (entry->d_name[0] != '.')
            count++;
    }
    closedir(dir);
    return left_of(count, 1); /* exclude the descriptor of `dir` itself */
}

void process_info_read(struct process_info *ret_info)
{
    struct rusage usage = {0};
    if (getrusage(RUSAGE_SELF, &usage) == 0)
        ret_info->cpu_seconds = seconds(usage.ru_utime) + seconds(usage.ru_stime);
    struct rlimit limit = {0};
    if (getrlimit(RLIMIT_NOFILE, &limit) == 0)
        ret_info->max_fds = limit.rlim_cur;
    ret_info->open_fds = count_fds();

    FILE *file = fopen("/proc/self/statm", "re");
    if (file == NULL)
        return;
    unsigned long total_pages = 0, resident_pages = 0;
    if (fscanf(file, "%lu %lu", &total_pages, &resident_pages) == 2) {
        uint64_t page_bytes = (uint64_t)sysconf(_SC_PAGESIZE);
        ret_info->virtual_bytes = total_pages * page_bytes;
        ret_info->resident_bytes = resident_pages * page_bytes;
    }
    fclose(file);
}
