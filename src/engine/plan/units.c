/*
 * To find atomic compaction units, the tables of both levels are visited in the order of their
 * smallest keys. A unit ends when the next table begins after the unit's largest key.
 */
#include "engine/plan/units.h"

#include <stdlib.h>
#include <string.h>

#include "base/minmax.h"

/* A shared boundary (see plan/tiered.c) always ends an output table, however small. To avoid
 * many small tables, a plan has on average at most one per SHARED_BOUNDARY_TABLES *
 * `boundary_bytes` of input. */
#define SHARED_BOUNDARY_TABLES 4u

#define TINY_TABLE_FRACTION 16u

struct table_list key_range_tables(const struct key_range *range, const struct run *run)
{
    if (range->smallest.data == NULL)
        return (struct table_list){0};
    return run_overlap(run, range->smallest, range->largest);
}

void key_range_widen(struct key_range *range, const struct version *version, size_t level)
{
    const struct level *from = &version->levels[level];
    struct key_range before = {0};
    do {
        before = *range;
        for (size_t r = 0; r < from->run_count; r++) {
            struct table_list inside = key_range_tables(range, &from->runs[r]);
            if (inside.count == 0)
                continue;
            key_range_add(range, inside.tables[0]);
            key_range_add(range, inside.tables[inside.count - 1]);
        }
    } while (varve_slice_compare(before.smallest, range->smallest) != 0 ||
             varve_slice_compare(before.largest, range->largest) != 0);
}

bool key_range_meets_level(const struct key_range *range, const struct version *version,
                           size_t level)
{
    for (size_t r = 0; r < version->levels[level].run_count; r++)
        if (key_range_tables(range, &version->levels[level].runs[r]).count > 0)
            return true;
    return false;
}

bool level_has_wanted(const struct version *version, const struct compaction_policy *policy,
                      size_t level)
{
    for (size_t r = 0; r < version->levels[level].run_count; r++)
        for (size_t t = 0; t < version->levels[level].runs[r].table_count; t++)
            if (policy_wants(policy, version->levels[level].runs[r].tables[t]))
                return true;
    return false;
}

size_t deepest_wanted(const struct version *version, const struct compaction_policy *policy,
                      size_t from, size_t to)
{
    for (size_t l = to; l >= from && l > 0; l--)
        if (level_has_wanted(version, policy, l))
            return l;
    return 0;
}

struct key_range level0_range(const struct version *version, const struct compaction_policy *policy)
{
    struct key_range range = {0};
    for (size_t r = 0; r < version->levels[0].run_count; r++)
        for (size_t t = 0; t < version->levels[0].runs[r].table_count; t++)
            if (policy_wants(policy, version->levels[0].runs[r].tables[t]))
                key_range_add(&range, version->levels[0].runs[r].tables[t]);
    if (range.smallest.data != NULL)
        key_range_widen(&range, version, 0);
    return range;
}

/* The tables of a run that have not been visited yet. */
struct cursor {
    struct table_list left;
    struct varve_slice smallest; /* the smallest user key of the next table */
    bool upper;
    bool takes_part; /* the run has tables in the current unit */
};

static void cursor_set(struct cursor *cursor)
{
    if (cursor->left.count > 0)
        cursor->smallest = entry_user_key(table_smallest(cursor->left.tables[0]));
}

static size_t cursors_fill(struct cursor *cursors, const struct version *version, size_t level,
                           bool upper)
{
    size_t count = level < VARVE_LEVELS_MAX ? version->levels[level].run_count : 0;
    for (size_t r = 0; r < count; r++) {
        const struct run *run = &version->levels[level].runs[r];
        cursors[r] = (struct cursor){.left = {run->tables, run->table_count}, .upper = upper};
        cursor_set(&cursors[r]);
    }
    return count;
}

