/*
 * programs/tool/setup_commands.h: `varve-tool secure`, and the actions of `cluster` that change
 * this machine's service. Each prints what it does and why it fails, and returns an enum tool_exit.
 */
#ifndef PROGRAMS_TOOL_SETUP_COMMANDS_H
#define PROGRAMS_TOOL_SETUP_COMMANDS_H

#include "programs/tool/setup_steps.h"

/* `values` has an element for each enum cluster_flag. `host` is NULL for init. */
int setup_run_init(const char *host, const struct flag_value *values);
int setup_run_join(const char *host, const struct flag_value *values);
int setup_run_secure(const struct flag_value *values);
int setup_run_leave(const struct flag_value *values);

/* Takes the closed store of a node out of its cluster, so that a single server can open it. Removes
 * its checkpoints, and puts the data of its etcd aside. VARVE_INVALID: it belongs to no cluster, or
 * the path does not end with its name. Also fails like varve_replica_leave. */
MUST_CHECK enum varve_status setup_leave_store(const char *path, struct varve_error *ret_error);

#endif
