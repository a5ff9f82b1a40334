/* The search for the header only peeks at rows, because it reads each in several dialects. */
#include "programs/cli/import/table.h"

#include <ctype.h>
#include <inttypes.h>

#include "base/minmax.h"

#define SEARCH_ROWS 20u
#define RANK_MALFORMED 2u  /* above a single column; see rank_of */
#define DELIMITERS ",\t;|" /* the first is for a table with a single column */
#define DELIMITER_COUNT (sizeof DELIMITERS - 1)

void table_deinit(struct csv_table *table)
{
    csv_row_deinit(&table->header);
    csv_row_deinit(&table->row);
    buf_deinit(&table->header_text);
}

size_t table_find_column(const struct csv_row *header, const char *name)
{
    size_t found = 0, matches = 0;
    for (size_t i = 0; i < header->count; i++) {
        if (slice_is(csv_cell(header, i), name))
            return i;
        if (slice_is_any_case(slice_trim(csv_cell(header, i)), name)) {
            found = i;
            matches++;
        }
    }
    return matches == 1 ? found : header->count;
}

/* Returns the number of cells that aren't blank, beginning at the index `from`. */
static size_t count_filled(const struct csv_row *row, size_t from)
{
    size_t count = 0;
    for (size_t i = from; i < row->count; i++)
        count += slice_trim(csv_cell(row, i)).size > 0;
    return count;
}

/* Like count_filled for a possible header. That is read without its unquoted spaces, so any that
 * remain are a name. */
static size_t count_names(const struct csv_row *header, size_t from)
{
    size_t count = 0;
    for (size_t i = from; i < header->count; i++)
        count += csv_cell(header, i).size > 0;
    return count;
}

static bool has_key_fields(const struct csv_row *row, const struct key_template *key)
{
    for (size_t i = 0; i < key->count; i++) {
        if (key->fields[i].source == FIELD_OF_RECORD &&
            table_find_column(row, key->fields[i].name) == row->count)
            return false;
    }
    return true;
}

/* Finding the header */

/* One row, as read with one delimiter. */
struct row_reading {
    char delimiter; /* 0 if there is no such reading */
    char rival;     /* another delimiter with which the row qualifies too, or 0 */
    size_t offset;  /* where the row begins in the unread input */
    size_t count, filled;
    bool is_malformed; /* true if it has text after a closing quote */
    bool is_indented;  /* true if the first cell is empty */
};

struct header_search {
    const struct key_template *key; /* without fields, the search only guesses, for a message */
    size_t rows_max;
    size_t offset;                  /* where the next row begins in the unread input */
    size_t rows;                    /* how many rows it has read, without empty lines */
    bool was_empty;                 /* true if the last row was empty */
    size_t widest[DELIMITER_COUNT]; /* the most filled cells in a row so far */
};

/* Ranks a reading that qualifies as the header. A malformed one that splits the row still beats a
 * single column, so that its error is reported. */
static size_t rank_of(struct row_reading reading)
{
    if (reading.count <= 1)
        return reading.is_malformed ? 0 : reading.count;
    return reading.is_malformed ? RANK_MALFORMED : RANK_MALFORMED + reading.count;
}

static void keep_better(struct row_reading *best, struct row_reading reading)
{
    const bool is_better = rank_of(reading) > rank_of(*best);
    const struct row_reading other = is_better ? *best : reading;
    if (is_better)
        *best = reading;
    if (rank_of(other) > RANK_MALFORMED)
        best->rival = other.delimiter;
}

/* Reads the row at search->offset with each possible delimiter, and moves past it. Sets
 * `ret_header` to the reading that qualifies as the header, if any. */
static enum varve_status search_row(struct csv_table *table, struct header_search *search,
                                    struct row_reading *ret_header)
{
    const char given[] = {table->dialect.delimiter, '\0'};
    const char *delimiters = given[0] != '\0' ? given : DELIMITERS;
    const struct header_search above = *search;
    struct csv_dialect dialect = table->dialect;
    struct csv_row *row = &table->row;
    size_t row_end = above.offset;
    bool is_empty = false;
    dialect.spaces = CSV_SPACES_AROUND;
    *ret_header = (struct row_reading){0};
    for (size_t i = 0; delimiters[i] != '\0'; i++) {
        size_t end = 0;
        dialect.delimiter = delimiters[i];
        RETURN_UNLESS_OK(csv_peek_row(table->input, above.offset, dialect, row, &end));
        row_end = max_u64(row_end, end);

        const struct row_reading reading = {
            dialect.delimiter,
            .offset = above.offset,
            .count = row->count,
            .is_malformed = row->malformed_column != 0,
            .filled = row->malformed_column == 0 ? count_names(row, 0) : 1,
            .is_indented = csv_cell(row, 0).size == 0,
        };
        is_empty |= reading.filled == 0;
        search->widest[i] = max_u64(above.widest[i], reading.filled);
        /* In a table that is drawn with bars, as in Markdown, the rules would become records. */
        const bool is_drawn = given[0] == '\0' && reading.delimiter == '|' && reading.is_indented;
        if (reading.filled > above.widest[i] && !is_drawn && has_key_fields(row, search->key))
            keep_better(ret_header, reading);
    }

