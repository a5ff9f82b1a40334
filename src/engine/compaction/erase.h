/* engine/compaction/erase.h: a manual compaction after which no file of the store holds what it
 * dropped. */
#ifndef ENGINE_COMPACTION_ERASE_H
#define ENGINE_COMPACTION_ERASE_H

#include "engine/compaction/manual.h"

struct iterators;
struct reserve;
struct table_removal;

/* The parts of the store that an erasure uses. */
struct eraser {
    const struct manual *manual;
    struct iterators *iterators;
    struct table_removal *removal;
    struct reserve *reserve;
};

/* Implements varve_erase. The caller holds no lock. */
enum varve_status erase_run(const struct eraser *eraser, struct varve_slice start,
                            struct varve_slice end);

#endif
