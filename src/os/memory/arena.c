/*
 * Memory is taken from the newest chunk, `at` to `end`. If a reservation does not fit there, a
 * chunk that can hold all of it goes to the front of `spare`. The first allocation that does not
 * fit into the current chunk makes that spare chunk current, and the rest of the reservation fits
 * there. So a reservation wastes at most one allocation's size of the current chunk.
 */
#include "os/memory/arena.h"

#include <stdlib.h>
#include <sys/mman.h>

#include "base/minmax.h"
#include "os/memory/pages.h"

#define PIECE_ALIGN 8u
#define OWN_CHUNK_FRACTION 4u /* an allocation above 1/4 chunk gets its own chunk */

struct arena_chunk {
    struct arena_chunk *next;
    size_t bytes; /* size of the data */
    alignas(16) uint8_t data[];
};
static_assert(sizeof(struct arena_chunk) == ARENA_CHUNK_HEADER_BYTES,
              "the chunk header must have the size that arena.h declares");

static void chunks_push(struct arena_chunks *chunks, struct arena_chunk *chunk)
{
    chunk->next = chunks->first;
    chunks->first = chunk;
    chunks->count++;
}

static struct arena_chunk *chunks_pop(struct arena_chunks *chunks)
{
    struct arena_chunk *chunk = chunks->first;
    if (chunk != NULL) {
        chunks->first = chunk->next;
        chunks->count--;
    }
    return chunk;
}

void arena_chunks_move(struct arena_chunks *to, struct arena_chunks *from)
{
    while (from->first != NULL)
        chunks_push(to, chunks_pop(from));
}

static void chunk_free(struct arena_chunk *chunk)
{
    const size_t whole = sizeof *chunk + chunk->bytes;
    if (whole >= PAGES_BYTES_MIN)
        pages_free(chunk, whole);
    else
        free(chunk);
}

/* The smallest page size of any system. */
#define PAGE_BYTES_MIN 4096u

/* Turns huge pages on or off for a chunk whose total size is a multiple of the huge page size. The
 * system may ignore the advice and use small pages anyway. */
static void pages_advise(struct arena_chunk *chunk, size_t whole, bool huge)
{
    if (whole % PAGES_HUGE_BYTES == 0)
        madvise(chunk, whole, huge ? MADV_HUGEPAGE : MADV_NOHUGEPAGE);
}

static struct arena_chunk *chunk_alloc(size_t bytes, bool huge)
{
    if (bytes > PTRDIFF_MAX - sizeof(struct arena_chunk)) /* keeps pointer differences in range */
        return NULL;
    size_t whole = sizeof(struct arena_chunk) + bytes;
    struct arena_chunk *chunk = whole >= PAGES_BYTES_MIN ? pages_alloc(whole) : malloc(whole);
    if (chunk == NULL)
        return NULL;
    pages_advise(chunk, whole, huge);
    chunk->bytes = bytes;
    return chunk;
}

/* Allocates a chunk for the arena. Only the first has small pages, so that a small arena uses
 * little memory. It gets huge pages too once a second chunk is needed. */
static struct arena_chunk *chunk_new(struct arena *arena, size_t bytes)
{
    struct arena_chunk *first = arena->chunks;
    struct arena_chunk *chunk = chunk_alloc(bytes, /* huge */ first != NULL);
    if (chunk != NULL)
        arena->reserved_bytes += bytes;
    if (chunk != NULL && first != NULL && first->next == NULL)
        pages_advise(first, sizeof *first + first->bytes, /* huge */ true);
    return chunk;
}

enum varve_status arena_chunks_add(struct arena_chunks *chunks, size_t chunk_bytes)
{
    struct arena_chunk *chunk = chunk_alloc(chunk_bytes, /* huge */ true);
    if (chunk == NULL)
        return status_raise(VARVE_NO_MEMORY);
    volatile uint8_t *bytes = chunk->data;
    for (size_t at = 0; at < chunk_bytes; at += PAGE_BYTES_MIN)
        bytes[at] = 0;
    chunks_push(chunks, chunk);
    return VARVE_OK;
}

void arena_init(struct arena *arena, size_t chunk_bytes)
{
    *arena = (struct arena){.chunk_bytes = chunk_bytes};
}

static void chunk_keep_or_free(struct arena *arena, struct arena_chunk *chunk,
                               struct arena_chunks *keep, size_t *left)
{
    if (keep == NULL || *left == 0 || chunk->bytes != arena->chunk_bytes) {
        chunk_free(chunk);
        return;
    }
    chunks_push(keep, chunk);
    (*left)--;
}

