/* The scanner finds and checks JSON records. Only the punctuation around them is parsed here. */
#include "programs/cli/import/records.h"

#include <stdlib.h>

#include "base/text/log_escape.h"
#include "base/text/utf8.h"
#include "json/item_writer.h"
#include "json/jansson_tree.h"
#include "json/scanner.h"

/* How much is read to recognize the format. By default, a store takes no larger record. */
#define LOOKAHEAD_BYTES ((size_t)16 << 20)
#define NOT_UTF8 "this is not UTF-8 text; convert the file, as with iconv -f windows-1252 -t utf-8"

void records_deinit(struct records *records)
{
    csv_row_deinit(&records->header);
    csv_row_deinit(&records->row);
    buf_deinit(&records->document);
}

/* CSV */

/* Fails unless `name` can name a member, and differs from all in `seen`. Adds it to that set. */
static enum varve_status check_column_name(struct input *input, struct varve_slice name,
                                           json_t *seen)
{
    if (!utf8_is_text(name))
        return input_fail(input, NOT_UTF8);

    const size_t count_before = json_object_size(seen);
    char *text = strndup((const char *)name.data, name.size);
    const int result = json_object_set_new(seen, text, json_null()); /* fails for NULL */
    free(text);
    if (result != 0)
        return status_raise(VARVE_NO_MEMORY);

    char shown[ESCAPE_SHORT_BYTES];
    if (json_object_size(seen) == count_before)
        return input_fail(
            input, "the header has two columns named \"%s\"; the first line must name each column",
            escape_short(name, shown));
    return VARVE_OK;
}

static enum varve_status read_header(struct records *records)
{
    records->format = RECORDS_CSV;
    enum varve_status status = csv_read_row(records->input, records->dialect, &records->header);
    json_t *seen = json_object();
    for (size_t i = 0; status == VARVE_OK && i < records->header.count; i++)
        status = check_column_name(records->input, csv_cell(&records->header, i), seen);
    json_decref(seen);
    return status;
}

/* Reads a row, and converts it to an object with a string for each of its cells. */
static enum varve_status read_row(struct records *records, struct varve_slice *ret_record)
{
    struct csv_row *row = &records->row;
    RETURN_UNLESS_OK(csv_read_row(records->input, records->dialect, row));
    if (row->count > records->header.count)
        return input_fail(records->input, "the row has %zu columns, but the header has %zu",
                          row->count, records->header.count);

    struct item_writer writer;
    buf_clear(&records->document);
    writer_init(&writer, &records->document);
    writer_object_begin(&writer);
    for (size_t i = 0; i < row->count; i++) {
        if (!utf8_is_valid(csv_cell(row, i)))
            return input_fail(records->input, NOT_UTF8);
        writer_escaped_name(&writer, csv_cell(&records->header, i));
        writer_string(&writer, csv_cell(row, i));
    }
    writer_object_end(&writer);
    *ret_record = buf_slice(&records->document);
    return writer_status(&writer);
}

/* JSON */

/* Skips white space, and fails unless one of the characters `allowed` comes next. That stays
 * unread. `expected` describes them for the message. */
static enum varve_status expect(struct input *input, const char *allowed, const char *expected)
{
    const enum varve_status status = input_find_record(input, JSON_BLANKS);
    if (status == VARVE_END)
        return input_fail(input, "the input ends too early: expected %s", expected);
    if (status == VARVE_OK && memchr(allowed, input->unread.data[0], strlen(allowed)) == NULL)
        return input_fail(input, "expected %s", expected);
    return status;
}

/* Fails with jansson's description of the error in `record`, which begins the unread input. */
static enum varve_status fail_syntax(struct input *input, struct varve_slice record)
{
    json_t *tree = NULL;
    struct syntax_error error;
    const enum varve_status status = tree_parse(record, (struct varve_slice){0}, &tree, &error);
    json_decref(tree);
    if (status == VARVE_OK) /* jansson allows more levels than the scanner */
        return input_fail(input, "the record is nested too deeply");
    if (status != VARVE_INVALID)
        return status;

    /* A record may span many lines, so name that of the error. */
    input_consume(input, (size_t)(error.at - record.data));
    input->record_line = input->consumed_lines + 1;
    return input_fail(input, "invalid JSON: %s", error.detail);
}

static enum varve_status read_object(struct input *input, struct varve_slice *ret_record)
{
    RETURN_UNLESS_OK(expect(input, "{", "a JSON object as the next record"));
    struct scanner scanner = scanner_of(input->unread);
    while (!scanner_take_value(&scanner, ret_record)) {
        if (input->has_ended)
            return input_fail(input, "a quote or bracket of this record is not closed");
        RETURN_UNLESS_OK(input_read_more(input, INPUT_RECORD_BYTES_MAX));
        scanner = scanner_of(input->unread);
    }

