/*
 * service/backup/backup_dir.h: manages the backup_dir folder. Backups are made in it and removed
 * from it only on request. The bases of `varve backup to` are backups too, but are staged in the
 * store's own folder. It does not depend on HTTP.
 */
#ifndef SERVICE_BACKUP_BACKUP_DIR_H
#define SERVICE_BACKUP_BACKUP_DIR_H

#include <varve/backup.h>
#include <varve/slice.h>

#include "base/buf.h"
#include "base/status.h"

struct service;
struct varve_backup_info;

#define BACKUP_NAME_BYTES 65u /* including the NUL */

/* Returns whether `name` may name a backup, and so is safe as a part of a path. */
bool backup_name_is_valid(struct varve_slice name);
/* Whether the name begins with VARVE_CLIENT_OFFSITE_PREFIX. */
bool backup_name_is_offsite(const char *name);
/* Returns whether `name` is that of a base: a full backup that `varve backup to` makes in order to
 * upload it. Bases are staged in the store's own folder, where hard links work even if backup_dir
 * is another mount. They expire when they aren't used, so a name that a person may choose, such as
 * offsite-may, does not count. */
bool backup_name_is_base(const char *name);

#define BACKUP_NOTE_BYTES 256u

/*
 * Makes a backup and logs the result. `flags` and statuses are those of varve_backup_create. In a
 * cluster the backup has all acknowledged writes, unless `is_stale` is set: then it has what this
 * node has applied, and needs no quorum. It reads the whole store, so it may take long. Thread
 * safe.
 *
 * If the store has to be copied, `ret_note` says why, without a path; otherwise it is empty. Such a
 * backup fails with VARVE_NO_SPACE unless a tenth of its disk stays free.
 */
MUST_CHECK enum varve_status backup_dir_make(struct service *service, const char *name,
                                             unsigned flags, bool is_stale,
                                             struct varve_backup_info *ret_info,
                                             char ret_note[BACKUP_NOTE_BYTES]);

/* These wait for the folder's disk, and log why they fail. `name` is valid. VARVE_NOT_FOUND: there
 * is no such backup, or no such file in it. Thread safe. */

/* Appends {"backups":[{"name",…}]}, in the order of the names, and then the staged bases. */
MUST_CHECK enum varve_status backup_dir_list(const struct service *service, struct buf *json);
/* Appends {"id","path","files"} for one backup: what client/file_download.h needs to fetch it. */
MUST_CHECK enum varve_status backup_dir_describe(const struct service *service, const char *name,
                                                 struct buf *json);
/* Opens one file of a backup for a download. The caller sends its first `*ret_bytes` bytes, and
 * closes `*ret_fd`. */
MUST_CHECK enum varve_status backup_dir_open_file(const struct service *service, const char *name,
                                                  struct varve_slice file, int *ret_fd,
                                                  uint64_t *ret_bytes);
/* Removes a backup. Fails like varve_backup_remove. */
MUST_CHECK enum varve_status backup_dir_remove(struct service *service, const char *name);

/* Removes the bases and the checkpoints for peers that an earlier process has left. Call it once
 * the store is locked, and before the server serves. */
void backup_dir_clear_staged(const struct service *service);
/* Submits a job that removes those of them that are no longer used. Call it every second or so. */
void backup_dir_expire_staged(struct service *service);

/*
 * Submits a job that removes incomplete backups and finds the newest backup. Call it once, when the
 * service is ready.
 */
void backup_dir_open(struct service *service);

#endif
