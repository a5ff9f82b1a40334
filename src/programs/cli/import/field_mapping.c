/* A table's fields are found once, in its header. Those of JSON are found in each record. */
#include "programs/cli/import/field_mapping.h"

#include <ctype.h>

#include "base/minmax.h"
#include "base/text/decimal.h"
#include "base/text/log_escape.h"
#include "base/text/utf8.h"
#include "client/items/size_gauge.h"
#include "json/scanner.h"

#define LIST_BYTES 600u /* of the names in a message */
#define NAME_BYTES 80u

/* Returns how much of a name a message shows, for %.*s. */
static int shown_size(struct varve_slice name)
{
    return (int)min_u64(name.size, NAME_BYTES);
}

/* Appends a name to a list for a message, as OUTER.NAME unless `outer` is empty. A long list ends
 * with dots. */
static void list_name(char list[LIST_BYTES], struct varve_slice outer, struct varve_slice name)
{
    const size_t used = strlen(list), left = LIST_BYTES - used;
    const int size = snprintf(list + used, left, "%s\"%.*s%s%.*s\"", used > 0 ? ", " : "",
                              shown_size(outer), (const char *)outer.data,
                              outer.size > 0 ? "." : "", shown_size(name), (const char *)name.data);
    if ((size_t)size >= left)
        memcpy(list + LIST_BYTES - sizeof "...", "...", sizeof "...");
}

/* Lists the members of `value`, if that is an object. Returns whether one of them is an array of
 * objects. */
static bool list_members(char list[LIST_BYTES], struct varve_slice outer, struct varve_slice value)
{
    bool has_records = false;
    struct scanner scanner = scanner_of(value);
    for (struct varve_slice name, inner; scanner_take_member(&scanner, &name, &inner);) {
        list_name(list, outer, scanner_string_content(name));
        has_records |= slice_begins(inner, varve_slice_str("[{"));
    }
    return has_records;
}

/* Fails with `problem`, the names in the table's header, and `advice`. */
static enum varve_status fail_with_columns(struct records *records, const char *problem,
                                           const char *advice)
{
    const struct csv_row *header = &records->table.header;
    char list[LIST_BYTES] = "";
    for (size_t i = 0; i < header->count && strlen(list) + 1 < LIST_BYTES; i++)
        list_name(list, varve_slice_str(""), csv_cell(header, i));
    return input_fail(records->input, "%s; the header has %s%s%s", problem, list,
                      header->count == 1 ? " (--delimiter can split it)" : "", advice);
}

enum varve_status record_fail_with_fields(struct records *records, struct varve_slice record,
                                          const char *problem)
{
    if (records->format == RECORDS_CSV)
        return fail_with_columns(records, problem, "");

    /* The nested fields come last, because the list may be cut off. */
    char list[LIST_BYTES] = "";
    bool has_records = list_members(list, varve_slice_str(""), record);
    bool has_only_objects = list[0] != '\0';
    struct scanner scanner = scanner_of(record);
    for (struct varve_slice name, value; scanner_take_member(&scanner, &name, &value);) {
        has_records |= list_members(list, scanner_string_content(name), value);
        has_only_objects &= value.data[0] == '{';
    }

    const char *advice = "";
    if (records->format == RECORDS_JSON_LINES && has_records)
        advice = "; if one of them is the array of records, use --records FIELD";
    else if (records->format == RECORDS_JSON_LINES && has_only_objects)
        advice = "; if those are records keyed by ID, use --by-id --key '{#id}'";
    return input_fail(records->input, "%s; the record has %s%s", problem,
                      list[0] != '\0' ? list : "no fields", advice);
}

static enum varve_status fail_missing(struct records *records, struct varve_slice record,
                                      const char *name, const char *detail)
{
    char problem[4 * NAME_BYTES];
    snprintf(problem, sizeof problem, "the field \"%.*s\" is missing%s", (int)NAME_BYTES, name,
             detail);
    return record_fail_with_fields(records, record, problem);
}

