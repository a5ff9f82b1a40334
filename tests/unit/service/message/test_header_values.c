/* Header rules: framing, Accept, Content-Type, request ids. */
#include "service/message/header_fields.h"
#include "service/message/header_values.h"

#include <stdio.h>

#include "support.h"

#define FIELDS_MAX 8

/* Checks headers in the service's order: field names and duplicates first, then framing. */
static enum varve_status read_and_check_framing(const struct header *headers, size_t count,
                                                struct framing *ret_framing,
                                                struct problem *ret_problem)
{
    struct fields fields = {0};
    enum varve_status status = fields_read(headers, count, &fields, ret_problem);
    return status == VARVE_OK ? framing_check(&fields, ret_framing, ret_problem) : status;
}

#define NO_BODY ((struct framing){0})
#define CHUNKED ((struct framing){.chunked = true})
#define OF_LENGTH(bytes) ((struct framing){.has_length = true, .length = (bytes)})

static void ck_framing(const char *const *lines, struct framing expected)
{
    struct header headers[FIELDS_MAX];
    struct framing framing = {0};
    struct problem problem = {0};
    size_t count = split_header_lines(lines, headers, FIELDS_MAX);
    ck_ok(read_and_check_framing(headers, count, &framing, &problem));
    ck_assert_int_eq(framing.chunked, expected.chunked);
    ck_assert_int_eq(framing.has_length, expected.has_length);
    ck_assert_uint_eq(framing.length, expected.length);
}

static void ck_framing_refused(const char *const *lines, enum problem_code code)
{
    struct header headers[FIELDS_MAX];
    struct framing framing = {0};
    struct problem problem = {0};
    size_t count = split_header_lines(lines, headers, FIELDS_MAX);
    ck_assert_msg(read_and_check_framing(headers, count, &framing, &problem) != VARVE_OK,
                  "%s is accepted", lines[0]);
    ck_assert(problem_closes(&problem));
    ck_problem(&problem, code, NULL);
}

TEST(body_is_framed_by_content_length_or_chunked_encoding_or_absent)
{
    ck_framing(LINES("Host: a"), NO_BODY);
    ck_framing(LINES("Host: a", "Content-Length: 0"), OF_LENGTH(0));
    ck_framing(LINES("content-length: 1000"), OF_LENGTH(1000));
    ck_framing(LINES("Content-Length:  5\t"), OF_LENGTH(5));
    ck_framing(LINES("Content-Length: 0005"), OF_LENGTH(5));
    ck_framing(LINES("Transfer-Encoding: chunked"), CHUNKED);
    ck_framing(LINES("transfer-encoding:  CHUNKED"), CHUNKED);
    ck_framing(LINES("Accept: a", "Accept: b", "X-A!#$%&'*+-.^_`|~9z: 1"), NO_BODY);
}

/* A proxy might find another end of the body than we do, which allows request smuggling. */
TEST(ambiguous_or_malformed_framing_is_refused_and_closes_the_connection)
{
    const char *const *const cases[] = {
        LINES("Transfer-Encoding: chunked", "Content-Length: 4"),
        LINES("Content-Length: 0", "Transfer-Encoding: chunked"),
        LINES("content-length: 5", "X: 1", "transfer-encoding: CHUNKED"),
        LINES("Transfer-Encoding: gzip"),
        LINES("Transfer-Encoding: identity"),
        LINES("Transfer-Encoding: gzip, chunked"),
        LINES("Transfer-Encoding: chunked, chunked"),
        LINES("Transfer-Encoding: chunked;q=1"),
        LINES("Transfer-Encoding: chunked "),
        LINES("Transfer-Encoding: chunked\t"),
        LINES("Transfer-Encoding: xchunked"),
        LINES("Transfer-Encoding: chunk"),
        LINES("Transfer-Encoding: "),
        LINES("Transfer-Encoding: chunked", "Transfer-Encoding: chunked"),
        LINES("Content-Length: 4", "Content-Length: 4"),
        LINES("Content-Length: 4", "X: 1", "content-length: 5"),
        LINES("Host: a", "Host: a", "Content-Length: 0"),
        LINES("Host: a", "HOST: b", "Content-Length: 0"),
        LINES("Authorization: a", "authorization: a", "Content-Length: 0"),
        LINES("Content-Length: "),
        LINES("Content-Length: 4, 4"),
        LINES("Content-Length: +4"),
        LINES("Content-Length: -4"),
        LINES("Content-Length: 0x4"),
        LINES("Content-Length: 4x"),
        LINES("Content-Length: 4 4"),
        LINES("Content-Length: 4.0"),
        LINES("Content-Length: \xb2"),
    };

    for (size_t i = 0; i < COUNT_OF(cases); i++)
        ck_framing_refused(cases[i], PROBLEM_BAD_FRAMING);
}

