/* Calls the picker of the configured style. */
#include "engine/picker/pickers.h"

enum varve_status compaction_plan_styled(const struct version *version,
                                         const struct compaction_policy *policy,
                                         struct compaction_plan *plan)
{
    if (policy->style == VARVE_COMPACTION_LEVELED)
        RETURN_UNLESS_OK(compaction_plan_leveled(version, policy, plan));
    else
        RETURN_UNLESS_OK(compaction_plan_tiered(version, policy, plan));

    /* A step that only waits for a running compaction may rewrite the same tables again. */
    if (plan_is_empty(plan) && policy->mode == COMPACTION_ON_REQUEST && !policy_is_blocked(policy))
        return plan_manual_rewrite(version, policy, plan);
    return VARVE_OK;
}

enum varve_status compaction_push(const struct version *version,
                                  const struct compaction_policy *policy, size_t level,
                                  struct compaction_plan *plan)
{
    if (policy->style == VARVE_COMPACTION_LEVELED)
        return compaction_push_leveled(version, policy, level, plan);
    return compaction_push_tiered(version, policy, level, plan);
}
