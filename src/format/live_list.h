/*
 * format/live_list.h: the content of the file LIVE. A repair that has no manifest uses it to find
 * out which files are obsolete, and which ranges of keys are deleted. See FORMAT.md. Not thread
 * safe.
 */
#ifndef FORMAT_LIVE_LIST_H
#define FORMAT_LIVE_LIST_H

#include "base/buf.h"

#define LIVE_LIST_BYTES_MAX ((size_t)64 << 20)

/* A zeroed list declares nothing obsolete. */
struct live_list {
    uint64_t next_file_id, first_live_segment, last_sequence;
    struct varve_slice tables; /* borrowed: file ids, fixed64 each, in any order */
    struct varve_slice ranges; /* borrowed: encoded range tombstones */
};

/* Replaces the content of `out` by the encoded list. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status live_list_encode(const struct live_list *list, struct buf *out);
/* Verifies and decodes the content of the file LIVE. The slices of *ret_list point into `bytes`. On
 * VARVE_CORRUPT, *ret_list is unchanged. */
MUST_CHECK enum varve_status live_list_decode(struct varve_slice bytes, struct live_list *ret_list);

/* True if the table was obsolete when the list was written. */
bool live_list_excludes(const struct live_list *list, uint64_t file_id);

#endif
