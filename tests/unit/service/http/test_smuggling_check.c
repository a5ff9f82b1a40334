/* Tests the checks of raw headers. The tests parse a header in place, as libmicrohttpd does, then
 * tamper with the result. */
#include "support.h"

#include <stdint.h>
#include <stdio.h>

#include "service/http/smuggling_check.h"

#define HEADERS_MAX 4

struct parsed {
    char text[256];
    struct header headers[HEADERS_MAX];
    struct fields fields;
    struct raw_header wire;
};

/* Overwrites the first `mark` in `at` with NULs, and returns the text after it. */
static char *end_part(char *at, const char *mark)
{
    char *end = strstr(at, mark);
    ck_assert_ptr_nonnull(end);
    memset(end, 0, strlen(mark));
    return end + strlen(mark);
}

static void parse(struct parsed *parsed, const char *text)
{
    size_t count = 0;
    struct problem problem = {0};
    memset(parsed, 0, sizeof *parsed);
    snprintf(parsed->text, sizeof parsed->text, "%s", text);
    char *at = parsed->text;
    struct raw_header *wire = &parsed->wire;
    wire->method = at;
    at = end_part(at, " ");
    wire->target_at = at;
    at = end_part(at, " ");
    wire->target = varve_slice_str(wire->target_at);
    wire->version = at;
    at = end_part(at, "\r\n");
    while (strncmp(at, "\r\n", 2) != 0) {
        struct header *header = &parsed->headers[count++];
        char *name = at;
        at = end_part(at, ":");
        header->name = varve_slice_str(name);
        at += strspn(at, " ");
        char *value = at;
        at = end_part(at, "\r\n");
        header->value = varve_slice_str(value);
    }
    ck_ok(fields_read(parsed->headers, count, &parsed->fields, &problem));
    wire->fields = &parsed->fields;
    wire->size = (size_t)(at + 2 - parsed->text);
}

static void ck_bad_framing(struct parsed *parsed)
{
    struct problem problem = {0};
    ck_status(smuggling_check(&parsed->wire, &problem), VARVE_INVALID);
    ck_problem(&problem, PROBLEM_BAD_FRAMING, NULL);
}

/* Checks that a header with a gap between its parts is rejected. Does nothing with libmicrohttpd
 * 1.0, which rejects such gaps itself. */
static void ck_gap_refused(struct parsed *parsed)
{
    if (!smuggling_library_is_strict())
        ck_bad_framing(parsed);
}

static const char valid_request[] =
    "GET /kv/a?b HTTP/1.1\r\nHost: a\r\nX-Empty:\r\nX-Far:    b c \r\n\r\n";
enum { HOST_FIELD, EMPTY_FIELD, LAST_FIELD }; /* its fields */

TEST(well_formed_request_headers_are_accepted)
{
    static const char *const texts[] = {valid_request, "PUT / HTTP/1.1\r\nhost:x\r\n\r\n",
                                        "GET / HTTP/1.0\r\n\r\n",
                                        "M-SEARCH * HTTP/1.1\r\n"
                                        "Host: \r\n\r\n"};

    for (size_t i = 0; i < COUNT_OF(texts); i++) {
        struct parsed parsed;
        struct problem problem = {0};
        parse(&parsed, texts[i]);
        ck_ok(smuggling_check(&parsed.wire, &problem));
    }
}

TEST(method_that_is_not_an_http_token_is_refused)
{
    static const char *const texts[] = {"G@T / HTTP/1.1\r\nHost: a\r\n\r\n",
                                        "G\x01T / HTTP/1.1\r\nHost: a\r\n\r\n",
                                        " / HTTP/1.1\r\nHost: a\r\n\r\n"};

    for (size_t i = 0; i < COUNT_OF(texts); i++) {
        struct parsed parsed;
        parse(&parsed, texts[i]);
        ck_bad_framing(&parsed);
    }
}

TEST(http_1_1_request_without_a_host_is_refused)
{
    struct parsed parsed;
    parse(&parsed, "GET / HTTP/1.1\r\nHots: a\r\n\r\n");

    ck_bad_framing(&parsed);
}

TEST(target_with_a_space_is_refused)
{
    struct parsed parsed;
    parse(&parsed, valid_request);

    parsed.wire.target = L("/kv/a b");

    ck_bad_framing(&parsed);
}

/* The library sees only the part before the NUL, which would address another key. */
TEST(target_that_a_nul_has_cut_short_is_refused)
{
    struct parsed parsed;
    parse(&parsed, valid_request);

    parsed.text[strlen("GET /k")] = '\0';
    parsed.wire.target = varve_slice_str(parsed.wire.target_at);

    ck_gap_refused(&parsed);
}

TEST(field_value_that_a_nul_has_cut_short_is_refused)
{
    struct parsed parsed;
    parse(&parsed, valid_request);

    parsed.headers[LAST_FIELD].value.size--; /* as if its last byte had been a NUL */

    ck_gap_refused(&parsed);
}

/* Such a line leaves a gap between the parsed fields. A proxy may have understood it
 * differently, which allows request smuggling. */
TEST(header_line_that_the_library_has_dropped_or_folded_is_refused)
{
    for (size_t dropped = EMPTY_FIELD; dropped <= LAST_FIELD; dropped++) {
        struct parsed parsed;
        parse(&parsed, valid_request);

        for (size_t i = dropped; i + 1 < parsed.fields.count; i++)
            parsed.headers[i] = parsed.headers[i + 1];
        parsed.fields.count--;

        ck_gap_refused(&parsed);
    }
}

TEST(line_that_ends_with_a_bare_line_feed_is_refused)
{
    struct parsed parsed;
    parse(&parsed, valid_request);

    parsed.headers[HOST_FIELD].value.size++; /* leaves only one byte for the end of the line */

    ck_gap_refused(&parsed);
}

TEST(header_that_the_library_has_ended_early_is_refused)
{
    struct parsed parsed;
    parse(&parsed, valid_request);

    parsed.wire.size +=
        strlen(": 1"); /* as if the nameless field ": 1" had ended the headers early */

    ck_gap_refused(&parsed);
}
