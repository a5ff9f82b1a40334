/*
 * tests/engine/rig/array_iterator.h: an iterator over entries in memory, and the array behind it.
 * Each move frees the previously returned slices, so that a sanitizer finds callers that keep them
 * too long. An iterator can be made to fail, and counts its moves. Aborts the program when out of
 * memory.
 */
#ifndef TESTS_ENGINE_RIG_ARRAY_ITERATOR_H
#define TESTS_ENGINE_RIG_ARRAY_ITERATOR_H

#include <stddef.h>

#include "format/entry.h"

struct array_entry {
    struct buf key; /* an internal key */
    struct buf value;
};

struct array {
    struct array_entry *entries;
    size_t count, capacity;
};
void array_deinit(struct array *array);
/* Copies the entry. Entries can be added in any order; call array_sort before using the array. */
void array_add(struct array *array, struct varve_slice user_key, uint64_t tag,
               struct varve_slice value);
/* Sorts the entries by their internal keys. */
void array_sort(struct array *array);
/* Index of the first entry >= the internal key. */
size_t array_lower_bound(const struct array *array, struct varve_slice internal_key);

struct array_iterator {
    struct entry_iterator base;
    const struct array *array;
    size_t at;
    uint8_t *key, *value; /* copies of the current entry's key and value */
    uint64_t *moves;      /* counts the moves; may be NULL */
    uint64_t *fail_after; /* number of moves until one fails with VARVE_IO; may be NULL */
};

/* The array and the counters must outlive the iterator. */
struct entry_iterator *array_iterator_new(const struct array *array, uint64_t *moves,
                                          uint64_t *fail_after);

/* Fails the test unless `it` is at the entry `at`, or at its end if the array has no such entry. */
void array_expect_at(const struct array *array, const struct entry_iterator *it, size_t at);

#endif
