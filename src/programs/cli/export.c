/*
 * varve export. An export is the stream of GET /kv/range: one item per line, and a last line with
 * the number of items. With --format, it has only the values.
 */
#include <stdlib.h>
#include <string.h>

#include "base/text/shell_quote.h"
#include "client/items/item_json.h"
#include "programs/cli/command.h"
#include "programs/cli/csv_spool.h"
#include "programs/cli/export_values.h"
#include "programs/cli/output.h"
#include "programs/common/key_successor.h"
#include "programs/common/scratch_dir.h"

#define OUTPUT_BYTES ((size_t)1 << 18)

struct export_state {
    enum value_encoding encoding;
    bool is_encoded; /* true if the values arrive as base64 text */
    bool has_only_values;
    struct value_lines values; /* for --format */
    struct csv_spool spool;    /* for CSV without --columns */
    bool has_bad_value;        /* true if one didn't fit that format, which has been reported */
    struct buf line;
    uint64_t count;
    struct key_bound next; /* the first key after those that are printed */
    bool is_mixed;         /* the keys come from several revisions */
    struct progress progress;
};

static enum varve_status print_item(struct export_state *export,
                                    const struct varve_client_item *item)
{
    RETURN_UNLESS_OK(export->is_encoded ? item_text_write_encoded(&export->line, item)
                                        : item_text_write(&export->line, item, export->encoding));
    return output_json(buf_slice(&export->line));
}

static enum varve_status print_value(struct export_state *export,
                                     const struct varve_client_item *item)
{
    struct value_lines *values = &export->values;
    buf_clear(&export->line);
    const enum varve_status status = value_lines_append(values, item, &export->line);
    if (status == VARVE_INVALID) {
        progress_erase(&export->progress);
        cli_note_key(item->key, values->problem);
        export->has_bad_value = true;
    }
    RETURN_UNLESS_OK(status);
    if (!values->is_csv)
        return output_json_line(buf_slice(&export->line));

    if (!values->has_fixed_columns) /* Ctrl-C must stop the export although nothing is printed */
        return output_has_failed()
                   ? VARVE_IO
                   : csv_spool_add(&export->spool, buf_slice(&export->line), values->column_count);
    RETURN_UNLESS_OK(csv_end_row(&export->line, values->column_count, values->column_count));
    return output_value(buf_slice(&export->line), /* raw */ false);
}

/* Prints the header of a table, and the rows that were waiting for it. */
static enum varve_status print_header(struct export_state *export)
{
    struct value_lines *values = &export->values;
    RETURN_UNLESS_OK(buf_append_byte(&values->header, '\n'));
    return csv_spool_print(&export->spool, buf_slice(&values->header), values->column_count);
}

static enum varve_status export_item(void *context, const struct varve_client_item *item)
{
    struct export_state *export = context;
    const enum varve_status status =
        export->has_only_values ? print_value(export, item) : print_item(export, item);
    key_bound_after(&export->next, item->key);
    progress_set(&export->progress, ++export->count);
    return status;
}

/* Prints all items of the range, and sets `ret_revision` to that of the last snapshot it has read.
 * A server cuts off a stream whose reader pauses, because its snapshot holds disk space. Then this
 * continues after the last key with a new stream, and sets export->is_mixed if the store has
 * changed in between. */
static enum varve_status export_range(struct store *store, struct varve_client_range range,
                                      struct export_state *export, uint64_t *ret_revision)
{
    struct key_bound start;
    uint64_t first_revision = 0;
    for (;;) {
        const uint64_t count_before = export->count; /* 0 for the first stream */
        const enum varve_status status =
            STORE_CALL(store, range, &range, export_item, export, ret_revision);
        if (status == VARVE_OK)
            export->is_mixed = count_before > 0 && *ret_revision != first_revision;

        /* Continue only a stream that has brought keys, so that a server that is down ends the
         * loop. With --skip-damaged, the count of damage was lost with the stream's last line. */
        const bool is_cut_off = status == VARVE_UNREACHABLE && store_failure(store)->revision != 0;
        const bool has_advanced = export->count > count_before && export->next.size > 0;
        if (!is_cut_off || !has_advanced || range.ret_damaged != NULL)
            return status;

        if (count_before == 0)
            first_revision = store_failure(store)->revision;
        start = export->next;
        range.start = key_bound_slice(&start);
    }
}

static bool looks_like_a_file(const char *name)
{
    static const char *const endings[] = {".json", ".ndjson", ".jsonl", ".txt", ".csv",
                                          ".dump", ".bak",    ".out",   ".gz"};
    const char *ending = strrchr(name, '.');
    for (size_t i = 0; ending != NULL && i < ARRAY_COUNT(endings); i++)
        if (strcmp(ending, endings[i]) == 0)
            return true;
    return false;
}

static enum varve_status print_last_line(struct buf *line, const struct item_end *end)
{
    struct item_writer writer;
    buf_clear(line);
    writer_init(&writer, line);
    item_write_end(&writer, end);
    return output_written_line(&writer);
}

/* Checks --format and the options that depend on it. */
static enum cli_exit read_format(const struct cli *cli, struct export_state *export)
{
    export->has_only_values = GIVEN(cli, format);
    export->values.is_csv = GIVEN(cli, format) && NUMBER_OF(cli, format) == 0; /* csv|jsonl */
    if (GIVEN(cli, format) && GIVEN(cli, encoding))
        return cli_fail(CLI_USAGE, "use --format or --encoding, but not both");
    if (!GIVEN(cli, columns))
        return CLI_OK;
    if (!export->values.is_csv)
        return cli_fail(CLI_USAGE, "--columns needs --format csv");

