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

/* Which spaces and tabs outside quotes belong to the delimiter instead of the cell. */
enum csv_spaces {
    CSV_SPACES_KEPT,    /* none */
    CSV_SPACES_AFTER,   /* those after a delimiter */
    CSV_SPACES_UNCLEAR, /* the same, for a caller that rejects rows with such spaces */
    CSV_SPACES_AROUND,  /* those at both ends of each cell */
};

struct csv_dialect {
    char delimiter;
    enum csv_quoting quoting;
    enum csv_spaces spaces;
    bool unescapes_formulas; /* see formula_escape.h */
};

/* A zeroed struct is empty. */
struct csv_row {
    struct buf text; /* all cells, without their quotes */
    struct buf ends; /* an array of size_t: where each cell ends in `text` */
    size_t count;
    size_t spaces_after;     /* how many filled cells follow a delimiter and skipped spaces */
    size_t spaces_before;    /* how many cells are followed by skipped spaces and a delimiter */
    size_t malformed_column; /* the first one with text after its closing quote, from 1, or 0 */
    bool has_quotes;         /* true if any cell is quoted */
};
void csv_row_deinit(struct csv_row *row);

/* Replaces `row` by the next row. Skips empty lines. VARVE_END: there are no more rows. */
MUST_CHECK enum varve_status csv_read_row(struct input *input, struct csv_dialect dialect,
                                          struct csv_row *row);

/* Like csv_read_row for the row at `offset` in the unread input, but doesn't consume anything, and
 * returns empty lines and malformed rows too. Sets `ret_end` to the offset of its line end. Returns
 * VARVE_INVALID if a quote isn't closed, or the row extends beyond CSV_PEEK_BYTES. */
MUST_CHECK enum varve_status csv_peek_row(struct input *input, size_t offset,
                                          struct csv_dialect dialect, struct csv_row *row,
                                          size_t *ret_end);
#define CSV_PEEK_BYTES ((size_t)1 << 20)

/* Sets input->line_end, unless it is known, from the row that ends at the unread offset `end`. */
void csv_learn_line_end(struct input *input, size_t end);

/* Borrows a cell, which may contain any bytes. `index` is below the row's count. */
struct varve_slice csv_cell(const struct csv_row *row, size_t index);

#endif
