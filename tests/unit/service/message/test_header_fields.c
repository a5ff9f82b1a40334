/* Header fields that would change the meaning of a request. */
#include "service/message/header_fields.h"

#include <ctype.h>

#include "support.h"

#define ALL_REQUESTS                                                                               \
    (FIELD_USE_GET | FIELD_USE_PUT | FIELD_USE_DELETE | FIELD_USE_READ | FIELD_USE_WRITE)
#define WRITES (FIELD_USE_PUT | FIELD_USE_DELETE | FIELD_USE_WRITE)
#define BODIES (FIELD_USE_PUT | FIELD_USE_WRITE)

TEST(each_known_field_is_found_in_any_case_but_not_by_a_prefix)
{
    static const char *const names[] = {
#define NAME(name, text, once) text,
        FIELD_MAP(NAME)
#undef NAME
    };

    for (size_t i = 0; i < FIELD_COUNT; i++) {
        char upper_case[64] = "";
        struct header header = {varve_slice_str(names[i]), L("x")};
        ck_assert_uint_eq(read_fields(&header, 1).set, FIELD_BIT(i));

        for (size_t at = 0; names[i][at] != '\0'; at++)
            upper_case[at] = (char)toupper(names[i][at]);
        header.name = varve_slice_str(upper_case);
        ck_assert_uint_eq(read_fields(&header, 1).set, FIELD_BIT(i));

        header.name.size--;
        ck_assert(!field_set_has(read_fields(&header, 1).set, (enum field)i));
    }
}

TEST(only_fields_that_must_be_unique_are_refused_when_repeated)
{
    static const struct {
        const char *name;
        bool must_be_unique;
    } cases[] = {
        {"Host", true},          {"Content-Type", true},
        {"Origin", true},        {"Sec-Fetch-Site", true},
        {"Authorization", true}, {"If-Match", false},
        {"Accept", false},       {"X", false},
    };

    for (size_t i = 0; i < COUNT_OF(cases); i++) {
        struct header headers[] = {{varve_slice_str(cases[i].name), L("x")},
                                   {L("Between"), L("y")},
                                   {varve_slice_str(cases[i].name), L("x")}};
        struct fields fields = {0};
        struct problem problem = {0};

        ck_assert_int_eq(fields_read(headers, COUNT_OF(headers), &fields, &problem) != VARVE_OK,
                         cases[i].must_be_unique);
        if (cases[i].must_be_unique)
            ck_problem(&problem, PROBLEM_BAD_FRAMING, cases[i].name);
    }
}

/* For example, a PUT that ignored Content-Range would replace the whole value by a part. A
 * method override is accepted only if it names the real method, which is "THIS" here. */
TEST(field_is_refused_where_ignoring_it_would_change_the_meaning)
{
    static const struct {
        const char *name, *value;
        unsigned refused; /* the FIELD_USE_* bits of the uses that reject this field */
        enum problem_code code;
    } cases[] = {
        {"Content-Range", "bytes 4-7/8", WRITES, PROBLEM_UNSUPPORTED_HEADER},
        {"Range", "bytes=0-3", WRITES, PROBLEM_UNSUPPORTED_HEADER},
        {"Content-Encoding", "gzip", BODIES, PROBLEM_UNSUPPORTED_ENCODING},
        {"Content-Encoding", "identity, br", BODIES, PROBLEM_UNSUPPORTED_ENCODING},
        {"Content-Encoding", "aws-chunked", BODIES, PROBLEM_UNSUPPORTED_ENCODING},
        {"Content-Encoding", "Identity", .refused = 0},
        {"Content-Encoding", "", .refused = 0},
        {"If-Match", "*", FIELD_USE_READ | FIELD_USE_WRITE, PROBLEM_UNSUPPORTED_HEADER},
        {"If-None-Match", "*", FIELD_USE_WRITE, PROBLEM_UNSUPPORTED_HEADER},
        {"If-Unmodified-Since", "x", WRITES, PROBLEM_UNSUPPORTED_HEADER},
        {"If", "([\"1\"])", WRITES, PROBLEM_UNSUPPORTED_HEADER},
        {"X-Amz-Copy-Source", "/a/b", WRITES, PROBLEM_UNSUPPORTED_HEADER},
        {"X-HTTP-Method-Override", "DELETE", ALL_REQUESTS, PROBLEM_UNSUPPORTED_HEADER},
        {"X-HTTP-Method", "PATCH", ALL_REQUESTS, PROBLEM_UNSUPPORTED_HEADER},
        {"X-Method-Override", "PUT", ALL_REQUESTS, PROBLEM_UNSUPPORTED_HEADER},
        {"X-HTTP-Method-Override", "THIS", .refused = 0},
        {"Expect", "200-ok", ALL_REQUESTS, PROBLEM_EXPECTATION_FAILED},
        {"Expect", "100-continue, x", ALL_REQUESTS, PROBLEM_EXPECTATION_FAILED},
        {"Expect", "100-Continue", .refused = 0},
        {"If-Modified-Since", "x", .refused = 0},
        {"If-Range", "\"1\"", .refused = 0},
        {"Upgrade", "h2c", .refused = 0},
        {"Prefer", "return=minimal", .refused = 0},
    };

    for (size_t i = 0; i < COUNT_OF(cases); i++) {
        const struct header headers[] = {
            {L("Host"), L("a")}, {varve_slice_str(cases[i].name), varve_slice_str(cases[i].value)}};
        struct fields fields = read_fields(headers, COUNT_OF(headers));
        for (unsigned use = 1; (use & ALL_REQUESTS) != 0; use *= 2) { /* each FIELD_USE_* bit */
            struct problem problem = {0};
            bool refused = fields_check(&fields, (enum field_use)use, "THIS", &problem) != VARVE_OK;
            ck_assert_msg(refused == ((cases[i].refused & use) != 0), "%s: %s with %u",
                          cases[i].name, cases[i].value, use);
            if (refused)
                ck_problem(&problem, cases[i].code, cases[i].name);
        }
    }
}

/* Repeated fields are all checked, not only the first one. */
TEST(repeated_field_is_listed_and_checked_in_all_its_occurrences)
{
    const struct header headers[] = {{L("Content-Encoding"), L("identity")},
                                     {L("content-encoding"), L("gzip")}};
    struct problem problem = {0};

    struct fields fields = read_fields(headers, COUNT_OF(headers));

    const struct header *first = fields_find(&fields, FIELD_CONTENT_ENCODING);
    ck_assert_ptr_eq(first, &headers[0]);
    ck_assert_ptr_eq(fields_next(&fields, FIELD_CONTENT_ENCODING, first), &headers[1]);
    ck_assert_ptr_null(fields_next(&fields, FIELD_CONTENT_ENCODING, &headers[1]));
    ck_assert_ptr_null(fields_find(&fields, FIELD_HOST));

    /* The first occurrence alone would be accepted. */
    ck_status(fields_check(&fields, FIELD_USE_PUT, "PUT", &problem), VARVE_INVALID);
    ck_problem(&problem, PROBLEM_UNSUPPORTED_ENCODING, NULL);
}
