/*
 * engine/compaction/damage.h: finds the tables that a compaction could not read and puts them in
 * quarantine, so that compaction of all others continues. It does not plan or run compactions.
 */
#ifndef ENGINE_COMPACTION_DAMAGE_H
#define ENGINE_COMPACTION_DAMAGE_H

#include "engine/compaction/running.h"

/* Quarantines the plan's damaged inputs after reading them failed with `failure`. The plan must
 * still be registered, so that no other compaction takes its tables. VARVE_OK: at least one table
 * is durably in quarantine now, so the next plan is a different one. Otherwise returns `failure`,
 * which may be temporary, or the reason why the manifest could not be changed. */
MUST_CHECK enum varve_status compaction_damage_find(struct compactions *compactions,
                                                    const struct compaction_plan *plan,
                                                    enum varve_status failure);

/* Restores table files that were deleted from outside, if the store still has them open. */
void compaction_damage_rescue(struct compactions *compactions);

/* Verifies the plan's quarantined tables again, and takes undamaged ones out of quarantine.
 * VARVE_CORRUPT: all are still damaged. */
MUST_CHECK enum varve_status compaction_damage_recheck(struct compactions *compactions,
                                                       const struct compaction_plan *plan);

/* True if a quarantined table overlaps the range from `start` (inclusive) to `end` (exclusive). An
 * empty key means no bound. */
bool compaction_damage_in(struct version_set *versions, struct varve_slice start,
                          struct varve_slice end);

/* Records in `edit` that the table is quarantined. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status compaction_damage_edit(struct manifest_edit *edit,
                                                    const struct table *table);

/* Logs all quarantined tables after the store was opened. */
void compaction_damage_tell(struct version_set *versions);

#endif
