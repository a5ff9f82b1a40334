/*
 * service/core/backup_folder.h: manages the backup_dir folder. Backups are made in it on request
 * and on a schedule, and the oldest scheduled backups are removed. It does not depend on HTTP.
 */
#ifndef SERVICE_CORE_BACKUP_FOLDER_H
#define SERVICE_CORE_BACKUP_FOLDER_H

#include <stdbool.h>

#include <varve/backup.h>
#include <varve/slice.h>

#include "base/status.h"

struct service;
struct varve_backup_info;

#define BACKUP_NAME_BYTES 65u /* including the NUL */
bool backup_name_is_valid(struct varve_slice name);

/* Makes a backup and logs the result. It reads the whole store, so it may take long. Thread safe.
 * Statuses are those of varve_backup_create. */
MUST_CHECK enum varve_status backup_folder_make(struct service *service, const char *name,
                                                bool salvage, struct varve_backup_info *ret_info);

/*
 * Submits a job that removes incomplete backups and finds the newest backup. Call it once, when the
 * service is ready.
 */
void backup_folder_open(struct service *service);

/* Submits a backup job if one is due. Call it on the thread that called backup_folder_open. */
void backup_folder_tick(struct service *service);

/* Releases the folder's lock. Call it after the workers have exited. */
void backup_folder_close(struct service *service);

#endif
