/*
 * service/config/auto_settings.h: replaces each setting that is "auto" by a number that fits the
 * machine. A number that the operator has set stays, unless the process lacks the file descriptors
 * for it. This file asks the kernel nothing (machine_limits.h does), and enforces nothing. The rest
 * of the service sees only the values in effect, which are also what /stats shows. --print-config
 * and the log messages for a reload show the settings as they were written. Thread safe.
 */
#ifndef SERVICE_CONFIG_AUTO_SETTINGS_H
#define SERVICE_CONFIG_AUTO_SETTINGS_H

#include <stddef.h>
#include <stdint.h>

#include "os/log.h"
#include "service/config/config.h"

/* What the process may use of its machine. */
struct machine_limits {
    size_t cores;
    uint64_t memory_bytes; /* without the part of a node's etcd; UINT64_MAX: not known */
    size_t files;          /* descriptors */
};

/* A machine on which nothing is short. */
#define MACHINE_AMPLE ((struct machine_limits){1, UINT64_MAX, 65536})

/* Gives all settings but etcd_entry_bytes the values that a starting server uses. Warns in `log` if
 * too few descriptors lower a limit, or if what the operator has set exceeds the memory. */
void auto_settings_resolve(struct service_config *config, const struct machine_limits *machine,
                           const struct log *log);
/* The same for the settings that a reload can change. The others must be resolved already. */
void auto_settings_resolve_reloadable(struct service_config *config,
                                      const struct machine_limits *machine, const struct log *log);

/* Returns how many connections are accepted beyond max_connections of a resolved `config`, only to
 * send them a 503. A reload does not change that. */
size_t auto_settings_extra_connections(const struct service_config *config,
                                       const struct machine_limits *machine);

/* Returns the most memory that the transaction of one request may take. A quota lets a single
 * request exceed its limit, and a Redis transaction can take ten times the size of its commands. */
static inline size_t auto_settings_transaction_bytes(const struct machine_limits *machine)
{
    return machine->memory_bytes / 4;
}

/* The numbers of threads that follow the machine, and how their memory is managed. */
struct machine_defaults {
    size_t workers; /* also the number of malloc arenas */
    size_t compaction_workers;
    bool keep_large_buffers;
    size_t loops; /* event loops for each port, if there are enough descriptors */
};
/* Chooses them. `store_budget` is the setting memory_budget in bytes, or 0 for "auto". */
struct machine_defaults machine_defaults_choose(const struct machine_limits *machine,
                                                size_t store_budget);

#endif
