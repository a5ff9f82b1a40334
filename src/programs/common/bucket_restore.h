/*
 * programs/common/bucket_restore.h: a restore from a bucket, as the commands offer it. It reads
 * --until, --history and --group, lists the choices if there are several, and prints progress and
 * warnings to stderr. Not thread safe.
 */
#ifndef PROGRAMS_COMMON_BUCKET_RESTORE_H
#define PROGRAMS_COMMON_BUCKET_RESTORE_H

#include "base/command_line_flags.h"
#include "offsite/base_backup.h"
#include "offsite/group_restore.h"
#include "programs/common/scratch_dir.h"

struct bucket_restore {
    const char *program; /* begins each message */
    const char *address;
    const char *key_file, *until, *group; /* as the user gave them, or NULL */
    const struct flag_value *histories;   /* --history, of the kind FLAG_TEXTS */
    const char *until_option;             /* the name under which the user gave `until` */
    bool may_be_unsharded; /* a store that is not sharded may be meant, despite `group` */
    /* Unless `histories` names others, only backups of these servers or groups are meant. Without
     * any, all are. */
    const struct server_position *servers;
    size_t server_count;
    struct server_clock clock;         /* from which a duration in `until` counts back */
    const atomic_bool *stop_requested; /* may be NULL */

    /* The caller may set `above`, `salvage`, `env` and the keys. bucket_restore_open sets the
     * others, except those that differ between the folders. */
    struct restore_request request;

    /* The folders that may be meant. There are several only if they are labeled, and then some may
     * turn out not to be needed, or to be of another store. */
    struct restored_folder *folders;
    size_t folder_count;
    bool joins_groups; /* they are labeled, and have to yield the whole store */

    /* True if a call has failed because an option is wrong or missing. The reason has been printed,
     * so the caller only needs to choose the exit status. */
    bool is_usage_error;

    /* What the request borrows from. */
    struct bucket bucket;
    struct catalog catalog;
};

/* Prepares a restore: lists the bucket, and chooses which folders to restore, and up to where.
 * Fails like bucket_restore_fail_usage, bucket_open, and catalog_read. Call bucket_restore_close
 * after any status. */
MUST_CHECK enum varve_status bucket_restore_open(struct bucket_restore *job,
                                                 struct varve_error *ret_error);
void bucket_restore_close(struct bucket_restore *job);

/* Sets job->is_usage_error and returns VARVE_INVALID. Call it after printing which option is wrong
 * or missing. */
MUST_CHECK enum varve_status bucket_restore_fail_usage(struct bucket_restore *job,
                                                       struct varve_error *ret_error);

/* Checks that one of the job's folders can be restored without a guess: no other is of its group,
 * and no clone has written to it. Otherwise it asks the user to choose, and fails like
 * bucket_restore_fail_usage. Also fails like timeline_check. bucket_restore_open has checked the
 * first folder. */
MUST_CHECK enum varve_status bucket_restore_check_choice(struct bucket_restore *job,
                                                         const struct restored_folder *folder,
                                                         struct varve_error *ret_error);

/* The next three restore what bucket_restore_open has chosen, set the folders' results, and print
 * progress and warnings. They fail like restore_from_bucket, and the last two like
 * groups_check_coverage and bucket_restore_fail_usage. */

/* Restores one folder to the new store `store_path`, with `request` in place of the job's. */
MUST_CHECK enum varve_status bucket_restore_folder(struct bucket_restore *job,
                                                   struct restore_request request,
                                                   struct restored_folder *folder,
                                                   const char *store_path,
                                                   struct varve_error *ret_error);

/* Does something with the closed store in `path`, to which `folder` has been restored. */
typedef enum varve_status (*restored_folder_fn)(void *context, const char *path,
                                                const struct restored_folder *folder,
                                                struct varve_error *ret_error);
/* Restores the needed folders in turn to `path`, calls `use` for each that has slots, and removes
 * it again. So one group at a time has to fit. `env` tells the room. Also fails like `use`. */
MUST_CHECK enum varve_status bucket_restore_each(struct bucket_restore *job, const char *path,
                                                 struct env *env, restored_folder_fn use,
                                                 void *context, struct varve_error *ret_error);

/* Creates the new store `store_path`. Groups are joined into a plain store without a map, each by
 * way of a temporary store. */
MUST_CHECK enum varve_status bucket_restore_run(struct bucket_restore *job, const char *store_path,
                                                struct varve_error *ret_error);

#endif
