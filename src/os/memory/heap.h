/*
 * os/memory/heap.h: tunes the use of the C library's allocator.
 */
#ifndef OS_MEMORY_HEAP_H
#define OS_MEMORY_HEAP_H

#include <stdlib.h>
#include <string.h>

#include "base/buf.h"

/* Keeps resident memory close to what is allocated. Call it once, before starting threads. It only
 * tunes and cannot fail. For programs only: a library must not configure the heap of its process.
 * With `keep_large_buffers`, each of the arenas may keep 16 MiB of freed memory for reuse. */
void heap_set_up(size_t arenas, bool keep_large_buffers);

/* Returns free pages in the middle of the heap to the system. Other threads wait for memory
 * meanwhile, and it takes a system call for each hole in the heap. The library calls it only when
 * it frees a large cache. */
void heap_trim(void);

/* Like buf_deinit, for a buf that may hold a large value. From a capacity of HEAP_LARGE_BYTES, its
 * memory goes back to the system at once, however the program's heap is configured. */
void heap_release_buf(struct buf *buf);
#define HEAP_LARGE_BYTES ((size_t)4 << 20)

/* Like calloc, but faster for small short-lived objects: before glibc 2.41, calloc bypasses the
 * thread cache. Uses explicit_bzero because the compiler would turn malloc and memset back into
 * calloc. */
static inline void *heap_zalloc(size_t bytes)
{
    void *memory = malloc(bytes);
    if (memory != NULL)
        explicit_bzero(memory, bytes);
    return memory;
}

#endif
