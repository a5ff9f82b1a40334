/*
 * engine/compaction/small_ranges.h: turns the range tombstones that cover few entries into point
 * tombstones when they are flushed. So small ranges take no place in the list, and force no rewrite
 * of large tables. See engine/range/README.md.
 */
#ifndef ENGINE_COMPACTION_SMALL_RANGES_H
#define ENGINE_COMPACTION_SMALL_RANGES_H

#include "engine/table/cache.h"

struct small_ranges {
    struct table_cache *tables;
    const struct version *version; /* has all entries that are older than the input */
    struct range_list *ranges;     /* the tombstones that are flushed with the input */
    size_t points_max;
};

/* Converts the small range tombstones of a flush into point tombstones. Replaces `*input` by a
 * forward-only iterator that owns it and also returns these. Appends the tombstones that remain
 * ranges to `rest`, including those whose tables cannot be read. VARVE_NO_MEMORY: `*input` may be
 * NULL. */
MUST_CHECK enum varve_status small_ranges_convert(const struct small_ranges *job,
                                                  struct entry_iterator **input, struct buf *rest);

#endif
