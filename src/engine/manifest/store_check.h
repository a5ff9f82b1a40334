/*
 * engine/manifest/store_check.h: consistency checks for the files of a store. Recovery and
 * verification share them, and differ only in how they handle damage. Changes nothing on disk.
 *
 * VARVE_CORRUPT is damage, which `ret_error` describes. Any call may also return VARVE_UNSUPPORTED,
 * VARVE_NO_MEMORY, VARVE_NO_FILES, VARVE_IO.
 */
#ifndef ENGINE_MANIFEST_STORE_CHECK_H
#define ENGINE_MANIFEST_STORE_CHECK_H

#include "engine/core/store_dir.h"
#include "engine/manifest/replay.h"
#include "engine/table/version.h"
#include "os/env.h"

#define REPAIR_ADVICE "; restore a backup, or see what varve-tool repair --dry-run finds"

struct store_files {
    struct env *env;
    const char *dir;
    struct store_scan scan;
};

/* Returns the format version in the header of a manifest, segment, or table, without verifying the
 * header's checksum. Returns 0 if it cannot be read, or if this build doesn't write that format. */
uint32_t store_file_format(const struct store_files *files, enum file_kind kind, uint64_t id);

/* Reads the manifest id from CURRENT. Returns VARVE_NOT_FOUND, without setting `ret_error`, if the
 * directory has no store or only the leftovers of an interrupted creation. VARVE_INVALID: it
 * has the leftovers of a snapshot transfer. */
MUST_CHECK enum varve_status store_check_current(const struct store_files *files,
                                                 uint64_t *ret_manifest_id,
                                                 struct varve_error *ret_error);

/* Replays a manifest into `replay`, whose state and owner the caller must have set, and checks that
 * it is plausible. If the file ends in a torn record, *ret_torn_offset is its offset, else
 * UINT64_MAX. A manifest that is older than the other files is VARVE_CORRUPT. */
MUST_CHECK enum varve_status store_check_manifest(const struct store_files *files,
                                                  uint64_t manifest_id,
                                                  struct manifest_replay *replay,
                                                  uint64_t *ret_torn_offset,
                                                  struct varve_error *ret_error);

/* Checks that a segment exists if the manifest needs it, and is sealed unless it is the last one. A
 * segment beyond the manifest's last segment is part of the WAL (*ret_in_log) only if it has frames
 * and directly follows an unsealed last segment. Frames in any other such segment count as damage.
 * See "WAL rotation" in engine/wal/README.md. */
MUST_CHECK enum varve_status store_check_segment(const struct store_files *files,
                                                 const struct manifest_state *state, uint64_t id,
                                                 bool *ret_in_log, struct varve_error *ret_error);

/* Finds the flushed segments that subscribers of the change feed can still read, and returns the
 * index of the first in state->kept (kept_count if there is none). From there on, the segments
 * exist and lead to the live ones without a gap. Kept segments are removed before the manifest says
 * so, so a missing one is no damage. */
size_t store_check_kept(const struct store_files *files, const struct manifest_state *state);

/* Checks that each table's file exists and has the right length, and that its footer contains the
 * table's id, except for tables in quarantine. Reads nothing else. VARVE_CORRUPT (the error names
 * the file), VARVE_UNSUPPORTED, VARVE_NO_FILES, VARVE_IO. */
MUST_CHECK enum varve_status store_check_tables(struct env *env, const char *dir,
                                                const struct version *version,
                                                struct varve_error *ret_error);

#endif
