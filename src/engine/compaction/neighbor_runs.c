/* Level and run id tell the age of a run. Memtables are newer than all runs. */
#include "engine/compaction/neighbor_runs.h"

#include <stdlib.h>

#include "engine/picker/compaction_units.h"
#include "engine/table/merge_iterator.h"

struct children {
    struct entry_iterator **at;
    size_t count;
};

/* Adds `child` to the children, or frees it if neighbors->prepare leaves it out. */
static void child_add(const struct neighbor_runs *neighbors, const struct run *run,
                      struct entry_iterator *child, struct children *children)
{
    if (neighbors->prepare == NULL || neighbors->prepare(neighbors->context, run, child))
        children->at[children->count++] = child;
    else
        entry_iterator_free(child);
}

static enum varve_status memtables_add(const struct neighbor_runs *neighbors,
                                       struct children *children)
{
    const struct read_state *read_state = neighbors->memtables;
    for (size_t i = 0; i <= read_state->waiting_count; i++) {
        struct memtable *memtable = i == 0 ? read_state->active : read_state->waiting[i - 1];
        struct entry_iterator *child = NULL;
        RETURN_UNLESS_OK(memtable_iterator_new(memtable, &child));
        child_add(neighbors, NULL, child, children);
    }
    return VARVE_OK;
}

/* True if the run is older than neighbors->table or, unless neighbors->older is set, if it is
 * newer. The table's own run is neither. Without a table, it is true for all runs. */
static bool run_is_selected(const struct neighbor_runs *neighbors, uint32_t level,
                            const struct run *run)
{
    const struct table *table = neighbors->table;
    if (table == NULL)
        return true;
    const bool is_own = level == table->meta.level && run->id == table->meta.run_id;
    return !is_own && run_is_older(level, run->id, table) == neighbors->older;
}

/* Adds an iterator for each run that `neighbors` selects. */
static enum varve_status runs_add(const struct neighbor_runs *neighbors, struct children *children)
{
    const struct varve_slice no_start = {0};
    for (uint32_t l = 0; l < VARVE_LEVELS_MAX; l++) {
        const struct level *level = &neighbors->version->levels[l];
        for (size_t r = 0; r < level->run_count; r++) {
            const struct run *run = &level->runs[r];
            if (!run_is_selected(neighbors, l, run))
                continue;

            struct entry_iterator *child = NULL;
            RETURN_UNLESS_OK(run_iterator_new_within(neighbors->tables, run, /* fill */ false,
                                                     no_start, neighbors->end, &child));
            child_add(neighbors, run, child, children);
        }
    }
    return VARVE_OK;
}

enum varve_status neighbor_runs_open(const struct neighbor_runs *neighbors,
                                     struct entry_iterator **ret_iterator)
{
    size_t most = neighbors->memtables != NULL ? 1 + neighbors->memtables->waiting_count : 1;
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        most += neighbors->version->levels[l].run_count;
    struct children children = {.at = calloc(most, sizeof(struct entry_iterator *))};
    if (children.at == NULL)
        return status_raise(VARVE_NO_MEMORY);

    enum varve_status status = VARVE_OK;
    if (neighbors->memtables != NULL)
        status = memtables_add(neighbors, &children);
    if (status == VARVE_OK)
        status = runs_add(neighbors, &children);

    *ret_iterator = NULL;
    if (status == VARVE_OK && children.count > 0)
        status = merge_iterator_new(children.at, children.count, ret_iterator);
    else
        while (children.count > 0)
            entry_iterator_free(children.at[--children.count]);
    free(children.at);
    return status;
}
