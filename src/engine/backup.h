/*
 * engine/backup.h: the backup functions of varve/db.h, for a part of an open store, or with an
 * environment as an argument. It leaves copying an open store to checkpoint.h.
 */
#ifndef ENGINE_BACKUP_H
#define ENGINE_BACKUP_H

#include <varve/db.h>

#include "base/status.h"
#include "os/env.h"

struct write_room;

/* As varve_backup_create, or with `salvages` as varve_backup_salvage. */
MUST_CHECK enum varve_status backup_create(struct write_room *room, const char *path, bool salvages,
                                           struct varve_backup_info *ret_info,
                                           struct varve_error *ret_error);
MUST_CHECK enum varve_status backup_verify(const char *path, struct env *env,
                                           struct varve_backup_info *ret_info,
                                           struct varve_error *ret_error);
MUST_CHECK enum varve_status backup_remove(const char *path, struct env *env,
                                           struct varve_error *ret_error);
MUST_CHECK enum varve_status backup_restore(const char *backup_path, const char *store_path,
                                            struct env *env, struct varve_backup_info *ret_info,
                                            struct varve_error *ret_error);

#endif
