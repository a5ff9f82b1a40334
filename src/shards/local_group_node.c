/* A node reaches its peers as a client, and changes its own group's map through the log. */
#include "shards/local_group_node.h"

#include <stdio.h>

#include "base/minmax.h"
#include "client/client_setup.h"

enum varve_status group_node_connect(const struct group_node *node, const char *url,
                                     uint64_t timeout_ms, struct varve_client **ret_client,
                                     struct varve_error *ret_error)
{
    const struct cluster_options *own = node->options;
    struct url own_url, peer_url;
    RETURN_UNLESS_OK(url_parse(varve_slice_str(own->peer_url), &own_url, ret_error));
    RETURN_UNLESS_OK(url_parse(varve_slice_str(url), &peer_url, ret_error));
    if (!url_may_carry_secret(&peer_url, &own_url, own->insecure))
        return error_set_path(ret_error, VARVE_INVALID, url,
                              "the token would be sent unencrypted; use https://, or set insecure");

    const struct varve_client_options options = {
        .url = url,
        .ca_file = own->peer_ca_file[0] != '\0' ? own->peer_ca_file : NULL,
        .token_file = own->peer_token_file[0] != '\0' ? own->peer_token_file : NULL,
        .timeout_ms = (uint32_t)min_u64(timeout_ms, UINT32_MAX),
        .insecure = own->insecure,
    };
    return client_open_direct(&options, node->stop_requested, ret_client, ret_error);
}

static bool copy_address(char to[SLOT_ADDRESS_BYTES], const char *address)
{
    return (size_t)snprintf(to, SLOT_ADDRESS_BYTES, "%s", address) < SLOT_ADDRESS_BYTES;
}

bool group_node_list_members(const struct group_node *node, struct slot_group *ret_group)
{
    struct cluster_node members[CLUSTER_NODES_MAX];
    const size_t count = cluster_nodes(node->cluster, members);
    *ret_group = (struct slot_group){.node_count = (unsigned)count};
    snprintf(ret_group->name, sizeof ret_group->name, "%s", node->options->name);

    bool fits = count > 0 && count <= SLOT_NODES_MAX;
    for (size_t i = 0; fits && i < count; i++)
        fits = copy_address(ret_group->nodes[i].url, members[i].url) &&
               copy_address(ret_group->nodes[i].resp, members[i].resp);
    return fits && slot_group_is_valid(ret_group);
}

enum varve_status group_node_commit(const struct group_node *node, const struct placement *current,
                                    struct slot_map *map, uint64_t *ret_revision)
{
    struct cluster_request request = {0};
    enum varve_status status = varve_batch_new(&request.write.batch);
    if (status == VARVE_OK)
        status = placement_propose(current, node->options->name, node->db, map, request.write.batch,
                                   NULL);
    if (status == VARVE_OK)
        status = cluster_submit_and_wait(node->cluster, &request);
    varve_batch_free(request.write.batch);
    if (ret_revision != NULL)
        *ret_revision = request.write.revision;
    return status;
}
