/*
 * engine/backup/backup.h: internal forms of the backup functions of varve/backup.h. They take the
 * parts of an open store, or an explicit env. checkpoint.h does the copying of an open store.
 */
#ifndef ENGINE_BACKUP_BACKUP_H
#define ENGINE_BACKUP_BACKUP_H

#include <varve/backup.h>

#include "base/status.h"
#include "os/env.h"

struct backup_file;
struct backup_list;
struct checkpoint_source;

struct backup_kind {
    bool salvage, is_replica, links_only; /* as in struct checkpoint */
    const char *earlier_path; /* of a backup whose tables are not read again; NULL: none */
};

/* Makes a backup of an open store in the new directory `path`: a checkpoint that is verified, with
 * a list of its files and their checksums. Implements varve_backup_create and
 * varve_replica_copy. */
MUST_CHECK enum varve_status backup_create(const struct checkpoint_source *source, const char *path,
                                           struct backup_kind kind,
                                           struct varve_backup_info *ret_info,
                                           struct varve_error *ret_error);
/* Checks each file of a backup against its list, and then verifies the files as a store. Implements
 * varve_backup_verify. */
MUST_CHECK enum varve_status backup_verify(const char *path, struct env *env,
                                           struct varve_backup_info *ret_info,
                                           struct varve_error *ret_error);
/* Removes a backup. Refuses a directory that is no backup, or that is in use. Implements
 * varve_backup_remove. */
MUST_CHECK enum varve_status backup_remove(const char *path, struct env *env,
                                           struct varve_error *ret_error);
/* Copies a backup to `store_path`, and checks each file against the backup's list. The store
 * appears there only when it is complete. Implements varve_backup_restore. */
MUST_CHECK enum varve_status backup_restore(const char *backup_path, const char *store_path,
                                            struct env *env, struct varve_backup_info *ret_info,
                                            struct varve_error *ret_error);

/* Reads a backup's list of files, which the caller frees. Fails like varve_backup_read. */
MUST_CHECK enum varve_status backup_read_list(struct env *env, const char *dir,
                                              struct backup_list *ret_list,
                                              struct varve_error *ret_error);

/* Copies a table, a WAL segment or the manifest of a backup into `dir`, and checks it against its
 * entry in the backup's list. Fails like varve_backup_restore. */
MUST_CHECK enum varve_status backup_copy_file(struct env *env, const char *backup_path,
                                              const char *dir, const struct backup_file *file,
                                              struct varve_error *ret_error);

#endif
