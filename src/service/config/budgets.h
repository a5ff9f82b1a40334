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

#include "os/system.h"

/* Connections over the limit that are accepted only to send them a 503. */
#define FILE_BUDGET_REFUSED 64u

struct file_budget {
    size_t tables;      /* table files that the store may keep open */
    size_t connections; /* open connections, including those that only get a 503 */
};

/* Returns for how many tables the store competes with connections, if `tables` are configured.
 * For 0 ("auto") that is 4,000; any more get only descriptors that are left over. */
size_t file_budget_tables_needed(size_t tables);

/* Divides `files` descriptors for a server with `loops` event loops. `connections` and `tables` are
 * the configured limits; `tables` may be 0 ("auto"). */
struct file_budget file_budget_divide(size_t files, size_t loops, size_t connections,
                                      size_t tables);

/* Returns how many connections can be served if `asked` are configured and `files` descriptors are
 * available. If `files` is 0, descriptors are unlimited. */
size_t file_budget_served(size_t files, size_t asked);
/* Returns how many connections are accepted in addition to `served`, only to send them a 503. */
size_t file_budget_refused(size_t files, size_t served);

/* The next functions divide the memory that the process may use, which os/system.h finds. This file
 * does not enforce the budgets. */

/* Chooses the size of the block cache if that is 0 ("auto"). Then fits the store into the memory
 * `limit` with options_shrink_defaults, and returns its result. varve_open would do that too, but
 * it does not know that a node shares its memory with etcd. */
bool memory_budget_fit(uint64_t limit, struct varve_options *options);

/* Returns the budget for request bodies in flight, or for responses. It is `asked`, reduced to fit
 * the memory `limit`, but not below `least`. If `asked` exceeds the default, it is not reduced. */
size_t memory_budget_in_flight(uint64_t limit, size_t asked, size_t least);

/* Returns how many connections fit the memory `limit` if `asked` are configured. Only the default
 * is reduced, and only below 1.5 GiB. If `limit` is 0, it is unknown. */
size_t memory_budget_connections(uint64_t limit, size_t asked);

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