    if (is_empty) { /* to the other delimiters, ",," looks like a filled cell */
        *search = above;
        *ret_header = (struct row_reading){0};
    }
    if (row_end > above.offset)
        csv_learn_line_end(table->input, row_end);
    const bool has_crlf =
        table->input->line_end != '\r' &&
        slice_begins(slice_skip(table->input->unread, row_end), varve_slice_str("\r\n"));
    search->offset = row_end + (has_crlf ? 2 : 1);
    search->rows += row_end > above.offset;
    search->was_empty = is_empty;
    return VARVE_OK;
}

/* Returns whether reading on from `offset` may wait for a pipe. */
static bool may_wait(const struct input *input, size_t offset)
{
    return input->on_pause != NULL && !input->has_ended &&
           memchr(input->unread.data + offset, input->line_end, input->unread.size - offset) ==
               NULL;
}

/* Sets `ret_header` to the first row that qualifies as the header, or to the second if the first is
 * clearly a title. If that isn't clear, check_not_header fails at the second. */
static enum varve_status search_header(struct csv_table *table, struct header_search search,
                                       struct row_reading *ret_header)
{
    const bool is_guess = search.key->count == 0;
    bool has_row_below = false; /* true if a row that isn't empty follows `ret_header` */
    *ret_header = (struct row_reading){0};
    while (search.rows < search.rows_max && search.offset < CSV_PEEK_BYTES) {
        if (has_row_below && may_wait(table->input, search.offset)) /* don't hold back records */
            break;
        const bool may_follow_record = has_row_below && !search.was_empty;
        struct row_reading found;
        const enum varve_status status = search_row(table, &search, &found);
        /* The reader reports an open quote or an oversized row when it gets there. */
        if (status == VARVE_END || status == VARVE_INVALID)
            break;
        RETURN_UNLESS_OK(status);

        /* The best guess is the widest row, unless a cell of data has another delimiter in it. */
        if (found.filled <= ret_header->filled ||
            (ret_header->filled > 1 && found.delimiter != ret_header->delimiter)) {
            has_row_below |= ret_header->filled > 0 && !search.was_empty;
            continue;
        }
        /* A title doesn't begin to the right of its table, unlike the header that pandas writes. */
        if (!is_guess && (may_follow_record || (ret_header->is_indented && !found.is_indented)))
            break;
        *ret_header = found;
        if (!is_guess && (found.filled > 1 || !key_template_uses_fields(search.key)))
            break;
    }
    return VARVE_OK;
}

/* Consumes a first line such as "sep=;", with which Excel is told the delimiter. */
static enum varve_status read_sep_line(struct csv_table *table)
{
    size_t end = 0;
    const struct csv_dialect whole_line = {.delimiter = '\0'};
    const enum varve_status status = csv_peek_row(table->input, 0, whole_line, &table->row, &end);
    if (status != VARVE_OK) /* a long line is for the reader to judge */
        return status == VARVE_INVALID ? VARVE_OK : status;

    const struct varve_slice line = csv_cell(&table->row, 0);
    if (table->row.count != 1 || line.size != strlen("sep=;") ||
        !slice_begins(line, varve_slice_str("sep=")) || !ispunct(line.data[line.size - 1]))
        return VARVE_OK;
    if (table->dialect.delimiter == 0)
        table->dialect.delimiter = (char)line.data[line.size - 1];
    csv_learn_line_end(table->input, end);
    input_consume(table->input, end);
    return VARVE_OK;
}

/* Reads the next row that isn't empty. Spaces count as content only in a row with quotes. */
static enum varve_status read_filled_row(struct csv_table *table, struct csv_row *row)
{
    do
        RETURN_UNLESS_OK(csv_read_row(table->input, table->dialect, row));
    while (row->text.size == 0 ||
           (!row->has_quotes && slice_trim(buf_slice(&row->text)).size == 0));
    return VARVE_OK;
}

