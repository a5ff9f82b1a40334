/*
 * programs/cli/import/field_mapping.h: makes keys and values from the fields of a record. `record`
 * is always the last one that `records` has returned. A field may be nested, as scanner_find_path
 * describes. Fails as input.h describes. Not thread safe.
 */
#ifndef PROGRAMS_CLI_IMPORT_FIELD_MAPPING_H
#define PROGRAMS_CLI_IMPORT_FIELD_MAPPING_H

#include "programs/cli/import/records.h"

/* If the input is CSV, sets the columns of the template's fields and of `value`, whose name may be
 * NULL. Fails if one is missing. This also rejects input without any row, such as one line of
 * error text. */
MUST_CHECK enum varve_status records_check_header(struct records *records,
                                                  struct key_template *template,
                                                  struct import_field *value);

/* Replaces `ret_key` by the template with the record's fields in it. Each of them must be a number,
 * true, false, or a string that is not empty. Unless the template allows it, a field must not
 * contain the separator that follows it. */
MUST_CHECK enum varve_status record_make_key(struct records *records, struct varve_slice record,
                                             const struct key_template *template,
                                             struct buf *ret_key);

/* Appends the field to `out`: the content of a string, or the JSON of any other value. Fails if the
 * record has no such field. */
MUST_CHECK enum varve_status record_append_field(struct records *records, struct varve_slice record,
                                                 const struct import_field *field, struct buf *out);

/* Fails with `problem`, followed by the names of the fields. For CSV those come from the header.
 * If a JSON record seems to hold other records, the message also suggests --records or --by-id. */
enum varve_status record_fail_with_fields(struct records *records, struct varve_slice record,
                                          const char *problem);

#endif
