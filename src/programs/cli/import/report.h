/*
 * programs/cli/import/report.h: tells the user about the input's header, its bad records, and the
 * outcome of a pass. Not thread safe.
 */
#ifndef PROGRAMS_CLI_IMPORT_REPORT_H
#define PROGRAMS_CLI_IMPORT_REPORT_H

#include "programs/cli/import/pass.h"

/* Prints a message about the current record, or the whole input if there is none. Unlike cli_note,
 * it shows backslashes as they are, so that users can search their file for what it quotes. */
void report_note(struct import_pass *pass, const char *text, const char *advice);

/* Says which row is the header, unless that is the first and the key's fields confirm it. */
void report_header(struct import_pass *pass);

/* Returns whether `status` is a problem in the input that this import would like to get past. */
bool report_wants_to_skip(const struct import_pass *pass, enum varve_status status);

/* Counts, lists, and saves the current record, which has failed with `status`. Fails like
 * rejects_add. */
MUST_CHECK enum varve_status report_bad_record(struct import_pass *pass, enum varve_status status);

/* Prints why reading the input has failed, and returns the exit status for that. */
enum cli_exit report_failure(struct import_pass *pass, enum varve_status status);

/* Prints the summary of a pass that has ended with `result`, and returns the final exit status. */
enum cli_exit report_summary(const struct import_pass *pass, enum cli_exit result);

#endif
