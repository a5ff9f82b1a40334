/* The compaction runs even if the erasure can't succeed, because the caller may need the disk space
 * or the repair of a table. */
#include "service/backup/erasure.h"

#include <varve/stats.h>

#include "engine/core/server_hooks.h"
#include "os/clock.h"
#include "service/state/node.h"
#include "service/state/service.h"

#define STAGED_CHECK_US 20000u

/* Waits briefly until the copies that are staged now are gone, because they may have hard links to
 * the replaced files. Returns whether they are. */
static bool await_staged_copies(struct service *service)
{
    const uint64_t began_ms = monotonic_ms();
    while (checkpoints_has_older(&service->checkpoints, began_ms)) {
        if (monotonic_ms() - began_ms >= ERASE_WAIT_US / 1000)
            return false;
        sleep_us(STAGED_CHECK_US);
    }
    return true;
}

/* Returns why varve_erase has just returned VARVE_NOT_ERASED. */
static const char *cause_in_store(struct varve_db *db)
{
    struct varve_stats stats = {0};
    varve_stats_read(db, &stats);
    if (stats.copies > 0)
        return "a running backup still uses the old files";
    if (stats.snapshots + stats.iterators > 0)
        return "an export, scan, or other earlier read is still open";
    return "an old file is still there (see the server log)";
}

enum varve_status service_erase(struct service *service, struct varve_db *db,
                                struct varve_slice start, struct varve_slice end,
                                const char **ret_cause)
{
    const bool has_all_deletes = service_wait_for_barrier(service) == VARVE_OK;
    const enum varve_status status = varve_erase(db, start, end);
    if (status != VARVE_OK && status != VARVE_NOT_ERASED)
        return status;

    if (!has_all_deletes)
        *ret_cause = "this node isn't ready, and may have missed deletes";
    else if (status == VARVE_NOT_ERASED)
        *ret_cause = cause_in_store(db);
    else if (!await_staged_copies(service))
        *ret_cause =
            "a backup is being sent to a bucket or another node, or was in the last minute";
    else
        return VARVE_OK;
    return VARVE_NOT_ERASED;
}
