/*
 * Each function named take_... moves `*rest` past what it has parsed, or to the end of `*rest` if
 * that may continue in input that has not been read yet.
 */
#include "programs/cli/import/csv.h"

#include "base/text/byte_search.h"
#include "programs/cli/import/formula_escape.h"

#define COLUMNS_MAX 100000u /* bounds the memory for a row of empty cells */

void csv_row_deinit(struct csv_row *row)
{
    buf_deinit(&row->text);
    buf_deinit(&row->ends);
}

struct varve_slice csv_cell(const struct csv_row *row, size_t index)
{
    const size_t *ends = (const void *)row->ends.data;
    const size_t from = index > 0 ? ends[index - 1] : 0;
    if (ends[index] == from) /* `text` may have no memory yet */
        return varve_slice_str("");
    return varve_slice_of(row->text.data + from, ends[index] - from);
}

static bool take_byte(struct varve_slice *rest, char byte)
{
    if (rest->size == 0 || rest->data[0] != (uint8_t)byte)
        return false;
    *rest = slice_skip(*rest, 1);
    return true;
}

/* Returns whether a line ends at `text`, which is the end of the unread input, and is not empty. */
static bool is_line_end(const struct input *input, struct varve_slice text)
{
    if (text.data[0] != '\r')
        return text.data[0] == '\n';
    /* A CR that is the last byte of the file is what a truncation has left of CR LF. */
    return input->line_end != '\n' || (text.size > 1 ? text.data[1] == '\n' : input->has_ended);
}

/* Appends a cell without quotes to `out`. */
static enum varve_status take_plain_cell(const struct input *input, struct varve_slice *rest,
                                         char delimiter, struct buf *out)
{
    const struct plain_bytes plain = {'\r' + 1, 0xff, {(uint8_t)delimiter, (uint8_t)delimiter}};
    const uint8_t *end = rest->data + rest->size;
    size_t size = 0;
    for (;; size++) { /* most control characters belong to the cell */
        size = (size_t)(skip_plain_bytes(rest->data + size, end, plain) - rest->data);
        if (size == rest->size || rest->data[size] == (uint8_t)delimiter ||
            is_line_end(input, slice_skip(*rest, size)))
            break;
    }
    RETURN_UNLESS_OK(buf_append(out, rest->data, size));
    *rest = slice_skip(*rest, size);
    return VARVE_OK;
}

/* Appends the content of a cell to `out`, beginning after its opening quote. */
static enum varve_status take_quoted_cell(struct input *input, struct varve_slice *rest,
                                          struct buf *out)
{
    for (;;) {
        const uint8_t *quote = memchr(rest->data, '"', rest->size);
        if (quote == NULL) {
            *rest = slice_skip(*rest, rest->size);
            return input->has_ended ? input_fail(input, "a quote is not closed") : VARVE_OK;
        }
        const size_t size = (size_t)(quote - rest->data);
        RETURN_UNLESS_OK(buf_append(out, rest->data, size));
        *rest = slice_skip(*rest, size + 1);

        /* Two quotes stand for one, and one alone closes the cell. */
        if (!take_byte(rest, '"'))
            return VARVE_OK;
        RETURN_UNLESS_OK(buf_append_byte(out, '"'));
    }
}

static bool is_space(uint8_t byte, char delimiter)
{
    return (byte == ' ' || byte == '\t') && byte != (uint8_t)delimiter;
}

/* Returns whether there were any spaces to skip. */
static bool take_spaces(struct varve_slice *rest, char delimiter)
{
    const size_t size = rest->size;
    while (rest->size > 0 && is_space(rest->data[0], delimiter))
        *rest = slice_skip(*rest, 1);
    return rest->size < size;
}

/* Appends the content of the next cell to row->text. */
static enum varve_status take_cell(struct input *input, struct varve_slice *rest,
                                   struct csv_dialect dialect, struct csv_row *row)
{
    struct buf *text = &row->text;
    const size_t from = text->size;
    const bool trims = dialect.spaces == CSV_SPACES_AROUND;
    const bool follows_spaces = (trims || (dialect.spaces != CSV_SPACES_KEPT && row->count > 0)) &&
                                take_spaces(rest, dialect.delimiter);
    const bool is_quoted = dialect.quoting != CSV_QUOTING_NONE && take_byte(rest, '"');
    if (is_quoted)
        RETURN_UNLESS_OK(take_quoted_cell(input, rest, text));
    row->has_quotes |= is_quoted;

    /* Text after a closing quote is an error, but reading on shows where the row ends. */
    const size_t plain_from = text->size;
    if (!is_quoted || rest->size == 0 || rest->data[0] != (uint8_t)dialect.delimiter)
        RETURN_UNLESS_OK(take_plain_cell(input, rest, dialect.delimiter, text));
    const size_t untrimmed = text->size;
    while (trims && text->size > plain_from &&
           is_space(text->data[text->size - 1], dialect.delimiter))
        text->size--;
    if (is_quoted && text->size > plain_from && row->malformed_column == 0)
        row->malformed_column = row->count + 1;

    row->spaces_after += follows_spaces && row->count > 0 && text->size > from;
    row->spaces_before +=
        text->size < untrimmed && rest->size > 0 && rest->data[0] == (uint8_t)dialect.delimiter;
    if (dialect.unescapes_formulas && text->size > from && text->data[from] == FORMULA_ESCAPE &&
        formula_needs_escape(slice_skip(buf_slice(text), from + 1))) {
        text->size--;
        memmove(text->data + from, text->data + from + 1, text->size - from);
    }
    return VARVE_OK;
}

