/*
 * engine/compaction/warm_outputs.h: hands the place of a compaction's inputs in the block cache to
 * its outputs. Readers would otherwise miss the cache once for every block that was rewritten, and
 * the compactions that reads trigger rewrite exactly the data that is being read.
 */
#ifndef ENGINE_COMPACTION_WARM_OUTPUTS_H
#define ENGINE_COMPACTION_WARM_OUTPUTS_H

#include "engine/compaction/running_compactions.h"

/* Drops the plan's inputs from the block cache. If readers were using much of them, loads the
 * tables that `edit` added, as far as the cache has room for them. Call it after the edit is
 * installed, while the inputs are still pinned. A table that cannot be read is reported as suspect,
 * as after any other read. */
void compaction_warm_outputs(struct running_compactions *all, const struct compaction_plan *plan,
                             const struct manifest_edit *edit);

#endif
