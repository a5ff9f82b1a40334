/* The rare paths of a node. Each function pretends only what could be true at that moment. */
#include "cluster/cluster.h"
#include "forced.h"
#include "os/clock.h"
#include "service/transaction/read_barrier.h"
#include "shards/shards.h"

/* In `until_ms` of a routing: the slot for which it will wait is not really frozen. */
#define PRETENDED_HOLD UINT64_MAX
#define HOLD_MS_MAX 60000 /* for a request that meets a real move afterwards */

/*
 * Barriers.
 */

WRAP(barrier_check_expiry);
enum varve_status __wrap_barrier_check_expiry(struct varve_db *db, struct work *work,
                                              uint64_t expires_at_ms)
{
    const uint64_t long_ago_ms = 1;
    if (work->barrier_expiry != 0 && is_forced(KEY_IS_DUE))
        expires_at_ms = long_ago_ms;
    return __real_barrier_check_expiry(db, work, expires_at_ms);
}

WRAP(cluster_submit);
void __wrap_cluster_submit(struct cluster *cluster, struct cluster_request *requests,
                           uint64_t token_generation)
{
    struct varve_write_request *list = &requests->write;
    for (struct varve_write_request **link = &list; *link != NULL;) {
        if (token_generation != CLUSTER_NO_TOKEN && is_forced(TOKENS_HAVE_CHANGED))
            refuse_request(link, VARVE_MOVED);
        else
            link = &(*link)->next;
    }
    if (list != NULL)
        __real_cluster_submit(cluster, cluster_request_of(list), token_generation);
}

/*
 * The map of slots.
 */

static enum varve_status refuse_key(struct routing *routing, enum refusal refusal)
{
    routing->refusal = refusal;
    return VARVE_MOVED;
}

WRAP(routing_confirm);
enum varve_status __wrap_routing_confirm(struct routing *routing, struct varve_db *db)
{
    if (is_forced(MAP_HAS_CHANGED))
        return refuse_key(routing, REFUSAL_OUTDATED);
    return __real_routing_confirm(routing, db);
}

WRAP(routing_check_key);
enum varve_status __wrap_routing_check_key(struct routing *routing, struct varve_slice key,
                                           bool writes)
{
    RETURN_UNLESS_OK(__real_routing_check_key(routing, key, writes));
    if (routing->placement == NULL) /* the store is not sharded */
        return VARVE_OK;

    /* A barrier brings the map up to date. A request that is forwarded or stale waits for none. */
    const struct work *work = container_of(routing, struct work, routing);
    if (!work->has_barrier && !work->reads_stale && !routing->may_forward &&
        is_forced(MAP_IS_BEHIND))
        return refuse_key(routing, REFUSAL_WRONG_GROUP);

    /* Only once for a request, or one with many keys would never get through. */
    if (writes && routing->until_ms == 0 && is_forced(SLOT_IS_FROZEN)) {
        routing->until_ms = PRETENDED_HOLD;
        return refuse_key(routing, REFUSAL_FROZEN);
    }
    return VARVE_OK;
}

WRAP(shards_hold);
void __wrap_shards_hold(struct shards *shards, struct routing *routing,
                        struct varve_write_request *request)
{
    if (routing->until_ms != PRETENDED_HOLD) {
        __real_shards_hold(shards, routing, request);
        return;
    }
    routing->until_ms = monotonic_ms() + HOLD_MS_MAX;
    deliver_request(request, VARVE_OK);
}
