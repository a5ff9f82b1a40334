/*
 * engine/manifest/manifest.h: the structure of the store (tables, WAL segments, counters) in
 * memory, and its durable edits.
 */
#ifndef ENGINE_MANIFEST_MANIFEST_H
#define ENGINE_MANIFEST_MANIFEST_H

#include <stdatomic.h>

#include "engine/table/version.h"
#include "format/manifest_edit.h"
#include "format/manifest_log.h"
#include "os/env.h"
#include "os/mutex.h"

/* The result of all edits of a manifest. */
struct manifest_state {
    uint32_t format; /* of the file that the state was read from, or 0 if unknown */
    struct version *version;
    uint64_t next_run_id;
    uint64_t last_sequence;               /* from the last edit that set it */
    uint64_t needed_sequence;             /* see struct manifest_edit */
    uint64_t store_time_ms, wall_time_ms; /* both clocks, sampled together */
    uint64_t first_live_segment, last_segment;
    struct manifest_sealed *sealed; /* sealed live segments, sorted by id */
    size_t sealed_count;
    bool clean_shutdown;
    uint64_t history; /* random id of the revision history; 0 while a store is created */
    bool copy;        /* a checkpoint that has never been opened */
    bool feed_in_use;
    bool replica;
    struct varve_position position;     /* of a replica, at its last seal */
    struct manifest_metadata *metadata; /* holds a reference; NULL: none */
    /* Flushed segments that are kept for subscribers, sorted by id. Any of them may have been
     * removed since: see store_check_kept. */
    struct manifest_segment *kept;
    size_t kept_count;
};
MUST_CHECK enum varve_status manifest_state_init(struct manifest_state *state);
void manifest_state_deinit(struct manifest_state *state);

/* Does the part of applying `edit` that can fail, before the edit is made durable: creates the
 * resulting version, and reserves memory for the edit's segments. VARVE_NO_MEMORY. VARVE_CORRUPT if
 * the edit does not match the state or would break the order of age (age_order_check.h). */
MUST_CHECK enum varve_status manifest_state_prepare(struct manifest_state *state,
                                                    const struct manifest_edit *edit,
                                                    struct table_owner *owner,
                                                    struct version **ret_version,
                                                    struct varve_error *ret_error);
/* Applies `edit` to the state in memory, after manifest_state_prepare has returned `version` for
 * it. Takes ownership of the version. Cannot fail. */
void manifest_state_apply(struct manifest_state *state, const struct manifest_edit *edit,
                          struct version *version);

/* Returns a copy that shares the version. The caller frees it with manifest_state_deinit, without a
 * lock. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status manifest_state_copy(const struct manifest_state *state,
                                                 struct manifest_state *ret_copy);

/* Adds the whole state to `edit`, which may only have tables and range tombstones so far. The
 * result is the first record of a new manifest file. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status manifest_state_to_edit(const struct manifest_state *state,
                                                    uint64_t next_file_id,
                                                    struct manifest_edit *edit);

/* The length of a sealed live segment, or 0 if it is not sealed. */
uint64_t manifest_state_sealed_length(const struct manifest_state *state, uint64_t segment_id);

struct manifest {
    struct env *env;
    const char *dir;
    struct table_owner *owner;
    const _Atomic uint32_t *format; /* borrowed: the version of new files */
    _Atomic uint64_t next_file_id;  /* use manifest_new_file_id */
    struct {
        struct mutex lock;
        struct manifest_writer writer;
        uint64_t begun_bytes;    /* size of the initial state in the file */
        uint64_t max_file_bytes; /* less on a small disk, or with small memtables */
        bool broken;             /* the file's end is unknown: the next edit begins a new file */
        struct manifest_state state;
    } mu GUARDED;
};
void manifest_init(struct manifest *manifest, struct env *env, const char *dir,
                   struct table_owner *owner, const _Atomic uint32_t *format);
void manifest_deinit(struct manifest *manifest);

uint64_t manifest_new_file_id(struct manifest *manifest);
uint64_t manifest_new_run_id(struct manifest *manifest); /* acquires the lock */

/* Creates a manifest file in `dir` that contains `edit`, syncs the directory, and then points
 * CURRENT at the file. The sync also makes all earlier directory entries durable. The caller closes
 * `ret_writer`. */
MUST_CHECK enum varve_status manifest_create(struct env *env, const char *dir, uint64_t manifest_id,
                                             uint32_t format, const struct manifest_edit *edit,
                                             struct manifest_writer *ret_writer);

/* Begins a new manifest file with the whole state, and makes it the current one. After
 * VARVE_NO_SPACE the call can be repeated; after another failure it is unknown which file is
 * current. */
MUST_CHECK enum varve_status manifest_rotate_locked(struct manifest *manifest)
    REQUIRES(manifest->mu.lock);

/* Makes a prepared edit durable and applies it. Tables that the edit removes (not moves) are marked
 * obsolete. Takes ownership of `version` only on OK. On failure the state is unchanged, and
 * *ret_begun (always set) is true if the edit may be on disk anyway. That stays uncertain until the
 * next edit succeeds. */
MUST_CHECK enum varve_status manifest_log_locked(struct manifest *manifest,
                                                 const struct manifest_edit *edit,
                                                 struct version *version, bool *ret_begun)
    REQUIRES(manifest->mu.lock);

#endif
