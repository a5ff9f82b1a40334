/*
 * engine/compaction/warm_outputs.h: keeps data that is being read in memory when a flush or a
 * compaction writes it to new tables. Readers would otherwise miss the block cache once for every
 * block, and the compactions that reads trigger rewrite exactly the data that is being read.
 */
#ifndef ENGINE_COMPACTION_WARM_OUTPUTS_H
#define ENGINE_COMPACTION_WARM_OUTPUTS_H

#include "engine/manifest/version_set.h"
#include "engine/picker/plan.h"

/* Drops the plan's inputs from the block cache. If readers were using much of them, loads the
 * tables that `edit` added, as far as the cache has room for them. Call it after the edit is
 * installed, while the inputs are still pinned. A table that cannot be read is reported as suspect,
 * as after any other read. */
void compaction_warm_outputs(struct version_set *versions, const struct compaction_plan *plan,
                             const struct manifest_edit *edit);

/* Loads the tables of an installed flush in the same way, if `reads`, the number of gets and seeks
 * since the previous flush, makes it likely that they will be read. */
void flush_warm_outputs(struct version_set *versions, uint64_t reads,
                        const struct manifest_edit *edit);

#endif
