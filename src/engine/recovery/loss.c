/* In the salvage and point-in-time modes the log is read twice: here, to report what would be lost
 * before anything changes, and then by recovery itself. */
#include "engine/recovery/loss.h"

#include <stdio.h>

#include "base/escape.h"
#include "engine/compaction/damage.h"
#include "engine/table/open.h"
#include "format/batch_codec.h"

void recovery_loss_deinit(struct recovery_loss *loss)
{
    buf_deinit(&loss->report);
    buf_deinit(&loss->smallest);
    buf_deinit(&loss->largest);
}

/* Keys are written in full, because a shortened one would not be a correct bound. */
static enum varve_status bound_describe(struct buf *line, const char *word, struct varve_slice key)
{
    char text[4 * VARVE_KEY_BYTES_MAX];
    if (key.size == 0)
        return VARVE_OK;
    size_t size = escape_write(text, sizeof text, key, ESCAPE_TEXT);
    return buf_append_format(line, " %s \"%.*s\"", word, (int)size, text);
}

static enum varve_status loss_describe(struct buf *line, const struct finding *loss)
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

enum varve_status finding_describe(const struct finding *finding, struct buf *line)
{
    char path[FILENAME_BYTES_MAX];
    const char *word = finding->is_loss ? "lost" : finding->is_doubt ? "possibly lost" : "found";

    enum varve_status status = filename_path(path, "", finding->kind, finding->id);
    if (status == VARVE_OK)
        status = buf_append_format(line, "%s: %s", word, path + 1);
    if (status == VARVE_OK && finding->offset < finding->end_offset)
        status = buf_append_format(line, ", bytes %" PRIu64 " to %" PRIu64, finding->offset,
                                   finding->end_offset);
    /* Omit the advice that follows a semicolon in error texts. */
    if (status == VARVE_OK)
        status = buf_append_format(line, ": %.*s", (int)strcspn(finding->text, ";"), finding->text);
    if (status == VARVE_OK && (finding->is_loss || finding->is_doubt))
        status = loss_describe(line, finding);
    return status;
}

static enum varve_status report_add(struct recovery_loss *loss, const struct finding *finding)
{
    size_t begin = loss->report.size;
    enum varve_status status = finding_describe(finding, &loss->report);
    if (status != VARVE_OK)
        return status;
    log_write(&loss->core->log, VARVE_LOG_ERROR, "%s: %s", loss->core->dir,
              (const char *)loss->report.data + begin);
    return buf_append_byte(&loss->report, '\n');
}

static enum varve_status table_check(struct recovery_loss *loss, const struct table *table,
                                     struct manifest_edit *quarantine)
{
    const struct core *core = loss->core;
    struct sstable_reader *reader = NULL;
    struct varve_error what = {0};

    enum varve_status status = table_open(core->env, core->dir, &table->meta, &reader, &what);
    sstable_reader_free(reader);
    if (status == VARVE_OK || status == VARVE_NO_MEMORY || status == VARVE_NO_FILES)
        return status;
    const struct finding finding = {.kind = FILE_TABLE,
                                    .id = table->meta.file_id,
                                    .text = what.text,
                                    .is_doubt = true, /* the file may come back */
                                    .first_revision = table->meta.sequence_min,
                                    .last_revision = table->meta.sequence_max,
                                    .first_key = entry_user_key(table_smallest(table)),
                                    .last_key = entry_user_key(table_largest(table))};
    status = report_add(loss, &finding);
    return status == VARVE_OK ? compaction_damage_edit(quarantine, table) : status;
}

enum varve_status recovery_loss_find_tables(struct recovery_loss *loss,
                                            const struct version *version,
                                            struct manifest_edit *quarantine)
{
    enum varve_status status = VARVE_OK;
    for (size_t i = 0; status == VARVE_OK && i < version->by_id.count; i++)
        if (!table_is_quarantined(version->by_id.tables[i]))
            status = table_check(loss, version->by_id.tables[i], quarantine);
    return status;
}

static enum varve_status log_damaged(void *context, const struct log_damage *damage)
{
    struct recovery_loss *loss = context;
    struct finding finding = {
        .kind = FILE_WAL,
        .id = damage->segment_id,
        .offset = damage->offset,
        .end_offset = damage->end_offset,
        .text = damage->what->text,
        .first_revision = damage->first_sequence != 0 ? damage->first_sequence : 1,
        .last_revision = damage->next_sequence != 0 ? damage->next_sequence - 1 : UINT64_MAX,
    };
    finding.is_loss = finding.first_revision <= finding.last_revision;
    if (loss->count++ == 0) {
        loss->frames = loss->log.frames;
        loss->splits_batches = loss->log.state->needed_sequence > 0 &&
                               loss->log.next_sequence <= loss->log.state->needed_sequence;
        loss->rest = (struct finding){.kind = FILE_WAL, .id = finding.id, .is_loss = true};
    }
    return report_add(loss, &finding);
}

