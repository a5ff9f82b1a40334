/*
 * service/config/budgets.h: divides the process's file descriptors and memory between the store and
 * the connections. The store has priority: without descriptors it cannot write, while a client over
 * the limit can retry.
 */
#ifndef SERVICE_CONFIG_BUDGETS_H
#define SERVICE_CONFIG_BUDGETS_H

#include <varve/options.h>

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* Connections over the limit that are accepted only to send them a 503. */
#define FILE_BUDGET_REFUSED 64u

struct file_budget {
    size_t tables;      /* table files that the store may keep open */
    size_t connections; /* open connections, including those that only get a 503 */
};

/* Divides `files` descriptors for a server with `loops` event loops. `connections` and `tables` are
 * the configured limits. */
struct file_budget file_budget_divide(size_t files, size_t loops, size_t connections,
                                      size_t tables);

/* Returns how many connections can be served if `asked` are configured and `files` descriptors are
 * available. If `files` is 0, descriptors are unlimited. */
size_t file_budget_served(size_t files, size_t asked);
/* Returns how many connections are accepted in addition to `served`, only to send them a 503. */
size_t file_budget_refused(size_t files, size_t served);

/* The next functions find how much memory the process may use, and divide it. The kernel kills a
 * process that exceeds the limit of its container. This file does not enforce the budgets. */

/* Returns the lowest memory limit of the process's cgroups in bytes, or UINT64_MAX if there is
 * none. `list` is the file that names the cgroups (/proc/self/cgroup), and `root` is their mount
 * point (/sys/fs/cgroup). Supports cgroup v1 and v2. */
uint64_t memory_limit_read(const char *list, const char *root);
/* The same for processor time, in cores, rounded up. */
uint64_t core_limit_read(const char *list, const char *root);

/* Returns the memory of the machine in bytes, or UINT64_MAX if it is unknown. */
uint64_t memory_of_machine(void);

/* Chooses the size of the block cache if that is 0 ("auto"). Then shrinks the store's default sizes
 * so that they fit into half of the memory `limit`, and returns true. Returns false and shrinks
 * nothing if they fit already, or if the operator has chosen: memory_budget is set, or a size
 * exceeds its default. */
bool memory_budget_fit(uint64_t limit, struct varve_options *options);

/* Returns the budget for request bodies in flight, or for responses. It is `asked`, reduced to fit
 * the memory `limit`, but not below `least`. If `asked` exceeds the default, it is not reduced. */
size_t memory_budget_in_flight(uint64_t limit, size_t asked, size_t least);

/* The defaults that follow the machine. */
struct machine_defaults {
    size_t workers; /* also the number of malloc arenas */
    size_t compaction_workers;
    bool keep_large_buffers;
};
/* Chooses the defaults for a machine with `cores` cores. `limit` is the process's memory, and
 * `store_budget` the setting memory_budget or 0, in bytes. */
struct machine_defaults machine_defaults_choose(size_t cores, uint64_t limit, size_t store_budget);

#endif
