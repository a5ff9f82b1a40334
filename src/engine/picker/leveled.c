/*
 * Picks the level that exceeds its target size the most, and compacts one of its tables into the
 * next level: the one that overlaps the least there, in proportion to its size. That table is at
 * least as good as the average, so the ratio of the two levels' sizes limits what is rewritten.
 */
#include "engine/picker/pickers.h"

#include <math.h>

#include "engine/picker/compaction_units.h"

/* Extends the range by the wanted tables of `level` that lie over the same tables of the next
 * level. They cost nothing more there, and small ones would otherwise each have the same
 * large table rewritten. LevelDB expands its inputs in the same way. */
static void range_add_free_neighbors(struct key_range *range, const struct version *version,
                                     const struct compaction_policy *policy, size_t level)
{
    struct key_range rewritten = *range;
    key_range_widen(&rewritten, version, level + 1);
    const struct table_list near = key_range_tables(&rewritten, &version->levels[level].runs[0]);
    for (size_t t = 0; t < near.count; t++) {
        const struct table *table = near.tables[t];
        if (varve_slice_compare(table_first_key(table), rewritten.smallest) >= 0 &&
            varve_slice_compare(table_last_key(table), rewritten.largest) <= 0 &&
            policy_wants(policy, table))
            key_range_add(range, table);
    }
}

/* Plans to compact the tables of `level` that overlap `range`, together with the overlapping tables
 * of the next level. The plan is empty if it may not run now, and after a failure. */
static enum varve_status plan_down(const struct version *version,
                                   const struct compaction_policy *policy, size_t level,
                                   struct key_range range, struct compaction_plan *plan)
{
    /* A table is compacted as a whole. So in each level, widen the range until no table is only
     * partly inside it. */
    key_range_widen(&range, version, level);
    enum varve_status status = plan_add_level(plan, version, level, &range);
    key_range_widen(&range, version, level + 1);
    if (status == VARVE_OK)
        status = plan_add_level(plan, version, level + 1, &range);
    if (status != VARVE_OK) {
        compaction_plan_deinit(plan);
        return status;
    }

    plan->output_level = (uint32_t)level + 1;
    plan->output_run_id = level_newest_run(version, policy, level + 1);
    plan->output_bytes = policy->table_bytes;
    plan->reason = level == 0 ? COMPACTION_LEVEL0 : COMPACTION_SIZE;

    /* Level 0 is due by its number of runs, however small they are. If they are too small to
     * justify rewriting level 1, only merge them with each other. */
    if (level == 0)
        plan_keep_small_runs_in_level(policy, plan);
    plan->move = plan_can_move(policy, plan);
    plan_finish_or_clear(policy, plan);
    return VARVE_OK;
}

/* The bytes that a table overlaps in the next level, for each of its own. */
static double overlap_ratio(const struct version *version, const struct table *table,
                            const struct key_range *range)
{
    const uint64_t bytes = key_range_bytes(range, version, table->meta.level + 1);
    return (double)bytes / (double)table->meta.file_bytes;
}

/* Plans to compact one table of `level` into the next level: the one that overlaps the least there,
 * in proportion to its size. It considers the tables that the policy wants and that can be
 * compacted now. Taking one table at a time means that no compaction needs disk space for a whole
 * level. */
static enum varve_status plan_cheapest_table(const struct version *version,
                                             const struct compaction_policy *policy, size_t level,
                                             struct compaction_plan *plan)
{
    const struct level *from = &version->levels[level];
    double best_ratio = INFINITY;
    for (size_t r = 0; r < from->run_count; r++)
        for (size_t t = 0; t < from->runs[r].table_count; t++) {
            const struct table *table = from->runs[r].tables[t];
            struct key_range range = {0};
            key_range_add(&range, table);
            const double ratio = overlap_ratio(version, table, &range);
            if (ratio >= best_ratio || !policy_wants(policy, table))
                continue;

            struct compaction_plan better = {0};
            range_add_free_neighbors(&range, version, policy, level);
            RETURN_UNLESS_OK(plan_down(version, policy, level, range, &better));
            if (!plan_is_empty(&better)) { /* else a running compaction is in the way */
                compaction_plan_deinit(plan);
                *plan = better;
                best_ratio = ratio;
            }
        }
    return VARVE_OK;
}

/* While writes wait for level 0, its score is multiplied by this. Level 0 then goes before deeper
 * levels that are slightly too large, but level 1 cannot grow without limit. */
#define LEVEL0_STOP_WEIGHT 2.0

/* Says how urgently a level needs a compaction; from 1 on, one is due. Level 0 goes by its number
 * of runs, the others by their size. */
static double level_score(const struct version *version, const struct compaction_policy *policy,
                          size_t level)
{
    if (level == 0) {
        double score = (double)version->levels[0].run_count / (double)policy->level0_trigger;
        bool writes_wait = compaction_level0_runs(version) >= policy->level0_stop;
        return writes_wait ? LEVEL0_STOP_WEIGHT * score : score;
    }
    return (double)version_level_bytes(version, level) /
           (double)compaction_level_target(policy, level);
}

/* Returns the level to compact into the next one, or max_levels if there is none. That is the one
 * with the highest score, among those that are due and not marked in `tried`. */
static size_t level_choose(const struct version *version, const struct compaction_policy *policy,
                           const bool *tried)
{
    size_t chosen = policy->max_levels;
    double best = 0;
    for (size_t l = 0; l + 1 < policy->max_levels; l++) {
        if (version->levels[l].run_count == 0 || tried[l])
            continue;
        double score = level_score(version, policy, l);
        const bool is_due = score >= 1.0;
        if (is_due && score > best) {
            best = score;
            chosen = l;
        }
    }
    return chosen;
}

enum varve_status compaction_push_leveled(const struct version *version,
                                          const struct compaction_policy *policy, size_t level,
                                          struct compaction_plan *plan)
{
    if (level == 0)
        return plan_down(version, policy, 0, level0_range(version, policy), plan);
    return plan_cheapest_table(version, policy, level, plan);
}

/* Plans the next step of a manual compaction, which takes the wanted tables down to the deepest
 * level that has any table. Only there can all their tombstones be dropped. No level begins before
 * the one above it is done, because the level below it would then be rewritten twice. */
static enum varve_status plan_manual(const struct version *version,
                                     const struct compaction_policy *policy,
                                     struct compaction_plan *plan)
{
    const size_t level = topmost_wanted(version, policy);
    if (level == 0 && policy->max_levels > 2) /* level 1 is small, so a split would save nothing */
        return compaction_push_leveled(version, policy, 0, plan);
    if (level > 0 && level >= deepest_level(version))
        return VARVE_OK;

    struct table *beyond = table_beyond_request(version, policy, level, level + 1);
    if (beyond != NULL)
        return plan_split_at_request(version, policy, beyond, level + 1, plan);
    return compaction_push_leveled(version, policy, level, plan);
}

enum varve_status compaction_plan_leveled(const struct version *version,
                                          const struct compaction_policy *policy,
                                          struct compaction_plan *plan)
{
    bool tried[VARVE_LEVELS_MAX] = {false};
    if (policy->mode == COMPACTION_ON_REQUEST)
        return plan_manual(version, policy, plan);

    /* If the most urgent level cannot be compacted now, try the next one. */
    while (plan_is_empty(plan)) {
        size_t level = level_choose(version, policy, tried);
        if (level == policy->max_levels)
            return VARVE_OK;
        tried[level] = true;
        RETURN_UNLESS_OK(compaction_push_leveled(version, policy, level, plan));
    }
    return VARVE_OK;
}
