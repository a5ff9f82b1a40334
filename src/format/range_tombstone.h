/*
 * format/range_tombstone.h: the record of a range deletion, as the manifest and LIVE store it.
 *
 *   tombstone: start, end (each varint length, bytes; empty if open), sequence (varint)
 *
 * Several tombstones are kept and passed as their encodings, one after the other.
 */
#ifndef FORMAT_RANGE_TOMBSTONE_H
#define FORMAT_RANGE_TOMBSTONE_H

#include "base/buf.h"
#include "format/entry.h"

/* Deletes the entries below `sequence` whose user keys are at least `start` and less than `end`. */
struct range_tombstone {
    struct varve_slice start, end; /* borrowed; empty: no bound */
    uint64_t sequence;
};

/* True if no bound is longer than a key may be, and `start` is less than `end`. */
static inline bool range_is_valid(struct varve_slice start, struct varve_slice end)
{
    return start.size <= VARVE_KEY_BYTES_MAX && end.size <= VARVE_KEY_BYTES_MAX &&
           (end.size == 0 || varve_slice_compare(start, end) < 0);
}

static inline bool range_ends_after(struct varve_slice end, struct varve_slice user_key)
{
    return end.size == 0 || user_key_compare(user_key, end) < 0;
}

/* True if the end bound `a` is at least the end bound `b`. */
static inline bool range_end_reaches(struct varve_slice a, struct varve_slice b)
{
    return a.size == 0 || !range_ends_after(b, a);
}

/* Appends the tombstone. VARVE_NO_MEMORY leaves the content of `out` unchanged. */
MUST_CHECK enum varve_status range_tombstone_encode(const struct range_tombstone *tombstone,
                                                    struct buf *out);
/* Takes a tombstone, which points into the input, off the front of `*in`. Returns false and takes
 * nothing if the input is empty or malformed. */
bool range_tombstone_take(struct varve_slice *in, struct range_tombstone *ret_tombstone);

#endif
