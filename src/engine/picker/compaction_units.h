/*
 * engine/picker/compaction_units.h: helpers for the leveled and tiered pickers. They find atomic
 * compaction units and build plans. A table is "wanted" if policy_wants accepts it. Nothing here
 * does I/O or takes a lock.
 */
#ifndef ENGINE_PICKER_COMPACTION_UNITS_H
#define ENGINE_PICKER_COMPACTION_UNITS_H

#include "engine/picker/plan.h"

/* The tables of a run that overlap the range. */
struct table_list key_range_tables(const struct key_range *range, const struct run *run);
bool key_range_meets_level(const struct key_range *range, const struct version *version,
                           size_t level);
/* The size of the tables of a level that overlap the range. */
uint64_t key_range_bytes(const struct key_range *range, const struct version *version,
                         size_t level);

/* Extends the range until no table of `level` is only partly inside. */
void key_range_widen(struct key_range *range, const struct version *version, size_t level);

bool level_has_wanted(const struct version *version, const struct compaction_policy *policy,
                      size_t level);
/* The topmost level that has a wanted table; VARVE_LEVELS_MAX if there is none. */
size_t topmost_wanted(const struct version *version, const struct compaction_policy *policy);
/* Returns the deepest level that has tables, or 0 if there are none. */
size_t deepest_level(const struct version *version);
/* The deepest level between `from` and `to` that has a wanted table; 0 if there is none. */
size_t deepest_wanted(const struct version *version, const struct compaction_policy *policy,
                      size_t from, size_t to);
/* The key range of a level-0 compaction. It covers the wanted tables and all tables that overlap
 * them, directly or transitively. */
struct key_range level0_range(const struct version *version,
                              const struct compaction_policy *policy);

/* An atomic compaction unit: tables of an upper and a lower level that overlap each other, directly
 * or transitively. No other table of the two levels overlaps them. */
struct unit {
    struct key_range range;
    uint64_t upper_bytes, lower_bytes;
    size_t upper_depth; /* number of upper-level runs with tables in this unit */
};
typedef void (*unit_fn)(void *context, const struct unit *unit);

/* Divides the tables of the levels `upper` and `lower` into units, which are groups of tables that
 * overlap each other, directly or transitively. Calls `each` for every unit that has tables of
 * `upper`, in key order. Pass VARVE_LEVELS_MAX as `lower` for no lower level. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status units_walk(const struct version *version, size_t upper, size_t lower,
                                        unit_fn each, void *context);

/* Appends tables of one run to the plan's inputs, as a source that is older than the existing ones.
 * Does nothing for an empty list. VARVE_NO_MEMORY leaves the plan as it is. */
MUST_CHECK enum varve_status plan_add_tables(struct compaction_plan *plan,
                                             struct table_list tables);
/* Adds the tables of a level that overlap `range`, newest run first. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status plan_add_level(struct compaction_plan *plan,
                                            const struct version *version, size_t level,
                                            const struct key_range *range);
/* Sets the keys at which the compaction may end an output table: the last keys of the tables that
 * it overlaps in `level`, which is one run. Add the plan's sources first. An output table ends at
 * the first boundary after its size reaches `bytes`. Some boundaries are shared by all compactions,
 * and end it regardless of size. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status plan_set_boundaries(struct compaction_plan *plan,
                                                 const struct version *version, size_t level,
                                                 uint64_t bytes);
struct key_range plan_range(const struct compaction_plan *plan);
uint64_t plan_bytes(const struct compaction_plan *plan);

/* True if a table of this size would be tiny beside those that a store under load writes. */
bool size_is_tiny(const struct compaction_policy *policy, uint64_t bytes);

/* True if the plan can be a trivial move, which changes the level of its tables without rewriting
 * them. */
bool plan_can_move(const struct compaction_policy *policy, const struct compaction_plan *plan);

/* True if `newer_bytes` are enough to justify rewriting `older_bytes`; see
 * COMPACTION_NEWER_PERCENT_MIN. */
bool merge_pays(uint64_t newer_bytes, uint64_t older_bytes);

/* Avoids a large rewrite for a few new entries. Takes a plan that merges several runs into the next
 * level because they are too many. If they are too small for that to pay, changes the plan so that
 * it only merges the newest of them within their own level. Leaves the plans of manual compactions
 * as they are. */
void plan_keep_small_runs_in_level(const struct compaction_policy *policy,
                                   struct compaction_plan *plan);

/* Sets the plan's key range, as the last step of making it. Empties the plan if it may not run now:
 * if it has no inputs, would move newer entries below a quarantined table (which becomes
 * `in_the_way`), or conflicts with a running compaction (which sets *policy->blocked). */
void plan_finish_or_clear(const struct compaction_policy *policy, struct compaction_plan *plan);

/* Plans a job on `tables`, which are consecutive in one run, that leaves its output in that run.
 * `plan` must be empty, and stays so if a running compaction is in the way. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status plan_in_place(const struct compaction_policy *policy,
                                           struct table_list tables, struct compaction_plan *plan);

/* Returns a table that would draw a manual compaction into more of the level `lower` than the
 * requested range needs, or NULL. It searches the levels from `upper` to the one above `lower`. */
struct table *table_beyond_request(const struct version *version,
                                   const struct compaction_policy *policy, size_t upper,
                                   size_t lower);
/* Plans to rewrite such a table in place, so that the parts beyond the request become tables of
 * their own. The plan stays empty if it may not run now. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status plan_split_at_request(const struct version *version,
                                                   const struct compaction_policy *policy,
                                                   struct table *table, size_t lower,
                                                   struct compaction_plan *plan);

/* The newest run of a level, including one that a running compaction is about to create; 0 if there
 * is none. */
uint64_t level_newest_run(const struct version *version, const struct compaction_policy *policy,
                          size_t level);
/* Returns level_newest_run if that run has no table in `range`, else 0 (start a new run). */
uint64_t level_run_to_join(const struct version *version, const struct compaction_policy *policy,
                           size_t level, const struct key_range *range);

/* The quarantined tables of a version. */
struct compaction_quarantine {
    size_t count;
    const struct table **tables;
    const struct table *in_the_way; /* the quarantined table that last blocked a plan */
};
/* True if a run, existing or planned, is older than the table. */
bool run_is_older(uint32_t level, uint64_t run_id, const struct table *table);
/* True if `table` overlaps another table of `run` that is not quarantined. */
bool run_shares_keys(const struct run *run, const struct table *table);
/* True if a quarantined table has keys in the range of `table`. */
bool quarantine_covers(const struct compaction_quarantine *quarantine, const struct table *table);

#endif
