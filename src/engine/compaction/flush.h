/*
 * engine/compaction/flush.h: writes a waiting memtable to a level-0 table.
 */
#ifndef ENGINE_COMPACTION_FLUSH_H
#define ENGINE_COMPACTION_FLUSH_H

#include "engine/compaction/full_disk_sweep.h"

struct iterators;
struct reserve;

/* The parts of the store that a flush uses, and what one flush leaves to the next. */
struct flush {
    struct core *core;
    struct version_set *versions;
    struct wal_set *wal;
    struct iterators *iterators;
    struct reserve *reserve;
    struct sweep *sweep;
    /* The range tombstones of recent flushes, also those that became point tombstones. Later
     * flushes do not read what these hide. The owner of the struct releases the list. */
    struct tombstone_list *flushed_ranges;
    uint64_t reads_before; /* the store's gets and seeks when the last flush ended */
};

/* Flushes the oldest waiting memtable, if there is one, and sets *ret_flushed if it did.
 * VARVE_NO_SPACE, VARVE_NO_MEMORY, VARVE_NO_FILES: the memtable stays and the flush can be retried.
 * On VARVE_IO the store is read-only. */
MUST_CHECK enum varve_status flush_oldest(struct flush *flush, bool *ret_flushed);

/* The content of a memtable, or of a part of the WAL. */
struct flush_input {
    struct entry_iterator *entries; /* may be replaced; the caller frees it */
    struct tombstone_list *ranges;
    /* Has all older entries, so that small ranges can become point tombstones. May be NULL. */
    const struct version *version;
    /* Older ranges, whose keys are known to be deleted in `version`. May be NULL. */
    struct tombstone_list *flushed_ranges;
    /* If not empty, it hides entries in place of `ranges`. It has those and newer tombstones. */
    struct tombstone_view all_ranges;
    struct snapshots_keep keep;
};

/* Writes the entries of `input`, except obsolete ones, to a new run of level 0, and adds its
 * tables to `edit`: one, unless the disk is small or ranges become many point tombstones. Adds the
 * range tombstones too. Files and names are durable on return. On failure the files are removed. */
MUST_CHECK enum varve_status flush_write_table(struct version_set *versions,
                                               struct flush_input *input,
                                               struct manifest_edit *edit);

#endif
