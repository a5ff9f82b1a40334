/*
 * engine/compaction/sweep_iterator.h: iterates forward over one table, without the entries that
 * newer ones hide. It knows its inputs only as iterators.
 */
#ifndef ENGINE_COMPACTION_SWEEP_ITERATOR_H
#define ENGINE_COMPACTION_SWEEP_ITERATOR_H

#include "engine/core/snapshot.h"
#include "format/entry.h"

/* For each key, the entries in `newer` must be newer than those in `table`. An entry of `table` is
 * left out if `newer` has an entry of the same key at or below keep.sequence, because no reader can
 * see it then. Takes ownership of both iterators, even if it fails. Supports seek_first and next.
 * VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status sweep_iterator_new(struct entry_iterator *table,
                                                struct entry_iterator *newer,
                                                struct snapshots_keep keep,
                                                struct entry_iterator **ret_iterator);

/* The size of the keys and values left out since seek_first. */
uint64_t sweep_iterator_hidden_bytes(const struct entry_iterator *iterator);

#endif
