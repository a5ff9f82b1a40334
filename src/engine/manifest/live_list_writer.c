/* The LIVE file records a next file id. It must list every table with a lower id that is, or may
 * become, part of the store. So an id is assigned and marked pending atomically. The id moves from
 * the pending list to the version under manifest.lock, and list_encode reads both under that
 * lock. */
#include "engine/manifest/live_list_writer.h"

#include "format/filename.h"
#include "format/live_list.h"

void live_list_writer_init(struct live_list_writer *live)
{
    *live = (struct live_list_writer){0};
    mutex_init(&live->write_lock);
    mutex_init(&live->mu.lock);
}

void live_list_writer_deinit(struct live_list_writer *live)
{
    buf_deinit(&live->mu.pending);
    mutex_deinit(&live->mu.lock);
    mutex_deinit(&live->write_lock);
}

enum varve_status live_list_writer_new_table(struct live_list_writer *live,
                                             struct manifest *manifest, uint64_t *ret_id)
{
    mutex_lock(&live->mu.lock);
    *ret_id = manifest_new_file_id(manifest);
    enum varve_status status = buf_append_fixed64(&live->mu.pending, *ret_id);
    mutex_unlock(&live->mu.lock);
    return status;
}

void live_list_writer_forget(struct live_list_writer *live, uint64_t file_id)
{
    struct buf *ids = &live->mu.pending;
    mutex_lock(&live->mu.lock);
    for (size_t at = 0; at < ids->size; at += sizeof file_id)
        if (fixed64_decode(ids->data + at) == file_id) {
            ids->size -= sizeof file_id;
            memmove(ids->data + at, ids->data + ids->size, sizeof file_id);
        }
    mutex_unlock(&live->mu.lock);
}

/* Includes expiring entries, because they act as tombstones once they expire. */
static uint64_t tombstones_of(const struct manifest_table *table)
{
    return table->tombstone_count + table->expiring_count;
}

void live_list_writer_follow(struct live_list_writer *live, struct manifest *manifest,
                             const struct version *before, const struct manifest_edit *edit)
{
    uint64_t removed = 0, added = 0;
    for (size_t i = 0; i < edit->removed_count; i++)
        removed += tombstones_of(&version_find(before, edit->removed[i].file_id)->meta);
    for (size_t i = 0; i < edit->added_count; i++) {
        added += tombstones_of(&edit->added[i]);
        live_list_writer_forget(live, edit->added[i].file_id);
    }
    live->next_file_id = edit->next_file_id;
    if (added < removed || edit->ranges_added.size > 0 || edit->ranges_retired.size > 0)
        atomic_store(&live->due, true);
}

/* Encodes the content of the file LIVE into `out`: the tables that are being written, and the
 * tables and range tombstones of the current version. Reads all under manifest.lock, so that no
 * table is missed while an edit moves it from the first group to the second. */
static enum varve_status list_encode(struct live_list_writer *live, struct manifest *manifest,
                                     struct buf *out)
{
    const struct manifest_state *state = &manifest->mu.state;
    struct buf ids = {0}, ranges = {0};
    mutex_lock(&manifest->mu.lock);
    mutex_lock(&live->mu.lock);
    enum varve_status status = buf_assign(&ids, buf_slice(&live->mu.pending));
    mutex_unlock(&live->mu.lock);
    for (size_t i = 0; status == VARVE_OK && i < state->version->by_id.count; i++)
        status = buf_append_fixed64(&ids, state->version->by_id.tables[i]->meta.file_id);
    if (status == VARVE_OK)
        status = tombstone_list_encode(state->version->ranges, &ranges);
    const struct live_list list = {.next_file_id = live->next_file_id,
                                   .first_live_segment = state->first_live_segment,
                                   .last_sequence = state->last_sequence,
                                   .tables = buf_slice(&ids),
                                   .ranges = buf_slice(&ranges)};
    mutex_unlock(&manifest->mu.lock);
    if (status == VARVE_OK)
        status = live_list_encode(&list, out);
    buf_deinit(&ids);
    buf_deinit(&ranges);
    return status;
}

enum varve_status live_list_writer_write(struct live_list_writer *live, struct manifest *manifest)
{
    char path[FILENAME_BYTES_MAX];
    struct buf content = {0};
    enum varve_status status = VARVE_OK;
    mutex_lock(&live->write_lock);
    const bool was_due = atomic_exchange(&live->due, false);
    if (was_due) {
        status = list_encode(live, manifest, &content);
        if (status == VARVE_OK)
            status = filename_path(path, manifest->dir, FILE_LIVE, 0);
        if (status == VARVE_OK)
            status = env_replace_file(manifest->env, manifest->dir, path, buf_slice(&content));
        if (status != VARVE_OK)
            atomic_store(&live->due, true);
    }
    mutex_unlock(&live->write_lock);
    buf_deinit(&content);
    return status;
}
