/*
 * programs/cli/import/csv.h: reads rows of CSV as in RFC 4180, with any delimiter. A row may also
 * end with LF alone. A lone CR is an ordinary character, unless the first row ends with one. So is
 * a quote in a cell that does not begin with one. Not thread safe.
 */
#ifndef PROGRAMS_CLI_IMPORT_CSV_H
#define PROGRAMS_CLI_IMPORT_CSV_H

#include "programs/cli/import/input.h"

enum csv_quoting {
    CSV_QUOTING_UNSTATED, /* as CSV_QUOTING_RFC, unless that may join rows of plain TSV */
    CSV_QUOTING_RFC,      /* a cell may stand in quotes */
    CSV_QUOTING_NONE,     /* a quote is always an ordinary character, as in plain TSV */
};

struct csv_dialect {
    char delimiter;
    enum csv_quoting quoting;
};

/* A zeroed struct is empty. */
struct csv_row {
    struct buf text; /* all cells, without their quotes */
    struct buf ends; /* an array of size_t: where each cell ends in `text` */
    size_t count;
};
void csv_row_deinit(struct csv_row *row);

/* Replaces `row` by the next row. Skips empty lines. VARVE_END: there are no more rows. */
MUST_CHECK enum varve_status csv_read_row(struct input *input, struct csv_dialect dialect,
                                          struct csv_row *row);

/* Borrows a cell, which may contain any bytes. `index` is below the row's count. */
struct varve_slice csv_cell(const struct csv_row *row, size_t index);

#endif