/* The cursor with the smallest key; NULL at the end. */
static struct cursor *cursors_first(struct cursor *cursors, size_t count)
{
    struct cursor *first = NULL;
    for (size_t i = 0; i < count; i++)
        if (cursors[i].left.count > 0 &&
            (first == NULL || varve_slice_compare(cursors[i].smallest, first->smallest) < 0))
            first = &cursors[i];
    return first;
}

/* Moves the cursor's table into the unit. */
static void unit_take(struct unit *unit, struct cursor *cursor)
{
    const struct table *table = cursor->left.tables[0];
    key_range_add(&unit->range, table);
    if (cursor->upper) {
        unit->upper_bytes += table->meta.file_bytes;
        if (!cursor->takes_part)
            unit->upper_depth++;
        cursor->takes_part = true;
    } else {
        unit->lower_bytes += table->meta.file_bytes;
    }

    cursor->left.tables++;
    cursor->left.count--;
    cursor_set(cursor);
}

enum varve_status units_walk(const struct version *version, size_t upper, size_t lower,
                             unit_fn each, void *context)
{
    size_t runs = version->levels[upper].run_count;
    if (runs == 0)
        return VARVE_OK;
    runs += lower < VARVE_LEVELS_MAX ? version->levels[lower].run_count : 0;
    struct cursor *cursors = calloc(runs, sizeof *cursors);
    if (cursors == NULL)
        return status_raise(VARVE_NO_MEMORY);
    size_t filled = cursors_fill(cursors, version, upper, true);
    filled += cursors_fill(cursors + filled, version, lower, false);
    for (struct cursor *next = cursors_first(cursors, filled); next != NULL;) {
        struct unit unit = {0};
        do {
            unit_take(&unit, next);
            next = cursors_first(cursors, filled);
        } while (next != NULL && varve_slice_compare(next->smallest, unit.range.largest) <= 0);
        if (unit.upper_depth > 0)
            each(context, &unit);
        for (size_t i = 0; i < filled; i++)
            cursors[i].takes_part = false;
    }
    free(cursors);
    return VARVE_OK;
}

static enum varve_status plan_add_run(struct compaction_plan *plan, size_t level,
                                      const struct run *run, const struct key_range *range)
{
    struct table_list inside = key_range_tables(range, run);
    if (inside.count == 0)
        return VARVE_OK;
    struct table **tables = malloc(inside.count * sizeof(struct table *));
    if (tables == NULL)
        return status_raise(VARVE_NO_MEMORY);
    memcpy(tables, inside.tables, inside.count * sizeof(struct table *));
    plan->sources[plan->source_count++] = (struct compaction_source){
        .level = (uint32_t)level,
        .run = run_of(run->id, tables, inside.count),
    };
    return VARVE_OK;
}

enum varve_status plan_add_level(struct compaction_plan *plan, const struct version *version,
                                 size_t level, const struct key_range *range)
{
    const struct level *from = &version->levels[level];
    if (from->run_count == 0)
        return VARVE_OK;
    struct compaction_source *sources =
        realloc(plan->sources, (plan->source_count + from->run_count) * sizeof *sources);
    if (sources == NULL)
        return status_raise(VARVE_NO_MEMORY);
    plan->sources = sources;
    enum varve_status status = VARVE_OK;
    for (size_t r = 0; status == VARVE_OK && r < from->run_count; r++)
        status = plan_add_run(plan, level, &from->runs[r], range);
    return status;
}

