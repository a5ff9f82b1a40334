/*
 * service/config/machine_limits.h: finds the cores, memory and file descriptors that the process
 * may use, from which the "auto" settings are computed. Each call asks the kernel. Thread safe.
 */
#ifndef SERVICE_CONFIG_MACHINE_LIMITS_H
#define SERVICE_CONFIG_MACHINE_LIMITS_H

#include "service/config/auto_settings.h"
#include "service/config/config.h"

/* The largest entries that this machine's etcd has the memory for. If the operator runs etcd, its
 * memory is not known, so they are small. */
size_t machine_entry_bytes(const struct service_config *config);

/* VARVE_INVALID: `memory` bytes are too few for a node with these settings and this machine's etcd.
 * The error names both numbers. */
MUST_CHECK enum varve_status machine_check_node_memory(const struct service_config *config,
                                                       uint64_t memory,
                                                       struct varve_error *ret_error);

/* Raises the process's limit on open files as far as it may, and returns all its limits. */
struct machine_limits machine_claim_limits(const struct service_config *config);

#endif
