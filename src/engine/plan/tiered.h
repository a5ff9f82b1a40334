/*
 * engine/plan/tiered.h: plans for the tiered style, as described in plan/plan.h. Pure.
 */
#ifndef ENGINE_PLAN_TIERED_H
#define ENGINE_PLAN_TIERED_H

#include "engine/plan/plan.h"

MUST_CHECK enum varve_status compaction_plan_tiered(const struct version *version,
                                                    const struct compaction_policy *policy,
                                                    struct compaction_plan *plan);
MUST_CHECK enum varve_status compaction_push_tiered(const struct version *version,
                                                    const struct compaction_policy *policy,
                                                    size_t level, struct compaction_plan *plan);

#endif