    const enum varve_status status =
        value_lines_set_columns(&export->values, TEXT_OF(cli, columns));
    if (status == VARVE_INVALID)
        return cli_fail(CLI_USAGE, "--columns: %s", export->values.problem);
    return status == VARVE_OK ? CLI_OK : cli_fail(CLI_OTHER, "out of memory");
}

/* Prints the rows that are still spooled, and the warnings, after a scan that ended with `scanned`.
 * The caller reports a failure of the scan itself, unless the spool caused it. */
static enum cli_exit finish_table(struct export_state *export, enum varve_status scanned)
{
    enum varve_status status = VARVE_OK;
    const bool has_rows = export->count > (export->has_bad_value ? 1 : 0);
    if (export->values.has_fixed_columns && scanned == VARVE_OK && has_rows)
        value_lines_warn_of_columns(&export->values);
    if (!export->values.has_fixed_columns && (scanned == VARVE_OK || export->has_bad_value) &&
        has_rows)
        status = print_header(export);

    if (export->spool.error != 0)
        return cli_fail(CLI_OTHER,
                        "cannot keep the rows in %s: %s; set TMPDIR, or pass --columns to export "
                        "without a temporary file",
                        scratch_folder(), strerror(export->spool.error));
    if (status == VARVE_NO_MEMORY)
        return cli_fail(CLI_OTHER, "out of memory");
    return output_exit_status(status);
}

/* Prints each key of the range with its value, and then a last line with their number. */
static enum cli_exit print_export(struct cli *cli, int count, char **operands,
                                  struct export_state *export)
{
    struct varve_client_range range = {.stale = GIVEN(cli, stale)};
    struct item_end end = {0};
    if (!cli_read_range(cli, count, operands, &range))
        return CLI_USAGE;

    /* Count the keys for the progress line, except with --skip-damaged: damage fails a count. */
    uint64_t total = 0;
    enum varve_status status = VARVE_OK;
    if (GIVEN(cli, skip_damaged))
        range.ret_damaged = &end.damaged;
    else if (progress_is_wanted(/* has_output */ true))
        status = STORE_CALL(cli->store, count, &range, &total);
    if (status != VARVE_OK)
        return cli_fail_store(cli, status, NULL);

    setvbuf(stdout, NULL, _IOFBF, OUTPUT_BYTES);
    progress_begin(&export->progress, "keys", /* has_output */ true, total);
    store_set_keeps_base64(cli->store,
                           export->encoding == VALUE_BASE64 && !export->has_only_values);
    export->is_encoded = store_keeps_base64(cli->store);
    if (export->values.has_fixed_columns)
        status = print_header(export);
    if (status == VARVE_OK)
        status = export_range(cli->store, range, export, &end.revision);
    store_set_keeps_base64(cli->store, false);
    progress_end(&export->progress);
    if (export->values.is_csv) {
        const enum cli_exit result = finish_table(export, status);
        if (result != CLI_OK)
            return result;
    }
    if (export->has_bad_value)
        return cli_fail(CLI_OTHER, "the output is incomplete: it ends before that key");

    /* The operand is a prefix. If nothing matches, the user may have meant it as the output file,
     * and must not believe that `varve export keys.json` has saved anything. */
    const bool is_empty = status == VARVE_OK && export->count + end.damaged == 0;
    if (is_empty && (range.start.size > 0 || range.end.size > 0)) {
        cli_note("the export is empty: no key is within these bounds");
    } else if (is_empty && count > 0) {
        char word[SHELL_WORD_BYTES];
        if (!GIVEN(cli, key64) && looks_like_a_file(operands[0]))
            return cli_fail(CLI_USAGE, "no key begins with %s; for a file, use: varve export > %s",
                            operands[0], shell_quote(operands[0], "FILE", word));
        cli_note("the export is empty: no key begins with this prefix");
    }

    /* Only a complete export gets the last line, by which an import knows that it is whole. */
    end.count = export->count;
    if (status == VARVE_OK && !export->has_only_values)
        status = print_last_line(&export->line, &end);

    if (status == VARVE_OK && export->is_mixed)
        return cli_fail(
            CLI_OTHER,
            "the export is complete, but not a consistent snapshot: its reader paused or was too "
            "slow, and the store changed in the meantime; export to a file first");
    if (status == VARVE_OK && end.damaged > 0)
        cli_note("damaged keys, blocks, and files skipped: %" PRIu64, end.damaged);
    return cli_report(cli, status);
}

static enum cli_exit run_export(struct cli *cli, int count, char **operands)
{
    /* The choices of --encoding are in the order of enum value_encoding. */
    struct export_state export = {.encoding = (enum value_encoding)NUMBER_OF(cli, encoding)};
    enum cli_exit result = read_format(cli, &export);
    if (result == CLI_OK)
        result = print_export(cli, count, operands, &export);
    value_lines_deinit(&export.values);
    csv_spool_deinit(&export.spool);
    buf_deinit(&export.line);
    return result;
}

static void print_formats(void)
{
    printf("--format prints only the values, which must be JSON, without their expiry times.\n"
           "CSV has a column for every field, unless --columns selects some or adds the key.\n"
           "A cell that a spreadsheet would evaluate gets a leading apostrophe, which\n"
           "import --unescape removes. Every CSV cell comes back as a string.\n"
           "  varve export example/user/ --format csv --columns '#key,name'\n");
}

const struct cli_command command_export = {
    .name = "export",
    .operands = "[PREFIX]",
    .summary = "print keys and values for import, or only the values as CSV or JSON Lines",
    .options = WITH(prefix) | WITH(start) | WITH(end) | WITH(after) | WITH(encoding) |
               WITH(skip_damaged) | WITH(stale) | WITH(group) | WITH(format) | WITH(columns),
    .operands_max = 1,
    .needs = NEEDS_STORE,
    .run = run_export,
    .print_details = print_formats,
};
