/*
 * varve cluster shard, add, remove, confirm and assign. Only the last two change a group's own
 * slots once it has a map. Each can be run again after it has failed halfway.
 */
#include "programs/cli/cluster/groups.h"

#include <stdlib.h>
#include <string.h>

#include "programs/cli/cluster/nodes.h"
#include "programs/cli/token.h"

enum varve_status cli_cluster_read_maps(struct varve_client *client, const char *may_be_down)
{
    enum varve_status status = groups_refresh(client, true);
    for (unsigned i = 0; status == VARVE_OK && i < client->groups->count; i++) {
        struct group *group = &client->groups->at[i];
        if (!group->is_read && strcmp(group->listed.name, may_be_down) != 0)
            status = group_read(client, group); /* says why */
    }
    return status;
}

static bool copy_text(char *to, size_t size, json_t *object, const char *name)
{
    return (size_t)snprintf(to, size, "%s", member_text(object, name)) < size;
}

/* Asks the nodes at `urls` for the name and the addresses of their group. */
static enum varve_status introduce(struct varve_client *client, const char *urls,
                                   struct slot_group *ret_listed)
{
    struct varve_error error = {0};
    struct nodes nodes = {0};
    json_t *view = NULL;
    enum varve_status status = nodes_add(&nodes, client, urls, &error);
    status = status == VARVE_OK ? view_read(client, &nodes, &view)
                                : request_fail(client, status, "%s", error.text);

    json_t *list = json_object_get(view, "nodes");
    *ret_listed = (struct slot_group){.node_count = (unsigned)json_array_size(list)};
    bool fits = json_array_size(list) <= SLOT_NODES_MAX &&
                copy_text(ret_listed->name, SLOT_NAME_BYTES, view, "cluster");
    for (unsigned i = 0; fits && i < ret_listed->node_count; i++) {
        struct slot_node *node = &ret_listed->nodes[i];
        fits = copy_text(node->url, sizeof node->url, json_array_get(list, i), "url") &&
               copy_text(node->resp, sizeof node->resp, json_array_get(list, i), "resp");
    }

    if (status == VARVE_OK &&
        (strcmp(member_text(view, "state"), "ready") != 0 || ret_listed->node_count == 0))
        status = request_fail(client, VARVE_BUSY, "%s is not ready", urls);
    else if (status == VARVE_OK && !fits)
        status = request_fail(client, VARVE_TOO_LARGE,
                              "%s: a group has at most %u nodes, with URLs of at most %u bytes",
                              urls, SLOT_NODES_MAX, SLOT_ADDRESS_BYTES - 1);
    json_decref(view);
    buf_deinit(&nodes.urls);
    return status;
}

static enum varve_status note_key(void *context, const struct varve_client_item *item)
{
    *(bool *)context = true;
    return VARVE_OK;
}

/* Reads the group's map. If it has none, looks for a key instead. */
static enum varve_status inspect(struct varve_client *client, struct group *group,
                                 bool *ret_has_keys)
{
    const struct varve_client_range first = {.limit = 1, .keys_only = true, .paged = true};
    *ret_has_keys = false;
    enum varve_status status = group_read(client, group);
    if (status == VARVE_OK || client->failure.http_status != 404)
        return status;
    group->map_revision = 0;
    client->nodes = &group->nodes;
    status = varve_client_range(client, &first, note_key, ret_has_keys, NULL);
    client->nodes = &client->named;
    return status;
}

static enum varve_status give_map(struct varve_client *client, struct group *group,
                                  const struct slot_map *map)
{
    if (group->map == NULL)
        group->map = malloc(sizeof *map);
    if (group->map == NULL)
        return request_no_memory(client);
    const struct slot_set unconfirmed = group->is_read ? group->map->unconfirmed : map->unconfirmed;
    *group->map = *map;
    group->map->unconfirmed = unconfirmed;
    return group_write(client, group);
}

/* varve cluster shard */

static void deal_slots(struct slot_map *map, bool is_even)
{
    for (unsigned slot = 0; slot < SLOT_COUNT; slot++)
        map->owners[slot] = (uint8_t)(is_even ? slot * map->group_count / SLOT_COUNT : 0);
}

