/*
 * engine/plan/rewrite.h: plans to rewrite single tables in place, to drop garbage or to
 * change their compression. Pure.
 */
#ifndef ENGINE_PLAN_REWRITE_H
#define ENGINE_PLAN_REWRITE_H

#include "engine/plan/plan.h"

/* A table of the deepest level is rewritten if this percentage of its entries can be dropped. */
#define COMPACTION_GARBAGE_PERCENT 50u
/* Replaces COMPACTION_GARBAGE_PERCENT in mode COMPACTION_WHEN_IDLE. */
#define COMPACTION_IDLE_GARBAGE_PERCENT 20u

/* The next store time after `after_s`, in seconds, at which an idle compaction of a table is
 * worthwhile because enough of its entries have expired; 0: never. */
uint64_t compaction_garbage_due_s(const struct version *version, uint64_t after_s);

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

#endif
