/*
 * engine/compaction/quarantine.h: finds the tables that a compaction could not read and puts them
 * in quarantine, so that compaction of all others continues. Read "Damaged tables" in README.md
 * first.
 */
#ifndef ENGINE_COMPACTION_QUARANTINE_H
#define ENGINE_COMPACTION_QUARANTINE_H

#include "engine/compaction/running_compactions.h"
#include "engine/picker/plan.h"
#include "engine/table/table_cache.h"

struct quarantined_table {
    const struct table *table;
    struct table_handle *handle; /* pinned; NULL if the table's filter is unreadable too */
};

/* The quarantined tables that overlap a plan's key range, at its output level or deeper. With their
 * Bloom filters, a compaction works around them. It belongs to one compaction, and is not thread
 * safe. A zeroed struct is empty. */
struct quarantine {
    struct table_cache *cache;
    const struct compaction_plan *plan;
    size_t count;
    struct quarantined_table *tables;
};

/* Collects the quarantined (damaged) tables that the plan has to work around: those that overlap
 * its key range, at its output level or deeper. `cache` and `plan` are borrowed until
 * quarantine_close. VARVE_NO_MEMORY. */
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

/*
 * Finding damage.
 */

/* Quarantines the plan's damaged inputs after reading them failed with `failure`. The plan must
 * still be registered, so that no other compaction takes its tables. VARVE_OK: at least one table
 * is durably in quarantine now, so the next plan is a different one. Otherwise returns `failure`,
 * which may be temporary, or the reason why the manifest could not be changed. */
MUST_CHECK enum varve_status quarantine_damaged_inputs(struct running_compactions *compactions,
                                                       const struct compaction_plan *plan,
                                                       enum varve_status failure);

/* True if the table is in quarantine, or a read of its file has ever failed. It takes a job some
 * time to verify such a table, and to put it in quarantine. */
bool table_may_be_damaged(const struct table *table);

/* Verifies each table that may be damaged. VARVE_CORRUPT: one is damaged or unreadable; a job will
 * examine it next, unless it is in quarantine. VARVE_NO_MEMORY, VARVE_NO_FILES. */
MUST_CHECK enum varve_status quarantine_check_no_damage(struct running_compactions *compactions);

/* Restores table files that were deleted from outside, if the store still has them open. */
void quarantine_rescue_deleted(struct running_compactions *compactions);

/* Verifies the plan's quarantined tables again, and takes undamaged ones out of quarantine.
 * VARVE_CORRUPT: all are still damaged. */
MUST_CHECK enum varve_status quarantine_recheck(struct running_compactions *compactions,
                                                const struct compaction_plan *plan);

/* True if a quarantined table overlaps the range from `start` (inclusive) to `end` (exclusive). An
 * empty key means no bound. */
bool quarantine_overlaps(struct version_set *versions, struct varve_slice start,
                         struct varve_slice end);

/* Records in `edit` that the table is quarantined. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status quarantine_add_to_edit(struct manifest_edit *edit,
                                                    const struct table *table);

/* Logs all quarantined tables after the store was opened. */
void quarantine_log(struct version_set *versions);

#endif
