/* JSON request bodies: which are accepted, which are rejected, and the position that the error
 * reports. */
#include "service/body/request_body_json.h"

#include <stdio.h>

#include <varve/options.h>

#include "service/config/limits.h"
#include "support.h"

#define VALUE_MAX 1000u

static struct lifetime lifetime; /* that of the last accepted body */

static void ck_put_gives_value(struct varve_slice body, struct varve_slice value)
{
    struct problem problem = {0};
    struct buf out = {0};
    struct varve_slice copy = {0};
    uint8_t *memory = exact_copy(body, &copy);
    ck_ok(buf_append(&out, "old", strlen("old"))); /* must be replaced */
    enum varve_status status = request_body_parse_put(copy, VALUE_MAX, &out, &lifetime, &problem);
    ck_assert_msg(status == VARVE_OK, "%.*s: %s", (int)body.size, (const char *)body.data,
                  problem.detail);
    ck_bytes(buf_slice(&out), value);
    free(memory);
    buf_deinit(&out);
}

/* Checks that the body is rejected. If `pointer` is NULL, the error must refer to the whole
 * body. */
static void ck_put_refused(struct varve_slice body, enum problem_code code, const char *pointer)
{
    struct problem problem = {0};
    struct buf out = {0};
    struct varve_slice copy = {0};
    uint8_t *memory = exact_copy(body, &copy);
    enum varve_status status = request_body_parse_put(copy, VALUE_MAX, &out, &lifetime, &problem);
    ck_assert_msg(status == VARVE_INVALID, "%.*s is accepted", (int)body.size,
                  (const char *)body.data);
    ck_assert_uint_eq(problem.error_count, pointer != NULL);
    if (pointer != NULL)
        ck_assert_str_eq(problem.errors[0].pointer, pointer);
    ck_assert_uint_eq(out.size, 0);
    ck_problem(&problem, code, NULL);
    free(memory);
    buf_deinit(&out);
}

TEST(value_of_a_put_is_base64_unless_the_encoding_is_utf8)
{
    ck_put_gives_value(L("{\"value\":\"aGk=\"}"), L("hi"));
    ck_put_gives_value(L("{\"value\":\"\"}"), L(""));
    ck_put_gives_value(L("{\"value\":\"\",\"encoding\":\"utf8\"}"), L(""));
    ck_put_gives_value(L("{\"encoding\":\"base64\",\"value\":\"AP8=\"}"), L("\0\xff"));
    ck_put_gives_value(L("{\"value\":\"aGk=\",\"encoding\":\"utf8\"}"), L("aGk="));

    /* JSON escapes are decoded, in values and in names. The surrogate pair is U+1F600. */
    ck_put_gives_value(
        L(" \t\r\n{ \"value\" : \"\\u0061\\ud83d\\ude00\\n\\\\\\\"\", \"encoding\" : \"utf8\" } "
          "\n"),
        L("a\xf0\x9f\x98\x80\n\\\""));
    ck_put_gives_value(L("{\"\\u0076alue\":\"aGk=\"}"), L("hi"));

    /* Brackets and commas within a string are plain text. */
    ck_put_gives_value(L("{\"value\":\"[[[{{{,,,\",\"encoding\":\"utf8\"}"), L("[[[{{{,,,"));
}

TEST(ttl_is_given_in_seconds_up_to_ten_years_and_is_zero_if_absent)
{
    ck_put_gives_value(L("{\"value\":\"\",\"ttl\":1}"), L(""));
    ck_assert_uint_eq(lifetime.ttl_ms, 1000);

    ck_put_gives_value(L("{\"ttl\":3155760000,\"value\":\"\"}"), L(""));
    ck_assert_uint_eq(lifetime.ttl_ms, LIMIT_TTL_MS);

    ck_put_gives_value(L("{\"value\":\"\"}"), L(""));
    ck_assert_uint_eq(lifetime.ttl_ms, 0);
}

