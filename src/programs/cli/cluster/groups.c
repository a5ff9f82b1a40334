/*
 * varve cluster shard, add, remove, confirm and assign. Only the last two change a group's own
 * slots once it has a map. Each can be run again after it has failed halfway.
 */
#include "programs/cli/cluster/groups.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "programs/cli/cluster/held_locks.h"
#include "programs/cli/cluster/nodes.h"
#include "programs/cli/token.h"

#define CONFLICTS_MAX 10u /* retries; the nodes rewrite their maps too */

enum varve_status cli_cluster_read_maps(struct varve_client *client, const char *may_be_down)
{
    RETURN_UNLESS_OK(groups_refresh(client, /* asks_all */ true));

    /* The refresh ignores a silent group that owns no slots. Ask it again, to get its failure. */
    for (unsigned i = 0; i < client_groups(client)->count; i++) {
        struct group *group = &client_groups(client)->at[i];
        if (!group->is_read && !group->is_removed && strcmp(group->listed.name, may_be_down) != 0)
            RETURN_UNLESS_OK(group_read(client, group));
    }
    return VARVE_OK;
}

enum varve_status cli_cluster_print_groups(struct varve_client *client)
{
    RETURN_UNLESS_OK(cli_cluster_read_maps(client, ""));
    for (unsigned i = 0; i < client_groups(client)->count; i++) {
        const struct group *group = &client_groups(client)->at[i];
        const unsigned slots = slot_set_count(&group->slots);
        if (!group->is_removed)
            printf("group %s has %u slot%s\n", group->listed.name, slots, plural_s(slots));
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
    nodes_deinit(&nodes);
    return status;
}

static enum varve_status set_has_keys(void *context, const struct varve_client_item *item)
{
    *(bool *)context = true;
    return VARVE_OK;
}

/* Finds out whether the store at `nodes` has any keys. */
static enum varve_status find_key(struct varve_client *client, struct nodes *nodes,
                                  bool *ret_has_keys)
{
    const struct varve_client_range first = {.limit = 1, .keys_only = true, .paged = true};
    *ret_has_keys = false;
    client_use_nodes(client, nodes);
    const enum varve_status status =
        varve_client_range(client, &first, set_has_keys, ret_has_keys, NULL);
    client_use_nodes(client, NULL);
    return status;
}

/* Reads the group's map, and succeeds also if it has none. `is_read` then is false. */
static enum varve_status read_map_if_any(struct varve_client *client, struct group *group)
{
    const enum varve_status status = group_read(client, group);
    if (status == VARVE_OK || varve_client_failure(client)->http_status != 404)
        return status;
    group->is_read = false;
    group->map_revision = 0; /* so that group_write creates the map */
    return VARVE_OK;
}

/* Checks that a cluster may be a group: it has a map already, or it has no keys. */
static enum varve_status check_can_join(struct varve_client *client, struct group *group)
{
    bool has_keys = false;
    RETURN_UNLESS_OK(read_map_if_any(client, group));
    if (!group->is_read)
        RETURN_UNLESS_OK(find_key(client, &group->nodes, &has_keys));
    if (has_keys)
        return request_fail(client, VARVE_INVALID, "group %s has keys; only an empty one can join",
                            group->listed.name);
    return VARVE_OK;
}

/* Makes the clusters at `urls` known to the client as groups, with their present addresses. The old
 * ones in the maps do not replace those. */
static enum varve_status pin_groups(struct varve_client *client, int count, char **urls)
{
    for (int i = 0; i < count; i++) {
        struct slot_group listed;
        RETURN_UNLESS_OK(read_listing(client, urls[i], &listed));
        struct group *group = groups_find(client, listed.name);
        if (group != NULL && group->is_pinned)
            return request_fail(client, VARVE_INVALID, "two of the URLs belong to a group named %s",
                                listed.name);
        RETURN_UNLESS_OK(groups_set(client, &listed, &group));
        group->is_pinned = true;
    }
    return VARVE_OK;
}

/* Makes a copy of `map` the group's own map, but leaves its own claims as they are, confirmed or
 * not. A group without a map gets the slots that `map` gives it. `map` may have slots without an
 * owner (GROUP_UNKNOWN), if it has another group. */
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
    group->self = (unsigned)slot_map_find(map, varve_slice_str(group->listed.name));

    /* A stored map names an owner for each slot. Any other group will do, since that is a hint. */
    for (unsigned slot = 0; slot < SLOT_COUNT; slot++) {
        if (slot_set_has(&group->slots, slot))
            group->map->owners[slot] = (uint8_t)group->self;
        else if (map->owners[slot] == GROUP_UNKNOWN)
            group->map->owners[slot] = (uint8_t)((group->self + 1) % map->group_count);
    }
    return group_write(client, group);
}

/* varve cluster add and remove */

