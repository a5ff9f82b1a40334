/* Fuzz target: merge_patch_apply must agree with RFC 7396's algorithm on jansson's trees. The input
 * is a target and a patch, separated by a NUL. */
#include <stdlib.h>

#include "base/slice.h"
#include "fuzz.h"
#include "must.h"
#include "json/merge_patch.h"
#include "json/scanner.h"
#include "json/value_envelope.h"

static const struct {
    const char *target, *patch;
} seeds[] = {
    {"{\"a\":1.10,\"b\":{\"c\":[1,{\"d\":null}],\"e\":\"}\"},\"f\":true}",
     "{\"b\":{\"e\":null,\"g\":{\"h\":null,\"i\":{}}},\"a\":[null, 2],\"j\":\"k\"}"},
    {" { \"a\" : 1 , \"b\" : { } , \"c\" : 3 }\n", "{ \"a\" : null , \"b\" : { \"a\" : 1 } }"},
    {"{\"\\u0061\":1,\"\\/\":2,\"\\ud83d\\ude00\":3,\"\":4}",
     "{\"a\":{},\"/\":null,\"\xf0\x9f\x98\x80\":5,\"\":6}"},
    {"{\"a\":{\"a\":{\"a\":{\"b\":1}}},\"b\":2}", "{\"a\":{\"a\":{\"a\":null,\"b\":3}}}"},
    {"{\"\\ud83d\":\"\\udc00\",\"a\":1}", "{\"a\":2}"},
    {"[1,2]", "{\"a\":{\"b\":null}}"},
    {"{\"a\":1}", "null"},
};

bool fuzz_seed(unsigned which, struct buf *out)
{
    if (which >= ARRAY_COUNT(seeds))
        return false;
    must_ok(buf_append_format(out, "%s%c%s", seeds[which].target, '\0', seeds[which].patch));
    return true;
}

/* Returns NULL if jansson rejects the text. */
static json_t *parse(struct varve_slice text)
{
    const size_t flags =
        JSON_REJECT_DUPLICATES | JSON_ALLOW_NUL | JSON_DECODE_ANY | JSON_DECODE_INT_AS_REAL;
    return json_loadb((const char *)text.data, text.size, flags, NULL);
}

/* Returns a new reference to the result. `target` is NULL for a missing field. */
static json_t *merge_trees(json_t *target, json_t *patch)
{
    if (!json_is_object(patch))
        return json_incref(patch);

    json_t *result = json_is_object(target) ? json_copy(target) : json_object();
    const char *name;
    json_t *value;
    json_object_foreach(patch, name, value)
    {
        if (json_is_null(value))
            json_object_del(result, name);
        else
            json_object_set_new(result, name, merge_trees(json_object_get(result, name), value));
    }
    return result;
}

static void check_against_trees(struct varve_slice target, struct varve_slice patch,
                                struct varve_slice result)
{
    json_t *target_tree = parse(target);
    if (target_tree == NULL) /* it has a lone surrogate */
        return;

    json_t *patch_tree = parse(patch), *result_tree = parse(result);
    json_t *expected = merge_trees(target_tree, patch_tree);
    must(json_equal(result_tree, expected));
    json_decref(expected);
    json_decref(result_tree);
    json_decref(patch_tree);
    json_decref(target_tree);
}

static void check_merge(struct varve_slice target, struct varve_slice patch)
{
    [[gnu::cleanup(buf_deinit)]] struct buf result = {0};
    const uint8_t *mistake = NULL;
    const bool is_json = target.size > 0 && scanner_check_grammar(target, &mistake) == VARVE_OK;
    must(merge_patch_apply(target, patch, &result) == (is_json ? VARVE_OK : VARVE_INVALID));
    if (!is_json)
        return;

    /* The buffer may have spare capacity, in which the sanitizer would miss an overflow. */
    must(result.size <= target.size + patch.size);
    check_against_trees(target, patch, buf_slice(&result));

    /* Applying the same patch again must not change a byte. */
    [[gnu::cleanup(buf_deinit)]] struct buf again = {0};
    must_ok(merge_patch_apply(buf_slice(&result), patch, &again));
    must(varve_slice_compare(buf_slice(&again), buf_slice(&result)) == 0);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    const uint8_t *nul = size > 0 ? memchr(data, '\0', size) : NULL;
    if (nul == NULL)
        return 0;
    const size_t target_size = (size_t)(nul - data);
    const struct varve_slice patch = slice_skip(varve_slice_of(data, size), target_size + 1);
    if (document_check(patch) != VARVE_OK)
        return 0;

    /* The target gets its own allocation, so that the sanitizer notices a read beyond its end. */
    uint8_t *target = malloc(target_size + (target_size == 0));
    must(target != NULL);
    memcpy(target, data, target_size);
    check_merge(varve_slice_of(target, target_size), patch);
    free(target);
    return 0;
}
