/* cluster/README.md describes the parts of a node. This file only connects them to the server. */
#include "service/node_lifecycle.h"

#include <stdio.h>
#include <string.h>

#include "cluster/cluster.h"
#include "cluster/supervision/members.h"
#include "cluster/transfer/snapshot_transfer.h"
#include "os/system_info.h"
#include "service/config/current_settings.h"
#include "service/config/machine_limits.h"
#include "service/state/node.h"
#include "service/tokens/managed_tokens.h"
#include "shards/shards.h"
#include "transport/url.h"

enum varve_status node_lifecycle_create(struct node_lifecycle *node, struct service *service,
                                        bool adapts_entries, struct varve_error *ret_error)
{
    if (!config_is_node(service->config))
        return VARVE_OK;
    node->end = (struct varve_error){0}; /* an earlier server of this process may have set these */
    node->has_lost_member = false;

    /* The supervisor of etcd outlives this server, so it must not borrow the server's settings. */
    if (node->members == NULL)
        node->config = *service->config;
    struct cluster_options options = settings_of_cluster(&node->config, node->credentials);
    options.log = node->log;
    options.adapts_entries = adapts_entries;
    options.changed = node->changed;
    options.context = node->context;
    options.tokens.first = buf_slice(&service->managed.text);
    options.tokens.take = managed_tokens_take;
    options.tokens.context = service;
    RETURN_UNLESS_OK(cluster_check(&options, ret_error));

    /* A node with too little memory still starts, because its cluster may need its vote. */
    struct varve_error shortage = {0};
    if (options.runs_etcd && machine_check_node_memory(service->config, memory_limit_of_process(),
                                                       &shortage) != VARVE_OK)
        logger_print(service->logger, VARVE_LOG_WARNING, "%s", shortage.text);

    /* A server that follows a failed one in this process reuses the membership, so that etcd keeps
     * running. */
    if (node->members == NULL)
        RETURN_UNLESS_OK(members_new(&options, &node->members, ret_error));

    options.members = service->members = node->members;
    options.resp = service->resp_address;
    RETURN_UNLESS_OK(cluster_new(&options, &service->cluster, ret_error));
    cluster_set_settings(service->cluster, settings_to_compare(service->loaded));
    if (shards_new(service->cluster, &options, &service->shards) != VARVE_OK)
        return error_no_memory(ret_error);
    return VARVE_OK;
}

void node_lifecycle_advertise_resp(struct service *service, const char *address)
{
    const char *port = strrchr(address, ':'); /* a Unix socket has none */
    struct url own;
    if (!service_is_node(service) || port == NULL ||
        url_parse(varve_slice_str(service->config->peer_url), &own, NULL) != VARVE_OK ||
        own.port == 0)
        return;
    const int size = (int)(strrchr(own.authority, ':') - own.authority);
    snprintf(service->resp_address, sizeof service->resp_address, "%.*s%s", size, own.authority,
             port);
}

enum varve_status node_lifecycle_start_member(struct node_lifecycle *node,
                                              struct varve_error *ret_error)
{
    return node->members != NULL ? members_start(node->members, ret_error) : VARVE_OK;
}

enum varve_status node_lifecycle_open_store(struct service *service,
                                            const struct varve_options *options,
                                            struct varve_db **ret_db, struct varve_error *ret_error)
{
    return cluster_open(service->cluster, options, ret_db, ret_error);
}

enum varve_status node_lifecycle_start_shards(struct service *service)
{
    return service->shards != NULL ? shards_start(service->shards, service_db(service)) : VARVE_OK;
}

const char *node_lifecycle_unready_state(struct service *service)
{
    if (!service_is_node(service))
        return NULL;
    const enum cluster_state state = cluster_state(service->cluster);
    return state != CLUSTER_READY ? cluster_state_name(state) : NULL;
}

bool node_lifecycle_is_cut_off(struct service *service)
{
    return service_is_node(service) && cluster_state(service->cluster) == CLUSTER_CUT_OFF;
}

bool node_lifecycle_has_ended(struct node_lifecycle *node, struct service *service)
{
    if (!service_is_node(service))
        return false;
    if (members_end_reason(node->members, &node->end) == VARVE_OK)
        return cluster_end_reason(service->cluster, &node->end) != VARVE_OK;

    /* The thread that opens the store may be waiting for the lost member, so interrupt it. */
    node->has_lost_member = true;
    cluster_stop(service->cluster);
    return true;
}

void node_lifecycle_note_failure(struct node_lifecycle *node, const struct varve_error *error)
{
    if (node->members == NULL || !config_runs_etcd(&node->config) || node->has_lost_member ||
        !status_is_damage(error->status))
        return;
    snprintf(node->failure, sizeof node->failure,
             "this node has closed its store and is running only etcd: %s; fix the cause and "
             "restart the node, or replace its store with `varve-tool cluster join --again`",
             error->text[0] != '\0' ? error->text : varve_status_text(error->status));
}

void node_lifecycle_join(struct service *service)
{
    if (service->shards != NULL)
        shards_join(service->shards);
    if (service->cluster != NULL)
        cluster_join(service->cluster);
}

void node_lifecycle_free_parts(struct service *service)
{
    shards_free(service->shards);
    cluster_free(service->cluster);
}

enum varve_status node_lifecycle_discard_store(const struct node_lifecycle *node,
                                               struct varve_error *ret_error)
{
    return snapshot_transfer_discard_store(node->config.data_dir, ret_error);
}

void node_lifecycle_deinit(struct node_lifecycle *node)
{
    members_free(node->members);
}
