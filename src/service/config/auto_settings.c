/* A setting that is "auto" has the value 0 until it is resolved. config/varved.conf states the rule
 * for each setting. */
#include "service/config/auto_settings.h"

#include "base/minmax.h"
#include "engine/core/options.h"

static void set_if_auto(size_t *setting, uint64_t value)
{
    if (*setting == 0)
        *setting = value;
}

/* Cores */

#define MEMORY_PER_CORE CONFIG_MIB(256)
#define AMPLE_MEMORY CONFIG_GIB(3)
#define CORES_MAX 32u
#define WORKERS_MIN 4u /* they also wait for the disk */
#define CORES_PER_COMPACTION 4u
#define CORES_PER_LOOP 2u
#define LOOPS_ASSURED                                                                              \
    4u /* with the cores for them, these are started however little else there is */

struct machine_defaults machine_defaults_choose(const struct machine_limits *machine,
                                                size_t store_budget)
{
    /* An operator who limits the store expects a small process, whatever the machine has. */
    const uint64_t limit = machine->memory_bytes;
    const uint64_t memory = store_budget != 0 ? min_u64(limit, 2 * (uint64_t)store_budget) : limit;

    /* Each thread has buffers and an arena, so a container with little memory uses few cores. */
    const uint64_t affordable = memory / MEMORY_PER_CORE;
    const size_t usable = min_u64(min_u64(machine->cores, CORES_MAX), affordable);
    const size_t loops = min_u64((machine->cores + 1) / CORES_PER_LOOP, CONFIG_LOOPS_MAX);
    return (struct machine_defaults){
        .workers = max_u64(usable, WORKERS_MIN),
        .compaction_workers = max_u64(usable / CORES_PER_COMPACTION, 1),
        .keep_large_buffers = memory >= AMPLE_MEMORY,
        .loops = min_u64(loops, max_u64(affordable / CORES_PER_LOOP, LOOPS_ASSURED)),
    };
}

/*
 * Memory. A small machine is divided into eighths: two for the memtables, two for connections, and
 * one each for the block cache, the rest of the store, request bodies and responses.
 */

#define PART_BYTES_MAX CONFIG_MIB(256)
#define MEMTABLE_BYTES_MAX CONFIG_MIB(64)
#define CONNECTIONS_MAX 4096u

/* A stalled connection holds up to about this much that no quota counts: its buffers, and a body or
 * a response that is too small to be charged. */
#define CONNECTION_BYTES CONFIG_KIB(96)

/* Returns an eighth of the memory in whole MiB, and at least 4 MiB. */
static uint64_t eighth_of(uint64_t memory)
{
    return CONFIG_MIB(max_u64(memory / CONFIG_MIB(8), 4));
}

/* Sizes the memtables and the block cache within the memory_budget that the operator has set. It
 * has to hold the cache and two memtables. */
static void divide_store_budget(struct varve_options *store)
{
    const uint64_t budget = store->memory_budget_bytes;
    const uint64_t memtable = min_u64(budget / 8, left_of(budget, store->block_cache_bytes) / 2);
    set_if_auto(&store->memtable_bytes,
                max_u64(min_u64(memtable, MEMTABLE_BYTES_MAX), CONFIG_KIB(64)));

    const uint64_t cache = min_u64(budget / 2, left_of(budget, 2 * store->memtable_bytes));
    set_if_auto(&store->block_cache_bytes, max_u64(cache, OPTIONS_CACHE_BYTES_MIN));
}

/* Sizes the memtables and the block cache by the process's `memory`, and sets memory_budget to what
 * the store needs with them. libvarve changes no size of a store that has a budget. */
