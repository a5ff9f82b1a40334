/*
 * shards/move_timing.h: the decisions of slot_mover.c that depend on time: which node drives a
 * move, when it saves its progress, and when and for how long it freezes the slots. They affect
 * only the speed of a move. There is no lock, thread or clock here: the caller passes in the time.
 */
#ifndef SHARDS_MOVE_TIMING_H
#define SHARDS_MOVE_TIMING_H

#include "cluster/cluster.h"
#include "json/slot_map.h"

/* Whose turn it is. Any number of nodes may safely believe that it is theirs. */

/* What a node has seen of the driver, the node that the map names. Zero it to begin. */
struct driver_watch {
    uint64_t map_revision; /* of the last map that was seen */
    char driver[SLOT_NAME_BYTES];
    uint64_t progress_ms; /* when a map last showed a driver at work */
};
/* Records the group's present map, whose move is `move`. Returns true if no driver has made
 * progress for so long that any node may take over. */
bool move_watch_driver(struct driver_watch *watch, const struct slot_move *move,
                       uint64_t map_revision, uint64_t now_ms);
/* Returns the name of the node that should drive: `driver` if that is alive, or else the first of
 * `nodes` that is. NULL: none is. */
const char *move_choose_driver(const struct cluster_node *nodes, size_t count, const char *driver);
/* Returns the pause before the next attempt, after so many failures in a row. */
uint64_t move_retry_pause_ms(unsigned failures);

/* Saving */

/* True if the driver should write its progress into the map, which it last did at `saved_ms`.
 * `copied_bytes` is its present count; `has_copied` is false while it only deletes. */
bool move_save_is_due(const struct slot_move *saved, bool has_copied, uint64_t copied_bytes,
                      uint64_t saved_ms, uint64_t now_ms);

/* Freezing, which makes the source hold back writes to the moving slots */

/* A round copies the source's changes up to a revision. Meanwhile the writers make those of the
 * next one. Zero it to begin. */
struct copy_rounds {
    uint64_t last_ms;   /* how long the last one took; 0: there was none */
    bool are_shrinking; /* it was the first, or clearly shorter than the one before */
};
void move_record_round(struct copy_rounds *rounds, uint64_t took_ms);
/* True if the writers outrun the copy, so that only a freeze lets it catch up. */
bool move_is_outrun(const struct copy_rounds *rounds);
/* True if one more round is likely to shorten the final freeze. */
bool move_needs_another_round(const struct copy_rounds *rounds);

#define MOVE_FREEZE_MS_MIN 1000u /* the limit of the first freeze */
/* Returns the limit of the next freeze, after one of `limit_ms` was too short to catch up. */
uint64_t move_next_freeze_ms(uint64_t limit_ms);

#endif
