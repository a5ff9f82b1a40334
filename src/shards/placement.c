/* A request is checked against one map from its first key to its commit. If that map is replaced
 * meanwhile, the request begins again. */
#include "shards/placement.h"

#include <stdio.h>
#include <stdlib.h>

#include <varve/changes.h>

#include "base/minmax.h"
#include "base/slice.h"
#include "os/clock.h"
#include "os/env.h"

#define MAP_EXPECTED_MS 10000u /* peers ask for the map each second */

void placement_unref(struct placement *placement)
{
    if (placement == NULL ||
        atomic_fetch_sub_explicit(&placement->references, 1, memory_order_acq_rel) != 1)
        return;
    varve_metadata_release(placement->metadata);
    free(placement);
}

static uint64_t history_of(struct varve_db *db)
{
    struct varve_history history;
    varve_history_read(db, &history);
    return history.id;
}

/* Divides the slots that the map assigns to this group into those that it serves (placement->own)
 * and those that it must first confirm with the other groups (map.unconfirmed). `history` is the
 * store's id. */
static void split_own_slots(struct placement *placement, uint64_t history)
{
    struct slot_map *map = &placement->map;
    slot_map_slots_of(map, (unsigned)placement->self, &placement->own);
    const struct slot_set claimed = placement->own;

    /* A map with another history has come with a restore, and any of its slots may have moved away
     * since. Its move is dropped, as it may have copied only some keys, unless it is committed. */
    if (map->history != history) {
        map->unconfirmed = claimed;
        map->handovers.count = 0; /* their revisions mean nothing in this history */
        if (map->move.phase != SLOT_GIVEN)
            map->move = (struct slot_move){0};
    }

    /* Serve the claimed slots that are not unconfirmed, and list only the rest as unconfirmed. */
    slot_set_subtract(&placement->own, &map->unconfirmed);
    map->unconfirmed = claimed;
    slot_set_subtract(&map->unconfirmed, &placement->own);
    placement->has_unconfirmed = slot_set_count(&map->unconfirmed) > 0;
    map->history = 0; /* it belongs only in the stored map; placement_propose sets it again */
}

uint64_t placement_slots_revision(const struct placement *placement)
{
    const struct slot_handovers *handovers = &placement->map.handovers;
    for (unsigned i = handovers->count; i-- > 0;) {
        if (slot_handover_moves_slots(&handovers->at[i]))
            return handovers->at[i].revision;
    }
    return max_u64(handovers->after, 1);
}

/* Returns the index of the group in whose map the move can have its present phase. */
static int keeper_of(const struct slot_move *move)
{
    return (int)(move->phase == SLOT_IMPORTING ? move->to : move->from);
}

/* Parses the map in the store's replica metadata, as the group named `group` sees it. On success it
 * releases `*ret_placement`, and replaces it by the result. VARVE_CORRUPT: the metadata is not a
 * map. */
static enum varve_status placement_read(struct varve_db *db, const char *group,
                                        struct placement **ret_placement)
{
    struct placement *placement = calloc(1, sizeof *placement);
    if (placement == NULL)
        return status_raise(VARVE_NO_MEMORY);
    struct slot_map *map = &placement->map;
    atomic_init(&placement->references, 1);
    placement->metadata = varve_metadata_acquire(db);
    const enum varve_status status = slot_map_parse(placement->metadata->bytes, map, NULL);
    if (status != VARVE_OK) {
        placement_unref(placement);
        return status == VARVE_NO_MEMORY ? status : status_raise(VARVE_CORRUPT);
    }
    placement->self = slot_map_find(map, varve_slice_str(group));
    split_own_slots(placement, history_of(db));

    /* The handovers do not lead back over an epoch. */
    slot_handovers_complete(&map->handovers, placement->metadata->revision);
    map->handovers.after = max_u64(map->handovers.after, placement->metadata->epoch);

