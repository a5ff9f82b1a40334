/* The entry point of planning: compaction_plan_make asks the pickers in the order of their
 * priority, until one has a plan. The rest of this file plans around damaged tables. */
#include "engine/picker/pickers.h"

#include <assert.h>
#include <stdlib.h>

#include "engine/picker/compaction_units.h"

/*
 * If there are damaged tables, the leveled and tiered pickers see a version without
 * those tables. A plan that would move newer entries below a damaged table is dropped, and that
 * table moves one level down instead. First, the older tables that overlap it in its level are
 * compacted into a deeper level. Then the table becomes the newest run of the next level. See
 * "Damaged tables" in engine/compaction/README.md.
 */

/* Lists the version's quarantined tables, of which it must have some. The caller frees
 * quarantine->tables. */
static enum varve_status quarantine_init(struct compaction_quarantine *quarantine,
                                         const struct version *version)
{
    assert(version->quarantined_count > 0);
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
static void partial_version_deinit(struct version *part)
{
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++) {
        for (size_t r = 0; r < part->levels[l].run_count; r++)
            free(part->levels[l].runs[r].tables);
        free(part->levels[l].runs);
    }
    *part = (struct version){0};
}

/* Appends to `level` a copy of `run` without its quarantined tables, unless no table is left. */
static enum varve_status level_add_readable(struct level *level, const struct run *run)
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

/* Makes `part` a copy of `version` without its quarantined tables, for pickers that must not see
 * them. If `above` is not NULL, the copy has only the runs that are older than that table. It
 * borrows the tables; the caller frees it with partial_version_deinit. */
static enum varve_status partial_version_init(struct version *part, const struct version *version,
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
                status = level_add_readable(&part->levels[l], &level->runs[r]);
    }
    if (status != VARVE_OK)
        partial_version_deinit(part);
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
 * overlap it. `older` is a version that has only the tables that are older than `table`. */
static enum varve_status plan_older_tables_down(const struct version *older,
                                                const struct compaction_policy *policy,
                                                const struct table *table,
                                                struct compaction_plan *plan)
{
    /* The end of a range is exclusive. A 0 byte gives the smallest key after the table's last. */
    struct buf end = {0};
    enum varve_status status = buf_assign(&end, table_last_key(table));
    if (status == VARVE_OK)
        status = buf_append_byte(&end, 0);

    /* Plan it as a manual compaction of the table's key range, without limits on age. */
    struct compaction_policy in_range = *policy;
    in_range.mode = COMPACTION_ON_REQUEST;
    in_range.manual_sequence = in_range.manual_time_ms = 0;
    in_range.start = table_first_key(table);
    in_range.end = buf_slice(&end);
    if (status == VARVE_OK)
        status = compaction_push(older, &in_range, table->meta.level, plan);
    buf_deinit(&end);
    return status;
}

/* Appends a table to the plan as a separate source. It must be older than the existing sources. */
static enum varve_status plan_add_table(struct compaction_plan *plan, const struct table *table)
{
    struct table *only = (struct table *)(uintptr_t)table; /* planning does not change it */
    return plan_add_tables(plan, (struct table_list){&only, 1});
}

/* Plans to move the table, unchanged, into a new run of the next level. */
static enum varve_status plan_move_down(const struct compaction_policy *policy,
                                        const struct table *table, struct compaction_plan *plan)
{
    RETURN_UNLESS_OK(plan_add_table(plan, table));
    plan->output_level = table->meta.level + 1;
    plan->output_bytes = policy->table_bytes;
    plan->move = true;
    plan_finish_or_clear(policy, plan);
    return VARVE_OK;
}

enum varve_status compaction_plan_recheck(const struct version *version,
                                          const struct compaction_policy *policy,
                                          struct compaction_plan *ret_plan)
{
    struct compaction_plan plan = {.recheck = true, .reason = COMPACTION_MANUAL};
    struct compaction_quarantine quarantine = {0};
    if (version->quarantined_count > 0)
        RETURN_UNLESS_OK(quarantine_init(&quarantine, version));

