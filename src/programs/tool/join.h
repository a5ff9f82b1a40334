/*
 * programs/tool/join.h: `varve-tool secure`, and the actions of `cluster` that change this
 * machine's service. Each prints what it does and why it fails, and returns an enum tool_exit.
 */
#ifndef PROGRAMS_TOOL_JOIN_H
#define PROGRAMS_TOOL_JOIN_H

#include "programs/tool/tool.h"

enum cluster_flag {
    CLUSTER_FLAG_NAME,
    CLUSTER_FLAG_ADDRESS,
    CLUSTER_FLAG_SECRET_FILE,
    CLUSTER_FLAG_TIMEOUT,
    CLUSTER_FLAG_AGAIN,
    CLUSTER_FLAG_YES,
    CLUSTER_FLAG_CLUSTER,
    CLUSTER_FLAG_CONFIG,
    CLUSTER_FLAG_HOSTS,
    CLUSTER_FLAG_ACCEPT_DATA_LOSS,
    CLUSTER_FLAG_FROM,
    CLUSTER_FLAG_UNTIL,
    CLUSTER_FLAG_HISTORY,
    CLUSTER_FLAG_ABOVE,
    CLUSTER_FLAG_KEY_FILE,
    CLUSTER_FLAG_COUNT
};

/* `values` has an element for each enum cluster_flag. `host` is NULL for init. */
int join_run_init(const char *host, const struct flag_value *values);
int join_run_join(const char *host, const struct flag_value *values);
int join_run_secure(const struct flag_value *values);
int join_run_leave(const struct flag_value *values);

/* Takes the closed store of a node out of its cluster, so that a single server can open it. Removes
 * its checkpoints, and puts the data of its etcd aside. VARVE_INVALID: it belongs to no cluster, or
 * the path does not end with its name. Also fails like varve_replica_leave. */
MUST_CHECK enum varve_status join_leave_store(const char *path, struct varve_error *ret_error);

#endif
