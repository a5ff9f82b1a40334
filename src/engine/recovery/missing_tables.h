/*
 * engine/recovery/missing_tables.h: the recovery mode that opens a store although some of its
 * tables are missing or cannot be opened. See "Missing tables" in compaction/README.md.
 */
#ifndef ENGINE_RECOVERY_MISSING_TABLES_H
#define ENGINE_RECOVERY_MISSING_TABLES_H

#include "engine/core/core.h"
#include "engine/table/version.h"

/* Finds the tables of `version` that are missing or cannot be opened. Adds them to the edit
 * `quarantine`, logs them, and lists them in lost/loss-`manifest_id`.txt. Their data is not given
 * up: they stay in the manifest, and reads of their keys fail. Sets *ret_any if there are any.
 * VARVE_NO_MEMORY, VARVE_NO_FILES. */
MUST_CHECK enum varve_status missing_tables_find(struct core *core, const struct version *version,
                                                 uint64_t manifest_id,
                                                 struct manifest_edit *quarantine, bool *ret_any);

#endif
