/*
 * Background jobs never drop references; only application threads do. So the thread that drops the
 * last reference can join the workers.
 */
#include "engine/shared.h"

#include <stdlib.h>

#include "engine/core/background.h"
#include "engine/core/options.h"
#include "os/process.h"

static enum varve_status parts_new(struct varve_shared *shared,
                                   const struct varve_shared_options *options)
{
    const struct thread_pool_options workers =
        background_workers(options->workers, options->compaction_workers);
    enum varve_status status = thread_pool_new(&workers, &shared->workers);
    if (status == VARVE_OK)
        status = scheduler_new("varve-commit", options->workers, &shared->committers);
    if (status == VARVE_OK)
        status = block_cache_new(options->block_cache_bytes, options->block_cache_bytes,
                                 &shared->cache_memory, &shared->blocks);
    if (status == VARVE_OK)
        status = table_cache_new(NULL, "", limits_open_tables(options->max_open_tables),
                                 shared->blocks, &shared->tables);
    return status;
}

enum varve_status varve_shared_new(const struct varve_shared_options *options,
                                   struct varve_shared **ret_shared, struct varve_error *ret_error)
{
    struct varve_shared_options standard;
    if (options == NULL) {
        varve_shared_options_init(&standard);
        options = &standard;
    }
    enum varve_status status = options_check_shared(options, ret_error);
    if (status != VARVE_OK)
        return status;
    struct varve_shared *shared = calloc(1, sizeof *shared);
    if (shared == NULL)
        return error_set(ret_error, VARVE_NO_MEMORY, NULL, STATUS_NO_OFFSET, "out of memory");
    atomic_init(&shared->references, 1);
    process_watch_forks();
    shared->process = process_generation();
    shared_memtables_init(&shared->memtables, options->memtable_bytes);
    memory_budget_init(&shared->cache_memory, SIZE_MAX);
    status = parts_new(shared, options);
    if (status != VARVE_OK) {
        status = error_set(ret_error, status, NULL, STATUS_NO_OFFSET, "%s", status_reason(status));
        varve_shared_release(shared);
        return status;
    }
    *ret_shared = shared;
    return VARVE_OK;
}

bool shared_is_forked(const struct varve_shared *shared)
{
    return shared->process != process_generation();
}

void shared_ref(struct varve_shared *shared)
{
    atomic_fetch_add(&shared->references, 1);
}

void varve_shared_release(struct varve_shared *shared)
{
    if (shared == NULL || shared_is_forked(shared) || atomic_fetch_sub(&shared->references, 1) != 1)
        return;
    scheduler_free(shared->committers);
    thread_pool_free(shared->workers);
    table_cache_free(shared->tables);
    block_cache_free(shared->blocks);
    memory_budget_deinit(&shared->cache_memory);
    shared_memtables_deinit(&shared->memtables);
    free(shared);
}

void varve_shared_stats_read(struct varve_shared *shared, struct varve_shared_stats *ret_stats)
{
    struct block_cache_stats cache = {0};
    *ret_stats = (struct varve_shared_stats){0};
    if (shared_is_forked(shared))
        return;
    block_cache_stats(shared->blocks, &cache);
    ret_stats->stores = shared_memtables_stores(&shared->memtables);
    ret_stats->memtable_bytes = shared_memtables_bytes(&shared->memtables);
    ret_stats->block_cache_bytes = cache.bytes + cache.charged_bytes;
    ret_stats->tables_open = table_cache_open_count(shared->tables);
}
