/*
 * programs/cli/import/export_line.h: recognizes the two kinds of lines that `varve export` writes.
 * Not thread safe.
 */
#ifndef PROGRAMS_CLI_IMPORT_EXPORT_LINE_H
#define PROGRAMS_CLI_IMPORT_EXPORT_LINE_H

#include "client/items/item_reader.h"

/* Reads an ordinary item as a put, which borrows from `reader` and `line`. The put is the same as
 * batch_parse would return, except that its value is base64 text if the reader keeps that. Returns
 * false for any other line, and if memory runs out. batch_parse then interprets the line. */
bool export_line_read_put(struct item_reader *reader, struct varve_slice line,
                          struct varve_client_op *ret_put);

/* Reads the last line of an export. Returns false for any other line. */
bool export_line_read_end(struct item_reader *reader, struct varve_slice line,
                          struct item_end *ret_end);

#endif
