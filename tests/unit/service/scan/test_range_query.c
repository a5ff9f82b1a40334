/* The query parameters of scans. */
#include "service/scan/range_query.h"

#include <stdio.h>

#include <varve/options.h>

#include "service/config/limits.h"
#include "support.h"

struct parsed_query {
    struct query query;
    struct range_query range;
    struct problem problem;
};

static enum varve_status parse_as(struct parsed_query *parsed, struct varve_slice text,
                                  enum range_form form)
{
    *parsed = (struct parsed_query){0};
    enum varve_status status = query_parse(&parsed->query, text, &parsed->problem);
    return status == VARVE_OK
               ? range_query_parse(&parsed->range, &parsed->query, form, &parsed->problem)
               : status;
}

static enum varve_status parse_page_query(struct parsed_query *parsed, struct varve_slice text)
{
    return parse_as(parsed, text, RANGE_PAGE);
}

static void parsed_query_deinit(struct parsed_query *parsed)
{
    range_query_deinit(&parsed->range);
    query_deinit(&parsed->query);
    problem_deinit(&parsed->problem);
}

#define NO_BOUND L("")
enum extent { NOT_EMPTY, EMPTY };

/* Checks that the query gives the range from `start`, inclusive, to `end`, exclusive. */
static void ck_range(const char *text, struct varve_slice start, struct varve_slice end,
                     enum extent extent)
{
    struct parsed_query parsed;
    ck_assert_msg(parse_page_query(&parsed, varve_slice_str(text)) == VARVE_OK, "%s: %s", text,
                  parsed.problem.detail);
    ck_bytes(parsed.range.start, start);
    ck_bytes(parsed.range.end, end);
    ck_assert_int_eq(parsed.range.is_empty, extent == EMPTY);
    parsed_query_deinit(&parsed);
}

static void ck_refused(const char *text, enum problem_code code, const char *word)
{
    struct parsed_query parsed;
    ck_assert_msg(parse_page_query(&parsed, varve_slice_str(text)) == VARVE_INVALID, "%s", text);
    ck_problem(&parsed.problem, code, word);
    parsed_query_deinit(&parsed);
}

/* Each line has a query, and the inclusive start and exclusive end that it must give. In
 * base64url, "YQ" is "a". */
TEST(start_and_end_bound_the_range_and_an_empty_one_is_no_bound)
{
    ck_range("", NO_BOUND, NO_BOUND, NOT_EMPTY);
    ck_range("start=a", L("a"), NO_BOUND, NOT_EMPTY);
    ck_range("end=b", NO_BOUND, L("b"), NOT_EMPTY);
    ck_range("start=a&end=b", L("a"), L("b"), NOT_EMPTY);
    ck_range("end=b+c&start=%00", L("\0"), L("b c"), NOT_EMPTY);
    ck_range("start64=AP8&end64=YQ", L("\0\xff"), L("a"), NOT_EMPTY);
    ck_range("start64=YQ&end=b", L("a"), L("b"), NOT_EMPTY);
    ck_range("start=&end=", NO_BOUND, NO_BOUND, NOT_EMPTY);
    ck_range("start64=&end=b", NO_BOUND, L("b"), NOT_EMPTY);
    ck_range("start=b&end=", L("b"), NO_BOUND, NOT_EMPTY);
    ck_range("start=a&end=a", L("a"), L("a"), EMPTY);
    ck_range("start=a&end=a%00", L("a"), L("a\0"), NOT_EMPTY);
}

/* That key is the prefix with its last byte increased, after dropping trailing 0xff bytes. If
 * nothing is left, there is no end. */
TEST(prefix_ends_at_the_first_key_that_does_not_begin_with_it)
{
    ck_range("prefix=", NO_BOUND, NO_BOUND, NOT_EMPTY);
    ck_range("prefix64=", NO_BOUND, NO_BOUND, NOT_EMPTY);
    ck_range("prefix=user/", L("user/"), L("user0"), NOT_EMPTY);
    ck_range("prefix=a%00", L("a\0"), L("a\x01"), NOT_EMPTY);
    ck_range("prefix=a%ff", L("a\xff"), L("b"), NOT_EMPTY);
    ck_range("prefix=a%fe%ff%ff", L("a\xfe\xff\xff"), L("a\xff"), NOT_EMPTY);
    ck_range("prefix=%ff", L("\xff"), NO_BOUND, NOT_EMPTY);
    ck_range("prefix64=____", L("\xff\xff\xff"), NO_BOUND, NOT_EMPTY);
}

TEST(bounds_narrow_a_prefix)
{
    ck_range("prefix=b&start=bb", L("bb"), L("c"), NOT_EMPTY);
    ck_range("prefix=b&end=bb", L("b"), L("bb"), NOT_EMPTY);
    ck_range("prefix=b&start=a&end=d", L("b"), L("c"), NOT_EMPTY);
    ck_range("prefix=%ff&end=%ff%01", L("\xff"), L("\xff\x01"), NOT_EMPTY);
}

