/*
 * engine/compaction/neighbor_runs.h: iterates over the data that is older than a given table, or
 * over the data that is newer. Jobs that rewrite one table by itself use this to see which of its
 * entries hide others, or are hidden. A flush uses it for all runs, which are older than its input.
 */
#ifndef ENGINE_COMPACTION_NEIGHBOR_RUNS_H
#define ENGINE_COMPACTION_NEIGHBOR_RUNS_H

#include "engine/manifest/read_state.h"
#include "engine/table/table_cache.h"

/* Everything is borrowed until the iterator is freed. */
struct neighbor_runs {
    struct table_cache *tables;
    const struct version *version;
    const struct read_state *memtables; /* if not NULL, its memtables are included */
    const struct table *table;          /* its own run is always left out; NULL: all runs count */
    struct varve_slice end; /* an internal key before which the runs end; empty: no bound */
    bool older;             /* the runs that are older than the table; else the newer ones */
    /* Called with the iterator of each memtable (`run` is NULL) and each run, before it is merged.
     * Returns false to leave it out. May be NULL. */
    bool (*prepare)(void *context, const struct run *run, struct entry_iterator *child);
    void *context;
};

/* Creates an iterator that merges the memtables and runs that `neighbors` selects. *ret_iterator is
 * NULL if there are none. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status neighbor_runs_open(const struct neighbor_runs *neighbors,
                                                struct entry_iterator **ret_iterator);

#endif
