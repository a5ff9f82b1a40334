/*
 * programs/cli/import/field_mapping.h: makes keys and values from the fields of a record. `record`
 * is always the last one that `records` has returned. A field may be nested, as scanner_find_path
 * describes. Fails as input.h describes. Not thread safe.
 */
#ifndef PROGRAMS_CLI_IMPORT_FIELD_MAPPING_H
#define PROGRAMS_CLI_IMPORT_FIELD_MAPPING_H

#include "programs/cli/import/records.h"

/* Parses the argument of --key into the empty `ret_template`, which the caller frees. Text without
 * braces is the name of a field. In other text, {NAME} stands for a field, and {{ and }} for
 * braces. VARVE_INVALID: a brace has no partner, or no field is named. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status key_template_parse(const char *text, struct buf *ret_template);

/* Fails if the input is CSV, and its header lacks a field of the template, or `value_field`, which
 * may be NULL. This also refuses input without any row, such as one line of error text. */
MUST_CHECK enum varve_status
records_check_header(struct records *records, const struct buf *template, const char *value_field);

/* Replaces `ret_key` by the template with the record's fields in it. Each of them must be a number,
 * true, false, or a string that is not empty. */
MUST_CHECK enum varve_status record_make_key(struct records *records, struct varve_slice record,
                                             const struct buf *template, struct buf *ret_key);

/* Appends the field `name` to `out`: the content of a string, or the JSON of any other value. Fails
 * if the record has no such field. */
MUST_CHECK enum varve_status record_append_field(struct records *records, struct varve_slice record,
                                                 const char *name, struct buf *out);

/* Fails with `problem`, followed by the names of the fields. For CSV those come from the header.
 * If a JSON record has an array of objects, the message also suggests --records. */
enum varve_status record_fail_with_fields(struct records *records, struct varve_slice record,
                                          const char *problem);

#endif
