/* Each table is opened, which reads its footer and its index. Damage in other blocks is found when
 * they are read, as in any store. */
#include "engine/recovery/missing_tables.h"

#include "engine/compaction/quarantine.h"
#include "engine/core/damage_report.h"
#include "engine/table/table_open.h"

/* Logs that the table cannot be opened, and appends the same line to `report`. */
static enum varve_status table_report(struct core *core, const struct table *table, const char *why,
                                      struct buf *report)
{
    const struct finding finding = {.kind = FILE_TABLE,
                                    .id = table->meta.file_id,
                                    .text = why,
                                    .is_doubt = true, /* the file may come back */
                                    .first_revision = table->meta.sequence_min,
                                    .last_revision = table->meta.sequence_max,
                                    .first_key = entry_user_key(table_smallest(table)),
                                    .last_key = entry_user_key(table_largest(table))};
    const size_t begin = report->size;
    RETURN_UNLESS_OK(finding_describe(&finding, report));

    log_write(&core->log, VARVE_LOG_ERROR, "%s: %s", core->dir, (const char *)report->data + begin);
    return buf_append_byte(report, '\n');
}

/* Tries to open the table. If it is missing or damaged, reports it, adds it to the edit
 * `quarantine`, and returns VARVE_OK. */
static enum varve_status table_check(struct core *core, const struct table *table,
                                     struct manifest_edit *quarantine, struct buf *report)
{
    struct sstable_reader *reader = NULL;
    struct varve_error why = {0};

    enum varve_status status = table_open(core->env, core->dir, &table->meta, &reader, &why);
    sstable_reader_free(reader);
    /* A lack of memory or file descriptors says nothing about the table. */
    if (status == VARVE_OK || status == VARVE_NO_MEMORY || status == VARVE_NO_FILES)
        return status;

    RETURN_UNLESS_OK(table_report(core, table, why.text, report));
    return quarantine_add_to_edit(quarantine, table);
}

enum varve_status missing_tables_find(struct core *core, const struct version *version,
                                      uint64_t manifest_id, struct manifest_edit *quarantine,
                                      bool *ret_any)
{
    struct buf report = {0};
    enum varve_status status = VARVE_OK;
    for (size_t i = 0; status == VARVE_OK && i < version->by_id.count; i++)
        if (!table_is_quarantined(version->by_id.tables[i]))
            status = table_check(core, version->by_id.tables[i], quarantine, &report);

    *ret_any = report.size > 0;
    if (status == VARVE_OK && *ret_any) {
        /* A failure does not prevent the open, because each line has been logged too. */
        const enum varve_status written =
            damage_report_write(&core->home, "loss", manifest_id, buf_slice(&report));
        if (written != VARVE_OK)
            log_write(&core->log, VARVE_LOG_WARNING, "cannot write a report to lost/: %s",
                      status_reason(written));
    }
    buf_deinit(&report);
    return status;
}
