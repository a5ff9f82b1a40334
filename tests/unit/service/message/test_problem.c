/* Problems (error responses) and their bodies. */
#include "service/message/problem.h"

#include <jansson.h>

#include "service/config/limits.h"
#include "support.h"

#define REQUEST_ID L("x")

/* Encodes `problem` and returns the body as parsed JSON. The caller frees it with json_decref. */
static json_t *encode(const struct problem *problem, struct varve_slice id)
{
    struct buf out = {0};
    ck_ok(problem_encode(problem, id, &out));
    json_error_t error;
    json_t *root = json_loadb((const char *)out.data, out.size,
                              JSON_REJECT_DUPLICATES | JSON_ALLOW_NUL, &error);
    ck_assert_msg(root != NULL, "%s: %.*s", error.text, (int)out.size, (const char *)out.data);
    buf_deinit(&out);
    return root;
}

static const char *text_of(const json_t *root, const char *name)
{
    const char *text = json_string_value(json_object_get(root, name));
    ck_assert_msg(text != NULL, "no %s", name);
    return text;
}

TEST(problem_is_encoded_with_the_standard_members_and_its_limit)
{
    struct problem problem = {0};
    struct buf out = {0};
    ck_status(problem_set_limit(&problem, PROBLEM_VALUE_TOO_LARGE, /* limit */ 10, /* actual */ 11,
                                "too %s", "much"),
              VARVE_TOO_LARGE);

    ck_ok(problem_encode(&problem, L("id-1"), &out));

    ck_text(buf_slice(&out),
            "{\"type\":\"/errors/value-too-large\",\"title\":\"The value is too large\","
            "\"status\":413,\"detail\":\"too much\",\"instance\":\"urn:varve:request:id-1\","
            "\"code\":\"value_too_large\",\"limit\":10,\"actual\":11}");
    problem_deinit(&problem);
    buf_deinit(&out);
}

TEST(each_problem_has_a_unique_code_a_matching_type_a_title_and_an_error_status)
{
    for (enum problem_code code = 0; code < PROBLEM_COUNT; code++) {
        struct problem problem = {0};
        char type[80] = "/errors/";
        enum varve_status status = problem_set(&problem, code, "detail %d", (int)code);
        ck_assert_int_ne(status, VARVE_OK);

        json_t *root = encode(&problem, REQUEST_ID);

        ck_assert_str_eq(text_of(root, "code"), problem_code_text(code));
        /* The type is the code with hyphens in place of underscores. */
        strncat(type, problem_code_text(code), sizeof type - strlen(type) - 1);
        for (char *at = type + strlen("/errors/"); *at != '\0'; at++) {
            ck_assert((*at >= 'a' && *at <= 'z') || *at == '_');
            *at = *at == '_' ? '-' : *at;
        }
        ck_assert_str_eq(text_of(root, "type"), type);
        ck_assert(strlen(text_of(root, "title")) > 0);
        ck_assert_int_eq(json_integer_value(json_object_get(root, "status")),
                         problem_http_status(&problem));
        ck_assert_int_ge(problem_http_status(&problem), 400);
        ck_assert_int_lt(problem_http_status(&problem), 600);
        json_decref(root);

        for (enum problem_code other = 0; other < code; other++)
            ck_assert_str_ne(problem_code_text(other), problem_code_text(code));
        problem_deinit(&problem);
    }
}

TEST(connection_closes_only_for_size_framing_too_many_connections_or_shutdown)
{
    for (enum problem_code code = 0; code < PROBLEM_COUNT; code++) {
        struct problem problem = {0};
        (void)problem_set(&problem, code, "x");
        int http = problem_http_status(&problem);
        /* 413, 414 and 431 refuse a body, a target or a header that is too large. */
        bool closes = http == 413 || http == 414 || http == 431 || code == PROBLEM_BAD_FRAMING ||
                      code == PROBLEM_TOO_MANY_CONNECTIONS || code == PROBLEM_DRAINING;
        ck_assert_msg(problem_closes(&problem) == closes, "%s", problem_code_text(code));
        problem_deinit(&problem);
    }
}

/* Those are 429 and 503. But a write with an unknown outcome may have happened, and a read-only
 * store does not recover within moments. */
