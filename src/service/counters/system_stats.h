/*
 * service/counters/system_stats.h: the kernel's statistics about the store's file system and about
 * this process. Sampling the file system blocks if the disk hangs, so it runs on a worker, and
 * event loops only read the result. Thread safe.
 */
#ifndef SERVICE_COUNTERS_SYSTEM_STATS_H
#define SERVICE_COUNTERS_SYSTEM_STATS_H

#include <stdatomic.h>
#include <stdint.h>

#include "os/thread_pool.h"

/* To initialize, zero the struct and set `path`. */
struct disk_space {
    struct thread_job job;
    const char *path;                        /* borrowed */
    atomic_bool is_busy;                     /* the job is queued or runs */
    _Atomic uint64_t size_bytes, free_bytes; /* total, and available to this user; 0 if unknown */
};

/* Takes a sample on this thread, and may block. */
void disk_space_sample(struct disk_space *space);

/* Submits a sampling job, unless one is pending. `space` must outlive `workers`. */
void disk_space_refresh(struct disk_space *space, struct thread_pool *workers);

struct process_info {
    double cpu_seconds;
    uint64_t resident_bytes, virtual_bytes;
    uint64_t open_fds, max_fds;
};

/* Reads this process's use of processor time, memory and file descriptors into `ret_info`, which
 * must be zeroed. Statistics that are not available stay 0. */
void process_info_read(struct process_info *ret_info);

#endif
