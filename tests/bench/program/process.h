/*
 * process.h: resource usage of this process and of a directory, as the kernel
 * reports it, and the directory's use of the page cache.
 */
#ifndef TESTS_BENCH_PROGRAM_PROCESS_H
#define TESTS_BENCH_PROGRAM_PROCESS_H

#include <stdint.h>

#include "base/status.h"

/* On the monotonic clock. */
uint64_t process_now_ns(void);
/* The processor time that all threads have used, in user space and in the kernel. */
uint64_t process_cpu_ns(void);

/* Each returns 0 if the kernel does not provide the value. Thread safe. */
uint64_t process_rss_bytes(void);            /* resident memory */
uint64_t process_rss_max_bytes(void);        /* peak of resident memory */
uint64_t process_written_bytes(void);        /* bytes passed to write calls */
uint64_t process_thread_written_bytes(void); /* the same, by the calling thread */
uint64_t process_device_write_bytes(void);   /* bytes written to the device */
uint64_t process_device_read_bytes(void);    /* bytes that the page cache did not have */

/* The disk space of all files in a directory and below it. Ignores files that vanish meanwhile. */
uint64_t process_directory_bytes(const char *path);
/* The disk space of the tables only, recognized by their names. */
uint64_t process_table_bytes(const char *path);

/* Syncs all files in a directory and below it, and drops them from the page cache. The kernel keeps
 * pages that a process has mapped, and all pages of a file system in memory. Ignores files that
 * vanish meanwhile. VARVE_IO. */
MUST_CHECK enum varve_status process_drop_page_cache(const char *path,
                                                     struct varve_error *ret_error);

#endif
