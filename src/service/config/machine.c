/* The limits of a container count as well as those of the hardware. */
#include "service/config/machine.h"

#include <sched.h>
#include <sys/resource.h>
#include <unistd.h>

#include "base/minmax.h"
#include "cluster/cluster.h"
#include "os/system.h"

/* etcd keeps its last 6,000 entries in memory, in several copies. */
#define ETCD_ENTRIES_IN_MEMORY 16384u

/* Returns how many cores the process may use, according to its affinity and its control groups. */
static size_t core_count(void)
{
    cpu_set_t set;
    const bool has_affinity = sched_getaffinity(0, sizeof set, &set) == 0;
    const long cores = has_affinity ? CPU_COUNT(&set) : sysconf(_SC_NPROCESSORS_ONLN);
    const uint64_t cgroup_cores = core_limit_read(CGROUP_LIST, CGROUP_ROOT);
    return max_u64(min_u64(cores > 0 ? (uint64_t)cores : 1, cgroup_cores), 1);
}

/* Raises the limit on open files to the maximum, and returns the limit that then applies. */
static size_t raise_file_limit(void)
{
    struct rlimit limit = {0};
    (void)getrlimit(RLIMIT_NOFILE, &limit); /* cannot fail with these arguments */
    const struct rlimit raised = {limit.rlim_max, limit.rlim_max};
    if (setrlimit(RLIMIT_NOFILE, &raised) != 0)
        return limit.rlim_cur;
    return raised.rlim_cur;
}

size_t machine_entry_bytes(const struct service_config *config)
{
    if (config->etcd_entry_bytes != 0)
        return config->etcd_entry_bytes;
    const uint64_t limit = memory_limit_of_process();
    const bool fits = limit / 2 / ETCD_ENTRIES_IN_MEMORY >= CLUSTER_ENTRY_BYTES_MAX;
    return config_runs_etcd(config) && fits ? CLUSTER_ENTRY_BYTES_MAX : CLUSTER_ENTRY_BYTES_MIN;
}

/* Returns the bytes of memory that the process may use beside its etcd; UINT64_MAX: not known. */
static uint64_t memory_beside_etcd(const struct service_config *config)
{
    const uint64_t limit = memory_limit_of_process();
    if (!config_runs_etcd(config) || limit == UINT64_MAX)
        return limit;

    /* On a small machine, etcd cannot be given all that it may need. */
    return limit - min_u64(ETCD_ENTRIES_IN_MEMORY * machine_entry_bytes(config), limit / 2);
}

struct machine_limits machine_claim_limits(const struct service_config *config)
{
    return (struct machine_limits){core_count(), memory_beside_etcd(config), raise_file_limit()};
}
