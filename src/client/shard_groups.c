/*
 * A group's map is reliable about its own slots, and only a hint about the others. Hints are enough
 * for a batch, because a group refuses keys that are not its own. Code that changes the maps needs
 * the true owners, so it calls groups_refresh first.
 */
#include "client/shard_groups.h"

#include <assert.h>
#include <jansson.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/minmax.h"
#include "base/slice.h"
#include "client/client_impl.h"
#include "os/clock.h"

#define HOPS_WITHOUT_PAUSE 4u
#define PAUSE_US 50000u
#define HEADER_BYTES 48u

struct groups *client_groups(const struct varve_client *client)
{
    return client->groups;
}

void groups_forget(struct varve_client *client)
{
    struct groups *groups = client->groups;
    for (unsigned i = 0; groups != NULL && i < groups->count; i++) {
        nodes_deinit(&groups->at[i].nodes);
        free(groups->at[i].map);
    }
    free(groups);
    client->groups = NULL;
}

struct group *groups_find(const struct varve_client *client, const char *name)
{
    for (unsigned i = 0; client->groups != NULL && i < client->groups->count; i++)
        if (strcmp(client->groups->at[i].listed.name, name) == 0)
            return &client->groups->at[i];
    return NULL;
}

static uint8_t index_of(const struct varve_client *client, const struct group *group)
{
    return (uint8_t)(group - client->groups->at);
}

/* Fills the empty `nodes` with the addresses of the group `listed`, and chooses the first to use.
 * That is the node that the user has named, if it is in this group. Otherwise it is an arbitrary
 * one, so that clients spread over the nodes. */
static enum varve_status make_nodes(struct varve_client *client, const struct slot_group *listed,
                                    struct nodes *nodes)
{
    const struct url *named = nodes_current(&client->named);
    struct varve_error error = {0};
    assert(listed->node_count > 0);
    size_t first = monotonic_ms() % listed->node_count;
    for (size_t i = 0; i < listed->node_count; i++) {
        const char *url = listed->nodes[i].url;

        /* Even without a token, the user has asked for the data to be encrypted. */
        if (named->has_tls && !slice_begins(varve_slice_str(url), varve_slice_str("https://")))
            return request_fail(client, VARVE_INVALID,
                                "group %s is at %s, but a client that connected with https:// does "
                                "not switch to an unencrypted connection",
                                listed->name, url);
        if (nodes_add(nodes, client, url, &error) != VARVE_OK)
            return request_fail(client, VARVE_CORRUPT, "group %s: %s", listed->name, error.text);
        if (strcmp(url, named->text) == 0)
            first = i;
    }
    nodes->at = first;
    return VARVE_OK;
}

enum varve_status groups_set(struct varve_client *client, const struct slot_group *listed,
                             struct group **ret_group)
{
    if (client->groups == NULL) {
        client->groups = calloc(1, sizeof *client->groups);
        if (client->groups == NULL)
            return request_no_memory(client);
        memset(client->groups->owners, GROUP_UNKNOWN, SLOT_COUNT);
    }
    struct group *group = groups_find(client, listed->name);
    struct nodes nodes = {0};
    if (group == NULL && client->groups->count == SLOT_GROUPS_MAX)
        return request_fail(client, VARVE_TOO_LARGE, "a store has at most %u groups",
                            SLOT_GROUPS_MAX);
    const bool is_new = group == NULL;
    if (is_new)
        group = &client->groups->at[client->groups->count];
    enum varve_status status = make_nodes(client, listed, &nodes);
    if (status == VARVE_OK && !nodes_assign(&group->nodes, &nodes))
        status = request_no_memory(client);
    nodes_deinit(&nodes);
    RETURN_UNLESS_OK(status);

    if (is_new)
        client->groups->count++;
    group->listed = *listed;
    *ret_group = group;
    return VARVE_OK;
}

/* Updates the client's groups and slot owners from `map`, the own map of its group `self`. That map
 * is reliable about `self`, and only a hint about the other groups. */
static enum varve_status merge_map(struct varve_client *client, const struct slot_map *map,
                                   unsigned self)
{
    uint8_t indexes[SLOT_GROUPS_MAX] = {0}; /* the client's index of each group of the map */
    for (unsigned i = 0; i < map->group_count; i++) {
        struct group *group = groups_find(client, map->groups[i].name);
        /* Addresses that are pinned, or come from the group's own map, outrank a hint. */
        if (group == NULL || (!group->is_pinned && (!group->is_read || i == self)))
            RETURN_UNLESS_OK(groups_set(client, &map->groups[i], &group));
        indexes[i] = index_of(client, group);
    }

    /* Follow the map for the slots that its group has or has lost, and for unknown ones. */
    uint8_t *owners = client->groups->owners;
    for (unsigned slot = 0; slot < SLOT_COUNT; slot++)
        if (map->owners[slot] == self || owners[slot] == indexes[self] ||
            owners[slot] == GROUP_UNKNOWN)
            owners[slot] = indexes[map->owners[slot]];
    client->groups->is_refreshed = false;
    return VARVE_OK;
}

