/*
 * Edits are appended and synced one by one under the lock. After a failed append, part of the
 * record or all of it may be in the file, so nothing is ever appended to that file again. The next
 * edit first writes the whole state, without the failed edit, to a new file.
 *
 * A new file becomes current in this order: write and sync the file, sync the directory, replace
 * CURRENT (write, sync, rename, sync the directory). If the last step fails, a crash may leave
 * either file as the current one. Both contain the same state, and neither is appended to again.
 */
#include "engine/manifest/manifest.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/minmax.h"
#include "engine/table/age_order_check.h"
#include "format/filename.h"

/* A new file is begun when the current one exceeds both this size (or its part of a small disk)
 * and twice its initial size. The second bound keeps a large state from being rewritten for every
 * edit. */
#define MANIFEST_FILE_BYTES_MIN THRESHOLD((uint64_t)8 << 20, 2 << 10)

enum varve_status manifest_state_init(struct manifest_state *state)
{
    *state = (struct manifest_state){.next_run_id = 1, .first_live_segment = 1};
    return version_new_empty(&state->version);
}

void manifest_state_deinit(struct manifest_state *state)
{
    version_unref(state->version);
    free(state->sealed);
    free(state->kept);
    manifest_metadata_unref(state->metadata);
    *state = (struct manifest_state){0};
}

uint64_t manifest_state_sealed_length(const struct manifest_state *state, uint64_t segment_id)
{
    for (size_t i = 0; i < state->sealed_count; i++)
        if (state->sealed[i].segment_id == segment_id)
            return state->sealed[i].length;
    return 0;
}

enum varve_status manifest_state_prepare(struct manifest_state *state,
                                         const struct manifest_edit *edit,
                                         struct table_owner *owner, struct version **ret_version,
                                         struct varve_error *ret_error)
{
    /* Allocate here, so that manifest_state_apply cannot fail once the edit is durable. */
    if (edit->sealed_count > 0) {
        struct manifest_sealed *sealed = realloc(
            state->sealed, (state->sealed_count + edit->sealed_count) * sizeof *state->sealed);
        if (sealed == NULL)
            return status_raise(VARVE_NO_MEMORY);
        state->sealed = sealed;
    }
    if (edit->kept_count > 0) {
        struct manifest_segment *kept =
            realloc(state->kept, (state->kept_count + edit->kept_count) * sizeof *kept);
        if (kept == NULL)
            return status_raise(VARVE_NO_MEMORY);
        state->kept = kept;
    }

    /* An edit that changes no table and no range tombstone keeps the version. */
    if (edit->added_count == 0 && edit->removed_count == 0 && edit->ranges_added.size == 0 &&
        edit->ranges_retired.size == 0) {
        version_ref(state->version);
        *ret_version = state->version;
        return VARVE_OK;
    }

    struct version *version = NULL;
    RETURN_UNLESS_OK(version_apply(state->version, edit, owner, &version, ret_error));
    const enum varve_status status = age_order_check(state->version, edit, version, ret_error);
    if (status == VARVE_OK)
        *ret_version = version;
    else
        version_unref(version);
    return status;
}

/* Applies an edit to the list of flushed WAL segments that are kept for subscribers: appends the
 * edit's, and drops those before its first_kept_segment. Turning the change feed off empties the
 * list. */
static void kept_apply(struct manifest_state *state, const struct manifest_edit *edit)
{
    size_t dropped = 0;

    if (edit->has_feed_in_use)
        state->feed_in_use = edit->feed_in_use;
    if (edit->has_feed_in_use && !edit->feed_in_use)
        state->kept_count = 0;
    for (size_t i = 0; i < edit->kept_count; i++)
        state->kept[state->kept_count++] = edit->kept[i];
    while (dropped < state->kept_count && state->kept[dropped].id < edit->first_kept_segment)
        dropped++;
    state->kept_count -= dropped;
    if (dropped > 0)
        memmove(state->kept, state->kept + dropped, state->kept_count * sizeof *state->kept);
}

