/*
 * Some descriptors are reserved for the WAL, the manifest, compaction outputs, backups and the
 * event loops. Tables and connections share the rest. Tables get whatever connections do not need,
 * and at least half, but never more than their configured limit.
 */
#include "service/config/shares.h"

#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/sysinfo.h>

#include "base/minmax.h"

#define BESIDE_LEAST 40u
#define BESIDE_MOST 256u
#define FILES_A_LOOP 5u
#define TABLES_LEAST 16u /* smallest valid max_open_tables */

struct file_shares file_shares_divide(size_t files, size_t loops, size_t connections, size_t tables)
{
    const size_t beside =
        max_u64(min_u64(files / 4, BESIDE_MOST), BESIDE_LEAST + FILES_A_LOOP * loops);
    const size_t rest = left_of(files, beside);
    const size_t left = left_of(rest, connections + FILE_SHARES_REFUSED);
    const size_t granted = max_u64(min_u64(tables, max_u64(left, rest / 2)), TABLES_LEAST);
    return (struct file_shares){
        .tables = granted,
        .connections = max_u64(left_of(rest, granted), 2),
    };
}

size_t file_shares_served(size_t files, size_t asked)
{
    if (files == 0)
        return asked;
    return min_u64(asked, files - min_u64(FILE_SHARES_REFUSED, files / 2));
}

size_t file_shares_refused(size_t files, size_t served)
{
    return files == 0 ? FILE_SHARES_REFUSED : min_u64(FILE_SHARES_REFUSED, left_of(files, served));
}

/*
 * The memory limit of a cgroup also applies to its descendants, so each group on the way up to the
 * root is read. Within a container the path in /proc/self/cgroup may not exist under the mount
 * point, because the mount point itself is the container's group. So missing groups are skipped.
 */

#define LINE_BYTES (PATH_MAX + 256)

/* The store's share is half of the memory. A memtable gets at most an eighth of that share, so four
 * memtables use half of it. The block cache gets at most a quarter. */
#define MEMTABLE_PART 8u
#define CACHE_PART 4u
#define BUDGET_MIN ((uint64_t)8 << 20)
/* Request bodies in flight may use an eighth of the memory limit, and responses another eighth. */
#define IN_FLIGHT_PART 8u
#define IN_FLIGHT_DEFAULT ((size_t)256 << 20)

/* Reads the limit file of a cgroup, which contains one number or "max". */
static uint64_t limit_of_group(const char *root, const char *group, const char *name)
{
    char path[2 * PATH_MAX];
    uint64_t limit = UINT64_MAX;
    if ((size_t)snprintf(path, sizeof path, "%s%s/%s", root, group, name) >= sizeof path)
        return limit;
    FILE *file = fopen(path, "re");
    if (file == NULL)
        return limit;
    if (fscanf(file, "%" SCNu64, &limit) != 1)
        limit = UINT64_MAX;
    fclose(file);
    return limit;
}

/* Returns the lowest limit of a cgroup and its ancestors. Truncates `group` in place. */
static uint64_t limit_up_to_root(const char *root, char *group, const char *name)
{
    uint64_t limit = limit_of_group(root, group, name);
    for (char *slash = strrchr(group, '/'); slash != NULL; slash = strrchr(group, '/')) {
        *slash = '\0';
        limit = min_u64(limit, limit_of_group(root, group, name));
    }
    return limit;
}

/* Returns the memory limit for one line of /proc/self/cgroup, or UINT64_MAX if there is none. The
 * line has the form "number:controllers:/group"; the controllers are empty for cgroup v2. */
static uint64_t limit_of_line(char *line, const char *root)
{
    char memory_root[PATH_MAX];
    line[strcspn(line, "\n")] = '\0';
    char *controllers = strchr(line, ':');
    char *group = controllers != NULL ? strchr(controllers + 1, ':') : NULL;
    if (group == NULL)
        return UINT64_MAX;
    *group++ = '\0';
    if (controllers[1] == '\0')
        return limit_up_to_root(root, group, "memory.max");
    if (strcmp(controllers + 1, "memory") != 0 ||
        (size_t)snprintf(memory_root, sizeof memory_root, "%s/memory", root) >= sizeof memory_root)
        return UINT64_MAX;
    return limit_up_to_root(memory_root, group, "memory.limit_in_bytes");
}

uint64_t memory_limit_read(const char *list, const char *root)
{
    char line[LINE_BYTES];
    uint64_t limit = UINT64_MAX;
    FILE *file = fopen(list, "re");
    if (file == NULL)
        return limit;
    while (fgets(line, sizeof line, file) != NULL)
        limit = min_u64(limit, limit_of_line(line, root));
    fclose(file);
    return limit;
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

bool memory_shares_fit(uint64_t limit, struct varve_options *options)
{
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

size_t memory_shares_in_flight(uint64_t limit, size_t asked, size_t least)
{
    if (asked > IN_FLIGHT_DEFAULT)
        return asked;
    return (size_t)min_u64(asked, max_u64(limit / IN_FLIGHT_PART, least));
}
