/*
 * json/scanner.h finds and checks each JSON record. Only the punctuation around the records is
 * parsed here. CSV rows come from csv.h, and are converted to JSON objects.
 */
#include "programs/cli/import/records.h"

#include <stdlib.h>

#include "base/text/log_escape.h"
#include "base/text/utf8.h"
#include "json/item_writer.h"
#include "json/jansson_tree.h"
#include "json/scanner.h"

/* How much is read to recognize the format. By default, a store takes no larger record. */
#define LOOKAHEAD_BYTES ((size_t)16 << 20)
#define VALUE_FIRST_BYTES "\"{[-0123456789tfn"

void records_deinit(struct records *records)
{
    csv_row_deinit(&records->header);
    csv_row_deinit(&records->row);
    buf_deinit(&records->document);
}

/* CSV */

static enum varve_status fail_not_utf8(struct input *input)
{
    input->is_not_utf8 = true;
    return input_fail(input, "this is not UTF-8 text");
}

/* Fails unless `name` can name a member, and differs from all in `seen`. Adds it to that set. */
static enum varve_status check_column_name(struct input *input, struct varve_slice name,
                                           json_t *seen)
{
    if (!utf8_is_text(name))
        return fail_not_utf8(input);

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
    if (status == VARVE_OK) /* each document repeats the names */
        status = input_check_value_size(records->input, records->header.text.size);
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

    /* A short row is usually damaged: it was cut off, or has lost a delimiter. */
    const bool is_short = row->count < records->header.count;
    if (row->count > records->header.count || (is_short && !records->allows_short_rows))
        return input_fail(records->input, "the row has %zu column%s, but the header has %zu%s",
                          row->count, row->count == 1 ? "" : "s", records->header.count,
                          is_short ? "; if that is intended, use --allow-short-rows" : "");

    struct item_writer writer;
    buf_clear(&records->document);
    writer_init(&writer, &records->document);
    writer_object_begin(&writer);
    for (size_t i = 0; i < row->count; i++) {
        if (!utf8_is_valid(csv_cell(row, i)))
            return fail_not_utf8(records->input);
        if (records->needs_only_fields)
            continue;

        /* Check first, because escaping can make a cell six times as large. */
        const struct varve_slice name = csv_cell(&records->header, i);
        RETURN_UNLESS_OK(input_check_value_size(records->input, records->document.size + name.size +
                                                                    csv_cell(row, i).size));
        writer_escaped_name(&writer, name);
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

/* Like expect, but consumes the character. */
static enum varve_status skip_expected(struct input *input, const char *allowed,
                                       const char *expected)
{
    RETURN_UNLESS_OK(expect(input, allowed, expected));
    input_consume(input, 1);
    return VARVE_OK;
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

/* Reads and checks the value that begins the unread input. It is borrowed until the next read. */
static enum varve_status read_value(struct input *input, struct varve_slice *ret_value)
{
    /* A number, true, false or null is complete only if something follows it. */
    const bool is_enclosed = strchr("\"{[", input->unread.data[0]) != NULL;
    struct scanner scanner = scanner_of(input->unread);
    while (!scanner_take_value(&scanner, ret_value) ||
           (!is_enclosed && scanner.at == scanner.end)) {
        if (input->has_ended)
            return input_fail(input, "a quote or bracket of this record is not closed");
        if (input->unread.size > INPUT_RECORD_BYTES_MAX)
            return input_fail(input,
                              "the record exceeds %u MiB, or a quote or bracket is not closed; if "
                              "it holds an array of records, name that with --records FIELD",
                              INPUT_RECORD_BYTES_MAX >> 20);
        RETURN_UNLESS_OK(input_read_more(input, INPUT_RECORD_BYTES_MAX));
        scanner = scanner_of(input->unread);
    }

    if (scanner_find_error(*ret_value, /* depth */ 0) != NULL)
        return fail_syntax(input, *ret_value);
    input_consume(input, ret_value->size);
    return VARVE_OK;
}

/* Reads an object, and removes the white space between its tokens. With line breaks in it, an
 * export could not embed it as a document. */
static enum varve_status read_object(struct records *records, struct varve_slice *ret_record)
{
    RETURN_UNLESS_OK(expect(records->input, "{", "a JSON object as the next record"));
    RETURN_UNLESS_OK(read_value(records->input, ret_record));

    buf_clear(&records->document);
    RETURN_UNLESS_OK(buf_reserve(&records->document, ret_record->size));
    records->document.size = scanner_compact(*ret_record, records->document.data);
    *ret_record = buf_slice(&records->document);
    return VARVE_OK;
}

/* Consumes the members of an open object, up to the value of the field `path`. `needs_comma` says
 * that a member has been read already. Unless `is_exact`, a dot in `path` may lead into a nested
 * object. VARVE_END: the field is not there, and the object's closing brace has been consumed. */
static enum varve_status skip_to_field(struct records *records, const char *path, bool needs_comma,
                                       bool is_exact)
{
    struct input *input = records->input;
    const struct varve_slice outer = varve_slice_of(path, strcspn(path, "."));
    for (;; needs_comma = true) {
        RETURN_UNLESS_OK(expect(input, needs_comma ? ",}" : "\"}", "a member of the object, or }"));
        if (input->unread.data[0] == '}') {
            input_consume(input, 1);
            return VARVE_END;
        }
        if (needs_comma)
            input_consume(input, 1);

        struct varve_slice text;
        RETURN_UNLESS_OK(expect(input, "\"", "the name of a member"));
        RETURN_UNLESS_OK(read_value(input, &text));
        const bool is_field = scanner_string_is(text, varve_slice_str(path));
        const bool is_outer = !is_exact && scanner_string_is(text, outer);
        RETURN_UNLESS_OK(skip_expected(input, ":", "a colon"));
        RETURN_UNLESS_OK(expect(input, VALUE_FIRST_BYTES, "a value"));
        if (is_field)
            return VARVE_OK;
        if (!is_outer || input->unread.data[0] != '{') {
            RETURN_UNLESS_OK(read_value(input, &text));
            continue;
        }

        input_consume(input, 1);
        const enum varve_status status = skip_to_field(
            records, path + outer.size + 1, /* needs_comma */ false, /* is_exact */ false);
        records->array_depth += status == VARVE_OK;
        if (status != VARVE_END)
            return status;
    }
}

/* Consumes all up to the first element of the array that `array_field` names. */
static enum varve_status begin_named_array(struct records *records)
{
    struct input *input = records->input;
    RETURN_UNLESS_OK(input_find_record(input, JSON_BLANKS));
    records->format = RECORDS_WRAPPED_ARRAY;
    RETURN_UNLESS_OK(skip_expected(input, "{", "a JSON object, which has the field of --records"));
    const enum varve_status status =
        skip_to_field(records, records->array_field, /* needs_comma */ false, /* is_exact */ false);
    if (status == VARVE_END)
        return input_fail(input, "the field \"%s\" of --records is missing", records->array_field);
    RETURN_UNLESS_OK(status);
    return skip_expected(input, "[", "an array in the field of --records");
}

/* Consumes the rest of an object around the named array. `path` leads from that object to the
 * array, through `depth` further objects, whose rest comes first. VARVE_END means success. */
static enum varve_status finish_object(struct records *records, const char *path, size_t depth)
{
    enum varve_status status = VARVE_END;
    if (depth > 0)
        status = finish_object(records, strchr(path, '.') + 1, depth - 1);

    /* An array with the exact name comes before a nested one, so that one is skipped. */
    if (status == VARVE_END)
        status = skip_to_field(records, path, /* needs_comma */ true, /* is_exact */ depth == 0);
    if (status == VARVE_OK) /* its records would be lost */
        return input_fail(records->input, "a second field has the name that --records gives");
    return status;
}

/* Reads from the array's closing bracket to the end of the input. Returns VARVE_END or a failure.
 */
static enum varve_status finish_array(struct records *records)
{
    struct input *input = records->input;
    input_consume(input, 1);
    input->element = 0; /* a later error is in no record */
    if (records->array_field != NULL) {
        const enum varve_status status =
            finish_object(records, records->array_field, records->array_depth);
        if (status != VARVE_END)
            return status;
    } else if (records->format == RECORDS_WRAPPED_ARRAY) {
        RETURN_UNLESS_OK(skip_expected(
            input, "}", "}; if the object has other members, name the array with --records FIELD"));
    }
    RETURN_UNLESS_OK(input_find_record(input, JSON_BLANKS));
    return input_fail(input, "expected the end of the input after the array");
}

static enum varve_status read_element(struct records *records, struct varve_slice *ret_record)
{
    struct input *input = records->input;
    const bool needs_comma = input->element > 0;
    if (needs_comma)
        RETURN_UNLESS_OK(expect(input, ",]", "a comma or ] after the record"));
    else
        RETURN_UNLESS_OK(expect(input, "{]", "a JSON object as the first record"));
    if (input->unread.data[0] == ']')
        return finish_array(records);

    if (needs_comma)
        input_consume(input, 1);
    input->element++;
    return read_object(records, ret_record);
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
    if (records->array_field != NULL)
        return begin_named_array(records);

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
    return read_object(records, ret_record);
}
