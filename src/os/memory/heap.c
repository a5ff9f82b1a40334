/*
 * By default glibc keeps much freed memory: it has up to 8 arenas per core, each with its own free
 * areas, and after a large allocation was freed, later allocations of that size are no longer
 * mapped separately. heap_set_up changes that. Large allocations (chunks of memtables, request
 * bodies, buffers of table writers) are mapped from a fixed size on, and unmapped when freed. Free
 * memory at the end of a heap goes back to the system once it exceeds a fixed threshold. There are
 * only a few arenas. Small allocations come from per-thread caches anyway.
 */
#include "os/memory/heap.h"

#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

void heap_release_buf(struct buf *buf)
{
    /* Smaller bufs are left to the heap, which reuses them without page faults. */
    if (buf->capacity >= HEAP_LARGE_BYTES) {
        /* The pages at both ends are shared with other allocations, so they stay. */
        const size_t page = (size_t)sysconf(_SC_PAGESIZE);
        const size_t before = -(uintptr_t)buf->data % page;
        const size_t bytes = (buf->capacity - before) / page * page;
        (void)madvise(buf->data + before, bytes, MADV_DONTNEED); /* a failure only costs memory */
    }
    buf_deinit(buf);
}

#ifdef __GLIBC__
#include <malloc.h>

#define MAPPED_BYTES_MIN (256 << 10)
#define TRIM_BYTES (1 << 20)
#define KEEPING_FACTOR 16

void heap_set_up(size_t arenas, bool keep_large_buffers)
{
    /* A buffer that is mapped anew for each request costs a page fault for every 4 KiB. */
    const int factor = keep_large_buffers ? KEEPING_FACTOR : 1;
    (void)mallopt(M_ARENA_MAX, (int)arenas);
    (void)mallopt(M_MMAP_THRESHOLD, factor * MAPPED_BYTES_MIN);
    (void)mallopt(M_TRIM_THRESHOLD, factor * TRIM_BYTES);
}

void heap_trim(void)
{
    (void)malloc_trim(0);
}
#else
void heap_set_up(size_t arenas, bool keep_large_buffers)
{
}

void heap_trim(void)
{
}
#endif
