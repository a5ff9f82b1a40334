/*
 * Level 0 collects flushed runs. When there are `level0_trigger` of them, they become one run of
 * level 1. When that many runs of a tier overlap, they are compacted into the next tier. When the
 * tiers exceed their share of the last level, the deepest tier, which is the oldest, is compacted
 * into the last level, beginning with the unit that has the highest proportion of new data.
 *
 * Plans preserve the age order of entries. A level-0 plan includes all overlapping runs. A plan for
 * a unit includes all tables in its range from the unit's levels. So the inputs hold consecutive
 * versions of each key, and all versions above them are newer.
 *
 * Tables in the tiers end where tables of the last level end, which keeps units small. A compaction
 * skips a boundary if the output table would be too small. It never skips a shared boundary; these
 * are selected by a hash of the key, so all compactions agree on them. Without shared boundaries,
 * the outputs of different compactions would overlap in a chain, until the whole level was one
 * unit.
 */
#include "engine/plan/planners.h"

#include <assert.h>

#include "engine/plan/units.h"

struct unit_choice {
    const struct version *version;
    const struct compaction_policy *policy;
    size_t tier, output;
    const struct key_range *under; /* if not NULL, only units that overlap this range qualify */
    size_t depth_min;
    bool must_pay; /* only units for which merge_pays is true qualify */
    bool exists;   /* a unit qualifies, although a running compaction may be in its way */
    bool found;    /* `unit` is the best one that qualifies and can be compacted now */
    struct unit unit;
    double score;
};

/* True if the unit has a table in the tier that overlaps `choice->under` or, if that is NULL, a
 * table in the tier that the policy wants. */
static bool unit_is_wanted(const struct unit_choice *choice, const struct unit *unit)
{
    const struct level *tier = &choice->version->levels[choice->tier];
    if (choice->under == NULL && policy_wants_all(choice->policy))
        return true;
    for (size_t r = 0; r < tier->run_count; r++) {
        struct table_list inside = key_range_tables(&unit->range, &tier->runs[r]);
        for (size_t t = 0; t < inside.count; t++)
            if (choice->under != NULL ? key_range_overlaps(choice->under, inside.tables[t])
                                      : policy_wants(choice->policy, inside.tables[t]))
                return true;
    }
    return false;
}

/* True if no running compaction conflicts with compacting the unit. Two compactions may overlap in
 * keys only if one works entirely above the other. Call this only for wanted units, because a
 * conflict sets `*policy->blocked`. */
static bool unit_is_free(const struct unit_choice *choice, const struct unit *unit)
{
    for (size_t i = 0; i < choice->policy->running_count; i++) {
        const struct compaction_plan *running = choice->policy->running[i];
        bool above =
            running->output_level <= choice->tier && running->output_level < choice->output;
        bool below =
            choice->output <= running->sources[0].level && choice->output < running->output_level;
        if (above || below || key_ranges_are_apart(&running->range, &unit->range))
            continue;
        if (choice->policy->blocked != NULL)
            *choice->policy->blocked = true;
        return false;
    }
    return true;
}

static void unit_choose(void *context, const struct unit *unit)
{
    struct unit_choice *choice = context;
    double score = (double)unit->upper_bytes / (double)(unit->lower_bytes + 1);
    if (unit->upper_depth < choice->depth_min || (choice->found && score <= choice->score) ||
        (choice->must_pay && !merge_pays(unit->upper_bytes, unit->lower_bytes)) ||
        !unit_is_wanted(choice, unit))
        return;
    choice->exists = true;
    if (!unit_is_free(choice, unit))
        return;
    choice->found = true;
    choice->unit = *unit;
    choice->score = score;
}

/* The number of runs at which a level is compacted. */
static size_t runs_trigger(const struct compaction_policy *policy)
{
    return policy->mode == COMPACTION_WHEN_IDLE ? COMPACTION_IDLE_TRIGGER : policy->level0_trigger;
}

/* The deepest tier below `tier` with keys in the range; 0 if there is none. */
static size_t deeper_tier(const struct version *version, const struct key_range *range, size_t tier,
                          size_t last)
{
    for (size_t l = last - 1; l > tier; l--)
        if (key_range_meets_level(range, version, l))
            return l;
    return 0;
}

/* Plans to compact level 0 into the first tier. The output goes straight to the last level if there
 * are no tiers, or if the inputs overlap neither the tiers nor the last level's newest run. */
