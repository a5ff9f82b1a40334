/* The limits of a container count as well as those of the hardware. */
#include "service/config/machine_limits.h"

#include <sched.h>
#include <sys/resource.h>
#include <unistd.h>

#include "base/minmax.h"
#include "cluster/common/types.h"
#include "cluster/supervision/etcd_program.h"
#include "os/system_info.h"

#define NODE_MEMORY_MIN CONFIG_MIB(256) /* for varved itself, beside its etcd */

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

/* Returns whether a machine that reports `memory` has a nominal size of `needed` or more. The
 * kernel keeps up to a tenth for itself, and does not report that. */
static bool has_nominal_memory(uint64_t memory, uint64_t needed)
{
    return memory >= needed - needed / 10;
}

size_t machine_entry_bytes(const struct service_config *config)
{
    if (config->etcd_entry_bytes != 0)
        return config->etcd_entry_bytes;
    if (!config_runs_etcd(config))
        return CLUSTER_ENTRY_BYTES_MIN;

    /* Large entries may cost half of the memory. */
    const uint64_t needed = 2 * etcd_memory_bytes(CLUSTER_ENTRY_BYTES_MAX);
    const bool fits = has_nominal_memory(memory_limit_of_process(), needed);
    return fits ? CLUSTER_ENTRY_BYTES_MAX : CLUSTER_ENTRY_BYTES_MIN;
}

enum varve_status machine_check_node_memory(const struct service_config *config, uint64_t memory,
                                            struct varve_error *ret_error)
{
    /* "auto" is 0, and chooses larger entries only if they fit. */
    const size_t entry_bytes = max_u64(config->etcd_entry_bytes, CLUSTER_ENTRY_BYTES_MIN);
    const uint64_t needed = etcd_memory_bytes(entry_bytes) + NODE_MEMORY_MIN;
    if (has_nominal_memory(memory, needed))
        return VARVE_OK;
    return error_set(
        ret_error, VARVE_INVALID,
        "%" PRIu64
        " MiB of memory is not enough, so etcd may be killed under load: a node needs %" PRIu64
        " MiB with this version of etcd and entries of %zu KiB; see cluster.md",
        memory >> 20, needed >> 20, entry_bytes >> 10);
}

/* Returns the bytes of memory that the process may use beside its etcd; UINT64_MAX: not known. */
static uint64_t memory_beside_etcd(const struct service_config *config)
{
    const uint64_t limit = memory_limit_of_process();
    if (!config_runs_etcd(config) || limit == UINT64_MAX)
        return limit;

    /* On a machine that is too small, etcd cannot be given all that it may need. */
    const uint64_t left = left_of(limit, etcd_memory_bytes(machine_entry_bytes(config)));
    return max_u64(left, min_u64(NODE_MEMORY_MIN, limit / 2));
}

struct machine_limits machine_claim_limits(const struct service_config *config)
{
    return (struct machine_limits){core_count(), memory_beside_etcd(config), raise_file_limit()};
}
