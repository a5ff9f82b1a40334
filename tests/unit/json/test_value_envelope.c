/* Parses objects with their value set aside, and compares the result with jansson's. */
#include "json/value_envelope.h"

#include <stdio.h>

#include "support.h"
#include "json/scanner.h"

/* An integer beyond 64 bits becomes a real, but must not turn the other members into reals too. */
TEST(value_keeps_its_exact_text_and_other_members_their_exact_integers)
{
    const struct varve_slice text = L(" {\"a\" : 99999999999999999999,\t\"value\": [1.50, 1E2] "
                                      ",\r\n\"by\":9223372036854775807} \n");
    struct envelope envelope = {0};
    struct syntax_error error;

    ck_ok(envelope_parse(&envelope, text, &error));

    ck_text(envelope.value, "[1.50, 1E2]");
    ck_assert_ptr_null(envelope.parsed); /* jansson has not parsed the value */
    ck_assert(json_is_real(json_object_get(envelope.tree, "a")));
    ck_assert_int_eq(json_integer_value(json_object_get(envelope.tree, "by")), INT64_MAX);
    envelope_deinit(&envelope);
}

/* The value is parsed apart from the rest, which must not shift the position of an error. */
TEST(error_points_at_the_offending_byte_before_in_or_after_the_value)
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
static bool expect_same_result_as_jansson(struct varve_slice text)
{
    struct envelope envelope = {0};
    struct syntax_error error;
    struct varve_slice copy = {0};
    uint8_t *memory = exact_copy(text, &copy);
    const enum varve_status status = envelope_parse(&envelope, copy, &error);
    json_t *tree = json_loadb((const char *)copy.data, copy.size,
                              JSON_REJECT_DUPLICATES | JSON_ALLOW_NUL | JSON_DECODE_ANY, NULL);

    const bool is_valid = tree != NULL && !text_has_nul(copy);
    ck_assert_msg(status == (is_valid ? VARVE_OK : VARVE_INVALID) && document_check(copy) == status,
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

/* jansson decides which of these texts are valid, and what they mean. */
TEST(valid_and_invalid_texts_are_parsed_as_jansson_parses_them)
{
    static const struct varve_slice texts[] = {
#define T(literal) {(const uint8_t *)(literal), sizeof(literal) - 1}
        /* The structure of the object */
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
        /* Escapes and special bytes in strings */
        T("{\"value\":\"\\u0061\"}"),
        T("{\"valu\\u0065\":\"a\"}"),
        T("{\"value\":\"a\\\"\"}"),
        T("{\"value\":\"\xc3\xa4\"}"),
        T("{\"value\":\"\xff\"}"),
        T("{\"value\":\"\0\"}"),
        T("{\"value\":\"\n\"}"),
        T("{\"value\":\"\x1f\"}"),
        /* Values that are no strings */
        T("{\"value\":null}"),
        T("{\"value\":true}"),
        T("{\"value\":[]}"),
        T("{\"value\":{}}"),
        T("{\"value\":[1\0]}"),
        /* Numbers */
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
        (void)expect_same_result_as_jansson(texts[i]);
}

/* An object with many names is checked with a hash table, and a smaller one pair by pair. */
TEST(duplicate_of_any_name_is_found_in_large_object)
{
    const int names = 100;
    for (int last = 0; last <= names; last++) {
        struct buf text = {0};
        for (int i = 0; i < names; i++)
            ck_ok(buf_append_format(&text, "%c\"%d\":0", i == 0 ? '{' : ',', i));
        ck_ok(buf_append_format(&text, ",\"%d\":0}", last));

        const bool is_valid = expect_same_result_as_jansson(buf_slice(&text));

        ck_assert(is_valid == (last == names)); /* only that name is new */
        buf_deinit(&text);
    }
}

/* A long string is checked many bytes at a time, so each position within such a step matters. */
TEST(special_byte_is_found_anywhere_in_a_long_string)
{
    static const char *const specials[] = {
        "\x1f",     /* a control character */
        "\\n",      /* a valid escape */
        "\\x",      /* an invalid escape */
        "\xc3\xa4", /* valid UTF-8 */
        "\xc3",     /* truncated UTF-8 */
        "\xff",     /* never in UTF-8 */
    };
    const int zeros = 80; /* the rest of the string */
    for (size_t i = 0; i < COUNT_OF(specials); i++) {
        for (int before = 1; before < zeros; before++) {
            char text[128];
            snprintf(text, sizeof text, "{\"value\":\"%0*d%s%0*d\"}", before, 0, specials[i],
                     zeros - before, 0);

            (void)expect_same_result_as_jansson(varve_slice_str(text));
        }
    }
}

TEST(operation_with_any_byte_replaced_or_deleted_is_parsed_as_jansson_parses_it)
{
    static const char original[] =
        "{\"op\":\"put\",\"key\":\"k~\x7f\",\"value\":\"aGk=\", \"ttl\":10,"
        "\"a\":[-0.1e+30,true],\"b\":\"\\ud83d\\ude00\\n\"}";
    const size_t size = strlen(original);
    size_t valid_texts = 0;

    for (size_t at = 0; at < size; at++) {
        char text[sizeof original];
        memcpy(text, original, size);
        for (int byte = 0; byte <= UINT8_MAX; byte++) {
            text[at] = (char)byte;
            valid_texts += expect_same_result_as_jansson(varve_slice_of(text, size));
        }
        memmove(text + at, text + at + 1, size - at - 1);
        valid_texts += expect_same_result_as_jansson(varve_slice_of(text, size - 1));
    }

    /* The original itself occurs once for each position. Some changed texts must be valid too. */
    ck_assert_uint_gt(valid_texts, sizeof original);
}