static enum varve_status plan_level0(const struct version *version,
                                     const struct compaction_policy *policy, size_t last,
                                     struct compaction_plan *plan)
{
    struct key_range range = level0_range(version, policy);
    enum varve_status status = plan_add_level(plan, version, 0, &range);
    if (status != VARVE_OK)
        return status;
    bool tiers_empty = deeper_tier(version, &range, 0, last) == 0;
    uint64_t join_last = level_run_to_join(version, policy, last, &range);
    plan->reason = COMPACTION_LEVEL0;
    plan->output_bytes = policy->table_bytes;
    if (last == 1 || (tiers_empty && (version->levels[last].run_count == 0 || join_last != 0))) {
        plan->output_level = (uint32_t)last;
        plan->output_run_id = level_newest_run(version, policy, last);
        key_range_widen(&range, version, last);
        status = plan_add_level(plan, version, last, &range);
        plan_keep_small_runs_in_level(policy, plan);
        plan->move = plan_can_move(policy, plan);
        (void)plan_complete(policy, plan);
        return status;
    }
    plan->output_level = 1;
    plan->output_run_id = level_run_to_join(version, policy, 1, &range);
    plan->output_bytes = policy->table_bytes * 4; /* outputs usually end earlier, at a boundary */
    status = plan_end_at_level(plan, version, last, policy->table_bytes / 8);
    (void)plan_complete(policy, plan);
    return status;
}

/* Plans to compact the tables of `tier` in a unit's range with those of the last level. */
static enum varve_status plan_unit_into_last(const struct version *version,
                                             const struct compaction_policy *policy, size_t tier,
                                             const struct key_range *range,
                                             struct compaction_plan *plan)
{
    const size_t last = policy->max_levels - 1;
    RETURN_UNLESS_OK(plan_add_level(plan, version, tier, range));
    RETURN_UNLESS_OK(plan_add_level(plan, version, last, range));

    /* Outputs of equal size, instead of full tables and a small last one. */
    uint64_t bytes = plan_bytes(plan);
    uint64_t tables = (bytes + policy->table_bytes - 1) / policy->table_bytes;
    plan->output_level = (uint32_t)last;
    plan->output_bytes = bytes / (tables > 0 ? tables : 1) + 1;
    plan->output_run_id = level_newest_run(version, policy, last);
    plan_keep_small_runs_in_level(policy, plan);
    plan->move = plan_can_move(policy, plan);
    (void)plan_complete(policy, plan);
    return VARVE_OK;
}

/* Plans to compact a unit of `tier` with the tables that it overlaps in the last level. In a manual
 * range compaction, a deeper tier may still contain some of the unit's keys. That tier is then
 * compacted first. */
static enum varve_status plan_into_last(const struct version *version,
                                        const struct compaction_policy *policy, size_t tier,
                                        size_t last, size_t depth_min, struct compaction_plan *plan)
{
    struct unit_choice choice = {
        .version = version, .policy = policy, .tier = tier, .output = last, .depth_min = depth_min};
    struct key_range under = {0};

    /* Descend until no deeper tier has keys of the chosen unit, so that newer entries never pass
     * older ones. */
    for (;;) {
        RETURN_UNLESS_OK(units_walk(version, choice.tier, last, unit_choose, &choice));
        if (!choice.found)
            return VARVE_OK;
        under = choice.unit.range;
        const size_t deeper = deeper_tier(version, &under, choice.tier, last);
        if (deeper == 0)
            return plan_unit_into_last(version, policy, choice.tier, &under, plan);
        choice = (struct unit_choice){
            .version = version, .policy = policy, .tier = deeper, .output = last, .under = &under};
    }
}

/* Plans to compact a unit of `tier` into a run of the deeper tier `output`. The tiers between them
 * must be empty. */
static enum varve_status plan_down(const struct version *version,
                                   const struct compaction_policy *policy, size_t tier,
                                   size_t output, size_t depth_min, struct compaction_plan *plan)
{
    struct unit_choice choice = {.version = version,
                                 .policy = policy,
                                 .tier = tier,
                                 .output = output,
                                 .depth_min = depth_min};
    RETURN_UNLESS_OK(units_walk(version, tier, VARVE_LEVELS_MAX, unit_choose, &choice));
    if (!choice.found)
        return VARVE_OK;

    RETURN_UNLESS_OK(plan_add_level(plan, version, tier, &choice.unit.range));
    plan->output_level = (uint32_t)output;
    plan->output_run_id = level_run_to_join(version, policy, output, &choice.unit.range);
    plan->output_bytes = policy->table_bytes * 4;
    plan->move = plan_can_move(policy, plan);
    RETURN_UNLESS_OK(
        plan_end_at_level(plan, version, policy->max_levels - 1, policy->table_bytes / 8));
    (void)plan_complete(policy, plan);
    return VARVE_OK;
}

