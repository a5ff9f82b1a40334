/*
 * A checkpoint has two phases. Under the locks, it rotates the WAL, copies the manifest state, and
 * hard-links or pins each live segment. Then, without locks, it links or copies the remaining files
 * and writes a manifest with that state.
 */
#include "engine/backup/checkpoint.h"

#include <assert.h>

#include "engine/backup/staged_dir.h"
#include "engine/compaction/manual.h"
#include "engine/core/core.h"
#include "engine/core/file_copy.h"
#include "engine/manifest/version_set.h"
#include "engine/table/table_cache.h"
#include "engine/wal/wal.h"
#include "engine/write/write_controller.h"
#include "format/manifest_log.h"

void checkpoint_deinit(struct checkpoint *checkpoint)
{
    manifest_state_deinit(&checkpoint->state);
    *checkpoint = (struct checkpoint){0};
}

/* Tests whether files of the store can be hard-linked into `dir`, and sets checkpoint->must_copy if
 * not. That failure is returned only with `links_only`; otherwise copying reports any real problem.
 * The test links LOCK, which has no content to lose. */
static enum varve_status links_try(const struct core *core, const char *dir,
                                   struct checkpoint *checkpoint)
{
    char from[FILENAME_BYTES_MAX], to[FILENAME_BYTES_MAX];
    RETURN_UNLESS_OK(filename_path(from, core->dir, FILE_LOCK, 0));
    RETURN_UNLESS_OK(filename_path(to, dir, FILE_CURRENT_TEMPORARY, 0));
    const enum varve_status status = env_link(checkpoint->env, from, to);
    checkpoint->must_copy = status != VARVE_OK;
    if (!checkpoint->must_copy)
        return env_remove(checkpoint->env, to);
    return checkpoint->links_only ? status : VARVE_OK;
}

static enum varve_status progress_count(void *context, uint64_t bytes)
{
    struct core *core = context;
    COUNT(core->counters.copied_bytes, bytes);
    return core_check_interrupted(core);
}

struct file_watch checkpoint_watch(struct core *core)
{
    return (struct file_watch){.piece = progress_count, .context = core};
}

/* Hard-links a file of the store into `dir`. If links do not work, copies its first `bytes`. */
static enum varve_status file_link_or_copy(struct core *core, const char *dir,
                                           const struct checkpoint *checkpoint, enum file_kind kind,
                                           uint64_t id, uint64_t bytes)
{
    char from[FILENAME_BYTES_MAX], to[FILENAME_BYTES_MAX];
    const struct file_watch watch = checkpoint_watch(core);
    uint32_t crc = 0;
    RETURN_UNLESS_OK(filename_path(from, core->dir, kind, id));
    RETURN_UNLESS_OK(filename_path(to, dir, kind, id));
    if (!checkpoint->must_copy)
        return env_link(checkpoint->env, from, to);
    /* A missing file is VARVE_IO, as it is for a link. */
    return env_needed(file_copy(checkpoint->env, from, to, bytes, &watch, &crc));
}

static enum varve_status segments_link_or_copy(struct core *core, const char *dir,
                                               const struct checkpoint *checkpoint)
{
    const struct manifest_state *state = &checkpoint->state;
    for (size_t i = 0; i < state->sealed_count; i++) {
        RETURN_UNLESS_OK(core_check_interrupted(core));
        RETURN_UNLESS_OK(file_link_or_copy(core, dir, checkpoint, FILE_WAL,
                                           state->sealed[i].segment_id, state->sealed[i].length));
    }
    return VARVE_OK;
}

/* Decides the checkpoint's content: copies the manifest state, and hard-links the live WAL
 * segments. If links do not work, only pins the segments; the caller copies them after unlocking,
 * because copying to another disk may take arbitrarily long. */