/* Requests the slot map from `nodes`, into the response. Preserves client->target, because a
 * request may be waiting to be sent again. */
static enum varve_status request_map(struct varve_client *client, struct nodes *nodes)
{
    struct http_request request = {.method = "GET", .headers = {"Accept: application/json"}};
    const struct buf waiting = client->target;
    client->target = (struct buf){0};
    client->nodes = nodes;
    const enum varve_status status = request_send(client, &request, "/cluster/slots");
    client->nodes = &client->named;
    buf_deinit(&client->target);
    client->target = waiting;
    return status;
}

enum varve_status groups_read(struct varve_client *client, struct nodes *nodes,
                              struct group **ret_group)
{
    enum varve_status status = request_map(client, nodes);
    if (status != VARVE_OK && client->failure.http_status == 404)
        return request_fail(client, VARVE_INVALID, "%s is not sharded", nodes_url(nodes));
    if (status != VARVE_OK)
        return status;

    /* The header names the group that has responded, and its ETag is the map's revision. */
    const char *name = request_header(client, "X-Varve-Group");
    const char *tag = request_header(client, "ETag");
    struct slot_map *map = malloc(sizeof *map);
    int self = -1;
    if (map == NULL)
        return request_no_memory(client);
    if (name != NULL && tag != NULL && tag[0] == '"' &&
        slot_map_parse(request_response_body(client), map, NULL) == VARVE_OK)
        self = slot_map_find(map, varve_slice_str(name));
    if (self >= 0)
        status = merge_map(client, map, (unsigned)self);
    else
        status =
            request_fail(client, VARVE_CORRUPT, "%s sent a malformed slot map", nodes_url(nodes));
    if (status != VARVE_OK) {
        free(map);
        return status;
    }

    assert(tag != NULL); /* a map without one is malformed */
    struct group *group = *ret_group = groups_find(client, name);
    free(group->map);
    group->map = map;
    group->self = (unsigned)self;
    group->map_revision = strtoull(tag + 1, NULL, 10);
    group->is_asked = group->is_read = true;
    return VARVE_OK;
}

enum varve_status group_read(struct varve_client *client, struct group *group)
{
    struct group *found = NULL;
    group->is_asked = true;
    RETURN_UNLESS_OK(groups_read(client, &group->nodes, &found));
    if (found != group)
        return request_fail(client, VARVE_CORRUPT, "group %s responded at the address of group %s",
                            found->listed.name, group->listed.name);
    return VARVE_OK;
}

enum varve_status group_write(struct varve_client *client, struct group *group)
{
    char condition[HEADER_BYTES] = "If-None-Match: *";
    struct http_request request = {.method = "PUT",
                                   .writes = true,
                                   .has_body = true,
                                   .headers = {"Content-Type: application/json", condition}};
    assert(group->map != NULL);
    if (group->map_revision != 0)
        snprintf(condition, sizeof condition, "If-Match: \"%" PRIu64 "\"", group->map_revision);
    buf_clear(&client->body);
    if (slot_map_write(group->map, &client->body) != VARVE_OK)
        return request_no_memory(client);
    request.body = buf_slice(&client->body);
    client->nodes = &group->nodes;
    const enum varve_status status = request_send(client, &request, "/admin/cluster/slots");
    client->nodes = &client->named;
    if (status == VARVE_CONFLICT)
        return request_fail(client, status, "the slot map of group %s was changed concurrently",
                            group->listed.name);
    if (status != VARVE_OK)
        return status;
    const char *tag = request_header(client, "ETag");
    group->map_revision = tag != NULL && tag[0] == '"' ? strtoull(tag + 1, NULL, 10) : 0;
    if (group->map_revision == 0)
        return request_unexpected_response(client);
    return VARVE_OK;
}

static bool is_claimed(const struct groups *groups, unsigned slot)
{
    return groups->owners[slot] != GROUP_UNKNOWN &&
           group_claims_slot(&groups->at[groups->owners[slot]], slot);
}

/* Returns the first slot that its owner has not claimed in this refresh, or SLOT_COUNT. */
static unsigned find_unclaimed(const struct groups *groups)
{
    unsigned slot = 0;
    while (slot < SLOT_COUNT && is_claimed(groups, slot))
        slot++;
    return slot;
}

