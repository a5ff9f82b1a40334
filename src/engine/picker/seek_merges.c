/*
 * A seek searches every run, so a store that is read by ranges gains from having few. A *merge for
 * seeks* turns all runs from level 0 down to some level into one. It begins once seeks have lost as
 * much time in the runs of that level as the merge takes. The upper levels have most of the runs
 * and few of the bytes, so they go first.
 *
 * Each flush adds a run, which undoes part of the gain. So only the seeks since the last flush
 * count, and a store under a heavy write load is left to its usual compactions.
 *
 * The merge has no state. Each step is planned from the current version, and brings the topmost
 * level closer to the target level.
 */
#include "engine/picker/pickers.h"

#include "base/minmax.h"
#include "engine/picker/compaction_units.h"

/* Compacting this many bytes takes about as long as searching one more run in a seek, if the blocks
 * are cached. Both are CPU time, so the ratio varies little between machines. */
#define BYTES_PER_RUN_SEARCH THRESHOLD(100u, 4096)

#define NO_LEVEL VARVE_LEVELS_MAX

/* True if a table in some level above `level` overlaps `table`. */
static bool is_overlapped(const struct version *version, const struct table *table, size_t level)
{
    struct key_range range = {0};
    key_range_add(&range, table);
    for (size_t l = 0; l < level; l++)
        if (key_range_meets_level(&range, version, l))
            return true;
    return false;
}

/* Returns the size of the tables in `level` that a merge with the levels above rewrites. */
static uint64_t rewritten_bytes(const struct version *version, size_t level)
{
    const struct level *runs = &version->levels[level];
    if (runs->run_count > 1)
        return version_level_bytes(version, level);

    uint64_t bytes = 0;
    for (size_t t = 0; t < runs->runs[0].table_count; t++)
        if (is_overlapped(version, runs->runs[0].tables[t], level))
            bytes += runs->runs[0].tables[t]->meta.file_bytes;
    return bytes;
}

/* Returns the deepest level down to which a merge pays, or NO_LEVEL. */
static size_t target_level(const struct version *version, const struct compaction_policy *policy)
{
    if (policy->seeks == 0 || version->quarantined_count > 0)
        return NO_LEVEL;

    size_t target = NO_LEVEL;
    uint64_t upper_bytes = 0;
    for (size_t l = 0; l < policy->max_levels; l++) {
        const size_t runs = version->levels[l].run_count;
        if (runs == 0)
            continue;

        /* One run remains in any case, so the topmost one isn't saved. */
        const size_t saved_runs = upper_bytes > 0 ? runs : runs - 1;
        const uint64_t paid_bytes =
            min_u64(policy->seeks * saved_runs * BYTES_PER_RUN_SEARCH, policy->seek_credit_bytes);
        if (paid_bytes > upper_bytes && paid_bytes - upper_bytes >= rewritten_bytes(version, l))
            target = l;
        upper_bytes += version_level_bytes(version, l);
    }
    return target;
}

bool merge_for_seeks_pays(const struct version *version, const struct compaction_policy *policy)
{
    return target_level(version, policy) != NO_LEVEL;
}

/* Plans a step that brings the runs down to `target` closer to being one. */
static enum varve_status plan_step(const struct version *version,
                                   const struct compaction_policy *policy, size_t target,
                                   struct compaction_plan *plan)
{
    if (topmost_wanted(version, policy) == target) {
        if (target + 1 < policy->max_levels)
            RETURN_UNLESS_OK(compaction_merge_runs(version, policy, target, plan));
        /* Runs of level 0 that don't overlap become one only by leaving it. */
        if (!plan_is_empty(plan) || target > 0)
            return VARVE_OK;
    }

    /* A manual compaction of the whole store begins with the same steps: it takes the topmost level
     * down to the next one that has tables. */
    struct compaction_policy whole = *policy;
    whole.mode = COMPACTION_ON_REQUEST;
    whole.must_use_tiers |= target + 1 < policy->max_levels; /* the last level isn't paid for */
    if (policy->style == VARVE_COMPACTION_LEVELED)
        return compaction_plan_leveled(version, &whole, plan);
    return compaction_plan_tiered(version, &whole, plan);
}

enum varve_status plan_for_seeks(const struct version *version,
                                 const struct compaction_policy *policy,
                                 struct compaction_plan *plan)
{
    /* While a compaction runs, another may be due and only waiting for it. The end of that one
     * makes the picker run again. */
    if (policy->running_count > 0 || policy->has_manual_request)
        return VARVE_OK;
    const size_t target = target_level(version, policy);
    if (target == NO_LEVEL)
        return VARVE_OK;

    RETURN_UNLESS_OK(plan_step(version, policy, target, plan));
    if (!plan->move && plan_bytes(plan) > policy->seek_credit_bytes)
        compaction_plan_deinit(plan);
    plan->for_seeks = !plan_is_empty(plan);
    return VARVE_OK;
}
