/* Few compactions run at a time, so a small unsorted array is enough. */
#include "engine/compaction/running_compactions.h"

void running_compactions_init(struct running_compactions *compactions, struct core *core,
                              struct version_set *versions)
{
    *compactions = (struct running_compactions){.core = core, .versions = versions};
    mutex_init(&compactions->lock);
}

void running_compactions_deinit(struct running_compactions *compactions)
{
    mutex_deinit(&compactions->lock);
}

void running_compactions_remove(struct running_compactions *compactions,
                                const struct compaction_plan *plan)
{
    mutex_lock(&compactions->lock);
    size_t i = 0;
    while (compactions->running[i] != plan)
        i++;
    compactions->running[i] = compactions->running[--compactions->running_count];
    mutex_unlock(&compactions->lock);
}