/* Sets the `slots` of each group to those that it claims. A refresh gives a disputed slot to only
 * one group, and sets none if a slot has no owner. */
static void take_slots_from_claims(struct groups *groups)
{
    for (struct group *group = groups->at; group < groups->at + groups->count; group++) {
        group->slots = (struct slot_set){0};
        if (group->is_read)
            slot_map_slots_of(group->map, group->self, &group->slots);
    }
}

/* Whether two groups that both claim a slot may be joined, so that the operator can resolve that.
 * They must be of one store, and at most one may serve the slot, as is the case after a restore. */
static bool may_dispute(const struct group *a, const struct group *b, unsigned slot)
{
    const bool know_each_other = slot_map_find(a->map, varve_slice_str(b->listed.name)) >= 0 ||
                                 slot_map_find(b->map, varve_slice_str(a->listed.name)) >= 0;
    return know_each_other &&
           (slot_set_has(&a->map->unconfirmed, slot) || slot_set_has(&b->map->unconfirmed, slot));
}

/* Appends the group to `map`, as the owner of the slots that it claims in its own map. A new group
 * has no map yet, and gets no slots. Fails during a move, and if a slot has an owner already with
 * which it may not be disputed. */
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
        if (map->owners[slot] != GROUP_UNKNOWN) {
            const struct group *other = groups_find(client, map->groups[map->owners[slot]].name);
            if (!may_dispute(group, other, slot))
                return request_fail(
                    client, VARVE_INVALID,
                    "groups %s and %s both claim slot %u. If they belong to the same store, "
                    "restore one again, and add it before you confirm it",
                    other->listed.name, group->listed.name, slot);
            if (slot_set_has(&group->map->unconfirmed, slot))
                continue; /* the other may serve it, so that is the better hint */
        }
        map->owners[slot] = (uint8_t)map->group_count;
    }
    assert(map->group_count < SLOT_GROUPS_MAX); /* the client knows no more groups */
    map->groups[map->group_count++] = group->listed;
    return VARVE_OK;
}

/* Builds a map of all groups that are not removed, and writes it to those that are pinned or
 * have responded. Every group keeps its slots. VARVE_CONFLICT: a map has changed since it was
 * read. */
static enum varve_status publish_merged_map(struct varve_client *client)
{
    struct group *const first = client_groups(client)->at, *const end =
                                                               first + client_groups(client)->count;
    struct slot_map *map = calloc(1, sizeof *map);
    if (map == NULL)
        return request_no_memory(client);
    memset(map->owners, GROUP_UNKNOWN, SLOT_COUNT);

    enum varve_status status = VARVE_OK;
    take_slots_from_claims(client_groups(client));
    for (struct group *group = first; status == VARVE_OK && group < end; group++)
        if (!group->is_removed)
            status = add_claims(client, group, map);

    /* A group that is alone must not get slots that it does not claim. */
    if (status == VARVE_OK && map->group_count == 1 &&
        memchr(map->owners, GROUP_UNKNOWN, SLOT_COUNT) != NULL)
        status = request_fail(client, VARVE_BUSY, "slots moved in the meantime; try again");

    /* New groups come first. If another listed one that has no map, it would count as lost. */
    for (struct group *group = first; status == VARVE_OK && group < end; group++)
        if (group->is_pinned && !group->is_read)
            status = write_map(client, group, map);
    for (struct group *group = first; status == VARVE_OK && group < end; group++)
        if (!group->is_removed && group->is_read)
            status = write_map(client, group, map);
    free(map);
    return status;
}

/* Chooses the group whose tokens are the store's: one with slots, and if possible one that has had
 * tokens, and is not just being added. Sets `*ret_has_had_tokens` accordingly. */
static enum varve_status choose_token_source(struct varve_client *client, struct group **ret_source,
                                             bool *ret_has_had_tokens)
{
    *ret_source = NULL;
    *ret_has_had_tokens = false;
    for (unsigned i = 0; i < client_groups(client)->count; i++) {
        struct group *group = &client_groups(client)->at[i];
        bool has_had_tokens = false;
        if (slot_set_count(&group->slots) == 0)
            continue;
        RETURN_UNLESS_OK(token_ask_if_ever_managed(client, group, &has_had_tokens));
        if (*ret_source == NULL ||
            (has_had_tokens && (!*ret_has_had_tokens || !group->is_pinned))) {
            *ret_source = group;
            *ret_has_had_tokens = has_had_tokens;
        }
    }
    return VARVE_OK;
}

/* Gives the tokens of `source` to the groups that are being added, if they have no slots or have
 * never had tokens, as after a restore. Any other group may have revoked a token that `source`
 * still has. */
