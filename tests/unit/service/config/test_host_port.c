/* Tests the parsing of hosts, ports and origins, both in requests and in list settings. */
#include "service/config/host_port.h"

#include "support.h"

static struct host_port parsed(const char *text)
{
    struct host_port authority = {0};
    ck_assert_msg(host_port_parse(varve_slice_str(text), &authority), "%s is rejected", text);
    return authority;
}

/* A server without tokens trusts loopback hosts, so a name that merely resembles one must not
 * pass. */
TEST(authority_is_split_and_only_unambiguous_hosts_count_as_loopback)
{
    static const struct {
        const char *text, *host;
        uint16_t port; /* 0: none is given */
        enum host_kind { NAME, LOOPBACK_NAME, ADDRESS, LOOPBACK_ADDRESS } kind;
    } cases[] = {
        {"localhost", "localhost", 0, LOOPBACK_NAME},
        {"LocalHost:7070", "LocalHost", 7070, LOOPBACK_NAME},
        {"localhost.", "localhost.", 0, LOOPBACK_NAME},
        {"localhost:", "localhost", 0, LOOPBACK_NAME},
        {"127.0.0.1:65535", "127.0.0.1", 65535, LOOPBACK_ADDRESS},
        {"127.255.0.9", "127.255.0.9", 0, LOOPBACK_ADDRESS},
        {"[::1]", "::1", 0, LOOPBACK_ADDRESS},
        {"[0:0::1]:80", "0:0::1", 80, LOOPBACK_ADDRESS},
        {"[::ffff:127.0.0.1]", "::ffff:127.0.0.1", 0, LOOPBACK_ADDRESS},
        {"[::ffff:10.0.0.1]", "::ffff:10.0.0.1", 0, ADDRESS},
        {"0.0.0.0", "0.0.0.0", 0, ADDRESS},
        {"10.0.0.7:1", "10.0.0.7", 1, ADDRESS},
        {"[::]", "::", 0, ADDRESS},
        {"localhost.evil.example", "localhost.evil.example", 0, NAME},
        {"127.0.0.1.nip.io", "127.0.0.1.nip.io", 0, NAME},
        {"127.0.0.1.", "127.0.0.1.", 0, NAME},
        {"127.1", "127.1", 0, NAME},
        {"2130706433", "2130706433", 0, NAME},
        {"0x7f.0.0.1", "0x7f.0.0.1", 0, NAME},
        {"localhost..", "localhost..", 0, NAME},
        {"xlocalhost", "xlocalhost", 0, NAME},
        {"my_db-1~", "my_db-1~", 0, NAME},
    };

    for (size_t i = 0; i < COUNT_OF(cases); i++) {
        struct host_port authority = parsed(cases[i].text);
        ck_text(authority.host, cases[i].host);
        ck_assert_uint_eq(authority.port, cases[i].port);
        const enum host_kind kind = cases[i].kind;
        ck_assert_msg(authority.is_address == (kind == ADDRESS || kind == LOOPBACK_ADDRESS), "%s",
                      cases[i].text);
        ck_assert_msg(authority.is_loopback == (kind == LOOPBACK_NAME || kind == LOOPBACK_ADDRESS),
                      "%s", cases[i].text);
    }
}

TEST(text_that_is_not_a_host_with_an_optional_port_is_refused)
{
    static const char *const texts[] = {
        "",
        ":",
        ":80",
        "a:b",
        "a:80:90",
        "a:65536",
        "a:99999999999",
        "a:-1",
        "a: 80",
        "a b",
        "a/",
        "a?",
        "a#",
        "a,b",
        "user@localhost",
        "localhost:1@evil.example",
        "localhost@",
        "\\localhost",
        "::1",
        "[::1",
        "::1]",
        "[]",
        "[localhost]",
        "[127.0.0.1]",
        "[::1]x",
        "[::1]:x",
        "[::1%lo]",
        "[fe80::1%25eth0]",
        "caf\xc3\xa9",
        "[0000:0000:0000:0000:0000:0000:0000:0000:0000:0000:0000]",
    };

    for (size_t i = 0; i < COUNT_OF(texts); i++) {
        struct varve_slice text;
        uint8_t *copy = exact_copy(varve_slice_str(texts[i]), &text);
        struct host_port authority = {0};
        ck_assert_msg(!host_port_parse(text, &authority), "%s is accepted", texts[i]);
        free(copy);
    }
}