TEST(field_name_may_have_only_the_token_characters_of_rfc_9110)
{
    static const char marks[] = "!#$%&'*+-.^_`|~";

    for (int c = 0; c < 256; c++) {
        uint8_t name[3] = {'X', (uint8_t)c, 'Y'};
        struct header header = {varve_slice_of(name, sizeof name), L("1")};
        struct framing ignored = {0};
        struct problem problem = {0};
        bool token = (c >= '0' && c <= '9') || (c >= 'A' && c <= 'Z') || (c >= 'a' && c <= 'z') ||
                     (c != 0 && strchr(marks, c) != NULL);
        ck_assert_msg((read_and_check_framing(&header, 1, &ignored, &problem) == VARVE_OK) == token,
                      "%02x", c);
        problem_deinit(&problem);
    }

    ck_framing_refused(LINES(": 1"), PROBLEM_BAD_FRAMING);
    ck_framing_refused(LINES("Content-Length : 4"), PROBLEM_BAD_FRAMING);
}

TEST(content_length_beyond_64_bits_saturates_instead_of_wrapping)
{
    static const char *const lengths[] = {
        "Content-Length: 18446744073709551615",
        "Content-Length: 18446744073709551616",
        "Content-Length: 99999999999999999999999999999999",
    };

    for (size_t i = 0; i < COUNT_OF(lengths); i++)
        ck_framing(LINES(lengths[i]), OF_LENGTH(UINT64_MAX));
}

enum { REFUSED = -1 };

/* Returns the representation that Accept chooses among JSON and raw bytes, or REFUSED. */
static int choose_by_accept(const char *const *lines)
{
    struct header headers[FIELDS_MAX];
    struct problem problem = {0};
    size_t choice = SIZE_MAX, count = split_header_lines(lines, headers, FIELDS_MAX);
    struct fields fields = read_fields(headers, count);
    enum varve_status status =
        accept_choose(&fields, representation_types, REPRESENTATION_COUNT, &choice, &problem);
    if (status == VARVE_OK)
        return (int)choice;
    ck_problem(&problem, PROBLEM_NOT_ACCEPTABLE, "application/json, application/octet-stream");
    return REFUSED;
}

static void ck_accept(const char *value, int expected)
{
    char line[256];
    snprintf(line, sizeof line, "Accept: %s", value);
    int choice = choose_by_accept(LINES("Host: a", line));
    ck_assert_msg(choice == expected, "%s gives %d", line, choice);
}

/* JSON is the default, and wins a tie. Sloppy values of q are tolerated, because real clients
 * send them. */
TEST(accept_gives_json_unless_raw_bytes_are_preferred)
{
    static const char *const values[] = {
        "",
        " ",
        ",",
        "*/*",
        "application/json",
        "application/*",
        "APPLICATION/JSON",
        "Application/*;Q=0.2",
        "text/html, */*;q=0.1",
        "application/json;q=0.5",
        "text/plain,application/json",
        "application/octet-stream;q=0.1, application/json",
        "application/json; q=1.000",
        "application/json;charset=utf-8",
        "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8",
        "application/octet-stream;q=0.5, */*;q=0.6",
        "*/*, application/octet-stream;q=0",
        "application/json;q=0.001",
        "text/x;a=\"b,c;q=0\", application/json",
        "application/json, application/octet-stream",
        "application/octet-stream, application/json",
        "text/html, image/gif, image/jpeg, *; q=.2, */*; q=.2", /* Java 8 */
        "application/json, text/plain, */*",                    /* axios */
        "*",
        "application/json;q=2",
        "application/json;q=1.",
        "application/json;q=99999999999999999999",
        "application/json;q=0.0000001",
        "application/json;q=\"0.5\"",
        "application/json;q=1.1, application/octet-stream;q=7",
    };

    for (size_t i = 0; i < COUNT_OF(values); i++)
        ck_accept(values[i], REPRESENTATION_JSON);
    ck_assert_int_eq(choose_by_accept(LINES("Host: a")), REPRESENTATION_JSON);
}

