/* While the map stays the same, a call costs one atomic load and two comparisons. */
#include "service/feed/handover_tracker.h"

#include <stdlib.h>

void handover_tracker_deinit(struct handover_tracker *tracker)
{
    placement_unref(tracker->placement);
}

static bool is_of_interest(const struct handover_tracker *tracker,
                           const struct slot_handover *handover)
{
    if (!slot_handover_moves_slots(handover))
        return tracker->interest == HANDOVERS_ALL;
    return tracker->interest != HANDOVERS_OF_ONE_SLOT ||
           (handover->first <= tracker->slot && tracker->slot <= handover->last);
}

enum varve_status handover_tracker_find(struct handover_tracker *tracker,
                                        const struct slot_handover **ret_next)
{
    *ret_next = NULL;
    if (tracker->placements == NULL) /* a single server */
        return VARVE_OK;
    RETURN_UNLESS_OK(placement_follow(tracker->placements, tracker->db, &tracker->placement));
    if (placement_revision(tracker->placement) <= tracker->passed)
        return VARVE_OK;

    const struct slot_handovers *handovers = &tracker->placement->map.handovers;
    if (tracker->passed < handovers->after)
        return status_raise(VARVE_HISTORY_CHANGED);
    for (unsigned i = 0; i < handovers->count; i++) {
        const struct slot_handover *handover = &handovers->at[i];
        if (handover->revision > tracker->passed && is_of_interest(tracker, handover)) {
            *ret_next = handover;
            return VARVE_OK;
        }
    }

    /* Nothing in this map concerns the subscriber, so it continues even if later maps forget it. */
    tracker->passed = placement_revision(tracker->placement);
    return VARVE_OK;
}

uint64_t handover_tracker_oldest(const struct handover_tracker *tracker)
{
    if (tracker->placement == NULL)
        return 0;
    const struct slot_handovers *handovers = &tracker->placement->map.handovers;
    for (unsigned i = handovers->count; tracker->interest != HANDOVERS_ALL && i-- > 0;) {
        if (is_of_interest(tracker, &handovers->at[i]))
            return handovers->at[i].revision;
    }
    return handovers->after;
}

enum varve_status handover_tracker_pass(struct handover_tracker *tracker,
                                        const struct slot_handover *handover, struct buf *out)
{
    struct slot_map *map = malloc(sizeof *map);
    if (map == NULL)
        return status_raise(VARVE_NO_MEMORY);

    /* Since that handover, only the later ones have changed the group's own slots. */
    *map = tracker->placement->map;
    map->move = (struct slot_move){0};
    while (map->handovers.at[map->handovers.count - 1].revision > handover->revision)
        slot_map_undo_handover(map, (unsigned)tracker->placement->self);
    const enum varve_status status = slot_map_write(map, out);
    free(map);

    if (status == VARVE_OK)
        tracker->passed = handover->revision;
    return status;
}
