/*
 * service/feed/handover_tracker.h: finds the handovers that concern a subscriber of a cluster's
 * node. A handover is the commit in which a group gives or takes slots. It is not in the WAL, but
 * in the group's map. "Handovers" in shards/README.md explains the design. For one thread at a
 * time.
 *
 * Ask the tracker after the store has returned a change or a position, never before. A map is in
 * place before its revision is visible, so the tracker then knows all handovers up to there.
 */
#ifndef SERVICE_FEED_HANDOVER_TRACKER_H
#define SERVICE_FEED_HANDOVER_TRACKER_H

#include "shards/placement.h"

/* Which handovers concern a subscriber. */
enum handover_interest {
    HANDOVERS_OF_ANY_SLOT, /* all that move a slot */
    HANDOVERS_OF_ONE_SLOT,
    HANDOVERS_ALL,
};

/* A zeroed struct finds nothing, as a single server needs. Otherwise set the first five members. */
struct handover_tracker {
    struct placements *placements; /* borrowed */
    struct varve_db *db;           /* borrowed */
    enum handover_interest interest;
    unsigned slot;   /* for HANDOVERS_OF_ONE_SLOT */
    uint64_t passed; /* no handover up to this revision is left to report */

    struct placement *placement; /* owned: the map that it has last read */
};
void handover_tracker_deinit(struct handover_tracker *tracker);

/* Reads the present map, and sets `*ret_next` to the first handover after `passed` that concerns
 * the subscriber, or to NULL. That is borrowed until the next call. VARVE_HISTORY_CHANGED: the map
 * does not reach back so far. Also fails like placement_follow. */
MUST_CHECK enum varve_status handover_tracker_find(struct handover_tracker *tracker,
                                                   const struct slot_handover **ret_next);

/* Returns the oldest position that the last map read allows a subscriber with this interest. */
uint64_t handover_tracker_oldest(const struct handover_tracker *tracker);

/* Appends the JSON of the map as it was just after `handover`, which handover_tracker_find has
 * returned, and passes that handover. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status handover_tracker_pass(struct handover_tracker *tracker,
                                                   const struct slot_handover *handover,
                                                   struct buf *out);

#endif
