/*
 * offsite/storage/prefetch.h: downloads many objects of a bucket at once, and hands them over in
 * the order in which they were added. A failure therefore has the same effect as if the objects
 * were downloaded one at a time, and a failure beyond the restore's target has no effect. It runs
 * threads of its own, but only one thread may call these functions.
 */
#ifndef OFFSITE_STORAGE_PREFETCH_H
#define OFFSITE_STORAGE_PREFETCH_H

#include "offsite/storage/bucket.h"

struct prefetch;

/* Prepares downloads from `bucket`, which is borrowed. The caller frees the result with
 * prefetch_free. VARVE_NO_MEMORY, VARVE_NO_THREADS. */
MUST_CHECK enum varve_status prefetch_new(struct bucket *bucket, struct prefetch **ret_prefetch,
                                          struct varve_error *ret_error);
/* Cancels the downloads that nobody has taken, and waits for their threads. Accepts NULL. */
void prefetch_free(struct prefetch *prefetch);

/* Announces that the caller will ask for the object `name`, after those that it has added before.
 * `bytes` is its expected size, and `max_bytes` is as for bucket_get. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status prefetch_add(struct prefetch *prefetch, const char *name,
                                          uint64_t bytes, size_t max_bytes,
                                          struct varve_error *ret_error);

/* Like bucket_get, with the same results and failures. If `name` is the next of the added objects,
 * its download has begun earlier. Any other object is downloaded now. */
MUST_CHECK enum varve_status prefetch_get(struct prefetch *prefetch, const char *name,
                                          size_t max_bytes, struct buf *out,
                                          struct varve_error *ret_error);

#endif
