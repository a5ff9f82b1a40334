/*
 * A parsed template is a series of C strings. Literal texts alternate with names of fields, and a
 * literal text comes first and last. So user/{id} becomes "user/", "id", "".
 */
#include "programs/cli/import/field_mapping.h"

#include "base/minmax.h"
#include "json/jansson_tree.h"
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

/* Appends a name to a list for a message. A long list ends with dots. */
static void list_name(char list[LIST_BYTES], struct varve_slice name)
{
    const size_t used = strlen(list), left = LIST_BYTES - used;
    const int size = snprintf(list + used, left, "%s\"%.*s\"", used > 0 ? ", " : "",
                              (int)min_u64(name.size, NAME_BYTES), (const char *)name.data);
    if ((size_t)size >= left)
        memcpy(list + LIST_BYTES - sizeof "...", "...", sizeof "...");
}

enum varve_status record_fail_with_fields(struct records *records, struct varve_slice record,
                                          const char *problem)
{
    char list[LIST_BYTES] = "";
    if (records->format == RECORDS_CSV) {
        for (size_t i = 0; i < records->header.count; i++)
            list_name(list, csv_cell(&records->header, i));
        return input_fail(records->input, "%s; the header has %s%s", problem, list,
                          records->header.count == 1 ? " (--delimiter can split it)" : "");
    }

    struct scanner scanner = scanner_of(record);
    for (struct varve_slice name, value; scanner_take_member(&scanner, &name, &value);)
        list_name(list, scanner_string_content(name));
    return input_fail(records->input, "%s; the record has %s", problem,
                      list[0] != '\0' ? list : "no fields");
}

/* Returns whether the header of a CSV file names this column. False for JSON. */
static bool has_column(const struct records *records, const char *name)
{
    for (size_t i = 0; i < records->header.count; i++) {
        if (slice_is(csv_cell(&records->header, i), name))
            return true;
    }
    return false;
}

/* Sets `ret_json` to the JSON text of a field, which must exist. */
static enum varve_status find_field(struct records *records, struct varve_slice record,
                                    const char *name, struct varve_slice *ret_json)
{
    *ret_json = scanner_find_member(record, name);
    if (ret_json->size > 0)
        return VARVE_OK;

    char problem[2 * NAME_BYTES];
    snprintf(problem, sizeof problem, "the field \"%.*s\" is missing%s", (int)NAME_BYTES, name,
             has_column(records, name) ? " from this short row" : "");
    return record_fail_with_fields(records, record, problem);
}

/* Appends the content of a valid JSON string, or any other value as it is. */
static enum varve_status append_unquoted(struct buf *out, struct varve_slice json)
{
    if (json.data[0] != '"')
        return buf_append_slice(out, json);

    json_t *string =
        json_loadb((const char *)json.data, json.size, JSON_DECODE_ANY | JSON_ALLOW_NUL, NULL);
    if (string == NULL)
        return status_raise(VARVE_NO_MEMORY);
    const enum varve_status status = buf_append_slice(out, tree_slice(string));
    json_decref(string);
    return status;
}

enum varve_status record_append_field(struct records *records, struct varve_slice record,
                                      const char *name, struct buf *out)
{
    struct varve_slice json;
    RETURN_UNLESS_OK(find_field(records, record, name, &json));
    return append_unquoted(out, json);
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

        struct varve_slice json;
        RETURN_UNLESS_OK(find_field(records, record, name, &json));
        if (slice_is(json, "\"\"") || slice_is(json, "null"))
            return input_fail(records->input, "the key field \"%s\" is empty", name);
        if (json.data[0] == '{' || json.data[0] == '[')
            return input_fail(records->input, "the key field \"%s\" must be a string or a number",
                              name);
        RETURN_UNLESS_OK(append_unquoted(ret_key, json));
        literal = name + strlen(name) + 1;
    }
}