TEST(only_problems_that_a_retry_can_safely_solve_have_retry_after)
{
    for (enum problem_code code = 0; code < PROBLEM_COUNT; code++) {
        struct problem problem = {0};
        (void)problem_set(&problem, code, "x");
        int http = problem_http_status(&problem);

        bool retry = http == 429 ||
                     (http == 503 && code != PROBLEM_OUTCOME_UNKNOWN && code != PROBLEM_READ_ONLY);
        ck_assert_msg((problem_retry_after_s(&problem) > 0) == retry, "%s",
                      problem_code_text(code));
        problem_deinit(&problem);
    }
}

/* Clients decide by the HTTP status whether to retry: 503 is temporary, and 500 is not. Failures
 * of the store are negative statuses, and other outcomes are positive. */
TEST(each_status_of_the_store_has_an_http_status_and_a_detail)
{
    static const int failures[] = {[-VARVE_INVALID] = 400,
                                   [-VARVE_TOO_LARGE] = 413,
                                   [-VARVE_NO_MEMORY] = 503,
                                   [-VARVE_NO_FILES] = 503,
                                   [-VARVE_IO] = 500,
                                   [-VARVE_NO_SPACE] = 507,
                                   [-VARVE_CORRUPT] = 500,
                                   [-VARVE_READ_ONLY] = 503,
                                   [-VARVE_OUTCOME_UNKNOWN] = 503,
                                   [-VARVE_CLOSED] = 503,
                                   [-VARVE_LOCKED] = 503,
                                   [-VARVE_UNSUPPORTED] = 500,
                                   [-VARVE_HISTORY_GONE] = 410,
                                   [-VARVE_HISTORY_CHANGED] = 410,
                                   [-VARVE_NO_THREADS] = 503,
                                   [-VARVE_DENIED] = 403,
                                   [-VARVE_NO_QUORUM] = 503,
                                   [-VARVE_MOVED] = 503,
                                   [-VARVE_CANCELLED] = 503,
                                   [-VARVE_UNREACHABLE] = 500,
                                   [-VARVE_READS_TOO_LARGE] = 413};
    static const int outcomes[] = {
        [VARVE_NOT_FOUND] = 404, [VARVE_BUSY] = 503,        [VARVE_CONFLICT] = 412,
        [VARVE_EXISTS] = 409,    [VARVE_WOULD_BLOCK] = 503, [VARVE_PAUSED] = 503};

    /* From the lowest status to the highest, except the two that are no problems. */
    for (int status = VARVE_READS_TOO_LARGE; status <= VARVE_PAUSED; status++) {
        struct problem problem = {0};
        if (status == VARVE_OK || status == VARVE_END)
            continue;
        ck_status(problem_set_status(&problem, status), status);
        ck_assert_int_eq(problem_http_status(&problem),
                         status < 0 ? failures[-status] : outcomes[status]);
        ck_assert(problem.detail[0] != '\0');
        problem_deinit(&problem);
    }
}

TEST(list_of_errors_is_capped_and_not_inherited_by_the_next_problem)
{
    struct problem problem = {0};
    struct validator validator = {0};
    for (size_t i = 1; i <= LIMIT_PROBLEM_ERRORS; i++) {
        validator_report(&validator, "/ops/3", NULL, "number %zu", i);
        ck_assert_int_eq(validator.full, i == LIMIT_PROBLEM_ERRORS);
    }
    validator_report(&validator, "/ops/4", NULL, "one too many");

    (void)problem_set_refusal(&problem, &validator.refusal, PROBLEM_BATCH_TOO_LARGE);
    json_t *root = encode(&problem, REQUEST_ID);

    const json_t *list = json_object_get(root, "errors");
    ck_assert_uint_eq(json_array_size(list), LIMIT_PROBLEM_ERRORS);
    ck_assert_str_eq(text_of(json_array_get(list, 0), "pointer"), "/ops/3");
    ck_assert_str_eq(text_of(json_array_get(list, 1), "detail"), "number 2");
    json_decref(root);

    (void)problem_set(&problem, PROBLEM_NOT_FOUND, "another problem in the same place");
    root = encode(&problem, REQUEST_ID);
    ck_assert_ptr_null(json_object_get(root, "errors"));
    json_decref(root);
    problem_deinit(&problem);
}