    /* A store that was restored under another name takes no part in the move. */
    if (placement->self != keeper_of(&map->move))
        map->move = (struct slot_move){0};
    if (map->move.phase != SLOT_NO_MOVE)
        slot_set_add(&placement->moving, map->move.first, map->move.last);
    placement->is_sole_owner =
        map->move.phase == SLOT_NO_MOVE && slot_set_count(&placement->own) == SLOT_COUNT;
    placement_unref(*ret_placement);
    *ret_placement = placement;
    return VARVE_OK;
}

void placements_init(struct placements *placements, const char *group)
{
    *placements = (struct placements){.group = group};
    mutex_init(&placements->mu.lock);
}

void placements_deinit(struct placements *placements) LOCKS_UNCHECKED
{
    placement_unref(placements->mu.newest);
    mutex_deinit(&placements->mu.lock);
}

enum varve_status placement_follow(struct placements *placements, struct varve_db *db,
                                   struct placement **held)
{
    if (placement_revision(*held) == varve_metadata_revision(db))
        return VARVE_OK;

    /* The first thread that notices a new map parses it, and the others share the result. */
    enum varve_status status = VARVE_OK;
    mutex_lock(&placements->mu.lock);
    if (placement_revision(placements->mu.newest) != varve_metadata_revision(db))
        status = placement_read(db, placements->group, &placements->mu.newest);
    if (status == VARVE_OK) {
        placement_unref(*held);
        *held = placements->mu.newest;
        atomic_fetch_add_explicit(&(*held)->references, 1, memory_order_relaxed);
    }
    mutex_unlock(&placements->mu.lock);
    return status;
}

/* A lost map */

void placements_expect_map(struct placements *placements, struct varve_slice peer)
{
    mutex_lock(&placements->mu.lock);
    snprintf(placements->mu.expecting_peer, PLACEMENT_PEER_BYTES, "%.*s", (int)peer.size,
             (const char *)peer.data);
    mutex_unlock(&placements->mu.lock);
    atomic_store(&placements->map_expected_until_ms, monotonic_ms() + MAP_EXPECTED_MS);
}

/* Every write of an unsharded cluster asks this, so it reads the clock only if it has to. */
static bool is_map_expected(const struct placements *placements)
{
    const uint64_t until_ms = atomic_load(&placements->map_expected_until_ms);
    return until_ms != 0 && monotonic_ms() < until_ms;
}

/* Returns whether there is a map, and it doesn't list this cluster. */
static bool placement_is_foreign(const struct placement *placement)
{
    return placement != NULL && placement->self < 0;
}

/* Returns whether the store's current map is foreign. One that cannot be read fails each request
 * instead. */
static bool has_foreign_map(struct placements *placements, struct varve_db *db)
{
    struct placement *placement = NULL;
    const enum varve_status status = placement_follow(placements, db, &placement);
    const bool is_foreign = status == VARVE_OK && placement_is_foreign(placement);
    placement_unref(placement);
    return is_foreign;
}

bool placements_describe_loss(struct placements *placements, struct varve_db *db,
                              char ret_text[PLACEMENT_LOSS_BYTES])
{
    if (db != NULL && has_foreign_map(placements, db)) {
        snprintf(ret_text, PLACEMENT_LOSS_BYTES,
                 "the store's slot map has no group named %s; name this cluster after the group "
                 "that the store came from, or open the store with a single server",
                 placements->group);
        return true;
    }
    if (!is_map_expected(placements) || varve_metadata_revision(db) != 0)
        return false;
    mutex_lock(&placements->mu.lock);
    snprintf(ret_text, PLACEMENT_LOSS_BYTES,
             PLACEMENT_LOSS_TEXT ", but node %s treats it as a group of its sharded store; see "
                                 "\"If a group has lost its map\" in shards.md",
             placements->mu.expecting_peer);
    mutex_unlock(&placements->mu.lock);
    return true;
}

/* Changing the map */

/* The slots that a group claims in its map, and the part of them that it serves. */
struct own_slots {
    struct slot_set claimed, served;
};

