/*
 * engine/plan/pick.h: plans the next compaction of any version, with damaged tables or
 * without. Pure.
 */
#ifndef ENGINE_PLAN_PICK_H
#define ENGINE_PLAN_PICK_H

#include "engine/plan/plan.h"

/* Plans the next compaction. Quarantined tables are moved, never merged. The output may lie above a
 * quarantined table of the output level even if some inputs are older than that table; quarantine.h
 * handles their entries. The caller frees the plan with compaction_plan_deinit; the version must
 * outlive the plan. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status compaction_plan_make(const struct version *version,
                                                  const struct compaction_policy *policy,
                                                  struct compaction_plan *ret_plan);

#endif