TEST(put_body_that_is_not_one_strict_json_object_is_refused)
{
    static const struct varve_slice bodies[] = {
#define B(literal) {(const uint8_t *)(literal), sizeof(literal) - 1}
        B(""),
        B(" \n\t\r"),
        B("\0"),
        B("{"),
        B("}"),
        B("{\"value\""),
        B("{\"value\":"),
        B("{\"value\":\""),
        B("{\"value\":\"\\"),
        B("{\"value\":\"\\\""),
        B("{\"value\":\"\"},"),
        B("{\"value\":\"\"}{}"),
        B("{\"value\":\"\"} x"),
        B("{\"value\":\"\"}\0"),
        B("{\"value\":\"\",}"),
        B("{'value':''}"),
        B("{value:\"\"}"),
        B("{\"value\":\"\n\"}"),
        B("{\"value\":\"\0\"}"),
        B("{\"value\":\"\"/**/}"),
        B("{\"value\":NaN}"),
        B("{\"value\":01}"),
        B("\xef\xbb\xbf{\"value\":\"\"}"),
        /* Duplicate members. */
        B("{\"value\":\"\",\"value\":\"\"}"),
        B("{\"value\":\"\",\"\\u0076alue\":\"\"}"),
        /* Invalid UTF-8 and invalid escapes. */
        B("{\"value\":\"\xff\",\"encoding\":\"utf8\"}"),
        B("{\"value\":\"\xc0\x80\",\"encoding\":\"utf8\"}"),
        B("{\"value\":\"\xed\xa0\x80\",\"encoding\":\"utf8\"}"),
        B("{\"value\":\"\xe2\x82\"}"),
        B("{\"val\xff\":\"\"}"),
        B("{\"value\":\"\\ud800\",\"encoding\":\"utf8\"}"),
        B("{\"value\":\"\\udc00\",\"encoding\":\"utf8\"}"),
        B("{\"value\":\"\\ud800\\ud800\",\"encoding\":\"utf8\"}"),
        B("{\"value\":\"\\x41\"}"),
        /* Valid JSON, but not an object. */
        B("[]"),
        B("\"aGk=\""),
        B("null"),
        B("1"),
        B("[{\"value\":\"\"}]"),
#undef B
    };

    for (size_t i = 0; i < COUNT_OF(bodies); i++)
        ck_put_refused(bodies[i], PROBLEM_INVALID_JSON, /* pointer */ NULL);
}

TEST(invalid_member_of_a_put_is_refused_with_a_pointer_to_it)
{
    static const struct {
        const char *body, *pointer; /* a JSON pointer; "" is the object itself */
    } cases[] = {
        {"{}", ""},
        {"{\"encoding\":\"utf8\"}", ""},
        {"{\"value\":null}", "/value"},
        {"{\"value\":1}", "/value"},
        {"{\"value\":99999999999999999999}", "/value"},
        {"{\"value\":[]}", "/value"},
        {"{\"value\":{}}", "/value"},
        {"{\"value\":true,\"encoding\":\"utf8\"}", "/value"},
        /* Base64 must be padded, canonical, without blanks, and of the standard alphabet. */
        {"{\"value\":\"aGk\"}", "/value"},
        {"{\"value\":\"aGl=\"}", "/value"},
        {"{\"value\":\"aG k=\"}", "/value"},
        {"{\"value\":\"aGk=\\n\"}", "/value"},
        {"{\"value\":\"-_-_\"}", "/value"},
        {"{\"value\":\"\\u0000\"}", "/value"},
        {"{\"value\":\"a\\u0000\",\"encoding\":\"utf8\"}", "/value"},
        {"{\"value\":\"\",\"encoding\":\"hex\"}", "/encoding"},
        {"{\"value\":\"\",\"encoding\":\"utf-16\"}", "/encoding"},
        {"{\"value\":\"\",\"encoding\":\"utf8\\u0000\"}", "/encoding"},
        {"{\"value\":\"\",\"encoding\":false}", "/encoding"},
        /* Unknown members. A pointer escapes "/" as "~1" and "~" as "~0". */
        {"{\"value\":\"\",\"colour\":1}", "/colour"},
        {"{\"value\":\"\",\"\":1}", "/"},
        {"{\"value\":\"\",\"a/b~c\":1}", "/a~1b~0c"},
        {"{\"value\":\"\",\"key\":\"a\"}", "/key"},
        {"{\"value\":\"\",\"revision\":1}", "/revision"},
        {"{\"value\":\"\",\"op\":\"put\"}", "/op"},
        /* A ttl is a whole number of seconds, from 1 to 36,525 days. */
        {"{\"value\":\"\",\"expires_at\":0}", "/expires_at"},
        {"{\"value\":\"\",\"ttl\":1,\"ttl_ms\":99999999999999999999}", "/ttl_ms"},
        {"{\"value\":\"\",\"ttl\":0}", "/ttl"},
        {"{\"value\":\"\",\"ttl\":-1}", "/ttl"},
        {"{\"value\":\"\",\"ttl\":3155760001}", "/ttl"},
        {"{\"value\":\"\",\"ttl\":1.0}", "/ttl"},
        {"{\"value\":\"\",\"ttl\":true}", "/ttl"},
        {"{\"value\":\"\",\"colour\":null}", "/colour"},
        {"{\"value\":\"\",\"ttl\":\"1\"}", "/ttl"},
    };

    for (size_t i = 0; i < COUNT_OF(cases); i++)
        ck_put_refused(varve_slice_str(cases[i].body), PROBLEM_INVALID_BODY, cases[i].pointer);
}

