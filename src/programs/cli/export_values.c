/* Every CSV string is quoted. That keeps its spaces, tells "" from null, and stops a spreadsheet
 * that splits at semicolons too from finding a formula inside a cell. */
#include "programs/cli/export_values.h"

#include <stdlib.h>

#include "base/text/log_escape.h"
#include "base/text/utf8.h"
#include "programs/cli/import/csv.h"
#include "programs/cli/import/formula_escape.h"
#include "programs/cli/import/input.h"
#include "programs/cli/output.h"
#include "json/scanner.h"

#define KEY_COLUMN "#key"
/* The width of a spreadsheet. If each record had fields of its own, memory would otherwise grow
 * with the number of records, and the output with its square. */
#define FOUND_COLUMNS_MAX 16384u

struct column_cell {
    struct varve_slice json; /* the current document's value, or empty if it has none */
    bool was_found;          /* true if any document had the field */
};

#define FAIL(lines, ...)                                                                           \
    (snprintf((lines)->problem, sizeof(lines)->problem, __VA_ARGS__), status_raise(VARVE_INVALID))

void value_lines_deinit(struct value_lines *lines)
{
    json_decref(lines->fields);
    buf_deinit(&lines->header);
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

static struct column_cell *cells_of(const struct value_lines *lines)
{
    return (void *)lines->cells.data;
}

/* Adds a column with this heading. */
static enum varve_status add_column(struct value_lines *lines, struct varve_slice heading)
{
    RETURN_UNLESS_OK(buf_append_zeros(&lines->cells, sizeof(struct column_cell)));
    if (lines->column_count > 0)
        RETURN_UNLESS_OK(buf_append_byte(&lines->header, ','));
    lines->column_count++;
    return append_quoted(&lines->header, heading);
}

/* Sets `ret_index` to the column of the field `name`. Returns false if it has none. */
static bool find_field(const struct value_lines *lines, struct varve_slice name, size_t *ret_index)
{
    const json_t *index = json_object_getn(lines->fields, (const char *)name.data, name.size);
    *ret_index = (size_t)json_integer_value(index);
    return index != NULL;
}

/* Adds a column for the field `name`, which must not have one yet. */
static enum varve_status add_field(struct value_lines *lines, struct varve_slice name,
                                   struct varve_slice heading)
{
    if (lines->fields == NULL)
        lines->fields = json_object();
    if (json_object_setn_new_nocheck(lines->fields, (const char *)name.data, name.size,
                                     json_integer((json_int_t)lines->column_count)) != 0)
        return status_raise(VARVE_NO_MEMORY);
    return add_column(lines, heading);
}

/* Adds the column for one name in --columns. */
static enum varve_status select_column(struct value_lines *lines, struct varve_slice heading)
{
    const bool is_key = slice_is(heading, KEY_COLUMN);
    const bool is_escaped =
        slice_begins(heading, varve_slice_str("##")) && slice_is(skip_any_of(heading, "#"), "key");
    const struct varve_slice name = slice_skip(heading, is_escaped ? 1 : 0);
    size_t index;
    char shown[ESCAPE_SHORT_BYTES];
    if (is_key ? lines->key_column > 0 : find_field(lines, name, &index))
        return FAIL(lines, "the column \"%s\" appears twice", escape_short(heading, shown));

    if (!is_key)
        return add_field(lines, name, heading);
    lines->key_column = lines->column_count + 1;
    return add_column(lines, heading);
}

enum varve_status value_lines_set_columns(struct value_lines *lines, const char *names)
{
    const struct csv_dialect dialect = {',', CSV_QUOTING_RFC, CSV_SPACES_AROUND};
    struct input input = {.unread = varve_slice_str(names), .has_ended = true};
    struct csv_row row = {0};
    enum varve_status status = csv_read_row(&input, dialect, &row);
    if (status != VARVE_NO_MEMORY && (status != VARVE_OK || input.unread.size > 0))
        status = FAIL(lines, "expected comma-separated names, quoted as in CSV");

    lines->has_fixed_columns = true;
    for (size_t i = 0; status == VARVE_OK && i < row.count; i++)
        status = select_column(lines, csv_cell(&row, i));
    csv_row_deinit(&row);
    return status;
}

void value_lines_warn_of_columns(const struct value_lines *lines)
{
    for (void *at = json_object_iter(lines->fields); at != NULL;
         at = json_object_iter_next(lines->fields, at)) {
        if (cells_of(lines)[json_integer_value(json_object_iter_value(at))].was_found)
            continue;
        const struct varve_slice name =
            varve_slice_of(json_object_iter_key(at), json_object_iter_key_len(at));
        char shown[ESCAPE_SHORT_BYTES];
        cli_note("no record has the field \"%s\", so its column is empty%s",
                 escape_short(name, shown),
                 slice_is(name, "key") ? "; for the key, use " KEY_COLUMN : "");
    }
    if (lines->has_key_field && lines->key_column > 0)
        cli_note("the column " KEY_COLUMN
                 " contains the key; for the field with that name, use #" KEY_COLUMN);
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

/* Puts the object's values into their columns' cells. Adds columns, unless they are fixed. */
static enum varve_status fill_cells(struct value_lines *lines, struct varve_slice object)
{
    struct scanner scanner = scanner_of(object);
    if (!scanner_is_next(&scanner, '{'))
        return FAIL(lines, "the value is not a JSON object; use --format jsonl");

    const bool is_first = lines->column_count == 0; /* a value's size limits one record's fields */
    for (struct varve_slice name, json; scanner_take_member(&scanner, &name, &json);) {
        const enum varve_status status = unquote(lines, name, &name);
        if (status == VARVE_INVALID && lines->has_fixed_columns) /* nobody can select that name */
            continue;
        RETURN_UNLESS_OK(status);

        size_t index;
        if (!find_field(lines, name, &index)) {
            if (lines->has_fixed_columns) {
                lines->has_key_field |= slice_is(name, KEY_COLUMN);
                continue;
            }
            if (!is_first && lines->column_count >= FOUND_COLUMNS_MAX)
                return FAIL(lines,
                            "the records have more than %u different fields; select some with "
                            "--columns, or use --format jsonl",
                            FOUND_COLUMNS_MAX);
            index = lines->column_count;
            RETURN_UNLESS_OK(add_field(lines, name, name));
        }
        cells_of(lines)[index] = (struct column_cell){.json = json, .was_found = true};
    }
    return VARVE_OK;
}

static enum varve_status append_row(struct value_lines *lines, struct varve_slice key,
                                    struct varve_slice value, struct buf *out)
{
    if (lines->key_column > 0 && !utf8_is_valid(key))
        return FAIL(lines, "the key is not UTF-8; export it without --format");
    RETURN_UNLESS_OK(fill_cells(lines, value));

    struct column_cell *cells = cells_of(lines);
    for (size_t i = 0; i < lines->column_count; i++) {
        if (i > 0)
            RETURN_UNLESS_OK(buf_append_byte(out, ','));
        RETURN_UNLESS_OK(i + 1 == lines->key_column ? append_quoted(out, key)
                                                    : append_cell(lines, cells[i].json, out));
        cells[i].json = (struct varve_slice){0};
    }
    return VARVE_OK;
}

enum varve_status csv_end_row(struct buf *row, size_t cells, size_t columns)
{
    for (size_t i = cells > 0 ? cells : 1; i < columns; i++)
        RETURN_UNLESS_OK(buf_append_byte(row, ','));
    if (row->size == 0 && columns == 1) /* readers skip an empty line */
        RETURN_UNLESS_OK(buf_append_slice(row, varve_slice_str("\"\"")));
    return buf_append_byte(row, '\n');
}

enum varve_status value_lines_append(struct value_lines *lines,
                                     const struct varve_client_item *item, struct buf *out)
{
    const struct varve_slice value = skip_byte_order_mark(item->value);
    const uint8_t *at;
    const enum varve_status status =
        value.size > 0 ? scanner_check_grammar(value, &at) : VARVE_INVALID;
    if (status == VARVE_INVALID)
        return FAIL(lines,
                    "the value is not JSON, or has a duplicate field; export it without --format");
    RETURN_UNLESS_OK(status);
    if (lines->is_csv)
        return append_row(lines, item->key, value, out);

    RETURN_UNLESS_OK(buf_reserve(out, value.size));
    out->size += scanner_compact(value, out->data + out->size);
    return VARVE_OK;
}
