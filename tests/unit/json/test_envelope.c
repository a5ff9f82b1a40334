/* Parses objects with their value set aside, and compares the result with jansson's. */
#include "json/envelope.h"

#include <stdio.h>

#include "support.h"
#include "json/scanner.h"

TEST(value_keeps_its_bytes_and_integers_their_bits)
{
    struct envelope envelope = {0};
    struct syntax_error error;
    ck_ok(envelope_parse(&envelope,
                         L(" {\"a\" : 99999999999999999999,\t\"value\": [1.50, 1E2] "
                           ",\r\n\"by\":9223372036854775807} \n"),
                         &error));
    ck_text(envelope.value, "[1.50, 1E2]");
    ck_assert_ptr_null(envelope.parsed);
    ck_assert(json_is_real(json_object_get(envelope.tree, "a")));
    ck_assert_int_eq(json_integer_value(json_object_get(envelope.tree, "by")), INT64_MAX);
    envelope_deinit(&envelope);
}

TEST(error_has_its_place_in_the_text)
{
    static const char *const texts[] = {"{\"a\":?,\"value\":1}", "{\"value\":[1,?]}",
                                        "{\"value\":1,?}", "{\"value\":\"a long text\",?}"};
    for (size_t i = 0; i < COUNT_OF(texts); i++) {
        struct envelope envelope = {0};
        struct syntax_error error;
        ck_status(envelope_parse(&envelope, varve_slice_str(texts[i]), &error), VARVE_INVALID);
        ck_assert_int_eq(*error.at, '?');
        envelope_deinit(&envelope);
    }
}

/* Fails the test unless the envelope agrees with jansson about `text`, apart from NUL bytes, which
 * jansson may overlook. Returns whether the text is valid. */
static bool agrees(struct varve_slice text)
{
    struct envelope envelope = {0};
    struct syntax_error error;
    struct varve_slice copy = {0};
    uint8_t *memory = exact_copy(text, &copy);
    const enum varve_status status = envelope_parse(&envelope, copy, &error);
    json_t *tree = json_loadb((const char *)copy.data, copy.size,
                              JSON_REJECT_DUPLICATES | JSON_ALLOW_NUL | JSON_DECODE_ANY, NULL);

    const bool is_valid = tree != NULL && !text_has_nul(copy);
    ck_assert_msg(status == (is_valid ? VARVE_OK : VARVE_INVALID) &&
                      text_is_document(copy) == is_valid,
                  "%.*s", (int)text.size, (const char *)text.data);
    if (is_valid && json_object_get(tree, "value") != NULL) {
        ck_bytes(envelope.string, tree_slice(json_object_get(tree, "value")));
        tree_set(&tree, "value", json_null());
    }
    ck_assert(!is_valid || json_equal(tree, envelope.tree));

    envelope_deinit(&envelope);
    json_decref(tree);
    free(memory);
    return is_valid;
}

TEST(forms_of_values)
{
    static const struct varve_slice texts[] = {
#define T(literal) {(const uint8_t *)(literal), sizeof(literal) - 1}
        T(""),
        T(" "),
        T("{"),
        T("{}"),
        T("[]"),
        T("\"value\""),
        T("{\"value\""),
        T("{\"value\":"),
        T("{\"value\":\""),
        T("{\"value\":\"a\""),
        T("{\"value\":\"a\","),
        T("{\"value\":\"a\",}"),
        T("{\"value\":\"a\"}x"),
        T("{\"value\":\"a\"}{}"),
        T("{\"value\" \"a\"}"),
        T("{value:\"a\"}"),
        T("{\"value\":\"a\" \"ttl\":1}"),
        T("{\"value\":\"a\",\"value\":\"a\"}"),
        T("{\"other\":\"a\"}"),
        T("{\"value\":\"\\u0061\"}"),
        T("{\"valu\\u0065\":\"a\"}"),
        T("{\"value\":\"a\\\"\"}"),
        T("{\"value\":\"\xc3\xa4\"}"),
        T("{\"value\":\"\xff\"}"),
        T("{\"value\":\"\0\"}"),
        T("{\"value\":\"\n\"}"),
        T("{\"value\":\"\x1f\"}"),
        T("{\"value\":null}"),
        T("{\"value\":true}"),
        T("{\"value\":[]}"),
        T("{\"value\":{}}"),
        T("{\"value\":[1\0]}"),
        T("{\"ttl\":-1}"),
        T("{\"ttl\":+1}"),
        T("{\"ttl\":01}"),
        T("{\"ttl\":00}"),
        T("{\"ttl\":1.0}"),
        T("{\"ttl\":1e3}"),
        T("{\"ttl\":.5}"),
        T("{\"ttl\":1000000000000000000}"),
#undef T
    };
    for (size_t i = 0; i < COUNT_OF(texts); i++)
        (void)agrees(texts[i]);
}

/* A long string is checked many bytes at a time. */
TEST(special_byte_is_found_anywhere_in_a_long_string)
{
    static const char *const specials[] = {"\x1f", "\\n", "\\x", "\xc3\xa4", "\xc3", "\xff"};
    for (size_t i = 0; i < COUNT_OF(specials); i++) {
        for (int before = 1; before < 80; before++) {
            char text[128];
            snprintf(text, sizeof text, "{\"value\":\"%0*d%s%0*d\"}", before, 0, specials[i],
                     80 - before, 0);
            (void)agrees(varve_slice_str(text));
        }
    }
}

/* Replaces each byte of an operation with every possible value, and also deletes each byte. */
TEST(agrees_with_jansson)
{
    static const char good[] = "{\"op\":\"put\",\"key\":\"k~\x7f\",\"value\":\"aGk=\", \"ttl\":10,"
                               "\"a\":[-0.1e+30,true],\"b\":\"\\ud83d\\ude00\\n\"}";
    size_t taken = 0;
    for (size_t at = 0; at < sizeof good - 1; at++) {
        char text[sizeof good];
        for (int byte = 0; byte < 256; byte++) {
            memcpy(text, good, sizeof good);
            text[at] = (char)byte;
            taken += agrees(varve_slice_of(text, sizeof good - 1));
        }
        memcpy(text, good, at);
        memcpy(text + at, good + at + 1, sizeof good - 1 - at);
        taken += agrees(varve_slice_of(text, sizeof good - 2));
    }
    ck_assert_uint_gt(taken, sizeof good);
}
