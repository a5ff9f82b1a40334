/*
 * Compactions into the next level drop garbage and change the compression. Tables of the deepest
 * level have no next level, so they are rewritten in place.
 */
#include "engine/plan/planners.h"

#include "engine/plan/units.h"

/* The delay before a table is compacted, once enough of its entries have expired. */
#define GARBAGE_WAIT_MS 20000u

/* Estimates how many of `count` values, spread evenly from `min` to `max`, are at most `now`. If
 * there are any values and `min` <= `now`, the result is at least 1. */
static uint64_t count_passed(uint64_t count, uint64_t min, uint64_t max, uint64_t now)
{
    if (count == 0 || min > now)
        return 0;
    if (max <= now)
        return count;

    /* The first value is at `min`, and the others follow at equal distances. */
    return 1 + (uint64_t)((double)(now - min) * (double)(count - 1) / (double)(max - min));
}

/* Estimates how many entries rewriting this table alone would drop now. The estimate is positive
 * only if at least one entry can be dropped, so every garbage compaction makes progress. */
static uint64_t table_garbage(const struct table *table, const struct compaction_policy *policy)
{
    const struct manifest_table *meta = &table->meta;
    uint64_t now_ms = policy->keep.time_ms, sequence = policy->keep.sequence;
    if (policy->manual_time_ms != 0 && policy->manual_time_ms < now_ms)
        now_ms = policy->manual_time_ms;
    if (policy->manual_sequence != 0 && policy->manual_sequence < sequence)
        sequence = policy->manual_sequence;
    uint64_t tombstones = meta->sequence_max <= policy->keep.sequence ? meta->tombstone_count : 0;
    return tombstones +
           count_passed(meta->expiring_count, meta->expiry_min_ms, meta->expiry_max_ms, now_ms) +
           count_passed(meta->superseded_count, meta->superseded_min, meta->superseded_max,
                        sequence);
}

/* The deepest level that has tables; 0 if there are none. */
static size_t deepest_level(const struct version *version)
{
    size_t deepest = VARVE_LEVELS_MAX - 1;
    while (deepest > 0 && version->levels[deepest].run_count == 0)
        deepest--;
    return deepest;
}

/* The number of garbage entries at which a table is rewritten. */
static uint64_t garbage_min(const struct manifest_table *meta, enum compaction_mode mode)
{
    uint64_t percent =
        mode == COMPACTION_WHEN_IDLE ? COMPACTION_IDLE_GARBAGE_PERCENT : COMPACTION_GARBAGE_PERCENT;
    uint64_t least = meta->entry_count * percent / 100;
    return least == 0 || mode == COMPACTION_ON_REQUEST ? 1 : least;
}

bool table_is_garbage(const struct table *table, const struct compaction_policy *policy)
{
    return table_garbage(table, policy) >= garbage_min(&table->meta, policy->mode);
}

/* The time at which enough entries have expired for table_is_garbage to be true in an idle store;
 * 0: never. Includes a short delay, because many entries may expire at about the same time. */
static uint64_t table_due_ms(const struct manifest_table *meta)
{
    uint64_t least = garbage_min(meta, COMPACTION_WHEN_IDLE);
    if (meta->expiring_count < least)
        return 0;
    uint64_t range_ms = meta->expiry_max_ms - meta->expiry_min_ms;
    double part = (double)least / (double)meta->expiring_count;
    double after_ms = part * (double)range_ms + GARBAGE_WAIT_MS;
    return after_ms < (double)range_ms ? meta->expiry_min_ms + (uint64_t)after_ms
                                       : meta->expiry_max_ms;
}

uint64_t compaction_garbage_due_ms(const struct version *version, uint64_t after_ms)
{
    uint64_t due_ms = 0;
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        for (size_t r = 0; r < version->levels[l].run_count; r++) {
            const struct run *run = &version->levels[l].runs[r];
            for (size_t t = 0; run->totals.expiring > 0 && t < run->table_count; t++) {
                uint64_t table_ms = table_due_ms(&run->tables[t]->meta);
                if (table_ms > after_ms && (due_ms == 0 || table_ms < due_ms))
                    due_ms = table_ms;
            }
        }
    return due_ms;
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

enum varve_status plan_garbage(const struct version *version,
                               const struct compaction_policy *policy, struct compaction_plan *plan)
{
    size_t deepest = deepest_level(version);
    if (deepest == 0)
        return VARVE_OK;
    const struct run *run = &version->levels[deepest].runs[0];
    for (size_t t = 0; run->totals.garbage > 0 && t < run->table_count; t++) {
        if (!table_is_garbage(run->tables[t], policy) || !policy_wants(policy, run->tables[t]))
            continue;
        /* Skip tables that overlap a quarantined one: a rewrite may have to keep their tombstones,
         * and would then repeat forever. */
        if (quarantine_covers(policy->quarantine, run->tables[t]))
            continue;
        enum varve_status status = plan_rewrite(version, policy, deepest, run->tables[t], plan);
        if (status != VARVE_OK || plan->source_count > 0) {
            plan->reason = COMPACTION_GARBAGE;
            return status;
        }
    }
    return VARVE_OK;
}

static bool table_was_moved(const struct table *table, const struct compaction_policy *policy)
{
    return table->meta.compression == policy->compression && !table_is_quarantined(table) &&
           policy->compression != policy->compression_bottom;
}

bool compaction_idle_pays(const struct version *version, const struct compaction_policy *policy)
{
    size_t runs = 0;
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        for (size_t r = 0; r < version->levels[l].run_count; r++) {
            const struct run *run = &version->levels[l].runs[r];
            bool moved = l + 1 == policy->max_levels &&
                         policy->compression != policy->compression_bottom &&
                         (run->totals.compressions & 1u << policy->compression) != 0;
            if (moved || run->totals.garbage > 0)
                return true;
            runs++;
        }
    return runs > 1 || version->ranges != NULL;
}

enum varve_status plan_moved(const struct version *version, const struct compaction_policy *policy,
                             struct compaction_plan *plan)
{
    const struct level *last = &version->levels[policy->max_levels - 1];
    bool any = policy->mode == COMPACTION_ON_REQUEST;
    for (size_t r = 0; r < last->run_count; r++) {
        unsigned others = last->runs[r].totals.compressions & ~(1u << policy->compression_bottom);
        for (size_t t = 0; others != 0 && t < last->runs[r].table_count; t++) {
            const struct table *table = last->runs[r].tables[t];
            bool moved = any ? table->meta.compression != policy->compression_bottom &&
                                   policy_wants(policy, table)
                             : table_was_moved(table, policy);
            if (!moved)
                continue;
            enum varve_status status =
                plan_rewrite(version, policy, policy->max_levels - 1, table, plan);
            if (status != VARVE_OK || plan->source_count > 0)
                return status;
        }
    }
    return VARVE_OK;
}
