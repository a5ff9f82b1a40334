/* The entry point of planning. Chooses the planner by whether the version has damaged tables. */
#include "engine/plan/planners.h"

#include <assert.h>
#include <stdlib.h>

#include "engine/plan/units.h"

/*
 * Plans compactions around damaged tables. The leveled and tiered planners see a version without
 * those tables. A plan that would move newer entries below a damaged table is dropped, and that
 * table moves one level down instead. First, the older tables that overlap it in its level are
 * compacted into a deeper level. Then the table becomes the newest run of the next level. See
 * "Damaged tables" in engine/compaction/README.md.
 */

static enum varve_status quarantine_init(struct compaction_quarantine *quarantine,
                                         const struct version *version)
{
    quarantine->tables = calloc(version->quarantined_count, sizeof *quarantine->tables);
    if (quarantine->tables == NULL)
        return status_raise(VARVE_NO_MEMORY);
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        for (size_t r = 0; r < version->levels[l].run_count; r++) {
            const struct run *run = &version->levels[l].runs[r];
            for (size_t t = 0; t < run->table_count; t++)
                if (table_is_quarantined(run->tables[t]))
                    quarantine->tables[quarantine->count++] = run->tables[t];
        }
    assert(quarantine->count == version->quarantined_count);
    return VARVE_OK;
}

/* Frees a partial version, which borrows its tables. */
static void part_deinit(struct version *part)
{
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++) {
        for (size_t r = 0; r < part->levels[l].run_count; r++)
            free(part->levels[l].runs[r].tables);
        free(part->levels[l].runs);
    }
    *part = (struct version){0};
}

static enum varve_status part_add_run(struct level *level, const struct run *run)
{
    struct table **tables = calloc(run->table_count, sizeof *tables);
    size_t count = 0;
    if (tables == NULL)
        return status_raise(VARVE_NO_MEMORY);
    for (size_t t = 0; t < run->table_count; t++)
        if (!table_is_quarantined(run->tables[t]))
            tables[count++] = run->tables[t];
    if (count == 0)
        free(tables);
    else
        level->runs[level->run_count++] = run_of(run->id, tables, count);
    return VARVE_OK;
}

/* Creates a partial version without quarantined tables. If `above` is not NULL, the version has
 * only the tables older than `above`. */
static enum varve_status part_init(struct version *part, const struct version *version,
                                   const struct table *above)
{
    enum varve_status status = VARVE_OK;
    *part = (struct version){0};
    for (uint32_t l = 0; status == VARVE_OK && l < VARVE_LEVELS_MAX; l++) {
        const struct level *level = &version->levels[l];
        if (level->run_count == 0)
            continue;
        part->levels[l].runs = calloc(level->run_count, sizeof *part->levels[l].runs);
        if (part->levels[l].runs == NULL)
            status = status_raise(VARVE_NO_MEMORY);
        for (size_t r = 0; status == VARVE_OK && r < level->run_count; r++)
            if (above == NULL || run_is_older(l, level->runs[r].id, above))
                status = part_add_run(&part->levels[l], &level->runs[r]);
    }
    if (status != VARVE_OK)
        part_deinit(part);
    return status;
}

static bool level_shares_keys(const struct version *version, size_t level,
                              const struct table *table)
{
    for (size_t r = 0; r < version->levels[level].run_count; r++)
        if (run_shares_keys(&version->levels[level].runs[r], table))
            return true;
    return false;
}

/* Finds another quarantined table in the same level that is older and overlaps this one. */
static const struct table *older_in_level(const struct compaction_quarantine *quarantine,
                                          const struct table *table)
{
    struct key_range range = {0};
    key_range_add(&range, table);
    for (size_t i = 0; i < quarantine->count; i++) {
        const struct table *other = quarantine->tables[i];
        if (other->meta.level == table->meta.level && other->meta.run_id < table->meta.run_id &&
            key_range_overlaps(&range, other))
            return other;
    }
    return NULL;
}

