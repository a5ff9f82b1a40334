/*
 * json/scanner.h finds and checks each JSON record. Only the punctuation around the records is
 * parsed here. CSV rows come from table.h, and are converted to JSON objects.
 */
#include "programs/cli/import/records.h"

#include <stdlib.h>

#include "base/minmax.h"
#include "base/text/log_escape.h"
#include "base/text/utf8.h"
#include "json/item_writer.h"
#include "json/jansson_tree.h"
#include "json/scanner.h"

/* How much is read to recognize the format. By default, a store takes no larger record. */
#define LOOKAHEAD_BYTES ((size_t)16 << 20)
#define LINE_WINDOW_BYTES ((size_t)1 << 10)
#define VALUE_FIRST_BYTES "\"{[-0123456789tfn"

void records_deinit(struct records *records)
{
    table_deinit(&records->table);
    buf_deinit(&records->id);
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
        return input_fail(input, "the header has two columns named \"%s\"; rename one of them",
                          escape_short(name, shown));
    return VARVE_OK;
}

static enum varve_status read_header(struct records *records)
{
    const struct csv_row *header = &records->table.header;
    records->format = RECORDS_CSV;
    enum varve_status status = table_begin(&records->table);
    json_t *seen = json_object();
    for (size_t i = 0; status == VARVE_OK && i < header->count; i++) {
        if (csv_cell(header, i).size > 0)
            status = check_column_name(records->input, csv_cell(header, i), seen);
    }
    json_decref(seen);
    return status;
}

/* Lets one column without a name have values, like the index that pandas and R write. */
static enum varve_status check_unnamed_column(struct records *records, size_t column)
{
    if (records->value_column == 0)
        records->value_column = column;
    if (records->value_column != column)
        return input_fail(records->input,
                          "columns %zu and %zu have values but no name; name them in the header",
                          records->value_column, column);
    return VARVE_OK;
}

/* Reads a row, and converts it to an object with a string for each of its cells. */
static enum varve_status read_row(struct records *records, struct varve_slice *ret_record)
{
    const struct csv_row *row = &records->table.row, *header = &records->table.header;
    const enum varve_status status = table_next_row(&records->table);
    records->number++;
    RETURN_UNLESS_OK(status);

