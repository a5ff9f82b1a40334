/*
 * programs/cli/cluster/held_locks.h: finds locks under /raw/ that sharding would rename. Such a
 * lock would no longer keep anybody out. service/routes/terraform_locks.c explains the names.
 */
#ifndef PROGRAMS_CLI_CLUSTER_HELD_LOCKS_H
#define PROGRAMS_CLI_CLUSTER_HELD_LOCKS_H

#include "client/nodes.h"

/* Reads the names of all keys of the unsharded store at `nodes`. Returns VARVE_CONFLICT if one of
 * them is such a lock. Failures are stored in the client. */
MUST_CHECK enum varve_status held_locks_check(struct varve_client *client, struct nodes *nodes);

#endif