static enum varve_status find_column(struct records *records, struct import_field *field)
{
    const struct csv_row *header = &records->table.header;
    if (field->name == NULL || field->source != FIELD_OF_RECORD)
        return VARVE_OK;
    field->column = table_find_column(header, field->name);
    if (field->column < header->count)
        return VARVE_OK;

    char problem[2 * NAME_BYTES];
    snprintf(problem, sizeof problem, "the field \"%.*s\" is missing", (int)NAME_BYTES,
             field->name);
    return fail_with_columns(records, problem,
                             "; if the header or the JSON begins on another line, delete the "
                             "titles or comments above it");
}

enum varve_status records_check_header(struct records *records, struct key_template *template,
                                       struct import_field *value)
{
    if (records->format != RECORDS_CSV)
        return VARVE_OK;
    for (size_t i = 0; i < template->count; i++)
        RETURN_UNLESS_OK(find_column(records, &template->fields[i]));
    return find_column(records, value);
}

/* Sets `ret_text` to the cell of a CSV row, or to the text of a JSON value. It must exist. */
static enum varve_status find_field(struct records *records, struct varve_slice record,
                                    const struct import_field *field, struct varve_slice *ret_text)
{
    if (records->format != RECORDS_CSV) {
        *ret_text = field->source == FIELD_RECORD_ID ? buf_slice(&records->id)
                                                     : scanner_find_path(record, field->name);
        return ret_text->size > 0 ? VARVE_OK : fail_missing(records, record, field->name, "");
    }
    if (field->column >= records->table.row.count)
        return fail_missing(records, record, field->name, " from this short row");
    *ret_text = csv_cell(&records->table.row, field->column);
    return VARVE_OK;
}

/* Appends a text from find_field: the content of a JSON string, or anything else as it is. */
static enum varve_status append_unquoted(struct records *records, const struct import_field *field,
                                         struct varve_slice text, struct buf *out)
{
    if (records->format == RECORDS_CSV || text.data[0] != '"') {
        RETURN_UNLESS_OK(input_check_value_size(records->input, text.size));
        return buf_append_slice(out, text);
    }
    struct size_gauge gauge = {0};
    size_gauge_add(&gauge, text);
    RETURN_UNLESS_OK(input_check_value_size(records->input, size_gauge_bytes(&gauge)));

    struct buf unescaped = {0};
    struct varve_slice content;
    enum varve_status status = scanner_unquote(text, &unescaped, &content);
    if (status == VARVE_OK)
        status = buf_append_slice(out, content);
    buf_deinit(&unescaped);
    if (status == VARVE_INVALID)
        return input_fail(records->input,
                          "the field \"%s\" has a lone surrogate, which UTF-8 cannot encode: %.*s",
                          field->name, shown_size(text), (const char *)text.data);
    return status;
}

enum varve_status record_append_field(struct records *records, struct varve_slice record,
                                      const struct import_field *field, struct buf *out)
{
    struct varve_slice text = {0};
    RETURN_UNLESS_OK(find_field(records, record, field, &text));
    return append_unquoted(records, field, text, out);
}

static enum varve_status append_key_field(struct records *records, struct varve_slice record,
                                          const struct import_field *field, struct buf *key)
{
    char digits[DIGITS_MAX];
    if (field->source == FIELD_RECORD_NUMBER)
        return buf_append(key, digits, digits_write(records->number, digits));

    struct varve_slice text = {0};
    RETURN_UNLESS_OK(find_field(records, record, field, &text));
    const bool is_json = records->format != RECORDS_CSV;
    if (text.size == 0 || (is_json && (slice_is(text, "\"\"") || slice_is(text, "null"))))
        return input_fail(records->input, "the key field \"%s\" is empty", field->name);
    if (is_json && (text.data[0] == '{' || text.data[0] == '[')) {
        char list[LIST_BYTES] = "";
        (void)list_members(list, varve_slice_str(field->name), text);
        return input_fail(records->input, "the key field \"%s\" must be a string or a number%s%s",
                          field->name, list[0] != '\0' ? "; it has the nested fields " : "", list);
    }
    return append_unquoted(records, field, text, key);
}

