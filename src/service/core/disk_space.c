/*
 * A hung statvfs call occupies one worker, and /health reports it like a hung read.
 */
#include "service/core/disk_space.h"

#include <sys/statvfs.h>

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
