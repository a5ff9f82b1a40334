/*
 * varve cluster shard, add, remove, confirm and assign. Only the last two change a group's own
 * slots once it has a map. Each can be run again after it has failed halfway.
 */
#include "programs/cli/cluster/groups.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "programs/cli/cluster/nodes.h"
#include "programs/cli/token.h"

enum varve_status cli_cluster_read_maps(struct varve_client *client, const char *may_be_down)
{
    RETURN_UNLESS_OK(groups_refresh(client, /* asks_all */ true));

    /* The refresh ignores a silent group that owns no slots. Ask it again, to get its failure. */
    for (unsigned i = 0; i < client->groups->count; i++) {
        struct group *group = &client->groups->at[i];
        if (!group->is_read && strcmp(group->listed.name, may_be_down) != 0)
            RETURN_UNLESS_OK(group_read(client, group));
    }
    return VARVE_OK;
}

/* Copies a string member of `object` into `to`. Returns false if it does not fit. */
static bool copy_member(char *to, size_t size, json_t *object, const char *name)
{
    return (size_t)snprintf(to, size, "%s", member_text(object, name)) < size;
}

/* Copies the cluster's name and its nodes' addresses from the view. Returns false if they do not
 * fit. */
static bool copy_listing(json_t *view, struct slot_group *ret_listed)
{
    json_t *nodes = json_object_get(view, "nodes");
    *ret_listed = (struct slot_group){.node_count = (unsigned)json_array_size(nodes)};
    bool fits = json_array_size(nodes) <= SLOT_NODES_MAX &&
                copy_member(ret_listed->name, SLOT_NAME_BYTES, view, "cluster");
    for (unsigned i = 0; fits && i < ret_listed->node_count; i++) {
        struct slot_node *node = &ret_listed->nodes[i];
        fits = copy_member(node->url, sizeof node->url, json_array_get(nodes, i), "url") &&
               copy_member(node->resp, sizeof node->resp, json_array_get(nodes, i), "resp");
    }
    return fits;
}

/* Asks the cluster at `urls` for its name and its nodes' addresses, as a map lists them for a
 * group. Fails unless the cluster is ready. */
static enum varve_status read_listing(struct varve_client *client, const char *urls,
                                      struct slot_group *ret_listed)
{
    struct varve_error error = {0};
    struct nodes nodes = {0};
    json_t *view = NULL;
    enum varve_status status = nodes_add(&nodes, client, urls, &error);
    if (status == VARVE_OK)
        status = view_read(client, &nodes, &view);
    else
        status = request_fail(client, status, "%s", error.text);

    const bool fits = copy_listing(view, ret_listed);
    if (status == VARVE_OK && (!view_is_ready(view) || ret_listed->node_count == 0))
        status = request_fail(client, VARVE_BUSY, "%s is not ready", urls);
    else if (status == VARVE_OK && !fits)
        status = request_fail(client, VARVE_TOO_LARGE,
                              "%s: a group has at most %u nodes, with URLs of at most %u bytes",
                              urls, SLOT_NODES_MAX, SLOT_ADDRESS_BYTES - 1);
    json_decref(view);
    buf_deinit(&nodes.urls);
    return status;
}

static enum varve_status set_has_keys(void *context, const struct varve_client_item *item)
{
    *(bool *)context = true;
    return VARVE_OK;
}

/* Reads the group's map. If it has none, because it is not sharded yet, finds out whether it has
 * any keys instead. `ret_has_keys` is false for a group with a map. */
static enum varve_status read_map_or_find_key(struct varve_client *client, struct group *group,
                                              bool *ret_has_keys)
{
    const struct varve_client_range first = {.limit = 1, .keys_only = true, .paged = true};
    *ret_has_keys = false;
    enum varve_status status = group_read(client, group);
    if (status == VARVE_OK || client->failure.http_status != 404)
        return status;

    group->map_revision = 0; /* so that group_write creates the map */
    client->nodes = &group->nodes;
    status = varve_client_range(client, &first, set_has_keys, ret_has_keys, NULL);
    client->nodes = &client->named;
    return status;
}

