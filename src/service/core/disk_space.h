/*
 * service/core/disk_space.h: size and free space of the store's file system, as last sampled.
 * Sampling blocks if the disk hangs, so it runs on a worker, and event loops only read the result.
 * This file does not access the store. Thread safe.
 */
#ifndef SERVICE_CORE_DISK_SPACE_H
#define SERVICE_CORE_DISK_SPACE_H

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

#endif
