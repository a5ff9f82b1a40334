/*
 * engine/wal/lost_tail.h: saves the invalid tail of a log segment, which recovery truncates, to
 * lost/. It knows the store's directory, but neither the log nor recovery.
 */
#ifndef ENGINE_WAL_LOST_TAIL_H
#define ENGINE_WAL_LOST_TAIL_H

#include <stdint.h>

#include "base/status.h"

struct core;

/* A range of bytes in a segment that recovery discards. */
struct lost_tail {
    uint64_t segment_id, offset, end_offset;
};

/* Copies the tail to lost/<segment>.wal-<offset>, durably. */
MUST_CHECK enum varve_status lost_tail_save(struct core *core, const struct lost_tail *tail);

#endif
