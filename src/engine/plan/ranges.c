/*
 * Frees the space under range tombstones; see engine/range/README.md. Both kinds of plan leave each
 * remaining entry in its run, so they keep the order of age, also around quarantined tables. A
 * rewritten table no longer needs the tombstones that it was rewritten for, so this ends.
 */
#include <stdlib.h>

#include "base/minmax.h"
#include "engine/plan/planners.h"
#include "engine/plan/units.h"

/* Plans a job on `tables` that stays in their run. Plans nothing if it must wait for another. */
static enum varve_status plan_in_run(const struct compaction_policy *policy,
                                     struct table_list tables, struct compaction_plan *plan)
{
    const struct manifest_table *meta = &tables.tables[0]->meta;
    struct compaction_source *source = malloc(sizeof *source);
    struct table **copy = malloc(tables.count * sizeof *copy);
    if (source == NULL || copy == NULL) {
        free(source);
        free(copy);
        return status_raise(VARVE_NO_MEMORY);
    }
    memcpy(copy, tables.tables, tables.count * sizeof *copy);
    *source = (struct compaction_source){meta->level, run_of(meta->run_id, copy, tables.count)};
    *plan = (struct compaction_plan){
        .source_count = 1,
        .sources = source,
        .output_level = meta->level,
        .output_run_id = meta->run_id,
        .output_bytes = UINT64_MAX,
        .reason = COMPACTION_GARBAGE,
    };
    (void)plan_complete(policy, plan);
    return VARVE_OK;
}

/* Says whether a table under `tombstone` is to be planned. */
typedef bool (*choose_fn)(const struct compaction_policy *policy, struct range_view view,
                          const struct range_tombstone *tombstone, const struct table *table);

/* Plans the first chosen tables that no running compaction blocks, at most `count_max` in a row. */
static enum varve_status plan_chosen(const struct version *version,
                                     const struct compaction_policy *policy, choose_fn choose,
                                     size_t count_max, struct compaction_plan *plan)
{
    const uint64_t requested = policy->manual_sequence != 0 ? policy->manual_sequence : UINT64_MAX;
    const struct range_view view =
        range_view_of(&version->ranges, min_u64(policy->keep.sequence, requested));

    /* For each tombstone that all readers see, look at the tables under it, run by run. */
    for (size_t i = 0; i < range_list_count(version->ranges); i++) {
        const struct range_tombstone *tombstone = &version->ranges->items[i].tombstone;
        for (size_t l = 0; tombstone->sequence <= view.sequence && l < VARVE_LEVELS_MAX; l++)
            for (size_t r = 0; r < version->levels[l].run_count; r++) {
                const struct table_list under = run_under(&version->levels[l].runs[r], tombstone);
                for (size_t t = 0; t < under.count; t++) {
                    struct table_list row = {.tables = under.tables + t};
                    while (t + row.count < under.count && row.count < count_max &&
                           policy_wants(policy, row.tables[row.count]) &&
                           choose(policy, view, tombstone, row.tables[row.count]))
                        row.count++;
                    if (row.count == 0)
                        continue;

                    /* If a running compaction blocks these tables, the plan stays empty: try the
                     * next. */
                    enum varve_status status = plan_in_run(policy, row, plan);
                    if (status != VARVE_OK || plan->source_count > 0)
                        return status;
                    t += row.count - 1;
                }
            }
    }
    return VARVE_OK;
}

static bool choose_hidden(const struct compaction_policy *policy, struct range_view view,
                          const struct range_tombstone *tombstone, const struct table *table)
{
    return table_is_hidden(table, view);
}

enum varve_status plan_range_drop(const struct version *version,
                                  const struct compaction_policy *policy,
                                  struct compaction_plan *plan)
{
    enum varve_status status = plan_chosen(version, policy, choose_hidden, SIZE_MAX, plan);
    plan->drop = plan->source_count > 0;
    return status;
}

static bool choose_needing(const struct compaction_policy *policy, struct range_view view,
                           const struct range_tombstone *tombstone, const struct table *table)
{
    return table_needs(table, tombstone) && !table_is_quarantined(table);
}

static bool choose_unmeasured(const struct compaction_policy *policy, struct range_view view,
                              const struct range_tombstone *tombstone, const struct table *table)
{
    return choose_needing(policy, view, tombstone, table) &&
           atomic_load(&table->ranges_measured) < tombstone->sequence;
}

enum varve_status plan_range_rewrite(const struct version *version,
                                     const struct compaction_policy *policy,
                                     struct compaction_plan *plan)
{
    const bool must = policy->mode == COMPACTION_ON_REQUEST || range_list_is_long(version->ranges);
    enum varve_status status =
        plan_chosen(version, policy, must ? choose_needing : choose_unmeasured, 1, plan);
    plan->in_place = plan->source_count > 0;
    plan->if_covered = plan->in_place && !must;
    return status;
}
