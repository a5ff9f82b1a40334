/*
 * offsite/prune.h: removes what no restore within the retention period needs. README.md argues why
 * that is safe at any point of interruption. Not thread safe.
 */
#ifndef OFFSITE_PRUNE_H
#define OFFSITE_PRUNE_H

#include "offsite/catalog.h"

/* A file that no base names stays this long: a base that is being sent may be about to name it. */
#define PRUNE_GRACE_MS (UINT64_C(7) * 24 * 3600 * 1000)

/* Removes the bases and changes of `history` that no restore within the retention period `keep_ms`
 * needs, and the files that no remaining base of any history names. `history` must have a base.
 * `every_ms` is the planned time between two bases. `*ret_removed` is the number of removed
 * objects, also after a failure; the catalog still lists them. If a base of `history` cannot be
 * read, it fails like catalog_get_base, and removes nothing. Also fails like bucket_remove. */
MUST_CHECK enum varve_status prune(const struct catalog *catalog, const struct history *history,
                                   uint64_t keep_ms, uint64_t every_ms, size_t *ret_removed,
                                   struct varve_error *ret_error);

#endif
