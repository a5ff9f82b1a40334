/*
 * programs/common/bucket_restore.h: a restore from a bucket, as the commands offer it. It reads
 * --until and --history, lists the choices if there are several, and prints progress and warnings
 * to stderr. Not thread safe.
 */
#ifndef PROGRAMS_COMMON_BUCKET_RESTORE_H
#define PROGRAMS_COMMON_BUCKET_RESTORE_H

#include "offsite/restore.h"

struct bucket_restore {
    const char *program; /* begins each message */
    const char *address;
    const char *key_file, *until, *history; /* as the user gave them, or NULL */
    const char *until_option;               /* the name under which the user gave `until` */
    uint64_t store; /* without `history`, the history id of the store that is meant; 0: any */
    const atomic_bool *stop_requested; /* may be NULL */

    /* The caller may set `above`, `salvage`, `env` and the keys. bucket_restore_open sets the
     * others. */
    struct restore_request request;
    struct restore_result result;

    /* What the request borrows from. */
    struct bucket bucket;
    struct catalog catalog;
    struct history timeline;
    struct buf timeline_memory;
};

/* Prepares a restore: lists the bucket, and chooses which store's history to restore, and up to
 * where. VARVE_END: an option is wrong or missing, and the user has been told. Fails like
 * bucket_open and catalog_read. Call bucket_restore_close after any status. */
MUST_CHECK enum varve_status bucket_restore_open(struct bucket_restore *job,
                                                 struct varve_error *ret_error);
void bucket_restore_close(struct bucket_restore *job);

/* Restores what bucket_restore_open has chosen to the new store `store_path`, and sets `result`.
 * Prints progress and warnings. Fails like restore_from_bucket. */
MUST_CHECK enum varve_status bucket_restore_run(struct bucket_restore *job, const char *store_path,
                                                struct varve_error *ret_error);

#endif
