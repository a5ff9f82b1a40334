/*
 * A parsed template is a series of C strings. Literal texts alternate with names of fields, and a
 * literal text comes first and last. So user/{id} becomes "user/", "id", "".
 */
#include "programs/cli/import/field_mapping.h"

#include "base/minmax.h"
#include "client/size_gauge.h"
#include "json/scanner.h"

#define LIST_BYTES 600u /* of the names in a message */
#define NAME_BYTES 80u

/* Ends the current literal text, and appends the name of a field. */
static enum varve_status add_field(struct buf *template, const char *name, size_t size)
{
    RETURN_UNLESS_OK(buf_append_byte(template, '\0'));
    RETURN_UNLESS_OK(buf_append(template, name, size));
    return buf_append_byte(template, '\0');
}

enum varve_status key_template_parse(const char *text, struct buf *ret_template)
{
    if (strpbrk(text, "{}") == NULL) {
        RETURN_UNLESS_OK(add_field(ret_template, text, strlen(text)));
        return buf_append_byte(ret_template, '\0');
    }

    bool has_field = false;
    while (text[0] != '\0') {
        const bool is_brace = text[0] == '{' || text[0] == '}';
        if (!is_brace || text[1] == text[0]) {
            RETURN_UNLESS_OK(buf_append(ret_template, text, 1));
            text += is_brace ? 2 : 1;
            continue;
        }

        const char *name = text + 1;
        const size_t size = strcspn(name, "{}");
        if (text[0] != '{' || name[size] != '}')
            return status_raise(VARVE_INVALID);
        RETURN_UNLESS_OK(add_field(ret_template, name, size));
        has_field = true;
        text = name + size + 1;
    }
    return has_field ? buf_append_byte(ret_template, '\0') : status_raise(VARVE_INVALID);
}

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

enum varve_status record_fail_with_fields(struct records *records, struct varve_slice record,
                                          const char *problem)
{
    char list[LIST_BYTES] = "";
    if (records->format == RECORDS_CSV) {
        for (size_t i = 0; i < records->header.count; i++)
            list_name(list, varve_slice_str(""), csv_cell(&records->header, i));
        return input_fail(records->input, "%s; the header has %s%s", problem, list,
                          records->header.count == 1 ? " (--delimiter can split it)" : "");
    }

    /* The nested fields come last, because the list may be cut off. */
    bool has_records = list_members(list, varve_slice_str(""), record);
    struct scanner scanner = scanner_of(record);
    for (struct varve_slice name, value; scanner_take_member(&scanner, &name, &value);)
        has_records |= list_members(list, scanner_string_content(name), value);
    return input_fail(records->input, "%s; the record has %s%s", problem,
                      list[0] != '\0' ? list : "no fields",
                      has_records && records->format == RECORDS_JSON_LINES
                          ? "; if one of them is the array of records, use --records FIELD"
                          : "");
}

/* Returns the index of this column in the header of a CSV file, or else the number of columns. */
static size_t find_column(const struct records *records, const char *name)
{
    size_t index = 0;
    while (index < records->header.count && !slice_is(csv_cell(&records->header, index), name))
        index++;
    return index;
}

/* Returns whether the header of a CSV file names this column. False for JSON. */
static bool has_column(const struct records *records, const char *name)
{
    return find_column(records, name) < records->header.count;
}

static enum varve_status fail_missing(struct records *records, struct varve_slice record,
                                      const char *name)
{
    char problem[2 * NAME_BYTES];
    snprintf(problem, sizeof problem, "the field \"%.*s\" is missing%s", (int)NAME_BYTES, name,
             has_column(records, name) ? " from this short row" : "");
    return record_fail_with_fields(records, record, problem);
}

enum varve_status records_check_header(struct records *records, const struct buf *template,
                                       const char *value_field)
{
    if (records->format != RECORDS_CSV)
        return VARVE_OK;
    const char *text = (const char *)template->data, *end = text + template->size;
    for (bool is_field = false; text < end; text += strlen(text) + 1, is_field = !is_field) {
        if (is_field && !has_column(records, text))
            return fail_missing(records, (struct varve_slice){0}, text);
    }
    if (value_field != NULL && !has_column(records, value_field))
        return fail_missing(records, (struct varve_slice){0}, value_field);
    return VARVE_OK;
}

/* Sets `ret_field` to the cell of a CSV row, or to the text of a JSON value. It must exist. */
static enum varve_status find_field(struct records *records, struct varve_slice record,
                                    const char *name, struct varve_slice *ret_field)
{
    if (records->format != RECORDS_CSV) {
        *ret_field = scanner_find_path(record, name);
        return ret_field->size > 0 ? VARVE_OK : fail_missing(records, record, name);
    }
    const size_t index = find_column(records, name);
    if (index >= records->row.count)
        return fail_missing(records, record, name);
    *ret_field = csv_cell(&records->row, index);
    return VARVE_OK;
}

/* Appends a field from find_field: the content of a JSON string, or anything else as it is. */
static enum varve_status append_unquoted(struct records *records, struct buf *out,
                                         struct varve_slice field)
{
    if (records->format == RECORDS_CSV || field.data[0] != '"') {
        RETURN_UNLESS_OK(input_check_value_size(records->input, field.size));
        return buf_append_slice(out, field);
    }
    struct size_gauge gauge = {0};
    size_gauge_add(&gauge, field);
    RETURN_UNLESS_OK(input_check_value_size(records->input, size_gauge_bytes(&gauge)));

    struct buf unescaped = {0};
    enum varve_status status = scanner_unquote(field, &unescaped, &field);
    if (status == VARVE_OK)
        status = buf_append_slice(out, field);
    buf_deinit(&unescaped);
    return status;
}

enum varve_status record_append_field(struct records *records, struct varve_slice record,
                                      const char *name, struct buf *out)
{
    struct varve_slice field = {0};
    RETURN_UNLESS_OK(find_field(records, record, name, &field));
    return append_unquoted(records, out, field);
}

enum varve_status record_make_key(struct records *records, struct varve_slice record,
                                  const struct buf *template, struct buf *ret_key)
{
    const char *literal = (const char *)template->data, *end = literal + template->size;
    buf_clear(ret_key);
    for (;;) {
        RETURN_UNLESS_OK(buf_append_slice(ret_key, varve_slice_str(literal)));
        const char *name = literal + strlen(literal) + 1;
        if (name == end)
            return VARVE_OK;

        struct varve_slice field = {0};
        RETURN_UNLESS_OK(find_field(records, record, name, &field));
        const bool is_json = records->format != RECORDS_CSV;
        if (field.size == 0 || (is_json && (slice_is(field, "\"\"") || slice_is(field, "null"))))
            return input_fail(records->input, "the key field \"%s\" is empty", name);
        if (is_json && (field.data[0] == '{' || field.data[0] == '[')) {
            char list[LIST_BYTES] = "";
            (void)list_members(list, varve_slice_str(name), field);
            return input_fail(records->input,
                              "the key field \"%s\" must be a string or a number%s%s", name,
                              list[0] != '\0' ? "; it has the nested fields " : "", list);
        }
        RETURN_UNLESS_OK(append_unquoted(records, ret_key, field));
        literal = name + strlen(name) + 1;
    }
}