TEST(unknown_member_is_named)
{
    struct problem problem = {0};
    struct buf out = {0};

    ck_status(request_body_parse_put(L("{\"value\":\"\",\"colour\":1}"), VALUE_MAX, &out, &lifetime,
                                     &problem),
              VARVE_INVALID);

    ck_problem(&problem, PROBLEM_INVALID_BODY, "colour");
}

/* Escaping doubles the length of this name in the pointer. */
TEST(pointer_to_a_very_long_member_name_is_truncated)
{
    struct problem problem = {0};
    struct buf body = {0}, out = {0};
    ck_ok(buf_append_format(&body, "{\""));
    repeat(&body, "~/", 5000);
    ck_ok(buf_append_format(&body, "\":1,\"value\":\"\"}"));

    ck_status(request_body_parse_put(buf_slice(&body), VALUE_MAX, &out, &lifetime, &problem),
              VARVE_INVALID);

    ck_assert_uint_lt(strlen(problem.errors[0].pointer), sizeof problem.errors[0].pointer);
    ck_problem(&problem, PROBLEM_INVALID_BODY, NULL);
    buf_deinit(&body);
}

TEST(value_above_the_limit_is_refused_with_the_limit_and_its_size)
{
    for (size_t size = VALUE_MAX - 1; size <= VALUE_MAX + 2; size++) {
        struct problem problem = {0};
        struct buf body = {0}, out = {0};
        ck_ok(buf_append_format(&body, "{\"encoding\":\"utf8\",\"value\":\"%*s\"}", (int)size, ""));

        enum varve_status status =
            request_body_parse_put(buf_slice(&body), VALUE_MAX, &out, &lifetime, &problem);

        if (size <= VALUE_MAX) {
            ck_ok(status);
            ck_assert_uint_eq(out.size, size);
        } else {
            ck_status(status, VARVE_TOO_LARGE);
            ck_assert(problem.has_limit && problem.has_actual);
            ck_assert_uint_eq(problem.limit, VALUE_MAX);
            ck_assert_uint_eq(problem.actual, size);
            ck_problem(&problem, PROBLEM_VALUE_TOO_LARGE, NULL);
        }
        buf_deinit(&body);
        buf_deinit(&out);
    }
}