/* Counts the entries after the first damage, and records their key range. */
static enum varve_status batch_account(void *context, const struct wal_frame *frame,
                                       struct varve_slice batch, uint64_t sequence)
{
    struct recovery_loss *loss = context;
    struct batch_reader reader = {0};
    struct batch_op op = {0};
    (void)frame;
    if (loss->count == 0)
        return VARVE_OK;
    if (loss->dropped == 0)
        loss->rest.first_revision = sequence;
    loss->rest.last_revision = sequence;
    enum varve_status status = batch_reader_init(&reader, batch);
    while (status == VARVE_OK && (status = batch_reader_next(&reader, &op)) == VARVE_OK) {
        /* An empty bound is open, in a range deletion and in the report. */
        const struct varve_slice last = op.kind == ENTRY_DELETE_RANGE ? op.value : op.key;
        bool first = loss->dropped++ == 0;
        if (first || varve_slice_compare(op.key, buf_slice(&loss->smallest)) < 0)
            status = buf_assign(&loss->smallest, op.key);
        if (status == VARVE_OK && (first || !range_end_reaches(buf_slice(&loss->largest), last)))
            status = buf_assign(&loss->largest, last);
    }
    return status == VARVE_END ? VARVE_OK : status;
}

static enum varve_status rest_report(struct recovery_loss *loss)
{
    struct finding rest = loss->rest;
    char text[100];

    snprintf(text, sizeof text,
             "recovery mode point-in-time also drops the %" PRIu64 " later entries of the log",
             loss->dropped);
    rest.text = text;
    rest.first_key = buf_slice(&loss->smallest);
    rest.last_key = buf_slice(&loss->largest);
    return report_add(loss, &rest);
}

/* Writes the report to lost/. Its name contains the manifest id, so it only overwrites the report
 * of an earlier open with the same manifest. */
static enum varve_status report_write(struct recovery_loss *loss, uint64_t manifest_id)
{
    char dir[FILENAME_BYTES_MAX], path[FILENAME_BYTES_MAX];
    struct env *lost = NULL;
    enum varve_status status = store_dir_hold_lost(&loss->core->home, dir, &lost);
    if (status != VARVE_OK)
        return status;
    int size = snprintf(path, sizeof path, "%s/loss-%06" PRIu64 ".txt", dir, manifest_id);
    status = (size_t)size < sizeof path ? VARVE_OK : status_raise(VARVE_TOO_LARGE);
    if (status == VARVE_OK)
        status = env_replace_file(lost, dir, path, buf_slice(&loss->report));
    env_release_dir(lost);
    return status;
}

enum varve_status recovery_loss_find(struct recovery_loss *loss, const struct store_files *files,
                                     const struct manifest_state *state, uint64_t manifest_id,
                                     struct varve_error *ret_error)
{
    bool stops = loss->core->options.recovery_mode == VARVE_RECOVERY_POINT_IN_TIME;
    loss->log = (struct log_replay){.env = files->env,
                                    .dir = files->dir,
                                    .state = state,
                                    .each = stops ? batch_account : NULL,
                                    .damaged = log_damaged,
                                    .salvages = true,
                                    .context = loss};
    enum varve_status status = log_replay_all(&loss->log, files, NULL, ret_error);
    if (status == VARVE_OK && loss->splits_batches)
        return error_set(ret_error, VARVE_CORRUPT, files->dir, STATUS_NO_OFFSET,
                         "the log is damaged at or before revision %" PRIu64 ". On a full disk, "
                         "tables have dropped what the log deletes or replaces up to there, so "
                         "batches would show in part" REPAIR_ADVICE,
                         state->needed_sequence);
    if (loss->count == 0 || !stops)
        loss->frames = loss->log.frames;
    if (status == VARVE_OK && loss->dropped > 0)
        status = rest_report(loss);
    if (status != VARVE_OK || loss->report.size == 0)
        return status;
    status = report_write(loss, manifest_id);
    if (status != VARVE_OK) { /* not fatal: report_add has logged each line of the report */
        log_write(&loss->core->log, VARVE_LOG_WARNING, "cannot write a report to lost/: %s",
                  status_reason(status));
    }
    return VARVE_OK;
}
