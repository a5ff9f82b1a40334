/*
 * Some descriptors are reserved for the WAL, the manifest, compaction outputs, backups and the
 * event loops. Tables and connections share the rest. Tables get whatever connections do not need,
 * and at least half, but never more than their configured limit.
 */
#include "service/config/budgets.h"

#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/sysinfo.h>

#include "base/minmax.h"

#define RESERVED_FILES_MIN 40u
#define RESERVED_FILES_MAX 256u
#define FILES_PER_LOOP 5u
#define TABLES_MIN 16u /* smallest valid max_open_tables */

struct file_budget file_budget_divide(size_t files, size_t loops, size_t connections, size_t tables)
{
    /* Reserve some for the WAL, the manifest, compactions, backups and the event loops. */
    const size_t reserved = max_u64(min_u64(files / 4, RESERVED_FILES_MAX),
                                    RESERVED_FILES_MIN + FILES_PER_LOOP * loops);
    const size_t shared = left_of(files, reserved);

    /* Tables get what connections do not need, and at least half, up to their configured limit. */
    const size_t spare = left_of(shared, connections + FILE_BUDGET_REFUSED);
    const size_t table_files = max_u64(min_u64(tables, max_u64(spare, shared / 2)), TABLES_MIN);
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

/*
 * A limit of a cgroup also applies to its descendants, so each group on the way up to the
 * root is read. Within a container the path in /proc/self/cgroup may not exist under the mount
 * point, because the mount point itself is the container's group. So missing groups are skipped.
 */

#define LINE_BYTES (PATH_MAX + 256)

/* The store gets half of the memory. A memtable gets at most an eighth of that, so four
 * memtables use half of it. The block cache gets at most a quarter. */
#define MEMTABLE_PART 8u
#define CACHE_PART 4u
#define BUDGET_MIN ((uint64_t)8 << 20)
/* Request bodies in flight may use an eighth of the memory limit, and responses another eighth. */
#define IN_FLIGHT_PART 8u
#define IN_FLIGHT_DEFAULT ((size_t)256 << 20)
/* With much memory, the cache gets a quarter of what exceeds CACHE_AFTER. */
#define CACHE_AFTER ((uint64_t)2 << 30)
#define CACHE_MIN ((uint64_t)1 << 20)
#define CACHE_MAX ((uint64_t)1 << 40)

/* A resource that cgroups limit. */
struct controller {
    const char *name; /* in cgroup v1 */
    /* Returns the limit of the group in that folder; UINT64_MAX: none. */
    uint64_t (*limit_of)(const char *folder);
};

/* Reads number `index` of a file, 0 or 1. Returns UINT64_MAX for "max", -1 or a missing file. */
static uint64_t read_number(const char *folder, const char *name, int index)
{
    char path[2 * PATH_MAX];
    uint64_t numbers[2] = {UINT64_MAX, UINT64_MAX};
    if ((size_t)snprintf(path, sizeof path, "%s/%s", folder, name) >= sizeof path)
        return UINT64_MAX;
    FILE *file = fopen(path, "re");
    if (file == NULL)
        return UINT64_MAX;
    const int count = fscanf(file, "%" SCNu64 " %" SCNu64, &numbers[0], &numbers[1]);
    fclose(file);
    return count > index ? numbers[index] : UINT64_MAX;
}

static uint64_t memory_of_group(const char *folder)
{
    return min_u64(read_number(folder, "memory.max", 0),
                   read_number(folder, "memory.limit_in_bytes", 0));
}

static uint64_t cores_of_group(const char *folder)
{
    const uint64_t quota =
        min_u64(read_number(folder, "cpu.max", 0), read_number(folder, "cpu.cfs_quota_us", 0));
    const uint64_t period =
        min_u64(read_number(folder, "cpu.max", 1), read_number(folder, "cpu.cfs_period_us", 0));
    if (quota == UINT64_MAX || period == 0)
        return UINT64_MAX;
    return quota / period + (quota % period != 0); /* rounded up */
}

/* Returns the folder below the cgroup root in which the controller `wanted` is mounted, or NULL if
 * it is not in the comma-separated `names`. cgroup v2 has no names, and all controllers in the
 * root. */
static const char *find_mount(char *names, const char *wanted)
{
    if (*names == '\0')
        return "";
    while (names != NULL) {
        const char *name = strsep(&names, ",");
        if (strcmp(name, wanted) == 0)
            return wanted;
    }
    return NULL;
}

/* Returns the lowest limit of the group in one line of /proc/self/cgroup, and of its ancestors;
 * UINT64_MAX: none. The line has the form "number:controllers:/group". Changes the text of
 * `line`. */
static uint64_t limit_of_line(char *line, const char *root, const struct controller *controller)
{
    line[strcspn(line, "\n")] = '\0';
    (void)strsep(&line, ":"); /* the number */
    char *names = strsep(&line, ":");
    char *group = line;
    if (group == NULL)
        return UINT64_MAX;
    const char *mount = find_mount(names, controller->name);
    if (mount == NULL)
        return UINT64_MAX;

    /* Walk up to the root, by cutting one component after the other off the group's path. */
    uint64_t limit = UINT64_MAX;
    for (char *end = group + strlen(group); end != NULL; end = strrchr(group, '/')) {
        char folder[PATH_MAX];
        *end = '\0';
        if ((size_t)snprintf(folder, sizeof folder, "%s/%s%s", root, mount, group) < sizeof folder)
            limit = min_u64(limit, controller->limit_of(folder));
    }
    return limit;
}

static uint64_t limit_read(const char *list, const char *root, const struct controller *controller)
{
    char line[LINE_BYTES];
    uint64_t limit = UINT64_MAX;
    FILE *file = fopen(list, "re");
    if (file == NULL)
        return limit;
    while (fgets(line, sizeof line, file) != NULL)
        limit = min_u64(limit, limit_of_line(line, root, controller));
    fclose(file);
    return limit;
}

uint64_t memory_limit_read(const char *list, const char *root)
{
    return limit_read(list, root, &(struct controller){"memory", memory_of_group});
}

uint64_t core_limit_read(const char *list, const char *root)
{
    return limit_read(list, root, &(struct controller){"cpu", cores_of_group});
}

uint64_t memory_of_machine(void)
{
    struct sysinfo info = {0};
    if (sysinfo(&info) != 0 || info.totalram == 0)
        return UINT64_MAX;
    return (uint64_t)info.totalram * info.mem_unit;
}

/* Returns whether a size was set above its default, which is taken as a deliberate choice. */
static bool exceeds_defaults(const struct varve_options *options)
{
    struct varve_options defaults;
    varve_options_init(&defaults);
    return options->max_memtables > defaults.max_memtables ||
           options->memtable_bytes > defaults.memtable_bytes ||
           options->block_cache_bytes > defaults.block_cache_bytes ||
           options->write_queue_bytes > defaults.write_queue_bytes;
}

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

    const uint64_t half = max_u64(limit / 2, BUDGET_MIN);
    const uint64_t needed = (uint64_t)options->max_memtables * options->memtable_bytes +
                            options->block_cache_bytes + options->write_queue_bytes;
    if (needed <= half || options->memory_budget_bytes != 0 || exceeds_defaults(options))
        return false;

    options->memory_budget_bytes = (size_t)half;
    options->memtable_bytes = (size_t)min_u64(options->memtable_bytes, half / MEMTABLE_PART);
    options->block_cache_bytes = (size_t)min_u64(options->block_cache_bytes, half / CACHE_PART);
    return true;
}

size_t memory_budget_in_flight(uint64_t limit, size_t asked, size_t least)
{
    if (asked > IN_FLIGHT_DEFAULT)
        return asked;
    return (size_t)min_u64(asked, max_u64(limit / IN_FLIGHT_PART, least));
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
