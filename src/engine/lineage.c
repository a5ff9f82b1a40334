/*
 * Each skip is at most a fraction of the sequences left below the limit, so they suffice for any
 * number of restores and crashes. See "Revisions after going back in time" in DESIGN.md.
 */
#include "engine/lineage.h"

#include "format/entry.h"

/* Two segments may contain unsynced commits, each at most memtable_entries and one group. */
#define CRASH_LEAP ((uint64_t)1 << 32)
#define CRASH_LEAP_FRACTION ((uint64_t)1 << 16)
#define COPY_LEAP_FRACTION_MIN ((uint64_t)1 << 12)
#define COPY_LEAP_FRACTION_MAX ((uint64_t)1 << 8)

/* After 2^53 commits a store is beyond the limit, and uses the remaining bits of the format. */
static uint64_t left_after(uint64_t last_sequence)
{
    if (last_sequence < LINEAGE_REVISION_LIMIT)
        return LINEAGE_REVISION_LIMIT - last_sequence;
    return last_sequence < ENTRY_SEQUENCE_MAX ? ENTRY_SEQUENCE_MAX - last_sequence : 0;
}

uint64_t lineage_after_crash(uint64_t last_sequence, uint64_t random)
{
    uint64_t leap = left_after(last_sequence) / CRASH_LEAP_FRACTION;
    if (leap > CRASH_LEAP)
        leap = CRASH_LEAP;
    /* Skip a random distance, up to twice the minimum, because the files may be a copy of a store
     * that is still in use. */
    return last_sequence + leap + (leap > 0 ? random % leap : 0);
}

uint64_t lineage_after_copy(uint64_t last_sequence, uint64_t random)
{
    uint64_t left = left_after(last_sequence);
    uint64_t least = left / COPY_LEAP_FRACTION_MIN, most = left / COPY_LEAP_FRACTION_MAX;
    return last_sequence + least + random % (most - least + 1);
}
