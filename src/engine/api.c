/*
 * The public functions for writes, time, flushes, compactions, backups, the change feed and
 * replicas. Most only check their arguments and call a part of the store. Those for reads and
 * statistics are in api_read.c and stats.c.
 */
#include <varve/async.h>
#include <varve/backup.h>

#include "base/minmax.h"
#include "engine/backup/backup.h"
#include "engine/backup/checkpoint.h"
#include "engine/changes/api.h"
#include "engine/compaction/discard_damage.h"
#include "engine/compaction/erase.h"
#include "engine/compaction/manual.h"
#include "engine/compaction/quarantine.h"
#include "engine/core/core.h"
#include "engine/core/fixed_time.h"
#include "engine/core/server_hooks.h"
#include "engine/db_impl.h"
#include "engine/replica/api.h"
#include "engine/write/batch.h"
#include "engine/write/commit.h"
#include "engine/write/conditions.h"
#include "engine/write/later_writes.h"
#include "format/format_version.h"

/*
 * Writes.
 */

enum varve_status varve_write_async(struct varve_db *db, struct varve_write_request *request)
{
    if (core_is_forked(&db->core))
        return status_raise(VARVE_CLOSED);
    if (request->receiver == NULL || request->batch == NULL)
        return status_raise(VARVE_INVALID);
    return commit_submit(&db->commit, request);
}

void varve_write_async_list(struct varve_db *db, struct varve_write_request *list)
{
    if (core_is_forked(&db->core))
        requests_refuse(list, status_raise(VARVE_CLOSED));
    else
        commit_submit_list(&db->commit, list);
}

void varve_write_in_turn(struct varve_db *db, struct commit_source *source,
                         struct varve_write_request *request, enum commit_turn_queue queue,
                         bool goes_first)
{
    commit_submit_for_turn(&db->commit, source, request, queue, goes_first);
}

uint64_t varve_charge_write(struct varve_db *db, size_t bytes, size_t op_count)
{
    return commit_charge(&db->commit, slowdown_bytes(bytes, op_count));
}

void varve_allow_reordering(struct varve_db *db)
{
    db->commit.async_is_unordered = true;
}

/* A range deletion is submitted at most this many times. Once may not be enough, because other
 * writers can take the room that it has waited for. */
#define RANGE_ATTEMPTS_MAX 16u

/* Commits the request and waits for its result. A store has room for a limited number of range
 * tombstones. If those of the batch do not fit, this function waits for room and tries again. It
 * waits outside the commit queue, so that other writes continue. */
static enum varve_status request_commit(struct varve_db *db, struct varve_write_request *request)
{
    for (unsigned attempts = 1;; attempts++) {
        enum varve_status status = commit_submit(&db->commit, request);
        if (status == VARVE_OK)
            status = request->status;
        const bool ranges_may_not_fit = status == VARVE_BUSY && request->batch->ranges > 0;
        if (!ranges_may_not_fit || attempts == RANGE_ATTEMPTS_MAX)
            return status;

        RETURN_UNLESS_OK(write_controller_await_ranges(&db->controller, request->batch->ranges));
        /* Clear what the last attempt has left in the request. */
        *request = (struct varve_write_request){.batch = request->batch, .sync = request->sync};
    }
}

enum varve_status varve_write(struct varve_db *db, struct varve_batch *batch, enum varve_sync sync,
                              uint64_t *ret_revision)
{
    struct varve_write_request request = {.batch = batch, .sync = sync};
    uint64_t revision = 0;

    if (core_is_forked(&db->core))
        return status_raise(VARVE_CLOSED);
    if (varve_batch_count(batch) == 0) {
        /* Nothing is written, so the conditions are checked like a read, without a commit. */
        const uint64_t time_ms = core_read_time_ms(&db->core);
        RETURN_UNLESS_OK(conditions_observe(&db->lookups, batch, /* must_not_wait */ false));
        if (!conditions_hold_observed(batch, time_ms))
            return VARVE_CONFLICT;
        revision = batch->conditions.sequence;
    } else {
        RETURN_UNLESS_OK(request_commit(db, &request));
        revision = request.revision;
    }
    if (ret_revision != NULL)
        *ret_revision = revision;
    return VARVE_OK;
}