void manifest_state_apply(struct manifest_state *state, const struct manifest_edit *edit,
                          struct version *version)
{
    version_unref(state->version);
    state->version = version;

    /* Only the edit of a close sets this. Any later edit means that the store was opened again. */
    state->clean_shutdown = edit->has_clean_shutdown && edit->clean_shutdown;

    if (edit->has_next_run_id)
        state->next_run_id = edit->next_run_id;
    if (edit->has_last_sequence)
        state->last_sequence = edit->last_sequence;
    if (edit->has_needed_sequence)
        state->needed_sequence = edit->needed_sequence;

    /* Store time never goes back, even if an edit with an earlier time is written later. */
    if (edit->has_store_time && edit->store_time_ms >= state->store_time_ms) {
        state->store_time_ms = edit->store_time_ms;
        state->wall_time_ms = edit->has_wall_time ? edit->wall_time_ms : edit->store_time_ms;
    }

    if (edit->has_first_live_segment)
        state->first_live_segment = edit->first_live_segment;
    if (edit->has_last_segment)
        state->last_segment = edit->last_segment;
    if (edit->has_history)
        state->history = edit->history;
    if (edit->has_copy)
        state->copy = edit->copy;
    if (edit->has_replica)
        state->replica = edit->replica;
    if (edit->has_position)
        state->position = edit->position;
    if (edit->metadata != NULL) {
        manifest_metadata_unref(state->metadata);
        state->metadata = manifest_metadata_ref(edit->metadata);
    }

    /* Add the newly sealed segments, and forget those that have been flushed. */
    for (size_t i = 0; i < edit->sealed_count; i++)
        state->sealed[state->sealed_count++] = edit->sealed[i];
    size_t live = 0;
    for (size_t i = 0; i < state->sealed_count; i++)
        if (state->sealed[i].segment_id >= state->first_live_segment)
            state->sealed[live++] = state->sealed[i];
    state->sealed_count = live;
    kept_apply(state, edit);
}

void manifest_init(struct manifest *manifest, struct env *env, const char *dir,
                   struct table_owner *owner, const _Atomic uint32_t *format)
{
    *manifest = (struct manifest){
        .env = env, .dir = dir, .owner = owner, .format = format, .mu.max_file_bytes = UINT64_MAX};
    atomic_init(&manifest->next_file_id, 1);
    mutex_init(&manifest->mu.lock);
}

void manifest_deinit(struct manifest *manifest)
{
    manifest_writer_close(&manifest->mu.writer);
    manifest_state_deinit(&manifest->mu.state);
    mutex_deinit(&manifest->mu.lock);
}

uint64_t manifest_new_file_id(struct manifest *manifest)
{
    return atomic_fetch_add_explicit(&manifest->next_file_id, 1, memory_order_relaxed);
}

uint64_t manifest_new_run_id(struct manifest *manifest)
{
    mutex_lock(&manifest->mu.lock);
    uint64_t id = manifest->mu.state.next_run_id++;
    mutex_unlock(&manifest->mu.lock);
    return id;
}

/* Returns a copy of the array, or NULL if it is empty or there is no memory. */
static void *array_copy(const void *array, size_t bytes)
{
    if (bytes == 0)
        return NULL;
    void *copy = malloc(bytes);
    if (copy != NULL)
        memcpy(copy, array, bytes);
    return copy;
}

enum varve_status manifest_state_copy(const struct manifest_state *state,
                                      struct manifest_state *ret_copy)
{
    struct manifest_state copy = *state;
    copy.sealed = array_copy(state->sealed, state->sealed_count * sizeof *state->sealed);
    copy.kept = array_copy(state->kept, state->kept_count * sizeof *state->kept);
    if ((copy.sealed == NULL && copy.sealed_count > 0) ||
        (copy.kept == NULL && copy.kept_count > 0)) {
        free(copy.sealed);
        free(copy.kept);
        return status_raise(VARVE_NO_MEMORY);
    }
    version_ref(copy.version);
    manifest_metadata_ref(copy.metadata);
    *ret_copy = copy;
    return VARVE_OK;
}

