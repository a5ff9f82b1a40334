/*
 * programs/common/bucket_restore.h: a restore from a bucket, as the commands offer it. It reads
 * --until and --history, lists the choices if there are several, and prints progress and warnings
 * to stderr. Not thread safe.
 */
#ifndef PROGRAMS_COMMON_BUCKET_RESTORE_H
#define PROGRAMS_COMMON_BUCKET_RESTORE_H

#include "format/filename.h"
#include "offsite/restore.h"

struct bucket_restore {
    const char *program; /* begins each message */
    const char *address;
    const char *key_file, *until, *history; /* as the user gave them, or NULL */
    const atomic_bool *stop_requested;      /* may be NULL */
    /* The caller sets `above` and `salvage`, and may read the limits afterwards. */
    struct restore_request request;
    struct restore_result result;
};

/* Creates the store `store_path`. VARVE_END: an option is wrong or missing, and the user has been
 * told. Fails like bucket_open, catalog_read and restore_from_bucket. */
MUST_CHECK enum varve_status bucket_restore_run(struct bucket_restore *job, const char *store_path,
                                                struct varve_error *ret_error);

/* Creates a private directory for a temporary store, with `purpose` in its name. VARVE_IO. */
MUST_CHECK enum varve_status scratch_dir_make(const char *purpose,
                                              char ret_path[FILENAME_BYTES_MAX],
                                              struct varve_error *ret_error);

#endif
