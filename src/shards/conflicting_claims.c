/* A group never gives up a claim by itself, because the group that contests it may be the next to
 * be restored from a backup. */
#include "shards/conflicting_claims.h"

#include <stdio.h>
#include <stdlib.h>

#include "client/shard_groups.h"
#include "os/clock.h"

#define COMPARE_MS 3000u /* a monitor reads its group's map each second */

/* Noticing */

void claim_set(struct claim *claim, const struct slot_map *map, int group)
{
    *claim = (struct claim){.is_known = true};
    slot_map_slots_of(map, (unsigned)group, &claim->slots);

    /* Moving slots are exempt from the comparison. That ends at the move's commit (SLOT_GIVEN):
     * then the target must account for them, and it may have lost the move by a restore. */
    if (map->move.phase != SLOT_NO_MOVE && map->move.phase != SLOT_GIVEN)
        slot_set_add(&claim->moving, map->move.first, map->move.last);
}

void claims_compare(struct claims *claims, const struct placement *placement)
{
    if (placement->self < 0 || monotonic_ms() < claims->compared_ms + COMPARE_MS)
        return;
    claims->compared_ms = monotonic_ms();
    claim_set(&claims->of[placement->self], &placement->map, placement->self);

    /* Compare the claims as bit sets, 64 slots at a time. */
    const struct claim *const end = claims->of + placement->map.group_count;
    for (size_t i = 0; i < ARRAY_COUNT(placement->own.words); i++) {
        uint64_t once = 0, twice = 0, moving = 0, maybe_owned = 0;
        for (const struct claim *claim = claims->of; claim < end; claim++) {
            if (!claim->is_known) {
                maybe_owned = UINT64_MAX; /* a group that has not responded may own any slot */
                continue;
            }
            twice |= once & claim->slots.words[i];
            once |= claim->slots.words[i];
            moving |= claim->moving.words[i];
        }

        /* During a move, a slot may seem to have two owners or none. That is no dispute. */
        const uint64_t doubled = twice & ~moving, unowned = ~(once | moving | maybe_owned);
        claims->found.doubled.words[i] = doubled & claims->suspected.doubled.words[i];
        claims->found.unowned.words[i] = unowned & claims->suspected.unowned.words[i];
        claims->suspected.doubled.words[i] = doubled;
        claims->suspected.unowned.words[i] = unowned;
    }
}

/* Appends a clause such as "the slots 0-99 and others `predicate`", unless the set is empty. */
static void append_clause(char *text, size_t size, const struct slot_set *slots,
                          const char *predicate)
{
    const size_t length = strlen(text);
    unsigned first = 0, last = 0;
    if (!slot_set_next(slots, 0, &first, &last))
        return;
    snprintf(text + length, size - length, "%sslots %u-%u%s %s", length > 0 ? "; " : "", first,
             last, slot_set_count(slots) > last - first + 1 ? " and others" : "", predicate);
}

unsigned claims_describe(const struct claims *claims, const struct placement *placement, char *text,
                         size_t size)
{
    text[0] = '\0';
    append_clause(text, size, &claims->found.doubled, "have two owners");
    append_clause(text, size, &claims->found.unowned, "have no owner");
    append_clause(text, size, &placement->map.unconfirmed, "of this group are not confirmed");

    struct slot_set all = placement->map.unconfirmed;
    slot_set_unite(&all, &claims->found.doubled);
    slot_set_unite(&all, &claims->found.unowned);
    return slot_set_count(&all);
}

/* Confirming */

/* Reads the maps of all groups. Returns the sum of their revisions, which changes when any map
 * does; 0 if a group does not respond. */
static uint64_t read_all_maps(struct varve_client *client)
{
    uint64_t sum = 0;

    /* Ignore the status, which is also a failure if a slot has no owner. */
    (void)!groups_refresh(client, /* asks_all */ true);
    for (unsigned i = 0; client_groups(client) != NULL && i < client_groups(client)->count; i++) {
        if (!client_groups(client)->at[i].is_read)
            return 0;
        sum += client_groups(client)->at[i].map_revision;
    }
    return sum;
}

/* Lets this group serve those of its unconfirmed slots that no other group claims or is moving.
 * Does nothing unless all groups respond; the caller tries again later. */
static void confirm_uncontested(const struct group_node *node, const struct placement *placement,
                                struct varve_client *client)
{
    /* Read all maps twice. If none has changed in between, they form a consistent cut. */
    const uint64_t sum = read_all_maps(client);
    if (sum == 0 || read_all_maps(client) != sum)
        return;
    struct group *own = groups_find(client, node->options->name);
    if (own == NULL || own->map_revision != placement_revision(placement))
        return; /* `placement` is not this group's present map */

    struct slot_set contested = {0};
    for (unsigned slot = 0; slot < SLOT_COUNT; slot++) {
        if (slot_set_has(&placement->map.unconfirmed, slot) &&
            groups_find_contender(client_groups(client), own, slot) != NULL)
            slot_set_add(&contested, slot, slot);
    }
    const unsigned count = slot_set_count(&placement->map.unconfirmed) - slot_set_count(&contested);
    own->map->unconfirmed = contested;
    if (count > 0 && group_node_commit(node, placement, own->map, NULL) == VARVE_OK)
        log_write(&node->options->log, VARVE_LOG_INFO,
                  "confirmed %u slots; %u are contested by other groups", count,
                  slot_set_count(&contested));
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

/* Stops this group and another from both serving the same slots, by marking those as unconfirmed in
 * both maps. Nobody can tell which of the two is right, and if only this group stopped, the other
 * would see no reason to. Handles one other group in each call. */
static void stop_serving_doubled(const struct group_node *node, const struct placement *placement,
                                 struct varve_client *client)
{
    /* Read the maps of the groups that respond, and then this group's again. If that is still
     * `placement`, it was valid at the same time as each of the others. */
    (void)!groups_refresh(client, /* asks_all */ true);
    struct group *own = groups_find(client, node->options->name);
    if (own == NULL || group_read(client, own) != VARVE_OK ||
        own->map_revision != placement_revision(placement))
        return;

    for (unsigned i = 0; i < client_groups(client)->count; i++) {
        struct group *other = &client_groups(client)->at[i];
        struct slot_set doubled;
        if (other == own || !find_doubled(placement, other, &doubled))
            continue;

        /* If this write fails, the other group is doing the same, or else stays the only owner. */
        slot_set_unite(&other->map->unconfirmed, &doubled);
        (void)!group_write(client, other);

        slot_set_unite(&own->map->unconfirmed, &doubled);
        if (group_node_commit(node, placement, own->map, NULL) == VARVE_OK)
            log_write(
                &node->options->log, VARVE_LOG_ERROR,
                "stopped serving %u slots that group %s has also served; see varve cluster status",
                slot_set_count(&doubled), other->listed.name);
        return; /* `placement` is outdated now */
    }
}

void claims_resolve(const struct group_node *node, const struct placement *placement)
{
    const bool sees_two_owners = atomic_load(node->sees_two_owners);
    if (!sees_two_owners && !placement->has_unconfirmed)
        return;
    struct varve_client *client = NULL;
    if (group_node_connect(node, node->options->peer_url, node->options->timeout_ms, &client,
                           NULL) != VARVE_OK)
        return; /* the next call tries again */

    if (sees_two_owners)
        stop_serving_doubled(node, placement, client);
    if (placement->has_unconfirmed)
        confirm_uncontested(node, placement, client);
    varve_client_close(client);
}