/* Whether the group's map may be from an earlier attempt that wanted `map`. */
static bool is_first_map(const struct slot_map *map, const struct slot_map *found)
{
    bool is_same = found->group_count == map->group_count && found->move.phase == SLOT_NO_MOVE &&
                   memcmp(found->owners, map->owners, SLOT_COUNT) == 0;
    for (unsigned i = 0; is_same && i < map->group_count; i++)
        is_same = strcmp(found->groups[i].name, map->groups[i].name) == 0;
    return is_same;
}

/* The first group gets its map first, and so decides how the slots are divided: evenly, or all to
 * itself if it has keys. */
static enum varve_status plan_slots(struct varve_client *client, struct slot_map *map)
{
    for (unsigned i = 0; i < map->group_count; i++) {
        struct group *group = groups_find(client, map->groups[i].name);
        bool has_keys = false;
        enum varve_status status = inspect(client, group, &has_keys);
        if (status != VARVE_OK)
            return status;
        if (i == 0)
            deal_slots(map, group->is_read ? group->map->owners[SLOT_COUNT - 1] != 0 : !has_keys);
        if (i > 0 && has_keys)
            return request_fail(client, VARVE_INVALID,
                                "group %s has keys; all groups but the first must be empty",
                                group->listed.name);
        if (group->is_read && !is_first_map(map, group->map))
            return request_fail(client, VARVE_EXISTS,
                                "group %s is sharded already; varve cluster add adds a group",
                                group->listed.name);
    }
    return VARVE_OK;
}

/* Gives the first group's tokens to the others. */
static enum varve_status share_tokens(struct varve_client *client, const struct slot_map *map)
{
    enum varve_status status = VARVE_OK;
    for (unsigned i = 1; status == VARVE_OK && i < map->group_count; i++)
        status = token_share(client, groups_find(client, map->groups[0].name),
                             groups_find(client, map->groups[i].name));
    return status;
}

enum varve_status cli_cluster_shard(struct varve_client *client, int count, char **urls)
{
    struct slot_map *map = calloc(1, sizeof *map);
    if (map == NULL)
        return request_no_memory(client);

    enum varve_status status = VARVE_OK;
    for (int i = 0; status == VARVE_OK && i < count; i++) {
        struct slot_group listed;
        struct group *group = NULL;
        status = introduce(client, urls[i], &listed);
        if (status == VARVE_OK && slot_map_find(map, varve_slice_str(listed.name)) >= 0)
            status = request_fail(client, VARVE_INVALID,
                                  "two of the URLs belong to a group named %s", listed.name);
        if (status == VARVE_OK)
            status = groups_set(client, &listed, &group);
        if (status == VARVE_OK)
            map->groups[map->group_count++] = listed; /* groups_set limits their number */
    }

    /* A group that has its map got it from an earlier attempt, as plan_slots checks. */
    if (status == VARVE_OK)
        status = plan_slots(client, map);
    if (status == VARVE_OK)
        status = share_tokens(client, map);
    for (unsigned i = 0; status == VARVE_OK && i < map->group_count; i++) {
        struct group *group = groups_find(client, map->groups[i].name);
        if (!group->is_read)
            status = give_map(client, group, map);
    }
    if (status == VARVE_OK)
        status = share_tokens(client, map);

    for (unsigned i = 0; status == VARVE_OK && i < map->group_count; i++) {
        struct slot_set slots;
        slot_map_slots_of(map, i, &slots);
        printf("group %s has %u slots\n", map->groups[i].name, slot_set_count(&slots));
    }
    free(map);
    return status;
}

/* varve cluster add and remove */

/* Adds the group and the slots that it claims. So the result leaves each group its own slots. */
static enum varve_status add_claims(struct varve_client *client, const struct group *group,
                                    struct slot_map *map)
{
    if (group->is_read && group->map->move.phase != SLOT_NO_MOVE)
        return request_fail(client, VARVE_BUSY, "group %s takes part in a move; finish or abort it",
                            group->listed.name);
    for (unsigned slot = 0; group->is_read && slot < SLOT_COUNT; slot++) {
        if (group->map->owners[slot] != group->self)
            continue;
        if (map->owners[slot] != GROUP_UNKNOWN)
            return request_fail(client, VARVE_INVALID, "groups %s and %s both claim slot %u",
                                map->groups[map->owners[slot]].name, group->listed.name, slot);
        map->owners[slot] = (uint8_t)map->group_count;
    }
    map->groups[map->group_count++] = group->listed;
    return VARVE_OK;
}

