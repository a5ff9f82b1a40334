/*
 * A store may have a thousand tables, and opening it should not wait for the disk a thousand times.
 * So tables are checked in rounds: all files of a round are opened and their footers prefetched,
 * and only then are the footers read. Other damage is found when a table is first used.
 */
#include "engine/recovery/tables.h"

#include <stdio.h>
#include <string.h>

#include "base/escape.h"
#include "format/filename.h"
#include "format/sstable_reader.h"

#define ROUND_TABLES 64u /* files that are open at a time */

struct round {
    struct env *env;
    const char *dir;
    struct varve_error *error;
    size_t count;
    struct round_table {
        const struct table *table;
        struct env_file *file;
    } tables[ROUND_TABLES];
};

/* Appends repair advice to the error, with the entry count and key range of the table. */
static void damage_explain(struct varve_error *error, const struct table *table)
{
    char from[ESCAPE_SHORT_BYTES], to[ESCAPE_SHORT_BYTES];
    if (error == NULL)
        return;
    size_t size = strlen(error->text);
    snprintf(error->text + size, sizeof error->text - size,
             "; put the right file back, restore a backup, or see varve-tool repair --dry-run. "
             "Recovery mode salvage opens the store "
             "without it: reads of its %" PRIu64
             " entries, from \"%s\" to \"%s\", then fail until it is back",
             table->meta.entry_count, escape_short(entry_user_key(table_smallest(table)), from),
             escape_short(entry_user_key(table_largest(table)), to));
}

static enum varve_status round_add(struct round *round, const struct table *table)
{
    const struct manifest_table *meta = &table->meta;
    char path[FILENAME_BYTES_MAX];
    struct env_file *file = NULL;

    enum varve_status status = filename_path(path, round->dir, FILE_TABLE, meta->file_id);
    if (status != VARVE_OK)
        return error_set(round->error, status, round->dir, STATUS_NO_OFFSET,
                         "the path is too long");
    status = env_open(round->env, path, ENV_OPEN_READ, &file);
    if (status == VARVE_NOT_FOUND) {
        status = error_set(round->error, VARVE_CORRUPT, path, STATUS_NO_OFFSET,
                           "the table is listed in the manifest but is missing");
        damage_explain(round->error, table);
        return status;
    }
    if (status != VARVE_OK)
        return error_set(round->error, status, path, STATUS_NO_OFFSET,
                         "the table cannot be opened: %s", status_reason(status));
    if (meta->file_bytes >= SSTABLE_FOOTER_BYTES)
        env_file_will_read(file, meta->file_bytes - SSTABLE_FOOTER_BYTES, SSTABLE_FOOTER_BYTES);
    round->tables[round->count++] = (struct round_table){.table = table, .file = file};
    return VARVE_OK;
}

static enum varve_status round_check(const struct round *round, const struct round_table *at)
{
    char path[FILENAME_BYTES_MAX];
    struct sstable_footer footer = {0};
    const struct manifest_table *meta = &at->table->meta;
    enum varve_status status = filename_path(path, round->dir, FILE_TABLE, meta->file_id);
    if (status == VARVE_OK)
        status = sstable_footer_read(at->file, path, meta->file_id, meta->file_bytes, &footer,
                                     round->error);
    if (status == VARVE_CORRUPT)
        damage_explain(round->error, at->table);
    return status;
}

/* Checks the footers, unless an error has already occurred, and closes all files. */
static enum varve_status round_end(struct round *round, enum varve_status status)
{
    for (size_t i = 0; i < round->count; i++) {
        if (status == VARVE_OK)
            status = round_check(round, &round->tables[i]);
        (void)env_file_close(round->tables[i].file); /* it was only read */
    }
    round->count = 0;
    return status;
}

enum varve_status store_check_tables(struct env *env, const char *dir,
                                     const struct version *version, struct varve_error *ret_error)
{
    struct round round = {.env = env, .dir = dir, .error = ret_error};
    enum varve_status status = VARVE_OK;

    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++) {
        for (size_t r = 0; r < version->levels[l].run_count; r++) {
            const struct run *run = &version->levels[l].runs[r];
            for (size_t t = 0; status == VARVE_OK && t < run->table_count; t++) {
                if (table_is_quarantined(run->tables[t]))
                    continue;
                if (round.count == ROUND_TABLES)
                    status = round_end(&round, VARVE_OK);
                if (status == VARVE_OK)
                    status = round_add(&round, run->tables[t]);
            }
        }
    }
    return round_end(&round, status);
}