/* Pads the end of the key, from the offset `from`, with zeros. Anything but a whole number that
 * fits into the width would sort in the wrong place, so it is an error. */
static enum varve_status pad_field(struct input *input, const struct import_field *field,
                                   size_t from, struct buf *key)
{
    const struct varve_slice text = slice_skip(buf_slice(key), from);
    size_t digits = 0;
    while (digits < text.size && isdigit(text.data[digits]))
        digits++;
    char shown[ESCAPE_SHORT_BYTES];
    if (digits < text.size || digits > field->width)
        return input_fail(input,
                          "cannot pad the key field \"%s\": \"%s\" is not a whole number of at "
                          "most %zu digits",
                          field->name, escape_short(text, shown), field->width);

    /* The loader rejects a key that is too long, whatever its exact length. */
    const size_t zeros = min_u64(field->width - digits, VARVE_KEY_BYTES_MAX);
    RETURN_UNLESS_OK(buf_append_zeros(key, zeros));
    memmove(key->data + from + zeros, key->data + from, digits);
    memset(key->data + from, '0', zeros);
    return VARVE_OK;
}

/* Returns the separator that follows the field at `index`: the template's next literal text, up to
 * and including the first character that isn't a letter or digit. Returns an empty slice if there
 * is no such character, as in {width}x{height}. */
static struct varve_slice separator_after(const struct key_template *template, size_t index)
{
    while (index + 1 < template->count && template->fields[index].suffix[0] == '\0')
        index++;
    const char *suffix = template->fields[index].suffix;
    size_t size = 0;
    while (isalnum((uint8_t)suffix[size]))
        size++;
    if (suffix[size] == '\0')
        return (struct varve_slice){0};
    return varve_slice_of(suffix,
                          size + max_u64(utf8_char_size(varve_slice_str(suffix + size)), 1));
}

/* Fails if the end of the key, from the offset `from`, contains `separator`. The record would then
 * be stored under another record's prefix, where a token for that prefix could read it. */
static enum varve_status check_separator(struct input *input, const struct import_field *field,
                                         struct varve_slice separator, struct varve_slice key,
                                         size_t from)
{
    if (separator.size == 0)
        return VARVE_OK;
    const struct varve_slice text = slice_skip(key, from);
    const uint8_t *at = memmem(text.data, text.size, separator.data, separator.size);
    if (at == NULL)
        return VARVE_OK;

    char shown[ESCAPE_SHORT_BYTES], prefix[ESCAPE_SHORT_BYTES];
    return input_fail(
        input,
        "the key field \"%.*s\" is \"%s\", which contains the separator \"%.*s\", so "
        "the prefix \"%s\" would also match this record; choose another separator in --key, "
        "or pass --allow-separators",
        (int)NAME_BYTES, field->name, escape_short(text, shown), shown_size(separator),
        (const char *)separator.data,
        escape_short(varve_slice_of(key.data, (size_t)(at - key.data) + separator.size), prefix));
}

enum varve_status record_make_key(struct records *records, struct varve_slice record,
                                  const struct key_template *template, struct buf *ret_key)
{
    RETURN_UNLESS_OK(buf_assign(ret_key, varve_slice_str(template->prefix)));
    for (size_t i = 0; i < template->count; i++) {
        const struct import_field *field = &template->fields[i];
        const size_t from = ret_key->size;
        RETURN_UNLESS_OK(append_key_field(records, record, field, ret_key));
        if (field->width > 0)
            RETURN_UNLESS_OK(pad_field(records->input, field, from, ret_key));
        if (!template->allows_separators)
            RETURN_UNLESS_OK(check_separator(records->input, field, separator_after(template, i),
                                             buf_slice(ret_key), from));
        RETURN_UNLESS_OK(buf_append_slice(ret_key, varve_slice_str(field->suffix)));
    }
    return VARVE_OK;
}