static struct own_slots own_slots_of(const struct slot_map *map, int self)
{
    struct own_slots slots;
    slot_map_slots_of(map, (unsigned)self, &slots.claimed);
    slots.served = slots.claimed;
    slot_set_subtract(&slots.served, &map->unconfirmed);
    return slots;
}

static bool own_slots_equal(const struct own_slots *a, const struct own_slots *b)
{
    return memcmp(a, b, sizeof *a) == 0;
}

/* Returns whether a change of the group's slots to `next` is the handover of the move in its map
 * `current`, and if so describes that. */
static bool is_handover_of_move(const struct placement *current, const struct own_slots *next,
                                struct slot_handover *ret_handover)
{
    const struct slot_move *move = &current->map.move;
    const bool takes = move->phase == SLOT_IMPORTING;
    struct own_slots expected = own_slots_of(&current->map, current->self);
    if (takes) {
        slot_set_unite(&expected.claimed, &current->moving);
        slot_set_unite(&expected.served, &current->moving);
    } else {
        slot_set_subtract(&expected.claimed, &current->moving);
        slot_set_subtract(&expected.served, &current->moving);
    }

    const struct slot_group *other = &current->map.groups[takes ? move->from : move->to];
    *ret_handover = (struct slot_handover){
        .kind = takes ? SLOT_TOOK : SLOT_GAVE, .first = move->first, .last = move->last};
    memcpy(ret_handover->other_group, other->name, SLOT_NAME_BYTES);
    memcpy(ret_handover->other_url, other->nodes[0].url, SLOT_ADDRESS_BYTES);
    return own_slots_equal(&expected, next);
}

static bool have_same_groups(const struct slot_map *a, const struct slot_map *b)
{
    for (unsigned i = 0; i < a->group_count; i++) {
        if (slot_map_find(b, varve_slice_str(a->groups[i].name)) < 0)
            return false;
    }
    return a->group_count == b->group_count;
}

static void forget_oldest_handover(struct slot_handovers *handovers)
{
    handovers->after = handovers->at[0].revision;
    memmove(handovers->at, handovers->at + 1, --handovers->count * sizeof *handovers->at);
}

/* Sets the handovers of `map`, which is to replace `current`. Returns false if the group's own
 * slots change in any other way than by a handover, so that nobody can follow that. */
static bool record_handovers(const struct placement *current, int self, struct slot_map *map)
{
    const struct own_slots next = own_slots_of(map, self);
    struct slot_handovers *handovers = &map->handovers;
    struct slot_handover handover = {.kind = SLOT_FIRST_MAP};
    handovers->after = handovers->count = 0;
    if (current == NULL && slot_set_count(&next.served) < SLOT_COUNT)
        return false;

    if (current != NULL) {
        const struct own_slots before = own_slots_of(&current->map, current->self);
        const bool is_unchanged = own_slots_equal(&before, &next);
        if (!is_unchanged && !is_handover_of_move(current, &next, &handover))
            return false;
        *handovers = current->map.handovers;
        if (is_unchanged && have_same_groups(&current->map, map))
            return true;
        if (is_unchanged)
            handover.kind = SLOT_OTHER_GROUPS;
    }

    if (handovers->count == SLOT_HANDOVERS_MAX)
        forget_oldest_handover(handovers);
    handover.time_ms = max_u64(env_wall_ms(env_posix()), 1);
    handovers->at[handovers->count++] = handover;
    return true;
}

/* Writes the map into the empty `json`, without as many old handovers as its size limit demands.
 * Sets `*begins_epoch` if none is left, because then nothing tells that they are missing. */
static enum varve_status write_within_limit(struct slot_map *map, struct buf *json,
                                            bool *begins_epoch, struct varve_error *ret_error)
{
    RETURN_UNLESS_OK(slot_map_write(map, json));
    while (json->size > SLOT_MAP_BYTES_MAX) {
        if (map->handovers.count == 0)
            return error_set(ret_error, VARVE_INVALID, "the map is larger than %u bytes",
                             SLOT_MAP_BYTES_MAX);
        forget_oldest_handover(&map->handovers);
        *begins_epoch = map->handovers.count == 0;
        buf_clear(json);
        RETURN_UNLESS_OK(slot_map_write(map, json));
    }
    return VARVE_OK;
}

