/* A file is read twice, so only the last pass lists and saves the bad records that it skips. */
#include "programs/cli/import/report.h"

#include "programs/common/print_line.h"

#define BAD_RECORDS_SHOWN 20u

/* Messages */

void report_note(struct import_pass *pass, const char *text, const char *advice)
{
    const struct input *input = &pass->input;
    char record[32] = "", line[32] = ""; /* a JSON array is often one long line */
    if (input->element > 0)
        snprintf(record, sizeof record, "record %" PRIu64 ", ", input->element);
    if (input->record_line > 0)
        snprintf(line, sizeof line, "line %" PRIu64 ": ", input->record_line);

    char message[PRINT_LINE_BYTES], shown[4 * PRINT_LINE_BYTES];
    snprintf(message, sizeof message, "%s: %s%s%s%s", pass->name, record, line, text, advice);
    const size_t size = escape_write(shown, sizeof shown, varve_slice_str(message), ESCAPE_DISPLAY);
    progress_erase(&pass->progress);
    fprintf(stderr, "varve: %.*s\n", (int)size, shown);
}

static void note_problem(struct import_pass *pass)
{
    /* A NUL is no error in itself, because a cell may contain one. It only selects the advice. */
    const char *advice = "";
    if (pass->input.record_line > 0 && pass->seems_binary)
        advice = "; the input seems to be binary: unpack it first, for example with unzip -p, xz "
                 "-dc, or bzip2 -dc, or save it as CSV";
    else if (pass->input.is_not_utf8)
        advice = "; convert the file, for example with iconv -f windows-1252 -t utf-8";
    report_note(pass, pass->input.problem, advice);
}

/* Returns the exit status for a problem in the input. A key outside the token's prefix gives the
 * same one as if the server had seen it. */
static enum cli_exit result_of_problem(enum varve_status status)
{
    return status == VARVE_DENIED ? CLI_REFUSED : CLI_USAGE;
}

void report_header(struct import_pass *pass)
{
    const struct csv_table *table = &pass->records.table;
    char text[ESCAPE_SHORT_BYTES] = "skipped line 1";
    if (table->header_line > 2)
        snprintf(text, sizeof text, "skipped lines 1-%" PRIu64, table->header_line - 1);
    if (table->has_title)
        report_note(pass, "found the header; ", text);
    else if (!key_template_uses_fields(table->key))
        report_note(pass, "assuming the header is ",
                    escape_short(buf_slice(&table->header_text), text));
}

/* Bad records */

bool report_wants_to_skip(const struct import_pass *pass, enum varve_status status)
{
    const struct cli *cli = pass->import->cli;
    return (status == VARVE_INVALID || status == VARVE_DENIED) &&
           (GIVEN(cli, dry_run) || GIVEN(cli, rejects));
}

enum varve_status report_bad_record(struct import_pass *pass, enum varve_status status)
{
    struct import *import = pass->import;
    const bool is_last_pass = import->loading.writes || GIVEN(import->cli, dry_run);
    pass->bad_records++;
    if (pass->bad_records == 1)
        pass->bad_result = result_of_problem(status);
    if (is_last_pass && pass->bad_records <= BAD_RECORDS_SHOWN)
        note_problem(pass);
    pass->input.is_not_utf8 = false;
    return import->loading.writes ? rejects_add(&import->rejects, &pass->records) : VARVE_OK;
}

/* The end of a pass */

enum cli_exit report_failure(struct import_pass *pass, enum varve_status status)
{
    if (pass->import->rejects.has_failed)
        return cli_interrupted ? CLI_INTERRUPTED : CLI_OTHER;
    if (status == VARVE_CANCELLED && cli_interrupted)
        return CLI_INTERRUPTED;
    if (status != VARVE_INVALID && status != VARVE_DENIED)
        return cli_fail(CLI_OTHER, "%s: %s", pass->name, status_reason(status));
    note_problem(pass);
    if (pass->input.record.size > 0 && pass->records.number > 1)
        cli_note("--dry-run lists the bad records, and --rejects FILE imports the others");
    return pass->is_cut_off ? CLI_OTHER : result_of_problem(status);
}

enum cli_exit report_summary(const struct import_pass *pass, enum cli_exit result)
{
    const struct cli *cli = pass->import->cli;
    const bool is_last_pass = pass->import->loading.writes || GIVEN(cli, dry_run);
    struct summary summary = loader_summarize(pass->loader);
    if (!pass->import->loading.writes && result != CLI_OK) /* nothing will be written */
        summary = (struct summary){0};
    summary.bad = is_last_pass ? pass->bad_records : 0;

    if (summary.bad > BAD_RECORDS_SHOWN)
        cli_note("only the first %u bad records are listed", BAD_RECORDS_SHOWN);
    if (result == CLI_OK && summary.bad > 0)
        result = GIVEN(cli, rejects) ? CLI_CONDITION : pass->bad_result;
    return summary_print(cli, &summary, result);
}
