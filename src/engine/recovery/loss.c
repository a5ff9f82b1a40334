/* In the salvage and point-in-time modes the log is read twice: here, to report what would be lost
 * before anything changes, and then by recovery itself. */
#include "engine/recovery/loss.h"

#include <stdarg.h>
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

static enum varve_status PRINTF_LIKE(2, 3)
    line_add(struct recovery_loss *loss, const char *format, ...)
{
    char line[1200];
    va_list args;
    va_start(args, format);
    vsnprintf(line, sizeof line, format, args);
    va_end(args);
    log_write(&loss->core->log, VARVE_LOG_ERROR, "%s", line);
    return buf_append_format(&loss->report, "%s\n", line);
}

static enum varve_status table_check(struct recovery_loss *loss, const struct table *table,
                                     struct manifest_edit *quarantine)
{
    const struct core *core = loss->core;
    const struct manifest_table *meta = &table->meta;
    char from[ESCAPE_SHORT_BYTES], to[ESCAPE_SHORT_BYTES];
    struct sstable_reader *reader = NULL;
    struct varve_error what = {0};
    enum varve_status status = table_open(core->env, core->dir, meta, &reader, &what);
    sstable_reader_free(reader);
    if (status == VARVE_OK || status == VARVE_NO_MEMORY || status == VARVE_NO_FILES)
        return status;
    status = line_add(loss,
                      "%s: %s; reads of its %" PRIu64
                      " entries fail (keys from \"%s\" to \"%s\", revisions "
                      "from %" PRIu64 " to %" PRIu64 ")",
                      what.path, what.text, meta->entry_count,
                      escape_short(entry_user_key(table_smallest(table)), from),
                      escape_short(entry_user_key(table_largest(table)), to), meta->sequence_min,
                      meta->sequence_max);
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
    char revisions[80] = "it is unknown which revisions are missing";
    uint64_t first = damage->first_sequence, next = damage->next_sequence;
    if (first != 0 && next == first)
        snprintf(revisions, sizeof revisions, "no revision is missing");
    else if (first != 0 && next == first + 1)
        snprintf(revisions, sizeof revisions, "revision %" PRIu64 " is missing", first);
    else if (first != 0 && next > first)
        snprintf(revisions, sizeof revisions, "revisions %" PRIu64 " to %" PRIu64 " are missing",
                 first, next - 1);
    else if (first != 0)
        snprintf(revisions, sizeof revisions, "revisions from %" PRIu64 " on may be missing",
                 first);
    else if (next != 0)
        snprintf(revisions, sizeof revisions, "revisions before %" PRIu64 " may be missing", next);
    if (loss->count++ == 0)
        loss->frames = loss->log.frames;
    if (damage->offset == damage->end_offset)
        return line_add(loss, "%s: %s; %s", damage->what->path, damage->what->text, revisions);
    return line_add(loss, "%s, bytes %" PRIu64 " to %" PRIu64 ": %s; %s", damage->what->path,
                    damage->offset, damage->end_offset, damage->what->text, revisions);
}

/* Counts the entries after the first damage, and records their key range. */
static enum varve_status batch_account(void *context, const struct wal_frame *frame,
                                       struct varve_slice batch, uint64_t sequence)
{
    struct recovery_loss *loss = context;
    struct batch_reader reader = {0};
    struct batch_op op = {0};
    (void)frame;
    (void)sequence;
    if (loss->count == 0)
        return VARVE_OK;
    enum varve_status status = batch_reader_init(&reader, batch);
    while (status == VARVE_OK && (status = batch_reader_next(&reader, &op)) == VARVE_OK) {
        bool first = loss->dropped++ == 0;
        if (first || varve_slice_compare(op.key, buf_slice(&loss->smallest)) < 0)
            status = buf_assign(&loss->smallest, op.key);
        if (status == VARVE_OK &&
            (first || varve_slice_compare(op.key, buf_slice(&loss->largest)) > 0))
            status = buf_assign(&loss->largest, op.key);
    }
    return status == VARVE_END ? VARVE_OK : status;
}

/* Writes the report to lost/. Its name contains the manifest id, so it only overwrites the report
 * of an earlier open with the same manifest. */
static enum varve_status report_write(struct recovery_loss *loss, uint64_t manifest_id)
{
    char dir[FILENAME_BYTES_MAX];
    struct env *lost = NULL;
    enum varve_status status = store_dir_hold_lost(&loss->core->home, dir, &lost);
    if (status != VARVE_OK)
        return status;
    int size = snprintf(loss->report_path, sizeof loss->report_path, "%s/loss-%06" PRIu64 ".txt",
                        dir, manifest_id);
    status = (size_t)size < sizeof loss->report_path ? VARVE_OK : status_raise(VARVE_TOO_LARGE);
    if (status == VARVE_OK)
        status = env_replace_file(lost, dir, loss->report_path, buf_slice(&loss->report));
    env_release_dir(lost);
    return status;
}

enum varve_status recovery_loss_find(struct recovery_loss *loss, const struct store_files *files,
                                     const struct manifest_state *state, uint64_t manifest_id,
                                     struct varve_error *ret_error)
{
    char from[ESCAPE_SHORT_BYTES], to[ESCAPE_SHORT_BYTES];
    bool stops = loss->core->options.recovery_mode == VARVE_RECOVERY_POINT_IN_TIME;
    loss->log = (struct log_replay){.env = files->env,
                                    .dir = files->dir,
                                    .state = state,
                                    .each = stops ? batch_account : NULL,
                                    .damaged = log_damaged,
                                    .salvages = true,
                                    .context = loss};
    enum varve_status status = log_replay_all(&loss->log, files, NULL, ret_error);
    if (loss->count == 0 || !stops)
        loss->frames = loss->log.frames;
    if (status == VARVE_OK && loss->dropped > 0)
        status = line_add(
            loss,
            "recovery mode point-in-time also drops the %" PRIu64 " later entries of the "
            "log, with keys from \"%s\" to \"%s\" and revisions up to %" PRIu64,
            loss->dropped, escape_short(buf_slice(&loss->smallest), from),
            escape_short(buf_slice(&loss->largest), to), log_replay_last_sequence(&loss->log));
    if (status != VARVE_OK || loss->report.size == 0)
        return status;
    status = report_write(loss, manifest_id);
    if (status != VARVE_OK) { /* not fatal: line_add has logged each line of the report */
        loss->report_path[0] = '\0';
        log_write(&loss->core->log, VARVE_LOG_WARNING, "cannot write a report to lost/: %s",
                  status_reason(status));
    }
    return VARVE_OK;
}
