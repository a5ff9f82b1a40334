/*
 * service/scan/cursor.h: encodes where the next page of a scan begins. A cursor is opaque to
 * clients, and the server keeps no state for it. It is the base64url encoding of a version, the
 * direction, the last key, the bound that the scan still moves towards, a hash of the other bound,
 * and a checksum. (A request target has no room for both bounds in full.) The checksum detects
 * mistakes, not forgery, but a forged cursor reaches only keys that the client could also request
 * with `start` and `end`. This file does not access the store. Thread safe.
 */
#ifndef SERVICE_SCAN_CURSOR_H
#define SERVICE_SCAN_CURSOR_H

#include <stdbool.h>
#include <stdint.h>

#include <varve/slice.h>

#include "base/buf.h"
#include "base/status.h"

/* The longest cursor: two keys, version, flags, lengths, hash and checksum, as base64url. */
#define CURSOR_TEXT_BYTES_MAX 10947u

struct cursor {
    bool reverse;
    bool is_prefix;              /* last_key stands for all keys that begin with it */
    bool has_delimiter;          /* the scan groups keys by a delimiter */
    struct varve_slice last_key; /* the next page begins after it */
    struct varve_slice ahead;    /* the scan's `end`, or `start` if reverse; empty: no bound */
    uint64_t behind_hash;        /* cursor_bound_hash of `start`, or of `end` if reverse */
};

uint64_t cursor_bound_hash(struct varve_slice bound);

/* Appends the cursor to `out` as base64url text. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status cursor_encode(const struct cursor *cursor, struct buf *out);

/* Decodes `text` into `ret_cursor`, whose slices point into `storage`. The previous content of
 * `storage` is replaced. VARVE_INVALID: cursor_encode did not write this text, or a key is empty or
 * too long. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status cursor_decode(struct varve_slice text, struct buf *storage,
                                           struct cursor *ret_cursor);

#endif
