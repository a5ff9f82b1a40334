/*
 * engine/repair_traces.h: what the whole records of a manifest that cannot be used say about files.
 * A stretch is a series of records without a gap. This file changes nothing on disk. Not thread
 * safe.
 */
#ifndef ENGINE_REPAIR_TRACES_H
#define ENGINE_REPAIR_TRACES_H

#include "engine/store_check.h"

/* The last whole record about a table. */
struct table_trace {
    uint64_t file_id;
    size_t order;
    size_t gaps;     /* before the record */
    size_t table;    /* index in `added` of the traces' edit, unless it is removed */
    bool is_removed; /* the table is obsolete */
    bool replaces;   /* the record removes tables */
};

/* A zeroed struct knows nothing. */
struct repair_traces {
    struct manifest_edit edit; /* all added tables */
    struct buf tables;         /* struct table_trace each, by id */
    size_t gaps;
    uint64_t last_segment;    /* a lower bound */
    bool has_first, has_last; /* the last stretch names the first live, the last segment */
};
void repair_traces_deinit(struct repair_traces *traces);

/* Reads a manifest into zeroed traces. Its counters and sealed lengths go to the empty `state`, and
 * so does last_segment if the live segments are certain.
 * Damage is no error. VARVE_NO_MEMORY, ... */
MUST_CHECK enum varve_status repair_traces_read(struct repair_traces *traces,
                                                const struct store_files *files, uint64_t id,
                                                struct manifest_state *state);

/* Borrowed from the traces. NULL: there is none. */
const struct table_trace *repair_traces_at(const struct repair_traces *traces, size_t index);
const struct table_trace *repair_traces_find(const struct repair_traces *traces, uint64_t file_id);

#endif
