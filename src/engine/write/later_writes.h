/*
 * engine/write/later_writes.h: finds out whether keys have been written since a revision, even if
 * they are absent again. Only the memtables can tell, because a compaction may drop every trace of
 * a deleted key. So once a flush has taken some of those commits away, the answer is always yes.
 * Reads only memory. Thread safe.
 */
#ifndef ENGINE_WRITE_LATER_WRITES_H
#define ENGINE_WRITE_LATER_WRITES_H

#include "engine/write/conditions.h"

/* The commits up to `last_sequence`, and the writes of a commit group's earlier members. */
struct recent_writes {
    struct read_state *read_state;
    uint64_t last_sequence;
    const struct key_index *pending;
};

/* Returns whether the key may have been put or deleted at `revision` or later. Range deletions
 * don't count. */
bool key_may_be_written_since(struct recent_writes recent, struct varve_slice key,
                              uint64_t revision);

/* Returns whether the key of a watched condition may have been written since it was read. */
bool watched_key_may_be_written(const struct varve_batch *batch, struct recent_writes recent);

/* Returns whether the batch has a sender, and has been held back. */
static inline bool batch_is_held_back(const struct varve_batch *batch)
{
    return batch->sender != NULL && batch->sender->held_at != 0;
}

/* Notes that commits from `revision` on may overtake the batch, unless earlier ones may already. */
static inline void batch_hold_back(struct varve_batch *batch, uint64_t revision)
{
    if (batch->sender != NULL && batch->sender->held_at == 0)
        batch->sender->held_at = revision;
}

/* Returns whether the batch's commit depends on the writes just before it. */
static inline bool batch_needs_validation(const struct varve_batch *batch)
{
    return batch->conditions.count > 0 || batch_is_held_back(batch);
}

/* See varve_batch_is_superseded. */
bool batch_is_superseded(const struct varve_batch *batch, struct recent_writes recent);

#endif
