/* A repair does not know the options of the store, so it writes tables with the default ones. */
#include "engine/repair/job.h"

#include <inttypes.h>

#include "base/escape.h"
#include "engine/table/open.h"

#define COMPRESSION COMPRESSION_LZ4

/* Keys are written in full, because a shortened one would not be a correct bound. */
static enum varve_status bound_describe(struct buf *line, const char *word, struct varve_slice key)
{
    char text[4 * VARVE_KEY_BYTES_MAX];
    if (key.size == 0)
        return VARVE_OK;
    size_t size = escape_write(text, sizeof text, key, ESCAPE_TEXT);
    return buf_append_format(line, " %s \"%.*s\"", word, (int)size, text);
}

static enum varve_status loss_describe(struct buf *line, const struct repair_finding *loss)
{
    enum varve_status status =
        buf_append_format(line, "; revisions from %" PRIu64, loss->first_revision);
    if (status == VARVE_OK && loss->last_revision != UINT64_MAX)
        status = buf_append_format(line, " to %" PRIu64, loss->last_revision);
    if (status == VARVE_OK)
        status = buf_append_format(line, ", %skeys",
                                   loss->first_key.size + loss->last_key.size == 0 ? "any " : "");
    if (status == VARVE_OK)
        status = bound_describe(line, "from", loss->first_key);
    return status == VARVE_OK ? bound_describe(line, "up to", loss->last_key) : status;
}

enum varve_status repair_report(struct repair_job *job, const struct repair_finding *finding)
{
    char path[FILENAME_BYTES_MAX];
    struct buf *report = &job->report;
    const char *word = finding->is_loss ? "lost" : finding->is_doubt ? "possibly lost" : "found";
    size_t begin = report->size;
    enum varve_status status = filename_path(path, "", finding->kind, finding->id);
    if (status == VARVE_OK)
        status = buf_append_format(report, "%s: %s", word, path + 1);
    if (status == VARVE_OK && finding->offset < finding->end_offset)
        status = buf_append_format(report, ", bytes %" PRIu64 " to %" PRIu64, finding->offset,
                                   finding->end_offset);
    /* Omit the advice that follows a semicolon in error texts. */
    if (status == VARVE_OK)
        status =
            buf_append_format(report, ": %.*s", (int)strcspn(finding->text, ";"), finding->text);
    if (status == VARVE_OK && (finding->is_loss || finding->is_doubt))
        status = loss_describe(report, finding);
    if (status != VARVE_OK)
        return status;
    job->losses += finding->is_loss;
    job->options->found(job->options->context, finding, (const char *)report->data + begin);
    return buf_append_byte(report, '\n');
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

enum varve_status repair_write(struct repair_job *job, const struct entry_iterator *at)
{
    struct varve_slice key = entry_user_key(at->key);
    repair_saw(job, entry_tag_sequence(entry_key_tag(at->key)), 0);
    if (job->stage == NULL)
        return VARVE_OK;
    enum varve_status status = job->writer == NULL ? table_begin(job) : VARVE_OK;
    if (status != VARVE_OK || varve_slice_compare(key, buf_slice(&job->last_key)) == 0)
        return status;
    status = buf_assign(&job->last_key, key);
    return status == VARVE_OK ? sstable_writer_add(job->writer, at->key, at->value) : status;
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
