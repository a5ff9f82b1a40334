/*
 * tests/support/c/must.h: checks for preconditions of the tests themselves. A failure means that
 * the test environment is broken, and aborts the program.
 */
#ifndef TESTS_SUPPORT_C_MUST_H
#define TESTS_SUPPORT_C_MUST_H

#include <stddef.h>

#include "base/status.h"

/* The name of the running case of a TEST_EACH, which a failure prints; or NULL. */
extern const char *must_case_name;

/* If `condition` is false, prints it and aborts. */
#define must(condition) ((condition) ? (void)0 : must_fail(__FILE__, __LINE__, #condition))
#define must_ok(status) must((status) == VARVE_OK)
[[noreturn]] void must_fail(const char *file, int line, const char *what);

/* Like calloc, reallocarray and strdup, but they abort when out of memory. The caller frees the
 * result with free(). */
void *must_calloc(size_t count, size_t size);
void *must_realloc(void *memory, size_t count, size_t size);
char *must_strdup(const char *text);

#endif
