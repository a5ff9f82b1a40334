/*
 * programs/cli/csv_spool.h: holds rows of CSV until all columns are known, in memory or, if there
 * are many, in a temporary file. Reading the store a second time instead could find new fields.
 * Not thread safe.
 */
#ifndef PROGRAMS_CLI_CSV_SPOOL_H
#define PROGRAMS_CLI_CSV_SPOOL_H

#include <stdio.h>

#include "base/buf.h"

/* A zeroed struct is empty. */
struct csv_spool {
    struct buf chunk; /* the rows that aren't in the file, each after its size and its width */
    FILE *file;       /* owned; has each chunk after its size, or is NULL until one is full */
    int error;        /* the errno of a failure of the file, or 0 */
};
void csv_spool_deinit(struct csv_spool *spool);

/* Adds a row of `cells` cells, without a line feed. Returns VARVE_IO and sets spool->error if the
 * file fails, or returns VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status csv_spool_add(struct csv_spool *spool, struct varve_slice row,
                                           size_t cells);

/* Prints `header` and then all rows, each padded to `columns` cells. Fails like csv_spool_add or
 * like output_value. */
MUST_CHECK enum varve_status csv_spool_print(struct csv_spool *spool, struct varve_slice header,
                                             size_t columns);

#endif
