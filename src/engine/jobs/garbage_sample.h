/*
 * engine/jobs/garbage_sample.h: estimates how many of the tables' bytes are garbage, by sampling
 * entries at evenly spaced offsets. See "Garbage by size" in README.md.
 */
#ifndef ENGINE_JOBS_GARBAGE_SAMPLE_H
#define ENGINE_JOBS_GARBAGE_SAMPLE_H

#include "base/buf.h"
#include "engine/core/snapshot.h"
#include "engine/read/lookup.h"
#include "engine/table/version.h"

struct garbage_sample {
    unsigned percent;
    struct buf first, last; /* the smallest and largest user key that was found to be garbage */
};
void garbage_sample_deinit(struct garbage_sample *sample);

/* False if the tables are too small to matter or some are damaged, or if no entry can have become
 * garbage while the GC horizon moved from `before` to `keep`. Does no I/O. */
bool garbage_sample_pays(const struct version *version, const struct snapshots_keep *before,
                         const struct snapshots_keep *keep);

/* Fills a zeroed sample, which the caller frees even on failure. Blocks on the disk. Returns
 * VARVE_BUSY if the store is closing or no longer quiet, or an error of lookup_find. */
MUST_CHECK enum varve_status garbage_sample_take(const struct lookup_env *env,
                                                 const struct snapshots_keep *keep,
                                                 struct garbage_sample *sample);

#endif