/* Gives all groups the same map, which lists all but `removed`. */
static enum varve_status publish(struct varve_client *client, const struct group *removed)
{
    struct group *const first = client->groups->at, *const end = first + client->groups->count;
    struct slot_map *map = calloc(1, sizeof *map);
    if (map == NULL)
        return request_no_memory(client);
    memset(map->owners, GROUP_UNKNOWN, SLOT_COUNT);
    enum varve_status status = VARVE_OK;
    for (struct group *group = first; status == VARVE_OK && group < end; group++)
        if (group != removed)
            status = add_claims(client, group, map);
    if (status == VARVE_OK && memchr(map->owners, GROUP_UNKNOWN, SLOT_COUNT) != NULL)
        status = request_fail(client, VARVE_BUSY, "slots have moved meanwhile; try again");
    for (struct group *group = first; status == VARVE_OK && group < end; group++)
        if (group != removed)
            status = give_map(client, group, map);
    free(map);
    return status;
}

enum varve_status cli_cluster_add(struct varve_client *client, const char *urls)
{
    struct slot_group listed;
    struct group *group = NULL, *asked = NULL;
    bool has_keys = false;
    enum varve_status status = introduce(client, urls, &listed);
    if (status == VARVE_OK)
        status = groups_read(client, &client->named, &asked);
    if (status == VARVE_OK)
        status = groups_set(client, &listed, &group);
    if (status != VARVE_OK)
        return status;

    group->is_pinned = true;
    status = cli_cluster_read_maps(client, listed.name);
    /* The refresh may have read it at the client's URL, and `urls` may be those of a namesake. */
    if (status == VARVE_OK)
        status = group->is_read ? group_read(client, group) : inspect(client, group, &has_keys);
    if (status == VARVE_OK && has_keys)
        return request_fail(client, VARVE_INVALID, "group %s has keys; only an empty one can join",
                            listed.name);

    /* A group that has slots only gets new addresses. It may have a revocation that others lack. */
    const bool is_new = slot_set_count(&group->slots) == 0;
    if (status == VARVE_OK && is_new)
        status = token_share(client, asked, group);
    if (status == VARVE_OK)
        status = publish(client, NULL);
    if (status == VARVE_OK && is_new)
        status = token_share(client, asked, group);
    if (status == VARVE_OK)
        printf("group %s has %u slots\n", listed.name, slot_set_count(&group->slots));
    return status;
}

enum varve_status cli_cluster_remove(struct varve_client *client, const char *name)
{
    enum varve_status status = cli_cluster_read_maps(client, name);
    const struct group *group = groups_find(client, name);
    if (status != VARVE_OK)
        return status;
    if (group == NULL)
        return request_fail(client, VARVE_INVALID, "the store has no group %s", name);
    if (slot_set_count(&group->slots) > 0 ||
        (group->is_read && group->map->move.phase != SLOT_NO_MOVE))
        return request_fail(client, VARVE_INVALID,
                            "group %s is in use; run varve cluster rebalance --empty %s", name,
                            name);
    return publish(client, group);
}

/* varve cluster confirm */

/* The contender may have been added after the backup was made. Returns false if the map is full. */
static bool give_up(struct slot_map *map, unsigned slot, const struct group *contender)
{
    if (slot_map_find(map, varve_slice_str(contender->listed.name)) < 0) {
        if (map->group_count == SLOT_GROUPS_MAX)
            return false;
        map->groups[map->group_count++] = contender->listed;
    }
    map->owners[slot] = (uint8_t)slot_map_find(map, varve_slice_str(contender->listed.name));
    return true;
}