/* Plans to compact into a deeper level those tables of `table`'s level that are older than it and
 * overlap it. */
static enum varve_status plan_clear(const struct version *older,
                                    const struct compaction_policy *policy,
                                    const struct table *table, struct compaction_plan *plan)
{
    struct compaction_policy clear = *policy;
    struct buf end = {0};
    clear.mode = COMPACTION_ON_REQUEST;
    clear.manual_sequence = clear.manual_time_ms = 0;
    clear.start = entry_user_key(table_smallest(table));
    enum varve_status status = buf_assign(&end, entry_user_key(table_largest(table)));
    if (status == VARVE_OK)
        status = buf_append_byte(&end, 0); /* the smallest key after the table's largest */
    clear.end = buf_slice(&end);
    if (status == VARVE_OK)
        status = compaction_push(older, &clear, table->meta.level, plan);
    buf_deinit(&end);
    return status;
}

/* Appends a table to the plan as a separate source. It must be older than the existing sources. */
static enum varve_status plan_add_table(struct compaction_plan *plan, const struct table *table)
{
    struct compaction_source *sources =
        realloc(plan->sources, (plan->source_count + 1) * sizeof *sources);
    if (sources == NULL)
        return status_raise(VARVE_NO_MEMORY);
    plan->sources = sources;
    struct table **tables = calloc(1, sizeof *tables);
    if (tables == NULL)
        return status_raise(VARVE_NO_MEMORY);
    tables[0] = (struct table *)(uintptr_t)table;
    sources[plan->source_count++] = (struct compaction_source){
        .level = table->meta.level,
        .run = run_of(table->meta.run_id, tables, 1),
    };
    return VARVE_OK;
}

static enum varve_status plan_move_down(const struct compaction_policy *policy,
                                        const struct table *table, struct compaction_plan *plan)
{
    enum varve_status status = plan_add_table(plan, table);
    if (status != VARVE_OK)
        return status;
    plan->output_level = table->meta.level + 1;
    plan->output_bytes = policy->table_bytes;
    plan->move = true;
    (void)plan_complete(policy, plan);
    return VARVE_OK;
}

enum varve_status compaction_plan_recheck(const struct version *version,
                                          const struct compaction_policy *policy,
                                          struct compaction_plan *ret_plan)
{
    struct compaction_plan plan = {.recheck = true, .reason = COMPACTION_MANUAL};
    struct compaction_quarantine quarantine = {0};
    enum varve_status status = VARVE_OK;
    if (version->quarantined_count > 0)
        status = quarantine_init(&quarantine, version);
    for (size_t i = 0; status == VARVE_OK && i < quarantine.count; i++) {
        if (!policy_wants(policy, quarantine.tables[i]))
            continue;
        if (plan.source_count == 0) {
            plan.output_level = quarantine.tables[i]->meta.level;
            plan.output_run_id = quarantine.tables[i]->meta.run_id;
        }
        status = plan_add_table(&plan, quarantine.tables[i]);
    }
    free(quarantine.tables);
    if (status != VARVE_OK) {
        compaction_plan_deinit(&plan);
        return status;
    }
    (void)plan_complete(policy, &plan);
    *ret_plan = plan;
    return VARVE_OK;
}

enum varve_status compaction_plan_inspect(const struct version *version,
                                          const struct compaction_policy *policy, uint64_t file_id,
                                          struct compaction_plan *ret_plan)
{
    struct compaction_plan plan = {.inspect = true, .reason = COMPACTION_MANUAL};
    const struct table *table = version_find(version, file_id);
    if (table == NULL || table_is_quarantined(table))
        return VARVE_OK;
    enum varve_status status = plan_add_table(&plan, table);
    if (status != VARVE_OK) {
        compaction_plan_deinit(&plan);
        return status;
    }
    plan.output_level = table->meta.level;
    plan.output_run_id = table->meta.run_id;
    (void)plan_complete(policy, &plan);
    *ret_plan = plan;
    return VARVE_OK;
}

/* Plans the next step in moving a quarantined table down a level, because it blocks a
 * compaction. */