    enum varve_status status = VARVE_OK;
    for (size_t i = 0; status == VARVE_OK && i < quarantine.count; i++) {
        if (!policy_wants(policy, quarantine.tables[i]))
            continue;
        /* A recheck writes no table, but its output level decides which compactions may run beside
         * it. Take that of the first table, which is the topmost. */
        if (plan_is_empty(&plan)) {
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
    plan_finish_or_clear(policy, &plan);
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
    RETURN_UNLESS_OK(plan_add_table(&plan, table));
    plan.output_level = table->meta.level;
    plan.output_run_id = table->meta.run_id;
    plan_finish_or_clear(policy, &plan);
    *ret_plan = plan;
    return VARVE_OK;
}

/* Plans the next step in moving a quarantined table down a level, because it blocks a compaction.
 * Everything older that overlaps it in its level has to go down first. If that is another
 * quarantined table, the plan stays empty, and that table becomes `in_the_way`. */
static enum varve_status plan_unblock(const struct version *version,
                                      const struct compaction_policy *policy,
                                      const struct table *table, struct compaction_plan *plan)
{
    struct version older = {0};
    RETURN_UNLESS_OK(partial_version_init(&older, version, table));

    enum varve_status status = VARVE_OK;
    if (level_shares_keys(&older, table->meta.level, table)) {
        status = plan_older_tables_down(&older, policy, table, plan);
    } else {
        policy->quarantine->in_the_way = older_in_level(policy->quarantine, table);
        if (policy->quarantine->in_the_way == NULL)
            status = plan_move_down(policy, table, plan);
    }
    partial_version_deinit(&older);
    plan->reason = COMPACTION_RUNS;
    return status;
}

/* Sends the outputs to a new run (id 0), if the planned run is not newer than every quarantined
 * table that they overlap in the output level. */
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

    /* Plan as usual, on a version without the quarantined tables. If a plan would move newer
     * entries below one of them, the picker drops it, and records that table in `in_the_way`. */
    RETURN_UNLESS_OK(quarantine_init(&quarantine, version));
    enum varve_status status = partial_version_init(&readable, version, NULL);
    if (status == VARVE_OK)
        status = compaction_plan_styled(&readable, &around, plan);
    partial_version_deinit(&readable);

    /* Then work on moving that table down. It can only be blocked by an older one in turn, so the
     * loop ends. */
    while (status == VARVE_OK && plan_is_empty(plan) && quarantine.in_the_way != NULL) {
        const struct table *table = quarantine.in_the_way;
        quarantine.in_the_way = NULL;
        status = plan_unblock(version, &around, table, plan);
    }
    if (status == VARVE_OK && !plan_is_empty(plan) && !plan->in_place)
        output_run_correct(&quarantine, plan);
    free(quarantine.tables);
    return status;
}

/*
 * The choice of a picker.
 */

/* Asks the pickers in the order of their priority, until one fills `plan`. */
static enum varve_status run_pickers(const struct version *version,
                                     const struct compaction_policy *policy,
                                     struct compaction_plan *plan)
{
    const bool is_manual = policy->mode == COMPACTION_ON_REQUEST;

    /* First what is free, because it only changes the manifest: dropping tables that a range
     * tombstone hides as a whole, and moving tables so that there are fewer runs. */
    RETURN_UNLESS_OK(plan_range_drop(version, policy, plan));
    if (plan_is_empty(plan) && !is_manual && policy->style == VARVE_COMPACTION_TIERED)
        RETURN_UNLESS_OK(plan_move_to_older_run(version, policy, plan));
    if (!plan_is_empty(plan))
        return VARVE_OK;

    /* Then the leveled or tiered compactions, because writes may wait for them. */
    if (version->quarantined_count == 0)
        RETURN_UNLESS_OK(compaction_plan_styled(version, policy, plan));
    else
        RETURN_UNLESS_OK(compaction_plan_around(version, policy, plan));

    /* Last the rewrites in place. Those for range tombstones may free little, so they run only on
     * request, or to keep the list of tombstones from filling up. */
    if (plan_is_empty(plan) && !is_manual)
        RETURN_UNLESS_OK(plan_garbage(version, policy, plan));
    /* This could rejoin the tables that a manual compaction has split, again and again. */
    if (plan_is_empty(plan) && !is_manual && !policy->has_manual_request)
        RETURN_UNLESS_OK(plan_merge_tiny_tables(version, policy, plan));
    const bool is_last_manual_step = is_manual && !policy_is_blocked(policy);
    if (plan_is_empty(plan) && (is_last_manual_step || tombstone_list_is_long(version->ranges)))
        RETURN_UNLESS_OK(plan_range_rewrite(version, policy, plan));

    /* Merges for seeks only speed up reads, so they wait for everything else. */
    if (plan_is_empty(plan) && !is_manual)
        return plan_for_seeks(version, policy, plan);
    return VARVE_OK;
}

enum varve_status compaction_plan_make(const struct version *version,
                                       const struct compaction_policy *policy,
                                       struct compaction_plan *ret_plan)
{
    struct compaction_plan plan = {0};
    const enum varve_status status = run_pickers(version, policy, &plan);
    if (status != VARVE_OK) {
        compaction_plan_deinit(&plan);
        return status;
    }
    assert(plan_is_empty(&plan) || plan.range.smallest.data != NULL);

    /* The statistics count manual and idle compactions as such, whichever picker made the plan. */
    if (policy->mode == COMPACTION_ON_REQUEST)
        plan.reason = COMPACTION_MANUAL;
    else if (plan.for_seeks)
        plan.reason = COMPACTION_RUNS;
    else if (policy->mode == COMPACTION_WHEN_IDLE && plan.reason != COMPACTION_GARBAGE)
        plan.reason = COMPACTION_IDLE;
    *ret_plan = plan;
    return VARVE_OK;
}
