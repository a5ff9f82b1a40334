/* Fuzz target: the scanner and what is built on it must agree with jansson about any text. */
#include "fuzz.h"
#include "must.h"
#include "json/limits.h"
#include "json/scanner.h"
#include "json/value_envelope.h"

static const char *const seeds[] = {
    "{\"key\":\"k\",\"value\":{\"a\":[1,-0.5e+10,true,false,null],\"b\":{},\"c\":[]},\"ttl\":1}",
    "{\"valu\\u0065\" : \"\\u00e9\\ud83d\\ude00\\\\\\\"\\n\xc3\xa9\"}",
    "{\"value\":\"QWRh\",\"by\":9223372036854775808}",
    "{\"key\":\"k\",\"ttl\":1,\"value\":\"QWRh\"}",
    "{\"a\":1,\"b\":2,\"c\":3}",
    "\"\\udbff\\udc00\\u0000\"",
    "[1E99,1e308,-0,10.01]",
};

bool fuzz_seed(unsigned which, struct buf *out)
{
    if (which >= ARRAY_COUNT(seeds))
        return false;
    must_ok(buf_append_slice(out, varve_slice_str(seeds[which])));
    return true;
}

/* Returns NULL for invalid JSON. jansson may overlook a NUL, so that is checked first. */
static json_t *parse_by_jansson(struct varve_slice text)
{
    const size_t flags =
        JSON_REJECT_DUPLICATES | JSON_ALLOW_NUL | JSON_DECODE_ANY | JSON_DECODE_INT_AS_REAL;
    return text_has_nul(text) ? NULL : json_loadb((const char *)text.data, text.size, flags, NULL);
}

/* Compares the envelope of `text` with `tree`, which is jansson's result for it. */
static void envelope_check(struct varve_slice text, const json_t *tree)
{
    struct envelope envelope = {0};
    struct syntax_error error;
    must(envelope_parse(&envelope, text, &error) == (tree != NULL ? VARVE_OK : VARVE_INVALID));
    must(tree != NULL || (error.at >= text.data && error.at <= text.data + text.size));

    const json_t *expected = json_object_get(tree, "value");
    if (expected != NULL) {
        json_t *value = parse_by_jansson(envelope.value);
        must(json_equal(value, expected));
        must((envelope.string.data != NULL) == json_is_string(expected));
        must(varve_slice_compare(envelope.string, tree_slice(expected)) == 0);
        json_decref(value);
    }
    must(tree == NULL || expected != NULL || envelope.value.size == 0);
    envelope_deinit(&envelope);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    const struct varve_slice text = varve_slice_of(data, size);
    size_t count = 0;
    if (size == 0 || size > LIMIT_JSON_FIELDS / 2) /* jansson does not share our limit of fields */
        return 0;
    if (!scanner_count_fields(text, /* depth */ 1, &count)) { /* it is nested too deeply */
        must(document_check(text) == VARVE_INVALID);
        return 0;
    }

    json_t *tree = parse_by_jansson(text);
    struct scanner scanner = scanner_of(text);
    struct varve_slice value;
    must((scanner_take_value(&scanner, &value) && scanner_is_at_end(&scanner)) || tree == NULL);
    must(document_check(text) == (tree != NULL ? VARVE_OK : VARVE_INVALID));
    if (count < LIMIT_TREE_VALUES) /* an envelope with more is refused, unlike in jansson */
        envelope_check(text, tree);
    json_decref(tree);
    return 0;
}
