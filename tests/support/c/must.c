/*
 * Prints the location of the failure to standard error and aborts.
 */
#include "must.h"

#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

const char *must_case_name;

void must_fail(const char *file, int line, const char *what)
{
    fprintf(stderr, "%s:%d: test setup failed: %s\n", file, line, what);
    if (must_case_name != NULL)
        fprintf(stderr, "in the case \"%s\"\n", must_case_name);
    abort();
}

void *must_calloc(size_t count, size_t size)
{
    void *memory = calloc(count, size);
    must(memory != NULL);
    return memory;
}

void *must_realloc(void *memory, size_t count, size_t size)
{
    must(count <= SIZE_MAX / size);
    memory = realloc(memory, count * size);
    must(memory != NULL);
    return memory;
}

char *must_strdup(const char *text)
{
    char *copy = strdup(text);
    must(copy != NULL);
    return copy;
}
