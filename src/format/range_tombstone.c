/* Every length is checked against the remaining bytes before it is used. */
#include "format/range_tombstone.h"

#include "base/coding.h"

enum varve_status range_tombstone_encode(const struct range_tombstone *tombstone, struct buf *out)
{
    const size_t size = out->size;
    enum varve_status status = buf_append_prefixed(out, tombstone->start);
    if (status == VARVE_OK)
        status = buf_append_prefixed(out, tombstone->end);
    if (status == VARVE_OK)
        status = buf_append_varint(out, tombstone->sequence);
    if (status != VARVE_OK)
        out->size = size;
    return status;
}

bool range_tombstone_take(struct varve_slice *in, struct range_tombstone *ret_tombstone)
{
    struct varve_slice rest = *in;
    struct range_tombstone taken = {0};
    if (!slice_take_prefixed(&rest, &taken.start) || !slice_take_prefixed(&rest, &taken.end) ||
        !slice_take_varint(&rest, &taken.sequence) || !range_is_valid(taken.start, taken.end) ||
        taken.sequence == 0 || taken.sequence > ENTRY_SEQUENCE_MAX)
        return false;
    *in = rest;
    *ret_tombstone = taken;
    return true;
}
