/*
 * programs/cli/import/records.h: reads the records of a CSV or JSON file, each as the text of a
 * JSON object. Fails as input.h describes. Not thread safe.
 */
#ifndef PROGRAMS_CLI_IMPORT_RECORDS_H
#define PROGRAMS_CLI_IMPORT_RECORDS_H

#include "programs/cli/import/csv.h"

#define JSON_BLANKS " \t\r\n"

enum records_format {
    RECORDS_CSV,           /* with a header */
    RECORDS_JSON_LINES,    /* objects that follow each other; each may span lines */
    RECORDS_ARRAY,         /* [{...}, {...}] */
    RECORDS_WRAPPED_ARRAY, /* {"name": [{...}, {...}]}; with `array_field`, among other members */
};

/* To initialize, zero it and set the first five members. */
struct records {
    struct input *input;        /* borrowed; after input_begin */
    struct csv_dialect dialect; /* with a delimiter, the input is CSV; 0: recognize the format */
    const char *array_field;    /* borrowed; where the records are in a JSON object; may be NULL */
    bool allows_short_rows;
    bool needs_only_fields; /* true if a CSV row need not be converted to JSON */
    enum records_format format;
    size_t array_depth; /* how many objects lie between the outermost one and the array */
    struct csv_row header, row;
    struct buf document; /* `row` as JSON, or a JSON record without its white space */
};
void records_deinit(struct records *records);

/* Sets `format`, and consumes what precedes the first record. Input that begins with { or [ is
 * JSON. Other input is TSV if its first line has a tab, and otherwise CSV. VARVE_END: it is blank.
 */
MUST_CHECK enum varve_status records_begin(struct records *records);

/* Reads the next record, which is a valid JSON object, and is borrowed until the next call. One
 * from a JSON file loses the white space between its tokens, and keeps all other bytes. With
 * `needs_only_fields`, a CSV row is an empty object. VARVE_END: the whole input has been read, and
 * was valid. */
MUST_CHECK enum varve_status records_next(struct records *records, struct varve_slice *ret_record);

#endif