/* Makes a copy of `map` the group's own map. Slots that are unconfirmed in its old map stay so. */
static enum varve_status write_map(struct varve_client *client, struct group *group,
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

/* Gives each group an equal range of the slots, or unless `is_even`, all slots to the first
 * group. */
static void divide_slots(struct slot_map *map, bool is_even)
{
    for (unsigned slot = 0; slot < SLOT_COUNT; slot++)
        map->owners[slot] = (uint8_t)(is_even ? slot * map->group_count / SLOT_COUNT : 0);
}

/* Whether `found` has the same groups and owners as `map`, so that an interrupted run of the same
 * command may have written it. */
static bool is_from_earlier_attempt(const struct slot_map *map, const struct slot_map *found)
{
    bool is_same = found->group_count == map->group_count && found->move.phase == SLOT_NO_MOVE &&
                   memcmp(found->owners, map->owners, SLOT_COUNT) == 0;
    for (unsigned i = 0; is_same && i < map->group_count; i++)
        is_same = strcmp(found->groups[i].name, map->groups[i].name) == 0;
    return is_same;
}

/* Sets the owners of the slots in `map`, and checks that its groups can form a new sharded store:
 * only the first may have keys, and none may belong to another store. */
static enum varve_status plan_slots(struct varve_client *client, struct slot_map *map)
{
    for (unsigned i = 0; i < map->group_count; i++) {
        struct group *group = groups_find(client, map->groups[i].name);
        bool has_keys = false;
        RETURN_UNLESS_OK(read_map_or_find_key(client, group, &has_keys));

        /* If the first group has keys, it keeps all slots. If it has a map already, repeat the
         * choice of the earlier attempt: that was even unless the last slot is the first group's.
         */
        if (i == 0) {
            const bool is_even =
                group->is_read ? group->map->owners[SLOT_COUNT - 1] != 0 : !has_keys;
            divide_slots(map, is_even);
        } else if (has_keys) {
            return request_fail(client, VARVE_INVALID,
                                "group %s has keys; all groups but the first must be empty",
                                group->listed.name);
        }
        if (group->is_read && !is_from_earlier_attempt(map, group->map))
            return request_fail(
                client, VARVE_EXISTS,
                "group %s is already sharded; to add a group, use varve cluster add",
                group->listed.name);
    }
    return VARVE_OK;
}

/* Copies the first group's tokens to the others. */
static enum varve_status share_tokens(struct varve_client *client, const struct slot_map *map)
{
    for (unsigned i = 1; i < map->group_count; i++)
        RETURN_UNLESS_OK(token_share(client, groups_find(client, map->groups[0].name),
                                     groups_find(client, map->groups[i].name)));
    return VARVE_OK;
}

/* Adds the cluster at `urls` to the groups of `map`, and to those that the client knows. */
static enum varve_status list_group(struct varve_client *client, const char *urls,
                                    struct slot_map *map)
{
    struct slot_group listed;
    struct group *group = NULL;
    RETURN_UNLESS_OK(read_listing(client, urls, &listed));
    if (slot_map_find(map, varve_slice_str(listed.name)) >= 0)
        return request_fail(client, VARVE_INVALID, "two of the URLs belong to a group named %s",
                            listed.name);
    RETURN_UNLESS_OK(groups_set(client, &listed, &group));
    assert(map->group_count < SLOT_GROUPS_MAX); /* groups_set limits their number */
    map->groups[map->group_count++] = listed;
    return VARVE_OK;
}

/* Fills the empty `map` with the clusters at `urls` and their slots, and writes it to each of them.
 */
static enum varve_status create_first_map(struct varve_client *client, int count, char **urls,
                                          struct slot_map *map)
{
    for (int i = 0; i < count; i++)
        RETURN_UNLESS_OK(list_group(client, urls[i], map));
    RETURN_UNLESS_OK(plan_slots(client, map));

    /* Copy the tokens before and after the maps: a change in between reaches only one group. */
    RETURN_UNLESS_OK(share_tokens(client, map));
    for (unsigned i = 0; i < map->group_count; i++) {
        struct group *group = groups_find(client, map->groups[i].name);
        if (!group->is_read) /* otherwise it has this map from an earlier attempt */
            RETURN_UNLESS_OK(write_map(client, group, map));
    }
    return share_tokens(client, map);
}

enum varve_status cli_cluster_shard(struct varve_client *client, int count, char **urls)
{
    struct slot_map *map = calloc(1, sizeof *map);
    if (map == NULL)
        return request_no_memory(client);

    const enum varve_status status = create_first_map(client, count, urls, map);
    for (unsigned i = 0; status == VARVE_OK && i < map->group_count; i++) {
        struct slot_set slots;
        slot_map_slots_of(map, i, &slots);
        printf("group %s has %u slots\n", map->groups[i].name, slot_set_count(&slots));
    }
    free(map);
    return status;
}

/* varve cluster add and remove */

/* Appends the group to `map`, as the owner of the slots that it claims in its own map. A new group
 * has no map yet, and gets no slots. Fails during a move, and if a slot has an owner already. */
static enum varve_status add_claims(struct varve_client *client, const struct group *group,
                                    struct slot_map *map)
{
    if (group->is_read && group->map->move.phase != SLOT_NO_MOVE)
        return request_fail(client, VARVE_BUSY,
                            "group %s is involved in a move; finish or abort it",
                            group->listed.name);
    for (unsigned slot = 0; slot < SLOT_COUNT; slot++) {
        if (!group_claims_slot(group, slot))
            continue;
        if (map->owners[slot] != GROUP_UNKNOWN)
            return request_fail(client, VARVE_INVALID, "groups %s and %s both claim slot %u",
                                map->groups[map->owners[slot]].name, group->listed.name, slot);
        map->owners[slot] = (uint8_t)map->group_count;
    }
    assert(map->group_count < SLOT_GROUPS_MAX); /* the client knows no more groups */
    map->groups[map->group_count++] = group->listed;
    return VARVE_OK;
}

/* Builds a map of all groups that the client knows, and writes it to each of them. Every group
 * keeps its slots. The group `removed`, which may be NULL, is left out of both. */
static enum varve_status publish_merged_map(struct varve_client *client,
                                            const struct group *removed)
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

    /* Each slot had an owner when the caller read the maps, so one without has just moved. */
    if (status == VARVE_OK && memchr(map->owners, GROUP_UNKNOWN, SLOT_COUNT) != NULL)
        status = request_fail(client, VARVE_BUSY, "slots have moved meanwhile; try again");

    for (struct group *group = first; status == VARVE_OK && group < end; group++)
        if (group != removed)
            status = write_map(client, group, map);
    free(map);
    return status;
}

