/* Fuzz target: the rows of CSV must not depend on how reads divide the file. Written out again with
 * quotes, they must be read back unchanged. */
#include "fuzz.h"
#include "must.h"
#include "programs/cli/import/csv.h"

static const char *const seeds[] = {
    "\xef\xbb\xbfid,name\r\n1,\"Ada, \"\"A.\"\"\"\r\n",
    "a,\"two\nlines\",\n\n5\" disk\r,,\"\"",
    "a,b\r\"1\"\r\r\n2\r",
};

bool fuzz_seed(unsigned which, struct buf *out)
{
    if (which >= ARRAY_COUNT(seeds))
        return false;
    must_ok(buf_append_slice(out, varve_slice_str(seeds[which])));
    return true;
}

static void append_quoted(struct buf *out, struct varve_slice cell, char end)
{
    must_ok(buf_append_byte(out, '"'));
    for (size_t i = 0; i < cell.size; i++) {
        if (cell.data[i] == '"')
            must_ok(buf_append_byte(out, '"'));
        must_ok(buf_append_byte(out, cell.data[i]));
    }
    must_ok(buf_append_format(out, "\"%c", end));
}

/* Appends the rows of `text` to `out`, with each cell in quotes. Returns the line of the first
 * error, or 0. */
static uint64_t rewrite(struct varve_slice text, size_t read_bytes, struct buf *out)
{
    if (text.size == 0) /* fmemopen may refuse that */
        return 0;
    struct input input = {fmemopen((void *)(uintptr_t)text.data, text.size, "r"), read_bytes};
    struct csv_row row = {0};
    enum varve_status status = input_begin(&input);
    while (status == VARVE_OK) {
        status = csv_read_row(&input, (struct csv_dialect){.delimiter = ','}, &row);
        for (size_t i = 0; status == VARVE_OK && i < row.count; i++)
            append_quoted(out, csv_cell(&row, i), i + 1 < row.count ? ',' : '\n');
    }
    must(status == VARVE_END || status == VARVE_INVALID);

    (void)fclose(input.file);
    csv_row_deinit(&row);
    input_deinit(&input);
    return status == VARVE_END ? 0 : input.record_line;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    const struct varve_slice text = varve_slice_of(data, size);
    struct buf at_once = {0}, in_pieces = {0}, again = {0};

    const uint64_t error_line = rewrite(text, /* read_bytes */ size + 1, &at_once);
    must(rewrite(text, /* read_bytes */ 1, &in_pieces) == error_line);
    must(rewrite(buf_slice(&at_once), /* read_bytes */ 1, &again) == 0);
    must(varve_slice_compare(buf_slice(&in_pieces), buf_slice(&at_once)) == 0);
    must(varve_slice_compare(buf_slice(&again), buf_slice(&at_once)) == 0);

    buf_deinit(&at_once);
    buf_deinit(&in_pieces);
    buf_deinit(&again);
    return 0;
}