static enum varve_status state_capture_locked(const struct checkpoint_source *source,
                                              const char *dir, struct checkpoint *checkpoint,
                                              struct wal_pin *pin)
    REQUIRES(source->manifest->mu.lock)
{
    assert(mutex_is_held(&source->manifest->mu.lock));
    struct manifest_state *state = &checkpoint->state;
    RETURN_UNLESS_OK(manifest_state_copy(&source->manifest->mu.state, state));

    /* Leave out the segment that the caller's rotation has just started. All others are sealed, as
     * after a clean shutdown. */
    state->last_segment--;
    state->clean_shutdown = true;
    state->replica = checkpoint->is_replica;
    state->copy = !state->replica; /* its first open then starts a new history */
    state->feed_in_use = false;    /* the segments that are kept for subscribers are not copied */
    state->kept_count = 0;
    assert(state->last_segment + 1 - state->first_live_segment == state->sealed_count);

    checkpoint->manifest_id = manifest_new_file_id(source->manifest);
    if (!checkpoint->must_copy) {
        wal_stop_recycling(source->wal, state->last_segment);
        return segments_link_or_copy(source->core, dir, checkpoint);
    }
    wal_pin(&source->wal->pins, pin, state->first_live_segment, state->last_segment);
    return VARVE_OK;
}

/* Takes a consistent cut of the store: rotates and seals the WAL, so that no later write is in the
 * sealed segments. Saves the manifest state in `checkpoint`, and links or copies those segments
 * into `dir`. */
static enum varve_status state_capture(const struct checkpoint_source *source, const char *dir,
                                       struct checkpoint *checkpoint)
{
    struct wal_pin pin = {0};
    mutex_lock(&source->wal->lock);
    enum varve_status status = write_controller_rotate_locked(source->controller);
    if (status == VARVE_OK)
        status = wal_seal(source->wal);
    if (status != VARVE_OK) {
        mutex_unlock(&source->wal->lock);
        return status;
    }

    /* Take the manifest's lock before the WAL's is released, so that no later segment is sealed
     * before the state is copied. */
    mutex_lock(&source->manifest->mu.lock);
    mutex_unlock(&source->wal->lock);
    status = state_capture_locked(source, dir, checkpoint, &pin);
    mutex_unlock(&source->manifest->mu.lock);

    /* Without hard links, the segments have only been pinned. Copy them now, without a lock. */
    if (status == VARVE_OK && checkpoint->must_copy) {
        status = segments_link_or_copy(source->core, dir, checkpoint);
        wal_unpin(source->wal, &pin);
    }
    return status;
}

/* Puts a quarantined (damaged) table into the checkpoint. Links it if all of it can be read.
 * Otherwise copies the readable parts, because a hard link would share the bad sectors. The table
 * is left out only if its file cannot be opened. */
static enum varve_status table_salvage(struct core *core, const char *dir,
                                       const struct checkpoint *checkpoint,
                                       const struct manifest_table *meta)
{
    char from[FILENAME_BYTES_MAX], to[FILENAME_BYTES_MAX];
    const struct file_watch watch = checkpoint_watch(core);
    struct env_file *file = NULL;
    uint32_t crc = 0;
    RETURN_UNLESS_OK(filename_path(from, core->dir, FILE_TABLE, meta->file_id));
    RETURN_UNLESS_OK(filename_path(to, dir, FILE_TABLE, meta->file_id));
    if (!checkpoint->must_copy &&
        file_checksum(checkpoint->env, from, meta->file_bytes, &watch, &crc) == VARVE_OK)
        return env_link(checkpoint->env, from, to);

    enum varve_status status = env_open(checkpoint->env, from, ENV_OPEN_READ, &file);
    if (status == VARVE_NOT_FOUND || status == VARVE_IO) {
        log_write(&core->log, VARVE_LOG_WARNING, "omitting %s from the backup: %s", from,
                  status_reason(status));
        return VARVE_OK;
    }
    RETURN_UNLESS_OK(status);
    status = file_salvage(checkpoint->env, file, to, meta->file_bytes, &watch);
    (void)env_file_close(file); /* the file is read-only, so a failed close loses nothing */
    return status;
}

static enum varve_status table_link_or_copy(const struct checkpoint_source *source, const char *dir,
                                            const struct checkpoint *checkpoint,
                                            const struct table *table)
{
    const struct manifest_table *meta = &table->meta;
    if (checkpoint->salvage && table_is_quarantined(table))
        return table_salvage(source->core, dir, checkpoint, meta);
    enum varve_status status = file_link_or_copy(source->core, dir, checkpoint, FILE_TABLE,
                                                 meta->file_id, meta->file_bytes);
    if (status == VARVE_IO || status == VARVE_CORRUPT)
        table_cache_suspect(source->tables, table, status);
    return status;
}

