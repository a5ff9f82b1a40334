/*
 * engine/recovery/tables.h: checks that the tables of a version exist. It does not read their
 * entries.
 */
#ifndef ENGINE_RECOVERY_TABLES_H
#define ENGINE_RECOVERY_TABLES_H

#include "engine/table/version.h"
#include "os/env.h"

/* Checks that each table's file exists and has the right length, and that its footer contains the
 * table's id, except for tables in quarantine. Reads nothing else. VARVE_CORRUPT (the error names
 * the file), VARVE_UNSUPPORTED, VARVE_NO_FILES, VARVE_IO. */
MUST_CHECK enum varve_status store_check_tables(struct env *env, const char *dir,
                                                const struct version *version,
                                                struct varve_error *ret_error);

#endif
