/*
 * Plans that drop garbage without taking any entry to another level. Except for the last step of a
 * manual compaction, they leave each remaining entry in its run. So they keep the order of age,
 * also around quarantined tables.
 */
#include "engine/picker/pickers.h"

#include "base/minmax.h"
#include "engine/picker/compaction_units.h"
#include "format/range_tombstone.h"

/*
 * The last step of a manual compaction.
 */

/* True if a rewrite of this table of the deepest level drops at least one entry. Only what was
 * garbage when the manual compaction was requested counts, so that it ends even while writes
 * continue. */
static bool table_has_garbage(const struct table *table, const struct compaction_policy *policy)
{
    const struct manifest_table *meta = &table->meta;
    uint64_t now_ms = policy->keep.time_ms, sequence = policy->keep.sequence;
    if (policy->manual_time_ms != 0) /* 0: no limit */
        now_ms = min_u64(now_ms, policy->manual_time_ms);
    if (policy->manual_sequence != 0)
        sequence = min_u64(sequence, policy->manual_sequence);

    /* `keep` has the sequence and the time of the oldest reader. Every reader is newer than all
     * entries of a table from an earlier process, for which tombstone_min is unknown. */
    const uint64_t tombstone = meta->tombstone_min != 0 ? meta->tombstone_min : meta->sequence_max;
    const bool drops_tombstone = meta->tombstone_count > 0 && tombstone <= sequence;
    const bool drops_expired = meta->expiring_count > 0 && meta->expiry_min_ms <= now_ms;
    const bool drops_overwritten = meta->superseded_count > 0 && meta->superseded_min <= sequence;
    return drops_tombstone || drops_expired || drops_overwritten;
}

/* True if another run of the level overlaps the table, so that one may hide entries of the other.
 * A quarantine or a change of options leaves such runs in the deepest level. */
static bool overlaps_other_run(const struct level *level, const struct table *table)
{
    struct key_range range = {0};
    key_range_add(&range, table);
    for (size_t r = 0; r < level->run_count; r++)
        if (level->runs[r].id != table->meta.run_id &&
            key_range_tables(&range, &level->runs[r]).count > 0)
            return true;
    return false;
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
    RETURN_UNLESS_OK(plan_add_level(plan, version, level, &range));
    plan_finish_or_clear(policy, plan);
    return VARVE_OK;
}

enum varve_status plan_manual_rewrite(const struct version *version,
                                      const struct compaction_policy *policy,
                                      struct compaction_plan *plan)
{
    const size_t deepest = deepest_level(version);
    if (deepest == 0) /* tables of level 0 are compacted downwards, not rewritten there */
        return VARVE_OK;

    const struct level *level = &version->levels[deepest];
    for (size_t r = 0; r < level->run_count; r++)
        for (size_t t = 0; t < level->runs[r].table_count && plan_is_empty(plan); t++) {
            const struct table *table = level->runs[r].tables[t];
            const bool needs_compression = deepest + 1 == policy->max_levels &&
                                           table->meta.compression != policy->compression_bottom;
            /* Beside a quarantined table, a rewrite may have to keep the tombstones, and would then
             * repeat forever. */
            const bool can_shrink =
                (table_has_garbage(table, policy) || overlaps_other_run(level, table)) &&
                !quarantine_covers(policy->quarantine, table);
            if ((needs_compression || can_shrink) && policy_wants(policy, table))
                RETURN_UNLESS_OK(plan_rewrite(version, policy, deepest, table, plan));
        }
    return VARVE_OK;
}

/*
 * Tables in which a sample has found enough garbage; see "Garbage" in engine/jobs/README.md.
 */

