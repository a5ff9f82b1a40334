/*
 * offsite/until.h: finds the revision at which a restore to a time stops, although clocks may have
 * been wrong. "Times can go back" in README.md has the argument. Not thread safe.
 */
#ifndef OFFSITE_UNTIL_H
#define OFFSITE_UNTIL_H

#include "offsite/catalog.h"

/* Times that differ by less may come from the clocks of two nodes, and show no wrong clock. */
#define UNTIL_SKEW_MS 60000u
#define UNTIL_NONE UINT64_MAX

struct until {
    uint64_t time_ms; /* the limit; the caller sets it */

    /* Up to this revision, later times come from a clock that was ahead, and do not count; or 0. */
    uint64_t corrected;
    /* The first commit above that which is later than the limit, and its time; or UNTIL_NONE. */
    uint64_t late, late_ms;
};

/* Sets the other members. Fails like bucket_get, but not on damage. */
MUST_CHECK enum varve_status until_find(const struct catalog *catalog,
                                        const struct history *history, struct until *until,
                                        struct varve_error *ret_error);

/* Returns how many bases, from the oldest on, are within the limit, and at most at `revision`. */
size_t until_count_bases(const struct until *until, const struct history *history,
                         uint64_t revision);

/* Whether anything from the late commit on has a time that is within the limit. */
bool until_is_ambiguous(const struct until *until, const struct history *history);

#endif
