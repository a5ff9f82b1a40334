/*
 * shards/move_page.h: the body of a response to a request with `move`. It has some keys of
 * the moving slots, or some of their changes. It is binary, because base64 would add a third to all
 * that a move sends.
 *
 *   operations  puts and deletes, as a batch of format/batch_codec.h that may be empty
 *   last key    its bytes, then their number (fixed32)
 *   history     fixed64
 *   revision    fixed64
 *
 * Expiries are by the wall clock that the response's Date shows. Thread safe.
 */
#ifndef SHARDS_MOVE_PAGE_H
#define SHARDS_MOVE_PAGE_H

#include "base/buf.h"
#include "format/batch_codec.h"

/* Where the next page begins. */
struct move_page_end {
    struct varve_slice last_key; /* of a page of keys; empty: no keys follow, or it has changes */
    uint64_t history;            /* of a page of changes */
    uint64_t revision;           /* of the snapshot; of changes, the position after them */
};

/* These write a page into `out`, which is empty at first. They fail with VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status move_page_begin(struct buf *out);
MUST_CHECK enum varve_status move_page_add(struct buf *out, const struct batch_op *op);
MUST_CHECK enum varve_status move_page_finish(struct buf *out, const struct move_page_end *end);

/* A page that is being read. It borrows from the body. A copy of it reads on by itself. */
struct move_page {
    struct move_page_end end;
    struct batch_reader ops; /* private */
};

/* Parses and validates a whole page, which is not trusted. Returns false if it is malformed. */
MUST_CHECK bool move_page_read(struct varve_slice body, struct move_page *ret_page);
/* Takes the next put or delete. Returns false after the last one. */
bool move_page_next(struct move_page *page, struct batch_op *ret_op);

#endif
