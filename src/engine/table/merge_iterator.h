/*
 * engine/table/merge_iterator.h: merges several sorted iterators into one. No two of them may
 * contain the same internal key. The merge drops no entry, and does not know where entries are
 * stored.
 */
#ifndef ENGINE_TABLE_MERGE_ITERATOR_H
#define ENGINE_TABLE_MERGE_ITERATOR_H

#include <stddef.h>

#include "format/entry.h"

/* Creates an iterator that returns the entries of all children in order. Takes ownership of the
 * children, even if it fails, but not of the array. If a child fails, so does the merged iterator.
 * A single child is returned as it is. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status merge_iterator_new(struct entry_iterator **children, size_t count,
                                                struct entry_iterator **ret_iterator);

#endif
