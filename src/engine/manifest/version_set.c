/*
 * An edit is durable before its read state is published, and both happen under manifest.lock. So
 * readers never see what a crash would undo.
 */
#include "engine/manifest/version_set.h"

#include <assert.h>
#include <stdio.h>

#include "base/minmax.h"
#include "engine/picker/plan.h"

void metadata_slot_set_locked(struct metadata_slot *slot, struct manifest_metadata *metadata)
{
    manifest_metadata_unref(slot->mu.metadata);
    slot->mu.metadata = manifest_metadata_ref(metadata);
    atomic_store(&slot->revision, metadata->shown.revision);
    atomic_store(&slot->epoch, metadata->shown.epoch);
}

void version_set_init(struct version_set *versions, struct core *core, struct table_owner *owner,
                      void (*published)(struct version_set *versions, struct compaction_debt debt))
{
    versions->core = core;
    versions->published = published;
    versions->tiers_target = UINT64_MAX; /* the last level may have shrunk just before the close */
    live_list_writer_init(&versions->live);
    snapshots_init(&versions->snapshots);
    dead_spans_init(&versions->dead_spans);
    read_state_slot_init(&versions->read_state);
    mutex_init(&versions->metadata.mu.lock);
    manifest_init(&versions->manifest, core->env, core->dir, owner, &core->format);
}

void version_set_deinit(struct version_set *versions) LOCKS_UNCHECKED
{
    read_state_slot_deinit(&versions->read_state);
    manifest_metadata_unref(versions->metadata.mu.metadata);
    mutex_deinit(&versions->metadata.mu.lock);
    manifest_deinit(&versions->manifest);
    buf_deinit(&versions->undecided_tables);
    dead_spans_deinit(&versions->dead_spans);
    snapshots_deinit(&versions->snapshots);
    live_list_writer_deinit(&versions->live);
}

void version_set_remove_table(struct version_set *versions, uint64_t file_id)
{
    struct core *core = versions->core;
    char path[FILENAME_BYTES_MAX];
    live_list_writer_forget(&versions->live, file_id);
    enum varve_status status = filename_path(path, core->dir, FILE_TABLE, file_id);
    if (status == VARVE_OK)
        status = env_remove(core->env, path);
    if (status != VARVE_OK && status != VARVE_NOT_FOUND)
        log_write(&core->log, VARVE_LOG_WARNING, "cannot remove table %" PRIu64 ": %s", file_id,
                  status_reason(status));
}

void version_set_remove_outputs(struct version_set *versions, const struct manifest_edit *edit,
                                size_t from)
{
    for (size_t i = from; i < edit->added_count; i++)
        version_set_remove_table(versions, edit->added[i].file_id);
}

void version_set_stamp(struct version_set *versions, struct manifest_edit *edit)
{
    edit->has_store_time = true;
    edit->store_time_ms =
        edit->has_position ? edit->position.time_ms : core_durable_time_ms(versions->core);
    int64_t clock_offset_ms = store_clock_offset_ms(&versions->core->clock);
    edit->has_wall_time = clock_offset_ms != 0;
    edit->wall_time_ms = edit->store_time_ms - (uint64_t)clock_offset_ms;
}

/* Handles a failure to write an edit to the manifest. If the file can no longer be appended to,
 * puts the store in state NO_SPACE or READ_ONLY. `begun` says whether the append had started.
 * Returns `status` if the edit certainly did not take effect, and VARVE_OUTCOME_UNKNOWN
 * otherwise. */
static enum varve_status edit_failed_locked(struct version_set *versions, enum varve_status status,
                                            bool begun) REQUIRES(versions->manifest.mu.lock)
{
    assert(mutex_is_held(&versions->manifest.mu.lock));
    if (!versions->manifest.mu.broken) /* nothing was written, and the file is still usable */
        return status;

    if (status == VARVE_NO_SPACE)
        core_no_space(versions->core, CORE_NO_SPACE_LOG, "writing the manifest");
    else
        core_read_only(versions->core, status, "writing the manifest");
    if (!begun)
        return status;

    /* The record may be in the file. A new manifest without it makes the failure certain. */
    if (status == VARVE_NO_SPACE && manifest_rotate_locked(&versions->manifest) == VARVE_OK)
        return status;
    return status_raise(VARVE_OUTCOME_UNKNOWN);
}

