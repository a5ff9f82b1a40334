/* The node acts as a client of its own store here, and finds the groups as `varve cluster` does. */
#include "shards/broadcast.h"

#include <stdio.h>

#include "client/client_setup.h"
#include "client/shard_groups.h"

#define RESPONSE_MS 30000u /* beyond cluster_timeout: a group may also wait for its nodes */

enum varve_status broadcast_init(struct broadcast *broadcast, struct cluster *cluster,
                                 struct varve_slice authorization, struct varve_error *ret_error)
{
    const struct cluster_options *node = cluster_get_options(cluster);
    const struct varve_client_options options = {
        .url = node->peer_url,
        .ca_file = node->peer_ca_file[0] != '\0' ? node->peer_ca_file : NULL,
        .timeout_ms = (uint32_t)node->timeout_ms,
        .insecure = node->insecure};
    *broadcast = (struct broadcast){0};
    RETURN_UNLESS_OK(
        client_open_direct(&options, cluster_stop_flag(cluster), &broadcast->client, ret_error));

    struct varve_client *client = broadcast->client;
    if (client_set_authorization(client, authorization) != VARVE_OK)
        return error_no_memory(ret_error);

    /* All maps are read, because a group that was restored may not know the newer groups. A group
     * that does not respond here is listed too, and fails when it gets the request. */
    const enum varve_status refreshed = groups_refresh(client, /* asks_all */ true);
    const struct group *own = groups_find(client, node->name);
    if (own == NULL || !own->is_read || refreshed == VARVE_NO_MEMORY)
        return error_set(ret_error, VARVE_UNREACHABLE, "cannot list the groups: %s",
                         varve_client_failure(client)->text);

    for (unsigned i = 0; i < client_groups(client)->count; i++) {
        if (&client_groups(client)->at[i] != own)
            broadcast->groups[broadcast->count++] = client_groups(client)->at[i].listed.name;
    }
    return VARVE_OK;
}

void broadcast_deinit(struct broadcast *broadcast)
{
    varve_client_close(broadcast->client);
}

enum varve_status broadcast_send(struct broadcast *broadcast, const char *group,
                                 const struct broadcast_request *what, json_t **ret_response,
                                 struct varve_error *ret_error)
{
    struct varve_client *client = broadcast->client;
    *ret_response = NULL;

    /* The request names its group, in case another store has taken over the address. */
    char group_header[32 + SLOT_NAME_BYTES];
    snprintf(group_header, sizeof group_header, "X-Varve-Group: %s", group);
    struct http_request request = {.method = what->method,
                                   .wait_ms = client_timeout_ms(client) + RESPONSE_MS,
                                   .has_body = what->text.size > 0,
                                   .body = what->text,
                                   .headers = {group_header, "Content-Type: text/plain"}};
    client_use_nodes(client, &groups_find(client, group)->nodes);
    enum varve_status status = request_send(client, &request, "%s", what->target);
    if (status == VARVE_OK) {
        *ret_response = request_parse_response(client, 0);
        if (*ret_response != NULL)
            return VARVE_OK;
        status = request_unexpected_response(client);
    }

    /* Reduce the failure to "not found", "refused" (any other 4xx) or "does not serve". */
    if (status != VARVE_NOT_FOUND)
        status = varve_client_failure(client)->http_status / 100 == 4 ? VARVE_CONFLICT
                                                                      : VARVE_UNREACHABLE;
    return error_set(ret_error, status, "%s", varve_client_failure(client)->text);
}
