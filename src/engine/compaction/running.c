/* Few compactions run at a time, so a list is enough. */
#include "engine/compaction/running.h"

void compactions_init(struct compactions *compactions, struct core *core,
                      struct version_set *versions)
{
    *compactions = (struct compactions){.core = core, .versions = versions};
    mutex_init(&compactions->lock);
}

void compactions_deinit(struct compactions *compactions)
{
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        buf_deinit(&compactions->cursors[l]);
    mutex_deinit(&compactions->lock);
}

void compactions_remove_locked(struct compactions *compactions, const struct compaction_plan *plan)
{
    size_t i = 0;
    while (compactions->running[i] != plan)
        i++;
    compactions->running[i] = compactions->running[--compactions->running_count];
}

void compactions_remove(struct compactions *compactions, const struct compaction_plan *plan)
{
    mutex_lock(&compactions->lock);
    compactions_remove_locked(compactions, plan);
    mutex_unlock(&compactions->lock);
}
