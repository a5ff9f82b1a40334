/*
 * tests/engine/rig/inserting_iterator.h: a memtable iterator that inserts a newer entry into the
 * memtable before each move. Failures abort the program.
 */
#ifndef TESTS_ENGINE_RIG_INSERTING_ITERATOR_H
#define TESTS_ENGINE_RIG_INSERTING_ITERATOR_H

#include "array_iterator.h"
#include "engine/memtable/memtable.h"
#include "prng.h"

/* The memtable starts with the entries of `array`. Added entries have sequences above `sequence`
 * and keys of 1 to 4 bytes, each byte 0 or 'k'. The pool must outlive the iterator. */
struct entry_iterator *inserting_iterator_new(struct memtable_pool *pool, const struct array *array,
                                              struct prng *seeds, uint64_t sequence);

#endif
