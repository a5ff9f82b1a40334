/*
 * service/transaction/upcoming_keys.h: lets the disk reads of a request with many keys overlap. The
 * request names the keys that it is about to read. When one of them is not in memory, the reads of
 * the next ones start together with its own. Keys in memory cost nothing more, unless their values
 * are over 256 KiB.
 */
#ifndef SERVICE_TRANSACTION_UPCOMING_KEYS_H
#define SERVICE_TRANSACTION_UPCOMING_KEYS_H

#include <stddef.h>

#include <varve/db.h>

#include "base/status.h"
#include "service/transaction/work_context.h"

/* A loop over `count` positions, each of which may read a key. */
struct upcoming_keys {
    /* Returns the key that a position will read, or an empty slice. */
    struct varve_slice (*key_at)(const struct upcoming_keys *upcoming, size_t position);
    const void *context; /* for `key_at` */
    size_t count;
    const size_t *position; /* borrowed: the loop's own counter */
    size_t prefetched;      /* the positions before this one need no prefetch; begins as 0 */
};

/* Gets a key for a request, like varve_get_with. On an event loop, returns VARVE_WOULD_BLOCK
 * instead of waiting for the disk. Elsewhere, a key that needs the disk first starts the reads of
 * those `upcoming` keys that the request's token may use. `upcoming` may be NULL. */
MUST_CHECK enum varve_status upcoming_keys_get(struct upcoming_keys *upcoming,
                                               const struct work *work, struct varve_db *db,
                                               struct varve_slice key,
                                               const struct varve_snapshot *snapshot,
                                               unsigned flags, struct varve_value *ret_value);

#endif