void arena_deinit(struct arena *arena, struct arena_chunks *keep, size_t keep_max)
{
    if (arena == NULL)
        return;
    size_t left = keep_max;
    while (arena->chunks != NULL) {
        struct arena_chunk *chunk = arena->chunks;
        arena->chunks = chunk->next;
        chunk_keep_or_free(arena, chunk, keep, &left);
    }
    while (arena->spare.first != NULL)
        chunk_keep_or_free(arena, chunks_pop(&arena->spare), keep, &left);
    *arena = (struct arena){0};
}

bool arena_needs_memory(const struct arena *arena, size_t size)
{
    return size > (size_t)(arena->end - arena->at) &&
           (arena->spare.first == NULL || size > arena->spare.first->bytes);
}

void arena_take_chunk(struct arena *arena, struct arena_chunks *from)
{
    if (from->first == NULL || from->first->bytes != arena->chunk_bytes)
        return;
    chunks_push(&arena->spare, chunks_pop(from));
    arena->reserved_bytes += arena->chunk_bytes;
}

enum varve_status arena_reserve(struct arena *arena, size_t size)
{
    arena->promised_bytes = size;
    if (!arena_needs_memory(arena, size))
        return VARVE_OK;
    struct arena_chunk *chunk = chunk_new(arena, max_u64(size, arena->chunk_bytes));
    if (chunk == NULL) {
        arena->promised_bytes = 0;
        return status_raise(VARVE_NO_MEMORY);
    }
    chunks_push(&arena->spare, chunk);
    return VARVE_OK;
}

/* Switches to a spare or new chunk that has room for `size` bytes. False when out of memory. */
static bool arena_open_chunk(struct arena *arena, size_t size)
{
    struct arena_chunk *chunk = NULL;
    if (arena->spare.first != NULL && size <= arena->spare.first->bytes)
        chunk = chunks_pop(&arena->spare);
    else
        chunk = chunk_new(arena, max_u64(size, arena->chunk_bytes));
    if (chunk == NULL)
        return false;
    chunk->next = arena->chunks;
    arena->chunks = chunk;
    arena->at = chunk->data;
    arena->end = chunk->data + chunk->bytes;
    return true;
}

/* Gives one allocation a chunk of its own, linked after the current chunk, which stays in use. */
static void *arena_alloc_own(struct arena *arena, size_t size)
{
    struct arena_chunk *chunk = chunk_new(arena, size);
    if (chunk == NULL)
        return NULL;
    struct arena_chunk **link = arena->chunks != NULL ? &arena->chunks->next : &arena->chunks;
    chunk->next = *link;
    *link = chunk;
    arena->used_bytes += size;
    return chunk->data;
}

static size_t piece_bytes(size_t size)
{
    return size == 0 ? PIECE_ALIGN : (size + PIECE_ALIGN - 1) & ~(size_t)(PIECE_ALIGN - 1);
}

void *arena_alloc(struct arena *arena, size_t size)
{
    if (size > SIZE_MAX - PIECE_ALIGN)
        return NULL;
    size = piece_bytes(size);
    bool promised = size <= arena->promised_bytes;
    if (size > (size_t)(arena->end - arena->at)) {
        /* A large piece gets its own chunk, so that the rest of the current one is not wasted. */
        if (!promised && size > arena->chunk_bytes / OWN_CHUNK_FRACTION)
            return arena_alloc_own(arena, size);
        if (!arena_open_chunk(arena, size))
            return NULL;
    }
    if (promised)
        arena->promised_bytes -= size;
    void *piece = arena->at;
    arena->at += size;
    arena->used_bytes += size;
    return piece;
}

void *arena_alloc_beside(struct arena *arena, size_t size)
{
    const size_t promised = arena->promised_bytes;
    if (size > SIZE_MAX - PIECE_ALIGN - promised)
        return NULL;
    size = piece_bytes(size);
    /* Use a separate chunk if growing the reservation would need a new oversized chunk. */
    if (promised + size > arena->chunk_bytes && arena_needs_memory(arena, promised + size))
        return arena_alloc_own(arena, size);

    /* Grow the reservation by `size`, and allocate that part of it. */
    void *piece = NULL;
    if (arena_reserve(arena, promised + size) == VARVE_OK)
        piece = arena_alloc(arena, size);
    arena->promised_bytes = promised;
    return piece;
}