static void choose_store_budget(struct varve_options *store, uint64_t memory)
{
    const uint64_t eighth = eighth_of(memory);
    set_if_auto(&store->memtable_bytes, min_u64(eighth / 2, MEMTABLE_BYTES_MAX));

    /* A large machine gives the cache a quarter of its memory beyond 2 GiB. */
    const uint64_t large = memory != UINT64_MAX ? 2 * left_of(eighth, PART_BYTES_MAX) : 0;
    set_if_auto(&store->block_cache_bytes,
                max_u64(min_u64(eighth, PART_BYTES_MAX), min_u64(large, CONFIG_GIB(512))));

    /* Indexes, filters and queued writes come on top, but get at most an eighth. */
    const uint64_t sized = store->max_memtables * store->memtable_bytes + store->block_cache_bytes;
    store->memory_budget_bytes = min_u64(limits_memory_bytes(store), sized + eighth);
}

static void resolve_client_memory(struct service_config *config, uint64_t memory)
{
    const uint64_t part = min_u64(eighth_of(memory), PART_BYTES_MAX);
    set_if_auto(&config->max_connections, min_u64(2 * part / CONNECTION_BYTES, CONNECTIONS_MAX));
    set_if_auto(&config->bodies_in_flight_bytes, max_u64(part, config->max_body_bytes));
    set_if_auto(&config->responses_in_flight_bytes, part);
}

/* Returns the memory that a server with these resolved settings takes if all limits are reached. */
static uint64_t peak_bytes(const struct service_config *config)
{
    return config->engine.memory_budget_bytes + config->bodies_in_flight_bytes +
           config->responses_in_flight_bytes + config->max_connections * CONNECTION_BYTES;
}

static void warn_if_above_memory(const struct service_config *config, uint64_t memory,
                                 const struct log *log)
{
    /* On a very small machine, even the defaults add up to a little more than it has. */
    struct service_config defaults;
    config_init(&defaults);
    choose_store_budget(&defaults.engine, memory);
    resolve_client_memory(&defaults, memory);
    if (peak_bytes(config) <= max_u64(memory, peak_bytes(&defaults)))
        return;

    log_write(log, VARVE_LOG_WARNING,
              "the settings allow %" PRIu64 " MiB of memory, which exceeds the limit of %" PRIu64
              " MiB, so varved may be killed under load: memory_budget %zu MiB (it includes "
              "block_cache_bytes and memtable_bytes), bodies_in_flight_bytes %zu MiB, "
              "responses_in_flight_bytes %zu MiB, max_connections %zu of 96 KiB each",
              peak_bytes(config) >> 20, memory >> 20, config->engine.memory_budget_bytes >> 20,
              config->bodies_in_flight_bytes >> 20, config->responses_in_flight_bytes >> 20,
              config->max_connections);
}

/*
 * File descriptors. The store always keeps some: without descriptors it cannot write, while a
 * client over the limit can retry.
 */

#define RESERVED_FILES_MIN 40u
#define RESERVED_FILES_MAX 256u
#define FILES_PER_LOOP 5u
#define EXTRA_CONNECTIONS_MAX 64u
#define AUTO_TABLES_MIN 4000u /* for these, "auto" competes with connections */
#define AUTO_TABLES_MAX 100000u

/* Returns the descriptors that each of http_threads takes, for its loops on all ports. */
static size_t loop_files(const struct service_config *config)
{
    return config->resp_listen[0] != '\0' ? 2 * FILES_PER_LOOP : FILES_PER_LOOP;
}

/* Returns how many event loops leave three quarters of the `files` to tables and connections. */
static size_t loops_within_files(const struct service_config *config, size_t files)
{
    return max_u64(left_of(files / 4, RESERVED_FILES_MIN) / loop_files(config), LOOPS_ASSURED);
}

/* Returns how many of the `files` descriptors are for tables and connections. The others are
 * reserved for the WAL, the manifest, compactions, backups and the event loops. */
static size_t shared_files(const struct service_config *config, size_t files)
{
    return left_of(files, max_u64(min_u64(files / 4, RESERVED_FILES_MAX),
                                  RESERVED_FILES_MIN + config->http_threads * loop_files(config)));
}

