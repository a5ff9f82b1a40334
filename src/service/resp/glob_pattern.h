/*
 * service/resp/glob_pattern.h: the glob patterns of KEYS and SCAN, with *, ?, [a-z], [^a] and \.
 * One key can take millions of comparisons, so matching can be paused.
 */
#ifndef SERVICE_RESP_GLOB_PATTERN_H
#define SERVICE_RESP_GLOB_PATTERN_H

#include <stddef.h>

#include <varve/slice.h>

#include "service/transaction/work_context.h"

/* The positions of a paused match. A zeroed struct is a match that has not begun. */
struct pattern_match {
    size_t at, text_at;
    size_t after_star; /* in the pattern: after the most recent *; 0: there was none */
    size_t star_end;   /* in the text: the end of what that * stands for */
};

/* Matches `text` against the glob `pattern`. Returns VARVE_OK if all of it matches, or else
 * VARVE_NOT_FOUND; both zero `match`. VARVE_PAUSED: the budget of `work` is spent, and a call with
 * the same arguments continues. */
MUST_CHECK enum varve_status pattern_match(struct pattern_match *match, struct varve_slice pattern,
                                           struct varve_slice text, struct work *work);

/* Returns the pattern's part before the first special character. */
struct varve_slice pattern_prefix(struct varve_slice pattern);

#endif