/* Consumes the input through the header that the search has found, and completes the dialect. */
static enum varve_status read_header(struct csv_table *table, struct row_reading found)
{
    struct input *input = table->input;
    const struct csv_row *header = &table->header;
    const char blanks[] = {' ', '\t', '\r', '\n', '"', found.delimiter};
    for (size_t i = 0; i < found.offset; i++)
        table->has_title |= memchr(blanks, input->unread.data[i], sizeof blanks) == NULL;
    input_consume(input, found.offset);

    table->is_delimiter_open = table->dialect.delimiter == 0 && found.count == 1;
    table->dialect.delimiter = found.delimiter;
    table->dialect.spaces = CSV_SPACES_AROUND;
    RETURN_UNLESS_OK(read_filled_row(table, &table->header));
    table->header_line = input->record_line;
    /* Each document repeats the names. */
    RETURN_UNLESS_OK(input_check_value_size(input, header->text.size));

    if (header->spaces_after == 0)
        table->dialect.spaces = CSV_SPACES_KEPT;
    else if (header->spaces_after < count_names(header, 1))
        table->dialect.spaces = CSV_SPACES_UNCLEAR;
    else if (header->spaces_before == 0)
        table->dialect.spaces = CSV_SPACES_AFTER;
    table->named_count = header->count;
    while (csv_cell(header, table->named_count - 1).size == 0)
        table->named_count--;
    return buf_assign(&table->header_text, input->record);
}

enum varve_status table_begin(struct csv_table *table)
{
    static const struct key_template any_fields = {0};
    struct header_search search = {table->key, SEARCH_ROWS};
    struct row_reading found;
    RETURN_UNLESS_OK(read_sep_line(table));
    RETURN_UNLESS_OK(search_header(table, search, &found));
    if (found.rival != 0 && table->key->count > 0) {
        input_consume(table->input, found.offset);
        table->input->record_line = table->input->consumed_lines + 1;
        return input_fail(table->input,
                          "cannot tell whether '%c' or '%c' separates the columns; use --delimiter",
                          found.delimiter, found.rival);
    }

    if (found.delimiter == 0) {
        search.key = &any_fields;
        RETURN_UNLESS_OK(search_header(table, search, &found));
    }
    /* The first row is malformed or very long. */
    if (found.delimiter == 0 && table->dialect.delimiter != 0)
        found.delimiter = table->dialect.delimiter;
    else if (found.delimiter == 0)
        found.delimiter = input_first_line_has(table->input, '\t') ? '\t' : ',';
    return read_header(table, found);
}

/* Reading rows */

/* Returns whether the row has each field of the key, spelled exactly as in --key. */
static bool has_exact_key_fields(const struct csv_row *row, const struct key_template *key)
{
    for (size_t i = 0; i < key->count; i++) {
        const size_t column = table_find_column(row, key->fields[i].name);
        if (key->fields[i].source == FIELD_OF_RECORD &&
            (column == row->count || !slice_is(csv_cell(row, column), key->fields[i].name)))
            return false;
    }
    return true;
}

/* Returns whether another delimiter splits the row of a single column into cells that qualify as
 * the header: one of them is the column's name, unless the key doesn't need that. */
static bool splits_into_header(const struct csv_table *table)
{
    const struct varve_slice name = csv_cell(&table->header, 0), cell = csv_cell(&table->row, 0);
    for (const char *delimiter = DELIMITERS; *delimiter != '\0'; delimiter++) {
        for (struct varve_slice rest = cell, part; slice_take_part(&rest, *delimiter, &part);) {
            const bool is_name =
                part.size == name.size &&
                strncasecmp((const char *)part.data, (const char *)name.data, name.size) == 0;
            if (part.size < slice_trim(cell).size &&
                (is_name || !key_template_uses_fields(table->key)))
                return true;
        }
    }
    return false;
}

/* Returns whether the row could be the header, which would make the rows above it titles. */
static bool could_be_header(const struct csv_table *table)
{
    const struct csv_row *row = &table->row, *header = &table->header;
    if (table->is_delimiter_open && !row->has_quotes && splits_into_header(table))
        return true;

    /* pandas doesn't name the column of its index. */
    const size_t named = count_names(header, 0);
    const size_t filled = count_filled(row, named > 1 && csv_cell(header, 0).size == 0 ? 1 : 0);
    if (filled > named)
        return has_key_fields(row, table->key);
    return filled == named && has_exact_key_fields(row, table->key) &&
           !has_exact_key_fields(header, table->key);
}

