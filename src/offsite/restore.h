/*
 * offsite/restore.h: creates a store from a bucket, as it was at a time or a revision. The target
 * is a new path or an empty directory, and opens as a store only after a success. Thread safe.
 */
#ifndef OFFSITE_RESTORE_H
#define OFFSITE_RESTORE_H

#include <varve/backup.h>

#include "offsite/catalog.h"
#include "os/log.h"

#define RESTORE_NO_LIMIT UINT64_MAX

struct restore_request {
    struct catalog *catalog; /* damaged files get marked in it */
    const struct history *history;
    /* The restore stops before the first commit that is above or later than one of these. */
    uint64_t until_revision, until_ms;
    /* Revisions continue far above this one, and above all that the bucket has. */
    uint64_t above;
    uint64_t base_bytes_max; /* a larger base fails with VARVE_NO_SPACE; 0: no limit */
    bool salvage;    /* if no exact restore is possible, repair the base and skip lost changes */
    struct env *env; /* for the open store, whose clock decides what has expired; NULL: the real */
    /* Gets a warning for each damaged base that the restore skips, and for each loss. */
    struct log log;
    /* Called with the bytes that are read from the bucket so far, and in all. May be NULL. */
    void (*progress)(void *context, uint64_t done_bytes, uint64_t total_bytes);
    void *context;
};

struct restore_result {
    uint64_t revision, time_ms; /* of the last commit that was applied, or else of the base */
    uint64_t base_revision;
    bool is_at_end;       /* the bucket ends before the limit, at the revision history->highest */
    bool is_ambiguous;    /* a clock has gone back: after the limit, the bucket has earlier times */
    bool passed_future;   /* it has applied commits with later times, from a clock that was ahead */
    bool has_loss;        /* of a salvage: data is lost, or that cannot be ruled out */
    size_t damaged_bases; /* newer ones that could not be used */
};

/* Creates the store `store_path` from the newest usable base (a full backup) in the bucket, and the
 * changes after it up to the request's limit. VARVE_CORRUPT: an object is missing or damaged, or
 * the changes have a gap before the limit; the text says up to when a restore is possible.
 * VARVE_NOT_FOUND: the limit is before the oldest base, or is a revision after the newest commit.
 * Also fails like bucket_get and varve_backup_restore. */
MUST_CHECK enum varve_status restore_from_bucket(const struct restore_request *request,
                                                 const char *store_path,
                                                 struct restore_result *ret_result,
                                                 struct varve_error *ret_error);

/* Like varve_backup_restore, but revisions continue far above `above`. */
MUST_CHECK enum varve_status restore_above(const char *backup_path, const char *store_path,
                                           uint64_t above, struct varve_backup_info *ret_info,
                                           struct varve_error *ret_error);

#endif