TEST(bounds_that_miss_the_prefix_give_an_empty_range_at_the_prefix)
{
    ck_range("prefix=b&start=d", L("b"), L("b"), EMPTY);
    ck_range("prefix=b&end=a", L("b"), L("b"), EMPTY);
}

/* No key follows the folder "\xff", so there is no start to move to. */
TEST(nothing_is_after_the_last_possible_folder)
{
    ck_range("start=a&delimiter=%ff&after=%ff", L("a"), NO_BOUND, EMPTY);
}

TEST(invalid_or_unknown_parameter_of_a_scan_is_refused_by_name)
{
    static const struct {
        const char *text, *word; /* the error must mention `word` */
    } cases[] = {
        {"start=b&end=a", "\"start\" is greater"},
        {"start=b&end=a&reverse=true", "\"start\" is greater"},
        {"start=a%00&end=a", "\"start\" is greater"},
        {"prefix=a&start=ac&end=ab", "\"start\" is greater"},
        {"start=a&start64=YQ", "cannot be combined"},
        {"end=a&end64=YQ", "cannot be combined"},
        {"prefix=a&prefix64=YQ", "cannot be combined"},
        {"start64=Y", "\"start64\""},
        {"end64=*", "\"end64\""},
        {"prefix64=YR", "\"prefix64\""},
        {"limit=0", "\"limit\""},
        {"limit=1001", "\"limit\""}, /* LIMIT_RANGE_ITEMS_MAX + 1 */
        {"limit=", "\"limit\""},
        {"reverse=2", "\"reverse\""},
        {"reverse", "\"reverse\""},
        {"keys_only=yes", "\"keys_only\""},
        {"encoding=hex", "\"encoding\""},
        {"colour=1", "\"colour\""},
        {"raw", "\"raw\""},
        {"key=a", "\"key\""},
        {"sync=true", "\"sync\""},
    };

    for (size_t i = 0; i < COUNT_OF(cases); i++)
        ck_refused(cases[i].text, PROBLEM_INVALID_PARAMETER, cases[i].word);
}

TEST(count_covers_its_whole_range_without_a_limit)
{
    struct parsed_query parsed;

    ck_ok(parse_as(&parsed, L("count_only=true&prefix=a&reverse=true"), RANGE_COUNT));

    ck_bytes(parsed.range.start, L("a"));
    ck_bytes(parsed.range.end, L("b"));
    ck_assert_uint_eq(parsed.range.limit, UINT64_MAX);
    parsed_query_deinit(&parsed);
}

TEST(count_cannot_have_a_limit_or_a_cursor)
{
    struct parsed_query parsed;
    static const char *const refused[] = {"limit=5", "cursor=x", "cursor="};

    for (size_t i = 0; i < COUNT_OF(refused); i++) {
        ck_assert_int_eq(parse_as(&parsed, varve_slice_str(refused[i]), RANGE_COUNT),
                         VARVE_INVALID);
        ck_problem(&parsed.problem, PROBLEM_INVALID_PARAMETER, "\"count_only\" cannot be combined");
        parsed_query_deinit(&parsed);
    }
}

TEST(stream_is_unlimited_by_default_and_takes_any_positive_limit)
{
    struct parsed_query parsed;

    ck_ok(parse_as(&parsed, L("reverse=true"), RANGE_STREAM));
    ck_assert_uint_eq(parsed.range.limit, UINT64_MAX);
    parsed_query_deinit(&parsed);

    /* This is far more than a page may have. */
    ck_ok(parse_as(&parsed, L("limit=1000000"), RANGE_STREAM));
    ck_assert_uint_eq(parsed.range.limit, 1000000);
    parsed_query_deinit(&parsed);

    ck_assert_int_eq(parse_as(&parsed, L("limit=0"), RANGE_STREAM), VARVE_INVALID);
    ck_problem(&parsed.problem, PROBLEM_INVALID_PARAMETER, "\"limit\"");
    parsed_query_deinit(&parsed);
}

TEST(bound_may_be_as_long_as_the_longest_key_but_no_longer)
{
    static const char *const names[] = {"start", "end", "prefix"};
    char text[VARVE_KEY_BYTES_MAX + 64];

    for (size_t i = 0; i < COUNT_OF(names); i++) {
        struct parsed_query parsed;
        snprintf(text, sizeof text, "%s=%0*d", names[i], (int)VARVE_KEY_BYTES_MAX, 0);
        ck_ok(parse_page_query(&parsed, varve_slice_str(text)));
        parsed_query_deinit(&parsed);

        snprintf(text, sizeof text, "%s=%0*d", names[i], (int)VARVE_KEY_BYTES_MAX + 1, 0);
        ck_refused(text, PROBLEM_INVALID_PARAMETER, names[i]);
    }
}

