/*
 * Public functions that only check their arguments and call a part of the store. Those for reads,
 * writes and statistics are in api_read.c, api_write.c and stats.c.
 */
#include <varve/db.h>

#include "engine/backup/backup.h"
#include "engine/backup/checkpoint.h"
#include "engine/compaction/manual.h"
#include "engine/core/core.h"
#include "engine/store.h"

uint64_t varve_store_time_ms(struct varve_db *db)
{
    uint64_t time_ms = core_store_time_ms(&db->core);
    return time_ms - (uint64_t)store_clock_lead_ms(&db->core.clock);
}

uint64_t varve_expiry_after(struct varve_db *db, uint64_t seconds)
{
    return expiry_mark((core_store_time_ms(&db->core) + 999) / 1000 + seconds);
}

uint64_t varve_expiry_unix_s(struct varve_db *db, uint64_t expires_at)
{
    int64_t lead_s = core_time_lead_s(&db->core);
    return expiry_to_unix(expiry_to_store(expires_at, lead_s), lead_s);
}

void varve_interrupt(struct varve_db *db)
{
    if (core_is_forked(&db->core))
        return;
    atomic_store_explicit(&db->core.interrupted, true, memory_order_relaxed);
    background_signal(&db->background);
}

enum varve_status varve_flush(struct varve_db *db, bool wait)
{
    return core_is_forked(&db->core) ? status_raise(VARVE_CLOSED) : manual_flush(&db->room, wait);
}

enum varve_status varve_compact(struct varve_db *db, bool wait)
{
    return varve_compact_range(db, varve_slice_of(NULL, 0), varve_slice_of(NULL, 0), wait);
}

enum varve_status varve_compact_range(struct varve_db *db, struct varve_slice start,
                                      struct varve_slice end, bool wait)
{
    if (core_is_forked(&db->core))
        return status_raise(VARVE_CLOSED);
    if (start.size > VARVE_KEY_BYTES_MAX || end.size > VARVE_KEY_BYTES_MAX ||
        (end.size > 0 && varve_slice_compare(start, end) >= 0))
        return status_raise(VARVE_INVALID);
    return manual_compact(&db->room, start, end, wait);
}

enum varve_status varve_checkpoint(struct varve_db *db, const char *path, uint64_t *ret_revision)
{
    return core_is_forked(&db->core) ? status_raise(VARVE_CLOSED)
                                     : checkpoint_create(&db->room, path, ret_revision);
}

static enum varve_status backup_create_unless_forked(struct varve_db *db, const char *path,
                                                     bool salvages,
                                                     struct varve_backup_info *ret_info,
                                                     struct varve_error *ret_error)
{
    if (core_is_forked(&db->core))
        return error_set(
            ret_error, VARVE_CLOSED, path, STATUS_NO_OFFSET,
            "the store was opened by the parent process and cannot be used after fork");
    return backup_create(&db->room, path, salvages, ret_info, ret_error);
}

enum varve_status varve_backup_create(struct varve_db *db, const char *path,
                                      struct varve_backup_info *ret_info,
                                      struct varve_error *ret_error)
{
    return backup_create_unless_forked(db, path, false, ret_info, ret_error);
}

enum varve_status varve_backup_salvage(struct varve_db *db, const char *path,
                                       struct varve_backup_info *ret_info,
                                       struct varve_error *ret_error)
{
    return backup_create_unless_forked(db, path, true, ret_info, ret_error);
}
