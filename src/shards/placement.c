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

/* A map that has come with a copy of a store may be older than moves. Its own move may have half of
 * its keys, so that is dropped, unless it is past its commit. */
static void find_confirmed(struct placement *placement, uint64_t history)
{
    struct slot_map *map = &placement->map;
    slot_map_slots_of(map, (unsigned)placement->self, &placement->own);
    const struct slot_set claimed = placement->own;
    if (map->history != history) {
        map->unconfirmed = claimed;
        if (map->move.phase != SLOT_GIVEN)
            map->move = (struct slot_move){0};
    }

    slot_set_subtract(&placement->own, &map->unconfirmed);
    map->unconfirmed = claimed;
    slot_set_subtract(&map->unconfirmed, &placement->own);
    placement->has_unconfirmed = slot_set_count(&map->unconfirmed) > 0;
    map->history = 0; /* it stands only in the replica metadata */
}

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
    find_confirmed(placement, history_of(db));

    /* A store that was restored under another name takes no part in the move. */
    if (placement->self != (int)(map->move.phase == SLOT_IMPORTING ? map->move.to : map->move.from))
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
    enum varve_status status = VARVE_OK;
    if (placement_revision(*held) == varve_metadata_revision(db))
        return status;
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
    if (move->phase != SLOT_NO_MOVE && self != (int)(imports ? move->to : move->from))
        return error_set(ret_error, VARVE_INVALID, "in phase %s, \"%s\" must be this group, %s",
                         slot_phase_name(move->phase), imports ? "to" : "from", group);
    struct slot_set own;
    struct buf json = {0};
    slot_map_slots_of(map, (unsigned)self, &own);
    slot_set_subtract(&own, &map->unconfirmed);
    map->history = history_of(db);
    enum varve_status status = slot_map_write(map, &json);
    const struct varve_metadata_change metadata_change = {
        .bytes = buf_slice(&json),
        .above = imports ? move->above : 0,
        .begins_epoch = current == NULL || memcmp(&own, &current->own, sizeof own) != 0};
    if (status == VARVE_OK)
        status = json.size <= SLOT_MAP_BYTES_MAX
                     ? varve_batch_set_metadata(batch, &metadata_change)
                     : error_set(ret_error, VARVE_INVALID, "the map has more than %u bytes",
                                 SLOT_MAP_BYTES_MAX);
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
    const enum varve_status status = placement_follow(placements, db, &routing->placement);
    const struct placement *placement = routing->placement;
    if (status != VARVE_OK)
        return status;
    if (routing->move.data != NULL &&
        (placement == NULL || placement->map.move.phase == SLOT_NO_MOVE ||
         !slice_is(routing->move, placement->map.move.id)))
        return refuse(routing, REFUSAL_WRONG_MOVE);
    if (routing->group.data == NULL)
        return VARVE_OK;
    const int group = placement != NULL ? slot_map_find(&placement->map, routing->group) : -1;
    if (group < 0)
        return refuse(routing, REFUSAL_UNKNOWN_GROUP);
    return group == placement->self ? VARVE_OK : refuse(routing, REFUSAL_OTHER_GROUP);
}

static enum varve_status note_slot(struct routing *routing, unsigned slot)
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
    const enum varve_status status = note_slot(routing, slot);
    if (status != VARVE_OK)
        return status;
    if (!slot_set_has(&placement->own, slot))
        return refuse(routing, REFUSAL_WRONG_GROUP);
    if (writes && is_moving && placement->map.move.phase == SLOT_FROZEN)
        return refuse(routing, REFUSAL_FROZEN);
    return VARVE_OK;
}

enum varve_status routing_note_key(struct routing *routing, struct varve_slice key)
{
    return routing->placement != NULL && !routing->spans_slots
               ? note_slot(routing, slot_of_key(key))
               : VARVE_OK;
}

enum varve_status routing_check_key(struct routing *routing, struct varve_slice key, bool writes)
{
    return routing->placement != NULL ? check_slot(routing, slot_of_key(key), writes) : VARVE_OK;
}

struct varve_slice range_shared_prefix(struct varve_slice start, struct varve_slice end)
{
    size_t size = 0;
    while (size < start.size && size < end.size && start.data[size] == end.data[size])
        size++;
    if (size < start.size && size + 1 == end.size && start.data[size] + 1 == end.data[size])
        size++;
    return varve_slice_of(start.data, size);
}

static bool is_one_key(struct varve_slice start, struct varve_slice end)
{
    return end.size == start.size + 1 && end.data[start.size] == 0 && slice_begins(end, start);
}

enum varve_status routing_check_range(struct routing *routing, struct varve_slice start,
                                      struct varve_slice end, bool deletes)
{
    enum varve_status status = VARVE_OK;
    unsigned slot = 0;
    if (routing->placement == NULL)
        return status;
    /* A cursor may leave no key at all, and then no tag either. */
    if (!routing->spans_slots && end.size > 0 && varve_slice_compare(start, end) >= 0)
        return status;
    if (routing->spans_slots && routing->placement->has_unconfirmed)
        return refuse(routing, REFUSAL_UNCONFIRMED);
    routing->has_range = true;
    if (!routing->spans_slots && is_one_key(start, end))
        status = check_slot(routing, slot_of_key(start), false);
    else if (!routing->spans_slots)
        status = slot_of_prefix(range_shared_prefix(start, end), &slot)
                     ? check_slot(routing, slot, false)
                     : refuse(routing, REFUSAL_NEEDS_GROUP);
    if (status != VARVE_OK || !deletes)
        return status;

    /* A deletion would hit the copies of a move, or escape the copying. One within a slot that
     * stays concerns neither. */
    const struct placement *placement = routing->placement;
    const bool meets_move = routing->spans_slots ? placement->map.move.phase != SLOT_NO_MOVE
                                                 : slot_set_has(&placement->moving, routing->slot);
    return meets_move ? refuse(routing, REFUSAL_RANGE_IN_MOVE) : VARVE_OK;
}

enum varve_status routing_confirm(struct routing *routing, struct varve_db *db)
{
    return !routing->is_node ||
                   placement_revision(routing->placement) == varve_metadata_revision(db)
               ? VARVE_OK
               : refuse(routing, REFUSAL_OUTDATED);
}
