/*
 * programs/cli/cluster/groups.h: changes which groups a sharded store has. Each group is a cluster,
 * and keeps a map that says which group owns each slot. Failures are stored in the client.
 */
#ifndef PROGRAMS_CLI_CLUSTER_GROUPS_H
#define PROGRAMS_CLI_CLUSTER_GROUPS_H

#include "client/shard_groups.h"

/* Reads the maps of all groups. Fails unless each slot has an owner and all groups respond. Only
 * removed groups need not, and the one named `may_be_down`; "" names none. */
MUST_CHECK enum varve_status cli_cluster_read_maps(struct varve_client *client,
                                                   const char *may_be_down);

/* Reads all maps, and prints how many slots each group has. */
MUST_CHECK enum varve_status cli_cluster_print_groups(struct varve_client *client);

/* Makes separate clusters the groups of one sharded store, in which the first has all slots. Each
 * of `urls` names the nodes of one cluster, and the client must be one of the first. Sets
 * `*ret_has_keys` if the store has any. */
MUST_CHECK enum varve_status cli_cluster_shard(struct varve_client *client, int count, char **urls,
                                               bool *ret_has_keys);
/* Adds the empty clusters at `urls` to the store, as groups without slots. For those that are
 * groups of the store already, updates the addresses in all maps. */
MUST_CHECK enum varve_status cli_cluster_add(struct varve_client *client, int count, char **urls);
/* Removes a group that has no slots from the maps of the others. It may be down. */
MUST_CHECK enum varve_status cli_cluster_remove(struct varve_client *client, const char *name);

/* Lets a group serve its unconfirmed slots. After a restore, a group's slots are unconfirmed until
 * all other groups have said that they do not own them; this ignores groups that do not respond.
 * With `drop`, the group gives up the slots that other groups claim. VARVE_BUSY: some slots are
 * still unconfirmed. */
MUST_CHECK enum varve_status cli_cluster_confirm(struct varve_client *client, const char *name,
                                                 bool drop);
/* Gives the slots from `first` to `last`, which have no owner, to a group. They begin as
 * unconfirmed: the group serves them once all other groups have said that they do not own them. */
MUST_CHECK enum varve_status cli_cluster_assign(struct varve_client *client, unsigned first,
                                                unsigned last, const char *name);

#endif
