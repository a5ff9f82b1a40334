/* The lists of If-Match and If-None-Match: valid and malformed ones, and what they match. */
#include "support.h"

#include "service/message/header_values.h"

TEST(entity_tag_is_the_revision_with_a_suffix_for_json_forms)
{
    char text[ENTITY_TAG_BYTES];
    entity_tag_format(42, ENTITY_RAW, text);
    ck_assert_str_eq(text, "\"42\"");
    entity_tag_format(42, ENTITY_JSON, text);
    ck_assert_str_eq(text, "\"42-json\"");
    entity_tag_format(UINT64_MAX, ENTITY_UTF8, text);
    ck_assert_str_eq(text, "\"18446744073709551615-utf8\"");
}

TEST(tag_is_listed_if_the_list_has_it_weakly_or_strongly_or_is_a_star)
{
    static const struct {
        const char *list;
        bool listed; /* whether the list matches the tag "42" */
    } cases[] = {
        {"\"42\"", true},        {"W/\"42\"", true},           {"*", true},
        {" * ", true},           {"\"1\", \"42\"", true},      {"\"1\",\"42\",", true},
        {", ,\"42\"", true},     {"\"a,b\"\t,\t\"42\"", true}, {"\"43\"", false},
        {"\"42-json\"", false},  {"\"4\", \"2\"", false},      {"\"\"", false},
        {"\"\xc3\xa9\"", false},
    };

    for (size_t i = 0; i < COUNT_OF(cases); i++) {
        bool listed = !cases[i].listed; /* so that the call must set it */
        ck_assert_msg(entity_tag_is_listed(varve_slice_str(cases[i].list), "\"42\"", &listed), "%s",
                      cases[i].list);
        ck_assert_msg(listed == cases[i].listed, "%s", cases[i].list);
    }
}

TEST(malformed_list_of_tags_is_refused)
{
    static const char *const lists[] = {
        "",         " ",         ",",         "42",       "\"42",    "42\"",    "w/\"42\"",
        "W/42",     "W/ \"42\"", "W/",        "\"42\" x", "\"4 2\"", "\"42\"*", "\"42\" \"43\"",
        "*, \"4\"", "\"42\", x", "\"4\x7f\"", "\"42\";a",
    };

    for (size_t i = 0; i < COUNT_OF(lists); i++) {
        bool listed = true;
        struct varve_slice copy = {0};
        uint8_t *bytes = exact_copy(varve_slice_str(lists[i]), &copy);
        struct entity_tags tags = {0};
        ck_assert_msg(!entity_tag_is_listed(copy, "\"42\"", &listed), "%s", lists[i]);
        ck_status(entity_tags_add(&tags, copy, /* is_match */ true), VARVE_INVALID);
        entity_tags_deinit(&tags);
        free(bytes);
    }
}

static void ck_tags(const char *list, bool any, size_t count, const uint64_t *revisions)
{
    struct entity_tags tags = {0};
    ck_ok(entity_tags_add(&tags, varve_slice_str(list), /* is_match */ true));
    ck_assert_msg(tags.given && tags.any == any, "%s", list);
    ck_assert_msg(tags.revisions.size == count * sizeof(uint64_t), "%s", list);
    if (count > 0)
        ck_assert_int_eq(memcmp(tags.revisions.data, revisions, tags.revisions.size), 0);
    entity_tags_deinit(&tags);
}

TEST(star_stands_for_any_revision)
{
    ck_tags("*", /* any */ true, /* count */ 0, NULL);
    ck_tags(" * ", /* any */ true, /* count */ 0, NULL);
}

#define ck_names_revisions(list, ...)                                                              \
    ck_tags(list, /* any */ false, COUNT_OF(((uint64_t[]){__VA_ARGS__})), (uint64_t[]){__VA_ARGS__})

TEST(strong_tags_name_their_revisions_whatever_their_representation)
{
    ck_names_revisions("\"42\"", 42);
    ck_names_revisions("\"42-json\"", 42);

    /* A proxy that compresses a response may append the coding to its tag. */
    ck_names_revisions("\"42-gzip\", \"7-json-br\"", 42, 7);

    /* Weak tags, foreign tags and empty elements are skipped. */
    ck_names_revisions("\"42-utf8\", W/\"5\", \"x\", \"7\",, \"18446744073709551615\" ,", 42, 7,
                       UINT64_MAX);
}

/* These lists are well formed, so they are not refused. They merely match nothing. */
TEST(weak_tag_or_one_that_the_server_never_issues_names_no_revision)
{
    static const char *const lists[] = {
        "\"0\"",      "\"042\"",     "W/\"42\"",
        "\"\"",       "\"42-\"",     "\"-json\"",
        "\"42-jso\"", "\"42-JSON\"", "\"42-json-utf8\"",
        "\"x42\"",    "\"+42\"",     "\"18446744073709551616\"",
        "\"0-json\"",
    };

    for (size_t i = 0; i < COUNT_OF(lists); i++)
        ck_tags(lists[i], /* any */ false, /* count */ 0, NULL);
}

/* `is_match` is true for If-Match, which RFC 9110 compares strongly. */
TEST(weak_tag_counts_for_if_none_match_but_not_for_if_match)
{
    struct entity_tags tags = {0};

    ck_ok(entity_tags_add(&tags, varve_slice_str("W/\"42-json\", \"7\""), /* is_match */ true));
    ck_assert(tags.has_weak && entity_tags_have(&tags, 7) && !entity_tags_have(&tags, 42));
    entity_tags_deinit(&tags);

    ck_ok(entity_tags_add(&tags, varve_slice_str("W/\"42-json\", \"7\""), /* is_match */ false));
    ck_assert(!tags.has_weak && entity_tags_have(&tags, 7) && entity_tags_have(&tags, 42));
    ck_assert(!entity_tags_have(&tags, 8));
    entity_tags_deinit(&tags);

    ck_ok(entity_tags_add(&tags, varve_slice_str("*"), /* is_match */ true));
    ck_assert(entity_tags_have(&tags, 42));
    entity_tags_deinit(&tags);
}

TEST(repeated_field_may_add_tags_but_no_star_or_empty_list)
{
    static const struct {
        const char *first, *second;
        bool is_accepted;
    } cases[] = {
        {"\"1\"", "\"2\"", true}, {"\"1\"", "*", false}, {"*", "\"1\"", false},
        {"*", "*", false},        {"\"1\"", "", false},
    };

    for (size_t i = 0; i < COUNT_OF(cases); i++) {
        struct entity_tags tags = {0};
        ck_ok(entity_tags_add(&tags, varve_slice_str(cases[i].first), /* is_match */ true));
        enum varve_status status =
            entity_tags_add(&tags, varve_slice_str(cases[i].second), /* is_match */ true);
        ck_status(status, cases[i].is_accepted ? VARVE_OK : VARVE_INVALID);
        entity_tags_deinit(&tags);
    }
}