enum varve_status placement_propose(const struct placement *current, const char *group,
                                    struct varve_db *db, struct slot_map *map,
                                    struct varve_batch *batch, struct varve_error *ret_error)
{
    const struct slot_move *move = &map->move;
    const bool imports = move->phase == SLOT_IMPORTING;
    const int self = slot_map_find(map, varve_slice_str(group));
    if (self < 0)
        return error_set(ret_error, VARVE_INVALID, "\"groups\" must include this group, %s", group);
    if (move->phase != SLOT_NO_MOVE && self != keeper_of(move))
        return error_set(ret_error, VARVE_INVALID, "in phase %s, \"%s\" must be this group, %s",
                         slot_phase_name(move->phase), imports ? "to" : "from", group);

    /* An epoch ends all subscribers of the group, and leaves a gap in its backup. */
    struct buf json = {0};
    bool begins_epoch = !record_handovers(current, self, map);
    map->history = history_of(db);
    enum varve_status status = write_within_limit(map, &json, &begins_epoch, ret_error);

    /* An import raises this group's revisions above the source's, so that no moved key's revision
     * falls. */
    const struct varve_metadata_change metadata_change = {.bytes = buf_slice(&json),
                                                          .above = imports ? move->above : 0,
                                                          .begins_epoch = begins_epoch};
    if (status == VARVE_OK)
        status = varve_batch_set_metadata(batch, &metadata_change);
    varve_batch_require_metadata(batch, placement_revision(current));
    buf_deinit(&json);
    return status;
}

/* Routing */

static enum varve_status refuse(struct routing *routing, enum refusal refusal)
{
    /* A copy under another name must not send its clients to the real store's groups. */
    routing->refusal = placement_is_foreign(routing->placement) ? REFUSAL_MAP_LOST : refusal;
    return status_raise(VARVE_MOVED);
}

enum varve_status routing_begin(struct routing *routing, struct placements *placements,
                                struct varve_db *db)
{
    routing->placements = placements;
    routing->has_slot = routing->has_range = false;
    routing->refusal = REFUSAL_OUTDATED;
    RETURN_UNLESS_OK(placement_follow(placements, db, &routing->placement));
    const struct placement *placement = routing->placement; /* NULL: the store is not sharded */

    if (routing_is_of_move(routing) &&
        (placement == NULL || placement->map.move.phase == SLOT_NO_MOVE ||
         !slice_is(routing->move, placement->map.move.id)))
        return refuse(routing, REFUSAL_WRONG_MOVE);

    if (routing->group.data == NULL) /* the request names no group */
        return VARVE_OK;
    const int group = placement != NULL ? slot_map_find(&placement->map, routing->group) : -1;
    if (group < 0)
        return refuse(routing, REFUSAL_UNKNOWN_GROUP);
    if (group != placement->self)
        return refuse(routing, REFUSAL_OTHER_GROUP);
    return VARVE_OK;
}

/* Records the slot of a key. Refuses a second slot, unless the request may span slots. */
static enum varve_status check_same_slot(struct routing *routing, unsigned slot)
{
    if (routing->has_slot && routing->slot != slot && !routing->spans_slots &&
        !routing->placement->is_sole_owner)
        return refuse(routing, REFUSAL_CROSS_SLOT);
    routing->has_slot = true;
    routing->slot = slot;
    return VARVE_OK;
}

static enum varve_status check_slot(struct routing *routing, unsigned slot, bool writes)
{
    const struct placement *placement = routing->placement;
    const bool is_moving = slot_set_has(&placement->moving, slot);
    RETURN_UNLESS_OK(check_same_slot(routing, slot));
    if (!slot_set_has(&placement->own, slot))
        return refuse(routing, REFUSAL_WRONG_GROUP);
    if (writes && is_moving && placement->map.move.phase == SLOT_FROZEN)
        return refuse(routing, REFUSAL_FROZEN);
    return VARVE_OK;
}

