/* Percent decoding and query parameters. */
#include "service/message/request_target.h"

#include <stdio.h>

#include "support.h"

/* In a query, "+" stands for a space. */
enum url_part { IN_PATH, IN_QUERY };

static void ck_decodes(struct varve_slice raw, enum url_part part, struct varve_slice expected)
{
    struct buf decoded = {0};
    struct varve_slice copy = {0}, result = {0};
    uint8_t *memory = exact_copy(raw, &copy);
    ck_ok(percent_decode(copy, part == IN_QUERY, &decoded, &result));
    ck_bytes(result, expected);
    free(memory);
    buf_deinit(&decoded);
}

TEST(every_byte_is_decoded_from_upper_and_lower_case_escapes)
{
    for (int c = 0; c < 256; c++) {
        char upper[8], lower[8];
        uint8_t byte = (uint8_t)c;
        snprintf(upper, sizeof upper, "%%%02X", c);
        snprintf(lower, sizeof lower, "%%%02x", c);

        ck_decodes(varve_slice_str(upper), IN_PATH, varve_slice_of(&byte, 1));
        ck_decodes(varve_slice_str(lower), IN_QUERY, varve_slice_of(&byte, 1));
    }
}

TEST(escapes_are_decoded_only_once_and_dots_are_not_resolved)
{
    ck_decodes(L("%2541"), IN_PATH, L("%41"));
    ck_decodes(L("%25%34%31"), IN_PATH, L("%41"));
    ck_decodes(L("%00%2F%ff/../.%2e"), IN_PATH, L("\0/\xff/../.."));
}

TEST(plus_is_a_space_only_in_a_query)
{
    ck_decodes(L("a+b"), IN_PATH, L("a+b"));
    ck_decodes(L("a+b%2B"), IN_PATH, L("a+b+"));
    ck_decodes(L("a+b%2B"), IN_QUERY, L("a b+"));
    ck_decodes(L(""), IN_QUERY, L(""));
}

TEST(text_without_escapes_is_returned_as_it_is_without_a_copy)
{
    uint8_t raw[256 - 1]; /* every byte but "%" */
    size_t size = 0;
    for (int c = 0; c < 256; c++) {
        if (c != '%')
            raw[size++] = (uint8_t)c;
    }

    ck_decodes(varve_slice_of(raw, size), IN_PATH, varve_slice_of(raw, size));

    struct buf decoded = {0};
    struct varve_slice result = {0};
    ck_ok(percent_decode(varve_slice_of(raw, size), /* in a query */ false, &decoded, &result));
    ck_assert_ptr_eq(result.data, raw); /* borrowed, not copied */
    ck_assert_uint_eq(decoded.capacity, 0);
}

TEST(percent_sign_without_two_hexadecimal_digits_is_refused)
{
    static const char *const texts[] = {"%",    "%4",   "a%",    "a%4",  "%4G",
                                        "%G4",  "%%41", "%4%31", "% 1",  "%+1",
                                        "%0x1", "%u00", "%-1",   "%41%", "%41%2"};

    for (size_t i = 0; i < COUNT_OF(texts); i++) {
        for (enum url_part part = IN_PATH; part <= IN_QUERY; part++) {
            struct buf decoded = {0};
            struct varve_slice copy = {0}, result = {0};
            uint8_t *memory = exact_copy(varve_slice_str(texts[i]), &copy);
            ck_assert_msg(percent_decode(copy, part == IN_QUERY, &decoded, &result) ==
                              VARVE_INVALID,
                          "%s", texts[i]);
            ck_assert_uint_eq(decoded.size, 0);
            free(memory);
            buf_deinit(&decoded);
        }
    }
}

