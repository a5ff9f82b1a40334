/*
 * tests/engine/rig/plan_text.h: versions, policies and compaction plans as text.
 *
 * A version is a list of runs with their tables, newest run first within a level:
 *
 *   L0 r9 a-f:64 | L6 r1 a-c:64 d-f:64(t3,x5@10..20)
 *
 * A table has its key range and size, and optionally in parentheses:
 *
 *   n20         number of entries; default 10
 *   t3          number of tombstones
 *   x5@10..20   number of expiring entries, and the range of their times
 *   o5@60..69   number of entries hidden by newer ones, and the range of their sequences
 *   s70         greatest sequence; default 1
 *   z, zs       compressed with lz4 or zstd; default: not compressed
 *   q           in quarantine
 *   g40         bytes of garbage that a sample has found
 *
 * A policy lists the values that differ from the defaults in plan_text_policy: "leveled trigger=2
 * levels=3", "manual from=c to=e", "bottom=lz4". A plan is
 *
 *   reason [move]: sources, newest first -> output level, run or "new", bytes [boundaries]
 *
 * Output boundaries are printed as the word "boundaries", the first letter of each boundary key,
 * and the size from which an output table ends at a boundary.
 *
 * Failures abort the program.
 */
#ifndef TESTS_ENGINE_RIG_PLAN_TEXT_H
#define TESTS_ENGINE_RIG_PLAN_TEXT_H

#include "engine/picker/plan.h"

/* Appends an internal key whose user key is one byte. */
void plan_text_key(struct buf *key, char user_key);

/* Parses a policy. Splits `words` in place; the returned policy points into `words`. */
struct compaction_policy plan_text_policy(char *words);

/* The caller releases the version with version_unref. */
struct version *plan_text_version(const char *text);

/* Prints the plan into `text`, in the notation above. */
void plan_text_print(const struct compaction_plan *plan, struct buf *text);

#endif