/* Replaces `row` by the cells up to the end of the line. */
static enum varve_status take_row(struct input *input, struct varve_slice *rest,
                                  struct csv_dialect dialect, struct csv_row *row)
{
    *row = (struct csv_row){.text = row->text, .ends = row->ends};
    buf_clear(&row->text);
    buf_clear(&row->ends);
    do {
        if (row->count == COLUMNS_MAX)
            return input_fail(input, "the row has more than %u columns", COLUMNS_MAX);
        RETURN_UNLESS_OK(take_cell(input, rest, dialect, row));
        RETURN_UNLESS_OK(buf_append(&row->ends, &row->text.size, sizeof row->text.size));
        row->count++;
    } while (take_byte(rest, dialect.delimiter));

    /* Unless any CR ends a row, the meaning of a CR depends on the byte after it. */
    if (input->line_end != '\r' && !input->has_ended && slice_is(*rest, "\r"))
        *rest = slice_skip(*rest, 1);
    return VARVE_OK;
}

/* Replaces `row` by the one at `offset` in the unread input, reading more as long as that has at
 * most `bytes_max`. Sets `ret_end` to the offset of its line end. */
static enum varve_status parse_row(struct input *input, size_t offset, size_t bytes_max,
                                   struct csv_dialect dialect, struct csv_row *row, size_t *ret_end)
{
    for (;;) {
        struct varve_slice rest = slice_skip(input->unread, offset);
        RETURN_UNLESS_OK(take_row(input, &rest, dialect, row));
        *ret_end = input->unread.size - rest.size;

        /* The row is complete only if the end of its line, or of the file, has been read. */
        if (rest.size > 0 || input->has_ended)
            return VARVE_OK;
        RETURN_UNLESS_OK(input_read_more(input, bytes_max));
    }
}

enum varve_status csv_peek_row(struct input *input, size_t offset, struct csv_dialect dialect,
                               struct csv_row *row, size_t *ret_end)
{
    if (offset == input->unread.size && !input->has_ended)
        RETURN_UNLESS_OK(input_read_more(input, CSV_PEEK_BYTES));
    if (offset >= input->unread.size)
        return VARVE_END;
    RETURN_UNLESS_OK(parse_row(input, offset, CSV_PEEK_BYTES, dialect, row, ret_end));

    /* The result must not depend on how much happens to be buffered. */
    return *ret_end < CSV_PEEK_BYTES ? VARVE_OK : input_fail(input, "the row is too long");
}

void csv_learn_line_end(struct input *input, size_t end)
{
    if (input->line_end != 0)
        return;
    const struct varve_slice rest = slice_skip(input->unread, end);
    const bool has_lone_cr =
        rest.size > 0 && rest.data[0] == '\r' && !slice_begins(rest, varve_slice_str("\r\n"));
    input->line_end = has_lone_cr ? '\r' : '\n';
}

/* Fails for a row with text after a closing quote, which has the first `size` unread bytes. */
static enum varve_status fail_malformed(struct input *input, size_t size, const struct csv_row *row)
{
    /* After an odd number of quotes, the next line may be the rest of a cell instead of a row. */
    size_t quotes = 0;
    for (size_t i = 0; i < size; i++)
        quotes += input->unread.data[i] == '"';
    if (quotes % 2 == 0)
        input_end_record(input, size);
    return input_fail(input,
                      "column %zu continues after its closing quote; double each quote inside "
                      "a cell, use --quoting none, or check --delimiter",
                      row->malformed_column);
}

/* Returns whether `text`, which has been read as one row of `columns` cells, is also several
 * complete rows of TSV without quoting. A stray quote would then have swallowed them. */
static bool is_also_plain_tsv(struct varve_slice text, size_t columns)
{
    size_t lines = 1, tabs = 0, tabs_in_first_line = 0;
    for (size_t i = 0; i < text.size; i++) {
        tabs += text.data[i] == '\t';
        if (lines == 1)
            tabs_in_first_line = tabs;
        lines += text.data[i] == '\n';
    }
    return lines > 1 && tabs_in_first_line + 1 >= columns && tabs == lines * tabs_in_first_line;
}

/* Consumes line ends up to the first byte of a row. VARVE_END: there is no row. */
static enum varve_status find_row(struct input *input)
{
    for (;;) {
        RETURN_UNLESS_OK(input_find_record(input, "\n"));
        if (is_line_end(input, input->unread))
            input_consume(input, 1);
        else if (slice_is(input->unread, "\r")) /* an LF may follow */
            RETURN_UNLESS_OK(input_read_more(input, INPUT_RECORD_BYTES_MAX));
        else
            return VARVE_OK;
    }
}

enum varve_status csv_read_row(struct input *input, struct csv_dialect dialect, struct csv_row *row)
{
    size_t size = 0;
    RETURN_UNLESS_OK(find_row(input));
    RETURN_UNLESS_OK(parse_row(input, 0, INPUT_RECORD_BYTES_MAX, dialect, row, &size));
    csv_learn_line_end(input, size);
    if (row->malformed_column != 0)
        return fail_malformed(input, size, row);

    /* Spreadsheets quote the cells of TSV, and databases do not. */
    if (dialect.delimiter == '\t' && dialect.quoting == CSV_QUOTING_UNSTATED && row->has_quotes &&
        is_also_plain_tsv(varve_slice_of(input->unread.data, size), row->count))
        return input_fail(input,
                          "a quote joins several lines that are complete rows; use --quoting none "
                          "to keep them apart, or --quoting csv to join them");
    input_end_record(input, size);
    return VARVE_OK;
}