enum varve_status varve_put(struct varve_db *db, struct varve_slice key, struct varve_slice value,
                            enum varve_sync sync, uint64_t *ret_revision)
{
    struct varve_batch batch = {0};
    enum varve_status status = varve_batch_put(&batch, key, value);
    if (status == VARVE_OK)
        status = varve_write(db, &batch, sync, ret_revision);
    batch_deinit(&batch);
    return status;
}

enum varve_status varve_delete(struct varve_db *db, struct varve_slice key, enum varve_sync sync,
                               uint64_t *ret_revision)
{
    struct varve_batch batch = {0};
    enum varve_status status = varve_batch_delete(&batch, key);
    if (status == VARVE_OK)
        status = varve_write(db, &batch, sync, ret_revision);
    batch_deinit(&batch);
    return status;
}

/*
 * Time, flushes, compactions and copies.
 */

uint64_t varve_store_time_ms(struct varve_db *db)
{
    return varve_clock_read(db).wall_ms;
}

struct clock_reading varve_clock_read(struct varve_db *db)
{
    const uint64_t time_ms = core_store_time_ms(&db->core);
    return (struct clock_reading){time_ms,
                                  time_ms - (uint64_t)store_clock_offset_ms(&db->core.clock)};
}

void varve_clock_adopt(struct varve_db *db, struct clock_reading reading)
{
    if (reading.store_ms != 0)
        store_clock_adopt(&db->core.clock, reading);
}

uint64_t varve_instant_now(struct varve_db *db)
{
    return expiry_mark(core_store_time_ms(&db->core));
}

uint64_t varve_snapshot_instant(const struct varve_snapshot *snapshot)
{
    return expiry_mark(snapshot->time_ms);
}

uint64_t varve_expiry_after_instant(struct varve_db *db, uint64_t instant, uint64_t ms)
{
    /* A replica's clock may have stood still. So the expiry stays a duration, which counts from the
     * time of its entry in the replicated log. */
    if (core_is_replica(&db->core))
        return expiry_mark_duration(ms);
    const uint64_t from_ms = expiry_to_store(instant, /* clock_offset_ms */ 0);
    return expiry_mark(from_ms + min_u64(ms, UINT64_MAX - from_ms));
}

uint64_t varve_expiry_after_ms(struct varve_db *db, uint64_t ms)
{
    return varve_expiry_after_instant(db, varve_instant_now(db), ms);
}

bool varve_expiry_has_passed(struct varve_db *db, uint64_t expires_at_ms, uint64_t instant)
{
    if (expiry_is_duration(expires_at_ms)) /* it begins only with the commit */
        return false;
    const int64_t clock_offset_ms = core_clock_offset_ms(&db->core);
    return expiry_has_passed(expiry_to_store(expires_at_ms, clock_offset_ms),
                             expiry_to_store(instant, clock_offset_ms));
}

uint64_t varve_expiry_unix_ms(struct varve_db *db, uint64_t expires_at_ms)
{
    const int64_t clock_offset_ms = core_clock_offset_ms(&db->core);
    uint64_t store_ms = expiry_to_store(expires_at_ms, clock_offset_ms);
    if (expiry_is_duration(expires_at_ms))
        store_ms = expiry_end_of_duration(expires_at_ms, core_store_time_ms(&db->core));
    return expiry_to_unix(store_ms, clock_offset_ms);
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
    if (core_is_forked(&db->core))
        return status_raise(VARVE_CLOSED);
    return manual_flush(&db->manual, wait);
}

enum varve_status varve_compact(struct varve_db *db, bool wait)
{
    return varve_compact_range(db, varve_slice_of(NULL, 0), varve_slice_of(NULL, 0), wait);
}

static enum varve_status compaction_check(const struct varve_db *db, struct varve_slice start,
                                          struct varve_slice end)
{
    if (core_is_forked(&db->core))
        return status_raise(VARVE_CLOSED);
    return range_is_valid(start, end) ? VARVE_OK : status_raise(VARVE_INVALID);
}

