/* engine/repair/manifest_salvage.h: collects facts about files from the intact records of an
 * unusable manifest. A gap is a place where records are lost. This file changes nothing on disk.
 * Not thread safe. */
#ifndef ENGINE_REPAIR_MANIFEST_SALVAGE_H
#define ENGINE_REPAIR_MANIFEST_SALVAGE_H

#include "engine/manifest/store_check.h"

/* The last intact manifest record that mentions a table. */
struct salvaged_table_info {
    uint64_t file_id;
    size_t order;         /* rises with the place of the record in the manifest */
    size_t gaps;          /* number of gaps before the record */
    size_t table;         /* index in manifest_salvage.edit.added, unless is_removed */
    bool is_removed;      /* the table is obsolete */
    bool replaces_tables; /* the record that added this table also removed tables */
};

/* A zeroed struct is empty. */
struct manifest_salvage {
    struct manifest_edit edit; /* all added tables */
    struct buf tables;         /* array of struct salvaged_table_info, sorted by file id */
    size_t gaps;
    uint64_t last_segment; /* the store's last segment id is at least this */
    /* Whether a record after the last gap set first_live_segment and last_segment, respectively. */
    bool knows_first_segment, knows_last_segment;
};
void manifest_salvage_deinit(struct manifest_salvage *salvage);

/* Reads the intact records of the damaged or outdated manifest `id` into `salvage`, which must be
 * zeroed. Stores the manifest's counters and sealed segment lengths in `state`, which must be
 * empty. state->last_segment is 0 unless the range of live segments is certain. Damage does not
 * fail the call. VARVE_NO_MEMORY, ... */
MUST_CHECK enum varve_status manifest_salvage_read(struct manifest_salvage *salvage,
                                                   const struct store_files *files, uint64_t id,
                                                   struct manifest_state *state);

/* Both return a record borrowed from `salvage`, or NULL if there is none. */
const struct salvaged_table_info *manifest_salvage_at(const struct manifest_salvage *salvage,
                                                      size_t index);
const struct salvaged_table_info *manifest_salvage_find(const struct manifest_salvage *salvage,
                                                        uint64_t file_id);

#endif