    /* Each byte may need an escape, and each cell needs punctuation. */
    const size_t bytes_max = (header->text.size + row->text.size) * strlen("\\u0000") +
                             row->count * strlen("\"\":\"\",") + strlen("{}");
    const bool is_needed = bytes_max > records->unneeded_bytes;
    struct item_writer writer;
    buf_clear(&records->document);
    writer_init(&writer, &records->document);
    writer_object_begin(&writer);
    for (size_t i = 0; i < row->count && i < header->count; i++) {
        const struct varve_slice name = csv_cell(header, i), cell = csv_cell(row, i);
        if (!utf8_is_valid(cell))
            return fail_not_utf8(records->input);
        if (name.size == 0 && slice_trim(cell).size == 0 && records->value_column != i + 1)
            continue; /* as far as we know, this column has neither a name nor a value */
        if (name.size == 0)
            RETURN_UNLESS_OK(check_unnamed_column(records, i + 1));
        if (!is_needed)
            continue;

        /* Check first, because escaping can make a cell six times as large. */
        RETURN_UNLESS_OK(
            input_check_value_size(records->input, records->document.size + name.size + cell.size));
        writer_escaped_name(&writer, name);
        writer_string(&writer, cell);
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

/* Fails with jansson's description of the error in `text`, which begins the unread input. `at` is
 * where the scanner has stopped. */
static enum varve_status fail_syntax(struct records *records, struct varve_slice text,
                                     const uint8_t *at)
{
    /* These are the signs of a truncated line, whose error shows only at its end or later. */
    struct input *input = records->input;
    const bool has_byte = at > text.data && at < text.data + text.size;
    if (has_byte && (*at == '\n' || *at == '\r' || (*at == '{' && at[-1] == '\n'))) {
        records->cut_at = (size_t)(at - text.data);
        return input_fail(input, "a quote or bracket in this record is not closed, a comma is "
                                 "missing, or a string contains a raw line break");
    }

    /* What follows the line of the error depends on how much happens to be buffered. */
    const uint8_t *feed = memchr(at, '\n', (size_t)(text.data + text.size - at));
    if (feed != NULL && at > text.data)
        text.size = (size_t)(feed - text.data) + 1;

    struct buf masked = {0};
    json_t *tree = NULL;
    struct syntax_error error;
    RETURN_UNLESS_OK(scanner_mask_surrogates(text, &masked));
    const enum varve_status status =
        tree_parse(buf_slice(&masked), (struct varve_slice){0}, &tree, &error);
    json_decref(tree);

    /* A record may span many lines, so name that of the error. */
    for (const uint8_t *byte = masked.data; status == VARVE_INVALID && byte < error.at; byte++)
        input->record_line += *byte == '\n';
    buf_deinit(&masked);
    if (status == VARVE_OK) /* jansson allows more levels than the scanner */
        return input_fail(input, "the record is nested too deeply");
    return status == VARVE_INVALID ? input_fail(input, "invalid JSON: %s", error.detail) : status;
}

/* Fails if `text`, an incomplete record, has an error in one of its complete lines. A truncated
 * line of JSON Lines would otherwise swallow all that follows. */
static enum varve_status check_complete_lines(struct records *records, struct varve_slice text)
{
    const uint8_t *feed = memrchr(text.data, '\n', text.size);
    const uint8_t *at = NULL;
    const enum varve_status status = feed != NULL ? scanner_check_grammar(text, &at) : VARVE_OK;
    if (status != VARVE_INVALID)
        return status;
    return at <= feed ? fail_syntax(records, text, at) : VARVE_OK;
}

/* Finds the value that begins the unread input, without checking or consuming it. */
static enum varve_status find_value(struct records *records, struct varve_slice *ret_value)
{
    struct input *input = records->input;
    const bool is_enclosed = strchr("\"{[", input->unread.data[0]) != NULL;
    const bool is_line = records->format == RECORDS_JSON_LINES;

    /* Scanning all of a large buffer for each truncated line would take quadratic time. */
    for (size_t window = is_line ? LINE_WINDOW_BYTES : SIZE_MAX;;) {
        const struct varve_slice text =
            varve_slice_of(input->unread.data, min_u64(input->unread.size, window));
        struct scanner scanner = scanner_of(text);
        /* A number, true, false or null is complete only if something follows it. */
        if (scanner_take_value(&scanner, ret_value) && (is_enclosed || scanner.at < scanner.end))
            return VARVE_OK;
        if (is_line)
            RETURN_UNLESS_OK(check_complete_lines(records, text));
        if (window < input->unread.size) {
            const uint8_t *feed = memchr(text.data + window, '\n', input->unread.size - window);
            window = 2 * (feed != NULL ? (size_t)(feed - text.data) : input->unread.size);
            continue;
        }

        if (input->has_ended)
            return input_fail(input, "a quote or bracket in this record is not closed");
        if (input->unread.size > INPUT_RECORD_BYTES_MAX)
            return input_fail(
                input,
                "the record exceeds %u MiB, or a quote or bracket is not closed; if it holds an "
                "array of records, specify the array with --records FIELD",
                INPUT_RECORD_BYTES_MAX >> 20);
        RETURN_UNLESS_OK(input_read_more(input, INPUT_RECORD_BYTES_MAX));
    }
}

static enum varve_status check_value(struct records *records, struct varve_slice value)
{
    const uint8_t *at = NULL;
    const enum varve_status status = scanner_check_grammar(value, &at);
    return status == VARVE_INVALID ? fail_syntax(records, value, at) : status;
}

/* Reads and checks the value that begins the unread input. It is borrowed until the next read. */
static enum varve_status read_value(struct records *records, struct varve_slice *ret_value)
{
    RETURN_UNLESS_OK(find_value(records, ret_value));
    RETURN_UNLESS_OK(check_value(records, *ret_value));
    input_consume(records->input, ret_value->size);
    return VARVE_OK;
}

/* Reads an object, and removes the white space between its tokens. With line breaks in it, an
 * export could not embed it as a document. */
static enum varve_status read_object(struct records *records, struct varve_slice *ret_record)
{
    static const char expected[] = "a JSON object as the next record";
    struct input *input = records->input;
    const bool is_line = records->format == RECORDS_JSON_LINES;
    RETURN_UNLESS_OK(expect(input, is_line ? "{" : VALUE_FIRST_BYTES, expected));
    RETURN_UNLESS_OK(find_value(records, ret_record));

    /* The brackets of a malformed line don't show where it ends. In an array, a comma must follow,
     * which confirms the end. */
    const enum varve_status status = ret_record->data[0] == '{'
                                         ? check_value(records, *ret_record)
                                         : input_fail(input, "expected %s", expected);
    if (status == VARVE_OK || !is_line)
        input_end_record(input, ret_record->size);
    RETURN_UNLESS_OK(status);

    buf_clear(&records->document);
    RETURN_UNLESS_OK(buf_reserve(&records->document, ret_record->size));
    records->document.size = scanner_compact(*ret_record, records->document.data);
    *ret_record = buf_slice(&records->document);
    return VARVE_OK;
}

enum varve_status records_skip_malformed(struct records *records)
{
    struct input *input = records->input;
    if (records->format != RECORDS_JSON_LINES || input->unread.size == 0)
        return VARVE_OK;

    /* The next record is a line that begins with a brace. Inside a record of several lines, such a
     * line may also be a nested object, which follows a comma, a colon, or a bracket. */
    uint8_t last = 0;
    size_t size = 1;
    for (;; size++) {
        if (size == input->unread.size && !input->has_ended)
            RETURN_UNLESS_OK(input_read_more(input, INPUT_RECORD_BYTES_MAX));
        const uint8_t *at = input->unread.data + size;
        if (size == input->unread.size)
            break;
        const bool follows_cut = records->cut_at > 0 && size >= records->cut_at &&
                                 size <= records->cut_at + strlen("\r\n");
        if (at[-1] == '\n' && *at == '{' && (follows_cut || memchr(",:[", last, 3) == NULL))
            break;
        last = *at > ' ' ? *at : last;
    }
    while (size > 1 &&
           (input->unread.data[size - 1] == '\n' || input->unread.data[size - 1] == '\r'))
        size--;
    input_end_record(input, size);
    return VARVE_OK;
}

/* Consumes the members of an open object, up to the value of the field `path`. `needs_comma` says
 * that a member has been read already. Unless `is_exact`, a dot in `path` may lead into a nested
 * object. If the field is not there, sets `*ret_is_found` to false and consumes the closing
 * brace. */
static enum varve_status skip_to_field(struct records *records, const char *path, bool needs_comma,
                                       bool is_exact, bool *ret_is_found)
{
    struct input *input = records->input;
    const struct varve_slice outer = varve_slice_of(path, strcspn(path, "."));
    for (;; needs_comma = true) {
        RETURN_UNLESS_OK(expect(input, needs_comma ? ",}" : "\"}", "a field or }"));
        if (input->unread.data[0] == '}') {
            input_consume(input, 1);
            *ret_is_found = false;
            return VARVE_OK;
        }
        if (needs_comma)
            input_consume(input, 1);

        struct varve_slice text;
        RETURN_UNLESS_OK(expect(input, "\"", "a field name"));
        RETURN_UNLESS_OK(read_value(records, &text));
        *ret_is_found = scanner_string_is(text, varve_slice_str(path));
        const bool is_outer = !is_exact && scanner_string_is(text, outer);
        RETURN_UNLESS_OK(skip_expected(input, ":", "a colon"));
        RETURN_UNLESS_OK(expect(input, VALUE_FIRST_BYTES, "a value"));
        if (*ret_is_found)
            return VARVE_OK;
        if (!is_outer || input->unread.data[0] != '{') {
            RETURN_UNLESS_OK(read_value(records, &text));
            continue;
        }

        input_consume(input, 1);
        RETURN_UNLESS_OK(skip_to_field(records, path + outer.size + 1, /* needs_comma */ false,
                                       /* is_exact */ false, ret_is_found));
        if (*ret_is_found) {
            records->array_depth++;
            return VARVE_OK;
        }
    }
}

/* Consumes all up to the first record of a page. */
static enum varve_status begin_page(struct records *records)
{
    struct input *input = records->input;
    records->needs_comma = false;
    records->array_depth = 0;
    if (records->array_field == NULL && records->has_ids)
        return skip_expected(input, "{",
                             "a JSON object that maps IDs to records, as --by-id requires");
    if (records->array_field == NULL)
        return skip_expected(input, "[", "the end of the input, or another array");

    RETURN_UNLESS_OK(skip_expected(input, "{", "a JSON object that contains the --records field"));
    bool is_found = false;
    RETURN_UNLESS_OK(skip_to_field(records, records->array_field, /* needs_comma */ false,
                                   /* is_exact */ false, &is_found));
    if (!is_found)
        return input_fail(input, "the --records field \"%s\" is missing", records->array_field);
    if (records->has_ids)
        return skip_expected(input, "{", "an object in the --records field, as --by-id requires");
    return skip_expected(input, "[",
                         "an array in the --records field; for an array inside an object, use a "
                         "path such as data.items, and for an object of records, add --by-id");
}

/* Consumes the rest of an object around the named array. `path` leads from that object to the
 * array, through `depth` further objects, whose rest comes first. */
static enum varve_status finish_object(struct records *records, const char *path, size_t depth)
{
    if (depth > 0)
        RETURN_UNLESS_OK(finish_object(records, strchr(path, '.') + 1, depth - 1));

    /* An array with the exact name comes before a nested one, so that one is skipped. */
    bool is_found = false;
    RETURN_UNLESS_OK(
        skip_to_field(records, path, /* needs_comma */ true, /* is_exact */ depth == 0, &is_found));
    if (is_found) /* its records would be lost */
        return input_fail(records->input, "more than one field matches --records");
    return VARVE_OK;
}

/* Reads from the bracket that closes a page to the first record of the next page. Returns VARVE_END
 * if there is no next page. */
static enum varve_status turn_page(struct records *records)
{
    struct input *input = records->input;
    input_consume(input, 1);
    input->element = 0; /* a later error is in no record */
    if (records->array_field != NULL) {
        RETURN_UNLESS_OK(finish_object(records, records->array_field, records->array_depth));
    } else if (records->format == RECORDS_WRAPPED_ARRAY) {
        RETURN_UNLESS_OK(skip_expected(
            input, "}",
            "}; if the object has other fields, specify the array with --records FIELD"));
    }
    RETURN_UNLESS_OK(input_find_record(input, JSON_BLANKS));
    if (records->array_field == NULL && records->format == RECORDS_WRAPPED_ARRAY)
        return input_fail(input, "expected the end of the input; if more objects follow, specify "
                                 "their array with --records FIELD");
    return begin_page(records);
}

static enum varve_status read_element(struct records *records, struct varve_slice *ret_record)
{
    struct input *input = records->input;
    const uint8_t closing = records->has_ids ? '}' : ']';
    for (;;) {
        if (records->needs_comma)
            RETURN_UNLESS_OK(expect(input, (char[]){',', (char)closing, '\0'},
                                    records->has_ids ? "a comma or } after the record"
                                                     : "a comma or ] after the record"));
        else
            RETURN_UNLESS_OK(
                expect(input, VALUE_FIRST_BYTES "]}", "a JSON record; for CSV, use --csv"));
        if (input->unread.data[0] != closing)
            break;
        RETURN_UNLESS_OK(turn_page(records));
    }

    if (records->needs_comma)
        input_consume(input, 1);
    records->needs_comma = true;
    input->element = ++records->number;
    if (records->has_ids) {
        RETURN_UNLESS_OK(expect(input, "\"", "a record ID"));
        RETURN_UNLESS_OK(read_value(records, ret_record));
        RETURN_UNLESS_OK(buf_assign(&records->id, *ret_record));
        RETURN_UNLESS_OK(skip_expected(input, ":", "a colon"));
    }
    return read_object(records, ret_record);
}

/* Recognizing the format */

/* Returns whether `text` is long enough to show the format. For an object that takes its first
 * member and the character after it. */
static bool shows_format(struct varve_slice text)
{
    struct scanner scanner = scanner_of(text);
    struct varve_slice name, value;
    if (scanner_is_at_end(&scanner))
        return false;
    if (scanner_is_next(&scanner, '{'))
        return scanner_take_member(&scanner, &name, &value) && !scanner_is_at_end(&scanner);
    return true;
}

/* Moves the scanner past {"name": if an array follows, and no second member is in sight. Such an
 * object cannot be a record itself, because it has no field that could give a key. */
static bool take_wrapper(struct scanner *scanner)
{
    struct varve_slice name, array;
    if (!scanner_take(scanner, '{') || !scanner_is_next(scanner, '"') ||
        !scanner_take_value(scanner, &name) ||
        scanner_check(name, /* depth */ 0, NULL) != VARVE_OK || !scanner_take(scanner, ':') ||
        !scanner_is_next(scanner, '['))
        return false;

    struct scanner ahead = *scanner;
    return !scanner_take_value(&ahead, &array) || !scanner_is_next(&ahead, ',');
}

enum varve_status records_begin(struct records *records)
{
    struct input *input = records->input;
    if (records->is_table)
        return read_header(records);
    if (records->array_field != NULL || records->has_ids) {
        records->format = records->array_field != NULL ? RECORDS_WRAPPED_ARRAY : RECORDS_ARRAY;
        RETURN_UNLESS_OK(input_find_record(input, JSON_BLANKS));
        return begin_page(records);
    }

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
    records->number++;
    records->cut_at = 0;
    return read_object(records, ret_record);
}
