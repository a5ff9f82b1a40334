/*
 * programs/cli/cluster/move.h: moves slots between the groups of a sharded store. The functions
 * print what they have done. Failures are stored in the client.
 */
#ifndef PROGRAMS_CLI_CLUSTER_MOVE_H
#define PROGRAMS_CLI_CLUSTER_MOVE_H

#include "programs/cli/command.h"

/* Moves the slots from `first` to `last` to the group in --to, and waits until that is done. With
 * --abort, undoes that move instead. */
MUST_CHECK enum varve_status cli_cluster_move(struct cli *cli, unsigned first, unsigned last);
/* Moves slots, one range at a time, until all groups have equal shares. The groups in --empty get
 * none. */
MUST_CHECK enum varve_status cli_cluster_rebalance(struct cli *cli);

#endif
