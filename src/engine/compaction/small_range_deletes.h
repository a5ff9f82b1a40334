/*
 * engine/compaction/small_range_deletes.h: turns the range tombstones that cover few entries into
 * point tombstones when they are flushed. So small ranges take no place in the list, and force no
 * rewrite of large tables. To bound its memory, the flush proceeds in parts of the key space. See
 * engine/range_del/README.md.
 */
#ifndef ENGINE_COMPACTION_SMALL_RANGE_DELETES_H
#define ENGINE_COMPACTION_SMALL_RANGE_DELETES_H

#include "engine/table/table_cache.h"

struct points;

/* The conversion of one flush. It borrows everything, and is not thread safe. */
struct small_range_deletes {
    const struct varve_options *options;
    struct table_cache *tables;
    const struct version *version; /* has all entries that are older than the input */
    struct tombstone_list *ranges; /* the tombstones that are flushed with the input */
    /* Ranges of earlier flushes. What they hide is deleted in `version`. May be NULL. */
    struct tombstone_list *flushed_ranges;
    /* A range stays a range if it covers an entry that had expired by this time. A point tombstone
     * would write the key that an erasure is removing to a new table. 0 if no erasure is
     * running. */
    uint64_t erased_by_ms;
    /* The caller leaves the rest zeroed. */
    struct entry_iterator *input; /* the entries that are flushed */
    struct points *points;        /* the point tombstones of the current part */
    size_t next;                  /* the index of the first range that no part has handled */
};

/* Replaces `*input` by a forward-only iterator that owns it, and that also returns the point
 * tombstones of the current part. VARVE_NO_MEMORY: `*input` may be NULL. */
MUST_CHECK enum varve_status small_range_deletes_attach(struct small_range_deletes *job,
                                                        struct entry_iterator **input);

/* Converts the ranges of the next part, which has the user keys in [start, *ret_end). `start` is
 * empty for the first part, and then the previous end. *ret_end is empty for the last part. Appends
 * the tombstones that remain ranges to `rest`, including those whose tables cannot be read. The
 * iterator must then seek `start`. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status small_range_deletes_convert_part(struct small_range_deletes *job,
                                                              struct varve_slice start,
                                                              struct buf *rest,
                                                              struct varve_slice *ret_end);

#endif
