/* Each new table takes the level and the run of the old one, and keeps its sequences, so revisions,
 * range tombstones, and the order of age stay valid. */
#include "engine/recovery/old_tables.h"

#include "engine/compaction/merge.h"
#include "engine/table/table_open.h"
#include "format/old_formats.h"
#include "format/sstable_writer.h"

bool old_tables_exist(const struct version *version)
{
    for (size_t i = 0; i < version->by_id.count; i++)
        if (table_is_old(&version->by_id.tables[i]->meta))
            return true;
    return false;
}

static bool table_file_is_empty(const struct store_files *files, uint64_t id)
{
    char path[FILENAME_BYTES_MAX];
    struct env_file_info info = {0};
    return filename_path(path, files->dir, FILE_TABLE, id) == VARVE_OK &&
           env_info(files->env, path, &info) == VARVE_OK && info.size_bytes == 0;
}

/* Removes the output of interrupted attempts, which would otherwise fill the disk. An old table has
 * no header, so a file that has one was not written by the old build. An attempt may also have
 * ended before it wrote the header. */
static void leftovers_remove(struct core *core, const struct store_files *files,
                             const struct version *version)
{
    for (size_t i = 0; i < files->scan.tables.count; i++) {
        const uint64_t id = files->scan.tables.ids[i];
        if (version_find(version, id) == NULL &&
            (store_file_format(files, FILE_TABLE, id) != 0 || table_file_is_empty(files, id)))
            core_remove_file(core, FILE_TABLE, id);
    }
}

static enum varve_status entry_write(void *writer, struct varve_slice key, const struct put *put)
{
    return sstable_writer_add(writer, key, put);
}

static enum varve_status table_rewrite(struct version_set *versions,
                                       const struct manifest_table *old, struct manifest_edit *edit,
                                       struct varve_error *ret_error)
{
    struct core *core = versions->core;
    const struct sstable_writer_options options =
        compaction_merge_writer_options(core, manifest_new_file_id(&versions->manifest), old->level,
                                        old->time_min_ms, old->time_max_ms);
    char path[FILENAME_BYTES_MAX];
    struct sstable_writer *writer = NULL;
    struct sstable_properties properties = {0};
    uint64_t file_bytes = 0;

    enum varve_status status = filename_path(path, core->dir, FILE_TABLE, options.file_id);
    if (status == VARVE_OK)
        status = sstable_writer_new(core->env, path, &options, &writer);
    if (status == VARVE_OK)
        status = old_table_read(core->env, core->dir, old, entry_write, writer, NULL, ret_error);
    if (status == VARVE_OK)
        status = sstable_writer_finish(writer, &properties, &file_bytes);
    sstable_writer_free(writer);

    struct manifest_table table = table_describe(&properties, file_bytes);
    table.level = old->level;
    table.run_id = old->run_id;
    table.compression = options.compression;
    if (status == VARVE_OK)
        status = manifest_edit_remove_table(edit, old->level, old->file_id);
    if (status == VARVE_OK)
        status = manifest_edit_add_table(edit, &table);
    sstable_properties_deinit(&properties);
    if (status != VARVE_OK)
        version_set_remove_table(versions, options.file_id);
    return status;
}

enum varve_status old_tables_rewrite(struct version_set *versions, const struct store_files *files,
                                     const struct version *version, struct manifest_edit *edit,
                                     struct varve_error *ret_error)
{
    struct core *core = versions->core;
    log_write(&core->log, VARVE_LOG_WARNING,
              "%s has an old format: converting %zu tables, which needs about %" PRIu64
              " bytes of free disk space; older builds cannot open the store afterward",
              core->dir, version->by_id.count, version_bytes(version));
    leftovers_remove(core, files, version);

    for (size_t i = 0; i < version->by_id.count; i++) {
        const struct manifest_table *meta = &version->by_id.tables[i]->meta;
        if (table_is_old(meta))
            RETURN_UNLESS_OK(table_rewrite(versions, meta, edit, ret_error));
    }
    return VARVE_OK;
}
