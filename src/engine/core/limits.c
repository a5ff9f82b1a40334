/* Each limit is a fraction of an option or of what the system provides. */
#include "engine/core/limits.h"

#include "os/arena.h"
#include "os/env.h"

#define MEMTABLE_CHUNKS_LEAST 8u
#define MEMTABLE_BYTES_LEAST ((size_t)64 << 10)

/* Batches in the write queue may use a quarter of the memory budget. */
#define QUEUE_FRACTION 4u

/* The memory that indexes and filters of open tables may use on top of the cache's budget. */
#define TABLES_BEYOND_BYTES ((size_t)64 << 20)

/* A quarter of the process's descriptors is left for other purposes. */
size_t limits_open_tables(size_t wanted)
{
    const size_t most = env_files_max() / 4 * 3;
    return wanted < most ? wanted : most;
}

void limits_fit_memtables(struct varve_options *options, size_t shared_bytes)
{
    const size_t half = shared_bytes / 2;
    if (options->max_memtables > half / MEMTABLE_BYTES_LEAST)
        options->max_memtables = half / MEMTABLE_BYTES_LEAST;
    if (options->memtable_bytes > half / options->max_memtables)
        options->memtable_bytes = half / options->max_memtables;
}

size_t limits_memory_bytes(const struct varve_options *options)
{
    if (options->memory_budget_bytes != 0)
        return options->memory_budget_bytes;
    return options->max_memtables * options->memtable_bytes + options->block_cache_bytes +
           TABLES_BEYOND_BYTES + options->write_queue_bytes;
}

size_t limits_queue_bytes(const struct varve_options *options)
{
    const size_t most = options->memory_budget_bytes / QUEUE_FRACTION;
    return most != 0 && most < options->write_queue_bytes ? most : options->write_queue_bytes;
}

size_t limits_chunk_bytes(const struct varve_options *options)
{
    const size_t bytes = options->memtable_bytes / MEMTABLE_CHUNKS_LEAST;
    return bytes < ARENA_HUGE_CHUNK_BYTES ? bytes : ARENA_HUGE_CHUNK_BYTES;
}

size_t limits_resting_bytes(const struct varve_options *options, const struct memory_budget *unused)
{
    const size_t least = options->memtable_bytes, all = options->max_memtables * least;
    const size_t beside = memory_budget_cache_room(unused, options->block_cache_bytes + least);
    if (beside < least)
        return least;
    return beside < all ? beside : all;
}

size_t limits_cache_bytes(const struct varve_options *options, const struct memory_budget *unused)
{
    const size_t own = options->block_cache_bytes, most = own + TABLES_BEYOND_BYTES;
    if (options->memory_budget_bytes == 0)
        return most;
    const size_t memtables = options->max_memtables * options->memtable_bytes;
    const size_t room = memory_budget_cache_room(unused, memtables + limits_queue_bytes(options));
    if (room < own)
        return own;
    return room < most ? room : most;
}