    if (scanner_find_error(*ret_record, /* depth */ 0) != NULL)
        return fail_syntax(input, *ret_record);
    input_consume(input, ret_record->size);
    return VARVE_OK;
}

/* Reads from the array's closing bracket to the end of the input. Returns VARVE_END or a failure.
 */
static enum varve_status finish_array(struct records *records)
{
    struct input *input = records->input;
    input_consume(input, 1);
    if (records->format == RECORDS_WRAPPED_ARRAY) {
        RETURN_UNLESS_OK(
            expect(input, "}", "}, because the array must be the object's only member"));
        input_consume(input, 1);
    }
    RETURN_UNLESS_OK(input_find_record(input, JSON_BLANKS));
    return input_fail(input, "expected the end of the input after the array");
}

static enum varve_status read_element(struct records *records, struct varve_slice *ret_record)
{
    struct input *input = records->input;
    if (records->needs_comma)
        RETURN_UNLESS_OK(expect(input, ",]", "a comma or ] after the record"));
    else
        RETURN_UNLESS_OK(expect(input, "{]", "a JSON object as the first record"));
    if (input->unread.data[0] == ']')
        return finish_array(records);

    if (records->needs_comma)
        input_consume(input, 1);
    records->needs_comma = true;
    return read_object(input, ret_record);
}

/* Recognizing the format */

/* Returns the size of the text up to its first line break. */
static size_t first_line_size(struct varve_slice text)
{
    size_t size = 0;
    while (size < text.size && text.data[size] != '\n' && text.data[size] != '\r')
        size++;
    return size;
}

/* Returns whether `text` is long enough to show the format. For an object that takes its first
 * member and the character after it, and for CSV the first line. */
static bool shows_format(struct varve_slice text)
{
    struct scanner scanner = scanner_of(text);
    struct varve_slice name, value;
    if (scanner_is_at_end(&scanner))
        return false;
    if (scanner_is_next(&scanner, '{'))
        return scanner_take_member(&scanner, &name, &value) && !scanner_is_at_end(&scanner);
    return scanner_is_next(&scanner, '[') || first_line_size(text) < text.size;
}

/* Moves the scanner past {"name": if an array follows, and no second member is in sight. Such an
 * object cannot be a record itself, because it has no field that could give a key. */
static bool take_wrapper(struct scanner *scanner)
{
    struct varve_slice name, array;
    if (!scanner_take(scanner, '{') || !scanner_is_next(scanner, '"') ||
        !scanner_take_value(scanner, &name) || scanner_find_error(name, /* depth */ 0) != NULL ||
        !scanner_take(scanner, ':') || !scanner_is_next(scanner, '['))
        return false;

    struct scanner ahead = *scanner;
    return !scanner_take_value(&ahead, &array) || !scanner_is_next(&ahead, ',');
}

enum varve_status records_begin(struct records *records)
{
    struct input *input = records->input;
    if (records->dialect.delimiter != 0)
        return read_header(records);

    RETURN_UNLESS_OK(input_find_record(input, "\r\n"));
    while (!input->has_ended && input->unread.size < LOOKAHEAD_BYTES &&
           !shows_format(input->unread))
        RETURN_UNLESS_OK(input_read_more(input, LOOKAHEAD_BYTES));
    if (input->has_ended && text_is_blank(input->unread))
        return VARVE_END;

    struct scanner scanner = scanner_of(input->unread);
    if (scanner_is_next(&scanner, '[')) {
        records->format = RECORDS_ARRAY;
    } else if (scanner_is_next(&scanner, '{')) {
        records->format = take_wrapper(&scanner) ? RECORDS_WRAPPED_ARRAY : RECORDS_JSON_LINES;
    } else {
        const bool has_tab =
            memchr(input->unread.data, '\t', first_line_size(input->unread)) != NULL;
        records->dialect.delimiter = has_tab ? '\t' : ',';
        return read_header(records);
    }

    if (records->format != RECORDS_JSON_LINES) /* the scanner is at the opening bracket */
        input_consume(input, (size_t)(scanner.at - input->unread.data) + 1);
    return VARVE_OK;
}

enum varve_status records_next(struct records *records, struct varve_slice *ret_record)
{
    if (records->format == RECORDS_CSV)
        return read_row(records, ret_record);
    if (records->format != RECORDS_JSON_LINES)
        return read_element(records, ret_record);
    RETURN_UNLESS_OK(input_find_record(records->input, JSON_BLANKS));
    return read_object(records->input, ret_record);
}