TEST(query_is_split_into_decoded_parameters_and_empty_parts_are_skipped)
{
    struct query query = {0};
    struct problem problem = {0};

    ck_ok(query_parse(&query, L("a=1&b=&c&%64=%31+2&&e=x=y&&"), &problem));

    ck_assert_uint_eq(query.count, 5); /* a to e */
    ck_text(query_find(&query, "a")->value, "1");
    ck_assert_uint_eq(query_find(&query, "b")->value.size, 0);
    ck_assert_uint_eq(query_find(&query, "c")->value.size, 0);
    ck_text(query_find(&query, "d")->value, "1 2"); /* from "%64=%31+2" */
    ck_text(query_find(&query, "e")->value, "x=y");
    ck_assert_ptr_null(query_find(&query, "A"));
    ck_assert_ptr_null(query_find(&query, ""));
    query_deinit(&query);
}

TEST(empty_query_has_no_parameters)
{
    struct query query = {0};
    struct problem problem = {0};

    ck_ok(query_parse(&query, L(""), &problem));

    ck_assert_uint_eq(query.count, 0);
    query_deinit(&query);
    query_deinit(&query); /* a second call is harmless */
}

static void ck_query_refused(struct varve_slice raw, const char *word)
{
    struct query query = {0};
    struct problem problem = {0};
    ck_status(query_parse(&query, raw, &problem), VARVE_INVALID);
    ck_problem(&problem, PROBLEM_INVALID_PARAMETER, word);
    query_deinit(&query);
}

TEST(repeated_badly_escaped_or_too_many_parameters_are_refused)
{
    ck_query_refused(L("a=1&a=1"), "\"a\" occurs twice");
    ck_query_refused(L("abc&b&%61bc=2"), "\"abc\" occurs twice");
    ck_query_refused(L("limit=%4"), "\"limit\" has an invalid percent escape");
    ck_query_refused(L("%zz=1"), "invalid percent escape");
    ck_query_refused(L("=1&=2"), "twice");
    ck_query_refused(L("a&b&c&d&e&f&g&h&i&j&k&l&m&n&o&p&q"),
                     "too many"); /* LIMIT_QUERY_PARAMS + 1 */
}

TEST(known_parameters_are_accepted_in_any_order)
{
    static const char *const known[] = {"limit", "sync", NULL};
    struct query query = {0};
    struct problem problem = {0};

    ck_ok(query_parse(&query, L("sync=1&limit=2"), &problem));

    ck_ok(query_check_known(&query, known, &problem));
    query_deinit(&query);
}

TEST(unknown_parameter_is_refused_with_the_list_of_allowed_ones)
{
    static const char *const known[] = {"limit", "sync", NULL};
    struct query query = {0};
    struct problem problem = {0};
    static const char *const texts[] = {"sync=1&colour=2", "colour", "%63olour=x",
                                        "limit=1&colour"};

    for (size_t i = 0; i < COUNT_OF(texts); i++) {
        ck_ok(query_parse(&query, varve_slice_str(texts[i]), &problem));
        ck_status(query_check_known(&query, known, &problem), VARVE_INVALID);
        ck_problem(&problem, PROBLEM_INVALID_PARAMETER,
                   "\"colour\" is unknown; allowed: limit, sync");
        query_deinit(&query);
    }
}

TEST(name_that_only_resembles_a_known_parameter_is_refused)
{
    static const char *const known[] = {"limit", "sync", NULL};
    struct query query = {0};
    struct problem problem = {0};
    static const char *const near[] = {"Limit=1", "limit%00=1", "limi=1", "limits=1", "=1"};

    for (size_t i = 0; i < COUNT_OF(near); i++) {
        ck_ok(query_parse(&query, varve_slice_str(near[i]), &problem));
        ck_status(query_check_known(&query, known, &problem), VARVE_INVALID);
        ck_problem(&problem, PROBLEM_INVALID_PARAMETER, "unknown");
        query_deinit(&query);
    }
}

TEST(route_without_parameters_says_that_none_is_allowed)
{
    static const char *const known[] = {NULL};
    struct query query = {0};
    struct problem problem = {0};
    ck_ok(query_parse(&query, L("limit=1"), &problem));

    ck_status(query_check_known(&query, known, &problem), VARVE_INVALID);

    ck_problem(&problem, PROBLEM_INVALID_PARAMETER, "allowed: none");
    query_deinit(&query);
}

