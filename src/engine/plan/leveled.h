/*
 * engine/plan/leveled.h: plans for the leveled style, as described in plan/plan.h.
 * Pure.
 */
#ifndef ENGINE_PLAN_LEVELED_H
#define ENGINE_PLAN_LEVELED_H

#include "engine/plan/plan.h"

MUST_CHECK enum varve_status compaction_plan_leveled(const struct version *version,
                                                     const struct compaction_policy *policy,
                                                     struct compaction_plan *plan);
MUST_CHECK enum varve_status compaction_push_leveled(const struct version *version,
                                                     const struct compaction_policy *policy,
                                                     size_t level, struct compaction_plan *plan);

#endif
