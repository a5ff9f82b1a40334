/* File ids are never reused, so a recorded table removal or sealed length stays valid even if later
 * records are lost. */
#include "engine/repair/manifest_salvage.h"

#include <stdlib.h>

#include "format/filename.h"
#include "format/manifest_log.h"

struct reading {
    struct manifest_salvage *salvage;
    struct manifest_state *state;
};

void manifest_salvage_deinit(struct manifest_salvage *salvage)
{
    manifest_edit_deinit(&salvage->edit);
    buf_deinit(&salvage->tables);
}

static enum varve_status remember_table(struct manifest_salvage *salvage,
                                        struct salvaged_table_info salvaged)
{
    salvaged.order = salvage->tables.size;
    salvaged.gaps = salvage->gaps;
    salvaged.table = salvage->edit.added_count;
    return buf_append(&salvage->tables, &salvaged, sizeof salvaged);
}

/* Records an intact edit of a damaged manifest. For each table that it adds or removes, saves that
 * fact. Applies the rest of the edit, such as counters and WAL segments, to the state. */
static enum varve_status edit_record(void *context, const struct manifest_edit *edit)
{
    const struct reading *reading = context;
    struct manifest_salvage *salvage = reading->salvage;

    /* Keep even the range tombstones that the edit retires, because the repair may adopt an old
     * table that needs them. */
    struct manifest_replay replay = {.state = reading->state};
    struct manifest_edit rest = *edit;
    rest.added_count = rest.removed_count = 0;
    rest.ranges_retired = (struct buf){0};
    const enum varve_status status = manifest_replay_edit(&replay, &rest);
    manifest_replay_deinit(&replay);
    salvage->knows_first_segment |= edit->has_first_live_segment;
    salvage->knows_last_segment |= edit->has_last_segment;
    RETURN_UNLESS_OK(status);

    for (size_t i = 0; i < edit->removed_count; i++)
        RETURN_UNLESS_OK(remember_table(
            salvage,
            (struct salvaged_table_info){.file_id = edit->removed[i].file_id, .is_removed = true}));
    for (size_t i = 0; i < edit->added_count; i++) {
        const struct salvaged_table_info salvaged = {.file_id = edit->added[i].file_id,
                                                     .replaces_tables = edit->removed_count > 0};
        RETURN_UNLESS_OK(remember_table(salvage, salvaged));
        RETURN_UNLESS_OK(manifest_edit_add_table(&salvage->edit, &edit->added[i]));
    }
    return VARVE_OK;
}

static void gap_record(void *context, uint64_t offset, uint64_t size)
{
    struct manifest_salvage *salvage = ((struct reading *)context)->salvage;
    (void)offset;
    (void)size;
    salvage->gaps++;
    salvage->knows_first_segment = salvage->knows_last_segment = false;
}

static int id_compare(const void *a, const void *b)
{
    const struct salvaged_table_info *x = a, *y = b;
    return (x->file_id > y->file_id) - (x->file_id < y->file_id);
}

static int record_compare(const void *a, const void *b)
{
    const struct salvaged_table_info *x = a, *y = b;
    int by_id = id_compare(a, b);
    return by_id != 0 ? by_id : (x->order > y->order) - (x->order < y->order);
}

/* Sorts the salvaged records by file id, and keeps only the last one of each table. */
static void tables_sort(struct buf *tables)
{
    struct salvaged_table_info *all = (struct salvaged_table_info *)(void *)tables->data;
    size_t count = tables->size / sizeof *all, kept = 0;
    if (count > 0)
        qsort(all, count, sizeof *all, record_compare);
    for (size_t i = 0; i < count; i++)
        if (i + 1 == count || all[i].file_id != all[i + 1].file_id)
            all[kept++] = all[i];
    tables->size = kept * sizeof *all;
}

enum varve_status manifest_salvage_read(struct manifest_salvage *salvage,
                                        const struct store_files *files, uint64_t id,
                                        struct manifest_state *state)
{
    char path[FILENAME_BYTES_MAX];
    struct reading reading = {salvage, state};
    const struct id_list *manifests = &files->scan.manifests;
    enum varve_status status = filename_path(path, files->dir, FILE_MANIFEST, id);
    if (status == VARVE_OK)
        status = manifest_read_around_damage(files->env, path, id, edit_record, gap_record,
                                             &reading, NULL);

    /* Assume that records are lost at the end too (a gap), if the manifest may be outdated. That is
     * so if it could not be read to its end, or if it was rejected although it shows no damage. It
     * is also so if another manifest exists, or a WAL segment two beyond its last one. */
    if (status != VARVE_OK || salvage->gaps == 0 || manifests->count > 1 ||
        id_list_has(&files->scan.segments, state->last_segment + 2))
        gap_record(&reading, 0, 0);

    tables_sort(&salvage->tables);
    salvage->last_segment = state->last_segment;

    /* Only records after the last gap say for certain which WAL segments are live. Without them, a
     * last_segment of 0 tells the repair that this is unknown. */
    if (!salvage->knows_first_segment || !salvage->knows_last_segment) {
        state->last_segment = 0;
        state->clean_shutdown = false;
    }
    const bool is_damage = status == VARVE_CORRUPT || status == VARVE_IO;
    return is_damage ? VARVE_OK : status;
}

const struct salvaged_table_info *manifest_salvage_at(const struct manifest_salvage *salvage,
                                                      size_t index)
{
    const struct salvaged_table_info *all = (const void *)salvage->tables.data;
    return index < salvage->tables.size / sizeof *all ? &all[index] : NULL;
}

const struct salvaged_table_info *manifest_salvage_find(const struct manifest_salvage *salvage,
                                                        uint64_t file_id)
{
    const struct salvaged_table_info key = {.file_id = file_id};
    size_t count = salvage->tables.size / sizeof key;
    if (count == 0)
        return NULL;
    return bsearch(&key, salvage->tables.data, count, sizeof key, id_compare);
}