enum varve_status cli_cluster_add(struct varve_client *client, const char *urls)
{
    struct slot_group listed;
    struct group *group = NULL, *group_at_url = NULL; /* the one at `urls`, and the one at --url */
    RETURN_UNLESS_OK(read_listing(client, urls, &listed));
    RETURN_UNLESS_OK(groups_read(client, &client->named, &group_at_url));
    RETURN_UNLESS_OK(groups_set(client, &listed, &group));
    group->is_pinned = true; /* the old addresses in the maps must not replace the new ones */
    RETURN_UNLESS_OK(cli_cluster_read_maps(client, listed.name));

    /* If its map was read, that may have been at --url. Read it again at the new addresses, which
     * fails if they belong to an unsharded cluster with the same name. */
    bool has_keys = false;
    if (group->is_read)
        RETURN_UNLESS_OK(group_read(client, group));
    else
        RETURN_UNLESS_OK(read_map_or_find_key(client, group, &has_keys));
    if (has_keys)
        return request_fail(client, VARVE_INVALID, "group %s has keys; only an empty one can join",
                            listed.name);

    /* Only a new group gets the store's tokens, before and after the maps list it. A group with
     * slots may have revoked a token that the others still have. */
    const bool is_new = slot_set_count(&group->slots) == 0;
    if (is_new)
        RETURN_UNLESS_OK(token_share(client, group_at_url, group));
    RETURN_UNLESS_OK(publish_merged_map(client, NULL));
    if (is_new)
        RETURN_UNLESS_OK(token_share(client, group_at_url, group));
    printf("group %s has %u slot%s\n", listed.name, slot_set_count(&group->slots),
           plural_s(slot_set_count(&group->slots)));
    return VARVE_OK;
}

enum varve_status cli_cluster_remove(struct varve_client *client, const char *name)
{
    RETURN_UNLESS_OK(cli_cluster_read_maps(client, name));
    const struct group *group = groups_find(client, name);
    if (group == NULL)
        return request_fail(client, VARVE_INVALID, "the store has no group %s", name);
    if (slot_set_count(&group->slots) > 0 ||
        (group->is_read && group->map->move.phase != SLOT_NO_MOVE))
        return request_fail(client, VARVE_INVALID,
                            "group %s is in use; run varve cluster rebalance --empty %s", name,
                            name);
    return publish_merged_map(client, group);
}

/* varve cluster confirm */

/* Makes `owner` the owner of the slot in `map`. A map from a backup may not list that group yet, so
 * this adds it. Returns false if the map has no room for it. */
static bool give_slot_to(struct slot_map *map, unsigned slot, const struct group *owner)
{
    if (slot_map_find(map, varve_slice_str(owner->listed.name)) < 0) {
        if (map->group_count == SLOT_GROUPS_MAX)
            return false;
        map->groups[map->group_count++] = owner->listed;
    }
    map->owners[slot] = (uint8_t)slot_map_find(map, varve_slice_str(owner->listed.name));
    return true;
}