static enum varve_status share_tokens(struct varve_client *client, struct group *source)
{
    for (unsigned i = 0; i < client_groups(client)->count; i++) {
        struct group *group = &client_groups(client)->at[i];
        bool keeps_own = false;
        if (!group->is_pinned || group == source)
            continue;
        if (slot_set_count(&group->slots) > 0)
            RETURN_UNLESS_OK(token_ask_if_ever_managed(client, group, &keeps_own));
        if (!keeps_own)
            RETURN_UNLESS_OK(token_share(client, source, group));
    }
    return VARVE_OK;
}

/* Whether any of the pinned groups has unconfirmed slots, as after a restore. */
static bool adds_restored_group(const struct groups *groups)
{
    for (const struct group *group = groups->at; group < groups->at + groups->count; group++) {
        if (group->is_pinned && group->is_read && slot_set_count(&group->map->unconfirmed) > 0)
            return true;
    }
    return false;
}

/* Makes one attempt to list the pinned groups in all maps. Sets `*ret_has_tokens` if any group with
 * slots has ever had managed tokens. */
static enum varve_status try_to_add(struct varve_client *client, bool *ret_has_tokens)
{
    /* Groups without slots need not respond yet. A restored map may list one that is long gone,
     * which can be removed only after the others have found each other. Slots without an owner
     * cannot be resolved earlier either, so they do not keep a restored group out. */
    const enum varve_status refreshed = groups_refresh(client, /* asks_all */ true);
    if (refreshed != VARVE_OK && !adds_restored_group(client_groups(client)))
        return refreshed;

    /* A group's map may have come from --url. So read it again at the new addresses, where an
     * unsharded cluster may only have the same name. */
    for (unsigned i = 0; i < client_groups(client)->count; i++) {
        struct group *group = &client_groups(client)->at[i];
        if (group->is_pinned && group->is_read)
            RETURN_UNLESS_OK(group_read(client, group));
        else if (group->is_pinned)
            RETURN_UNLESS_OK(check_can_join(client, group));
    }

    /* Copy the tokens before and after the maps: a change in between misses the new groups. */
    struct group *source = NULL;
    take_slots_from_claims(client_groups(client));
    RETURN_UNLESS_OK(choose_token_source(client, &source, ret_has_tokens));
    if (source == NULL) /* the maps have changed since the refresh */
        return request_fail(client, VARVE_CONFLICT, "slots moved in the meantime; try again");
    RETURN_UNLESS_OK(share_tokens(client, source));
    RETURN_UNLESS_OK(publish_merged_map(client));
    return share_tokens(client, source);
}

static enum varve_status add_pinned_groups(struct varve_client *client, bool *ret_has_tokens)
{
    enum varve_status status = try_to_add(client, ret_has_tokens);
    for (unsigned i = 0; status == VARVE_CONFLICT && i < CONFLICTS_MAX; i++)
        status = try_to_add(client, ret_has_tokens);
    return status;
}

/* Returns a group of the store that has not responded in the last refresh, or NULL. A pinned one
 * may just have had no map. */
static const struct group *find_silent_group(const struct groups *groups)
{
    for (const struct group *group = groups->at; group < groups->at + groups->count; group++) {
        if (!group->is_read && !group->is_removed && !group->is_pinned)
            return group;
    }
    return NULL;
}

enum varve_status cli_cluster_add(struct varve_client *client, int count, char **urls)
{
    bool has_tokens = false, was_restored = false;
    RETURN_UNLESS_OK(pin_groups(client, count, urls));
    RETURN_UNLESS_OK(add_pinned_groups(client, &has_tokens));

    for (unsigned i = 0; i < client_groups(client)->count; i++) {
        const struct group *group = &client_groups(client)->at[i];
        const unsigned slots = slot_set_count(&group->slots);
        if (group->is_pinned)
            printf("group %s has %u slot%s\n", group->listed.name, slots, plural_s(slots));
        was_restored |= group->is_pinned && slots > 0;
    }
    if (was_restored && !has_tokens)
        cli_note("no group has managed tokens, and backups do not include them. If the store had "
                 "any, restore them with varve token import");

    const struct group *silent = find_silent_group(client_groups(client));
    if (silent != NULL)
        return request_fail(
            client, VARVE_UNREACHABLE,
            "group %s is not responding. Run this command again when it is back, with its URL if "
            "that has changed; if it is gone, run varve cluster remove %s",
            silent->listed.name, silent->listed.name);
    return VARVE_OK;
}

static enum varve_status try_to_remove(struct varve_client *client, const char *name)
{
    RETURN_UNLESS_OK(cli_cluster_read_maps(client, name));
    struct group *group = groups_find(client, name);
    if (group == NULL)
        return request_fail(client, VARVE_INVALID, "the store has no group %s", name);
    if (slot_set_count(&group->slots) > 0 ||
        (group->is_read && group->map->move.phase != SLOT_NO_MOVE))
        return request_fail(client, VARVE_INVALID,
                            "group %s is in use; run varve cluster rebalance --empty %s", name,
                            name);
    group->is_removed = true;
    return publish_merged_map(client);
}