static enum varve_status check_not_header(struct csv_table *table)
{
    if (!could_be_header(table))
        return VARVE_OK;
    table->input->record = (struct varve_slice){0}; /* this concerns all records */
    return input_fail(table->input,
                      "cannot tell whether this row or line %" PRIu64 " is the header; delete the "
                      "lines above the header, and name each column that has values%s",
                      table->header_line,
                      table->is_delimiter_open ? "; for a single column, use --delimiter" : "");
}

/* Reads a row that isn't empty, and fails if the meaning of its spaces is unclear. */
static enum varve_status read_data_row(struct csv_table *table)
{
    RETURN_UNLESS_OK(read_filled_row(table, &table->row));
    table->rows_count++;
    if (table->dialect.spaces == CSV_SPACES_UNCLEAR && table->row.spaces_after > 0)
        return input_fail(table->input,
                          "cannot tell whether a space after a separator is data; in the header, "
                          "put one after each separator or after none");
    return VARVE_OK;
}

enum varve_status table_next_row(struct csv_table *table)
{
    const struct csv_row *row = &table->row, *header = &table->header;
    RETURN_UNLESS_OK(read_data_row(table));
    if (table->rows_count < SEARCH_ROWS)
        RETURN_UNLESS_OK(check_not_header(table));

    /* A short row is usually damaged: it was cut off, or has lost a delimiter. */
    if (row->count < table->named_count && table->allows_short_rows)
        return VARVE_OK;
    if (row->count < table->named_count || count_filled(row, header->count) > 0)
        return input_fail(
            table->input, "the row has %zu column%s, but the header has %zu%s", row->count,
            row->count == 1 ? "" : "s", header->count,
            row->count < header->count ? "; if that is intended, use --allow-short-rows" : "");

    /* Rows may end with more or fewer empty cells than the header, but all with the same number.
     * Otherwise a comma in the text of one cell could shift the others unnoticed. */
    if (table->width == 0) {
        table->width = row->count;
        table->width_line = table->input->record_line;
    }
    if (row->count == table->width ||
        (table->allows_short_rows && row->count <= max_u64(header->count, table->width)))
        return VARVE_OK;
    if (row->count == header->count) /* the earlier rows may be the bad ones */
        table->input->record = (struct varve_slice){0};
    return input_fail(table->input,
                      "the row has %zu columns, but line %" PRIu64
                      " has %zu and the header has %zu; look for a missing separator, or one "
                      "inside an unquoted cell",
                      row->count, table->width_line, table->width, header->count);
}

enum varve_status table_begin_pairs(struct csv_table *table)
{
    struct import_field fields[] = {{"key"}, {"value"}};
    const struct key_template names = {.fields = fields, .count = ARRAY_COUNT(fields)};
    struct row_reading found;
    RETURN_UNLESS_OK(read_sep_line(table));
    RETURN_UNLESS_OK(search_header(table, (struct header_search){&names, .rows_max = 1}, &found));
    if (found.filled != ARRAY_COUNT(fields))
        return VARVE_OK;

    RETURN_UNLESS_OK(read_header(table, found));
    if (table_find_column(&table->header, "key") != 0 || table->named_count != ARRAY_COUNT(fields))
        return input_fail(table->input, "expected the key in the first column and the value in the "
                                        "second; otherwise use --key key --value value");
    return VARVE_OK;
}

enum varve_status table_next_pair(struct csv_table *table)
{
    const struct csv_row *row = &table->row;
    const bool is_guess = table->dialect.delimiter == 0;
    if (is_guess)
        table->dialect.delimiter = ',';
    RETURN_UNLESS_OK(read_data_row(table));

    /* With decimal commas, tea;1,5 would become the key "tea;1". */
    if (is_guess && memchr(csv_cell(row, 0).data, ';', csv_cell(row, 0).size) != NULL &&
        table->input->record.data[0] != '"') {
        table->input->record = (struct varve_slice){0}; /* this concerns all records */
        return input_fail(table->input,
                          "cannot tell whether ',' or ';' separates the columns; use --delimiter");
    }
    const bool is_pair = row->count >= 2 && csv_cell(row, 0).size > 0 && count_filled(row, 2) == 0;
    if (is_pair && table->width == 0)
        table->width = row->count;
    if (!is_pair || row->count != table->width)
        return input_fail(table->input, "expected two columns, a key and a value");
    return VARVE_OK;
}