enum varve_status manifest_state_to_edit(const struct manifest_state *state, uint64_t next_file_id,
                                         struct manifest_edit *edit)
{
    edit->has_next_file_id = true;
    edit->next_file_id = next_file_id;
    edit->has_next_run_id = true;
    edit->next_run_id = state->next_run_id;
    edit->has_last_sequence = true;
    edit->last_sequence = state->last_sequence;
    edit->has_needed_sequence = state->needed_sequence != 0;
    edit->needed_sequence = state->needed_sequence;

    edit->has_store_time = true;
    edit->store_time_ms = state->store_time_ms;
    edit->has_wall_time = state->wall_time_ms != state->store_time_ms;
    edit->wall_time_ms = state->wall_time_ms;

    edit->has_first_live_segment = true;
    edit->first_live_segment = state->first_live_segment;
    edit->has_last_segment = true;
    edit->last_segment = state->last_segment;
    edit->has_clean_shutdown = edit->clean_shutdown = state->clean_shutdown;

    edit->has_history = state->history != 0;
    edit->history = state->history;
    edit->has_copy = edit->copy = state->copy;
    edit->has_feed_in_use = edit->feed_in_use = state->feed_in_use;
    edit->has_replica = edit->has_position = edit->replica = state->replica;
    edit->position = state->position;
    edit->metadata = manifest_metadata_ref(state->metadata);

    /* Then the lists: WAL segments, tables and range tombstones. */
    for (size_t i = 0; i < state->sealed_count; i++)
        RETURN_UNLESS_OK(
            manifest_edit_add_sealed(edit, state->sealed[i].segment_id, state->sealed[i].length));
    for (size_t i = 0; i < state->kept_count; i++)
        RETURN_UNLESS_OK(manifest_edit_add_kept(edit, &state->kept[i]));
    return version_to_edit(state->version, edit);
}

static enum varve_status current_replace(struct env *env, const char *dir, uint64_t manifest_id)
{
    char path[FILENAME_BYTES_MAX];
    char text[CURRENT_BYTES_MAX];
    RETURN_UNLESS_OK(filename_path(path, dir, FILE_CURRENT, 0));
    size_t size = current_encode(text, manifest_id);
    return env_replace_file(env, dir, path, varve_slice_of(text, size));
}

enum varve_status manifest_create(struct env *env, const char *dir, uint64_t manifest_id,
                                  uint32_t format, const struct manifest_edit *edit,
                                  struct manifest_writer *ret_writer)
{
    char path[FILENAME_BYTES_MAX];
    struct manifest_writer writer = {0};
    struct manifest_edit first = *edit; /* borrows the arrays */
    struct env_file_info info = {0};

    RETURN_UNLESS_OK(filename_path(path, dir, FILE_MANIFEST, manifest_id));

    /* Write and sync the file. Its first edit records the file's creation time, by which a later
     * open can tell a copy of the store from the original. */
    enum varve_status status = manifest_writer_create(&writer, env, path, manifest_id, format);
    if (status == VARVE_OK)
        status = env_info(env, path, &info);
    first.has_born = info.born_ns != 0;
    first.born_ns = info.born_ns;
    if (status == VARVE_OK)
        status = manifest_writer_append(&writer, &first, /* sync */ true);
    if (status == VARVE_OK)
        status = env_sync_dir(env, dir);
    if (status != VARVE_OK) {
        manifest_writer_close(&writer);
        /* Remove the file, unless it existed before. CURRENT does not name it yet. */
        if (status != VARVE_EXISTS) {
            enum varve_status removed = env_remove(env, path);
            (void)removed;
        }
        return status;
    }

