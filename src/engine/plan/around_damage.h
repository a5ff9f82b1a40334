/*
 * engine/plan/around_damage.h: plans compactions for versions with damaged tables. Keeps newer
 * entries above those tables and older entries below them, and leaves the rest to
 * plan/style.h. Pure.
 */
#ifndef ENGINE_PLAN_AROUND_DAMAGE_H
#define ENGINE_PLAN_AROUND_DAMAGE_H

#include "engine/plan/plan.h"

/* compaction_plan_make for versions with damaged tables. */
MUST_CHECK enum varve_status compaction_plan_around(const struct version *version,
                                                    const struct compaction_policy *policy,
                                                    struct compaction_plan *plan);

/* Plans to verify all quarantined tables that a manual compaction wants, as that compaction's last
 * step. Ownership and errors are as for compaction_plan_make. */
MUST_CHECK enum varve_status compaction_plan_recheck(const struct version *version,
                                                     const struct compaction_policy *policy,
                                                     struct compaction_plan *ret_plan);

/* Plans to verify table `file_id`, in which a read found damage. The plan is empty if the version
 * does not have the table, or has it in quarantine. Ownership and errors are as for
 * compaction_plan_make. */
MUST_CHECK enum varve_status compaction_plan_inspect(const struct version *version,
                                                     const struct compaction_policy *policy,
                                                     uint64_t file_id,
                                                     struct compaction_plan *ret_plan);

#endif
