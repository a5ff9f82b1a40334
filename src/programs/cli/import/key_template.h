/*
 * programs/cli/import/key_template.h: parses the argument of --key, such as order/{city}/{id:05}.
 * Not thread safe.
 */
#ifndef PROGRAMS_CLI_IMPORT_KEY_TEMPLATE_H
#define PROGRAMS_CLI_IMPORT_KEY_TEMPLATE_H

#include <stddef.h>

#include "base/status.h"

enum field_source {
    FIELD_OF_RECORD,
    FIELD_RECORD_NUMBER, /* {#record} */
    FIELD_RECORD_ID,     /* {#id}: the record's name in the object of --by-id */
};

/* A placeholder in a template, or the field of --value. */
struct import_field {
    const char *name;
    const char *suffix; /* the literal text up to the next placeholder */
    enum field_source source;
    size_t width;  /* the number of digits to pad to, or 0 for no padding */
    size_t column; /* the field's index in a table; records_check_header sets it */
};

/* A zeroed struct is a template without fields. */
struct key_template {
    char *text;         /* owned; holds the strings below */
    const char *prefix; /* the literal text before the first placeholder */
    struct import_field *fields;
    size_t count;
    bool allows_separators; /* true if a field may contain the separator that follows it */
};
void key_template_deinit(struct key_template *template);

/* Parses `text` into the zeroed `ret_template`, which the caller deinitializes in any case. Text
 * without braces is a field name. In other text, {NAME} stands for a field, {NAME:05} for a
 * zero-padded one, and {{ and }} for braces. {#id} is an ordinary field unless `has_ids` is true.
 * Returns VARVE_INVALID if a brace is unmatched or there is no placeholder, or VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status key_template_parse(const char *text, bool has_ids,
                                                struct key_template *ret_template);

/* Returns whether the template has a field of the record, unlike one with only {#record}. */
bool key_template_uses_fields(const struct key_template *template);

#endif
