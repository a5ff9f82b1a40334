/*
 * Plans that drop garbage without taking any entry to another level. Except for the last step of a
 * manual compaction, they leave each remaining entry in its run. So they keep the order of age,
 * also around quarantined tables.
 */
#include "engine/plan/planners.h"

#include <stdlib.h>

#include "base/minmax.h"
#include "engine/plan/units.h"

/* A table is small if it has less than this fraction of `table_bytes`. */
#define SMALL_TABLE_FRACTION 8u

/* The deepest level that has tables; 0 if there are none. */
static size_t deepest_level(const struct version *version)
{
    size_t deepest = VARVE_LEVELS_MAX - 1;
    while (deepest > 0 && version->levels[deepest].run_count == 0)
        deepest--;
    return deepest;
}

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

/*
 * The last step of a manual compaction.
 */

/* True if a rewrite of this table of the deepest level drops at least one entry. Only what was
 * garbage at the time of the request counts, so that the compaction ends while writes continue. */
static bool table_has_garbage(const struct table *table, const struct compaction_policy *policy)
{
    const struct manifest_table *meta = &table->meta;
    uint64_t now_ms = policy->keep.time_ms, sequence = policy->keep.sequence;
    if (policy->manual_time_ms != 0)
        now_ms = min_u64(now_ms, policy->manual_time_ms);
    if (policy->manual_sequence != 0)
        sequence = min_u64(sequence, policy->manual_sequence);

    return (meta->tombstone_count > 0 && meta->sequence_max <= policy->keep.sequence) ||
           (meta->expiring_count > 0 && meta->expiry_min_ms <= now_ms) ||
           (meta->superseded_count > 0 && meta->superseded_min <= sequence);
}

/* Plans to rewrite a table together with those that it overlaps in its level. */
static enum varve_status plan_rewrite(const struct version *version,
                                      const struct compaction_policy *policy, size_t level,
                                      const struct table *table, struct compaction_plan *plan)
{
    struct key_range range = {0};
    key_range_add(&range, table);
    key_range_widen(&range, version, level);
    plan->output_level = (uint32_t)level;
    plan->output_run_id = version->levels[level].runs[0].id;
    plan->output_bytes = policy->table_bytes * 2; /* the table only shrinks; avoid splitting it */
    enum varve_status status = plan_add_level(plan, version, level, &range);
    if (status == VARVE_OK)
        (void)plan_complete(policy, plan);
    return status;
}

enum varve_status plan_manual_rewrite(const struct version *version,
                                      const struct compaction_policy *policy,
                                      struct compaction_plan *plan)
{
    const size_t deepest = deepest_level(version);
    const struct level *level = &version->levels[deepest];
    for (size_t r = 0; deepest > 0 && r < level->run_count; r++)
        for (size_t t = 0; t < level->runs[r].table_count && plan->source_count == 0; t++) {
            const struct table *table = level->runs[r].tables[t];
            const bool needs_compression = deepest + 1 == policy->max_levels &&
                                           table->meta.compression != policy->compression_bottom;
            /* Beside a quarantined table, a rewrite may have to keep the tombstones, and would then
             * repeat forever. */
            const bool can_shrink =
                table_has_garbage(table, policy) && !quarantine_covers(policy->quarantine, table);
            if ((needs_compression || can_shrink) && policy_wants(policy, table))
                RETURN_UNLESS_OK(plan_rewrite(version, policy, deepest, table, plan));
        }
    return VARVE_OK;
}

/*
 * Tables in which a sample has found enough garbage; see "Garbage" in engine/jobs/README.md.
 */

/* Returns the table at `index` of the run, and the one before it if that is small. Otherwise a log
 * of which few entries survive would leave ever more tiny tables. */
static struct table_list with_small_predecessor(const struct compaction_policy *policy,
                                                const struct run *run, size_t index,
                                                uint64_t garbage_bytes)
{
    /* The rewrite must still pay, so the other table may take a quarter of what is freed. */
    const uint64_t bytes_max =
        min_u64(policy->table_bytes / SMALL_TABLE_FRACTION, garbage_bytes / 4);
    if (index == 0 || run->tables[index - 1]->meta.file_bytes > bytes_max ||
        table_is_quarantined(run->tables[index - 1]))
        return (struct table_list){&run->tables[index], 1};
    return (struct table_list){&run->tables[index - 1], 2};
}

enum varve_status plan_garbage(const struct version *version,
                               const struct compaction_policy *policy, struct compaction_plan *plan)
{
    const size_t deepest = deepest_level(version);
    double best_share = 0;
    for (size_t l = 0; l <= deepest; l++)
        for (size_t r = 0; r < version->levels[l].run_count; r++) {
            const struct run *run = &version->levels[l].runs[r];
            for (size_t t = 0; t < run->table_count; t++) {
                const uint64_t garbage_bytes = atomic_load(&run->tables[t]->garbage_bytes);
                const double share =
                    (double)garbage_bytes / (double)run->tables[t]->meta.file_bytes;
                if (share <= best_share)
                    continue;

                /* Small tables of a tier stay apart, because that keeps its units small. */
                struct table_list tables = {&run->tables[t], 1};
                if (l == deepest || policy->style == VARVE_COMPACTION_LEVELED)
                    tables = with_small_predecessor(policy, run, t, garbage_bytes);
                struct compaction_plan better = {0};
                RETURN_UNLESS_OK(plan_in_run(policy, tables, &better));
                if (better.source_count == 0)
                    continue; /* a running compaction is in the way */

                compaction_plan_deinit(plan);
                *plan = better;
                plan->in_place = true;
                plan->garbage_bytes = garbage_bytes;
                best_share = share;
            }
        }
    return VARVE_OK;
}

/*
 * Tables under range tombstones; see engine/range/README.md. A rewritten table no longer needs the
 * tombstones that it was rewritten for, so this ends.
 */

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

enum varve_status plan_range_rewrite(const struct version *version,
                                     const struct compaction_policy *policy,
                                     struct compaction_plan *plan)
{
    enum varve_status status = plan_chosen(version, policy, choose_needing, 1, plan);
    plan->in_place = plan->source_count > 0;
    return status;
}
