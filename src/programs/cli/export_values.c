/* Every CSV string is quoted. That keeps its spaces, tells "" from null, and stops a spreadsheet
 * that splits at semicolons too from finding a formula inside a cell. */
#include "programs/cli/export_values.h"

#include <stdlib.h>

#include "base/text/log_escape.h"
#include "programs/cli/import/csv.h"
#include "programs/cli/import/formula_escape.h"
#include "json/scanner.h"

#define FAIL(lines, ...)                                                                           \
    (snprintf((lines)->problem, sizeof(lines)->problem, __VA_ARGS__), status_raise(VARVE_INVALID))

void value_lines_deinit(struct value_lines *lines)
{
    json_decref(lines->columns);
    buf_deinit(&lines->cells);
    buf_deinit(&lines->text);
}

static enum varve_status append_quoted(struct buf *out, struct varve_slice text)
{
    RETURN_UNLESS_OK(buf_reserve(out, 2 * text.size + strlen("\"'\"")));
    uint8_t *to = out->data + out->size;
    *to++ = '"';
    if (formula_needs_escape(text))
        *to++ = FORMULA_ESCAPE;
    for (const uint8_t *quote; (quote = memchr(text.data, '"', text.size)) != NULL;) {
        const size_t size = (size_t)(quote - text.data) + 1;
        to = slice_copy(to, varve_slice_of(text.data, size));
        *to++ = '"';
        text = slice_skip(text, size);
    }
    to = slice_copy(to, text);
    *to++ = '"';
    out->size = (size_t)(to - out->data);
    return VARVE_OK;
}

/* Sets `ret_text` to the content of a JSON string. It is borrowed until the next call. */
static enum varve_status unquote(struct value_lines *lines, struct varve_slice string,
                                 struct varve_slice *ret_text)
{
    const enum varve_status status = scanner_unquote(string, &lines->text, ret_text);
    if (status == VARVE_INVALID)
        return FAIL(lines, "a string has a lone surrogate, which UTF-8 cannot encode; use "
                           "--format jsonl");
    return status;
}

/* Adds a column, and appends its name to the header line in `out`. */
static enum varve_status add_column(struct value_lines *lines, struct varve_slice name,
                                    struct buf *out)
{
    const size_t index = json_object_size(lines->columns);
    if (json_object_setn_new_nocheck(lines->columns, (const char *)name.data, name.size,
                                     json_integer((json_int_t)index)) != 0)
        return status_raise(VARVE_NO_MEMORY);
    char shown[ESCAPE_SHORT_BYTES];
    if (json_object_size(lines->columns) == index)
        return FAIL(lines, "the column \"%s\" appears twice", escape_short(name, shown));

    if (index > 0)
        RETURN_UNLESS_OK(buf_append_byte(out, ','));
    return append_quoted(out, name);
}

enum varve_status value_lines_set_columns(struct value_lines *lines, const char *names,
                                          struct buf *out)
{
    const struct csv_dialect dialect = {',', CSV_QUOTING_RFC, CSV_SPACES_AROUND};
    struct input input = {.unread = varve_slice_str(names), .has_ended = true};
    struct csv_row row = {0};
    enum varve_status status = csv_read_row(&input, dialect, &row);
    if (status != VARVE_NO_MEMORY && (status != VARVE_OK || input.unread.size > 0))
        status = FAIL(lines, "expected comma-separated names, quoted as in CSV");

    lines->columns = json_object();
    for (size_t i = 0; status == VARVE_OK && i < row.count; i++)
        status = add_column(lines, csv_cell(&row, i), out);
    csv_row_deinit(&row);
    return status == VARVE_OK ? buf_append_byte(out, '\n') : status;
}

static enum varve_status take_columns_from(struct value_lines *lines, struct varve_slice object,
                                           struct buf *out)
{
    lines->columns = json_object();
    struct scanner scanner = scanner_of(object);
    for (struct varve_slice name, json; scanner_take_member(&scanner, &name, &json);) {
        RETURN_UNLESS_OK(unquote(lines, name, &name));
        RETURN_UNLESS_OK(add_column(lines, name, out));
    }
    return buf_append_byte(out, '\n');
}

/* Appends the cell for a field's JSON, which is empty if the document doesn't have the field. */
static enum varve_status append_cell(struct value_lines *lines, struct varve_slice json,
                                     struct buf *out)
{
    if (json.size == 0 || slice_is(json, "null"))
        return VARVE_OK;
    if (json.data[0] == '{' || json.data[0] == '[')
        return append_quoted(out, json);
    if (json.data[0] != '"')
        return buf_append_slice(out, json);
    RETURN_UNLESS_OK(unquote(lines, json, &json));
    return append_quoted(out, json);
}

static enum varve_status append_row(struct value_lines *lines, struct varve_slice object,
                                    struct buf *out)
{
    struct scanner scanner = scanner_of(object);
    if (!scanner_is_next(&scanner, '{'))
        return FAIL(lines, "the value is not a JSON object; use --format jsonl");
    if (lines->columns == NULL)
        RETURN_UNLESS_OK(take_columns_from(lines, object, out));

    const size_t count = json_object_size(lines->columns);
    buf_clear(&lines->cells);
    RETURN_UNLESS_OK(buf_append_zeros(&lines->cells, count * sizeof(struct varve_slice)));
    struct varve_slice *cells = (void *)lines->cells.data;
    for (struct varve_slice name, json; scanner_take_member(&scanner, &name, &json);) {
        RETURN_UNLESS_OK(unquote(lines, name, &name));
        const json_t *index = json_object_getn(lines->columns, (const char *)name.data, name.size);
        char shown[ESCAPE_SHORT_BYTES];
        if (index == NULL)
            return FAIL(lines, "the field \"%s\" has no column; list all fields in --columns",
                        escape_short(name, shown));
        cells[json_integer_value(index)] = json;
    }

    for (size_t i = 0; i < count; i++) {
        if (i > 0)
            RETURN_UNLESS_OK(buf_append_byte(out, ','));
        RETURN_UNLESS_OK(append_cell(lines, cells[i], out));
    }
    return buf_append_byte(out, '\n');
}

enum varve_status value_lines_append(struct value_lines *lines, struct varve_slice value,
                                     struct buf *out)
{
    const uint8_t *at;
    const enum varve_status status =
        value.size > 0 ? scanner_check_grammar(value, &at) : VARVE_INVALID;
    if (status == VARVE_INVALID)
        return FAIL(lines,
                    "the value is not JSON, or has a duplicate field; export it without --format");
    RETURN_UNLESS_OK(status);
    if (lines->is_csv)
        return append_row(lines, value, out);

    RETURN_UNLESS_OK(buf_reserve(out, value.size));
    out->size += scanner_compact(value, out->data + out->size);
    return buf_append_byte(out, '\n');
}
