/*
 * os/memory/arena.h: an allocator for many small allocations that are freed together. Chunks can be
 * passed to the next arena, so a new memtable does not page-fault its memory in again. One thread
 * allocates; other threads may read the allocated memory. Not thread safe otherwise.
 */
#ifndef OS_MEMORY_ARENA_H
#define OS_MEMORY_ARENA_H

#include <stddef.h>
#include <stdint.h>

#include "base/status.h"
#include "os/memory/pages.h"

struct arena_chunk;

/* Chunks whose size, header included, is a multiple of 2 MiB use huge pages where the system has
 * them. Memtables are accessed at random, and with small pages nearly every access would need a
 * page table walk. An arena's first chunk gets huge pages only once it is full, so that small
 * arenas use little memory. */
#define ARENA_CHUNK_HEADER_BYTES 16u
#define ARENA_HUGE_CHUNK_BYTES (PAGES_HUGE_BYTES - ARENA_CHUNK_HEADER_BYTES)

/* Unused chunks. The owner synchronizes access. A zeroed struct is empty. */
struct arena_chunks {
    struct arena_chunk *first;
    size_t count;
};
/* Adds a chunk of this size and touches its pages. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status arena_chunks_add(struct arena_chunks *chunks, size_t chunk_bytes);
void arena_chunks_move(struct arena_chunks *to, struct arena_chunks *from); /* moves all chunks */

struct arena {
    struct arena_chunk *chunks; /* newest first */
    uint8_t *at, *end;
    size_t chunk_bytes;
    size_t used_bytes;     /* allocated, including padding */
    size_t reserved_bytes; /* total size of all chunks, including spare ones */
    size_t promised_bytes; /* the part of the last reservation that is not allocated yet */
    struct arena_chunks spare;
};

void arena_init(struct arena *arena, size_t chunk_bytes);

/* Frees all chunks, except that up to `keep_max` chunks of the regular size are moved to `keep` if
 * it is not NULL. */
void arena_deinit(struct arena *arena, struct arena_chunks *keep, size_t keep_max);

/* Reserves `size` bytes in total (each allocation is rounded up to a multiple of 8), so that the
 * following allocations cannot fail. Replaces the previous reservation. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status arena_reserve(struct arena *arena, size_t size);

/* True if reserving `size` bytes needs memory from the system. */
bool arena_needs_memory(const struct arena *arena, size_t size);

/* Moves the first chunk of `from` to the arena's spare chunks, if it has the regular size. */
void arena_take_chunk(struct arena *arena, struct arena_chunks *from);

/* Returns memory aligned to 8, or NULL when out of memory. Uses the memory that arena_reserve has
 * promised first. Beyond that, an allocation larger than a quarter of a chunk gets its own chunk if
 * it does not fit into the current one. */
void *arena_alloc(struct arena *arena, size_t size);

/* Like arena_alloc, but leaves the memory that arena_reserve has promised available. */
void *arena_alloc_beside(struct arena *arena, size_t size);

#endif
