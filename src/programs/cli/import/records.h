/*
 * programs/cli/import/records.h: reads the records of a CSV or JSON file, each as the text of a
 * JSON object. Fails as input.h describes. Not thread safe.
 */
#ifndef PROGRAMS_CLI_IMPORT_RECORDS_H
#define PROGRAMS_CLI_IMPORT_RECORDS_H

#include "programs/cli/import/table.h"

#define JSON_BLANKS " \t\r\n"

enum records_format {
    RECORDS_CSV,           /* with a header */
    RECORDS_JSON_LINES,    /* objects that follow each other; each may span lines */
    RECORDS_ARRAY,         /* [{...}, {...}], or with `has_ids` {"a": {...}, "b": {...}} */
    RECORDS_WRAPPED_ARRAY, /* {"name": [{...}, {...}]}; with `array_field`, among other members */
};

/* To initialize, zero it and set the first six members. Several arrays, or several objects with
 * `array_field`, may follow each other. Each is called a page. */
struct records {
    struct input *input;     /* borrowed; after input_begin */
    struct csv_table table;  /* with the same input */
    bool is_table;           /* true if the input is CSV; false to recognize the format */
    const char *array_field; /* borrowed; where the records are in a JSON object; may be NULL */
    bool has_ids;            /* true if the records are the members of an object */
    size_t unneeded_bytes;   /* the caller doesn't need the JSON of a CSV row up to this size */
    enum records_format format;
    size_t array_depth;  /* how many objects lie between the outermost one and the array */
    bool needs_comma;    /* true if the current page has had a record */
    uint64_t number;     /* of the current record, from 1; bad records count too */
    size_t cut_at;       /* where the current record seems to be truncated, or 0 */
    size_t value_column; /* the table's column that has values but no name, from 1, or 0 */
    struct buf id;       /* with `has_ids`, the current record's name as a JSON string */
    struct buf document; /* the table's row as JSON, or a JSON record without its white space */
};
void records_deinit(struct records *records);

/* Sets `format`, and consumes what precedes the first record. Input that begins with { or [ is
 * JSON, and other input is a table. VARVE_END: it is blank. */
MUST_CHECK enum varve_status records_begin(struct records *records);

/* Reads the next record, which is a valid JSON object, and is borrowed until the next call. One
 * from a JSON file loses the white space between its tokens, and keeps all other bytes. A CSV row
 * that certainly fits into `unneeded_bytes` is returned as an empty object. VARVE_END: the whole
 * input has been read, and was valid. */
MUST_CHECK enum varve_status records_next(struct records *records, struct varve_slice *ret_record);

/* After records_next has found malformed JSON Lines, consumes the input up to the next record and
 * makes that text input->record, so that reading can continue. Does nothing in other formats. */
MUST_CHECK enum varve_status records_skip_malformed(struct records *records);

#endif
