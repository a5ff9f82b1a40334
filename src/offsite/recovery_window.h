/*
 * offsite/recovery_window.h: the periods of which a bucket can restore every moment. Not thread
 * safe.
 */
#ifndef OFFSITE_RECOVERY_WINDOW_H
#define OFFSITE_RECOVERY_WINDOW_H

#include "offsite/catalog.h"
#include "os/log.h"

/* A base, and all that continues it without a gap. Times are in Unix milliseconds. */
struct span {
    uint64_t history;
    uint64_t first_revision, first_ms, last_revision, last_ms;
    uint64_t bytes; /* of its newest base, and of the changes after that */
};

/* A zeroed struct is empty. */
struct spans {
    struct span *at; /* the earliest first; the caller frees it, also after a failure */
    size_t count;
    size_t damaged_bases;
};

/* Fills `spans` with the periods that the bucket can restore. It downloads every base's list of
 * files, but of files and changes it sees only names and sizes. Logs each damaged base, and
 * continues. Fails like catalog_get_base. */
MUST_CHECK enum varve_status spans_find(const struct catalog *catalog, const struct log *log,
                                        struct spans *spans, struct varve_error *ret_error);

#define SPAN_TEXT_BYTES 200u
#define SPAN_HEADER                                                                                \
    "HISTORY           FROM                      TO                                 BYTES  "       \
    "REVISIONS"
/* Writes a line for a table under SPAN_HEADER, without a line feed. Returns `ret_text`. */
const char *span_format(const struct span *span, char ret_text[SPAN_TEXT_BYTES]);

#endif
