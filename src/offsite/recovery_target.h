/*
 * offsite/recovery_target.h: finds the revision at which a restore to a time stops, although clocks
 * may have been wrong. "Times can go back" in README.md explains the design. Not thread safe.
 */
#ifndef OFFSITE_RECOVERY_TARGET_H
#define OFFSITE_RECOVERY_TARGET_H

#include "offsite/catalog.h"

/* Times that differ by less may come from the clocks of two nodes, and show no wrong clock. */
#define RECOVERY_TARGET_SKEW_MS 60000u
#define RECOVERY_TARGET_NONE UINT64_MAX

struct recovery_target {
    uint64_t time_ms; /* the limit; the caller sets it */

    /* The revision at which a clock that was ahead had been corrected; 0: none was. Up to here,
     * times later than the limit do not count. */
    uint64_t corrected_revision;
    /* The first commit after that whose time is later than the limit, or RECOVERY_TARGET_NONE; and
     * that time. */
    uint64_t late_revision, late_ms;
};

/* Finds where a restore to the time target->time_ms stops: at the first commit that is later, the
 * "late" commit. Sets the other members. A commit that only seems later, because its clock was
 * ahead and was then corrected, is passed over. Fails like bucket_get, but not on damage. */
MUST_CHECK enum varve_status recovery_target_find(const struct catalog *catalog,
                                                  const struct history *history,
                                                  struct recovery_target *target,
                                                  struct varve_error *ret_error);

/* Returns how many of the history's bases (full backups), from the oldest on, a restore may begin
 * with: those that are past neither `revision` nor the time limit. `target` is the result of
 * recovery_target_find. */
size_t recovery_target_count_bases(const struct recovery_target *target,
                                   const struct history *history, uint64_t revision);

/* True if a clock has gone back: an object after the late commit has a time within the limit. */
bool recovery_target_is_ambiguous(const struct recovery_target *target,
                                  const struct history *history);

#endif
