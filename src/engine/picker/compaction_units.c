/*
 * To find atomic compaction units, the tables of both levels are visited in the order of their
 * smallest keys. A unit ends when the next table begins after the unit's largest key.
 */
#include "engine/picker/compaction_units.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/minmax.h"

/* A table is tiny if it has less than this fraction of a full table or memtable. */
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

    /* Repeat until nothing changes, because a table of one run may extend the range into further
     * tables of another. */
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

uint64_t key_range_bytes(const struct key_range *range, const struct version *version, size_t level)
{
    uint64_t bytes = 0;
    for (size_t r = 0; r < version->levels[level].run_count; r++) {
        const struct table_list inside = key_range_tables(range, &version->levels[level].runs[r]);
        for (size_t t = 0; t < inside.count; t++)
            bytes += inside.tables[t]->meta.file_bytes;
    }
    return bytes;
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

size_t topmost_wanted(const struct version *version, const struct compaction_policy *policy)
{
    size_t level = 0;
    while (level < VARVE_LEVELS_MAX && !level_has_wanted(version, policy, level))
        level++;
    return level;
}

size_t deepest_level(const struct version *version)
{
    size_t deepest = VARVE_LEVELS_MAX - 1;
    while (deepest > 0 && version->levels[deepest].run_count == 0)
        deepest--;
    return deepest;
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
struct run_cursor {
    struct table_list left;
    struct varve_slice smallest; /* the smallest user key of the next table */
    bool upper;
    bool is_in_unit; /* the run has tables in the current unit */
};

static void cursor_update(struct run_cursor *cursor)
{
    if (cursor->left.count > 0)
        cursor->smallest = table_first_key(cursor->left.tables[0]);
}

/* Sets a cursor on each run of the level, and returns their number: 0 for VARVE_LEVELS_MAX. */
static size_t cursors_fill(struct run_cursor *cursors, const struct version *version, size_t level,
                           bool upper)
{
    size_t count = level < VARVE_LEVELS_MAX ? version->levels[level].run_count : 0;
    for (size_t r = 0; r < count; r++) {
        const struct run *run = &version->levels[level].runs[r];
        cursors[r] = (struct run_cursor){.left = {run->tables, run->table_count}, .upper = upper};
        cursor_update(&cursors[r]);
    }
    return count;
}

/* The cursor with the smallest key; NULL at the end. */
static struct run_cursor *cursors_smallest(struct run_cursor *cursors, size_t count)
{
    struct run_cursor *first = NULL;
    for (size_t i = 0; i < count; i++)
        if (cursors[i].left.count > 0 &&
            (first == NULL || varve_slice_compare(cursors[i].smallest, first->smallest) < 0))
            first = &cursors[i];
    return first;
}

/* Adds the cursor's next table to the unit's key range and sizes, and advances the cursor. A cursor
 * walks through one run. */
static void unit_add_next_table(struct unit *unit, struct run_cursor *cursor)
{
    const struct table *table = cursor->left.tables[0];
    key_range_add(&unit->range, table);
    if (cursor->upper) {
        unit->upper_bytes += table->meta.file_bytes;
        if (!cursor->is_in_unit) /* count each run once */
            unit->upper_depth++;
        cursor->is_in_unit = true;
    } else {
        unit->lower_bytes += table->meta.file_bytes;
    }

    cursor->left.tables++;
    cursor->left.count--;
    cursor_update(cursor);
}

enum varve_status units_walk(const struct version *version, size_t upper, size_t lower,
                             unit_fn each, void *context)
{
    size_t runs = version->levels[upper].run_count;
    if (runs == 0)
        return VARVE_OK;
    runs += lower < VARVE_LEVELS_MAX ? version->levels[lower].run_count : 0;
    struct run_cursor *cursors = calloc(runs, sizeof *cursors);
    if (cursors == NULL)
        return status_raise(VARVE_NO_MEMORY);
    size_t filled = cursors_fill(cursors, version, upper, /* upper */ true);
    filled += cursors_fill(cursors + filled, version, lower, /* upper */ false);

    /* Each run has a cursor. Visit the tables of all runs in the order of their smallest keys. A
     * unit ends when the next table begins after the unit's largest key. */
    for (struct run_cursor *next = cursors_smallest(cursors, filled); next != NULL;) {
        struct unit unit = {0};
        do {
            unit_add_next_table(&unit, next);
            next = cursors_smallest(cursors, filled);
        } while (next != NULL && varve_slice_compare(next->smallest, unit.range.largest) <= 0);

        if (unit.upper_depth > 0) /* it has tables of the upper level */
            each(context, &unit);
        for (size_t i = 0; i < filled; i++)
            cursors[i].is_in_unit = false;
    }
    free(cursors);
    return VARVE_OK;
}

enum varve_status plan_add_tables(struct compaction_plan *plan, struct table_list tables)
{
    if (tables.count == 0)
        return VARVE_OK;
    struct table **copy = malloc(tables.count * sizeof *copy);
    if (copy == NULL)
        return status_raise(VARVE_NO_MEMORY);
    memcpy(copy, tables.tables, tables.count * sizeof *copy);

    struct compaction_source *sources =
        realloc(plan->sources, (plan->source_count + 1) * sizeof *sources);
    if (sources == NULL) {
        free(copy);
        return status_raise(VARVE_NO_MEMORY);
    }
    plan->sources = sources;

    const struct manifest_table *meta = &copy[0]->meta; /* all have the same level and run */
    sources[plan->source_count++] = (struct compaction_source){
        .level = meta->level, .run = run_of(meta->run_id, copy, tables.count)};
    return VARVE_OK;
}

enum varve_status plan_add_level(struct compaction_plan *plan, const struct version *version,
                                 size_t level, const struct key_range *range)
{
    const struct level *from = &version->levels[level];
    for (size_t r = 0; r < from->run_count; r++)
        RETURN_UNLESS_OK(plan_add_tables(plan, key_range_tables(range, &from->runs[r])));
    return VARVE_OK;
}

enum varve_status plan_set_boundaries(struct compaction_plan *plan, const struct version *version,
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
        plan->boundaries[plan->boundary_count++] = table_last_key(inside.tables[t]);

    /* A hash of the key selects one in `boundary_mask + 1` boundaries as shared. A shared boundary
     * ends an output table however small that is. To avoid many small tables, halve their number
     * until the inputs have `bytes` for each. Not further: a unit can reach from one to the next,
     * the gaps vary by chance, and the compaction of a unit needs its size in temporary space. */
    while (inside.count / (plan->boundary_mask + 1) * bytes > plan_bytes(plan))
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

bool size_is_tiny(const struct compaction_policy *policy, uint64_t bytes)
{
    return bytes < min_u64(policy->table_bytes, policy->memtable_bytes) / TINY_TABLE_FRACTION;
}

bool plan_can_move(const struct compaction_policy *policy, const struct compaction_plan *plan)
{
    /* A merge joins tiny runs. After a move, they might remain separate files forever. */
    if (plan->source_count > 1 && size_is_tiny(policy, plan_bytes(plan) / plan->source_count))
        return false;

    const bool enters_last_level = plan->output_level + 1 == policy->max_levels;
    for (size_t a = 0; a < plan->source_count; a++) {
        /* A move would put a source that is already in the output level into a newer run, perhaps
         * above a quarantined (damaged) table with newer entries of its keys. Only a merge can
         * leave those keys in their old run. */
        if (plan->sources[a].level == plan->output_level)
            return false;

        /* Only a merge can drop tombstones. And a table must enter the last level with that level's
         * compression, because it may never be rewritten there. */
        struct key_range range = {0};
        for (size_t t = 0; t < plan->sources[a].run.table_count; t++) {
            const struct manifest_table *meta = &plan->sources[a].run.tables[t]->meta;
            if (meta->tombstone_count > 0 ||
                (enters_last_level && meta->compression != policy->compression_bottom))
                return false;
            key_range_add(&range, plan->sources[a].run.tables[t]);
        }

        /* The sources become one run, so they must not overlap. */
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

    /* Count the runs that come from above the output level. They are the first sources. */
    size_t runs = 0;
    uint64_t newer_bytes = 0;
    for (; runs < plan->source_count && sources[runs].level < plan->output_level; runs++)
        newer_bytes += sources[runs].run.totals.file_bytes;

    /* If there are quarantined tables, one may lie between the runs, and their merge must not pass
     * it. A single run has no other to be merged with. */
    if (policy->mode == COMPACTION_ON_REQUEST || policy->quarantine != NULL || runs < 2)
        return;

    /* Keep the plan if the runs justify rewriting the tables below them. Tiny runs never do, even
     * if they overlap nothing there, because they would become a tiny table. */
    if (merge_pays(newer_bytes, plan_bytes(plan) - newer_bytes) &&
        !size_is_tiny(policy, newer_bytes))
        return;

    /* Merge the two newest runs. Add the next older one only when the merged size has reached the
     * geometric mean of that run and the newest. Otherwise every tiny run would have the largest
     * one rewritten. */
    const double newest = (double)sources[0].run.totals.file_bytes;
    double merged = newest + (double)sources[1].run.totals.file_bytes;
    size_t count = 2;
    while (count < runs && merged * merged >= newest * (double)sources[count].run.totals.file_bytes)
        merged += (double)sources[count++].run.totals.file_bytes;

    /* Drop the other sources, and let the output take the place of the newest run. */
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

/* False if the plan would move newer entries below a quarantined table, which is then recorded as
 * `in_the_way`. `quarantine` may be NULL. */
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

void plan_finish_or_clear(const struct compaction_policy *policy, struct compaction_plan *plan)
{
    plan->range = plan_range(plan);
    if (plan_is_empty(plan) || !quarantine_allows(policy->quarantine, plan)) {
        compaction_plan_deinit(plan);
        return;
    }
    for (size_t i = 0; i < policy->running_count; i++) {
        if (compaction_plans_agree(policy->running[i], plan))
            continue;
        policy_set_blocked(policy);
        compaction_plan_deinit(plan);
        return;
    }
}

enum varve_status plan_in_place(const struct compaction_policy *policy, struct table_list tables,
                                struct compaction_plan *plan)
{
    assert(plan_is_empty(plan));
    *plan = (struct compaction_plan){
        .output_level = tables.tables[0]->meta.level,
        .output_run_id = tables.tables[0]->meta.run_id,
        .output_bytes = UINT64_MAX, /* one output table, of any size */
        .in_place = true,
        .reason = COMPACTION_GARBAGE,
    };
    RETURN_UNLESS_OK(plan_add_tables(plan, tables));
    plan_finish_or_clear(policy, plan);
    return VARVE_OK;
}

#define REQUEST_BOUNDARIES_MAX 2u

/* Finds the boundaries that separate the tables of `level` which the range of a manual compaction
 * needs from those before and after them. Each is the last key of a table. Returns their number. */
static size_t request_boundaries(const struct compaction_policy *policy, const struct level *level,
                                 struct varve_slice ret_boundaries[REQUEST_BOUNDARIES_MAX])
{
    if (level->run_count == 0)
        return 0;
    const struct run *run = &level->runs[0];
    const size_t first = policy->start.size > 0 ? run_first(run, policy->start) : 0;
    const size_t last = policy->end.size > 0 ? run_first(run, policy->end) : run->table_count;

    size_t count = 0;
    if (first > 0)
        ret_boundaries[count++] = table_last_key(run->tables[first - 1]);
    if (last + 1 < run->table_count)
        ret_boundaries[count++] = table_last_key(run->tables[last]);
    return count;
}

struct table *table_beyond_request(const struct version *version,
                                   const struct compaction_policy *policy, size_t upper,
                                   size_t lower)
{
    struct varve_slice boundaries[REQUEST_BOUNDARIES_MAX];
    const size_t count = request_boundaries(policy, &version->levels[lower], boundaries);
    for (size_t b = 0; b < count; b++)
        for (size_t l = upper; l < lower; l++)
            for (size_t r = 0; r < version->levels[l].run_count; r++) {
                struct table *table = run_find(&version->levels[l].runs[r], boundaries[b]);
                if (table == NULL || varve_slice_compare(table_last_key(table), boundaries[b]) == 0)
                    continue; /* no table of this run crosses the boundary */

                /* Tiers and level 0 are compacted by units, which also have unwanted tables. */
                if (policy->style == VARVE_COMPACTION_TIERED || l == 0 ||
                    policy_wants(policy, table))
                    return table;
            }
    return NULL;
}

enum varve_status plan_split_at_request(const struct version *version,
                                        const struct compaction_policy *policy, struct table *table,
                                        size_t lower, struct compaction_plan *plan)
{
    RETURN_UNLESS_OK(plan_in_place(policy, (struct table_list){&table, 1}, plan));
    if (plan_is_empty(plan))
        return VARVE_OK;
    plan->boundaries = calloc(REQUEST_BOUNDARIES_MAX, sizeof *plan->boundaries);
    if (plan->boundaries == NULL)
        return status_raise(VARVE_NO_MEMORY);
    plan->boundary_count = request_boundaries(policy, &version->levels[lower], plan->boundaries);
    return VARVE_OK;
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
