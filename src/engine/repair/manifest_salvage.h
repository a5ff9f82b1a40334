/* engine/repair/manifest_salvage.h: collects facts about files from the intact records of an
 * unusable manifest. A gap is a place where records are lost. This file changes nothing on disk.
 * Not thread safe. */
#ifndef ENGINE_REPAIR_MANIFEST_SALVAGE_H
#define ENGINE_REPAIR_MANIFEST_SALVAGE_H

#include "engine/manifest/store_check.h"

/* The last intact manifest record that mentions a table. */
struct table_trace {
    uint64_t file_id;
    size_t order;         /* rises with the place of the record in the manifest */
    size_t gaps;          /* number of gaps before the record */
    size_t table;         /* index in repair_traces.edit.added, unless is_removed */
    bool is_removed;      /* the table is obsolete */
    bool replaces_tables; /* the record that added this table also removed tables */
};

/* A zeroed struct is empty. */
struct repair_traces {
    struct manifest_edit edit; /* all added tables */
    struct buf tables;         /* array of struct table_trace, sorted by file id */
    size_t gaps;
    uint64_t last_segment; /* the store's last segment id is at least this */
    /* Whether a record after the last gap set first_live_segment and last_segment, respectively. */
    bool knows_first_segment, knows_last_segment;
};
void repair_traces_deinit(struct repair_traces *traces);

/* Reads the intact records of the damaged or outdated manifest `id` into `traces`, which must be
 * zeroed. Stores the manifest's counters and sealed segment lengths in `state`, which must be
 * empty. state->last_segment is 0 unless the range of live segments is certain. Damage does not
 * fail the call. VARVE_NO_MEMORY, ... */
MUST_CHECK enum varve_status repair_traces_read(struct repair_traces *traces,
                                                const struct store_files *files, uint64_t id,
                                                struct manifest_state *state);

/* Both return a trace borrowed from `traces`, or NULL if there is none. */
const struct table_trace *repair_traces_at(const struct repair_traces *traces, size_t index);
const struct table_trace *repair_traces_find(const struct repair_traces *traces, uint64_t file_id);

#endif