static enum varve_status plan_sink(const struct version *version,
                                   const struct compaction_policy *policy,
                                   const struct table *table, struct compaction_plan *plan)
{
    struct version older = {0};
    enum varve_status status = part_init(&older, version, table);
    if (status != VARVE_OK)
        return status;
    if (level_shares_keys(&older, table->meta.level, table)) {
        status = plan_clear(&older, policy, table, plan);
    } else {
        policy->quarantine->in_the_way = older_in_level(policy->quarantine, table);
        if (policy->quarantine->in_the_way == NULL)
            status = plan_move_down(policy, table, plan);
    }
    part_deinit(&older);
    plan->reason = COMPACTION_RUNS;
    return status;
}

/* The outputs must be newer than any quarantined table that they overlap in the output level. If
 * the planned run is not, this function selects a new run (id 0). */
static void output_run_correct(const struct compaction_quarantine *quarantine,
                               struct compaction_plan *plan)
{
    for (size_t i = 0; i < quarantine->count; i++) {
        const struct table *table = quarantine->tables[i];
        if (table->meta.level == plan->output_level && table->meta.run_id >= plan->output_run_id &&
            key_range_overlaps(&plan->range, table))
            plan->output_run_id = 0;
    }
}

enum varve_status compaction_plan_around(const struct version *version,
                                         const struct compaction_policy *policy,
                                         struct compaction_plan *plan)
{
    struct compaction_quarantine quarantine = {0};
    struct compaction_policy around = *policy;
    struct version readable = {0};
    around.quarantine = &quarantine;

    enum varve_status status = quarantine_init(&quarantine, version);
    if (status == VARVE_OK)
        status = part_init(&readable, version, NULL);
    if (status == VARVE_OK)
        status = compaction_plan_styled(&readable, &around, plan);
    part_deinit(&readable);
    /* The loop terminates because a table can only be blocked by an older one. */
    while (status == VARVE_OK && plan->source_count == 0 && quarantine.in_the_way != NULL) {
        const struct table *table = quarantine.in_the_way;
        quarantine.in_the_way = NULL;
        status = plan_sink(version, &around, table, plan);
    }
    if (status == VARVE_OK && plan->source_count > 0)
        output_run_correct(&quarantine, plan);
    free(quarantine.tables);
    return status;
}

/*
 * The choice of a planner.
 */

enum varve_status compaction_plan_make(const struct version *version,
                                       const struct compaction_policy *policy,
                                       struct compaction_plan *ret_plan)
{
    struct compaction_plan plan = {0};
    const bool is_manual = policy->mode == COMPACTION_ON_REQUEST;

    /* Tables that a range tombstone hides as a whole go first, because dropping them is free. */
    enum varve_status status = plan_range_drop(version, policy, &plan);

    /* Then the compactions of the style, because writes may wait for them. */
    if (status == VARVE_OK && plan.source_count == 0)
        status = version->quarantined_count == 0 ? compaction_plan_styled(version, policy, &plan)
                                                 : compaction_plan_around(version, policy, &plan);

    /* Last the rewrites that only drop garbage. Those for range tombstones may free little, so they
     * run only on request, or to keep the list from filling up. */
    if (status == VARVE_OK && plan.source_count == 0 && !is_manual)
        status = plan_garbage(version, policy, &plan);
    if (status == VARVE_OK && plan.source_count == 0 &&
        (is_manual || range_list_is_long(version->ranges)))
        status = plan_range_rewrite(version, policy, &plan);
    if (status != VARVE_OK) {
        compaction_plan_deinit(&plan);
        return status;
    }

    assert(plan.source_count == 0 || plan.range.smallest.data != NULL);
    if (is_manual)
        plan.reason = COMPACTION_MANUAL;
    else if (policy->mode == COMPACTION_WHEN_IDLE && plan.reason != COMPACTION_GARBAGE)
        plan.reason = COMPACTION_IDLE;
    *ret_plan = plan;
    return VARVE_OK;
}
