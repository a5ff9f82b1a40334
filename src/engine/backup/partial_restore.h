/*
 * engine/backup/partial_restore.h: restores only a range of keys from a backup. The manifest has
 * the bounds of each table, so the caller fetches that first, and then only the files that are
 * named here. Thread safe.
 */
#ifndef ENGINE_BACKUP_PARTIAL_RESTORE_H
#define ENGINE_BACKUP_PARTIAL_RESTORE_H

#include "format/backup_list.h"
#include "os/env.h"

/* `dir` has a checked copy of the manifest of the backup `list`. Replaces that by one with only the
 * tables that overlap the keys from `start` up to, but without, `end`, and writes CURRENT. An empty
 * bound is none. Adds those tables and all WAL segments to `needed`, which is empty at first, and
 * which the caller frees. Once these files are in `dir`, it opens as a store.
 *
 * In that range, the store has exactly the backup's content. Outside of it, keys may be missing or
 * outdated. VARVE_CORRUPT, VARVE_UNSUPPORTED, VARVE_NO_MEMORY, or a failure of the disk. */
MUST_CHECK enum varve_status
partial_restore_prepare(struct env *env, const char *dir, const struct backup_list *list,
                        struct varve_slice start, struct varve_slice end,
                        struct backup_list *needed, struct varve_error *ret_error);

#endif