TEST(accept_gives_raw_bytes_if_their_q_is_higher_or_their_match_more_specific)
{
    static const char *const values[] = {
        "application/octet-stream",
        "Application/Octet-Stream",
        "application/octet-stream;q=0.3",
        "application/json;q=0.1, application/octet-stream",
        "application/octet-stream, */*;q=0.5",
        "application/json;q=0, */*",
        "application/json;q=0, application/*",
        "text/plain, application/octet-stream",
        "application/*;q=0.5, application/json;q=0.4",
        ", ,application/octet-stream,",
        "application/octet-stream, */*",
        "*/*, application/octet-stream",
        "application/*;q=0.5, application/octet-stream;q=0.5",
        "application/json;q=.3, application/octet-stream;q=0.30100000001",
        "application/json ; q = 0, */*",
    };

    for (size_t i = 0; i < COUNT_OF(values); i++)
        ck_accept(values[i], REPRESENTATION_RAW);
    ck_assert_int_eq(
        choose_by_accept(LINES("Accept: text/plain", "accept: application/octet-stream")),
        REPRESENTATION_RAW);
}

/* A q of zero excludes a type, and so does a q that is not a number. */
TEST(accept_that_allows_neither_json_nor_raw_bytes_is_refused)
{
    static const char *const values[] = {
        "text/plain",
        "image/*",
        "application/xml",
        "application/octet-stream;q=0",
        "application/json;q=0",
        "application/json;q=0.000",
        "application/jsonx",
        "application/jso",
        "text/*, image/png",
        "*/*;q=0",
        "application",
        "*/json",
        "application/json;q=.",
        "application/json;q=.0",
        "application/json;q=0.5.1",
        "application/json;q=-1",
        "application/json;q=",
        "application/json;q=abc",
        "application/ json",
        "\"application/json\"",
        "application/*;q=0, text/html",
    };

    for (size_t i = 0; i < COUNT_OF(values); i++)
        ck_accept(values[i], REFUSED);
}

/* What a route accepts as its body. */
enum route_takes { JSON_ONLY, JSON_OR_RAW };

static void ck_content_type(const char *value, enum route_takes takes, int expected)
{
    char line[256];
    struct header headers[FIELDS_MAX];
    struct problem problem = {0};
    enum representation representation = REPRESENTATION_COUNT;
    snprintf(line, sizeof line, "Content-Type: %s", value);
    size_t count = split_header_lines(LINES("Host: a", line), headers, FIELDS_MAX);
    struct fields fields = read_fields(headers, count);
    enum varve_status status = content_type_choose(
        &fields, takes == JSON_OR_RAW ? REPRESENTATION_RAW : REPRESENTATION_JSON, &representation,
        &problem);
    if (expected == REFUSED) {
        ck_assert_msg(status == VARVE_INVALID, "%s", line);
        ck_problem(&problem, PROBLEM_UNSUPPORTED_MEDIA_TYPE, "application/json");
    } else {
        ck_ok(status);
        ck_assert_int_eq(representation, expected);
    }
}

/* curl --data sends application/x-www-form-urlencoded unless it is told otherwise. */
TEST(json_in_utf8_and_the_default_type_of_curl_are_read_as_json)
{
    static const char *const json[] = {
        "",
        " ",
        "application/json",
        "Application/JSON",
        "application/json; charset=utf-8",
        "application/json;charset=\"utf-8\"",
        "application/json; a=b; Charset=US-ASCII",
        " application/json ;x=y",
        "application/json;",
        "application/json; charset = UTF8",
        "application/json; charset='utf-8'",
        "application/x-www-form-urlencoded",
        "application/x-www-form-urlencoded; charset=UTF-8",
    };

    for (size_t i = 0; i < COUNT_OF(json); i++) {
        ck_content_type(json[i], JSON_OR_RAW, REPRESENTATION_JSON);
        ck_content_type(json[i], JSON_ONLY, REPRESENTATION_JSON);
    }
}

TEST(raw_content_types_are_accepted_only_by_routes_that_take_raw_bytes)
{
    ck_content_type("application/octet-stream", JSON_OR_RAW, REPRESENTATION_RAW);
    ck_content_type("APPLICATION/octet-stream; x=y", JSON_OR_RAW, REPRESENTATION_RAW);

    ck_content_type("application/octet-stream", JSON_ONLY, REFUSED);
}

