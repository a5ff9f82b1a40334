/*
 * programs/cli/export_values.h: converts stored JSON documents to JSON Lines or CSV. Not thread
 * safe.
 */
#ifndef PROGRAMS_CLI_EXPORT_VALUES_H
#define PROGRAMS_CLI_EXPORT_VALUES_H

#include <jansson.h>

#include <varve/client.h>

#include "base/buf.h"

/* A zeroed struct writes JSON Lines. */
struct value_lines {
    bool is_csv;
    bool has_fixed_columns; /* true after value_lines_set_columns; otherwise each field adds one */
    bool has_key_field;     /* true if a document has an unselected field named like the key */
    size_t key_column;      /* the key's column, counted from 1, or 0 if there is none */
    size_t column_count;
    json_t *fields;    /* owned; maps each field's name to the index of its column, or is NULL */
    struct buf header; /* the header row, without a line feed */
    struct buf cells;  /* an array of struct column_cell, with one for each column */
    struct buf text;   /* memory for a string without its escapes */
    char problem[256]; /* why the last call returned VARVE_INVALID */
};
void value_lines_deinit(struct value_lines *lines);

/* Selects the columns from `names`, a row of CSV. The name #key stands for the key, and ##key for
 * a field named #key, and so on. Returns VARVE_INVALID if the row is malformed or has a name twice,
 * or VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status value_lines_set_columns(struct value_lines *lines, const char *names);

/* Appends the line for `item` to `out`, without a line feed. Returns VARVE_INVALID if the format
 * cannot hold the item, or VARVE_NO_MEMORY. No item may follow a failure. */
MUST_CHECK enum varve_status value_lines_append(struct value_lines *lines,
                                                const struct varve_client_item *item,
                                                struct buf *out);

/* Warns of each selected field that no document had, and of a field that #key has hidden. */
void value_lines_warn_of_columns(const struct value_lines *lines);

/* Pads `row` from `cells` to `columns` cells, and appends a line feed. Returns VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status csv_end_row(struct buf *row, size_t cells, size_t columns);

#endif
