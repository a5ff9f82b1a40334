/*
 * engine/compaction_covered.h: finds tables of which newer ones may hide many entries. In an idle
 * store no write triggers the compaction that drops these. Independent of the style. Pure.
 */
#ifndef ENGINE_COMPACTION_COVERED_H
#define ENGINE_COMPACTION_COVERED_H

#include "engine/compaction_plan.h"

/* A table is compacted with the newer tables above it once their entry count reaches this
 * percentage of its own. */
#define COMPACTION_COVERED_PERCENT 20u

/* Returns the newest table above such a table, which has to be compacted further down; NULL if
 * there is none. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status covered_find(const struct version *version,
                                          const struct compaction_policy *policy,
                                          const struct table **ret_table);

#endif
