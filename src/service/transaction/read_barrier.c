/* "Reads" in cluster/replication/README.md explains why a barrier makes a read linearizable. */
#include "service/transaction/read_barrier.h"

#include "base/minmax.h"
#include "engine/replica/api.h"

enum varve_status barrier_check(struct varve_db *db, struct work *work)
{
    if (work->reads_stale || !varve_replica_position(db, NULL, NULL))
        return VARVE_OK;
    if (!work->has_barrier)
        return work_pause(work, RETRY_BARRIER);
    return work->barrier_status;
}

enum varve_status barrier_require_time(struct varve_db *db, struct work *work)
{
    /* A barrier that has not advanced the log's time is not enough, so forget it. */
    if (work->barrier_expiry != 0)
        work->has_barrier = false;
    work->needs_time = true;
    return barrier_check(db, work);
}

void barrier_note_delivered(struct varve_db *db, struct work *work,
                            const struct varve_write_request *barrier)
{
    work->has_barrier = true;
    work->barrier_status = barrier->status;

    /* A barrier with VARVE_SYNC_OFF may not have advanced the time of the replicated log. Remember
     * the node's clock then, for barrier_check_expiry. */
    work->barrier_expiry = work->barrier_unix_ms = 0;
    if (barrier->status == VARVE_OK && barrier->sync == VARVE_SYNC_OFF && db != NULL) {
        work->barrier_expiry = varve_replica_expiry_now(db);
        work->barrier_unix_ms = varve_expiry_unix_ms(db, work->barrier_expiry);
    }
}

uint64_t barrier_time_ms(struct varve_db *db, const struct work *work)
{
    const uint64_t time_ms = varve_store_time_ms(db);
    if (work->barrier_expiry == 0)
        return time_ms;
    return max_u64(time_ms, varve_expiry_unix_ms(db, work->barrier_expiry));
}

/* Log time may be a second behind after a barrier without an entry, so the store may show a key
 * that has expired by the node's clock. Hiding it here would let it come back at a node whose clock
 * is behind. So the request asks for an entry, which expires the key for all nodes. */
enum varve_status barrier_check_expiry(struct varve_db *db, struct work *work,
                                       uint64_t expires_at_ms)
{
    if (work->barrier_expiry == 0 || expires_at_ms == 0)
        return VARVE_OK;

    /* If the wall clock has been set since the barrier, the key's expiry may be by either one. */
    const uint64_t due_ms =
        max_u64(work->barrier_unix_ms, varve_expiry_unix_ms(db, work->barrier_expiry));
    if (expires_at_ms > due_ms)
        return VARVE_OK;
    return barrier_require_time(db, work);
}
