/*
 * engine/plan/planners.h: the planners, lowest first. Each takes a version and a policy, and fills
 * a plan (plan.h). Others call compaction_plan_make, which picks among them. Pure.
 */
#ifndef ENGINE_PLAN_PLANNERS_H
#define ENGINE_PLAN_PLANNERS_H

#include "engine/plan/plan.h"

/*
 * Plans for the leveled style, as described in plan/plan.h. Pure.
 */

MUST_CHECK enum varve_status compaction_plan_leveled(const struct version *version,
                                                     const struct compaction_policy *policy,
                                                     struct compaction_plan *plan);
MUST_CHECK enum varve_status compaction_push_leveled(const struct version *version,
                                                     const struct compaction_policy *policy,
                                                     size_t level, struct compaction_plan *plan);

/*
 * Plans for the tiered style, as described in plan/plan.h. Pure.
 */

MUST_CHECK enum varve_status compaction_plan_tiered(const struct version *version,
                                                    const struct compaction_policy *policy,
                                                    struct compaction_plan *plan);
MUST_CHECK enum varve_status compaction_push_tiered(const struct version *version,
                                                    const struct compaction_policy *policy,
                                                    size_t level, struct compaction_plan *plan);

/*
 * Plans to rewrite single tables in place, to drop garbage or to change their compression. Pure.
 */

/* A table of the deepest level is rewritten if this percentage of its entries can be dropped. */
#define COMPACTION_GARBAGE_PERCENT 50u
/* Replaces COMPACTION_GARBAGE_PERCENT in mode COMPACTION_WHEN_IDLE. */
#define COMPACTION_IDLE_GARBAGE_PERCENT 20u

/* The next store time after `after_ms` at which an idle compaction of a table is
 * worthwhile because enough of its entries have expired; 0: never. */
uint64_t compaction_garbage_due_ms(const struct version *version, uint64_t after_ms);

/* True if enough of the table's entries can be dropped now to justify a rewrite. */
bool table_is_garbage(const struct table *table, const struct compaction_policy *policy);

/* Plans to rewrite one table for which table_is_garbage is true, in the deepest non-empty level.
 * Plans nothing if that is level 0. */
MUST_CHECK enum varve_status plan_garbage(const struct version *version,
                                          const struct compaction_policy *policy,
                                          struct compaction_plan *plan);

/* Plans to recompress one table of the last level with compression_bottom. Picks a table that
 * arrived by a trivial move or, for a manual compaction, any wanted table with another
 * compression. */
MUST_CHECK enum varve_status plan_moved(const struct version *version,
                                        const struct compaction_policy *policy,
                                        struct compaction_plan *plan);

/* True if an idle compaction may have something to do, now or later: there are several runs,
 * entries that are or will be garbage, or a table that was moved to the last level and has the
 * compression of the levels above. */
bool compaction_idle_pays(const struct version *version, const struct compaction_policy *policy);

/*
 * Finds tables in which many entries may be hidden by newer tables. An idle store has no writes to
 * trigger the compaction that would drop those entries. Works for both compaction styles. Pure.
 */

/* A table is compacted with the newer tables above it once their entry count reaches this
 * percentage of its own. */
#define COMPACTION_COVERED_PERCENT 20u

/* Finds a table that reaches COMPACTION_COVERED_PERCENT and returns the newest table above it,
 * which should be compacted down. May instead return a table with much garbage that overlaps no
 * older table. NULL if there is neither. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status covered_find(const struct version *version,
                                          const struct compaction_policy *policy,
                                          const struct table **ret_table);

/*
 * Plans compactions for versions without damaged tables, in the configured style. Pure.
 */

/* compaction_plan_make for versions without damaged tables. */
MUST_CHECK enum varve_status compaction_plan_styled(const struct version *version,
                                                    const struct compaction_policy *policy,
                                                    struct compaction_plan *plan);

/* Plans to move the wanted tables of a level, or some of them, further down. */
MUST_CHECK enum varve_status compaction_push(const struct version *version,
                                             const struct compaction_policy *policy, size_t level,
                                             struct compaction_plan *plan);

/*
 * Plans compactions for versions with damaged tables. Keeps newer entries above those tables and
 * older entries below them, and leaves the rest to compaction_plan_styled. Pure.
 */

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

/*
 * Plans the next compaction of any version, with damaged tables or without. Pure.
 */

/* Plans the next compaction. Quarantined tables are moved, never merged. The output may lie above a
 * quarantined table of the output level even if some inputs are older than that table; struct
 * quarantine handles their entries. The caller frees the plan with compaction_plan_deinit; the
 * version must outlive the plan. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status compaction_plan_make(const struct version *version,
                                                  const struct compaction_policy *policy,
                                                  struct compaction_plan *ret_plan);

/* Plans to remove consecutive tables of a run whose entries range tombstones all hide. */
MUST_CHECK enum varve_status plan_range_drop(const struct version *version,
                                             const struct compaction_policy *policy,
                                             struct compaction_plan *plan);
/* Plans to rewrite a table that needs a range tombstone: for a manual compaction, in an idle store,
 * or if the list of tombstones is half full. */
MUST_CHECK enum varve_status plan_range_rewrite(const struct version *version,
                                                const struct compaction_policy *policy,
                                                struct compaction_plan *plan);

#endif