enum varve_status plan_end_at_level(struct compaction_plan *plan, const struct version *version,
                                    size_t level, uint64_t bytes)
{
    const struct key_range range = plan_range(plan);
    struct table_list inside = {0};
    plan->boundary_bytes = bytes;
    if (version->levels[level].run_count > 0)
        inside = key_range_tables(&range, &version->levels[level].runs[0]);
    if (inside.count == 0)
        return VARVE_OK;
    plan->boundaries = calloc(inside.count, sizeof *plan->boundaries);
    if (plan->boundaries == NULL)
        return status_raise(VARVE_NO_MEMORY);
    for (size_t t = 0; t < inside.count; t++)
        plan->boundaries[plan->boundary_count++] = entry_user_key(table_largest(inside.tables[t]));
    /* Keep shared boundaries few, because each one may leave a small table before it. */
    while (inside.count / (plan->boundary_mask + 1) * bytes * SHARED_BOUNDARY_TABLES >
           plan_bytes(plan))
        plan->boundary_mask = 2 * plan->boundary_mask + 1;
    return VARVE_OK;
}

struct key_range plan_range(const struct compaction_plan *plan)
{
    struct key_range range = {0};
    for (size_t s = 0; s < plan->source_count; s++)
        for (size_t t = 0; t < plan->sources[s].run.table_count; t++)
            key_range_add(&range, plan->sources[s].run.tables[t]);
    return range;
}

uint64_t plan_bytes(const struct compaction_plan *plan)
{
    uint64_t bytes = 0;
    for (size_t s = 0; s < plan->source_count; s++)
        for (size_t t = 0; t < plan->sources[s].run.table_count; t++)
            bytes += plan->sources[s].run.tables[t]->meta.file_bytes;
    return bytes;
}

/* True if a table of this size would be tiny beside those that a store under load writes. */
static bool is_tiny(const struct compaction_policy *policy, uint64_t bytes)
{
    return bytes < min_u64(policy->table_bytes, policy->memtable_bytes) / TINY_TABLE_FRACTION;
}

bool plan_can_move(const struct compaction_policy *policy, const struct compaction_plan *plan)
{
    /* A merge joins tiny runs. After a move, they might remain separate files forever. */
    if (plan->source_count > 1 && is_tiny(policy, plan_bytes(plan) / plan->source_count))
        return false;

    const bool enters_last_level = plan->output_level + 1 == policy->max_levels;
    for (size_t a = 0; a < plan->source_count; a++) {
        struct key_range range = {0};
        if (plan->sources[a].level == plan->output_level)
            return false;
        for (size_t t = 0; t < plan->sources[a].run.table_count; t++) {
            const struct manifest_table *meta = &plan->sources[a].run.tables[t]->meta;
            if (meta->tombstone_count > 0 ||
                (enters_last_level && meta->compression != policy->compression_bottom))
                return false;
            key_range_add(&range, plan->sources[a].run.tables[t]);
        }
        for (size_t b = a + 1; b < plan->source_count; b++)
            for (size_t t = 0; t < plan->sources[b].run.table_count; t++)
                if (key_range_overlaps(&range, plan->sources[b].run.tables[t]))
                    return false;
    }
    return true;
}

bool merge_pays(uint64_t newer_bytes, uint64_t older_bytes)
{
    return newer_bytes >= older_bytes / 100 * COMPACTION_NEWER_PERCENT_MIN;
}

void plan_keep_small_runs_in_level(const struct compaction_policy *policy,
                                   struct compaction_plan *plan)
{
    const struct compaction_source *sources = plan->sources;
    size_t runs = 0;
    uint64_t newer_bytes = 0;
    for (; runs < plan->source_count && sources[runs].level < plan->output_level; runs++)
        newer_bytes += sources[runs].run.totals.file_bytes;

    /* A quarantined table may lie between the runs, and their merge must not pass it. */
    if (policy->mode == COMPACTION_ON_REQUEST || policy->quarantine != NULL || runs < 2)
        return;

    /* Tiny runs also stay if they overlap nothing below, where they would become a tiny table. */
    if (merge_pays(newer_bytes, plan_bytes(plan) - newer_bytes) && !is_tiny(policy, newer_bytes))
        return;

