/* Fuzz target: the records and keys of an import. Its first line is the argument of --key, and the
 * rest is the file, which is read with and without --records a.b. jansson must accept each record,
 * and each array that was read to its end. The result must not depend on how reads divide the file.
 */
#include <jansson.h>
#include <stdlib.h>

#include "fuzz.h"
#include "must.h"
#include "programs/cli/import/field_mapping.h"

static const char *const seeds[] = {
    "id\nid,\"na\"\"me\"\r\n1,\"A\nda\"\r\n2,\r\r\n3\r\n",
    "{a}/{}\n\ta\n1\t\xc3\xa9\n",
    "u/{{{id}}}\n{\"tags\":[{\"id\":0}],\"id\":1.50}\n{\"i\\u0064\":\"\\n\"}\n",
    "id\n [{\"id\":1},\n {\"id\":\"]\",\"x\":{}}]\n",
    "id\n\xef\xbb\xbf{\"all\" : [{\"id\":true},{\"id\":2}] }",
    "p.q\n{\"n\":-12,\"a\":{\"t\":true,\"b\":[{\"p\": {\"q\":\"a b\"}}],\"c\":[]},\"z\":null}",
};

bool fuzz_seed(unsigned which, struct buf *out)
{
    if (which >= ARRAY_COUNT(seeds))
        return false;
    must_ok(buf_append_slice(out, varve_slice_str(seeds[which])));
    return true;
}

static void must_be_json(struct varve_slice text, size_t flags)
{
    json_t *tree = json_loadb((const char *)text.data, text.size,
                              flags | JSON_ALLOW_NUL | JSON_DECODE_INT_AS_REAL, NULL);
    must(tree != NULL);
    json_decref(tree);
}

/* Appends each record and its key to `log`. Returns VARVE_END or the failure. */
static enum varve_status log_records(struct records *records, const struct buf *template,
                                     struct buf *key, struct buf *log)
{
    RETURN_UNLESS_OK(input_begin(records->input));
    RETURN_UNLESS_OK(records_begin(records));
    for (;;) {
        struct varve_slice record;
        RETURN_UNLESS_OK(records_next(records, &record));
        must_be_json(record, JSON_REJECT_DUPLICATES);
        RETURN_UNLESS_OK(record_make_key(records, record, template, key));
        must(key->size > 0);
        must_ok(buf_append_slice(log, record));
        must_ok(buf_append_slice(log, buf_slice(key)));
    }
}

/* Appends all that an import would see of the file to `log`, including its error. */
static void log_file(struct varve_slice file, const struct buf *template, const char *array_field,
                     size_t read_bytes, struct buf *log)
{
    struct input input = {fmemopen((void *)(uintptr_t)file.data, file.size, "r"), read_bytes};
    struct records records = {.input = &input, .array_field = array_field};
    struct buf key = {0};

    const enum varve_status status = log_records(&records, template, &key, log);
    must(status == VARVE_END || status == VARVE_INVALID);
    if (status == VARVE_END &&
        (records.format == RECORDS_ARRAY || records.format == RECORDS_WRAPPED_ARRAY))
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
    struct buf template = {0}, at_once = {0}, in_pieces = {0};

    if (key_template_parse(option, &template) == VARVE_OK) {
        static const char *const array_fields[] = {NULL, "a.b"};
        for (size_t i = 0; i < ARRAY_COUNT(array_fields); i++) {
            log_file(file, &template, array_fields[i], /* read_bytes */ size, &at_once);
            log_file(file, &template, array_fields[i], /* read_bytes */ 1, &in_pieces);
        }
        must(varve_slice_compare(buf_slice(&at_once), buf_slice(&in_pieces)) == 0);
    }

    free(option);
    buf_deinit(&template);
    buf_deinit(&at_once);
    buf_deinit(&in_pieces);
    return 0;
}