enum varve_status routing_note_key(struct routing *routing, struct varve_slice key)
{
    if (routing->placement == NULL || routing->spans_slots)
        return VARVE_OK;
    return check_same_slot(routing, slot_of_key(key));
}

/* Checks a request to a store without a map. That is normally not sharded, and serves all keys. */
static enum varve_status check_without_map(struct routing *routing, bool writes)
{
    if (writes && routing->placements != NULL && is_map_expected(routing->placements))
        return refuse(routing, REFUSAL_MAP_LOST);
    return VARVE_OK;
}

enum varve_status routing_check_key(struct routing *routing, struct varve_slice key, bool writes)
{
    if (routing->placement == NULL)
        return check_without_map(routing, writes);
    return check_slot(routing, slot_of_key(key), writes);
}

struct varve_slice range_shared_prefix(struct varve_slice start, struct varve_slice end)
{
    size_t size = 0;
    while (size < start.size && size < end.size && start.data[size] == end.data[size])
        size++;

    /* The end is exclusive, so all keys from "ab..." up to "ac" begin with "ab". */
    if (size < start.size && size + 1 == end.size && start.data[size] + 1 == end.data[size])
        size++;
    return varve_slice_of(start.data, size);
}

static bool is_one_key(struct varve_slice start, struct varve_slice end)
{
    return end.size == start.size + 1 && end.data[start.size] == 0 && slice_begins(end, start);
}

bool range_find_slot(struct varve_slice start, struct varve_slice end, unsigned *ret_slot)
{
    if (!is_one_key(start, end))
        return slot_of_prefix(range_shared_prefix(start, end), ret_slot);
    *ret_slot = slot_of_key(start);
    return true;
}

/* Checks that this group serves all keys of the range: it has their one slot, or all slots. */
static enum varve_status check_slot_of_range(struct routing *routing, struct varve_slice start,
                                             struct varve_slice end)
{
    unsigned slot = 0;
    if (range_find_slot(start, end, &slot))
        return check_slot(routing, slot, /* writes */ false);
    if (!routing->placement->is_sole_owner)
        return refuse(routing, REFUSAL_NEEDS_GROUP);
    return VARVE_OK;
}

enum varve_status routing_check_range(struct routing *routing, struct varve_slice start,
                                      struct varve_slice end, bool deletes)
{
    const struct placement *placement = routing->placement;
    if (placement == NULL)
        return check_without_map(routing, deletes);
    if (routing->is_physical) /* no slot concerns it */
        return VARVE_OK;

    /* A cursor may have reached the end of its range. An empty range has no slot to check. */
    if (!routing->spans_slots && end.size > 0 && varve_slice_compare(start, end) >= 0)
        return VARVE_OK;

    /* A range over the whole group would silently lack the keys of unconfirmed slots. */
    if (routing->spans_slots && placement->has_unconfirmed)
        return refuse(routing, REFUSAL_UNCONFIRMED);
    routing->has_range = true;
    if (!routing->spans_slots)
        RETURN_UNLESS_OK(check_slot_of_range(routing, start, end));
    if (!deletes)
        return VARVE_OK;

    /* A range deletion must not touch moving slots. In the target it would delete the copied keys,
     * and in the source the move would not copy it. */
    const bool meets_move = routing->spans_slots ? placement->map.move.phase != SLOT_NO_MOVE
                                                 : slot_set_has(&placement->moving, routing->slot);
    if (meets_move)
        return refuse(routing, REFUSAL_RANGE_IN_MOVE);
    return VARVE_OK;
}

enum varve_status routing_confirm(struct routing *routing, struct varve_db *db)
{
    if (routing->placements != NULL &&
        placement_revision(routing->placement) != varve_metadata_revision(db))
        return refuse(routing, REFUSAL_OUTDATED);
    return VARVE_OK;
}
