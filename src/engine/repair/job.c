/* A repair does not know the options of the store, so it writes tables with the default ones. */
#include "engine/repair/job.h"

#include "engine/table/open.h"

#define COMPRESSION COMPRESSION_LZ4

enum varve_status repair_report(struct repair_job *job, const struct finding *finding)
{
    size_t begin = job->report.size;
    enum varve_status status = finding_describe(finding, &job->report);
    if (status != VARVE_OK)
        return status;

    if (finding->is_loss)
        job->losses++;
    if (job->options->found != NULL)
        job->options->found(job->options->context, finding, (const char *)job->report.data + begin);
    return buf_append_byte(&job->report, '\n');
}

enum varve_status repair_refuse_to_stop(struct repair_job *job, const char *reason)
{
    return error_set_path(job->error, VARVE_INVALID, job->files.dir,
                          "no earlier state of the store is left, because %s; restore a backup, or "
                          "repair without --stop-at-damage",
                          reason);
}

void repair_saw(struct repair_job *job, uint64_t sequence, uint64_t time_ms)
{
    if (job->last_sequence < sequence)
        job->last_sequence = sequence;
    if (job->time_ms < time_ms)
        job->time_ms = time_ms;
}

static enum varve_status table_begin(struct repair_job *job)
{
    char path[FILENAME_BYTES_MAX];
    struct varve_options defaults;
    varve_options_init(&defaults);
    const struct sstable_writer_options options = {
        .file_id = job->next_file_id++,
        .block_bytes = defaults.block_bytes,
        .restart_interval = defaults.block_restart_interval,
        .bloom_bits_per_key = defaults.bloom_bits_per_key,
        .compression = COMPRESSION,
        .time_min_ms = job->time_ms,
        .time_max_ms = job->time_ms,
    };
    buf_clear(&job->last_key);
    enum varve_status status = filename_path(path, job->stage, FILE_TABLE, options.file_id);
    return status == VARVE_OK ? sstable_writer_new(job->env, path, &options, &job->writer) : status;
}

enum varve_status repair_write(struct repair_job *job, struct varve_slice internal_key,
                               const struct put *put)
{
    struct varve_slice key = entry_user_key(internal_key);
    repair_saw(job, entry_tag_sequence(entry_key_tag(internal_key)), 0);
    if (job->stage == NULL)
        return VARVE_OK;

    enum varve_status status = job->writer == NULL ? table_begin(job) : VARVE_OK;
    if (status != VARVE_OK || varve_slice_compare(key, buf_slice(&job->last_key)) == 0)
        return status;
    status = buf_assign(&job->last_key, key);
    return status == VARVE_OK ? sstable_writer_add(job->writer, internal_key, put) : status;
}

enum varve_status repair_copy(struct repair_job *job, struct entry_iterator *at)
{
    struct put put;
    enum varve_status status = entry_decode(entry_key_tag(at->key), at->value, &put);
    if (status == VARVE_OK)
        status = entry_iterator_read_value(at, &put);
    return status == VARVE_OK ? repair_write(job, at->key, &put) : status;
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