/* Makes the store read-only after an edit was refused as inconsistent. That is a bug in the job
 * that made it, which would make the same edit again. So all writes and jobs stop while the tables
 * are still right. */
static void edit_refused(struct core *core, const struct varve_error *refusal)
{
    char what[200];
    snprintf(what, sizeof what, "internal error: a manifest edit was rejected (%.150s)",
             refusal->text);
    core_read_only(core, VARVE_INVALID, what);
}

enum varve_status version_set_repair(struct version_set *versions)
{
    struct buf obsolete = {0};
    enum varve_status status = VARVE_OK;
    mutex_lock(&versions->manifest.mu.lock);
    if (versions->manifest.mu.broken) /* the file may end in a failed edit */
        status = manifest_rotate_locked(&versions->manifest);
    if (status == VARVE_OK) {
        obsolete = versions->undecided_tables;
        versions->undecided_tables = (struct buf){0};
    }
    mutex_unlock(&versions->manifest.mu.lock);
    /* The current manifest does not reference these tables. */
    for (size_t at = 0; at < obsolete.size; at += sizeof(uint64_t))
        version_set_remove_table(versions, fixed64_decode(obsolete.data + at));
    buf_deinit(&obsolete);
    return status;
}

enum varve_status version_set_rewrite(struct version_set *versions, uint64_t *ret_manifest_id)
{
    struct manifest *manifest = &versions->manifest;
    mutex_lock(&manifest->mu.lock);
    const enum varve_status status = manifest_rotate_locked(manifest);
    *ret_manifest_id = manifest->mu.writer.manifest_id;
    mutex_unlock(&manifest->mu.lock);
    RETURN_UNLESS_OK(status);
    RETURN_UNLESS_OK(version_set_repair(versions));

    atomic_store(&versions->live.due, true); /* a crash may have left an outdated file */
    return live_list_writer_write(&versions->live, manifest);
}

void version_set_drop_outputs(struct version_set *versions, const struct manifest_edit *edit,
                              enum varve_status failure)
{
    if (failure != VARVE_OUTCOME_UNKNOWN) {
        version_set_remove_outputs(versions, edit, 0);
        return;
    }
    mutex_lock(&versions->manifest.mu.lock);
    for (size_t i = 0; i < edit->added_count; i++) {
        enum varve_status status =
            buf_append_fixed64(&versions->undecided_tables, edit->added[i].file_id);
        if (status != VARVE_OK) /* the next open removes it */
            log_write(&versions->core->log, VARVE_LOG_WARNING,
                      "unused table %" PRIu64 " will not be removed until the next open",
                      edit->added[i].file_id);
    }
    mutex_unlock(&versions->manifest.mu.lock);
}

static void gauges_update(struct version_set *versions, const struct read_state *read_state)
{
    struct gauges *gauges = &versions->core->gauges;
    struct compaction_policy policy;
    compaction_policy_fill(&versions->core->options, COMPACTION_DUE, &policy);
    atomic_store(&gauges->waiting_memtables, read_state->waiting_count);
    atomic_store(&gauges->level0_runs, compaction_level0_runs(read_state->version));
    atomic_store(&gauges->tables_bytes, version_bytes(read_state->version));
    atomic_store(&gauges->flushed_ranges, tombstone_list_count(read_state->version->ranges));
    versions->published(versions,
                        compaction_debt_of(read_state->version, &policy, &versions->tiers_target));
}

static void wal_gauges_update(struct version_set *versions)
{
    const struct manifest_state *state = &versions->manifest.mu.state;
    uint64_t sealed_bytes = 0;
    for (size_t i = 0; i < state->sealed_count; i++)
        sealed_bytes += state->sealed[i].length;
    atomic_store(&versions->core->gauges.first_live_segment, state->first_live_segment);
    atomic_store(&versions->core->gauges.sealed_bytes, sealed_bytes);
    atomic_store(&versions->core->gauges.saved_time_ms, state->store_time_ms);
}

