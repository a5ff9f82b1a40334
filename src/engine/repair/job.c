/* A repair does not know the options of the store, so it writes tables with the default ones. */
#include "engine/repair/job.h"

#include "base/minmax.h"
#include "engine/table/table_open.h"

#define COMPRESSION COMPRESSION_LZ4

enum varve_status repair_report(struct repair_job *job, const struct finding *finding)
{
    size_t begin = job->report.size;
    RETURN_UNLESS_OK(finding_describe(finding, &job->report));

    if (finding->is_loss)
        job->losses++;
    if (job->options->found != NULL)
        job->options->found(job->options->context, finding, (const char *)job->report.data + begin);
    return buf_append_byte(&job->report, '\n');
}

enum varve_status repair_refuse_to_stop(struct repair_job *job, const char *reason)
{
    return error_set_path(job->error, VARVE_INVALID, job->files.dir,
                          "cannot recover an earlier state of the store because %s; restore a "
                          "backup, or repair without --stop-at-damage",
                          reason);
}

void repair_raise_maxima(struct repair_job *job, uint64_t sequence, uint64_t time_ms)
{
    job->last_sequence = max_u64(job->last_sequence, sequence);
    job->time_ms = max_u64(job->time_ms, time_ms);
}

/* Starts a new table in the staging directory. A repair does not know the store's options, so it
 * uses the defaults. */
static enum varve_status table_begin(struct repair_job *job)
{
    char path[FILENAME_BYTES_MAX];
    struct varve_options defaults;
    varve_options_init(&defaults);
    const struct sstable_writer_options options = {
        .file_id = job->next_file_id++,
        .format = job->format,
        .block_bytes = defaults.block_bytes,
        .restart_interval = defaults.block_restart_interval,
        .bloom_bits_per_key = defaults.bloom_bits_per_key,
        .compression = COMPRESSION,
        .time_min_ms = job->time_ms,
        .time_max_ms = job->time_ms,
    };
    buf_clear(&job->last_key);
    RETURN_UNLESS_OK(filename_path(path, job->staging, FILE_TABLE, options.file_id));
    return sstable_writer_new(job->env, path, &options, &job->writer);
}

enum varve_status repair_write(struct repair_job *job, struct varve_slice internal_key,
                               const struct put *put)
{
    struct varve_slice key = entry_user_key(internal_key);
    repair_raise_maxima(job, entry_tag_sequence(entry_key_tag(internal_key)), 0);
    if (job->staging == NULL)
        return VARVE_OK;

    if (job->writer == NULL)
        RETURN_UNLESS_OK(table_begin(job));
    if (varve_slice_compare(key, buf_slice(&job->last_key)) == 0) /* an older entry of that key */
        return VARVE_OK;
    RETURN_UNLESS_OK(buf_assign(&job->last_key, key));
    return sstable_writer_add(job->writer, internal_key, put);
}

enum varve_status repair_copy(struct repair_job *job, struct entry_iterator *at)
{
    struct put put;
    RETURN_UNLESS_OK(entry_decode(entry_key_tag(at->key), at->value, &put));
    RETURN_UNLESS_OK(entry_iterator_read_value(at, &put));
    return repair_write(job, at->key, &put);
}

enum varve_status repair_write_end(struct repair_job *job, uint32_t level, uint64_t run_id)
{
    struct sstable_properties properties = {0};
    uint64_t file_bytes = 0;
    if (job->writer == NULL)
        return VARVE_OK;
    enum varve_status status = sstable_writer_finish(job->writer, &properties, &file_bytes);
    if (status == VARVE_OK) {
        struct manifest_table table = table_describe(&properties, file_bytes);
        table.level = level;
        table.run_id = run_id;
        table.compression = COMPRESSION;
        status = manifest_edit_add_table(&job->tables, &table);
    }
    sstable_properties_deinit(&properties);
    sstable_writer_free(job->writer);
    job->writer = NULL;
    return status;
}