enum varve_status varve_compact_range(struct varve_db *db, struct varve_slice start,
                                      struct varve_slice end, bool wait)
{
    RETURN_UNLESS_OK(compaction_check(db, start, end));
    return manual_compact(&db->manual, start, end, wait);
}

enum varve_status varve_erase(struct varve_db *db, struct varve_slice start, struct varve_slice end)
{
    RETURN_UNLESS_OK(compaction_check(db, start, end));
    const struct eraser eraser = {.manual = &db->manual,
                                  .iterators = &db->iterators,
                                  .removal = &db->removal,
                                  .reserve = &db->reserve};
    return erase_run(&eraser, start, end);
}

enum varve_status varve_discard_damaged(struct varve_db *db, bool accept_data_loss,
                                        varve_loss_fn each, void *context)
{
    struct buf losses = {0};
    if (core_is_forked(&db->core))
        return status_raise(VARVE_CLOSED);

    enum varve_status status;
    if (accept_data_loss)
        status = manual_discard(&db->manual, &losses);
    else
        status = discard_preview(&db->compactions, &losses); /* changes nothing */

    /* Success must mean that reads work again. But jobs learn only of the latest failed read, and
     * discard nothing for an I/O error that may be temporary. */
    if (status == VARVE_OK && accept_data_loss)
        status = quarantine_check_no_damage(&db->compactions);

    /* The losses that were found are reported even after a failure. */
    if (each != NULL)
        discard_losses_each(buf_slice(&losses), each, context);
    buf_deinit(&losses);
    return status;
}

enum varve_status varve_checkpoint(struct varve_db *db, const char *path, uint64_t *ret_revision)
{
    if (core_is_forked(&db->core))
        return status_raise(VARVE_CLOSED);
    return checkpoint_create(&db->copies, path, ret_revision);
}

enum varve_status varve_backup_create(struct varve_db *db, const char *path, unsigned flags,
                                      struct varve_backup_info *ret_info,
                                      struct varve_error *ret_error)
{
    if (core_is_forked(&db->core))
        return error_set_path(
            ret_error, VARVE_CLOSED, path,
            "the store was opened by the parent process and cannot be used after fork");
    if ((flags & ~(unsigned)(VARVE_BACKUP_SALVAGE | VARVE_BACKUP_LINKS_ONLY)) != 0)
        return error_set_path(ret_error, VARVE_INVALID, path, "unknown flags: %#x", flags);
    const struct backup_kind kind = {.salvage = (flags & VARVE_BACKUP_SALVAGE) != 0,
                                     .links_only = (flags & VARVE_BACKUP_LINKS_ONLY) != 0};
    return backup_create(&db->copies, path, kind, ret_info, ret_error);
}

bool varve_is_taken_over(struct varve_db *db)
{
    return atomic_load(&db->core.is_taken_over);
}

/*
 * Later writes.
 */

uint64_t varve_next_revision(struct varve_db *db)
{
    return atomic_load(&db->versions.read_state.visible) + 1;
}

bool varve_key_may_be_written_since(struct varve_db *db, struct varve_slice key, uint64_t revision)
{
    struct recent_writes recent = {.pending = &(struct key_index){0}};
    recent.read_state = read_state_slot_acquire(&db->versions.read_state, &recent.last_sequence);
    const bool may_be_written = key_may_be_written_since(recent, key, revision);
    read_state_unref(recent.read_state);
    return may_be_written;
}

bool varve_batch_is_superseded(struct varve_db *db, const struct varve_batch *batch)
{
    if (!batch_is_held_back(batch))
        return false;
    struct recent_writes recent = {.pending = &(struct key_index){0}};
    recent.read_state = read_state_slot_acquire(&db->versions.read_state, &recent.last_sequence);
    const bool is_superseded = batch_is_superseded(batch, recent);
    read_state_unref(recent.read_state);
    return is_superseded;
}

/*
 * The change feed.
 */