enum varve_status plan_garbage(const struct version *version,
                               const struct compaction_policy *policy, struct compaction_plan *plan)
{
    double best_fraction = 0;
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        for (size_t r = 0; r < version->levels[l].run_count; r++) {
            const struct run *run = &version->levels[l].runs[r];
            for (size_t t = 0; t < run->table_count; t++) {
                const uint64_t garbage_bytes = atomic_load(&run->tables[t]->garbage_bytes);
                const double fraction =
                    (double)garbage_bytes / (double)run->tables[t]->meta.file_bytes;
                if (fraction <= best_fraction)
                    continue;

                struct compaction_plan better = {0};
                RETURN_UNLESS_OK(
                    plan_in_place(policy, (struct table_list){&run->tables[t], 1}, &better));
                if (plan_is_empty(&better))
                    continue; /* a running compaction is in the way */

                compaction_plan_deinit(plan);
                *plan = better;
                plan->garbage_bytes = garbage_bytes;
                best_fraction = fraction;
            }
        }
    return VARVE_OK;
}

/*
 * Tables under range tombstones; see engine/range_del/README.md. A rewritten table no longer needs
 * the tombstones that it was rewritten for, so it is not chosen again.
 */

/* Says whether a table under `tombstone` is to be planned. */
typedef bool (*choose_fn)(const struct compaction_policy *policy, struct tombstone_view view,
                          const struct range_tombstone *tombstone, const struct table *table);

/* Plans a job on tables that lie under a range tombstone and that `choose` accepts. It takes the
 * first consecutive ones of a run, at most `count_max`, that no running compaction blocks. The plan
 * stays empty if there are none. */
static enum varve_status plan_under_tombstones(const struct version *version,
                                               const struct compaction_policy *policy,
                                               choose_fn choose, size_t count_max,
                                               struct compaction_plan *plan)
{
    /* Use only the tombstones that all readers see. A manual compaction also ignores those that
     * came after its request. */
    const uint64_t requested = policy->manual_sequence != 0 ? policy->manual_sequence : UINT64_MAX;
    const struct tombstone_view view =
        tombstone_view_of(&version->ranges, min_u64(policy->keep.sequence, requested));

    for (size_t i = 0; i < tombstone_list_count(version->ranges); i++) {
        const struct range_tombstone *tombstone = &version->ranges->items[i].tombstone;
        if (tombstone->sequence > view.sequence)
            continue;
        for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
            for (size_t r = 0; r < version->levels[l].run_count; r++) {
                const struct table_list under = run_under(&version->levels[l].runs[r], tombstone);
                for (size_t t = 0; t < under.count; t++) {
                    /* Collect the accepted tables from this one on. */
                    struct table_list chosen = {.tables = under.tables + t};
                    while (t + chosen.count < under.count && chosen.count < count_max &&
                           policy_wants(policy, chosen.tables[chosen.count]) &&
                           choose(policy, view, tombstone, chosen.tables[chosen.count]))
                        chosen.count++;
                    if (chosen.count == 0)
                        continue;

                    RETURN_UNLESS_OK(plan_in_place(policy, chosen, plan));
                    if (!plan_is_empty(plan))
                        return VARVE_OK;
                    /* A running compaction blocks them, so continue after them. */
                    t += chosen.count - 1;
                }
            }
    }
    return VARVE_OK;
}

static bool choose_hidden(const struct compaction_policy *policy, struct tombstone_view view,
                          const struct range_tombstone *tombstone, const struct table *table)
{
    return table_is_hidden(table, view);
}

enum varve_status plan_range_drop(const struct version *version,
                                  const struct compaction_policy *policy,
                                  struct compaction_plan *plan)
{
    enum varve_status status =
        plan_under_tombstones(version, policy, choose_hidden, SIZE_MAX, plan);
    plan->drop = !plan_is_empty(plan);
    return status;
}

static bool choose_needing(const struct compaction_policy *policy, struct tombstone_view view,
                           const struct range_tombstone *tombstone, const struct table *table)
{
    return table_needs(table, tombstone) && !table_is_quarantined(table);
}

enum varve_status plan_range_rewrite(const struct version *version,
                                     const struct compaction_policy *policy,
                                     struct compaction_plan *plan)
{
    return plan_under_tombstones(version, policy, choose_needing, 1, plan);
}
