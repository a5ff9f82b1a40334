/* Header fields that would change the meaning of a request. */
#include "service/message/fields.h"

#include "support.h"

#define EVERY (FIELD_USE_GET | FIELD_USE_PUT | FIELD_USE_DELETE | FIELD_USE_READ | FIELD_USE_WRITE)
#define WRITES (FIELD_USE_PUT | FIELD_USE_DELETE | FIELD_USE_WRITE)
#define BODIES (FIELD_USE_PUT | FIELD_USE_WRITE)

TEST(each_field_is_found)
{
    static const char *const names[] = {
#define NAME(name, text, once) text,
        FIELD_MAP(NAME)
#undef NAME
    };
    for (size_t i = 0; i < FIELD_COUNT; i++) {
        char other[64] = "";
        struct header header = {varve_slice_str(names[i]), L("x")};
        ck_assert_uint_eq(read_fields(&header, 1).set, FIELD_BIT(i));
        for (size_t at = 0; names[i][at] != '\0'; at++)
            other[at] = (char)(names[i][at] >= 'a' && names[i][at] <= 'z' ? names[i][at] - 32
                                                                          : names[i][at]);
        header.name = varve_slice_str(other);
        ck_assert_uint_eq(read_fields(&header, 1).set, FIELD_BIT(i));
        header.name.size--;
        ck_assert(!field_set_has(read_fields(&header, 1).set, (enum field)i));
    }
}

TEST(repeated_fields)
{
    static const struct {
        const char *name;
        bool once;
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
        ck_assert_int_eq(fields_read(headers, 3, &fields, &problem) != VARVE_OK, cases[i].once);
        if (cases[i].once)
            ck_problem(&problem, PROBLEM_BAD_FRAMING, cases[i].name);
    }
}

TEST(decisions)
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
        {"Content-Encoding", "Identity", 0, PROBLEM_COUNT},
        {"Content-Encoding", "", 0, PROBLEM_COUNT},
        {"If-Match", "*", FIELD_USE_READ | FIELD_USE_WRITE, PROBLEM_UNSUPPORTED_HEADER},
        {"If-None-Match", "*", FIELD_USE_WRITE, PROBLEM_UNSUPPORTED_HEADER},
        {"If-Unmodified-Since", "x", WRITES, PROBLEM_UNSUPPORTED_HEADER},
        {"If", "([\"1\"])", WRITES, PROBLEM_UNSUPPORTED_HEADER},
        {"X-Amz-Copy-Source", "/a/b", WRITES, PROBLEM_UNSUPPORTED_HEADER},
        {"X-HTTP-Method-Override", "DELETE", EVERY, PROBLEM_UNSUPPORTED_HEADER},
        {"X-HTTP-Method", "PATCH", EVERY, PROBLEM_UNSUPPORTED_HEADER},
        {"X-Method-Override", "PUT", EVERY, PROBLEM_UNSUPPORTED_HEADER},
        {"X-HTTP-Method-Override", "THIS", 0, PROBLEM_COUNT},
        {"Expect", "200-ok", EVERY, PROBLEM_EXPECTATION_FAILED},
        {"Expect", "100-continue, x", EVERY, PROBLEM_EXPECTATION_FAILED},
        {"Expect", "100-Continue", 0, PROBLEM_COUNT},
        {"If-Modified-Since", "x", 0, PROBLEM_COUNT},
        {"If-Range", "\"1\"", 0, PROBLEM_COUNT},
        {"Upgrade", "h2c", 0, PROBLEM_COUNT},
        {"Prefer", "return=minimal", 0, PROBLEM_COUNT},
    };
    for (size_t i = 0; i < COUNT_OF(cases); i++) {
        const struct header headers[] = {
            {L("Host"), L("a")}, {varve_slice_str(cases[i].name), varve_slice_str(cases[i].value)}};
        struct fields fields = read_fields(headers, 2);
        for (unsigned use = 1; (use & EVERY) != 0; use *= 2) {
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
TEST(every_field_of_a_name_counts)
{
    const struct header headers[] = {{L("Content-Encoding"), L("identity")},
                                     {L("content-encoding"), L("gzip")}};
    struct problem problem = {0};
    struct fields fields = read_fields(headers, 2);
    const struct header *first = fields_find(&fields, FIELD_CONTENT_ENCODING);
    ck_assert_ptr_eq(first, &headers[0]);
    ck_assert_ptr_eq(fields_next(&fields, FIELD_CONTENT_ENCODING, first), &headers[1]);
    ck_assert_ptr_null(fields_next(&fields, FIELD_CONTENT_ENCODING, &headers[1]));
    ck_assert_ptr_null(fields_find(&fields, FIELD_HOST));
    ck_status(fields_check(&fields, FIELD_USE_PUT, "PUT", &problem), VARVE_INVALID);
    ck_problem(&problem, PROBLEM_UNSUPPORTED_ENCODING, NULL);
}
