/*
 * engine/recovery/old_tables.h: rewrites the tables of formats 1 and 2 during recovery, so that an
 * open store never has to read them. See "Converting formats 1 and 2" in README.md.
 */
#ifndef ENGINE_RECOVERY_OLD_TABLES_H
#define ENGINE_RECOVERY_OLD_TABLES_H

#include "engine/manifest/store_check.h"
#include "engine/manifest/version_set.h"

bool old_tables_exist(const struct version *version);

/* Writes a new table for each old one in `version`, and adds the replacements to `edit`. First
 * removes the tables that an interrupted attempt left among `files`, so CURRENT must be durable.
 * Changes no file of the old store. After a failure, the caller removes the tables that `edit`
 * adds. */
MUST_CHECK enum varve_status old_tables_rewrite(struct version_set *versions,
                                                const struct store_files *files,
                                                const struct version *version,
                                                struct manifest_edit *edit,
                                                struct varve_error *ret_error);

#endif
