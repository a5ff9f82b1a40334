/*
 * engine/plan/covered.h: finds tables in which many entries may be hidden by newer tables. An
 * idle store has no writes to trigger the compaction that would drop those entries. Works for both
 * compaction styles. Pure.
 */
#ifndef ENGINE_PLAN_COVERED_H
#define ENGINE_PLAN_COVERED_H

#include "engine/plan/plan.h"

/* A table is compacted with the newer tables above it once their entry count reaches this
 * percentage of its own. */
#define COMPACTION_COVERED_PERCENT 20u

/* Finds a table that reaches COMPACTION_COVERED_PERCENT and returns the newest table above it,
 * which should be compacted down. May instead return a table with much garbage that overlaps no
 * older table. NULL if there is neither. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status covered_find(const struct version *version,
                                          const struct compaction_policy *policy,
                                          const struct table **ret_table);

#endif
