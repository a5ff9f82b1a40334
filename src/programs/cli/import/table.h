/*
 * programs/cli/import/table.h: finds the header of a CSV file, and reads the rows below it.
 * api/guides/files.md has the rules. Fails as input.h describes. Not thread safe.
 */
#ifndef PROGRAMS_CLI_IMPORT_TABLE_H
#define PROGRAMS_CLI_IMPORT_TABLE_H

#include "programs/cli/import/csv.h"
#include "programs/cli/import/key_template.h"

/* To initialize, zero it and set the first four fields. */
struct csv_table {
    struct input *input;            /* borrowed; after input_begin */
    const struct key_template *key; /* borrowed; the header must have its fields */
    struct csv_dialect dialect;     /* without a delimiter, the header decides that too */
    bool allows_short_rows;
    struct csv_row header, row;
    struct buf header_text; /* the header as the file spells it */
    uint64_t header_line;
    bool has_title;         /* true if a row above the header was not empty */
    bool is_delimiter_open; /* true if the header has one cell, and so shows no delimiter */
    size_t named_count;     /* the number of columns up to the last one that has a name */
    size_t width;           /* the number of cells that each row must have, or 0 before the first */
    uint64_t width_line;    /* the line that has decided `width` */
    uint64_t rows_count;    /* how many rows have been read below the header */
};
void table_deinit(struct csv_table *table);

/* Finds and reads the header, and completes the dialect. If no row qualifies, it takes the most
 * likely one, which is then missing a field. Returns VARVE_END if all rows are empty. */
MUST_CHECK enum varve_status table_begin(struct csv_table *table);

/* Reads the next row that isn't empty into table->row. Its cells beyond the header are blank.
 * Returns VARVE_END if there are no more rows. */
MUST_CHECK enum varve_status table_next_row(struct csv_table *table);

/* Like table_begin for rows of a key and a value, which need no header. Consumes the first row only
 * if it is "key,value". Returns VARVE_END if the input is empty. */
MUST_CHECK enum varve_status table_begin_pairs(struct csv_table *table);

/* Like table_next_row, after table_begin_pairs. The first cell isn't empty. */
MUST_CHECK enum varve_status table_next_pair(struct csv_table *table);

/* Returns the index of the column with this exact name, or else of the only one whose name differs
 * in letter case or surrounding spaces. Returns header->count if there is none. */
size_t table_find_column(const struct csv_row *header, const char *name);

#endif
