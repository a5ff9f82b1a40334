/*
 * service/config/machine.h: what the settings that are "auto" mean on this machine. Each call asks
 * the kernel. Thread safe.
 */
#ifndef SERVICE_CONFIG_MACHINE_H
#define SERVICE_CONFIG_MACHINE_H

#include "service/config/budgets.h"
#include "service/config/config.h"

/* The number of event loops of each port. */
size_t machine_loop_count(const struct service_config *config);

/* The largest entries that this machine's etcd has the memory for. If the operator runs etcd, its
 * memory is not known, so they are small. */
size_t machine_entry_bytes(const struct service_config *config);

/* The bytes of memory that the process may use beside its etcd; UINT64_MAX: not known. */
uint64_t machine_memory_limit(const struct service_config *config);

struct machine_defaults machine_defaults_of(const struct service_config *config);

#endif
