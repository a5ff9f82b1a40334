/* Fuzz target: the client's reader of items, changes, and lists must agree with jansson about any
 * text, and import must read a line of an export as a batch would. */
#include "client/items/item_reader.h"
#include "fuzz.h"
#include "must.h"
#include "programs/cli/import/export_line.h"
#include "json/base64.h"
#include "json/batch.h"

#define NUMBER_END 9007199254740992.0 /* 2^53 */

static const char *const seeds[] = {
    "{\"key\":\"k\",\"value\":\"QWRh\",\"encoding\":\"base64\",\"revision\":7,"
    "\"modified_at_ms\":1700000000000,\"expires_at\":1800000001,\"expires_at_ms\":1800000000500}",
    "{\"key64\":\"_w\",\"value\":\"\\/\\/8=\"}\n",
    " { \"k\\u0065y\" : \"\\u00e9\\ud83d\\ude00\\u20ac\\n\xc3\xa9\", \"value\" : \"a\\\"\\u0001\", "
    "\"encoding\":\"utf8\" } ",
    "{\"key\":\"k\",\"value\":{\"a\":[1,-0.5e+10,true,null],\"b\":{}},\"encoding\":\"json\"}",
    "{\"items\":[{\"key\":\"a\",\"size\":1e2,\"revision\":3.0,\"later\":[{}]} , {\"key\":\"b\"}],"
    "\"count\":2,\"truncated\":true,\"next_cursor\":\"abc\",\"revision\":9007199254740991}",
    "{\"op\":\"put\",\"key\":\"k\",\"value\":\"\",\"revision\":8,\"time_ms\":1,\"more\":true}",
    "{\"op\":\"delete_range\",\"start\":\"a\",\"end64\":\"Yg\",\"revision\":9}",
    "{\"count\":0,\"revision\":1,\"truncated\":false,\"damaged\":2}",
};

bool fuzz_seed(unsigned which, struct buf *out)
{
    if (which >= ARRAY_COUNT(seeds))
        return false;
    must_ok(buf_append_slice(out, varve_slice_str(seeds[which])));
    return true;
}

static bool are_equal(struct varve_slice a, struct varve_slice b)
{
    return varve_slice_compare(a, b) == 0;
}

/* Returns NULL for invalid JSON. jansson may overlook a NUL, so that is checked first. */
static json_t *parse_by_jansson(struct varve_slice text, size_t flags, json_error_t *ret_error)
{
    flags |= JSON_ALLOW_NUL | JSON_DECODE_ANY | JSON_DECODE_INT_AS_REAL;
    return text_has_nul(text) ? NULL
                              : json_loadb((const char *)text.data, text.size, flags, ret_error);
}

static struct varve_slice text_of(const json_t *object, const char *name)
{
    return tree_slice(json_object_get(object, name));
}

/* Returns whether the field is absent or a valid number, and checks the reader against that. */
static bool number_check(const struct item_reader *reader, enum item_field field,
                         const json_t *object, const char *name)
{
    const json_t *expected = json_object_get(object, name);
    const double real = json_number_value(expected);
    const bool is_valid = expected == NULL || (json_is_number(expected) && real >= 0 &&
                                               real < NUMBER_END && (double)(uint64_t)real == real);
    uint64_t number = 0;
    must(item_read_number(reader, field, &number) == is_valid);
    must(!is_valid || (double)number == real);
    return is_valid;
}

/* Appends the key or bound in the field `name` or `name64` to `out`. Returns whether it's valid. */
static bool decode_key(const json_t *object, const char *name, const char *name64, struct buf *out)
{
    const struct varve_slice plain = text_of(object, name), encoded = text_of(object, name64);
    must_ok(buf_append_slice(out, plain));
    return (plain.size == 0 || encoded.size == 0) && base64url_decode(encoded, out) == VARVE_OK &&
           out->size <= VARVE_KEY_BYTES_MAX;
}

/* Appends the item's value to `out`, and returns whether it is valid. `text` is its JSON. */
static bool decode_value(const json_t *object, struct varve_slice text, struct buf *out)
{
    const json_t *value = json_object_get(object, "value");
    const struct varve_slice encoding = text_of(object, "encoding");
    if (slice_is(encoding, "json")) {
        json_t *document = value != NULL ? parse_by_jansson(text, 0, NULL) : NULL;
        must(value == NULL || json_equal(document, value));
        json_decref(document);
        return buf_append_slice(out, text) == VARVE_OK;
    }
    if (value != NULL && !json_is_string(value))
        return false;
    if (slice_is(encoding, "utf8"))
        return buf_append_slice(out, tree_slice(value)) == VARVE_OK;
    return (encoding.size == 0 || slice_is(encoding, "base64")) &&
           base64_decode(tree_slice(value), out) == VARVE_OK;
}

/* Checks that `actual`, a value from `reader`, stands for the bytes `expected`. */
static void value_check(const struct item_reader *reader, struct varve_slice actual,
                        struct varve_slice expected)
{
    struct buf encoded = {0};
    must_ok(base64_encode(expected, &encoded));
    must(are_equal(actual, reader->keeps_base64 ? buf_slice(&encoded) : expected));
    buf_deinit(&encoded);
}