/* Returns a group whose map has not been requested in this refresh, or NULL. Prefers one that is
 * believed to have slots, because an emptied group may have been shut down. */
static struct group *find_unasked(struct groups *groups)
{
    struct group *found = NULL;
    for (unsigned i = 0; i < groups->count; i++) {
        if (groups->at[i].is_asked)
            continue;
        found = &groups->at[i];
        if (memchr(groups->owners, (int)i, SLOT_COUNT) != NULL)
            break;
    }
    return found;
}

const struct group *groups_find_importer(const struct groups *groups, unsigned slot)
{
    for (const struct group *group = groups->at; group < groups->at + groups->count; group++) {
        if (group->is_read && group->map->move.phase == SLOT_IMPORTING &&
            slot >= group->map->move.first && slot <= group->map->move.last)
            return group;
    }
    return NULL;
}

/* Fails with VARVE_BUSY because no group claims the slot `first`. The message names the group to
 * which the slot is moving, or else the whole run of slots without an owner. */
static enum varve_status fail_unclaimed(struct varve_client *client, unsigned first)
{
    const struct groups *groups = client->groups;
    const struct group *importer = groups_find_importer(groups, first);
    snprintf(client->failure.code, sizeof client->failure.code, "wrong_group");
    if (importer != NULL)
        return request_fail(client, VARVE_BUSY, "slot %u is being moved to group %s", first,
                            importer->listed.name);

    unsigned last = first;
    while (last + 1 < SLOT_COUNT && !is_claimed(groups, last + 1))
        last++;
    return request_fail(
        client, VARVE_BUSY,
        "no group owns slots %u-%u; restore a newer backup, or see varve cluster assign", first,
        last);
}

/* Returns whether the map of a group that serves slots lacks `group`. The map of a restored group
 * is old, so it does not count while its slots are unconfirmed. */
static bool is_missing_in_a_map(const struct groups *groups, const struct group *group)
{
    for (const struct group *other = groups->at; other < groups->at + groups->count; other++) {
        if (other->is_read && memchr(other->map->owners, (int)other->self, SLOT_COUNT) != NULL &&
            slot_set_count(&other->map->unconfirmed) == 0 &&
            slot_map_find(other->map, varve_slice_str(group->listed.name)) < 0)
            return true;
    }
    return false;
}

/* Sets `is_removed` for all groups. A removed group keeps a map that lists it, and may still
 * run. */
static void mark_removed(struct groups *groups)
{
    for (unsigned i = 0; i < groups->count; i++) {
        struct group *group = &groups->at[i];
        const bool is_in_use = memchr(groups->owners, (int)i, SLOT_COUNT) != NULL ||
                               (group->is_read && group->map->move.phase != SLOT_NO_MOVE);
        group->is_removed = !is_in_use && !group->is_pinned && is_missing_in_a_map(groups, group);
    }
}

enum varve_status groups_refresh(struct varve_client *client, bool asks_all)
{
    struct varve_client_failure failure = {0};
    struct group *group = NULL;
    for (unsigned i = 0; client->groups != NULL && i < client->groups->count; i++)
        client->groups->at[i].is_asked = client->groups->at[i].is_read = false;

    /* A group that fails matters only if a slot stays unclaimed, so keep the failure for then. */
    if (groups_read(client, &client->named, &group) != VARVE_OK)
        failure = client->failure;
    struct groups *groups = client->groups;
    if (groups == NULL) /* no other group is known that could be asked */
        return failure.status;

    while (asks_all || find_unclaimed(groups) < SLOT_COUNT) {
        group = find_unasked(groups);
        if (group == NULL)
            break;
        if (group_read(client, group) != VARVE_OK)
            failure = client->failure;
    }

    mark_removed(groups);
    const unsigned slot = find_unclaimed(groups); /* SLOT_COUNT: there is none */
    if (slot < SLOT_COUNT && failure.status != VARVE_OK) {
        client->failure = failure;
        return failure.status;
    }
    if (slot < SLOT_COUNT)
        return fail_unclaimed(client, slot);
    for (unsigned i = 0; i < groups->count; i++)
        groups->at[i].slots = (struct slot_set){0};
    for (unsigned i = 0; i < SLOT_COUNT; i++)
        slot_set_add(&groups->at[groups->owners[i]].slots, i, i);
    groups->is_refreshed = true;
    return VARVE_OK;
}

const struct group *groups_find_contender(const struct groups *groups, const struct group *group,
                                          unsigned slot)
{
    const struct group *moving = NULL;
    for (const struct group *other = groups->at; other < groups->at + groups->count; other++) {
        if (other == group || !other->is_read)
            continue;
        if (group_claims_slot(other, slot))
            return other;
        const struct slot_move *move = &other->map->move;
        if (move->phase != SLOT_NO_MOVE && slot >= move->first && slot <= move->last)
            moving = other;
    }
    return moving;
}

