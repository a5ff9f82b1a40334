/*
 * programs/cli/cluster.h: the parts of varve cluster. Failures are stored in the client.
 */
#ifndef PROGRAMS_CLI_CLUSTER_H
#define PROGRAMS_CLI_CLUSTER_H

#include <jansson.h>

#include "client/groups.h"
#include "programs/cli/command.h"

static inline const char *member_text(json_t *object, const char *name)
{
    const char *text = json_string_value(json_object_get(object, name));
    return text != NULL ? text : "";
}

#define JOINED_BYTES 1024u
/* Joins the strings of a member that is an array, as far as they fit. Returns `ret_text`. */
static inline const char *member_joined(json_t *object, const char *name, const char *separator,
                                        char ret_text[JOINED_BYTES])
{
    const json_t *array = json_object_get(object, name);
    ret_text[0] = '\0';
    for (size_t i = 0; json_is_string(json_array_get(array, i)); i++) {
        const size_t used = strlen(ret_text);
        snprintf(ret_text + used, JOINED_BYTES - used, "%s%s", i > 0 ? separator : "",
                 json_string_value(json_array_get(array, i)));
    }
    return ret_text;
}

static inline bool view_is_ready(json_t *view)
{
    return strcmp(member_text(view, "state"), "ready") == 0;
}

/* cluster_nodes.c: the nodes of one cluster or group. A view is a response to GET /cluster. */

/* Prints the view as a table, with what is wrong below it. `kind` is "cluster" or "group". */
void cluster_print_view(json_t *view, const char *kind);
/* CLI_CONDITION: it serves, but a node or a member of etcd is missing. CLI_REFUSED: it does not. */
enum cli_exit cluster_health_of(json_t *view);

/* These print what they have done. */
MUST_CHECK enum varve_status cluster_init(struct varve_client *client);
MUST_CHECK enum varve_status cluster_remove_one(struct varve_client *client, const char *name);
MUST_CHECK enum varve_status cluster_raise(struct varve_client *client);

/* cluster_groups.c: which groups a store has. */

/* Reads GET /cluster from a node that is ready, if there is one: the others know only the past.
 * The caller releases `*ret_view`, also after a failure. */
MUST_CHECK enum varve_status cluster_read_view(struct varve_client *client, struct nodes *nodes,
                                               json_t **ret_view);
/* Reads the maps of all groups. Fails unless each slot has an owner and all groups respond, except
 * perhaps the one named `spared`. */
MUST_CHECK enum varve_status cluster_read_maps(struct varve_client *client, const char *spared);

/* Each of `urls` names the nodes of one group. */
MUST_CHECK enum varve_status cluster_shard(struct varve_client *client, int count, char **urls);
MUST_CHECK enum varve_status cluster_add(struct varve_client *client, const char *urls);
MUST_CHECK enum varve_status cluster_remove(struct varve_client *client, const char *name);
/* Confirms the group's slots that no group claims which responds. With `drops` it gives up the
 * rest. */
MUST_CHECK enum varve_status cluster_confirm(struct varve_client *client, const char *name,
                                             bool drops);
/* Gives slots that no group claims to this one, as unconfirmed slots. */
MUST_CHECK enum varve_status cluster_assign(struct varve_client *client, unsigned first,
                                            unsigned last, const char *name);

/* cluster_move.c: which slots they have. These print what they have done. */

/* Starts the move and waits for its end, or with --abort undoes it. */
MUST_CHECK enum varve_status cluster_move(struct cli *cli, unsigned first, unsigned last);
MUST_CHECK enum varve_status cluster_rebalance(struct cli *cli);

#endif
