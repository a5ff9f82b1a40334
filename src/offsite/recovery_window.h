/*
 * offsite/recovery_window.h: finds the recovery windows of a bucket: the periods within which it
 * can restore any point in time. Not thread safe.
 */
#ifndef OFFSITE_RECOVERY_WINDOW_H
#define OFFSITE_RECOVERY_WINDOW_H

#include "offsite/catalog.h"
#include "os/log.h"

/* A base, and all that continues it without a gap. Times are in Unix milliseconds. */
struct recovery_window {
    uint64_t history;
    const char *group; /* borrowed from the catalog; NULL: the folder has no label */
    uint64_t first_revision, first_ms, last_revision, last_ms;
    uint64_t bytes; /* of its newest base, and of the changes after that */
};

/* A zeroed struct is empty. */
struct recovery_windows {
    struct recovery_window *at; /* the earliest first; the caller frees it, also after a failure */
    size_t count;
    size_t damaged_bases;
};

/* Fills `windows` with the periods that the bucket can restore. It downloads every base's list of
 * files and the last changes of each period, but of other objects it sees only names and sizes.
 * Logs each damaged object, and continues. Fails like catalog_get_base. */
MUST_CHECK enum varve_status recovery_windows_find(const struct catalog *catalog,
                                                   const struct log *log,
                                                   struct recovery_windows *windows,
                                                   struct varve_error *ret_error);

#define RECOVERY_WINDOW_TEXT_BYTES 240u
#define RECOVERY_WINDOW_HEADER                                                                     \
    "HISTORY           FROM                      TO                                 BYTES  "       \
    "REVISIONS"
/* Writes a line for a table under RECOVERY_WINDOW_HEADER, without a line feed. Returns `ret_text`.
 */
const char *recovery_window_format(const struct recovery_window *window,
                                   char ret_text[RECOVERY_WINDOW_TEXT_BYTES]);

#endif
