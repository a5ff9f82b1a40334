/*
 * engine/recovery/verify.h: checks the files of a store that is not open, such as a backup, and
 * changes none. These are the parts of varve_verify, with an environment as an argument.
 */
#ifndef ENGINE_RECOVERY_VERIFY_H
#define ENGINE_RECOVERY_VERIFY_H

#include <varve/backup.h>

#include "base/status.h"
#include "os/env.h"

struct backup_list;
struct core;
struct table_cache;

/* Locks the store's LOCK file or, failing that, its directory. Never creates LOCK. VARVE_LOCKED:
 * the store is open. If the file system allows neither lock (it may be read-only), returns OK and
 * sets *ret_lock to NULL. */
MUST_CHECK enum varve_status store_lock_if_any(struct env *env, const char *dir,
                                               struct env_lock **ret_lock,
                                               struct varve_error *ret_error);

/* Like varve_verify, for a directory that the caller has locked or that nobody else knows. */
MUST_CHECK enum varve_status store_verify(struct env *env, const char *dir, varve_verify_fn each,
                                          void *context, struct varve_verify_report *ret_report,
                                          struct varve_error *ret_error);

/* Reads the last revision of the store in `dir` from its manifest and its WAL, and changes nothing.
 * It reads no table. If the WAL is damaged, the result may lack the commits in it. Fails like
 * varve_verify if the manifest cannot be read. */
MUST_CHECK enum varve_status store_read_revision(struct env *env, const char *dir,
                                                 uint64_t *ret_revision,
                                                 struct varve_error *ret_error);

/* Verifies a copy that an open store has just written to `dir`. Reports damaged tables to `tables`,
 * that store's table cache. Skips tables in quarantine if `salvage` is set, and those in
 * `verified`, unless they are in quarantine by now. VARVE_CANCELLED: the store was interrupted. */
MUST_CHECK enum varve_status store_verify_copy(struct core *core, struct table_cache *tables,
                                               struct env *env, const char *dir, bool salvage,
                                               const struct backup_list *verified,
                                               struct varve_error *ret_error);

#endif