    /* Only a durable manifest may become the current one. */
    status = current_replace(env, dir, manifest_id);
    if (status != VARVE_OK) { /* keep the file: CURRENT may already name it */
        manifest_writer_close(&writer);
        return status;
    }
    *ret_writer = writer;
    return VARVE_OK;
}

enum varve_status manifest_rotate_locked(struct manifest *manifest)
{
    assert(mutex_is_held(&manifest->mu.lock));
    char path[FILENAME_BYTES_MAX];
    struct manifest_writer writer = {0};
    struct manifest_edit edit = {0};
    uint64_t id = manifest_new_file_id(manifest);
    uint64_t next_id = atomic_load_explicit(&manifest->next_file_id, memory_order_relaxed);
    uint64_t old_id = manifest->mu.writer.manifest_id;

    /* After a failure either file may be current, so the old one must not be appended to. */
    manifest->mu.broken = true;
    enum varve_status status = manifest_state_to_edit(&manifest->mu.state, next_id, &edit);
    if (status == VARVE_OK)
        status = manifest_create(manifest->env, manifest->dir, id, atomic_load(manifest->format),
                                 &edit, &writer);
    manifest_edit_deinit(&edit);
    if (status == VARVE_EXISTS) /* a foreign file has this name; a retry uses the next id */
        return status_raise(VARVE_BUSY);
    RETURN_UNLESS_OK(status);

    manifest_writer_close(&manifest->mu.writer);
    manifest->mu.writer = writer;
    manifest->mu.begun_bytes = writer.offset;
    manifest->mu.broken = false;
    if (old_id != 0 && filename_path(path, manifest->dir, FILE_MANIFEST, old_id) == VARVE_OK) {
        /* If this fails, the next open removes the file. */
        enum varve_status removed = env_remove(manifest->env, path);
        (void)removed;
    }
    return VARVE_OK;
}

static bool edit_adds(const struct manifest_edit *edit, uint64_t file_id)
{
    for (size_t i = 0; i < edit->added_count; i++)
        if (edit->added[i].file_id == file_id)
            return true;
    return false;
}

/* Marks a table of `version` as obsolete if the edit removes it and does not add it again. */
static void tables_mark_obsolete(const struct version *version, const struct manifest_edit *edit)
{
    for (size_t i = 0; i < edit->removed_count; i++) {
        if (edit_adds(edit, edit->removed[i].file_id))
            continue;
        struct table *table = version_find(version, edit->removed[i].file_id);
        atomic_store_explicit(&table->obsolete, true, memory_order_release);
    }
}

enum varve_status manifest_log_locked(struct manifest *manifest, const struct manifest_edit *edit,
                                      struct version *version, bool *ret_begun)
{
    assert(mutex_is_held(&manifest->mu.lock));

    /* Start a new file if an append to this one has failed, or if it is long. It may always grow to
     * twice its initial size, so that a large state is not rewritten for every edit. Also start one
     * after the format was raised, because the manifest's format is the store's. */
    uint64_t bytes_max = 2 * manifest->mu.begun_bytes;
    bytes_max = max_u64(bytes_max, min_u64(MANIFEST_FILE_BYTES_MIN, manifest->mu.max_file_bytes));
    *ret_begun = false;
    if (manifest->mu.broken || manifest->mu.writer.offset > bytes_max ||
        manifest->mu.writer.format < atomic_load(manifest->format))
        RETURN_UNLESS_OK(manifest_rotate_locked(manifest));

    *ret_begun = true;
    const enum varve_status status =
        manifest_writer_append(&manifest->mu.writer, edit, /* sync */ true);
    if (status != VARVE_OK) {
        manifest->mu.broken = manifest->mu.writer.failed; /* false if nothing was written */
        return status;
    }
    tables_mark_obsolete(manifest->mu.state.version, edit);
    manifest_state_apply(&manifest->mu.state, edit, version);
    return VARVE_OK;
}
