/* The linker redirects our calls of malloc and realloc to this file. */
#include "failing_allocator.h"

#include <stddef.h>

int allocations_before_failure = NEVER;

static bool allocation_fails(void)
{
    if (allocations_before_failure == NEVER)
        return false;
    return allocations_before_failure-- == 0;
}

/* NOLINTBEGIN(bugprone-reserved-identifier): the linker chooses these names */
void *__real_malloc(size_t size);
void *__real_realloc(void *block, size_t size);
void *__wrap_malloc(size_t size);
void *__wrap_realloc(void *block, size_t size);

void *__wrap_malloc(size_t size)
{
    return allocation_fails() ? NULL : __real_malloc(size);
}

void *__wrap_realloc(void *block, size_t size)
{
    return allocation_fails() ? NULL : __real_realloc(block, size);
}
/* NOLINTEND(bugprone-reserved-identifier) */