    /* Merge the two newest runs. Add the next older one only when the merged size has reached the
     * geometric mean of that run and the newest. Otherwise every tiny run would have the largest
     * one rewritten. */
    const double newest = (double)sources[0].run.totals.file_bytes;
    double merged = newest + (double)sources[1].run.totals.file_bytes;
    size_t count = 2;
    while (count < runs && merged * merged >= newest * (double)sources[count].run.totals.file_bytes)
        merged += (double)sources[count++].run.totals.file_bytes;

    while (plan->source_count > count)
        free(sources[--plan->source_count].run.tables);
    plan->output_level = sources[0].level;
    plan->output_run_id = sources[0].run.id;
    plan->output_bytes = policy->table_bytes;
}

bool run_is_older(uint32_t level, uint64_t run_id, const struct table *table)
{
    return level > table->meta.level || (level == table->meta.level && run_id < table->meta.run_id);
}

bool run_shares_keys(const struct run *run, const struct table *table)
{
    struct key_range range = {0};
    key_range_add(&range, table);
    for (size_t t = 0; t < run->table_count; t++)
        if (run->tables[t] != table && !table_is_quarantined(run->tables[t]) &&
            key_range_overlaps(&range, run->tables[t]))
            return true;
    return false;
}

/* True if the plan would move newer entries below the table. Older entries that would end up above
 * the table are handled during the compaction. */
static bool plan_passes_below(const struct compaction_plan *plan, const struct table *table)
{
    if (plan->output_level <= table->meta.level)
        return false;
    for (size_t s = 0; s < plan->source_count; s++) {
        const struct compaction_source *source = &plan->sources[s];
        if (!run_is_older(source->level, source->run.id, table) &&
            run_shares_keys(&source->run, table))
            return true;
    }
    return false;
}

/* False if the plan would move newer entries below a quarantined table. `quarantine` may be NULL.
 */
static bool quarantine_allows(struct compaction_quarantine *quarantine,
                              const struct compaction_plan *plan)
{
    for (size_t i = 0; quarantine != NULL && i < quarantine->count; i++) {
        if (!plan_passes_below(plan, quarantine->tables[i]))
            continue;
        quarantine->in_the_way = quarantine->tables[i];
        return false;
    }
    return true;
}

bool quarantine_covers(const struct compaction_quarantine *quarantine, const struct table *table)
{
    struct key_range range = {0};
    key_range_add(&range, table);
    for (size_t i = 0; quarantine != NULL && i < quarantine->count; i++)
        if (key_range_overlaps(&range, quarantine->tables[i]))
            return true;
    return false;
}

bool plan_complete(const struct compaction_policy *policy, struct compaction_plan *plan)
{
    plan->range = plan_range(plan);
    if (plan->source_count == 0 || !quarantine_allows(policy->quarantine, plan)) {
        compaction_plan_deinit(plan);
        return false;
    }
    for (size_t i = 0; i < policy->running_count; i++) {
        if (compaction_plans_agree(policy->running[i], plan))
            continue;
        if (policy->blocked != NULL)
            *policy->blocked = true;
        compaction_plan_deinit(plan);
        return false;
    }
    return true;
}

uint64_t level_newest_run(const struct version *version, const struct compaction_policy *policy,
                          size_t level)
{
    const struct level *to = &version->levels[level];
    uint64_t newest = to->run_count > 0 ? to->runs[0].id : 0;
    for (size_t i = 0; i < policy->running_count; i++)
        if (policy->running[i]->output_level == level && policy->running[i]->output_run_id > newest)
            newest = policy->running[i]->output_run_id;
    return newest;
}

uint64_t level_run_to_join(const struct version *version, const struct compaction_policy *policy,
                           size_t level, const struct key_range *range)
{
    const struct level *to = &version->levels[level];
    uint64_t newest = level_newest_run(version, policy, level);
    if (to->run_count == 0 || to->runs[0].id != newest)
        return newest; /* the run is still being written; its compaction has a disjoint range */
    return key_range_tables(range, &to->runs[0]).count > 0 ? 0 : newest;
}