/* Fills `read_state` as the successor of the current one (see read_state_follow), publishes it, and
 * returns the previous one for the caller to unref. A NULL `version` keeps the current version. */
static struct read_state *publish_locked(struct version_set *versions,
                                         struct read_state *read_state, struct version *version,
                                         struct memtable *active, const struct memtable *flushed)
    REQUIRES(versions->read_state.change)
{
    assert(mutex_is_held(&versions->read_state.change));
    assert(version == NULL || mutex_is_held(&versions->manifest.mu.lock));
    const struct read_state *now = versions->read_state.rw.read_state;
    read_state_follow(read_state, now, version != NULL ? version : now->version, active, flushed);
    struct read_state *before = read_state_slot_replace(&versions->read_state, read_state);

    /* These gauges tell waiters that a flush has finished, so update them only after its table has
     * been published. */
    if (version != NULL)
        wal_gauges_update(versions);
    gauges_update(versions, read_state);
    return before;
}

void version_set_begin(struct version_set *versions, struct read_state *read_state,
                       uint64_t visible)
{
    atomic_store(&versions->read_state.visible, visible);

    mutex_lock(&versions->manifest.mu.lock);
    mutex_lock(&versions->metadata.mu.lock);
    if (versions->manifest.mu.state.metadata != NULL)
        metadata_slot_set_locked(&versions->metadata, versions->manifest.mu.state.metadata);
    mutex_unlock(&versions->metadata.mu.lock);
    mutex_unlock(&versions->manifest.mu.lock);

    (void)read_state_slot_replace(&versions->read_state, read_state);
    wal_gauges_update(versions);
    gauges_update(versions, read_state);
}

enum varve_status version_set_activate(struct version_set *versions, struct memtable *active)
{
    struct read_state *read_state = NULL, *before = NULL;
    enum varve_status status = VARVE_OK;
    RETURN_UNLESS_OK(read_state_new(&read_state));
    mutex_lock(&versions->read_state.change);
    if (versions->read_state.rw.read_state->waiting_count == READ_STATE_WAITING_MAX)
        status = status_raise(VARVE_BUSY);
    else
        before =
            publish_locked(versions, read_state, /* version */ NULL, active, /* flushed */ NULL);
    mutex_unlock(&versions->read_state.change);
    /* Release the read state that is not current: the replaced one, or the unused new one. */
    read_state_unref(status == VARVE_OK ? before : read_state);
    return status;
}

void version_set_publish_ranges(struct version_set *versions, struct read_state *read_state,
                                struct tombstone_list *ranges)
{
    mutex_lock(&versions->read_state.change);
    const struct read_state *now = versions->read_state.rw.read_state;
    memtable_set_ranges(now->active, ranges);
    read_state_follow(read_state, now, now->version, NULL, NULL);
    struct read_state *before = read_state_slot_replace(&versions->read_state, read_state);
    mutex_unlock(&versions->read_state.change);
    read_state_unref(before);
}

void version_set_write_live(struct version_set *versions)
{
    enum varve_status status = live_list_writer_write(&versions->live, &versions->manifest);
    if (status != VARVE_OK)
        log_write(&versions->core->log, VARVE_LOG_WARNING,
                  "cannot write the LIVE file (needed only for repair): %s", status_reason(status));
}

/* Sets the edit's needed_sequence, up to which recovery must find the WAL intact. On a full disk,
 * jobs drop entries from tables that only unflushed writes hide, so the tables are not consistent
 * without those writes. The value only rises, until the WAL has been flushed that far; then it
 * returns to 0. */
static void needed_sequence_update(struct manifest_edit *edit, const struct manifest_state *state,
                                   const struct version *version, const struct memtable *flushed)
{
    uint64_t needed = max_u64(edit->needed_sequence, state->needed_sequence), first = 0, last = 0;

    /* The WAL is flushed that far if a table has an entry that new. Check the flushed memtable too,
     * because a range deletion leaves no entry in a table. */
    if (flushed != NULL)
        memtable_sequences(flushed, &first, &last);
    if (last >= needed)
        needed = 0;
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        for (size_t r = 0; r < version->levels[l].run_count; r++)
            if (version->levels[l].runs[r].totals.sequence_max >= needed)
                needed = 0;

    edit->has_needed_sequence = needed != state->needed_sequence;
    edit->needed_sequence = needed;
}