void varve_history_read(struct varve_db *db, struct varve_history *ret_history)
{
    *ret_history = (struct varve_history){.id = db->core.recovery.history};
    if (core_is_forked(&db->core))
        return;
    const struct wal_bounds bounds = wal_segments_bounds(&db->wal.segments);
    ret_history->oldest_revision =
        max_u64(bounds.first.before, atomic_load(&db->versions.metadata.epoch));
    ret_history->revision = bounds.last.last;
}

enum varve_status varve_changes_open_with(struct varve_db *db,
                                          const struct varve_changes_options *options,
                                          const struct varve_changes_hooks *hooks,
                                          struct varve_changes **ret_changes)
{
    if (core_is_forked(&db->core))
        return status_raise(VARVE_CLOSED);
    return changes_open(&db->feed, &db->iterators, options, hooks, ret_changes);
}

enum varve_status varve_changes_open(struct varve_db *db,
                                     const struct varve_changes_options *options,
                                     struct varve_changes **ret_changes)
{
    for (size_t i = 0; i < ARRAY_COUNT(options->reserved); i++) {
        if (options->reserved[i] != NULL) /* an option that this library would ignore */
            return status_raise(VARVE_INVALID);
    }
    return varve_changes_open_with(db, options, &(struct varve_changes_hooks){0}, ret_changes);
}

enum varve_status varve_watch_open(struct varve_db *db, const struct varve_interest *interest,
                                   struct varve_watch **ret_watch)
{
    if (core_is_forked(&db->core))
        return status_raise(VARVE_CLOSED);
    return watch_open(&db->feed, interest, ret_watch);
}

/*
 * Replicas.
 */

enum varve_status varve_replica_begin(struct varve_db *db)
{
    if (core_is_forked(&db->core))
        return status_raise(VARVE_CLOSED);
    return replica_begin(&db->replica);
}

bool varve_replica_position(struct varve_db *db, struct varve_position *ret_applied,
                            struct varve_position *ret_synced)
{
    struct positions *positions = &db->core.positions;
    if (core_is_forked(&db->core) || !core_is_replica(&db->core))
        return false;
    /* Read the synced position first, so that it is never ahead of the applied one. */
    if (ret_synced != NULL) {
        mutex_lock(&positions->mu.lock);
        *ret_synced = positions->mu.synced;
        mutex_unlock(&positions->mu.lock);
    }
    if (ret_applied != NULL)
        *ret_applied = core_position(&db->core);
    return true;
}

static enum varve_status replica_check(const struct varve_db *db)
{
    if (core_is_forked(&db->core))
        return status_raise(VARVE_CLOSED);
    if (!core_is_replica(&db->core))
        return status_raise(VARVE_INVALID);
    return VARVE_OK;
}

enum varve_status varve_replica_sync(struct varve_db *db)
{
    RETURN_UNLESS_OK(replica_check(db));
    return replica_sync(&db->replica);
}

uint64_t varve_replica_headroom_bytes(struct varve_db *db)
{
    if (replica_check(db) != VARVE_OK)
        return 0;
    return disk_admission_room_bytes(&db->space);
}

uint64_t varve_replica_kept_bytes_max(struct varve_db *db)
{
    return replica_check(db) == VARVE_OK ? wal_kept_bytes_max(&db->wal) : 0;
}

enum varve_status varve_replica_reclaim(struct varve_db *db)
{
    RETURN_UNLESS_OK(replica_check(db));
    return replica_reclaim(&db->replica);
}

enum varve_status varve_replica_copy(struct varve_db *db, const char *path,
                                     const char *earlier_path, struct varve_error *ret_error)
{
    const enum varve_status status = replica_check(db);
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, path, "the store is not an open replica");
    const struct backup_kind kind = {.is_replica = true, .earlier_path = earlier_path};
    return backup_create(&db->copies, path, kind, NULL, ret_error);
}

uint32_t db_format(struct varve_db *db)
{
    return atomic_load(&db->core.format);
}

void db_raise_format(struct varve_db *db, uint32_t format)
{
    uint32_t before = db_format(db);
    while (before < format && !atomic_compare_exchange_weak(&db->core.format, &before, format))
        continue;
    if (before >= format)
        return;

    /* Any edit begins a new manifest in the new format. */
    struct manifest_edit edit = {0};
    const enum varve_status status = version_set_install(&db->versions, &edit, NULL);
    if (status != VARVE_OK)
        log_write(&db->core.log, VARVE_LOG_WARNING, "%s: cannot record format %" PRIu32 " yet: %s",
                  db->core.dir, format, status_reason(status));
}