void groups_enter(struct varve_client *client, struct group *group)
{
    client->nodes = group != NULL && !client->needs_forwarding ? &group->nodes : &client->named;
    client->group = group != NULL ? group->listed.name : NULL;
}

enum varve_status groups_find_owner(struct varve_client *client, struct varve_slice key,
                                    struct group **ret_group)
{
    const unsigned slot = slot_of_key(key);
    if (client->groups == NULL || client->groups->owners[slot] == GROUP_UNKNOWN)
        RETURN_UNLESS_OK(groups_read(client, &client->named, ret_group));
    assert(client->groups->owners[slot] != GROUP_UNKNOWN); /* a map has an owner for each slot */
    *ret_group = &client->groups->at[client->groups->owners[slot]];
    return VARVE_OK;
}

/* Returns false if `text` is NULL, or does not fit into `size` bytes. */
static bool copy_text(char *to, size_t size, const char *text)
{
    return text != NULL && snprintf(to, size, "%s", text) < (int)size;
}

/* Parses the last response, a 421 "wrong_group". It names the slot of the refused key, and the
 * group that has it, which goes to the zeroed `ret_owner`. Returns false if it is malformed. */
static bool parse_refusal(const struct varve_client *client, unsigned *ret_slot,
                          struct slot_group *ret_owner)
{
    json_t *problem = request_parse_response(client, 0), *urls = NULL;
    json_int_t slot = -1;
    const char *name = "";
    bool is_valid = json_unpack(problem, "{s:I, s:s, s:o}", "slot", &slot, "group", &name, "urls",
                                &urls) == 0 &&
                    slot >= 0 && slot < SLOT_COUNT && json_array_size(urls) > 0 &&
                    copy_text(ret_owner->name, SLOT_NAME_BYTES, name);
    ret_owner->node_count = (unsigned)min_u64(json_array_size(urls), SLOT_NODES_MAX);
    for (size_t i = 0; is_valid && i < ret_owner->node_count; i++)
        is_valid = copy_text(ret_owner->nodes[i].url, SLOT_ADDRESS_BYTES,
                             json_string_value(json_array_get(urls, i)));
    json_decref(problem);
    *ret_slot = (unsigned)slot;
    return is_valid;
}

/* After a "wrong_group" response, records the owner that it names for the slot. Also reads that
 * group's map, which saves such a refusal for each of its other slots. */
static enum varve_status learn_owner_from_refusal(struct varve_client *client)
{
    struct slot_group listed = {0};
    struct group *group = NULL, *found = NULL;
    unsigned slot = 0;
    if (!parse_refusal(client, &slot, &listed))
        return request_fail(client, VARVE_CORRUPT,
                            "the server did not say which group owns the key");
    RETURN_UNLESS_OK(groups_set(client, &listed, &group));

    /* Behind a load balancer, the group's own addresses may be out of reach. From then on, the
     * nodes that the user has named forward all requests. */
    enum varve_status status = VARVE_OK;
    if (!client->needs_forwarding) {
        status = group_read(client, group);
        client->needs_forwarding = status == VARVE_UNREACHABLE;
    }
    if (client->needs_forwarding) {
        groups_enter(client, group);
        status = groups_read(client, &client->named, &found);
        groups_enter(client, NULL);
    }
    client->groups->owners[slot] = index_of(client, group);
    return status;
}

static void forget_slots_of(struct groups *groups, uint8_t index)
{
    for (unsigned slot = 0; slot < SLOT_COUNT; slot++)
        if (groups->owners[slot] == index)
            groups->owners[slot] = GROUP_UNKNOWN;
    groups->is_refreshed = false;
}

bool groups_may_try_again(struct varve_client *client, enum varve_status *status,
                          struct group *group, unsigned hops, uint64_t end_ms)
{
    /* The group may have been removed or have new addresses, so its slots are looked up again at
     * the node that the user has named. If this was not the first try, the group may be out of this
     * client's reach, so that node forwards from now on. */
    if (*status == VARVE_UNREACHABLE && !client->needs_forwarding) {
        forget_slots_of(client->groups, index_of(client, group));
        client->needs_forwarding = hops > 0;
        return true;
    }

    if (*status == VARVE_OK || !request_failed_with(client, "wrong_group") ||
        (hops >= HOPS_WITHOUT_PAUSE && monotonic_ms() >= end_ms))
        return false;
    if (hops >= HOPS_WITHOUT_PAUSE) /* during a hand-over, two groups point at each other */
        sleep_us(PAUSE_US);
    *status = learn_owner_from_refusal(client);
    return *status == VARVE_OK;
}
