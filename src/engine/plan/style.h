/*
 * engine/plan/style.h: plans compactions for versions without damaged tables, in the
 * configured style. Pure.
 */
#ifndef ENGINE_PLAN_STYLE_H
#define ENGINE_PLAN_STYLE_H

#include "engine/plan/plan.h"

/* compaction_plan_make for versions without damaged tables. */
MUST_CHECK enum varve_status compaction_plan_styled(const struct version *version,
                                                    const struct compaction_policy *policy,
                                                    struct compaction_plan *plan);

/* Plans to move the wanted tables of a level, or some of them, further down. */
MUST_CHECK enum varve_status compaction_push(const struct version *version,
                                             const struct compaction_policy *policy, size_t level,
                                             struct compaction_plan *plan);

#endif