/* Plans a step that brings the tiers back to their share. `deepest` is the deepest tier with
 * tables. */
static enum varve_status plan_share(const struct version *version,
                                    const struct compaction_policy *policy, size_t deepest,
                                    size_t last, struct compaction_plan *plan)
{
    struct unit_choice choice = {
        .version = version, .policy = policy, .tier = deepest, .output = last, .must_pay = true};
    RETURN_UNLESS_OK(units_walk(version, deepest, last, unit_choose, &choice));
    if (choice.found)
        return plan_unit_into_last(version, policy, deepest, &choice.unit.range, plan);
    if (choice.exists)
        return VARVE_OK; /* wait for the running compaction */

    /* The deepest tier is too thin to be worth a rewrite of the last level, so the tier above joins
     * it. There is one: if a single tier had the whole share, one of its units would pay. */
    const size_t above = deepest_wanted(version, policy, 1, deepest - 1);
    assert(above > 0);
    return plan_down(version, policy, above, deepest, 1, plan);
}

static enum varve_status plan_runs(const struct version *version,
                                   const struct compaction_policy *policy, size_t last,
                                   struct compaction_plan *plan)
{
    for (size_t tier = 1; tier < last; tier++) {
        size_t runs = runs_trigger(policy);
        if (version->levels[tier].run_count < runs)
            continue;
        enum varve_status status = tier + 1 == last
                                       ? plan_into_last(version, policy, tier, last, runs, plan)
                                       : plan_down(version, policy, tier, tier + 1, runs, plan);
        plan->reason = COMPACTION_RUNS;
        if (status != VARVE_OK || plan->source_count > 0)
            return status;
    }
    return VARVE_OK;
}

/* For manual compactions: plans the next step in moving all wanted tables to the last level. */
static enum varve_status plan_manual(const struct version *version,
                                     const struct compaction_policy *policy, size_t last,
                                     struct compaction_plan *plan)
{
    enum varve_status status = VARVE_OK;
    if (level_has_wanted(version, policy, 0))
        status = plan_level0(version, policy, last, plan);
    size_t tier = deepest_wanted(version, policy, 1, last - 1);
    if (status == VARVE_OK && plan->source_count == 0 && tier != 0)
        status = plan_into_last(version, policy, tier, last, 1, plan);
    return status;
}

enum varve_status compaction_push_tiered(const struct version *version,
                                         const struct compaction_policy *policy, size_t level,
                                         struct compaction_plan *plan)
{
    size_t last = policy->max_levels - 1;
    return level == 0 ? plan_level0(version, policy, last, plan)
                      : plan_into_last(version, policy, level, last, 1, plan);
}

enum varve_status compaction_plan_tiered(const struct version *version,
                                         const struct compaction_policy *policy,
                                         struct compaction_plan *plan)
{
    size_t last = policy->max_levels - 1;
    size_t runs = version->levels[0].run_count;
    size_t trigger = runs_trigger(policy);
    uint64_t percent = policy->mode == COMPACTION_WHEN_IDLE ? COMPACTION_IDLE_SHARE_PERCENT
                                                            : COMPACTION_TIER_SHARE_PERCENT;

    if (policy->mode == COMPACTION_ON_REQUEST)
        return plan_manual(version, policy, last, plan);

    uint64_t tiers_bytes = 0;
    for (size_t l = 1; l < last; l++)
        tiers_bytes += version_level_bytes(version, l);
    uint64_t share = version_level_bytes(version, last) / 100 * percent;
    size_t deepest = deepest_wanted(version, policy, 1, last - 1);
    bool over = deepest > 0 && tiers_bytes >= share;

    /* Level 0 goes first, because it can stall writes. The tiers go first only if they have reached
     * 1.5 times their share and level 0 is below twice its trigger. */
    bool level0_first = !over || tiers_bytes < share + share / 2 || runs >= 2 * trigger;
    enum varve_status status = VARVE_OK;

    if (runs >= trigger && level0_first)
        status = plan_level0(version, policy, last, plan);

    if (status == VARVE_OK && plan->source_count == 0 && over) {
        status = plan_share(version, policy, deepest, last, plan);
        plan->reason = COMPACTION_SHARE;
    }

    if (status == VARVE_OK && plan->source_count == 0 && runs >= trigger && !level0_first)
        status = plan_level0(version, policy, last, plan);

    /* Merging runs within the tiers only helps reads, and is wasted on tiers that are about to move
     * to the last level. */
    if (status == VARVE_OK && plan->source_count == 0 && !over)
        status = plan_runs(version, policy, last, plan);
    return status;
}
