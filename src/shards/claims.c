/* A group gives up nothing by itself: its contenders may be the next to be restored. */
#include "shards/claims.h"

#include <stdio.h>
#include <stdlib.h>

#include "client/groups.h"

#define COMPARE_MS 3000u /* a monitor reads its group's map each second */

/* Noticing */

void claim_set(struct claim *claim, const struct slot_map *map, int group)
{
    *claim = (struct claim){.is_known = true};
    slot_map_slots_of(map, (unsigned)group, &claim->slots);

    /* After the commit it is up to the target, which may have lost the move by a restore. */
    if (map->move.phase != SLOT_NO_MOVE && map->move.phase != SLOT_GIVEN)
        slot_set_add(&claim->moving, map->move.first, map->move.last);
}

void claims_compare(struct claims *claims, const struct placement *placement)
{
    if (placement->self < 0 || monotonic_ms() < claims->compared_ms + COMPARE_MS)
        return;
    claims->compared_ms = monotonic_ms();
    claim_set(&claims->of[placement->self], &placement->map, placement->self);

    const struct claim *const end = claims->of + placement->map.group_count;
    for (size_t i = 0; i < ARRAY_COUNT(placement->own.words); i++) {
        uint64_t once = 0, twice = 0, moving = 0, perhaps = 0;
        for (const struct claim *claim = claims->of; claim < end; claim++) {
            if (!claim->is_known) {
                perhaps = UINT64_MAX;
                continue;
            }
            twice |= once & claim->slots.words[i];
            once |= claim->slots.words[i];
            moving |= claim->moving.words[i];
        }

        const uint64_t doubled = twice & ~moving, unowned = ~(once | moving | perhaps);
        claims->found.doubled.words[i] = doubled & claims->suspected.doubled.words[i];
        claims->found.unowned.words[i] = unowned & claims->suspected.unowned.words[i];
        claims->suspected.doubled.words[i] = doubled;
        claims->suspected.unowned.words[i] = unowned;
    }
}

static void add_clause(char *text, size_t size, const struct slot_set *slots, const char *predicate)
{
    const size_t length = strlen(text);
    unsigned first = 0, last = 0;
    if (!slot_set_next(slots, 0, &first, &last))
        return;
    snprintf(text + length, size - length, "%sthe slots %u-%u%s %s", length > 0 ? "; " : "", first,
             last, slot_set_count(slots) > last - first + 1 ? " and others" : "", predicate);
}

unsigned claims_describe(const struct claims *claims, const struct placement *placement, char *text,
                         size_t size)
{
    text[0] = '\0';
    add_clause(text, size, &claims->found.doubled, "have two owners");
    add_clause(text, size, &claims->found.unowned, "have no owner");
    add_clause(text, size, &placement->map.unconfirmed, "of this group are not confirmed");

    struct slot_set all = placement->map.unconfirmed;
    slot_set_unite(&all, &claims->found.doubled);
    slot_set_unite(&all, &claims->found.unowned);
    return slot_set_count(&all);
}

/* Confirming */

/* Returns the sum of the revisions of all maps, or 0 if a group does not respond. */
static uint64_t read_all_maps(struct varve_client *client)
{
    uint64_t sum = 0;
    (void)!groups_refresh(client, true); /* it also fails for a slot without an owner */
    for (unsigned i = 0; client->groups != NULL && i < client->groups->count; i++) {
        if (!client->groups->at[i].is_read)
            return 0;
        sum += client->groups->at[i].map_revision;
    }
    return sum;
}

static void confirm_uncontested(const struct group_node *node, const struct placement *placement,
                                struct varve_client *client)
{
    /* If no map has changed between two readings, they were all so at one moment. */
    const uint64_t sum = read_all_maps(client);
    if (sum == 0 || read_all_maps(client) != sum)
        return;
    struct group *own = groups_find(client, node->options->name);
    if (own == NULL || own->map_revision != placement_revision(placement))
        return;

    struct slot_set contested = {0};
    for (unsigned slot = 0; slot < SLOT_COUNT; slot++) {
        if (slot_set_has(&placement->map.unconfirmed, slot) &&
            groups_find_contender(client->groups, own, slot) != NULL)
            slot_set_add(&contested, slot, slot);
    }
    const unsigned count = slot_set_count(&placement->map.unconfirmed) - slot_set_count(&contested);
    own->map->unconfirmed = contested;
    if (count > 0 && group_node_commit(node, placement, own->map, NULL) == VARVE_OK)
        log_write(&node->options->log, VARVE_LOG_INFO,
                  "confirmed %u slots; other groups contest %u", count, slot_set_count(&contested));
}

/* Stopping */

/* Finds the slots that both groups serve. Returns false if there are none. */
static bool find_doubled(const struct placement *placement, const struct group *other,
                         struct slot_set *ret_slots)
{
    *ret_slots = (struct slot_set){0};
    for (unsigned slot = 0; slot < SLOT_COUNT; slot++) {
        if (slot_set_has(&placement->own, slot) && group_claims_slot(other, slot) &&
            !slot_set_has(&other->map->unconfirmed, slot))
            slot_set_add(ret_slots, slot, slot);
    }
    return slot_set_count(ret_slots) > 0;
}

/* Makes the slots that another group serves too unconfirmed, there and here. Nobody can tell which
 * of the two is right. If only this group stopped, the other one would see no reason to. */
static void stop_doubled(const struct group_node *node, const struct placement *placement,
                         struct varve_client *client)
{
    /* If this group's map is the same after the others were read, it has held beside each. */
    (void)!groups_refresh(client, true); /* a group that does not respond is no reason to wait */
    struct group *own = groups_find(client, node->options->name);
    if (own == NULL || group_read(client, own) != VARVE_OK ||
        own->map_revision != placement_revision(placement))
        return;

    for (unsigned i = 0; i < client->groups->count; i++) {
        struct group *other = &client->groups->at[i];
        struct slot_set doubled;
        if (other == own || !find_doubled(placement, other, &doubled))
            continue;

        /* If that fails, the other group is doing the same, or else it stays the only owner. */
        slot_set_unite(&other->map->unconfirmed, &doubled);
        (void)!group_write(client, other);

        slot_set_unite(&own->map->unconfirmed, &doubled);
        if (group_node_commit(node, placement, own->map, NULL) == VARVE_OK)
            log_write(&node->options->log, VARVE_LOG_ERROR,
                      "stopped serving %u slots that group %s has served too; see varve cluster "
                      "status",
                      slot_set_count(&doubled), other->listed.name);
        return; /* the map has changed */
    }
}

void claims_resolve(const struct group_node *node, const struct placement *placement)
{
    const bool sees_two_owners = atomic_load(node->sees_two_owners);
    struct varve_client *client = NULL;
    if ((!sees_two_owners && !placement->has_unconfirmed) ||
        group_node_connect(node, node->options->peer_url, node->options->timeout_ms, &client,
                           NULL) != VARVE_OK)
        return;

    if (sees_two_owners)
        stop_doubled(node, placement, client);
    if (placement->has_unconfirmed)
        confirm_uncontested(node, placement, client);
    varve_client_close(client);
}
