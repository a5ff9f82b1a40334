/* See os/pages.h. */
#include "os/pages.h"

#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>

/* Aligns to a huge page by mapping extra memory and unmapping the excess at both ends. */
static void *huge_alloc(size_t bytes)
{
    if (bytes > SIZE_MAX - PAGES_HUGE_BYTES)
        return NULL;
    const size_t mapped_bytes = bytes + PAGES_HUGE_BYTES;
    uint8_t *mapped =
        mmap(NULL, mapped_bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (mapped == MAP_FAILED)
        return NULL;
    const size_t before = -(uintptr_t)mapped % PAGES_HUGE_BYTES;
    if (before > 0)
        munmap(mapped, before);
    munmap(mapped + before + bytes, PAGES_HUGE_BYTES - before);
    return mapped + before;
}

void *pages_alloc(size_t bytes)
{
    if (bytes % PAGES_HUGE_BYTES == 0)
        return huge_alloc(bytes);
    void *memory = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    return memory != MAP_FAILED ? memory : NULL;
}

void pages_free(void *memory, size_t bytes)
{
    munmap(memory, bytes);
}

struct buffer {
    size_t mapped_bytes; /* 0: allocated with malloc */
    _Alignas(16) uint8_t data[];
};

/* Page faults can take longer than reading a block into its buffer. So a few freed buffers of each
 * size up to SPARE_BYTES_MAX are kept for reuse, 8 MB at most. */
#define SPARE_STEP_BYTES ((size_t)16 << 10)
#define SPARE_BYTES_MAX ((size_t)256 << 10)
#define SPARE_EACH 4u

static _Atomic(struct buffer *) spares[SPARE_BYTES_MAX / SPARE_STEP_BYTES + 1][SPARE_EACH];

static struct buffer *mapped_alloc(size_t bytes)
{
    const size_t steps = (bytes + SPARE_STEP_BYTES - 1) / SPARE_STEP_BYTES;
    struct buffer *buffer = NULL;
    if (bytes <= SPARE_BYTES_MAX)
        for (size_t i = 0; buffer == NULL && i < SPARE_EACH; i++)
            buffer = atomic_exchange(&spares[steps][i], NULL);
    if (buffer == NULL)
        buffer = pages_alloc(steps * SPARE_STEP_BYTES);
    if (buffer != NULL)
        buffer->mapped_bytes = steps * SPARE_STEP_BYTES;
    return buffer;
}

static void mapped_free(struct buffer *buffer)
{
    const size_t steps = buffer->mapped_bytes / SPARE_STEP_BYTES;
    struct buffer *none = NULL;
    if (buffer->mapped_bytes <= SPARE_BYTES_MAX)
        for (size_t i = 0; i < SPARE_EACH; i++, none = NULL)
            if (atomic_compare_exchange_strong(&spares[steps][i], &none, buffer))
                return;
    pages_free(buffer, buffer->mapped_bytes);
}

void *buffer_alloc(size_t bytes)
{
    if (bytes > PTRDIFF_MAX - sizeof(struct buffer))
        return NULL;
    const size_t whole = sizeof(struct buffer) + bytes;
    if (whole >= PAGES_BYTES_MIN) {
        struct buffer *mapped = mapped_alloc(whole);
        return mapped != NULL ? mapped->data : NULL;
    }
    struct buffer *buffer = malloc(whole);
    if (buffer == NULL)
        return NULL;
    buffer->mapped_bytes = 0;
    return buffer->data;
}

void buffer_free(void *memory)
{
    if (memory == NULL)
        return;
    struct buffer *buffer = (struct buffer *)(void *)((uint8_t *)memory - sizeof *buffer);
    if (buffer->mapped_bytes > 0)
        mapped_free(buffer);
    else
        free(buffer);
}
