/* Bodies of batches: which are accepted, which are rejected, and the position that the error
 * reports. */
#include "service/body/request_body_json.h"

#include <stdio.h>

#include <varve/options.h>

#include "service/config/limits.h"
#include "support.h"

#define VALUE_MAX 1000u
#define GET_OP "{\"op\":\"get\",\"key\":\"a\"}" /* a valid operation */
#define NO_POINTER NULL                         /* the error is about the whole body */

TEST(batch_operations_are_parsed_with_their_keys_values_and_options)
{
    struct problem problem = {0};
    struct batch_ops ops = {0};

    ck_ok(request_body_parse_batch(
        L("{\"ops\":[{\"op\":\"put\",\"key\":\"a\",\"value\":\"aGk=\"},"
          "{\"value\":\"\xc3\xa9\",\"encoding\":\"utf8\",\"key64\":\"AP8\",\"op\":\"put\"},"
          "{\"op\":\"delete\",\"key64\":\"YQ==\"},"
          "{\"op\":\"get\",\"key\":\"\\u00e9\"},"
          "{\"op\":\"get\",\"key\":\"a\",\"encoding\":\"utf8\"},"
          "{\"op\":\"put\",\"key\":\"e\",\"value\":\"\"},"
          "{\"op\":\"put\",\"key\":\"f\",\"value\":\"\",\"ttl\":60},"
          "{\"op\":\"check\",\"key\":\"a\",\"revision\":9223372036854775807},"
          "{\"op\":\"check\",\"key64\":\"YQ\",\"revision\":0}]}"),
        BATCH_OBJECT, VALUE_MAX, &ops, &problem));

    ck_assert_uint_eq(ops.count, 9);
    ck_assert_int_eq(ops.ops[0].kind, VARVE_CLIENT_PUT);
    ck_text(ops.ops[0].key, "a");
    ck_text(ops.ops[0].value, "hi");       /* "aGk=": base64 is the default */
    ck_bytes(ops.ops[1].key, L("\0\xff")); /* "AP8" */
    ck_text(ops.ops[1].value, "\xc3\xa9");
    ck_assert_int_eq(ops.ops[2].kind, VARVE_CLIENT_DELETE);
    ck_text(ops.ops[2].key, "a"); /* "YQ==" */
    ck_assert_int_eq(ops.ops[3].kind, VARVE_CLIENT_GET);
    ck_text(ops.ops[3].key, "\xc3\xa9"); /* U+00E9 in UTF-8 */
    ck_assert_int_eq(ops.encodings[3], VALUE_BASE64);
    ck_assert_int_eq(ops.encodings[4], VALUE_UTF8);
    ck_assert_uint_eq(ops.ops[5].value.size, 0);
    ck_assert_uint_eq(ops.ops[5].ttl_ms, 0);
    ck_assert_uint_eq(ops.ops[6].ttl_ms, 60 * 1000); /* "ttl" is in seconds */
    ck_assert_int_eq(ops.ops[7].kind, VARVE_CLIENT_CHECK);
    ck_assert_uint_eq(ops.ops[7].revision, INT64_MAX);
    ck_text(ops.ops[8].key, "a"); /* "YQ": the padding is optional in keys */
    ck_assert_uint_eq(ops.ops[8].revision, 0);
    batch_ops_deinit(&ops);
    batch_ops_deinit(&ops); /* a second call is harmless */
}

/* The operations point into memory for decoded base64, which must not move while later
 * operations are decoded. */