/* Reads all maps as far as their groups respond, and last that of the group with this name. */
static enum varve_status refresh_and_find(struct varve_client *client, const char *name,
                                          struct group **ret_group)
{
    const enum varve_status status = groups_refresh(client, true);
    if (client->groups == NULL)
        return status;
    *ret_group = groups_find(client, name);
    if (*ret_group == NULL)
        return request_fail(client, VARVE_INVALID, "the store has no group %s", name);
    return group_read(client, *ret_group);
}

enum varve_status cli_cluster_confirm(struct varve_client *client, const char *name, bool drop)
{
    struct group *group = NULL;
    enum varve_status status = refresh_and_find(client, name, &group);
    if (status != VARVE_OK)
        return status;

    /* Confirm each slot that no other group has. With --drop, give up those that another claims. */
    struct slot_set left = {0};
    unsigned confirmed = 0, dropped = 0;
    for (unsigned slot = 0; slot < SLOT_COUNT; slot++) {
        if (!slot_set_has(&group->map->unconfirmed, slot))
            continue;
        const struct group *contender = groups_find_contender(client->groups, group, slot);
        const bool is_claimed = contender != NULL && group_claims_slot(contender, slot);

        /* A group that has given the slot to this one only waits to delete its keys. */
        if (contender == NULL ||
            (!is_claimed &&
             strcmp(contender->map->groups[contender->map->owners[slot]].name, name) == 0 &&
             contender->map->move.phase == SLOT_GIVEN))
            confirmed++;
        else if (drop && is_claimed && give_up(group->map, slot, contender))
            dropped++;
        else
            slot_set_add(&left, slot, slot);
    }

    group->map->unconfirmed = left;
    status = confirmed + dropped > 0 ? group_write(client, group) : VARVE_OK;
    if (status == VARVE_OK)
        printf("group %s has confirmed %u slots, and given up %u\n", name, confirmed, dropped);
    if (status == VARVE_OK && slot_set_count(&left) > 0)
        return request_fail(client, VARVE_BUSY,
                            "other groups claim or move %u more; --drop gives up what they claim",
                            slot_set_count(&left));
    return status;
}

/* varve cluster assign */

static enum varve_status check_unowned(struct varve_client *client, const struct group *group,
                                       unsigned slot)
{
    const struct group *other = groups_find_contender(client->groups, group, slot);
    if (other == NULL)
        return VARVE_OK;
    if (group_claims_slot(other, slot))
        return request_fail(client, VARVE_INVALID, "group %s has slot %u; use varve cluster move",
                            other->listed.name, slot);
    if (other->map->move.phase == SLOT_GIVEN)
        return request_fail(client, VARVE_INVALID,
                            "group %s still has the keys of slot %u; assign it to that group",
                            other->listed.name, slot);
    return request_fail(client, VARVE_BUSY, "slot %u is on its way to group %s", slot,
                        other->listed.name);
}

/* The checks here only spare the operator a dispute. What makes it safe is that the slots are
 * unconfirmed: the group's nodes serve them once they know that no other group has them. */
enum varve_status cli_cluster_assign(struct varve_client *client, unsigned first, unsigned last,
                                     const char *name)
{
    struct group *group = NULL;
    enum varve_status status = refresh_and_find(client, name, &group);
    for (unsigned slot = first; status == VARVE_OK && slot <= last; slot++)
        status = check_unowned(client, group, slot);
    if (status != VARVE_OK)
        return status;

    /* A group takes back what it has given to one that has lost the move. */
    struct slot_map *map = group->map;
    if (map->move.phase == SLOT_GIVEN && map->move.first == first && map->move.last == last)
        map->move = (struct slot_move){0};
    if (map->move.phase != SLOT_NO_MOVE)
        return request_fail(client, VARVE_BUSY, "group %s takes part in a move of the slots %u-%u",
                            name, map->move.first, map->move.last);

    for (unsigned slot = first; slot <= last; slot++) {
        if (map->owners[slot] != group->self)
            slot_set_add(&map->unconfirmed, slot, slot);
        map->owners[slot] = (uint8_t)group->self;
    }
    status = group_write(client, group);
    if (status == VARVE_OK)
        printf("group %s serves the slots %u-%u as soon as all other groups have told it that they "
               "do not have them\n",
               name, first, last);
    return status;
}
