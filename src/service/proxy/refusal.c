/* The transaction has recorded the reason in the request's routing; this file turns that into a
 * problem for the client. */
#include "service/proxy/refusal.h"

#include "service/state/node.h"
#include "shards/shards.h"
#include "json/jansson_tree.h"

/* Sends the problem that is set, with further members, which it takes over. NULL: out of memory. */
static enum exchange_outcome refuse_with_members(struct exchange *exchange, json_t *members)
{
    exchange->problem.members = members;
    if (members == NULL)
        return exchange_fail(exchange, status_raise(VARVE_NO_MEMORY));
    return exchange_refuse(exchange);
}

/* Responds with 421 wrong_group, and names the right group and the URLs of its nodes. That is the
 * owner of the request's slot, or else the group that the request itself names. */
static enum exchange_outcome redirect(struct exchange *exchange)
{
    struct shards *shards = exchange->loop->service->shards;
    const struct routing *routing = &exchange->work.routing;
    const bool has_slot = routing->refusal == REFUSAL_WRONG_GROUP;
    struct shard shard;
    enum varve_status status;
    if (has_slot)
        status = shards_locate(shards, routing->slot, &shard);
    else
        status = shards_find(shards, routing->group, &shard);
    if (status != VARVE_OK) /* not found: the map has just changed, so the client should retry */
        return exchange_fail(exchange, status == VARVE_NOT_FOUND ? VARVE_BUSY : status);

    shards_count_redirect(shards);
    (void)problem_set(&exchange->problem, PROBLEM_WRONG_GROUP,
                      "this is group %s; send the request to group %s",
                      exchange->loop->service->config->cluster, shard.group.name);

    json_t *urls = json_array();
    for (unsigned i = 0; i < shard.group.node_count; i++)
        tree_append(&urls, tree_text(shard.group.nodes[i].url));
    json_t *members = json_object();
    if (has_slot)
        tree_set(&members, "slot", tree_uint(routing->slot));
    tree_set(&members, "group", tree_text(shard.group.name));
    tree_set(&members, "urls", urls);
    return refuse_with_members(exchange, members);
}

static enum exchange_outcome refuse_for_lost_map(struct exchange *exchange)
{
    char reason[PLACEMENT_LOSS_BYTES] = PLACEMENT_LOSS_TEXT; /* in case it has just ended */
    (void)service_describe_lost_map(exchange->loop->service, reason);
    (void)problem_set(&exchange->problem, PROBLEM_GROUP_UNAVAILABLE, "%s", reason);
    return exchange_refuse(exchange);
}

enum exchange_outcome refusal_respond(struct exchange *exchange)
{
    static const struct {
        enum problem_code code;
        const char *detail;
    } problems[] = {
        [REFUSAL_UNKNOWN_GROUP] =
            {PROBLEM_INVALID_PARAMETER,
             "\"group\" does not match any group in the map at /cluster/slots"},
        [REFUSAL_CROSS_SLOT] =
            {PROBLEM_CROSS_SLOT,
             "use the same tag in all keys, as in {user1}/name, or add group=NAME if all their "
             "slots belong to that group; nothing was applied"},
        [REFUSAL_NEEDS_GROUP] = {PROBLEM_NEEDS_GROUP,
                                 "use a prefix that includes a complete tag, as in {user1}/, or "
                                 "query each group with group=NAME"},
        [REFUSAL_WRONG_MOVE] = {PROBLEM_WRONG_MOVE, "the group's map has no move with this ID"},
        [REFUSAL_FROZEN] =
            {PROBLEM_SLOT_MOVING,
             "the key's slot is still being moved; nothing was written, so try again"},
        [REFUSAL_UNCONFIRMED] = {PROBLEM_GROUP_UNAVAILABLE,
                                 "the group has slots that are not confirmed; "
                                 "see varve cluster status"},
        [REFUSAL_RANGE_IN_MOVE] = {PROBLEM_SLOT_MOVING,
                                   "while the group is involved in a slot move, a range can be "
                                   "deleted only within a tag whose slot is not moving"},
    };
    const enum refusal refusal = exchange->work.routing.refusal;
    if (refusal == REFUSAL_MAP_LOST)
        return refuse_for_lost_map(exchange);
    if (problems[refusal].detail == NULL) /* not in the table: it belongs to another group */
        return redirect(exchange);
    (void)problem_set(&exchange->problem, problems[refusal].code, "%s", problems[refusal].detail);
    if (refusal != REFUSAL_NEEDS_GROUP)
        return exchange_refuse(exchange);

    /* The client has to ask each group, so tell it which one this is. */
    return refuse_with_members(
        exchange, json_pack("{s:s}", "group", exchange->loop->service->config->cluster));
}
