/* The entry point of planning. Chooses the planner by whether the version has damaged tables. */
#include "engine/plan/pick.h"

#include <assert.h>

#include "engine/plan/around_damage.h"
#include "engine/plan/style.h"

enum varve_status compaction_plan_make(const struct version *version,
                                       const struct compaction_policy *policy,
                                       struct compaction_plan *ret_plan)
{
    struct compaction_plan plan = {0};
    enum varve_status status = version->quarantined_count == 0
                                   ? compaction_plan_styled(version, policy, &plan)
                                   : compaction_plan_around(version, policy, &plan);
    if (status != VARVE_OK) {
        compaction_plan_deinit(&plan);
        return status;
    }
    assert(plan.source_count == 0 || plan.range.smallest.data != NULL);
    if (policy->mode != COMPACTION_DUE)
        plan.reason = policy->mode == COMPACTION_WHEN_IDLE ? COMPACTION_IDLE : COMPACTION_MANUAL;
    *ret_plan = plan;
    return VARVE_OK;
}
