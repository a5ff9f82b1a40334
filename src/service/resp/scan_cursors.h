/*
 * service/resp/scan_cursors.h: maps each cursor of SCAN to the key at which the scan continues. All
 * connections share the cursors. The latest 16,384 are kept, plus up to 4,096 older ones that
 * clients have not used yet. This file does not access the store. Thread safe.
 */
#ifndef SERVICE_RESP_SCAN_CURSORS_H
#define SERVICE_RESP_SCAN_CURSORS_H

#include <stdbool.h>
#include <stdint.h>

#include <varve/slice.h>

#include "base/buf.h"
#include "base/status.h"

struct scan_cursors;

/* `random` identifies this process, so that cursors of an earlier process are not accepted. Caller
 * frees with scan_cursors_free. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status scan_cursors_new(uint64_t random, struct scan_cursors **ret_cursors);
void scan_cursors_free(struct scan_cursors *cursors); /* accepts NULL */

/* Creates a cursor for `key`. Its number is never 0 and is below 2^53, so that every client can
 * represent it. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status scan_cursors_add(struct scan_cursors *cursors, struct varve_slice key,
                                              uint64_t *ret_number);
/* Copies the key of cursor `number` to `ret_key`. VARVE_NOT_FOUND, VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status scan_cursors_find(struct scan_cursors *cursors, uint64_t number,
                                               struct buf *ret_key);

#endif