/* Reads the maps of all groups that respond. Then finds the group with this name, and reads its map
 * once more. Only that group has to respond, and slots may be without an owner. */
static enum varve_status refresh_and_find(struct varve_client *client, const char *name,
                                          struct group **ret_group)
{
    const enum varve_status status = groups_refresh(client, /* asks_all */ true);
    if (client->groups == NULL)
        return status;
    *ret_group = groups_find(client, name);
    if (*ret_group == NULL)
        return request_fail(client, VARVE_INVALID, "the store has no group %s", name);
    return group_read(client, *ret_group);
}

/* Whether `source` has given the slot to the group `name` in a move, and only has to delete its
 * keys yet. */
static bool has_given_slot(const struct group *source, unsigned slot, const char *name)
{
    const struct slot_map *map = source->map;
    return map->move.phase == SLOT_GIVEN && strcmp(map->groups[map->owners[slot]].name, name) == 0;
}

enum varve_status cli_cluster_confirm(struct varve_client *client, const char *name, bool drop)
{
    struct group *group = NULL;
    RETURN_UNLESS_OK(refresh_and_find(client, name, &group));

    struct slot_set left = {0}; /* the slots that stay unconfirmed */
    unsigned confirmed = 0, dropped = 0;
    for (unsigned slot = 0; slot < SLOT_COUNT; slot++) {
        if (!slot_set_has(&group->map->unconfirmed, slot))
            continue;

        /* Look for another group that claims the slot, or is moving it. */
        const struct group *other = groups_find_contender(client->groups, group, slot);
        const bool is_claimed = other != NULL && group_claims_slot(other, slot);
        if (other == NULL || (!is_claimed && has_given_slot(other, slot, name)))
            confirmed++;
        else if (drop && is_claimed && give_slot_to(group->map, slot, other))
            dropped++;
        else
            slot_set_add(&left, slot, slot);
    }

    group->map->unconfirmed = left;
    if (confirmed + dropped > 0)
        RETURN_UNLESS_OK(group_write(client, group));
    printf("group %s has confirmed %u slot%s, and given up %u\n", name, confirmed,
           plural_s(confirmed), dropped);
    if (slot_set_count(&left) > 0)
        return request_fail(client, VARVE_BUSY,
                            "other groups claim or move %u more; --drop gives up what they claim",
                            slot_set_count(&left));
    return VARVE_OK;
}

/* varve cluster assign */

/* Fails if any group other than `group` claims the slot or is moving it. The message says what to
 * do instead. */
static enum varve_status check_unowned(struct varve_client *client, const struct group *group,
                                       unsigned slot)
{
    const struct group *other = groups_find_contender(client->groups, group, slot);
    if (other == NULL)
        return VARVE_OK;
    if (group_claims_slot(other, slot))
        return request_fail(client, VARVE_INVALID, "group %s has slot %u; use varve cluster move",
                            other->listed.name, slot);
    if (other->map->move.phase == SLOT_GIVEN) /* it is the source of a move that has not ended */
        return request_fail(client, VARVE_INVALID,
                            "group %s still has the keys of slot %u; assign it to that group",
                            other->listed.name, slot);
    return request_fail(client, VARVE_BUSY, "slot %u is being moved to group %s", slot,
                        other->listed.name);
}

enum varve_status cli_cluster_assign(struct varve_client *client, unsigned first, unsigned last,
                                     const char *name)
{
    struct group *group = NULL;
    RETURN_UNLESS_OK(refresh_and_find(client, name, &group));

    /* This check may race with other commands. That is safe, since the slots begin as unconfirmed.
     */
    for (unsigned slot = first; slot <= last; slot++)
        RETURN_UNLESS_OK(check_unowned(client, group, slot));

    /* If the group has given exactly these slots to a target that has lost the move, cancel the
     * move, so that the group takes them back. */
    struct slot_map *map = group->map;
    if (map->move.phase == SLOT_GIVEN && map->move.first == first && map->move.last == last)
        map->move = (struct slot_move){0};
    if (map->move.phase != SLOT_NO_MOVE)
        return request_fail(client, VARVE_BUSY, "group %s is involved in a move of the slots %u-%u",
                            name, map->move.first, map->move.last);

    for (unsigned slot = first; slot <= last; slot++) {
        if (map->owners[slot] != group->self)
            slot_set_add(&map->unconfirmed, slot, slot);
        map->owners[slot] = (uint8_t)group->self;
    }
    RETURN_UNLESS_OK(group_write(client, group));
    printf("group %s will serve the slots %u-%u as soon as all other groups have confirmed that "
           "they do not own them\n",
           name, first, last);
    return VARVE_OK;
}