TEST(boolean_parameter_is_true_or_false_in_any_case_or_a_digit)
{
    struct query query = {0};
    struct problem problem = {0};
    bool value = true;
    ck_ok(query_parse(&query, L("yes=True&no=0&empty=&bare&two=2&word=on&nul=true%00"), &problem));

    ck_ok(query_get_bool(&query, "absent", &value, &problem));
    ck_assert(value); /* unchanged */
    ck_ok(query_get_bool(&query, "no", &value, &problem));
    ck_assert(!value);
    ck_ok(query_get_bool(&query, "yes", &value, &problem));
    ck_assert(value);

    static const char *const bad[] = {"empty", "bare", "two", "word", "nul"};
    for (size_t i = 0; i < COUNT_OF(bad); i++) {
        ck_status(query_get_bool(&query, bad[i], &value, &problem), VARVE_INVALID);
        ck_problem(&problem, PROBLEM_INVALID_PARAMETER, bad[i]);
    }
    query_deinit(&query);
}

/* Parses the query `text`, and reads its parameter "n". */
static enum varve_status get_uint(const char *text, uint64_t min, uint64_t max, uint64_t *ret)
{
    struct query query = {0};
    struct problem problem = {0};
    ck_ok(query_parse(&query, varve_slice_str(text), &problem));
    enum varve_status status = query_get_uint(&query, "n", min, max, ret, &problem);
    if (status != VARVE_OK)
        ck_problem(&problem, PROBLEM_INVALID_PARAMETER, "\"n\"");
    query_deinit(&query);
    return status;
}

TEST(number_within_its_bounds_is_read_and_an_absent_one_keeps_the_default)
{
    const uint64_t min = 1, max = 1000, default_value = 77;
    uint64_t value = default_value;

    ck_ok(get_uint("other=1", min, max, &value));
    ck_assert_uint_eq(value, default_value);
    ck_ok(get_uint("n=1", min, max, &value));
    ck_assert_uint_eq(value, 1);
    ck_ok(get_uint("n=%31000", min, max, &value)); /* %31 is the digit 1 */
    ck_assert_uint_eq(value, 1000);
    ck_ok(get_uint("n=18446744073709551615", /* min */ 0, /* max */ UINT64_MAX, &value));
    ck_assert_uint_eq(value, UINT64_MAX);
}

TEST(number_that_is_out_of_bounds_or_not_plain_digits_is_refused)
{
    const uint64_t min = 1, max = 1000, default_value = 77;
    static const char *const bad[] = {
        "n",        "n=",
        "n=0",      "n=1001",
        "n=-1",     "n=%2B1",
        "n=+1",     "n=1+",
        "n=1.0",    "n=1e2",
        "n=0x1",    "n=1a",
        "n=1%00",   "n=18446744073709551617",
        "n=%D9%A1", "n=99999999999999999999999999",
    };
    uint64_t value = default_value;

    for (size_t i = 0; i < COUNT_OF(bad); i++)
        ck_assert_msg(get_uint(bad[i], min, max, &value) == VARVE_INVALID, "%s", bad[i]);

    ck_assert_uint_eq(value, default_value);
}

TEST(flag_is_set_by_its_presence_and_takes_no_value)
{
    struct query query = {0};
    struct problem problem = {0};
    bool set = false;
    ck_ok(query_parse(&query, L("raw&other=&third=1"), &problem));

    ck_ok(query_get_flag(&query, "absent", &set, &problem));
    ck_assert(!set);
    ck_ok(query_get_flag(&query, "raw", &set, &problem));
    ck_assert(set);
    ck_ok(query_get_flag(&query, "other", &set, &problem));
    ck_status(query_get_flag(&query, "third", &set, &problem), VARVE_INVALID);
    ck_problem(&problem, PROBLEM_INVALID_PARAMETER, "third");
    query_deinit(&query);
}

