/*
 * engine/compaction/merge.h: the merge loop of flushes and compactions. It writes sorted entries to
 * tables and drops obsolete entries.
 */
#ifndef ENGINE_COMPACTION_MERGE_H
#define ENGINE_COMPACTION_MERGE_H

#include "base/hash.h"
#include "engine/core/snapshot.h"
#include "engine/range_del/tombstone_list.h"
#include "format/entry.h"
#include "format/manifest_edit.h"
#include "format/sstable_writer.h"

struct core;
struct version_set;

struct merge_job {
    struct core *core;
    struct version_set *versions;  /* assigns the ids of the tables */
    struct entry_iterator *input;  /* borrowed */
    struct varve_slice start, end; /* only user keys in [start, end) are merged; empty: no bound */
    struct snapshots_keep keep;    /* what snapshots needed when the job began */
    /* Entries that these range tombstones hide are dropped. Its sequence is at most keep.sequence,
     * and it has every tombstone up to its newest one that can hide an entry of the input. */
    struct tombstone_view ranges;
    /* If not NULL, only these of `ranges` make the merge drop point tombstones. */
    const struct tombstone_view *ranges_over_deletes;
    uint32_t level;
    uint64_t run_id;
    uint64_t table_bytes; /* a table ends at this size, or at its part of a small disk */
    /* Output boundaries (user keys, ascending). A table also ends before the first key above a
     * boundary if the table has reached boundary_bytes, or if compaction_merge_shares_boundary is
     * true for that boundary. */
    const struct varve_slice *boundaries;
    size_t boundary_count;
    uint64_t boundary_bytes;
    uint64_t boundary_mask;
    uint64_t time_min_ms, time_max_ms;
    /* True if an older run outside the inputs may contain the key. NULL: always true. */
    bool (*older_may_hold)(void *context, struct varve_slice user_key);
    bool (*cancelled)(void *context); /* NULL: never */
    void *context;
};

/* True if all compactions end their output tables at `boundary`. The key's hash selects one out of
 * every boundary_mask + 1 boundaries (a power of two). A smaller mask also selects all boundaries
 * that a larger one selects. */
static inline bool compaction_merge_shares_boundary(struct varve_slice boundary,
                                                    uint64_t boundary_mask)
{
    return (hash_slice(boundary) & boundary_mask) == 0;
}

/* Returns the options for writing table `file_id` into `level`. The times are those of the oldest
 * and the newest flush that its entries came from. */
struct sstable_writer_options compaction_merge_writer_options(struct core *core, uint64_t file_id,
                                                              uint32_t level, uint64_t time_min_ms,
                                                              uint64_t time_max_ms);

/* Writes the output tables and adds them to `edit`. Files and names are durable on return. All
 * entries of a key are in one table. On failure all outputs are removed, and `edit` must not be
 * used. VARVE_CANCELLED if cancelled. */
MUST_CHECK enum varve_status compaction_merge_run(const struct merge_job *job,
                                                  struct manifest_edit *edit);

struct merge_size {
    uint64_t entries, file_bytes;
    uint64_t disk_bytes; /* files take whole blocks */
};
/* Computes what compaction_merge_run would write, and writes nothing. */
MUST_CHECK enum varve_status compaction_merge_measure(const struct merge_job *job,
                                                      struct merge_size *ret_size);

/* Opens the tables that `edit` adds and verifies their indexes and filters. Called before the
 * inputs are removed. */
MUST_CHECK enum varve_status compaction_merge_verify_outputs(struct core *core,
                                                             const struct manifest_edit *edit);

#endif