/* Compares the item that `reader` has loaded with `object`, which is jansson's tree of it. */
static void item_check(struct item_reader *reader, const json_t *object)
{
    struct buf key = {0}, value = {0};
    const bool is_valid =
        decode_key(object, "key", "key64", &key) && key.size > 0 &&
        decode_value(object, reader->fields[ITEM_FIELD_VALUE], &value) &&
        number_check(reader, ITEM_FIELD_REVISION, object, "revision") &&
        number_check(reader, ITEM_FIELD_SIZE, object, "size") &&
        number_check(reader, ITEM_FIELD_MODIFIED_AT_MS, object, "modified_at_ms") &&
        number_check(reader, ITEM_FIELD_EXPIRES_AT, object, "expires_at") &&
        number_check(reader, ITEM_FIELD_EXPIRES_AT_MS, object, "expires_at_ms");

    struct varve_client_item item;
    must(item_read(reader, &item) == (is_valid ? VARVE_OK : VARVE_INVALID));
    if (is_valid) {
        const bool has_value = json_object_get(object, "value") != NULL;
        must(are_equal(item.key, buf_slice(&key)));
        must((item.value.data != NULL) == has_value);
        must(!has_value || item.value_size == value.size);
        value_check(reader, item.value, buf_slice(&value));
    }
    buf_deinit(&key);
    buf_deinit(&value);
}

/* Walks through the items of the page that `reader` has loaded. */
static void page_check(struct item_reader *reader, const json_t *page, bool has_duplicates)
{
    const json_t *items = json_object_get(page, "items");
    struct scanner elements;
    must(item_read_array(reader, ITEM_FIELD_ITEMS, &elements) == json_is_array(items));
    if (!json_is_array(items))
        return;

    size_t count = 0;
    for (; scanner_find_element(&elements); count++) {
        const json_t *item = json_array_get(items, count);
        if (!item_reader_take(reader, &elements)) {
            must(item != NULL && (!json_is_object(item) || has_duplicates));
            return;
        }
        must(json_is_object(item));
        item_check(reader, item);
    }
    must(count == json_array_size(items));
}

static void change_check(struct item_reader *reader, struct varve_slice line, const json_t *object)
{
    struct varve_client_change change;
    if (item_read_change(reader, line, &change) != VARVE_OK)
        return;
    must(change.more == json_is_true(json_object_get(object, "more")));
    must(number_check(reader, ITEM_FIELD_TIME_MS, object, "time_ms"));
    must((change.kind == VARVE_CLIENT_CHANGE_PUT) == slice_is(text_of(object, "op"), "put"));
    if (change.kind != VARVE_CLIENT_CHANGE_DELETE_RANGE)
        return;

    struct buf start = {0}, end = {0};
    must(decode_key(object, "start", "start64", &start));
    must(decode_key(object, "end", "end64", &end));
    must(are_equal(change.item.key, buf_slice(&start)) && are_equal(change.end, buf_slice(&end)));
    buf_deinit(&start);
    buf_deinit(&end);
}

/* If import takes `line` for an ordinary item, checks that a batch reads the same put from it. */
static void import_check(struct item_reader *reader, struct varve_slice line)
{
    struct varve_client_op put;
    const bool is_one_line = memchr(line.data, '\n', line.size - 1) == NULL;
    if (!is_one_line || !export_line_read_put(reader, line, &put))
        return;

    struct batch_ops batch = {0};
    struct body_refusal refusal = {0};
    must_ok(batch_parse(line, BATCH_LINES, VARVE_VALUE_BYTES_MAX, &batch, &refusal));
    must(batch.count == 1);
    const struct varve_client_op *expected = &batch.ops[0];
    must(put.kind == expected->kind && put.ttl_ms == expected->ttl_ms);
    must(put.attributes.expires_at_ms == expected->attributes.expires_at_ms);
    must(put.attributes.modified_at_ms == expected->attributes.modified_at_ms);
    must(are_equal(put.key, expected->key));
    value_check(reader, put.value, expected->value);
    batch_ops_deinit(&batch);
}

static void reader_check(struct item_reader *reader, struct varve_slice text)
{
    json_error_t error = {0};
    size_t fields = 0;
    json_t *tree = parse_by_jansson(text, 0, &error);
    json_t *strict = parse_by_jansson(text, JSON_REJECT_DUPLICATES, NULL);
    const bool is_shallow = scanner_count_fields(text, /* depth */ 0, &fields);

    /* Unlike jansson, the reader allows \u0000 in a name. It rejects some duplicate names. */
    if (!item_reader_load(reader, text)) {
        must(!json_is_object(strict) || !is_shallow);
    } else if (tree == NULL) {
        must(json_error_code(&error) == json_error_null_byte_in_key);
    } else {
        struct item_end end;
        must(json_is_object(tree) && is_shallow);
        must(strict == NULL || reader->field_count == json_object_size(tree));
        must(!item_read_end(reader, &end) || number_check(reader, ITEM_FIELD_COUNT, tree, "count"));
        item_check(reader, tree);
        page_check(reader, tree, /* has_duplicates */ strict == NULL);
        change_check(reader, text, tree);
    }
    json_decref(tree);
    json_decref(strict);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    const struct varve_slice text = varve_slice_of(data, size);
    for (int keeps_base64 = 0; size > 0 && keeps_base64 <= 1; keeps_base64++) {
        struct item_reader reader = {.keeps_base64 = keeps_base64};
        reader_check(&reader, text);
        import_check(&reader, text);
        item_reader_deinit(&reader);
    }
    return 0;
}
