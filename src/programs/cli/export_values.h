/*
 * programs/cli/export_values.h: converts stored JSON documents to JSON Lines or CSV. Not thread
 * safe.
 */
#ifndef PROGRAMS_CLI_EXPORT_VALUES_H
#define PROGRAMS_CLI_EXPORT_VALUES_H

#include <jansson.h>

#include "base/buf.h"

/* A zeroed struct writes JSON Lines. */
struct value_lines {
    bool is_csv;
    json_t *columns;   /* owned; maps each name to its index, or NULL until the names are known */
    struct buf cells;  /* an array of slices: the current document's JSON for each column */
    struct buf text;   /* memory for a string without its escapes */
    char problem[256]; /* why the last call returned VARVE_INVALID */
};
void value_lines_deinit(struct value_lines *lines);

/* Sets the columns from `names`, a row of CSV, and appends the header line to `out`. Returns
 * VARVE_INVALID if the row is malformed or has a name twice, or VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status value_lines_set_columns(struct value_lines *lines, const char *names,
                                                     struct buf *out);

/* Appends the line for `value` to `out`. If CSV has no columns yet, takes them from this value and
 * appends the header line first. Returns VARVE_INVALID if the format cannot hold all of the value,
 * or VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status value_lines_append(struct value_lines *lines, struct varve_slice value,
                                                struct buf *out);

#endif
