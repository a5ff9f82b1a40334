/*
 * engine/manifest/replay.h: replays the edits of a manifest. Table changes are collected and
 * applied together at the end. Building a version after each of thousands of edits would take
 * quadratic time. This file changes nothing on disk. Not thread safe.
 */
#ifndef ENGINE_MANIFEST_REPLAY_H
#define ENGINE_MANIFEST_REPLAY_H

#include "engine/manifest/manifest.h"

struct replay_step;

struct manifest_replay {
    struct manifest_state *state; /* borrowed; gets its tables in manifest_replay_end */
    struct table_owner *owner;
    uint64_t next_file_id, born_ns; /* from the last edits that set them */
    struct manifest_edit tables;    /* every table that was ever added */
    struct replay_step *steps;
    size_t step_count, step_capacity;
};
void manifest_replay_deinit(struct manifest_replay *replay); /* accepts a zeroed struct */

/* Applies the edit, except that its table changes are saved for manifest_replay_end. `replay`
 * points to a struct manifest_replay; it is a void pointer so that this function can be the
 * callback of manifest_read. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status manifest_replay_edit(void *replay, const struct manifest_edit *edit);

/* Builds the final version from the table changes that manifest_replay_edit has saved, and installs
 * it in the state. VARVE_CORRUPT: an edit removes a table that does not exist or adds one that
 * does, or tables of a run overlap. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status manifest_replay_end(struct manifest_replay *replay,
                                                 struct varve_error *ret_error);

#endif
