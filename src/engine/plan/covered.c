/*
 * Each entry hides at most one older entry of its key. How many are hidden is unknown without a
 * compaction, so this file assumes that a table's entries are spread evenly over the older tables
 * in its key range. The estimate counts entries, not bytes, because tombstones are small and hide
 * large entries.
 *
 * A newer table only counts if all its entries are visible to the oldest snapshot, so the entries
 * that it hides can be dropped now. The resulting compactions only move data down. Without new
 * writes they therefore terminate, after rewriting each entry at most once per level.
 */
#include "engine/plan/planners.h"

#include <stdlib.h>

#include "engine/plan/units.h"

/* The newer tables that overlap one older table. */
struct cover {
    double share;            /* their entry count, relative to the older table's */
    const struct table *top; /* the newest of them */
};

struct covers {
    const struct version *version;
    const struct compaction_policy *policy;
    struct cover *tables;    /* one per table, ordered by level, run and key */
    const struct table *due; /* `top` of the first table that reaches the coverage threshold */
    size_t last, deepest;    /* the last level of the policy; the deepest level with tables */
};

typedef void (*older_fn)(struct covers *covers, const struct table *table, size_t index,
                         void *context);

/* Calls `each` for the tables of older runs that overlap `table`. */
static void older_walk(struct covers *covers, const struct table *table, older_fn each,
                       void *context)
{
    struct key_range range = {0};
    size_t index = 0;
    key_range_add(&range, table);
    for (uint32_t l = 0; l <= covers->last; l++) {
        const struct level *level = &covers->version->levels[l];
        for (size_t r = 0; r < level->run_count; r++) {
            const struct run *run = &level->runs[r];
            struct table_list under = {0};
            if (run_is_older(l, run->id, table))
                under = key_range_tables(&range, run);
            for (size_t t = 0; t < under.count; t++)
                each(covers, under.tables[t], index + (size_t)(under.tables - run->tables) + t,
                     context);
            index += run->table_count;
        }
    }
}

static void entries_add(struct covers *covers, const struct table *table, size_t index,
                        void *context)
{
    uint64_t *entries = context;
    (void)covers;
    (void)index;
    *entries += table->meta.entry_count;
}

struct covering {
    const struct table *table;
    double share;
};

static void cover_add(struct covers *covers, const struct table *table, size_t index, void *context)
{
    const struct covering *covering = context;
    struct cover *cover = &covers->tables[index];
    cover->share += covering->share;
    if (cover->top == NULL)
        cover->top = covering->table;
    if (covers->due == NULL && cover->share * 100 >= COMPACTION_COVERED_PERCENT &&
        !quarantine_covers(covers->policy->quarantine, table))
        covers->due = cover->top;
}

static void covers_add(struct covers *covers, const struct table *table)
{
    struct covering covering = {.table = table};
    uint64_t entries = 0;
    older_walk(covers, table, entries_add, &entries);
    if (entries == 0 && (table->meta.level == 0 || table->meta.level < covers->deepest) &&
        table_is_garbage(table, covers->policy))
        covers->due = table; /* it hides nothing, so its tombstones can be dropped */
    if (entries == 0 || table->meta.sequence_max > covers->policy->keep.sequence)
        return; /* it hides nothing, or a snapshot still needs the hidden entries */
    covering.share = (double)table->meta.entry_count / (double)entries;
    older_walk(covers, table, cover_add, &covering);
}

enum varve_status covered_find(const struct version *version,
                               const struct compaction_policy *policy,
                               const struct table **ret_table)
{
    struct covers covers = {.version = version, .policy = policy, .last = policy->max_levels - 1};
    size_t count = 0;
    *ret_table = NULL;
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        for (size_t r = 0; r < version->levels[l].run_count; r++) {
            count += version->levels[l].runs[r].table_count;
            covers.deepest = l;
        }
    if (count == 0)
        return VARVE_OK;
    covers.tables = calloc(count, sizeof *covers.tables);
    if (covers.tables == NULL)
        return status_raise(VARVE_NO_MEMORY);
    /* Scan from level 0 down, so that small tables are compacted with each other before the last
     * level is rewritten for them. */
    for (size_t l = 0; l < covers.last; l++)
        for (size_t r = 0; r < version->levels[l].run_count; r++)
            for (size_t t = 0; t < version->levels[l].runs[r].table_count && covers.due == NULL;
                 t++)
                covers_add(&covers, version->levels[l].runs[r].tables[t]);
    free(covers.tables);
    *ret_table = covers.due;
    return VARVE_OK;
}
