/*
 * offsite/timeline.h: keeps the timelines of one history apart. A history has several timelines if
 * two servers, such as a machine and its snapshot, have continued it in different ways. "Timelines
 * of one history" in README.md explains the design. Not thread safe.
 */
#ifndef OFFSITE_TIMELINE_H
#define OFFSITE_TIMELINE_H

#include "offsite/catalog.h"
#include "os/log.h"

/*
 * A server that lacks commits of its bucket begins a timeline in a new folder. The id of that
 * folder is the store's history id with a serial number in its last four digits.
 */

/* Whether two ids, each of a store or of a folder, belong to the same store. */
bool timeline_share_store(uint64_t a, uint64_t b);
/* Whether the catalog has another folder of the same store as `timeline`, which is one of its own.
 */
bool timeline_has_sibling(const struct catalog *catalog, const struct history *timeline);
/* Returns the folder that was begun last for the store with this history id, or NULL. */
const struct history *timeline_find_newest(const struct catalog *catalog, uint64_t store);
/* Returns the id for the folder after `newest`, or 0 if the serial numbers are used up. */
uint64_t timeline_next_id(uint64_t newest, uint64_t store);

/*
 * A clone that had all commits at its start writes into the same folder as the original.
 */

/* Checks that only one server has written to a store's folder in the bucket, and not also a clone
 * of it with other commits. The commits of each server are called a timeline. VARVE_CONFLICT: the
 * folder has several timelines; the end of each is logged. Downloads changes only where they
 * overlap. Fails like bucket_get, but not on damage. */
MUST_CHECK enum varve_status timeline_check(const struct catalog *catalog,
                                            const struct history *history, const struct log *log,
                                            struct varve_error *ret_error);

/* Picks one timeline (the commits of one server) out of a history that several have written to.
 * Sets `ret_timeline` to the bases and changes that lead to the revision `end` without a gap. It
 * borrows from `memory`, which is empty at first, and which the caller frees. VARVE_CONFLICT: two
 * timelines have used the same revision, so their objects cannot be told apart. Fails like
 * timeline_check. */
MUST_CHECK enum varve_status timeline_select(const struct catalog *catalog,
                                             const struct history *history, uint64_t end,
                                             struct buf *memory, struct history *ret_timeline,
                                             struct varve_error *ret_error);

/* Returns the time for the object that begins a recovery window after a gap: `now_ms`, or the time
 * of the changes before the gap if that is later. `history` may be NULL. */
uint64_t timeline_begin_time(const struct history *history, uint64_t now_ms);

#endif