enum varve_status varve_replica_raise_format(struct varve_db *db, unsigned format)
{
    RETURN_UNLESS_OK(replica_check(db));
    if (!format_version_is_known(format))
        return status_raise(VARVE_UNSUPPORTED);
    replica_allow_format(&db->replica, format);
    db_raise_format(db, format);
    return VARVE_OK;
}

uint64_t varve_replica_clock_ms(struct varve_db *db, int64_t *ret_clock_offset_ms)
{
    *ret_clock_offset_ms = 0;
    if (replica_check(db) != VARVE_OK)
        return 0;
    *ret_clock_offset_ms = replica_clock_measure(&db->core.clock);
    return replica_clock_ms(&db->core.clock);
}

uint64_t varve_replica_expiry_now(struct varve_db *db)
{
    return expiry_mark(replica_clock_ms(&db->core.clock));
}

void varve_replica_set_clock(struct varve_db *db, uint64_t time_ms)
{
    if (replica_check(db) == VARVE_OK)
        replica_clock_set(&db->core.clock, time_ms);
}

struct varve_time_estimates varve_replica_estimate_time(struct varve_db *db)
{
    if (replica_check(db) != VARVE_OK)
        return (struct varve_time_estimates){0};
    struct store_clock *clock = &db->core.clock;
    return (struct varve_time_estimates){
        .by_uptime_ms = replica_clock_ms(clock),
        .by_wall_clock_ms = replica_clock_estimate_ms(clock, core_store_time_ms(&db->core))};
}

enum varve_status varve_metadata_restore(struct varve_db *db, struct varve_slice bytes)
{
    if (core_is_replica(&db->core) || bytes.size == 0 || bytes.size > VARVE_METADATA_BYTES_MAX)
        return status_raise(VARVE_INVALID);

    /* The edit has to name the store's last revision, so the WAL must have nothing to replay. */
    RETURN_UNLESS_OK(varve_flush(db, /* wait */ true));
    const uint64_t revision = atomic_load(&db->versions.read_state.visible);
    const struct varve_metadata metadata = {.revision = revision, .bytes = bytes};
    struct manifest_edit edit = {.has_last_sequence = true, .last_sequence = revision};
    enum varve_status status = manifest_metadata_new(&metadata, &edit.metadata);
    if (status == VARVE_OK)
        status = version_set_install(&db->versions, &edit, NULL);
    manifest_edit_deinit(&edit);
    return status;
}

uint64_t varve_metadata_revision(struct varve_db *db)
{
    return atomic_load(&db->versions.metadata.revision);
}

const struct varve_metadata *varve_metadata_acquire(struct varve_db *db)
{
    if (core_is_forked(&db->core))
        return NULL;
    mutex_lock(&db->versions.metadata.mu.lock);
    const struct manifest_metadata *metadata =
        manifest_metadata_ref(db->versions.metadata.mu.metadata);
    mutex_unlock(&db->versions.metadata.mu.lock);
    return metadata != NULL ? &metadata->shown : NULL;
}

void varve_metadata_release(const struct varve_metadata *metadata)
{
    if (metadata != NULL)
        manifest_metadata_unref(container_of((uintptr_t)metadata, struct manifest_metadata, shown));
}

bool varve_replica_can_mix_increments(struct varve_db *db)
{
    return atomic_load(&db->replica.can_mix_increments);
}

enum varve_status varve_batch_encode(struct varve_db *db, struct varve_batch *batch,
                                     struct varve_proposal *ret_proposal)
{
    RETURN_UNLESS_OK(replica_check(db));
    return replica_encode(&db->replica, batch, ret_proposal);
}

enum varve_status varve_apply(struct varve_db *db, struct varve_position *position,
                              struct varve_applied *batches, size_t count)
{
    RETURN_UNLESS_OK(replica_check(db));
    return replica_apply(&db->replica, position, batches, count);
}
