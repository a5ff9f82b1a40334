/*
 * engine/compaction/quarantine.h: lets a compaction work around damaged tables, using their Bloom
 * filters. It does not decide which tables are damaged. Read "Damaged tables" in DESIGN.md first.
 * Each struct quarantine belongs to one compaction and is not thread safe.
 */
#ifndef ENGINE_COMPACTION_QUARANTINE_H
#define ENGINE_COMPACTION_QUARANTINE_H

#include "engine/plan/plan.h"
#include "engine/table/cache.h"

struct quarantined_table {
    const struct table *table;
    struct table_handle *handle; /* pinned; NULL if the table's filter is unreadable too */
};

/* The quarantined tables that overlap a plan's key range, at its output level or deeper. A zeroed
 * struct is empty. */
struct quarantine {
    struct table_cache *cache;
    const struct compaction_plan *plan;
    size_t count;
    struct quarantined_table *tables;
};

/* `cache` and `plan` are borrowed until quarantine_close. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status quarantine_open(struct quarantine *quarantine,
                                             struct table_cache *cache,
                                             const struct version *version,
                                             const struct compaction_plan *plan);
void quarantine_close(struct quarantine *quarantine); /* a zeroed one is allowed */

/* False if the key is definitely in none of the quarantined tables. */
bool quarantine_may_hold(const struct quarantine *quarantine, struct varve_slice user_key);

/* True if the compaction may have to leave some entries of `source` in their run, because a
 * quarantined table may have newer entries of the same keys. */
bool quarantine_splits(const struct quarantine *quarantine, const struct compaction_source *source);

/* Returns a forward-only iterator over part of `source`: the entries that must stay in their run if
 * `stays` is true, and all other entries if it is false. The iterator borrows `source`.
 * VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status quarantine_iterator_new(const struct quarantine *quarantine,
                                                     const struct compaction_source *source,
                                                     bool stays,
                                                     struct entry_iterator **ret_iterator);

#endif