/* The nesting limit. The object itself is one level. */
TEST(nesting_may_reach_the_depth_limit_but_not_exceed_it)
{
    struct problem problem = {0};
    struct buf body = {0}, out = {0};

    /* At the limit the JSON is accepted, and only then is the array refused as a value. */
    ck_ok(buf_append_format(&body, "{\"value\":"));
    repeat(&body, "[", LIMIT_JSON_DEPTH - 1);
    repeat(&body, "]", LIMIT_JSON_DEPTH - 1);
    ck_ok(buf_append_byte(&body, '}'));
    ck_put_refused(buf_slice(&body), PROBLEM_INVALID_BODY, "/value");

    buf_clear(&body);
    ck_ok(buf_append_format(&body, "{\"value\":"));
    repeat(&body, "[", LIMIT_JSON_DEPTH);
    repeat(&body, "]", LIMIT_JSON_DEPTH);
    ck_ok(buf_append_byte(&body, '}'));
    ck_status(request_body_parse_put(buf_slice(&body), VALUE_MAX, &out, &lifetime, &problem),
              VARVE_INVALID);
    ck_problem(&problem, PROBLEM_INVALID_JSON, "64 levels"); /* LIMIT_JSON_DEPTH */
    buf_deinit(&body);
}

TEST(million_nested_openings_are_refused_without_overflowing_the_stack)
{
    struct problem problem = {0};
    struct buf body = {0}, out = {0};
    static const char *const openings[] = {"[", "{\"a\":", "[{\"\\\"[\":"};

    for (size_t i = 0; i < COUNT_OF(openings); i++) {
        buf_clear(&body);
        repeat(&body, openings[i], 1000000);
        ck_status(request_body_parse_put(buf_slice(&body), VALUE_MAX, &out, &lifetime, &problem),
                  VARVE_INVALID);
        ck_problem(&problem, PROBLEM_INVALID_JSON, "64 levels"); /* LIMIT_JSON_DEPTH */
    }
    buf_deinit(&body);
}

/* The string begins with an escaped backslash and an escaped quote, which do not end it. */
TEST(brackets_within_a_string_do_not_count_as_nesting)
{
    struct problem problem = {0};
    struct buf body = {0}, out = {0};
    ck_ok(buf_append_format(&body, "{\"encoding\":\"utf8\",\"value\":\"\\\\\\\""));
    repeat(&body, "[", 2 * LIMIT_JSON_DEPTH);
    ck_ok(buf_append_format(&body, "\"}"));

    ck_ok(request_body_parse_put(buf_slice(&body), VALUE_MAX, &out, &lifetime, &problem));

    ck_assert_uint_eq(out.size, strlen("\\\"") + 2 * LIMIT_JSON_DEPTH);
    buf_deinit(&out);
    buf_deinit(&body);
}

TEST(closed_brackets_do_not_count_as_nesting)
{
    struct buf body = {0};
    ck_ok(buf_append_format(&body, "{\"value\":["));
    repeat(&body, "[],", 1000); /* far more than LIMIT_JSON_DEPTH */
    ck_ok(buf_append_format(&body, "\"\\\\\",\"\\\"[\",\"\"]}"));

    /* The JSON is accepted, and only then is the array refused as a value. */
    ck_put_refused(buf_slice(&body), PROBLEM_INVALID_BODY, "/value");
    buf_deinit(&body);
}

TEST(body_with_too_many_json_fields_is_refused_as_too_large)
{
    struct problem problem = {0};
    struct buf body = {0}, out = {0};
    ck_ok(buf_append_format(&body, "{\"value\":{\"\":0"));
    repeat(&body, ",\"\":0", LIMIT_JSON_FIELDS);
    ck_ok(buf_append_format(&body, "}}"));

    ck_status(request_body_parse_put(buf_slice(&body), VALUE_MAX, &out, &lifetime, &problem),
              VARVE_TOO_LARGE);

    ck_assert_uint_eq(problem.limit, LIMIT_JSON_FIELDS);
    ck_assert_uint_eq(problem.actual, LIMIT_JSON_FIELDS + 2); /* with "value" and the first field */
    ck_problem(&problem, PROBLEM_BODY_TOO_LARGE, "JSON fields");
    buf_deinit(&body);
}

int main(void)
{
    request_body_setup();
    return suite_run(NULL, NULL);
}