enum varve_status version_set_install(struct version_set *versions, struct manifest_edit *edit,
                                      struct memtable *flushed)
{
    struct manifest *manifest = &versions->manifest;
    struct version *version = NULL;
    struct read_state *read_state = NULL, *before = NULL;
    struct varve_error refusal = {0};

    version_set_stamp(versions, edit);
    const uint64_t max_file_bytes =
        min_u64(core_space(versions->core).max_table_bytes, versions->core->options.memtable_bytes);
    const struct snapshots_keep keep = version_set_keep(versions);
    mutex_lock(&manifest->mu.lock);
    manifest->mu.max_file_bytes = max_file_bytes;
    edit->has_next_file_id = edit->has_next_run_id = true;
    edit->next_file_id = atomic_load_explicit(&manifest->next_file_id, memory_order_relaxed);
    edit->next_run_id = manifest->mu.state.next_run_id;

    /* Whatever can fail without touching the disk comes first. */
    enum varve_status status =
        manifest_state_prepare(&manifest->mu.state, edit, manifest->owner, &version, &refusal);
    /* A new version drops the range tombstones that no table needs any more. */
    if (status == VARVE_OK && version != manifest->mu.state.version)
        status = version_retire_ranges(version, &keep, edit);
    if (status == VARVE_OK)
        status = read_state_new(&read_state);

    /* Make the edit durable, and only then show its result to readers. */
    if (status == VARVE_OK) {
        bool begun = false;
        needed_sequence_update(edit, &manifest->mu.state, version, flushed);
        status = manifest_log_locked(manifest, edit, version, &begun);
        if (status != VARVE_OK)
            status = edit_failed_locked(versions, status, begun);
    }

    if (status == VARVE_OK) {
        mutex_lock(&versions->read_state.change);
        before = publish_locked(versions, read_state, version, NULL, flushed);
        mutex_unlock(&versions->read_state.change);
        live_list_writer_follow(&versions->live, &versions->manifest, before->version, edit);
        version = NULL; /* the manifest has taken it over */
        read_state = NULL;
    }
    mutex_unlock(&manifest->mu.lock);

    if (refusal.status == VARVE_CORRUPT)
        edit_refused(versions->core, &refusal);

    /* The file LIVE tells a repair what is obsolete, and has the range tombstones. Write it while
     * `before` still keeps the files of the removed tables on disk, and before the WAL of a flushed
     * range tombstone is removed. */
    if (status == VARVE_OK && (edit->removed_count > 0 || edit->ranges_added.size > 0))
        version_set_write_live(versions);

    read_state_unref(read_state);
    version_unref(version);
    read_state_unref(before);
    return status;
}

void version_set_save_time(struct version_set *versions)
{
    struct core *core = versions->core;
    struct manifest_edit edit = {0};
    version_set_stamp(versions, &edit);

    /* Many readers may ask at once. Those that wait here for an edit in progress then find a recent
     * time with the same offset, and need no edit of their own. */
    mutex_lock(&versions->manifest.mu.lock);
    const struct manifest_state *state = &versions->manifest.mu.state;
    const bool is_recent = state->store_time_ms + STORE_CLOCK_LEASE_MS / 2 > edit.store_time_ms;
    const bool has_same_offset =
        state->store_time_ms - state->wall_time_ms == edit.store_time_ms - edit.wall_time_ms;
    mutex_unlock(&versions->manifest.mu.lock);
    if (is_recent && has_same_offset)
        return;

    const enum varve_status status = version_set_install(versions, &edit, NULL);
    if (status == VARVE_OK)
        return;
    atomic_store_explicit(&core->clock.unsaved, true, memory_order_relaxed);
    log_write(&core->log, VARVE_LOG_DEBUG, "cannot save the store time yet: %s",
              status_reason(status));
}
