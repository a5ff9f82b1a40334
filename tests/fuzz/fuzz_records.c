/* Fuzz target: the records and keys of an import that skips bad records. Its first line is the
 * argument of --key, and the rest is the file, which is read with and without --records a.b and
 * --by-id. jansson must accept each record, and the pages of a file without errors. The result must
 * not depend on how reads divide the file. */
#include <jansson.h>
#include <stdlib.h>

#include "fuzz.h"
#include "must.h"
#include "programs/cli/import/field_mapping.h"
#include "json/scanner.h"

static const char *const seeds[] = {
    "id\nid,\"na\"\"me\"\r\n1,\"A\nda\"\r\n2,\r\r\n3\r\n",
    "{a}/{}\n\ta\n1\t\xc3\xa9\n",
    "u/{{{id}}}\n{\"tags\":[{\"id\":0}],\"id\":1.50}\n{\"i\\u0064\":\"\\n\"}\n",
    "id\n [{\"id\":1},\n {\"id\":\"]\",\"x\":{}}]\n",
    "id\n\xef\xbb\xbf{\"all\" : [{\"id\":true},{\"id\":2}] }",
    "p.q\n{\"n\":-12,\"a\":{\"t\":true,\"b\":[{\"p\": {\"q\":\"a b\"}}],\"c\":[]},\"z\":null}",
    "{id:03}/{#record}\nID;;\r\n;;\r\nid; a ;\r\n1; \"x\" ;\r\n;y;\r\n2;\"a\"b;\r\n",
    "a\nsep=|\n\"T\" t\nA|b\n1|'=2\n",
    "{#id}-{n}\n{\"a\":{\"n\":1},\"b\":2}{\"c\\ud83d\":{\"n\":\"-\"}}",
    "id\n[{\"id\":1},null][{\"id\":2,\"t\":\"\\ud83d\"}]",
    "id\n{\"id\":1}\n{\"id\":2,\"a\":\"cut\n{\"id\":\n{\"id\":3}\n",
};

bool fuzz_seed(unsigned which, struct buf *out)
{
    if (which >= ARRAY_COUNT(seeds))
        return false;
    must_ok(buf_append_slice(out, varve_slice_str(seeds[which])));
    return true;
}

/* Checks that `text` is a series of JSON values, apart from lone surrogates. */
static void must_be_json(struct varve_slice text, size_t flags)
{
    struct buf masked = {0};
    must_ok(scanner_mask_surrogates(text, &masked));
    flags |= JSON_ALLOW_NUL | JSON_DECODE_INT_AS_REAL | JSON_DISABLE_EOF_CHECK;
    for (text = buf_slice(&masked); !text_is_blank(text);) {
        json_error_t end;
        json_t *tree = json_loadb((const char *)text.data, text.size, flags, &end);
        must(tree != NULL);
        json_decref(tree);
        text = slice_skip(text, (size_t)end.position);
    }
    buf_deinit(&masked);
}

/* Appends the next record and its key to `log`. Returns VARVE_END or any failure. */
static enum varve_status log_record(struct records *records, struct key_template *template,
                                    struct buf *key, struct buf *log)
{
    struct varve_slice record;
    const enum varve_status status = records_next(records, &record);
    if (status == VARVE_INVALID && records->input->record.size == 0)
        RETURN_UNLESS_OK(records_skip_malformed(records));
    RETURN_UNLESS_OK(status);

    must_be_json(record, JSON_REJECT_DUPLICATES);
    RETURN_UNLESS_OK(record_make_key(records, record, template, key));
    must(key->size > 0);
    must_ok(buf_append_slice(log, record));
    return buf_append_slice(log, buf_slice(key));
}

/* Appends all that an import would see of the file to `log`, including its errors. `records` has
 * the options. */
static void log_file(struct varve_slice file, struct key_template *template, struct records records,
                     size_t read_bytes, struct buf *log)
{
    struct input input = {fmemopen((void *)(uintptr_t)file.data, file.size, "r"), read_bytes};
    struct buf key = {0};
    bool has_errors = false;
    records.input = &input;
    records.table = (struct csv_table){&input, template, {.unescapes_formulas = true}};

    enum varve_status status = input_begin(&input);
    if (status == VARVE_OK)
        status = records_begin(&records);
    if (status == VARVE_OK)
        status = records_check_header(&records, template, &(struct import_field){0});
    while (status == VARVE_OK) {
        status = log_record(&records, template, &key, log);
        if (status == VARVE_INVALID && input.record.size > 0) {
            must_ok(buf_append_format(log, "%zu: %s", (size_t)input.record_line, input.problem));
            status = buf_append_slice(log, input.record);
            has_errors = true;
        }
    }
    must(status == VARVE_END || status == VARVE_INVALID);
    if (status == VARVE_END && !has_errors && records.format != RECORDS_CSV)
        must_be_json(skip_byte_order_mark(file), 0); /* members that are skipped may share a name */
    must_ok(buf_append_format(log, "%zu: %s", (size_t)input.record_line, input.problem));

    (void)fclose(input.file);
    buf_deinit(&key);
    records_deinit(&records);
    input_deinit(&input);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    const uint8_t *feed = size > 0 ? memchr(data, '\n', size - 1) : NULL; /* a file must follow */
    if (feed == NULL)
        return 0;
    const size_t option_size = (size_t)(feed - data);
    const struct varve_slice file = slice_skip(varve_slice_of(data, size), option_size + 1);
    char *option = strndup((const char *)data, option_size);
    struct buf at_once = {0}, in_pieces = {0};

    static const struct records options[] = {
        {0}, {.array_field = "a.b"}, {.has_ids = true}, {.array_field = "a", .has_ids = true}};
    for (size_t i = 0; i < ARRAY_COUNT(options); i++) {
        struct key_template template = {0};
        if (key_template_parse(option, options[i].has_ids, &template) == VARVE_OK) {
            log_file(file, &template, options[i], /* read_bytes */ size, &at_once);
            log_file(file, &template, options[i], /* read_bytes */ 1, &in_pieces);
        }
        key_template_deinit(&template);
    }
    must(varve_slice_compare(buf_slice(&at_once), buf_slice(&in_pieces)) == 0);

    free(option);
    buf_deinit(&at_once);
    buf_deinit(&in_pieces);
    return 0;
}
