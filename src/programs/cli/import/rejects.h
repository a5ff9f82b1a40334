/*
 * programs/cli/import/rejects.h: the file of --rejects, which receives each bad record as the input
 * spells it, in a form that can be imported once it's fixed. Not thread safe.
 */
#ifndef PROGRAMS_CLI_IMPORT_REJECTS_H
#define PROGRAMS_CLI_IMPORT_REJECTS_H

#include "programs/cli/import/records.h"
#include "programs/cli/output.h"

/* A zeroed struct has no file, and discards the records. */
struct rejects {
    const char *path; /* borrowed */
    FILE *file;
    bool has_records;
    bool has_failed; /* true if rejects_add has printed a failure */
};

/* Creates the file, which must not exist. A dry run only checks that. Prints any failure. */
enum cli_exit rejects_create(struct rejects *rejects, const char *path, bool is_dry_run);

/* Appends the current record of `records`, and the table's header before the first one. After a
 * system error, prints it and sets `has_failed`. */
MUST_CHECK enum varve_status rejects_add(struct rejects *rejects, const struct records *records);

/* Closes the file, and removes it if it's empty. Prints any failure. */
enum cli_exit rejects_close(struct rejects *rejects);

#endif
