/* A request is checked against one map from its first key to its commit. If that map is replaced
 * meanwhile, the request begins again. */
#include "shards/placement.h"

#include <stdlib.h>

#include <varve/changes.h>

#include "base/slice.h"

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

    /* A store that was restored under another name takes no part in the move. */
    if (placement->self != keeper_of(&map->move))
        map->move = (struct slot_move){0};
    if (map->move.phase != SLOT_NO_MOVE)
        slot_set_add(&placement->moving, map->move.first, map->move.last);
    placement_unref(*ret_placement);
    *ret_placement = placement;
    return VARVE_OK;
}

void placements_init(struct placements *placements, const char *group)
{
    *placements = (struct placements){.group = group};
    mutex_init(&placements->mu.lock);
}

void placements_deinit(struct placements *placements)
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

enum varve_status placement_propose(const struct placement *current, const char *group,
                                    struct varve_db *db, struct slot_map *map,
                                    struct varve_batch *batch, struct varve_error *ret_error)
{
    const struct slot_move *move = &map->move;
    const bool imports = move->phase == SLOT_IMPORTING;
    const int self = slot_map_find(map, varve_slice_str(group));
    if (self < 0)
        return error_set(ret_error, VARVE_INVALID, "\"groups\" must have this group, %s", group);
    if (move->phase != SLOT_NO_MOVE && self != keeper_of(move))
        return error_set(ret_error, VARVE_INVALID, "in phase %s, \"%s\" must be this group, %s",
                         slot_phase_name(move->phase), imports ? "to" : "from", group);

    struct slot_set own;
    struct buf json = {0};
    slot_map_slots_of(map, (unsigned)self, &own);
    slot_set_subtract(&own, &map->unconfirmed);
    map->history = history_of(db);
    enum varve_status status = slot_map_write(map, &json);

    /* An import raises this group's revisions above the source's, so that no moved key's revision
     * falls. A change of the slots that the group serves begins an epoch, which ends the
     * subscriptions to its changes. */
    const struct varve_metadata_change metadata_change = {
        .bytes = buf_slice(&json),
        .above = imports ? move->above : 0,
        .begins_epoch = current == NULL || memcmp(&own, &current->own, sizeof own) != 0};
    if (status == VARVE_OK && json.size > SLOT_MAP_BYTES_MAX)
        status = error_set(ret_error, VARVE_INVALID, "the map has more than %u bytes",
                           SLOT_MAP_BYTES_MAX);
    if (status == VARVE_OK)
        status = varve_batch_set_metadata(batch, &metadata_change);
    varve_batch_require_metadata(batch, placement_revision(current));
    buf_deinit(&json);
    return status;
}

/* Routing */

static enum varve_status refuse(struct routing *routing, enum refusal refusal)
{
    routing->refusal = refusal;
    return status_raise(VARVE_MOVED);
}

enum varve_status routing_begin(struct routing *routing, struct placements *placements,
                                struct varve_db *db)
{
    routing->is_node = true;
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
    if (routing->has_slot && routing->slot != slot && !routing->spans_slots)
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

enum varve_status routing_check_key(struct routing *routing, struct varve_slice key, bool writes)
{
    if (routing->placement == NULL)
        return VARVE_OK;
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

/* Checks that all keys of the range are in one slot, and that this group serves it. That is certain
 * only for a single key, and for keys that share a whole {tag}. */
static enum varve_status check_slot_of_range(struct routing *routing, struct varve_slice start,
                                             struct varve_slice end)
{
    unsigned slot = 0;
    if (is_one_key(start, end))
        slot = slot_of_key(start);
    else if (!slot_of_prefix(range_shared_prefix(start, end), &slot))
        return refuse(routing, REFUSAL_NEEDS_GROUP);
    return check_slot(routing, slot, /* writes */ false);
}

enum varve_status routing_check_range(struct routing *routing, struct varve_slice start,
                                      struct varve_slice end, bool deletes)
{
    const struct placement *placement = routing->placement;
    if (placement == NULL) /* the store is not sharded */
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
    if (routing->is_node && placement_revision(routing->placement) != varve_metadata_revision(db))
        return refuse(routing, REFUSAL_OUTDATED);
    return VARVE_OK;
}