TEST(encoding_is_utf8_or_base64_and_an_absent_one_keeps_the_default)
{
    struct query query = {0};
    struct problem problem = {0};
    enum value_encoding encoding = VALUE_BASE64;
    ck_ok(query_parse(&query, L("e=utf8&f=base64&g=hex&h"), &problem));

    ck_ok(query_get_encoding(&query, "e", &encoding, &problem));
    ck_assert_int_eq(encoding, VALUE_UTF8);
    ck_ok(query_get_encoding(&query, "absent", &encoding, &problem));
    ck_assert_int_eq(encoding, VALUE_UTF8);
    ck_ok(query_get_encoding(&query, "f", &encoding, &problem));
    ck_assert_int_eq(encoding, VALUE_BASE64);

    ck_status(query_get_encoding(&query, "g", &encoding, &problem), VARVE_INVALID);
    ck_problem(&problem, PROBLEM_INVALID_PARAMETER, "\"g\"");
    ck_status(query_get_encoding(&query, "h", &encoding, &problem), VARVE_INVALID);
    ck_problem(&problem, PROBLEM_INVALID_PARAMETER, "\"h\"");
    query_deinit(&query);
}

/* The query has the maximum number of parameters, and each base64 one is read twice. The returned
 * slices must stay valid. */
TEST(decoded_byte_parameters_stay_valid_while_more_are_decoded)
{
    struct query query = {0};
    struct problem problem = {0};
    struct varve_slice values['p' + 1]; /* by the letter of the name */
    struct varve_slice plain = {0};
    bool given = false;
    ck_ok(
        query_parse(&query,
                    L("a=%4100&b64=QQ&c64=QUI&d64=QUJD&e64=&f64=QQ==&g64=QQ%3D%3D&h64=-_-_&i64=QQ&"
                      "j64=QQ&k64=QQ&l64=QQ&m64=QQ&n64=QQ&o64=QQ&p64=QQ"),
                    &problem));

    ck_ok(query_get_bytes(&query, "a", "a64", &plain, &given, &problem));
    ck_assert(given);
    for (int turn = 0; turn < 2; turn++) {
        for (int c = 'b'; c <= 'p'; c++) {
            char name[2] = {(char)c, 0}, name64[4] = {(char)c, '6', '4', 0};
            given = false;
            ck_ok(query_get_bytes(&query, name, name64, &values[c], &given, &problem));
            ck_assert(given);
        }
    }

    /* In base64url, "QQ" is "A", "QUI" is "AB" and "QUJD" is "ABC". Padding is optional. */
    ck_text(plain, "A00"); /* "%41" and "00" */
    ck_text(values['b'], "A");
    ck_text(values['c'], "AB");
    ck_text(values['d'], "ABC");
    ck_text(values['e'], "");
    ck_text(values['f'], "A");
    ck_text(values['g'], "A");
    ck_text(values['h'], "\xfb\xff\xbf"); /* "-_-_" */
    for (int c = 'i'; c <= 'p'; c++)
        ck_text(values[c], "A");

    given = false;
    ck_ok(query_get_bytes(&query, "x", "x64", &plain, &given, &problem));
    ck_assert(!given);
    query_deinit(&query);
}

TEST(byte_parameter_in_both_forms_or_in_invalid_base64url_is_refused)
{
    static const struct {
        const char *query, *word; /* the error must mention `word` */
    } cases[] = {
        {"k=a&k64=YQ", "combined"}, {"k64=YQ&k=", "combined"},   {"k64=Y", "\"k64\""},
        {"k64=YR", "\"k64\""},      {"k64=YQ%0A", "\"k64\""},    {"k64=a%2Bb", "\"k64\""},
        {"k64=a+b", "\"k64\""},     {"k64=YQ==YQ==", "\"k64\""}, {"k64=YQ=", "\"k64\""},
        {"k64=%00", "\"k64\""},
    };

    for (size_t i = 0; i < COUNT_OF(cases); i++) {
        struct query query = {0};
        struct problem problem = {0};
        struct varve_slice value = {0};
        bool given = false;
        ck_ok(query_parse(&query, varve_slice_str(cases[i].query), &problem));
        ck_assert_msg(query_get_bytes(&query, "k", "k64", &value, &given, &problem) ==
                          VARVE_INVALID,
                      "%s", cases[i].query);
        ck_problem(&problem, PROBLEM_INVALID_PARAMETER, cases[i].word);
        query_deinit(&query);
    }
}