enum varve_status cli_cluster_remove(struct varve_client *client, const char *name)
{
    enum varve_status status = try_to_remove(client, name);
    for (unsigned i = 0; status == VARVE_CONFLICT && i < CONFLICTS_MAX; i++)
        status = try_to_remove(client, name);
    return status;
}

/* varve cluster shard */

/* Gives the first of the pinned groups a map in which it is alone, and has all slots. There is no
 * way back from that, so this first checks that the others can join. */
static enum varve_status write_first_map(struct varve_client *client)
{
    struct group *const first = client_groups(client)->at, *const end =
                                                               first + client_groups(client)->count;
    for (struct group *group = first + 1; group < end; group++) {
        RETURN_UNLESS_OK(check_can_join(client, group));
        if (group->is_read)
            return request_fail(
                client, VARVE_EXISTS,
                "group %s is already sharded; to add a group, use varve cluster add",
                group->listed.name);
    }

    RETURN_UNLESS_OK(held_locks_check(client, &first->nodes));
    struct slot_map *map = calloc(1, sizeof *map); /* all slots have the owner 0 */
    if (map == NULL)
        return request_no_memory(client);
    map->groups[map->group_count++] = first->listed;
    const enum varve_status status = write_map(client, first, map);
    free(map);
    return status;
}

enum varve_status cli_cluster_shard(struct varve_client *client, int count, char **urls,
                                    bool *ret_has_keys)
{
    RETURN_UNLESS_OK(pin_groups(client, count, urls));
    struct group *first = client_groups(client)->at;
    RETURN_UNLESS_OK(read_map_if_any(client, first));
    if (!first->is_read) /* otherwise an earlier run has got that far */
        RETURN_UNLESS_OK(write_first_map(client));

    bool has_tokens = false;
    RETURN_UNLESS_OK(add_pinned_groups(client, &has_tokens));
    return find_key(client, client_named_nodes(client), ret_has_keys);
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
    if (client_groups(client) == NULL)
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

    /* --drop says that another group has some of these slots. That may be the one that does not
     * respond, so no slot counts as uncontested then. */
    const struct group *silent = drop ? find_silent_group(client_groups(client)) : NULL;

    struct slot_set left = {0}; /* the slots that stay unconfirmed */
    unsigned confirmed = 0, dropped = 0;
    for (unsigned slot = 0; slot < SLOT_COUNT; slot++) {
        if (!slot_set_has(&group->map->unconfirmed, slot))
            continue;

        /* Look for another group that claims the slot, or is moving it. */
        const struct group *other = groups_find_contender(client_groups(client), group, slot);
        const bool is_claimed = other != NULL && group_claims_slot(other, slot);
        const bool is_free = other == NULL || (!is_claimed && has_given_slot(other, slot, name));
        if (is_free && silent == NULL)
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
    if (slot_set_count(&left) > 0 && silent != NULL)
        return request_fail(client, VARVE_UNREACHABLE,
                            "group %s is not responding and may claim some of the remaining %u "
                            "slots. If it has new addresses, run varve cluster add first",
                            silent->listed.name, slot_set_count(&left));
    if (slot_set_count(&left) > 0)
        return request_fail(
            client, VARVE_BUSY,
            "other groups claim or are moving %u more; use --drop to give up the slots they claim",
            slot_set_count(&left));
    return VARVE_OK;
}

/* varve cluster assign */

/* Fails if any group other than `group` claims the slot or is moving it. The message says what to
 * do instead. */
static enum varve_status check_unowned(struct varve_client *client, const struct group *group,
                                       unsigned slot)
{
    const struct group *other = groups_find_contender(client_groups(client), group, slot);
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

    /* If the other group of a move has lost it, this one has kept the keys. End the move, so that
     * it serves them. */
    struct slot_map *map = group->map;
    if ((map->move.phase == SLOT_GIVEN || map->move.phase == SLOT_IMPORTING) &&
        map->move.first == first && map->move.last == last)
        map->move = (struct slot_move){0};
    if (map->move.phase != SLOT_NO_MOVE)
        return request_fail(client, VARVE_BUSY, "group %s is involved in a move of slots %u-%u",
                            name, map->move.first, map->move.last);

    for (unsigned slot = first; slot <= last; slot++) {
        if (map->owners[slot] != group->self)
            slot_set_add(&map->unconfirmed, slot, slot);
        map->owners[slot] = (uint8_t)group->self;
    }
    RETURN_UNLESS_OK(group_write(client, group));
    printf("group %s will serve slots %u-%u as soon as all other groups have confirmed that they "
           "do not own them\n",
           name, first, last);
    return VARVE_OK;
}