TEST(page_has_defaults_for_its_limit_direction_and_item_form)
{
    struct parsed_query parsed;

    ck_ok(parse_page_query(&parsed, L("")));

    ck_assert_uint_eq(parsed.range.limit, LIMIT_RANGE_ITEMS_DEFAULT);
    ck_assert(!parsed.range.reverse && !parsed.range.keys_only &&
              parsed.range.encoding == VALUE_BASE64);
    parsed_query_deinit(&parsed);
}

TEST(page_takes_its_limit_direction_and_item_form_from_the_query)
{
    struct parsed_query parsed;

    ck_ok(parse_page_query(&parsed, L("limit=1000&reverse=true&keys_only=true&encoding=utf8")));
    ck_assert_uint_eq(parsed.range.limit, LIMIT_RANGE_ITEMS_MAX);
    ck_assert(parsed.range.reverse && parsed.range.keys_only &&
              parsed.range.encoding == VALUE_UTF8);
    parsed_query_deinit(&parsed);

    ck_ok(parse_page_query(&parsed, L("limit=1&reverse=false&keys_only=false&encoding=base64")));
    ck_assert_uint_eq(parsed.range.limit, 1);
    ck_assert(!parsed.range.reverse && !parsed.range.keys_only &&
              parsed.range.encoding == VALUE_BASE64);
    parsed_query_deinit(&parsed);
    parsed_query_deinit(&parsed); /* a second call is harmless */
}

/* Parses the query `first` and makes its cursor for the page after `last_key`. Then parses a second
 * query, made of the parameters `more` and that cursor, into `parsed`. */
static enum varve_status parse_next_page_query(struct parsed_query *parsed, const char *first,
                                               struct varve_slice last_key, const char *more)
{
    struct buf text = {0};
    ck_ok(parse_page_query(parsed, varve_slice_str(first)));
    ck_ok(buf_append_format(&text, "%s&cursor=", more));
    ck_ok(range_query_next_cursor(&parsed->range, last_key, /* is_prefix */ false, &text));
    parsed_query_deinit(parsed);
    struct varve_slice copy = {0};
    static uint8_t *kept; /* backs the returned slices until the next call */
    free(kept);
    kept = exact_copy(buf_slice(&text), &copy);
    buf_deinit(&text);
    return parse_page_query(parsed, copy);
}

static void ck_resumes(const char *first, struct varve_slice last_key, const char *more,
                       struct varve_slice start, struct varve_slice end)
{
    struct parsed_query parsed;
    ck_assert_msg(parse_next_page_query(&parsed, first, last_key, more) == VARVE_OK, "%s, %s: %s",
                  first, more, parsed.problem.detail);
    ck_bytes(parsed.range.start, start);
    ck_bytes(parsed.range.end, end);
    ck_assert(!parsed.range.is_empty);
    ck_assert_int_eq(parsed.range.reverse, strstr(first, "reverse=true") != NULL);
    parsed_query_deinit(&parsed);
}

/* Each line has the first query, the last key of its page, the parameters sent with the cursor,
 * and the start and end that then remain. The key right after "k" is "k\0". In reverse, the last
 * key becomes the exclusive end. */
TEST(cursor_continues_after_the_last_key_with_or_without_the_same_parameters)
{
    ck_resumes("", L("k"), "", L("k\0"), NO_BOUND);
    ck_resumes("start=a&end=z", L("k"), "", L("k\0"), L("z"));
    ck_resumes("start=a&end=z", L("k"), "start=a", L("k\0"), L("z"));
    ck_resumes("start=a&end=z", L("k"), "end64=eg", L("k\0"), L("z"));
    ck_resumes("start=a&end=z", L("k"), "start=a&end=z&reverse=false", L("k\0"), L("z"));
    ck_resumes("start=a&end=z&reverse=true", L("k"), "", L("a"), L("k"));
    ck_resumes("start=a&end=z&reverse=true", L("k"), "start=a&end=z&reverse=true", L("a"), L("k"));
    ck_resumes("prefix=user/", L("user/1"), "", L("user/1\0"), L("user0"));
    ck_resumes("prefix=user/", L("user/1"), "prefix=user/", L("user/1\0"), L("user0"));
    ck_resumes("prefix=user/", L("user/1"), "start=user/&end=user0", L("user/1\0"), L("user0"));
    ck_resumes("prefix=user/&reverse=true", L("user/1"), "prefix=user/", L("user/"), L("user/1"));
    ck_resumes("prefix=%ff&reverse=true", L("\xff\xff"), "prefix=%ff", L("\xff"), L("\xff\xff"));
    ck_resumes("", L("k"), "start=&end=", L("k\0"), NO_BOUND);
    ck_resumes("", L("k"), "limit=5&keys_only=true&encoding=utf8", L("k\0"), NO_BOUND);
}

