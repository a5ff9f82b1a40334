/*
 * programs/cli/cluster/nodes.h: the nodes of one cluster or group. A view is the response to GET
 * /cluster: what one node knows of its cluster. Failures are stored in the client.
 */
#ifndef PROGRAMS_CLI_CLUSTER_NODES_H
#define PROGRAMS_CLI_CLUSTER_NODES_H

#include "client/nodes.h"
#include "programs/cli/api_request.h"
#include "programs/cli/output.h"

/* Asks one of `nodes` after the other for its view, until one is ready: a node that is not ready
 * may be out of date. If none is ready, the last view that was received is the result. The caller
 * releases `*ret_view`, also after a failure. */
MUST_CHECK enum varve_status view_read(struct varve_client *client, struct nodes *nodes,
                                       json_t **ret_view);
/* Whether the node that has sent the view is ready to serve requests. */
bool view_is_ready(json_t *view);
/* Prints the view as a table of nodes, followed by any problems. `kind` is "cluster" or "group". */
void view_print(json_t *view, const char *kind);
/* Returns the exit status of `varve cluster status` for a cluster with this view. CLI_CONDITION: it
 * serves requests, but a node or a member of etcd is missing. CLI_REFUSED: the node is not ready,
 * or has met another cluster with the same name. */
enum cli_exit view_exit_status(json_t *view);

/* The subcommands init, remove-node and raise-format. They print what they have done. */
MUST_CHECK enum varve_status cli_cluster_init(struct varve_client *client);
MUST_CHECK enum varve_status cli_cluster_remove_node(struct varve_client *client, const char *name);
MUST_CHECK enum varve_status cli_cluster_raise_format(struct varve_client *client);

#endif
