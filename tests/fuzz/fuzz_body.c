/*
 * Fuzz target: JSON bodies of requests. Each input is parsed as every kind of body. Our parsers
 * take a body apart piece by piece, and must accept nothing that jansson rejects as a whole.
 */
#include <string.h>

#include <jansson.h>
#include <varve/options.h>

#include "fuzz.h"
#include "must.h"
#include "responses.h"
#include "service/body/request_body_json.h"
#include "service/config/limits.h"
#include "json/body_validator.h"

#define VALUE_BYTES_MAX 4096u

static const char *const seeds[] = {
    "{\"value\":\"QWRh\",\"encoding\":\"base64\",\"ttl\":60}",
    "{\"ops\":[{\"op\":\"delete_range\",\"prefix\":\"a\"},{\"op\":\"delete_range\","
    "\"start64\":\"YQ\",\"end\":\"b\"},{\"op\":\"put\",\"key\":\"a\",\"value\":\"\",\"ttl_ms\":5}]"
    "}",
    "{\"value\":\"\\u00e9\\ud83d\\ude00\\\\ \",\"encoding\":\"utf8\"}",
    "{\"name\":\"monday-1.full\"}",
    "{\"ops\":[{\"op\":\"put\",\"key\":\"a\",\"value\":\"QQ==\",\"ttl\":1},"
    "{\"op\":\"get\",\"key64\":\"AP8\",\"encoding\":\"utf8\"},"
    "{\"op\":\"check\",\"key\":\"b\",\"revision\":12},{\"op\":\"delete\",\"key\":\"c\"}]}",
    ("{\"ops\":[{\"op\":\"p\\u0075t\",\"k\\u0065y\":\"\\n\",\"value\":\"\\\"\",\"encoding\":"
     "\"utf8\"},"
     "{\"op\":\"put\",\"key\":\"d\",\"value\":{\"a\":1,\"b\":[2]},\"encoding\":\"json\",\"ttl\":"
     "null}]}"),
    ("{\"op\":\"put\",\"key\":\"a\",\"value\":\"x\",\"encoding\":\"utf8\"}\n"
     "{\"op\":\"check\",\"key\":\"a\",\"revision\":0}\n"),
};

bool fuzz_seed(unsigned which, struct buf *out)
{
    static bool is_set_up;
    if (!is_set_up)
        request_body_setup();
    is_set_up = true;
    if (which >= ARRAY_COUNT(seeds))
        return false;
    must_ok(buf_append(out, seeds[which], strlen(seeds[which])));
    return true;
}

static json_t *parse_by_jansson(struct varve_slice body)
{
    return json_loadb((const char *)body.data, body.size,
                      JSON_REJECT_DUPLICATES | JSON_ALLOW_NUL | JSON_DECODE_INT_AS_REAL, NULL);
}

static bool is_json(struct varve_slice body)
{
    json_t *tree = parse_by_jansson(body);
    const bool is_parsed = tree != NULL;
    json_decref(tree);
    return is_parsed && !text_has_nul(body);
}

static void try_put(struct varve_slice body)
{
    struct problem problem = {0};
    struct buf value = {0};
    struct lifetime lifetime = {0};
    enum varve_status status =
        request_body_parse_put(body, VALUE_BYTES_MAX, &value, &lifetime, &problem);
    must(status != VARVE_OK || value.size <= VALUE_BYTES_MAX);
    must(status != VARVE_OK || is_json(body));
    buf_deinit(&value);
    expect_valid_problem(status, &problem);
}

/* An accepted name of a backup must not lead out of its folder. */
static void try_backup(struct varve_slice body)
{
    struct problem problem = {0};
    char name[BACKUP_NAME_BYTES] = "";
    bool salvage = false;
    enum varve_status status = request_body_parse_backup(body, name, &salvage, &problem);
    if (status == VARVE_OK)
        must(name[0] != 0 && name[0] != '.' && strchr(name, '/') == NULL);
    expect_valid_problem(status, &problem);
}

/* Keys and values must be within the memory of the batch. Copying them lets the sanitizer check
 * that. */
static void check_op_bounds(const struct varve_client_op *op)
{
    struct buf copy = {0};
    must(op->key.size > 0 && op->key.size <= VARVE_KEY_BYTES_MAX);
    must(op->value.size <= VALUE_BYTES_MAX);
    must_ok(buf_append_slice(&copy, op->key));
    must_ok(buf_append_slice(&copy, op->value));
    buf_deinit(&copy);
}

/* Checks that the scanner has read the same operations from an accepted body as jansson does. */
static void check_ops_against_jansson(struct varve_slice body, const struct batch_ops *batch)
{
    json_t *tree = parse_by_jansson(body);
    const json_t *objects = json_object_get(tree, "ops");
    must(json_array_size(objects) == batch->count);

    for (size_t i = 0; i < batch->count; i++) {
        const struct varve_client_op *op = &batch->ops[i];
        const json_t *object = json_array_get(objects, i);
        const json_t *key = json_object_get(object, "key"), *ttl = json_object_get(object, "ttl");
        must(tree_is_text(json_object_get(object, "op"), operation_type_of(op->kind)->name));
        must(!json_is_string(key) || varve_slice_compare(op->key, tree_slice(key)) == 0);
        must(!json_is_number(ttl) || (double)op->ttl_ms == 1000 * json_number_value(ttl));
        if (tree_is_text(json_object_get(object, "encoding"), "utf8"))
            must(varve_slice_compare(op->value, tree_slice(json_object_get(object, "value"))) == 0);
    }
    json_decref(tree);
}

static void try_batch(struct varve_slice body, enum batch_form form)
{
    struct problem problem = {0};
    struct batch_ops batch = {0};
    enum varve_status status =
        request_body_parse_batch(body, form, VALUE_BYTES_MAX, &batch, &problem);
    must(status == VARVE_OK ? batch.count > 0 || form == BATCH_LINES : batch.ops == NULL);
    for (size_t i = 0; i < batch.count; i++)
        check_op_bounds(&batch.ops[i]);
    must(status != VARVE_OK || form == BATCH_LINES || is_json(body));
    if (status == VARVE_OK && form == BATCH_OBJECT)
        check_ops_against_jansson(body, &batch);
    batch_ops_deinit(&batch);
    expect_valid_problem(status, &problem);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct varve_slice body = varve_slice_of(data, size);
    try_put(body);
    try_backup(body);
    try_batch(body, BATCH_OBJECT);
    try_batch(body, BATCH_LINES);
    return 0;
}
