/* In the salvage and point-in-time modes the log is read twice: here, to report what would be lost
 * before anything changes, and then by recovery itself. */
#include "engine/recovery/loss.h"

#include <stdio.h>

#include "engine/compaction/damage.h"
#include "engine/table/open.h"
#include "format/batch_codec.h"

void recovery_loss_deinit(struct recovery_loss *loss)
{
    buf_deinit(&loss->report);
    buf_deinit(&loss->smallest);
    buf_deinit(&loss->largest);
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
    /* This only overwrites the report of an earlier open with the same manifest. */
    status = lost_report_write(&loss->core->home, "loss", manifest_id, buf_slice(&loss->report));
    if (status != VARVE_OK) { /* not fatal: report_add has logged each line of the report */
        log_write(&loss->core->log, VARVE_LOG_WARNING, "cannot write a report to lost/: %s",
                  status_reason(status));
    }
    return VARVE_OK;
}
