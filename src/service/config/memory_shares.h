/*
 * service/config/memory_shares.h: how much memory the process may use, and how it is divided. The
 * kernel kills a process that exceeds the limit of its container. This file does not enforce the
 * shares.
 */
#ifndef SERVICE_CONFIG_MEMORY_SHARES_H
#define SERVICE_CONFIG_MEMORY_SHARES_H

#include <stdbool.h>
#include <stdint.h>

#include <varve/options.h>

/* Returns the lowest memory limit of the process's cgroups in bytes, or UINT64_MAX if there is
 * none. `list` is the file that names the cgroups (/proc/self/cgroup), and `root` is their mount
 * point (/sys/fs/cgroup). Supports cgroup v1 and v2. */
uint64_t memory_limit_read(const char *list, const char *root);

/* Returns the memory of the machine in bytes, or UINT64_MAX if it is unknown. */
uint64_t memory_of_machine(void);

/* Shrinks the store's default sizes so that they fit into half of `limit`. Returns false and
 * changes nothing if they fit already, if memory_budget is set, or if a size exceeds its default.
 */
bool memory_shares_fit(uint64_t limit, struct varve_options *options);

/* Returns the budget for request bodies in flight, or for responses. It is `asked`, reduced to fit
 * the memory `limit`, but not below `least`. If `asked` exceeds the default, it is not reduced. */
size_t memory_shares_in_flight(uint64_t limit, size_t asked, size_t least);

#endif
