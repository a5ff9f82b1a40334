/* Each function passes the call on to the cluster or the shards, if this server is a node. */
#include "service/state/node.h"

#include "cluster/cluster.h"
#include "service/transaction/transaction.h"
#include "shards/shards.h"

/* Writes and barriers */

void service_submit(struct service *service, struct cluster_request *list, enum work_place place,
                    uint64_t token_generation)
{
    if (!service_is_node(service)) {
        transaction_submit(service_db(service), &list->write, place);
        return;
    }
    if (place != WORK_ON_LOOP)
        list->write.next = NULL; /* only an event loop submits more than one write */
    cluster_submit(service->cluster, list, token_generation);
}

enum varve_status service_wait_for_barrier(struct service *service)
{
    struct cluster_request barrier = {0};
    if (!service_is_node(service))
        return VARVE_OK;
    return cluster_submit_and_wait(service->cluster, &barrier);
}

bool service_has_lost_with_priority(struct service *service, uint32_t conflicts)
{
    return service_is_node(service) && cluster_has_lost_with_priority(service->cluster, conflicts);
}

/* The node's state */

bool service_is_joining(struct service *service)
{
    return service_is_node(service) && cluster_state(service->cluster) < CLUSTER_READY;
}

bool service_is_unready_node(struct service *service)
{
    return service_is_node(service) && cluster_state(service->cluster) != CLUSTER_READY;
}

bool service_may_lack_tokens(struct service *service, const struct settings *settings)
{
    if (!service_is_node(service))
        return false;
    return service->failure != NULL || cluster_state(service->cluster) != CLUSTER_READY ||
           settings != atomic_load(&service->settings_now);
}

uint64_t service_out_of_space_ms(struct service *service)
{
    return service_is_node(service) ? cluster_out_of_space_ms(service->cluster) : 0;
}

void service_stop_node(struct service *service)
{
    if (service_is_node(service))
        cluster_stop(service->cluster);
}

/* Slots */

enum varve_status service_route(struct service *service, struct work *work)
{
    if (!service_is_node(service))
        return VARVE_OK;
    return routing_begin(&work->routing, shards_placements(service->shards), service_db(service));
}

void service_wait_for_slot(struct service *service, struct work *work,
                           struct varve_write_request *write)
{
    shards_hold(service->shards, &work->routing, write);
}

void service_expect_map(struct service *service, struct varve_slice peer)
{
    if (service_is_node(service))
        placements_expect_map(shards_placements(service->shards), peer);
}

bool service_describe_lost_map(struct service *service, char ret_text[PLACEMENT_LOSS_BYTES])
{
    return service_is_node(service) && placements_describe_loss(shards_placements(service->shards),
                                                                service_db(service), ret_text);
}
