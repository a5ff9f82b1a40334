/*
 * By default glibc keeps much freed memory: it has up to 8 arenas per core, each with its own free
 * areas, and after a large allocation was freed, later allocations of that size are no longer
 * mapped separately. heap_set_up changes that. Large allocations (chunks of memtables, request
 * bodies, buffers of table writers) are always mapped, and unmapped when freed. Free memory at the
 * end of a heap goes back to the system once it exceeds a fixed threshold. There are only a few
 * arenas. Small allocations come from per-thread caches anyway.
 */
#include "os/heap.h"

#include <stdlib.h>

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
