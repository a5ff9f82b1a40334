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

#define ARENAS_MAX 4
#define MAPPED_BYTES_MIN (256 << 10)
#define TRIM_BYTES (1 << 20)

void heap_set_up(void)
{
    (void)mallopt(M_ARENA_MAX, ARENAS_MAX);
    (void)mallopt(M_MMAP_THRESHOLD, MAPPED_BYTES_MIN);
    (void)mallopt(M_TRIM_THRESHOLD, TRIM_BYTES);
}

void heap_trim(void)
{
    (void)malloc_trim(0);
}
#else
void heap_set_up(void)
{
}

void heap_trim(void)
{
}
#endif
