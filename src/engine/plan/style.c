/* Calls the planner of the configured style. */
#include "engine/plan/planners.h"

enum varve_status compaction_plan_styled(const struct version *version,
                                         const struct compaction_policy *policy,
                                         struct compaction_plan *plan)
{
    enum varve_status status = policy->style == VARVE_COMPACTION_LEVELED
                                   ? compaction_plan_leveled(version, policy, plan)
                                   : compaction_plan_tiered(version, policy, plan);
    if (status == VARVE_OK && plan->source_count == 0 && policy->mode == COMPACTION_ON_REQUEST)
        status = plan_manual_rewrite(version, policy, plan);
    return status;
}

enum varve_status compaction_push(const struct version *version,
                                  const struct compaction_policy *policy, size_t level,
                                  struct compaction_plan *plan)
{
    return policy->style == VARVE_COMPACTION_LEVELED
               ? compaction_push_leveled(version, policy, level, plan)
               : compaction_push_tiered(version, policy, level, plan);
}