/* fetch sends a string with this type. The route that takes only JSON is under /admin. */
TEST(plain_text_in_utf8_is_read_as_json_except_by_routes_that_take_only_json)
{
    ck_content_type("text/plain;charset=UTF-8", JSON_OR_RAW, REPRESENTATION_JSON);

    ck_content_type("text/plain;charset=UTF-16", JSON_OR_RAW, REFUSED);
    ck_content_type("text/plain", JSON_ONLY, REFUSED);
}

TEST(other_content_types_and_charsets_are_refused)
{
    static const char *const other[] = {"text/html",
                                        "text/json",
                                        "application/jsonx",
                                        "application/xml",
                                        "application",
                                        "multipart/form-data; boundary=x",
                                        "application/*",
                                        "*/*",
                                        "application/json, text/plain",
                                        "application/json; charset=iso-8859-1",
                                        "application/json; a=b; Charset=\"utf-16\"",
                                        "application/x-www-form-urlencoded; charset=",
                                        "application/json; charset = latin1",
                                        "application/json; charset=utf-8x"};

    for (size_t i = 0; i < COUNT_OF(other); i++) {
        ck_content_type(other[i], JSON_OR_RAW, REFUSED);
        ck_content_type(other[i], JSON_ONLY, REFUSED);
    }
}

TEST(ndjson_is_accepted_only_by_routes_that_take_it)
{
    enum representation representation = REPRESENTATION_COUNT;
    struct problem problem = {0};
    const struct header lines[] = {{L("Content-Type"), L("Application/X-NDJSON; charset=utf-8")}};
    struct fields fields = read_fields(lines, 1);

    /* The second argument is what the route takes besides JSON. */
    ck_ok(content_type_choose(&fields, REPRESENTATION_NDJSON, &representation, &problem));
    ck_assert_int_eq(representation, REPRESENTATION_NDJSON);
    ck_status(content_type_choose(&fields, REPRESENTATION_RAW, &representation, &problem),
              VARVE_INVALID);
    ck_problem(&problem, PROBLEM_UNSUPPORTED_MEDIA_TYPE, "application/octet-stream");
}

TEST(body_without_a_content_type_is_read_as_json)
{
    enum representation representation = REPRESENTATION_COUNT;
    struct problem problem = {0};
    struct fields none = {0};

    ck_ok(content_type_choose(&none, REPRESENTATION_RAW, &representation, &problem));

    ck_assert_int_eq(representation, REPRESENTATION_JSON);
}

TEST(printable_request_id_of_a_client_is_kept)
{
    char longest[LIMIT_REQUEST_ID_BYTES + 1];
    memset(longest, '~', LIMIT_REQUEST_ID_BYTES);
    longest[LIMIT_REQUEST_ID_BYTES] = '\0';
    const char *const values[] = {"a", "0189-abc.DEF_~", "a b", "\"\\</script>", longest};

    for (size_t i = 0; i < COUNT_OF(values); i++) {
        struct header header = {L("x-request-id"), varve_slice_str(values[i])};
        struct fields fields = read_fields(&header, 1);
        struct request_id id = {0};
        request_id_choose(&id, &fields, /* random */ 1, /* serial */ 2);
        ck_assert_str_eq(id.text, values[i]);
        ck_assert_uint_eq(id.size, strlen(values[i]));
    }
}

TEST(empty_unprintable_or_overlong_request_id_is_replaced_by_a_generated_one)
{
    char too_long[LIMIT_REQUEST_ID_BYTES + 2];
    memset(too_long, 'x', sizeof too_long - 1);
    too_long[sizeof too_long - 1] = '\0';
    const char *const values[] = {"", "a\x01", "\x7f", "\x80", "\xc3\xa9", "a\tb", too_long};

    for (size_t i = 0; i < COUNT_OF(values); i++) {
        struct header header = {L("X-Request-Id"), varve_slice_str(values[i])};
        struct fields fields = read_fields(&header, 1);
        struct request_id id = {0};
        request_id_choose(&id, &fields, /* random */ 0xabc, /* serial */ 0xffffffffffffffff);
        ck_assert_str_eq(id.text, "0000000000000abcffffffffffffffff");
        ck_assert_uint_eq(id.size, 2 * 16); /* both numbers have 16 hexadecimal digits */
    }
}

TEST(generated_request_ids_differ_by_their_serial_number)
{
    struct request_id first = {0}, second = {0};
    struct fields none = {0};

    request_id_choose(&first, &none, /* random */ 1, /* serial */ 1);
    request_id_choose(&second, &none, /* random */ 1, /* serial */ 2);

    ck_assert_str_ne(first.text, second.text);
}
