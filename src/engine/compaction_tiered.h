/*
 * engine/compaction_tiered.h: plans for the tiered style, as described in compaction_plan.h. Pure.
 */
#ifndef ENGINE_COMPACTION_TIERED_H
#define ENGINE_COMPACTION_TIERED_H

#include "engine/compaction_plan.h"

MUST_CHECK enum varve_status compaction_plan_tiered(const struct version *version,
                                                    const struct compaction_policy *policy,
                                                    struct compaction_plan *plan);
MUST_CHECK enum varve_status compaction_push_tiered(const struct version *version,
                                                    const struct compaction_policy *policy,
                                                    size_t level, struct compaction_plan *plan);

#endif
