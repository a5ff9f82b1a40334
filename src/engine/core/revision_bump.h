/*
 * engine/core/revision_bump.h: chooses the next revision after a store has returned to an earlier
 * state, so that no two copies of a store, and no two histories of one store, assign the same
 * revision to different content.
 */
#ifndef ENGINE_CORE_REVISION_BUMP_H
#define ENGINE_CORE_REVISION_BUMP_H

#include <stdint.h>

/* Revisions stay below this, so that JavaScript numbers represent them exactly. */
#define REVISION_BUMP_LIMIT ((uint64_t)1 << 53)

/* Both functions below take the last known sequence and 64 random bits, and return the new last
 * sequence. */

/* For use after a crash, when readers may have seen unsynced commits that are now lost. Skips more
 * sequences than the log can have lost. */
uint64_t revision_bump_after_crash(uint64_t last_sequence, uint64_t random);

/* For a copy of a store. Skips a large random number of sequences, because the original and other
 * copies may still be in use. */
uint64_t revision_bump_after_copy(uint64_t last_sequence, uint64_t random);

#endif
