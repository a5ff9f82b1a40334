/*
 * cluster/supervision/etcd_program.h: this machine's etcd: where it is, its version, and how much
 * memory that version needs. Thread safe after the first use of the version, which varved
 * makes at its start.
 */
#ifndef CLUSTER_SUPERVISION_ETCD_PROGRAM_H
#define CLUSTER_SUPERVISION_ETCD_PROGRAM_H

#include <jansson.h>
#include <limits.h>

#include "base/status.h"

/* A version as one number, by which versions can be compared. */
#define ETCD_VERSION(major, minor, patch) (1000000u * (major) + 1000u * (minor) + (patch))

/* Finds the etcd that was installed with varved, or else one in PATH. VARVE_INVALID: none. */
MUST_CHECK enum varve_status etcd_find_program(char ret_path[PATH_MAX],
                                               struct varve_error *ret_error);

/* Returns its ETCD_VERSION, or 0 if it cannot be asked. The first call runs `etcd --version`. */
unsigned etcd_version(void);

/* VARVE_INVALID: it is too old for varve, or for the cluster whose response to GET /cluster is
 * `view`, which may be NULL. An etcd that cannot be asked passes, since varved may find another. */
MUST_CHECK enum varve_status etcd_check_version(const json_t *view, struct varve_error *ret_error);

/* Returns the memory that it takes once its log is full of entries of `entry_bytes`. */
uint64_t etcd_memory_bytes(size_t entry_bytes);

#endif
