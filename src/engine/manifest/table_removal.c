/* The removal job removes the longest-waiting table and queues itself again. If it finds no table
 * waiting, it clears `queued` before it releases `mu.lock`, so that no id is missed. It runs at
 * high priority, because otherwise the space would not be freed until a running compaction ends. It
 * removes one table at a time, so that a flush does not wait long for a worker. */
#include "engine/manifest/table_removal.h"

#include <assert.h>

#include "base/coding.h"
#include "engine/core/core.h"
#include "engine/manifest/version_set.h"
#include "engine/table/table_cache.h"

static void table_remove(struct table_removal *removal, uint64_t file_id)
{
    table_cache_drop(removal->tables, file_id);
    version_set_remove_table(removal->versions, file_id);
}

/* Takes the id that has waited longest; 0: there is none. */
static uint64_t id_take_locked(struct table_removal *removal) REQUIRES(removal->mu.lock)
{
    assert(mutex_is_held(&removal->mu.lock));
    struct buf *ids = &removal->mu.ids;
    if (ids->size <= removal->mu.begin) {
        buf_clear(ids);
        removal->mu.begin = 0;
        return 0;
    }
    uint64_t file_id = fixed64_decode(ids->data + removal->mu.begin);
    removal->mu.begin += sizeof file_id;
    return file_id;
}

/* The job: removes one table and queues itself again, until none is waiting. */
static void removal_run(struct thread_job *job)
{
    struct table_removal *removal = container_of(job, struct table_removal, job);
    mutex_lock(&removal->mu.lock);
    uint64_t file_id = id_take_locked(removal);
    removal->mu.queued = file_id != 0;
    mutex_unlock(&removal->mu.lock);
    if (file_id == 0)
        return;
    table_remove(removal, file_id);
    thread_pool_submit(removal->core->pool, job);
}

void table_removal_finish(struct table_removal *removal)
{
    uint64_t file_id = 0;
    do {
        mutex_lock(&removal->mu.lock);
        file_id = id_take_locked(removal);
        mutex_unlock(&removal->mu.lock);
        if (file_id != 0)
            table_remove(removal, file_id);
    } while (file_id != 0);
}

/* Queues a table for removal when its last reference is gone, so that the caller need not wait for
 * the disk. Removes it at once if the store is closing, has no threads (`stepped`), or is out of
 * memory. */
static void table_dropped(struct table_owner *owner, uint64_t file_id)
{
    struct table_removal *removal = container_of(owner, struct table_removal, owner);
    bool is_queued = false;

    mutex_lock(&removal->mu.lock);
    const bool had_job = removal->mu.queued;
    if (!removal->mu.closing && !removal->core->stepped)
        is_queued = buf_append_fixed64(&removal->mu.ids, file_id) == VARVE_OK;
    removal->mu.queued = had_job || is_queued;
    mutex_unlock(&removal->mu.lock);

    if (!is_queued)
        table_remove(removal, file_id);
    else if (!had_job)
        thread_pool_submit(removal->core->pool, &removal->job);
}

void table_removal_init(struct table_removal *removal, struct core *core,
                        struct version_set *versions)
{
    *removal = (struct table_removal){.owner = {.dropped = table_dropped},
                                      .core = core,
                                      .versions = versions,
                                      .job = {.run = removal_run, .priority = THREAD_JOB_HIGH}};
    mutex_init(&removal->mu.lock);
}

void table_removal_deinit(struct table_removal *removal)
{
    buf_deinit(&removal->mu.ids);
    mutex_deinit(&removal->mu.lock);
}

void table_removal_close(struct table_removal *removal)
{
    mutex_lock(&removal->mu.lock);
    removal->mu.closing = true;
    mutex_unlock(&removal->mu.lock);
}