TEST(cursor_is_refused_with_other_bounds_or_another_direction)
{
    static const struct {
        const char *first, *more; /* the query that made the cursor, and what is sent with it */
    } cases[] = {
        {"start=a&end=z", "start=b"},
        {"start=a&end=z", "end=y"},
        {"start=a&end=z", "start="},
        {"start=a&end=z", "end="},
        {"start=a&end=z", "reverse=true"},
        {"start=a&end=z", "prefix=a"},
        {"start=a&end=z", "prefix="},
        {"start=a&end=z&reverse=true", "start=b"},
        {"start=a&end=z&reverse=true", "end=y"},
        {"start=a&end=z&reverse=true", "reverse=false"},
        {"", "start=a"},
        {"", "end=z"},
        {"prefix=k", "prefix=k1"},
        {"prefix=k", "start=k&end=m"},
    };

    for (size_t i = 0; i < COUNT_OF(cases); i++) {
        struct parsed_query parsed;
        ck_assert_msg(parse_next_page_query(&parsed, cases[i].first, L("k"), cases[i].more) ==
                          VARVE_INVALID,
                      "%s, %s", cases[i].first, cases[i].more);
        ck_problem(&parsed.problem, PROBLEM_INVALID_CURSOR, NULL);
        parsed_query_deinit(&parsed);
    }
}

TEST(text_that_the_server_has_not_issued_is_refused_as_a_cursor)
{
    static const char *const texts[] = {"cursor=",       "cursor",      "cursor=x",  "cursor=AAAA",
                                        "cursor=%00%00", "cursor=null", "cursor=%20"};

    for (size_t i = 0; i < COUNT_OF(texts); i++)
        ck_refused(texts[i], PROBLEM_INVALID_CURSOR, NULL);
}

/* The second page begins after "k", but its cursor must still belong to the query that began at
 * "a". */
TEST(cursor_of_a_second_page_is_valid_with_the_original_parameters)
{
    struct parsed_query parsed;
    struct buf text = {0};
    ck_ok(parse_next_page_query(&parsed, "start=a&end=z", L("k"), ""));
    ck_ok(buf_append_format(&text, "start=a&end=z&cursor="));
    ck_ok(range_query_next_cursor(&parsed.range, L("m"), /* is_prefix */ false, &text));
    parsed_query_deinit(&parsed);

    ck_ok(parse_page_query(&parsed, buf_slice(&text)));

    ck_bytes(parsed.range.start, L("m\0")); /* the key right after "m" */
    ck_bytes(parsed.range.end, L("z"));
    parsed_query_deinit(&parsed);
    buf_deinit(&text);
}

/* The successor of a key is usually that key with a NUL appended, but this one would be too
 * long. */
TEST(page_after_a_key_of_maximum_length_starts_at_the_next_possible_key)
{
    uint8_t key[VARVE_KEY_BYTES_MAX];
    struct parsed_query parsed;

    /* After "kk...k" comes "kk...l". */
    memset(key, 'k', sizeof key);
    ck_ok(parse_next_page_query(&parsed, "", varve_slice_of(key, sizeof key), ""));
    key[sizeof key - 1]++;
    ck_bytes(parsed.range.start, varve_slice_of(key, sizeof key));
    parsed_query_deinit(&parsed);

    /* After "k\xff...\xff" comes "l". */
    memset(key + 1, 0xff, sizeof key - 1);
    ck_ok(parse_next_page_query(&parsed, "", varve_slice_of(key, sizeof key), ""));
    ck_text(parsed.range.start, "l");
    parsed_query_deinit(&parsed);

    /* Nothing comes after the greatest key, but in reverse all other keys do. */
    memset(key, 0xff, sizeof key);
    ck_ok(parse_next_page_query(&parsed, "", varve_slice_of(key, sizeof key), ""));
    ck_assert(parsed.range.is_empty);
    parsed_query_deinit(&parsed);
    ck_ok(parse_next_page_query(&parsed, "reverse=true", varve_slice_of(key, sizeof key), ""));
    ck_assert(!parsed.range.is_empty);
    ck_bytes(parsed.range.end, varve_slice_of(key, sizeof key));
    parsed_query_deinit(&parsed);
}

TEST(page_after_the_last_possible_key_of_a_range_is_empty)
{
    struct parsed_query parsed;

    ck_ok(parse_next_page_query(&parsed, "start=a&end=k%00", L("k"), ""));
    ck_assert(parsed.range.is_empty);
    parsed_query_deinit(&parsed);

    ck_ok(parse_next_page_query(&parsed, "start=a&end=b&reverse=true", L("a"), ""));
    ck_assert(parsed.range.is_empty);
    parsed_query_deinit(&parsed);
}
