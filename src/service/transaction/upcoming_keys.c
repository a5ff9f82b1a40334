/* The store does the prefetching (varve_prefetch). This file decides when, and for which keys. */
#include "service/transaction/upcoming_keys.h"

/* Starts the disk reads for the next keys of the loop, beginning with that of its position. */
static void prefetch(struct upcoming_keys *upcoming, const struct work *work, struct varve_db *db,
                     unsigned flags)
{
    struct varve_slice keys[VARVE_PREFETCH_KEYS_MAX] = {0};
    size_t positions[VARVE_PREFETCH_KEYS_MAX];
    size_t count = 0, at = *upcoming->position;

    for (; at < upcoming->count && count < VARVE_PREFETCH_KEYS_MAX; at++) {
        const struct varve_slice key = upcoming->key_at(upcoming, at);

        /* The request will be refused at a key outside its token's prefix. To fetch that key would
         * let the client learn from the timing whether it exists. */
        if (key.size == 0 || (work->access != NULL && !access_covers(work->access, key, NULL)))
            continue;
        keys[count] = key;
        positions[count++] = at;
    }

    const size_t covered = varve_prefetch(db, keys, count, flags);
    upcoming->prefetched = covered < count ? positions[covered] : at;
}

enum varve_status upcoming_keys_get(struct upcoming_keys *upcoming, const struct work *work,
                                    struct varve_db *db, struct varve_slice key,
                                    const struct varve_snapshot *snapshot, unsigned flags,
                                    struct varve_value *ret_value)
{
    /* An event loop starts no reads either, because even that may wait for the disk. */
    if (work->place == WORK_ON_LOOP)
        return varve_get_with(db, key, snapshot, flags | VARVE_GET_CACHED, ret_value);

    const bool may_prefetch = upcoming != NULL && *upcoming->position >= upcoming->prefetched &&
                              *upcoming->position + 1 < upcoming->count;
    if (may_prefetch) {
        const enum varve_status status =
            varve_get_with(db, key, snapshot, flags | VARVE_GET_CACHED, ret_value);
        if (status != VARVE_WOULD_BLOCK)
            return status;
        prefetch(upcoming, work, db, flags);
    }
    return varve_get_with(db, key, snapshot, flags, ret_value);
}
