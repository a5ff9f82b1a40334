/*
 * tests/unit/service/support.h: shared by the unit tests of the service.
 */
#ifndef TESTS_UNIT_SERVICE_SUPPORT_H
#define TESTS_UNIT_SERVICE_SUPPORT_H

#include <stdlib.h>
#include <string.h>

#include <varve/slice.h>

#include "base/buf.h"
#include "service/message/header_fields.h"
#include "service/message/problem.h"
#include "suite.h"

/* A string literal as a slice; it may contain NULs. */
#define L(literal) varve_slice_of(literal, sizeof(literal) - 1)

/* Fails unless the bytes equal the text `expected`. */
void ck_text(struct varve_slice bytes, const char *expected);
void ck_bytes(struct varve_slice bytes, struct varve_slice expected);

/* Fails unless `problem` has this code and its "detail" mentions `word` (may be NULL). Frees the
 * problem's memory. */
void ck_problem(struct problem *problem, enum problem_code code, const char *word);

/* Copies `bytes` into an allocation of exactly that size, so that the sanitizer detects reads
 * beyond it. `ret_copy` is the copy as a slice. The caller frees the result with free(). */
uint8_t *exact_copy(struct varve_slice bytes, struct varve_slice *ret_copy);

/* Appends the text `count` times. Checks the status only once, because assertions are slow. */
void repeat(struct buf *out, const char *text, size_t count);

/* Splits a NULL-terminated list of "Name: value" lines into `ret_headers`, which has room for
 * `count_max` and borrows from the lines. Returns their number. */
size_t split_header_lines(const char *const *lines, struct header *ret_headers, size_t count_max);
#define LINES(...) ((const char *const[]){__VA_ARGS__, NULL})

/* Returns the fields that fields_read finds in `headers`. Fails the test if it rejects them. */
struct fields read_fields(const struct header *headers, size_t count);

#endif