TEST(comparison_ignores_case_and_fills_in_the_default_port)
{
    struct host_port plain = parsed("a"), with = parsed("A:80"), other = parsed("a:81");
    struct host_port dotted = parsed("a.");

    ck_assert(host_port_equals(&plain, &with, /* default port */ 80));
    ck_assert(!host_port_equals(&plain, &with, /* default port */ 443));
    ck_assert(!host_port_equals(&with, &other, /* default port */ 80));
    ck_assert(!host_port_equals(&plain, &dotted, /* default port */ 80));
}

TEST(host_list_matches_whole_names_ignoring_case_port_and_final_dot)
{
    static const char list[] = "db.example, DB2 ,10.0.0.7,[fe80::7]";
    static const char *const listed[] = {"db.example", "DB.Example.", "db2:99", "10.0.0.7",
                                         "[FE80::7]"};
    static const char *const unlisted[] = {"example", "x.db.example", "db.example.evil", "db",
                                           "10.0.0.70"};
    ck_assert(host_list_is_valid(list));

    for (size_t i = 0; i < COUNT_OF(listed); i++) {
        struct host_port authority = parsed(listed[i]);
        ck_assert_msg(host_list_has(list, &authority), "%s", listed[i]);
    }
    for (size_t i = 0; i < COUNT_OF(unlisted); i++) {
        struct host_port authority = parsed(unlisted[i]);
        ck_assert_msg(!host_list_has(list, &authority), "%s", unlisted[i]);
        ck_assert(!host_list_has("", &authority));
    }
}

TEST(host_list_may_have_no_empty_entry_port_scheme_or_wildcard)
{
    static const char *const bad[] = {"", "a,", ",a", "a b", "a:80", "http://a", "*", "*.a", "::1"};
    for (size_t i = 0; i < COUNT_OF(bad); i++)
        ck_assert_msg(!host_list_is_valid(bad[i]), "%s", bad[i]);
}

TEST(origin_list_matches_only_the_exact_origin_ignoring_case)
{
    static const char list[] = "https://app.example, http://localhost:3000,moz-extension://a-b";
    static const char *const listed[] = {"https://app.example", "HTTPS://App.Example",
                                         "http://localhost:3000", "moz-extension://a-b"};
    static const char *const unlisted[] = {
        "",
        "null",
        "*",
        "http://app.example",
        "https://app.example:443",
        "https://app.example.",
        "https://app.example/",
        "https://app.example:8443",
        "https://app.example.evil.example",
        "https://x.app.example",
        "https://app.example, http://localhost:3000",
        "http://localhost:300",
        "http://localhost:30000",
        "http://localhost",
        "app.example",
    };
    ck_assert(origin_list_is_valid(list));

    for (size_t i = 0; i < COUNT_OF(listed); i++)
        ck_assert_msg(origin_list_has(list, varve_slice_str(listed[i])), "%s", listed[i]);
    for (size_t i = 0; i < COUNT_OF(unlisted); i++) {
        ck_assert_msg(!origin_list_has(list, varve_slice_str(unlisted[i])), "%s", unlisted[i]);
        ck_assert(!origin_list_has("", varve_slice_str(unlisted[i])));
    }
}

/* An entry with a wildcard, a path or the scheme's default port would never match. */
TEST(origin_list_may_have_only_origins_in_the_form_that_browsers_send)
{
    static const char *const bad[] = {
        "",          "null",           "*",           "https://*.example", "https://a/",
        "a.example", "https://a:443",  "http://a:80", "https://a/b",       "https://u@a",
        "://a",      "1http://a",      "https://",    "https://a,",        "https://a?b",
        "https:/a",  "ht tp://a.test",
    };

    for (size_t i = 0; i < COUNT_OF(bad); i++)
        ck_assert_msg(!origin_list_is_valid(bad[i]), "%s", bad[i]);
}
