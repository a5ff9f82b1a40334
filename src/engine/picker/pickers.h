/*
 * engine/picker/pickers.h: declares the pickers, grouped by source file. Each takes a version and a
 * policy, and fills a plan (plan.h). Code outside this folder calls compaction_plan_make, which
 * chooses among them. None does I/O or takes a lock.
 */
#ifndef ENGINE_PICKER_PICKERS_H
#define ENGINE_PICKER_PICKERS_H

#include "engine/picker/plan.h"

/* leveled.c: the leveled style, which plan.h describes. */

/* Plans the next compaction in the leveled style. `plan` must be empty, and stays so if nothing is
 * due or may run now. */
MUST_CHECK enum varve_status compaction_plan_leveled(const struct version *version,
                                                     const struct compaction_policy *policy,
                                                     struct compaction_plan *plan);
/* compaction_push for this style. */
MUST_CHECK enum varve_status compaction_push_leveled(const struct version *version,
                                                     const struct compaction_policy *policy,
                                                     size_t level, struct compaction_plan *plan);

/* tiered.c: the tiered style, which plan.h describes. */

/* Plans the next compaction in the tiered style. The tiers are the levels between 0 and the last.
 * `plan` must be empty, and stays so if nothing is due or may run now. */
MUST_CHECK enum varve_status compaction_plan_tiered(const struct version *version,
                                                    const struct compaction_policy *policy,
                                                    struct compaction_plan *plan);
/* compaction_push for this style. */
MUST_CHECK enum varve_status compaction_push_tiered(const struct version *version,
                                                    const struct compaction_policy *policy,
                                                    size_t level, struct compaction_plan *plan);
/* Plans to merge overlapping runs of a level above the last with each other. The output stays in
 * that level, so this suits both styles. The version must not have quarantined tables. */
MUST_CHECK enum varve_status compaction_merge_runs(const struct version *version,
                                                   const struct compaction_policy *policy,
                                                   size_t level, struct compaction_plan *plan);

/* rewrite_in_place.c: rewriting or dropping tables in their own level. */

/* Plans the last step of a manual compaction, when nothing is left above the deepest level: the
 * rewrite of a table in its range that has an entry to drop, or the wrong compression. The plan
 * stays empty if there is none that can be rewritten now. */
MUST_CHECK enum varve_status plan_manual_rewrite(const struct version *version,
                                                 const struct compaction_policy *policy,
                                                 struct compaction_plan *plan);

/* Plans to rewrite, within its run, the table with the greatest fraction of garbage: overwritten,
 * deleted and expired entries, as a sample has estimated them (`garbage_bytes` in struct table).
 * The plan stays empty if no table with garbage can be rewritten now. */
MUST_CHECK enum varve_status plan_garbage(const struct version *version,
                                          const struct compaction_policy *policy,
                                          struct compaction_plan *plan);

/* Plans to remove consecutive tables of a run whose entries range tombstones all hide. */
MUST_CHECK enum varve_status plan_range_drop(const struct version *version,
                                             const struct compaction_policy *policy,
                                             struct compaction_plan *plan);

/* Plans to rewrite a table that needs a range tombstone, so that the tombstone can be retired. */
MUST_CHECK enum varve_status plan_range_rewrite(const struct version *version,
                                                const struct compaction_policy *policy,
                                                struct compaction_plan *plan);

/* tiny_tables.c: bounding the numbers of runs and of files. */

/* Plans a trivial move of those tables of a run that overlap nothing in the next older run of their
 * tier. They join that run. The plan stays empty if there are none that can be moved now. */
MUST_CHECK enum varve_status plan_move_to_older_run(const struct version *version,
                                                    const struct compaction_policy *policy,
                                                    struct compaction_plan *plan);

/* Plans to merge neighbors in a run that are tiny even together. The plan stays empty if there are
 * none that can be merged now. */
MUST_CHECK enum varve_status plan_merge_tiny_tables(const struct version *version,
                                                    const struct compaction_policy *policy,
                                                    struct compaction_plan *plan);

/* style_dispatch.c: the configured style, for versions without damaged tables. */

/* compaction_plan_make for versions without damaged tables. */
MUST_CHECK enum varve_status compaction_plan_styled(const struct version *version,
                                                    const struct compaction_policy *policy,
                                                    struct compaction_plan *plan);

/* Plans to move the wanted tables of a level, or some of them, further down. */
MUST_CHECK enum varve_status compaction_push(const struct version *version,
                                             const struct compaction_policy *policy, size_t level,
                                             struct compaction_plan *plan);

/* seek_merges.c: merging runs that seeks have to search. */

/* True if `policy->seeks` have lost more time than a merge of some runs would take. Always
 * false if a table is quarantined, because it may lie between the runs. */
bool merge_for_seeks_pays(const struct version *version, const struct compaction_policy *policy);

/* Plans the next step of such a merge. Call it only if no other compaction is due. The plan stays
 * empty if a compaction is running or requested. */
MUST_CHECK enum varve_status plan_for_seeks(const struct version *version,
                                            const struct compaction_policy *policy,
                                            struct compaction_plan *plan);

/* picker.c: any version, with damaged tables or without. */

/* Plans the next compaction of a version with quarantined (damaged) tables, which cannot be merged.
 * Newer entries must stay above those tables, so if one blocks a compaction, the plan is a step in
 * moving it further down. A plan may still have inputs that are older than a quarantined table of
 * its output level. The merge then leaves the keys that this table may have in their old run; see
 * struct quarantine in compaction/quarantine.h. */
MUST_CHECK enum varve_status compaction_plan_around(const struct version *version,
                                                    const struct compaction_policy *policy,
                                                    struct compaction_plan *plan);

/* Plans to verify again all quarantined (damaged) tables in the range of a manual compaction, as
 * that compaction's last step. The plan is empty if there are none, or if a running compaction is
 * in the way. Ownership and errors are as for compaction_plan_make. */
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

/* Plans the next compaction of `version`. The plan is empty if there is nothing to do, or nothing
 * that may run now. A quarantined (damaged) table is never an input of a merge. The caller frees
 * the plan with compaction_plan_deinit; the version must outlive the plan. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status compaction_plan_make(const struct version *version,
                                                  const struct compaction_policy *policy,
                                                  struct compaction_plan *ret_plan);

#endif
