/*
 * programs/cli/import/summary.h: prints what an import has done, or what it would do.
 */
#ifndef PROGRAMS_CLI_IMPORT_SUMMARY_H
#define PROGRAMS_CLI_IMPORT_SUMMARY_H

#include "base/text/log_escape.h"
#include "programs/cli/command.h"

#define SUMMARY_SAMPLES 5u

/* A zeroed struct describes an import that has written nothing. */
struct summary {
    uint64_t written, kept, expired, duplicates;
    uint64_t bad;                     /* records that were left out, or that a dry run found */
    uint64_t last_line, last_element; /* of the last record that was written, or 0 */
    uint64_t first_revision;          /* of the first write, or 0 if there is no single one */

    /* The rest is for a dry run. */
    bool is_plan;        /* true if it has checked the whole input */
    bool is_upper_bound; /* true if fewer keys than `written` may be written */
    bool is_looked_up;   /* true if `replaced` is known */
    uint64_t replaced;   /* how many of the written keys exist */
    char samples[SUMMARY_SAMPLES][ESCAPE_SHORT_BYTES]; /* the first keys, escaped; then empty */
};

/* Prints the summary, even after a failure. `result` is the exit status of the import. Returns
 * that, or CLI_OTHER if only the printing has failed. */
enum cli_exit summary_print(const struct cli *cli, const struct summary *summary,
                            enum cli_exit result);

#endif
