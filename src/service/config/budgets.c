/*
 * Some descriptors are reserved for the WAL, the manifest, compaction outputs, backups and the
 * event loops. Tables and connections share the rest. Tables get whatever connections do not need,
 * and at least half, but never more than their configured limit.
 */
#include "service/config/budgets.h"

#include "base/minmax.h"
#include "engine/core/options.h"

#define RESERVED_FILES_MIN 40u
#define RESERVED_FILES_MAX 256u
#define FILES_PER_LOOP 5u
#define TABLES_MIN 16u     /* smallest valid max_open_tables */
#define TABLES_MAX 100000u /* the greatest */
#define AUTO_TABLES_NEEDED 4000u

size_t file_budget_tables_needed(size_t tables)
{
    return tables != 0 ? tables : AUTO_TABLES_NEEDED;
}

struct file_budget file_budget_divide(size_t files, size_t loops, size_t connections, size_t tables)
{
    /* Reserve some for the WAL, the manifest, compactions, backups and the event loops. */
    const size_t reserved = max_u64(min_u64(files / 4, RESERVED_FILES_MAX),
                                    RESERVED_FILES_MIN + FILES_PER_LOOP * loops);
    const size_t shared = left_of(files, reserved);

    /* Tables get what connections do not need, and at least half, up to their configured limit. */
    const size_t spare = left_of(shared, connections + FILE_BUDGET_REFUSED);
    const size_t needed = file_budget_tables_needed(tables);
    size_t table_files = max_u64(min_u64(needed, max_u64(spare, shared / 2)), TABLES_MIN);

    /* With "auto" they also get what is left over. A third of the connections may need a second
     * descriptor, to forward a request. A quarter of all stays for a reload that adds connections.
     */
    if (tables == 0) {
        const size_t left_over = min_u64(left_of(spare, connections / 3), files / 4 * 3);
        table_files = max_u64(table_files, min_u64(left_over, TABLES_MAX));
    }
    return (struct file_budget){
        .tables = table_files,
        .connections = max_u64(left_of(shared, table_files), 2), /* one served, one refused */
    };
}

size_t file_budget_served(size_t files, size_t asked)
{
    if (files == 0)
        return asked;
    return min_u64(asked, files - min_u64(FILE_BUDGET_REFUSED, files / 2));
}

size_t file_budget_refused(size_t files, size_t served)
{
    if (files == 0)
        return FILE_BUDGET_REFUSED;
    return min_u64(FILE_BUDGET_REFUSED, left_of(files, served));
}

/* Request bodies in flight may use an eighth of the memory limit, and responses another eighth. */
#define IN_FLIGHT_PART 8u
#define IN_FLIGHT_DEFAULT ((size_t)256 << 20)
/* With much memory, the cache gets a quarter of what exceeds CACHE_AFTER. */
#define CACHE_AFTER ((uint64_t)2 << 30)
#define CACHE_PART 4u
#define CACHE_MIN ((uint64_t)1 << 20)
#define CACHE_MAX ((uint64_t)1 << 40)

/* Returns the size of the block cache if that is "auto". `limit` is the memory of the process. */
static size_t choose_cache_bytes(uint64_t limit, const struct varve_options *options)
{
    struct varve_options defaults;
    varve_options_init(&defaults);
    const uint64_t budget = options->memory_budget_bytes;

    /* With memory_budget set, take half of it, but leave room for two memtables. */
    if (budget != 0)
        return max_u64(min_u64(budget / 2, left_of(budget, 2 * options->memtable_bytes)),
                       CACHE_MIN);

    /* Otherwise take the default, or more on a machine that is known to have much memory. */
    const uint64_t part = limit != UINT64_MAX ? left_of(limit, CACHE_AFTER) / CACHE_PART : 0;
    return max_u64(min_u64(part, CACHE_MAX), defaults.block_cache_bytes);
}

bool memory_budget_fit(uint64_t limit, struct varve_options *options)
{
    if (options->block_cache_bytes == 0)
        options->block_cache_bytes = choose_cache_bytes(limit, options);
    return options_shrink_defaults(limit, options);
}

size_t memory_budget_in_flight(uint64_t limit, size_t asked, size_t least)
{
    if (asked > IN_FLIGHT_DEFAULT)
        return asked;
    return (size_t)min_u64(asked, max_u64(limit / IN_FLIGHT_PART, least));
}

/* A stalled connection holds up to about 96 KiB that no quota counts: its buffers, and a body or a
 * response that is too small to be charged. That may take a quarter of the memory. */
#define MEMORY_PER_CONNECTION ((uint64_t)384 << 10)
#define CONNECTIONS_DEFAULT 4096u

size_t memory_budget_connections(uint64_t limit, size_t asked)
{
    /* The operator has chosen this number, or the limit is unknown. */
    if (asked != CONNECTIONS_DEFAULT || limit == 0)
        return asked;
    return (size_t)min_u64(asked, limit / MEMORY_PER_CONNECTION);
}

#define MEMORY_PER_CORE ((uint64_t)256 << 20)
#define AMPLE_MEMORY ((uint64_t)3 << 30)
#define CORES_MAX 32u
#define WORKERS_MIN 4u /* they also wait for the disk */
#define CORES_PER_COMPACTION 4u

struct machine_defaults machine_defaults_choose(size_t cores, uint64_t limit, size_t store_budget)
{
    /* An operator who limits the store expects a small process, whatever the machine has. */
    const uint64_t memory = store_budget != 0 ? min_u64(limit, 2 * (uint64_t)store_budget) : limit;

    /* Each thread has buffers and an arena, so a container with little memory uses few cores. */
    const size_t usable = min_u64(min_u64(cores, CORES_MAX), memory / MEMORY_PER_CORE);
    return (struct machine_defaults){
        .workers = max_u64(usable, WORKERS_MIN),
        .compaction_workers = max_u64(usable / CORES_PER_COMPACTION, 1),
        .keep_large_buffers = memory >= AMPLE_MEMORY,
    };
}