static enum varve_status tables_link_or_copy(const struct checkpoint_source *source,
                                             const char *dir, const struct checkpoint *checkpoint)
{
    const struct version *version = checkpoint->state.version;
    for (size_t i = 0; i < version->by_id.count; i++) {
        RETURN_UNLESS_OK(core_check_interrupted(source->core));
        RETURN_UNLESS_OK(table_link_or_copy(source, dir, checkpoint, version->by_id.tables[i]));
    }
    return VARVE_OK;
}

static enum varve_status manifest_write(const char *dir, const struct checkpoint *checkpoint,
                                        uint32_t format)
{
    struct manifest_edit edit = {0};
    struct manifest_writer writer = {0};
    enum varve_status status =
        manifest_state_to_edit(&checkpoint->state, checkpoint->manifest_id + 1, &edit);
    if (status == VARVE_OK)
        status =
            manifest_create(checkpoint->env, dir, checkpoint->manifest_id, format, &edit, &writer);
    manifest_writer_close(&writer);
    manifest_edit_deinit(&edit);
    return status;
}

enum varve_status checkpoint_fill(const struct checkpoint_source *source,
                                  const struct staged_dir *staged, struct checkpoint *checkpoint,
                                  struct varve_error *ret_error)
{
    const char *dir = staged->partial, *what = "testing hard links";
    *checkpoint = (struct checkpoint){.env = staged->env,
                                      .links_only = checkpoint->links_only,
                                      .salvage = checkpoint->salvage,
                                      .is_replica = checkpoint->is_replica};
    enum varve_status status = links_try(source->core, dir, checkpoint);
    if (checkpoint->must_copy && checkpoint->links_only)
        return error_set_path(ret_error, VARVE_UNSUPPORTED, dir, "%s", status_reason(status));

    /* WAL segments stay pinned while they are copied, so flush first to have few of them. */
    if (status == VARVE_OK && checkpoint->must_copy) {
        what = "flushing";
        status = manual_flush(source->manual, /* wait */ true);
    }
    if (status == VARVE_OK) {
        what = "collecting the WAL segments";
        status = state_capture(source, dir, checkpoint);
    }
    if (status == VARVE_OK) {
        what = "linking or copying tables";
        status = tables_link_or_copy(source, dir, checkpoint);
    }
    if (status == VARVE_OK) {
        what = "writing the manifest";
        /* Read the format only now, so that no captured file can have a newer one. */
        status = manifest_write(dir, checkpoint, atomic_load(&source->core->format));
    }
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, dir, "%s failed: %s", what, status_reason(status));
    return VARVE_OK;
}

void checkpoint_remove_leftovers(struct core *core, const char *path)
{
    uint64_t count = staged_dir_sweep_beside(core->env, path);
    if (count > 0)
        log_write(&core->log, VARVE_LOG_INFO,
                  "removed %" PRIu64 " unfinished checkpoints next to %s", count, path);
}

enum varve_status checkpoint_create(const struct checkpoint_source *source, const char *path,
                                    uint64_t *ret_revision)
{
    struct staged_dir dir = {0};
    struct checkpoint checkpoint = {0};
    struct varve_error error = {0};
    struct core *core = source->core;

    COUNT(core->counters.copies, 1); /* counts the running ones */
    checkpoint_remove_leftovers(core, path);
    enum varve_status status = staged_dir_begin(&dir, core->env, path, &error);
    if (status == VARVE_OK)
        status = checkpoint_fill(source, &dir, &checkpoint, &error);
    if (status == VARVE_OK)
        status = staged_dir_commit(&dir, &error);
    if (status == VARVE_OK && ret_revision != NULL)
        *ret_revision = checkpoint.state.last_sequence;
    if (status != VARVE_OK)
        log_write(&core->log, VARVE_LOG_WARNING, "the checkpoint failed: %s: %s", error.path,
                  error.text);
    checkpoint_deinit(&checkpoint);
    staged_dir_end(&dir);
    atomic_fetch_sub_explicit(&core->counters.copies, 1, memory_order_relaxed);
    return status;
}