TEST(decoded_keys_and_values_stay_valid_in_the_largest_batch)
{
    struct problem problem = {0};
    struct batch_ops ops = {0};
    struct buf body = {0};
    static const char digits[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdef"; /* base64 for 0 to 31 */
    ck_ok(buf_append_format(&body, "{\"ops\":["));
    for (size_t i = 0; i < LIMIT_BATCH_OPS; i++)
        ck_ok(buf_append_format(&body, "%s{\"op\":\"put\",\"key64\":\"%cA\",\"value\":\"%cA==\"}",
                                i > 0 ? "," : "", digits[i % 32], digits[(i + 1) % 32]));
    ck_ok(buf_append_format(&body, "]}"));

    ck_ok(request_body_parse_batch(buf_slice(&body), BATCH_OBJECT, VALUE_MAX, &ops, &problem));

    /* The first base64 digit gives the upper six bits of the byte, and "A" adds zeros. */
    ck_assert_uint_eq(ops.count, LIMIT_BATCH_OPS);
    for (size_t i = 0; i < ops.count; i++) {
        ck_assert_uint_eq(ops.ops[i].key.data[0], (i % 32) << 2);
        ck_assert_uint_eq(ops.ops[i].value.data[0], ((i + 1) % 32) << 2);
    }
    batch_ops_deinit(&ops);
    buf_deinit(&body);
}

/* Pass this as `pointer` if the error may name any operation, or no operation at all. That is
 * needed for a missing bracket, whose position is ambiguous. */
static const char any_op[] = "/ops/";

/* Checks that the body is refused with this code, and one error at this JSON pointer. */
static void ck_form_refused(const char *body, enum batch_form form, enum problem_code code,
                            const char *pointer)
{
    struct problem problem = {0};
    struct batch_ops ops = {0};
    struct varve_slice copy = {0};
    uint8_t *memory = exact_copy(varve_slice_str(body), &copy);
    enum varve_status status = request_body_parse_batch(copy, form, VALUE_MAX, &ops, &problem);
    free(memory);
    ck_assert_msg(status == VARVE_INVALID, "%.200s is accepted", body);
    if (pointer == any_op)
        ck_assert_msg(problem.error_count == 0 ||
                          strncmp(problem.errors[0].pointer, any_op, strlen(any_op)) == 0,
                      "%s: \"%s\"", body, problem.errors[0].pointer);
    else
        ck_assert_uint_eq(problem.error_count, pointer != NO_POINTER);
    if (pointer != NO_POINTER && pointer != any_op)
        ck_assert_msg(strcmp(problem.errors[0].pointer, pointer) == 0, "%s: \"%s\", not \"%s\"",
                      body, problem.errors[0].pointer, pointer);
    ck_assert_ptr_null(ops.ops);
    ck_problem(&problem, code, NULL);
}

static void ck_batch_refused(const char *body, enum problem_code code, const char *pointer)
{
    ck_form_refused(body, BATCH_OBJECT, code, pointer);
}

TEST(batch_must_be_an_object_with_only_a_non_empty_array_of_ops)
{
    static const struct {
        const char *body, *pointer; /* the JSON pointer that the error must have */
    } cases[] = {
        {"{}", ""},
        {"{\"ops\":[]}", "/ops"},
        {"{\"ops\":{}}", "/ops"},
        {"{\"ops\":null}", "/ops"},
        {"{\"ops\":[{\"op\":\"get\",\"key\":\"a\"}],\"colour\":1}", "/colour"},
    };

    for (size_t i = 0; i < COUNT_OF(cases); i++)
        ck_batch_refused(cases[i].body, PROBLEM_INVALID_BODY, cases[i].pointer);

    ck_batch_refused("", PROBLEM_INVALID_JSON, NO_POINTER);
    ck_batch_refused("[]", PROBLEM_INVALID_JSON, NO_POINTER);
    ck_batch_refused("{\"ops\":[],\"ops\":[]}", PROBLEM_INVALID_JSON, NO_POINTER);
}

/* varve parses the outer object and the array itself, and passes only the operations to jansson.
 * So it must find these errors too. The error may point to any operation, or to none. */
TEST(malformed_json_around_or_within_the_operations_is_refused)
{
    static const char *const bodies[] = {
        " \t\r\n",
        "{",
        "}",
        "{\"ops\"",
        "{\"ops\":",
        "{\"ops\":}",
        "{\"ops\":[",
        "{\"ops\":[" GET_OP,
        "{\"ops\":[" GET_OP ",",
        "{\"ops\":[" GET_OP ",]}",
        "{\"ops\":[," GET_OP "]}",
        "{\"ops\":[" GET_OP GET_OP "]}",
        "{\"ops\":[" GET_OP " " GET_OP "]}",
        "{\"ops\":[" GET_OP ",," GET_OP "]}",
        "{\"ops\":[" GET_OP ":" GET_OP "]}",
        "{\"ops\":[" GET_OP "}",
        "{\"ops\":[" GET_OP "}]",
        "{\"ops\":[" GET_OP "]",
        "{\"ops\":[" GET_OP "],}",
        "{,\"ops\":[" GET_OP "]}",
        "{\"ops\":[" GET_OP "]}x",
        "{\"ops\":[" GET_OP "]}{}",
        "{\"ops\":[" GET_OP "]},",
        "x{\"ops\":[" GET_OP "]}",
        "\xef\xbb\xbf{\"ops\":[" GET_OP "]}",
        "{ops:[" GET_OP "]}",
        "{'ops':[" GET_OP "]}",
        "{\"ops\"[" GET_OP "]}",
        "{\"ops\",[" GET_OP "]}",
        "{1:[" GET_OP "]}",
        "{\"ops\":[" GET_OP "],\"\\u006fps\":[]}",
        "{\"ops\":null,\"ops\":[" GET_OP "]}",
        "{\"ops\":[" GET_OP "],\"\xff\":1}",
        "{\"ops\":[" GET_OP "],\"a\\x\":1}",
        "{\"ops\":[" GET_OP ",{\"op\":\"get\",\"key\":\"a\"]]}",
        "{\"ops\":[" GET_OP ",{\"op\":[\"get\"},\"key\":\"a\"}]}",
        "{\"ops\":[" GET_OP ",{\"op\":\"get\",\"op\":\"get\",\"key\":\"a\"}]}",
        "{\"ops\":[" GET_OP ",tru]}",
        "{\"ops\":[" GET_OP ",\"]}",
        "{\"ops\":[" GET_OP ",\"a\nb\"]}",
        "{\"ops\":[" GET_OP ",01]}",
        "{\"ops\":[" GET_OP ",-]}",
        "{\"ops\":[" GET_OP ",{\"op\":\"get\",\"key\":\"\xc3\"}]}",
        "{\"ops\":[" GET_OP ",{\"op\":\"get\",\"key\":\"\\ud800\"}]}",
        "{\"ops\":[" GET_OP ",{\"op\":\"?\"},{]}",
        "[" GET_OP "]",
        GET_OP GET_OP,
        "\"ops\"",
    };

    for (size_t i = 0; i < COUNT_OF(bodies); i++)
        ck_batch_refused(bodies[i], PROBLEM_INVALID_JSON, any_op);
}

TEST(white_space_and_escapes_are_allowed_around_the_operations)
{
    struct problem problem = {0};
    struct batch_ops ops = {0};

    /* \u006f is the letter o. */
    ck_ok(request_body_parse_batch(L(" \n{\t\"\\u006fps\" :\r\n[ " GET_OP " ,\n" GET_OP "\n] } "),
                                   BATCH_OBJECT, VALUE_MAX, &ops, &problem));

    ck_assert_uint_eq(ops.count, 2);
    batch_ops_deinit(&ops);
}

TEST(syntax_error_is_reported_with_its_line_and_column_in_the_whole_body)
{
    struct problem problem = {0};
    struct batch_ops ops = {0};

    /* The x within an operation. */
    ck_status(request_body_parse_batch(L("{\"ops\":[\n" GET_OP ",\n  {\"op\":x}]}"), BATCH_OBJECT,
                                       VALUE_MAX, &ops, &problem),
              VARVE_INVALID);
    ck_problem(&problem, PROBLEM_INVALID_JSON, "line 3, column 9");

    /* The second operation, before which a comma is missing. */
    ck_status(request_body_parse_batch(L("{\"ops\":[\n" GET_OP "\n " GET_OP "]}"), BATCH_OBJECT,
                                       VALUE_MAX, &ops, &problem),
              VARVE_INVALID);
    ck_problem(&problem, PROBLEM_INVALID_JSON, "line 3, column 2");

    ck_status(
        request_body_parse_batch(L(GET_OP "\n\n" GET_OP), BATCH_LINES, VALUE_MAX, &ops, &problem),
        VARVE_INVALID);
    ck_problem(&problem, PROBLEM_INVALID_JSON, "line 2, column 1: the line is blank");
}

TEST(ndjson_batch_allows_crlf_blanks_and_no_final_newline)
{
    static const char *const bodies[] = {GET_OP "\n" GET_OP, GET_OP "\n" GET_OP "\n",
                                         GET_OP "\r\n" GET_OP "\r\n", " " GET_OP " \n\t" GET_OP};

    for (size_t i = 0; i < COUNT_OF(bodies); i++) {
        struct problem problem = {0};
        struct batch_ops ops = {0};
        ck_ok(request_body_parse_batch(varve_slice_str(bodies[i]), BATCH_LINES, VALUE_MAX, &ops,
                                       &problem));
        ck_assert_uint_eq(ops.count, 2);
        ck_text(ops.ops[1].key, "a");
        batch_ops_deinit(&ops);
    }
}

TEST(ndjson_batch_needs_exactly_one_json_value_on_each_line)
{
    static const struct {
        const char *body, *pointer; /* "/ops/N" is line N, counted from 0 */
    } refused[] = {
        {"", NO_POINTER},
        {"\n", NO_POINTER},
        {GET_OP "\n\n", "/ops/1"},
        {"\n" GET_OP, "/ops/0"},
        {GET_OP "\n \t\n" GET_OP, "/ops/1"},
        {GET_OP GET_OP, "/ops/0"},
        {GET_OP "," GET_OP, "/ops/0"},
        {GET_OP "\n{\"op\":\"get\",\n\"key\":\"a\"}", "/ops/1"},
        {GET_OP "\n{\"op\":\"get\",\"key\":\"\n\"}", "/ops/1"},
        {GET_OP "\nx", "/ops/1"},
    };

    for (size_t i = 0; i < COUNT_OF(refused); i++)
        ck_form_refused(refused[i].body, BATCH_LINES, PROBLEM_INVALID_JSON, refused[i].pointer);
}

TEST(invalid_operation_in_an_ndjson_batch_is_named_by_its_line)
{
    ck_form_refused("[" GET_OP "]", BATCH_LINES, PROBLEM_INVALID_BODY, "/ops/0");
    ck_form_refused(GET_OP "\n{\"op\":\"put\",\"key\":\"a\"}", BATCH_LINES, PROBLEM_INVALID_BODY,
                    "/ops/1");
    ck_form_refused("{\"op\":\"get\",\"key\":\"a\",\"x\":1}", BATCH_LINES, PROBLEM_INVALID_BODY,
                    "/ops/0/x");
}

/* This is how an export is imported again: items have no "op", and a summary line ends them. */
TEST(output_of_a_range_stream_is_accepted_as_a_batch_of_puts)
{
    struct problem problem = {0};
    struct batch_ops ops = {0};
    const char *const item = "{\"key\":\"a\",\"value\":\"\",\"revision\":7,\"expires_at\":9}\n";
    const char *const end = "{\"count\":10000,\"revision\":8,\"truncated\":false}\n";
    struct buf body = {0};
    repeat(&body, item, LIMIT_BATCH_OPS);
    ck_ok(buf_append(&body, end, strlen(end))); /* the last line is not an operation */

    ck_ok(request_body_parse_batch(buf_slice(&body), BATCH_LINES, VALUE_MAX, &ops, &problem));

    ck_assert_uint_eq(ops.count, LIMIT_BATCH_OPS);
    ck_assert_int_eq(ops.ops[0].kind, VARVE_CLIENT_PUT);
    ck_assert_uint_eq(ops.ops[0].attributes.expires_at_ms, 9 * 1000); /* given in seconds */
    ck_assert_uint_eq(ops.ops[0].revision, 0); /* the exported revision is ignored */
    batch_ops_deinit(&ops);
    buf_deinit(&body);

    /* The export of an empty range has only its summary. */
    ck_ok(request_body_parse_batch(L("{\"count\":0}"), BATCH_LINES, VALUE_MAX, &ops, &problem));
    ck_assert_uint_eq(ops.count, 0);
    batch_ops_deinit(&ops);
}

TEST(incomplete_or_inconsistent_stream_is_refused_as_a_batch)
{
    static const struct {
        const char *body, *pointer; /* the JSON pointer that the error must have */
    } refused[] = {
        {"{\"count\":1,\"truncated\":true}", "/ops/0/truncated"},
        {"{\"count\":1,\"truncated\":1}", "/ops/0/truncated"},
        /* The summary counts an item that is missing, and the next item has no value. */
        {"{\"count\":1}", "/ops/0/count"},
        {"{\"key\":\"a\",\"revision\":7}", "/ops/0"},
        {"{\"key\":\"a\",\"value\":\"\",\"expires_at\":0}", "/ops/0/expires_at"},
        {"{\"key\":\"a\",\"value\":\"\",\"expires_at\":9,\"ttl\":9}", "/ops/0/expires_at"},
        {"{\"op\":\"put\",\"key\":\"a\",\"value\":\"\",\"expires_at\":9}", "/ops/0/expires_at"},
    };

    for (size_t i = 0; i < COUNT_OF(refused); i++)
        ck_form_refused(refused[i].body, BATCH_LINES, PROBLEM_INVALID_BODY, refused[i].pointer);
    ck_form_refused("{\"count\":1,", BATCH_LINES, PROBLEM_INVALID_JSON, "/ops/0");
    /* Outside NDJSON, "op" is required. */
    ck_form_refused("{\"ops\":[{\"key\":\"a\",\"value\":\"\"}]}", BATCH_OBJECT,
                    PROBLEM_INVALID_BODY, "/ops/0");
}

TEST(ndjson_batch_may_have_the_maximum_number_of_lines_but_no_more)
{
    struct problem problem = {0};
    struct batch_ops ops = {0};
    struct buf body = {0};
    repeat(&body, GET_OP "\n", LIMIT_BATCH_OPS);

    ck_ok(request_body_parse_batch(buf_slice(&body), BATCH_LINES, VALUE_MAX, &ops, &problem));
    ck_assert_uint_eq(ops.count, LIMIT_BATCH_OPS);
    batch_ops_deinit(&ops);

    ck_ok(buf_append_format(&body, "x"));
    ck_status(request_body_parse_batch(buf_slice(&body), BATCH_LINES, VALUE_MAX, &ops, &problem),
              VARVE_TOO_LARGE);
    ck_assert_uint_eq(problem.actual, LIMIT_BATCH_OPS + 1);
    ck_problem(&problem, PROBLEM_BATCH_TOO_LARGE, NULL);
    buf_deinit(&body);
}

TEST(nesting_limit_applies_to_a_line_even_after_an_invalid_operation)
{
    struct problem problem = {0};
    struct batch_ops ops = {0};
    struct buf body = {0};
    ck_ok(buf_append_format(&body, "{\"op\":\"?\"}\n{\"op\":"));
    repeat(&body, "[", LIMIT_JSON_DEPTH); /* the object is one more level */

    ck_status(request_body_parse_batch(buf_slice(&body), BATCH_LINES, VALUE_MAX, &ops, &problem),
              VARVE_INVALID);

    ck_problem(&problem, PROBLEM_INVALID_JSON, "64 levels");
    buf_deinit(&body);
}

/* If it did, the brackets on the second line would be hidden from the nesting limit. */
TEST(unclosed_string_does_not_continue_on_the_next_line)
{
    struct problem problem = {0};
    struct batch_ops ops = {0};
    struct buf body = {0};
    ck_ok(buf_append_format(&body, "{\"op\":\"get}\n{\"op\":"));
    repeat(&body, "[", LIMIT_JSON_DEPTH);

    ck_status(request_body_parse_batch(buf_slice(&body), BATCH_LINES, VALUE_MAX, &ops, &problem),
              VARVE_INVALID);

    ck_problem(&problem, PROBLEM_INVALID_JSON, "line 1");
    buf_deinit(&body);
}

TEST(limit_of_json_fields_applies_to_all_lines_together)
{
    struct problem problem = {0};
    struct batch_ops ops = {0};
    struct buf body = {0};
    for (size_t line = 0; line < 2; line++) {
        ck_ok(buf_append_format(&body, "{\"op\":\"?\",\"value\":[0"));
        repeat(&body, ",{\"\":0}", LIMIT_JSON_FIELDS * 2 / 3); /* one such line would be allowed */
        ck_ok(buf_append_format(&body, "]}\n"));
    }

    ck_status(request_body_parse_batch(buf_slice(&body), BATCH_LINES, VALUE_MAX, &ops, &problem),
              VARVE_TOO_LARGE);

    ck_problem(&problem, PROBLEM_BATCH_TOO_LARGE, "JSON fields");
    buf_deinit(&body);
}

/* Each invalid operation follows a valid one, so its index is 1. The JSON pointer names the
 * wrong member, or the operation itself if a member is missing or two conflict. */
TEST(invalid_operation_is_refused_with_a_pointer_to_its_fault)
{
    static const struct {
        const char *op, *pointer;
    } cases[] = {
        {"null", "/ops/1"},
        {"1", "/ops/1"},
        {"[]", "/ops/1"},
        {"{}", "/ops/1"},
        {"{\"key\":\"a\",\"value\":\"\"}", "/ops/1"},
        {"{\"op\":\"PUT\",\"key\":\"a\",\"value\":\"\"}", "/ops/1/op"},
        {"{\"op\":null,\"key\":\"a\",\"value\":\"\"}", "/ops/1/op"},
        {"{\"op\":\"check\",\"key\":\"a\"}", "/ops/1"},
        {"{\"op\":\"check\",\"revision\":1}", "/ops/1"},
        {"{\"op\":\"check\",\"key\":\"a\",\"revision\":-1}", "/ops/1/revision"},
        {"{\"op\":\"check\",\"key\":\"a\",\"revision\":1.0}", "/ops/1/revision"},
        {"{\"op\":\"check\",\"key\":\"a\",\"revision\":\"1\"}", "/ops/1/revision"},
        {"{\"op\":\"check\",\"key\":\"a\",\"revision\":1,\"ttl\":1}", "/ops/1/ttl"},
        {"{\"op\":\"put\",\"key\":\"a\",\"value\":\"\",\"revision\":1}", "/ops/1/revision"},
        {"{\"op\":\"get\",\"key\":\"a\",\"ttl\":1}", "/ops/1/ttl"},
        {"{\"op\":\"delete\",\"key\":\"a\",\"ttl\":1}", "/ops/1/ttl"},
        {"{\"op\":\"put\\u0000\",\"key\":\"a\",\"value\":\"\"}", "/ops/1/op"},
        {"{\"op\":\"put\",\"value\":\"\"}", "/ops/1"},
        {"{\"op\":\"get\",\"key\":\"a\",\"key64\":\"YQ\"}", "/ops/1"},
        {"{\"op\":\"put\",\"key\":\"a\"}", "/ops/1"},
        {"{\"op\":\"put\",\"key\":\"\",\"value\":\"\"}", "/ops/1/key"},
        {"{\"op\":\"get\",\"key\":1}", "/ops/1/key"},
        {"{\"op\":\"get\",\"key\":null}", "/ops/1/key"},
        {"{\"op\":\"get\",\"key\":\"a\\u0000\"}", "/ops/1/key"},
        {"{\"op\":\"get\",\"key64\":\"\"}", "/ops/1/key64"},
        {"{\"op\":\"get\",\"key64\":\"Y\"}", "/ops/1/key64"},
        {"{\"op\":\"get\",\"key64\":\"YR\"}", "/ops/1/key64"},
        {"{\"op\":\"get\",\"key64\":\"YQ=\"}", "/ops/1/key64"},
        {"{\"op\":\"get\",\"key64\":\"a+b/\"}", "/ops/1/key64"},
        {"{\"op\":\"get\",\"key64\":[]}", "/ops/1/key64"},
        {"{\"op\":\"put\",\"key\":\"a\",\"value\":\"a\"}", "/ops/1/value"},
        {"{\"op\":\"put\",\"key\":\"a\",\"value\":null}", "/ops/1/value"},
        {"{\"op\":\"put\",\"key\":\"a\",\"value\":\"\",\"encoding\":\"x\"}", "/ops/1/encoding"},
        {"{\"op\":\"put\",\"key\":\"a\",\"value\":\"\",\"ttl\":0}", "/ops/1/ttl"},
        {"{\"op\":\"delete\",\"key\":\"a\",\"value\":\"\"}", "/ops/1/value"},
        {"{\"op\":\"delete\",\"key\":\"a\",\"encoding\":\"utf8\"}", "/ops/1/encoding"},
        {"{\"op\":\"get\",\"key\":\"a\",\"value\":\"\"}", "/ops/1/value"},
        {"{\"op\":\"get\",\"key\":\"a\",\"encoding\":\"x\"}", "/ops/1/encoding"},
        {"{\"op\":\"get\",\"key\":\"a\",\"revision\":1}", "/ops/1/revision"},
    };

    for (size_t i = 0; i < COUNT_OF(cases); i++) {
        char body[256];
        snprintf(body, sizeof body, "{\"ops\":[{\"op\":\"get\",\"key\":\"a\"},%s]}", cases[i].op);
        ck_batch_refused(body, PROBLEM_INVALID_BODY, cases[i].pointer);
    }
}

TEST(key_may_have_the_maximum_length_but_no_more)
{
    for (size_t size = VARVE_KEY_BYTES_MAX; size <= VARVE_KEY_BYTES_MAX + 1; size++) {
        struct problem problem = {0};
        struct batch_ops ops = {0};
        struct buf body = {0};
        ck_ok(buf_append_format(&body, "{\"ops\":[{\"op\":\"get\",\"key\":\"%*s\"}]}", (int)size,
                                ""));

        enum varve_status status =
            request_body_parse_batch(buf_slice(&body), BATCH_OBJECT, VALUE_MAX, &ops, &problem);

        if (size <= VARVE_KEY_BYTES_MAX) {
            ck_ok(status);
            ck_assert_uint_eq(ops.ops[0].key.size, size);
        } else {
            ck_status(status, VARVE_INVALID);
            ck_assert_str_eq(problem.errors[0].pointer, "/ops/0/key");
            ck_problem(&problem, PROBLEM_INVALID_BODY, "4096"); /* the error states the limit */
        }
        batch_ops_deinit(&ops);
        buf_deinit(&body);
    }
}

TEST(all_errors_of_a_batch_are_reported_in_order)
{
    struct problem problem = {0};
    struct batch_ops ops = {0};

    /* The put has an empty key and bad base64, the first get has no key, and the last get has a
     * number as its key and an unknown member. */
    ck_status(request_body_parse_batch(
                  L("{\"ops\":[{\"op\":\"put\",\"key\":\"\",\"value\":\"?\"},{\"op\":\"get\"},"
                    "{\"op\":\"get\",\"key\":\"fine\"},{\"op\":\"get\",\"key\":1,\"x\":1}]}"),
                  BATCH_OBJECT, VALUE_MAX, &ops, &problem),
              VARVE_INVALID);

    static const char *const pointers[] = {"/ops/0/key", "/ops/0/value", "/ops/1", "/ops/3/x",
                                           "/ops/3/key"};
    ck_assert_uint_eq(problem.error_count, COUNT_OF(pointers));
    for (size_t i = 0; i < COUNT_OF(pointers); i++)
        ck_assert_str_eq(problem.errors[i].pointer, pointers[i]);
    ck_problem(&problem, PROBLEM_INVALID_BODY, "/ops/0/key");
}

TEST(reported_errors_are_capped_at_a_limit)
{
    struct problem problem = {0};
    struct batch_ops ops = {0};
    struct buf body = {0};
    ck_ok(buf_append_format(&body, "{\"ops\":[0"));
    repeat(&body, ",0", 1000); /* each 0 is an invalid operation */
    ck_ok(buf_append_format(&body, "]}"));

    ck_status(request_body_parse_batch(buf_slice(&body), BATCH_OBJECT, VALUE_MAX, &ops, &problem),
              VARVE_INVALID);

    ck_assert_uint_eq(problem.error_count, LIMIT_PROBLEM_ERRORS);
    ck_problem(&problem, PROBLEM_INVALID_BODY, NULL);
    buf_deinit(&body);
}

TEST(batch_with_one_operation_too_many_is_refused_with_both_numbers)
{
    struct problem problem = {0};
    struct batch_ops ops = {0};
    struct buf body = {0};
    ck_ok(buf_append_format(&body, "{\"ops\":[{\"op\":\"get\",\"key\":\"a\"}"));
    repeat(&body, ",{\"op\":\"get\",\"key\":\"a\"}", LIMIT_BATCH_OPS);
    ck_ok(buf_append_format(&body, "]}"));

    ck_status(request_body_parse_batch(buf_slice(&body), BATCH_OBJECT, VALUE_MAX, &ops, &problem),
              VARVE_TOO_LARGE);

    ck_assert_uint_eq(problem.limit, LIMIT_BATCH_OPS);
    ck_assert_uint_eq(problem.actual, LIMIT_BATCH_OPS + 1);
    ck_problem(&problem, PROBLEM_BATCH_TOO_LARGE, NULL);
    buf_deinit(&body);
}

/* The put stands between two invalid operations, the zeros. */
TEST(oversized_value_takes_precedence_over_other_errors)
{
    struct problem problem = {0};
    struct batch_ops ops = {0};
    struct buf body = {0};
    ck_ok(buf_append_format(&body,
                            "{\"ops\":[0,{\"op\":\"put\",\"key\":\"a\",\"encoding\":\"utf8\","
                            "\"value\":\"%*s\"},0]}",
                            (int)VALUE_MAX + 1, ""));

    ck_status(request_body_parse_batch(buf_slice(&body), BATCH_OBJECT, VALUE_MAX, &ops, &problem),
              VARVE_TOO_LARGE);

    ck_assert_uint_eq(problem.error_count, 0);
    ck_problem(&problem, PROBLEM_VALUE_TOO_LARGE, "/ops/1");
    buf_deinit(&body);
}

#define VALID_BODY_OF_TWO_OPS                                                                      \
    "{\"ops\":[{\"op\":\"put\",\"key64\":\"AP8\",\"value\":\"aGk=\",\"encoding\":\"base64\"},"     \
    "{\"op\":\"get\",\"key\":\"\\u00e9\\n\"}]}"

TEST(body_truncated_at_any_length_is_refused)
{
    const struct varve_slice body = L(VALID_BODY_OF_TWO_OPS);

    for (size_t size = 0; size < body.size; size++) {
        struct problem problem = {0};
        struct batch_ops ops = {0};
        struct varve_slice cut = {0};
        uint8_t *memory = exact_copy(varve_slice_of(body.data, size), &cut);
        ck_status(request_body_parse_batch(cut, BATCH_OBJECT, VALUE_MAX, &ops, &problem),
                  VARVE_INVALID);
        ck_problem(&problem, PROBLEM_INVALID_JSON, NULL);
        free(memory);
    }
}

TEST(body_with_any_byte_changed_is_parsed_whole_or_refused_with_a_reason)
{
    const struct varve_slice body = L(VALID_BODY_OF_TWO_OPS);

    for (size_t at = 0; at < body.size; at++) {
        for (int c = 0; c < 256; c++) {
            struct problem problem = {0};
            struct batch_ops ops = {0};
            struct varve_slice changed = {0};
            uint8_t *memory = exact_copy(body, &changed);
            memory[at] = (uint8_t)c;

            enum varve_status status =
                request_body_parse_batch(changed, BATCH_OBJECT, VALUE_MAX, &ops, &problem);

            ck_assert(status == VARVE_OK || status == VARVE_INVALID);
            ck_assert_int_eq(status == VARVE_OK, ops.count == 2);
            ck_assert_int_eq(status == VARVE_OK, problem.detail[0] == '\0');
            batch_ops_deinit(&ops);
            problem_deinit(&problem);
            free(memory);
        }
    }
}

int main(void)
{
    request_body_setup();
    return suite_run(NULL, NULL);
}