static void add_error(struct problem *problem, const char *pointer, const char *detail)
{
    struct validator validator = {0};
    validator_report(&validator, pointer, NULL, "%s", detail);
    problem->errors = validator.refusal.errors;
    problem->error_count = validator.refusal.error_count;
}

/* Details and request ids quote what the client has sent. */
TEST(invalid_utf8_is_replaced_and_all_else_survives_as_json)
{
    struct problem problem = {0};
    (void)problem_set(&problem, PROBLEM_INVALID_PARAMETER, "\"%s\"", "\xff\x01\n\\ \xc3\xa9 \xe2");
    add_error(&problem, "/a\xff", "\"\x02\xe2\x82");

    json_t *root = encode(&problem, L("a\"b\\ </script>"));

    /* Each invalid byte becomes U+FFFD, which is EF BF BD in UTF-8. */
    ck_assert_str_eq(text_of(root, "detail"), "\"\xef\xbf\xbd\x01\n\\ \xc3\xa9 \xef\xbf\xbd\"");
    ck_assert_str_eq(text_of(root, "instance"), "urn:varve:request:a\"b\\ </script>");
    json_decref(root);
    problem_deinit(&problem);
}

TEST(long_detail_is_truncated_and_the_longest_request_id_is_kept)
{
    struct problem problem = {0};
    char text[2000];
    memset(text, 'x', sizeof text - 1);
    text[sizeof text - 1] = '\0';
    (void)problem_set(&problem, PROBLEM_INVALID_REQUEST, "%s", text);
    add_error(&problem, text, text);

    json_t *root = encode(&problem, varve_slice_of(text, LIMIT_REQUEST_ID_BYTES));

    ck_assert_uint_eq(strlen(text_of(root, "detail")), sizeof problem.detail - 1);
    ck_assert_uint_eq(strlen(text_of(root, "instance")),
                      strlen("urn:varve:request:") + LIMIT_REQUEST_ID_BYTES);
    json_decref(root);
    problem_deinit(&problem);
}

TEST(method_not_allowed_lists_the_allowed_methods_in_its_body)
{
    struct problem problem = {0};
    (void)problem_set(&problem, PROBLEM_METHOD_NOT_ALLOWED, "x");
    problem.allow = "GET, HEAD";

    json_t *root = encode(&problem, REQUEST_ID);

    ck_assert_str_eq(text_of(root, "allow"), "GET, HEAD");
    json_decref(root);
    problem_deinit(&problem);
}

TEST(failed_precondition_reports_the_current_revision_even_if_it_is_zero)
{
    struct problem problem = {0};
    (void)problem_set(&problem, PROBLEM_PRECONDITION_FAILED, "x");
    problem.has_current_revision = true; /* revision 0: the key does not exist */

    json_t *root = encode(&problem, REQUEST_ID);

    ck_assert_int_eq(json_integer_value(json_object_get(root, "current_revision")), 0);
    ck_assert(json_is_integer(json_object_get(root, "current_revision")));
    ck_assert_ptr_null(json_object_get(root, "failed_ops"));
    json_decref(root);
    problem_deinit(&problem);
}

TEST(failed_batch_lists_every_failed_check_with_its_current_revision)
{
    struct problem problem = {.has_current_revision = true}; /* left from an earlier problem */
    (void)problem_set(&problem, PROBLEM_PRECONDITION_FAILED, "x");
    for (size_t i = 0; i < LIMIT_BATCH_OPS; i++)
        ck_ok(problem_add_failed_op(&problem, /* index */ i, /* revision */ 2 * i));

    json_t *root = encode(&problem, REQUEST_ID);

    ck_assert_ptr_null(json_object_get(root, "current_revision"));
    const json_t *list = json_object_get(root, "failed_ops");
    ck_assert_uint_eq(json_array_size(list), LIMIT_BATCH_OPS);
    const json_t *last = json_array_get(list, LIMIT_BATCH_OPS - 1);
    ck_assert_uint_eq(json_object_size(last), 2); /* only the next two members */
    ck_assert_int_eq(json_integer_value(json_object_get(last, "index")), LIMIT_BATCH_OPS - 1);
    ck_assert_int_eq(json_integer_value(json_object_get(last, "current_revision")),
                     2 * (LIMIT_BATCH_OPS - 1));
    json_decref(root);
    problem_deinit(&problem);
}