/* Returns how many descriptors the open tables leave to connections. */
static size_t connection_files(const struct service_config *config, size_t files)
{
    /* One connection is served and one refused, in any case. */
    return max_u64(left_of(shared_files(config, files), config->engine.max_open_tables), 2);
}

/* Returns how many eighths of the descriptors go to tables, if there are too few for both them and
 * the connections. A setting that is "auto" gives way to one that is set. */
static size_t table_eighths(const struct service_config *unresolved)
{
    const bool sets_tables = unresolved->engine.max_open_tables != 0;
    const bool sets_connections = unresolved->max_connections != 0;
    if (sets_tables == sets_connections)
        return 4;
    return sets_tables ? 7 : 1;
}

/* Resolves max_open_tables, for a process with this many `files`. `eighths` is table_eighths. */
static void resolve_open_tables(struct service_config *config, size_t files, size_t eighths,
                                const struct log *log)
{
    const size_t shared = shared_files(config, files), connections = config->max_connections;
    const size_t spare = left_of(shared, connections + EXTRA_CONNECTIONS_MAX);
    const size_t most = files / 4 * 3; /* the store itself allows no more */

    /* "auto" takes what is left over if a third of the connections forward a request, for which
     * they need a second descriptor. */
    size_t *tables = &config->engine.max_open_tables;
    const size_t left_over = min_u64(left_of(spare, connections / 3), most);
    set_if_auto(tables, max_u64(min_u64(left_over, AUTO_TABLES_MAX), AUTO_TABLES_MIN));

    /* Tables may have what connections do not need, and at least their part. */
    const size_t share = max_u64(spare, shared * eighths / 8);
    const size_t room = max_u64(min_u64(share, most), OPTIONS_OPEN_TABLES_MIN);
    if (*tables <= room)
        return;
    log_write(log, VARVE_LOG_WARNING,
              "the process may open only %zu files (ulimit -n), so max_open_tables is %zu instead "
              "of %zu",
              files, room, *tables);
    *tables = room;
}

size_t auto_settings_extra_connections(const struct service_config *config,
                                       const struct machine_limits *machine)
{
    return min_u64(connection_files(config, machine->files) / 2, EXTRA_CONNECTIONS_MAX);
}

/* All together */

void auto_settings_resolve_reloadable(struct service_config *config,
                                      const struct machine_limits *machine, const struct log *log)
{
    resolve_client_memory(config, machine->memory_bytes);

    const size_t room =
        connection_files(config, machine->files) - auto_settings_extra_connections(config, machine);
    if (config->max_connections > room) {
        log_write(log, VARVE_LOG_WARNING,
                  "the process may open only %zu files (ulimit -n) and reserved %zu for tables at "
                  "startup, so max_connections is %zu instead of %zu",
                  machine->files, config->engine.max_open_tables, room, config->max_connections);
        config->max_connections = room;
    }
    warn_if_above_memory(config, machine->memory_bytes, log);
}

void auto_settings_resolve(struct service_config *config, const struct machine_limits *machine,
                           const struct log *log)
{
    struct varve_options *store = &config->engine;
    const struct machine_defaults threads =
        machine_defaults_choose(machine, store->memory_budget_bytes);
    set_if_auto(&config->http_threads,
                min_u64(threads.loops, loops_within_files(config, machine->files)));
    set_if_auto(&store->compaction_workers, threads.compaction_workers);
    if (store->memory_budget_bytes != 0)
        divide_store_budget(store);
    else
        choose_store_budget(store, machine->memory_bytes);

    /* The tables' share of the descriptors depends on how many connections are wanted. */
    const size_t eighths = table_eighths(config);
    resolve_client_memory(config, machine->memory_bytes);
    resolve_open_tables(config, machine->files, eighths, log);
    auto_settings_resolve_reloadable(config, machine, log);
}
