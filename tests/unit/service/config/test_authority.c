/* Tests the parsing of hosts, ports and origins, both in requests and in list settings. */
#include "service/config/authority.h"

#include "support.h"

static struct authority parsed(const char *text)
{
    struct authority authority = {0};
    ck_assert_msg(authority_parse(varve_slice_str(text), &authority), "%s is rejected", text);
    return authority;
}

TEST(hosts_and_ports)
{
    static const struct {
        const char *text, *host;
        uint16_t port;
        bool is_address, is_loopback;
    } cases[] = {
        {"localhost", "localhost", 0, false, true},
        {"LocalHost:7070", "LocalHost", 7070, false, true},
        {"localhost.", "localhost.", 0, false, true},
        {"localhost:", "localhost", 0, false, true},
        {"127.0.0.1:65535", "127.0.0.1", 65535, true, true},
        {"127.255.0.9", "127.255.0.9", 0, true, true},
        {"[::1]", "::1", 0, true, true},
        {"[0:0::1]:80", "0:0::1", 80, true, true},
        {"[::ffff:127.0.0.1]", "::ffff:127.0.0.1", 0, true, true},
        {"[::ffff:10.0.0.1]", "::ffff:10.0.0.1", 0, true, false},
        {"0.0.0.0", "0.0.0.0", 0, true, false},
        {"10.0.0.7:1", "10.0.0.7", 1, true, false},
        {"[::]", "::", 0, true, false},
        {"localhost.evil.example", "localhost.evil.example", 0, false, false},
        {"127.0.0.1.nip.io", "127.0.0.1.nip.io", 0, false, false},
        {"127.0.0.1.", "127.0.0.1.", 0, false, false},
        {"127.1", "127.1", 0, false, false},
        {"2130706433", "2130706433", 0, false, false},
        {"0x7f.0.0.1", "0x7f.0.0.1", 0, false, false},
        {"localhost..", "localhost..", 0, false, false},
        {"xlocalhost", "xlocalhost", 0, false, false},
        {"my_db-1~", "my_db-1~", 0, false, false},
    };
    for (size_t i = 0; i < COUNT_OF(cases); i++) {
        struct authority authority = parsed(cases[i].text);
        ck_text(authority.host, cases[i].host);
        ck_assert_uint_eq(authority.port, cases[i].port);
        ck_assert_msg(authority.is_address == cases[i].is_address &&
                          authority.is_loopback == cases[i].is_loopback,
                      "%s", cases[i].text);
    }
}

TEST(invalid_authorities)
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
        struct authority authority = {0};
        ck_assert_msg(!authority_parse(text, &authority), "%s is accepted", texts[i]);
        free(copy);
    }
}

TEST(ports_by_default)
{
    struct authority plain = parsed("a"), with = parsed("A:80"), other = parsed("a:81");
    struct authority dotted = parsed("a.");
    ck_assert(authority_equals(&plain, &with, 80));
    ck_assert(!authority_equals(&plain, &with, 443));
    ck_assert(!authority_equals(&with, &other, 80));
    ck_assert(!authority_equals(&plain, &dotted, 80));
}

TEST(lists_of_hosts)
{
    static const char list[] = "db.example, DB2 ,10.0.0.7,[fe80::7]";
    static const char *const in[] = {"db.example", "DB.Example.", "db2:99", "10.0.0.7",
                                     "[FE80::7]"};
    static const char *const out[] = {"example", "x.db.example", "db.example.evil", "db",
                                      "10.0.0.70"};
    ck_assert(host_list_is_valid(list));
    for (size_t i = 0; i < COUNT_OF(in); i++) {
        struct authority authority = parsed(in[i]);
        ck_assert_msg(host_list_has(list, &authority), "%s", in[i]);
    }
    for (size_t i = 0; i < COUNT_OF(out); i++) {
        struct authority authority = parsed(out[i]);
        ck_assert_msg(!host_list_has(list, &authority), "%s", out[i]);
        ck_assert(!host_list_has("", &authority));
    }
    static const char *const bad[] = {"", "a,", ",a", "a b", "a:80", "http://a", "*", "*.a", "::1"};
    for (size_t i = 0; i < COUNT_OF(bad); i++)
        ck_assert_msg(!host_list_is_valid(bad[i]), "%s", bad[i]);
}

TEST(lists_of_origins)
{
    static const char list[] = "https://app.example, http://localhost:3000,moz-extension://a-b";
    static const char *const in[] = {"https://app.example", "HTTPS://App.Example",
                                     "http://localhost:3000", "moz-extension://a-b"};
    static const char *const out[] = {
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
    for (size_t i = 0; i < COUNT_OF(in); i++)
        ck_assert_msg(origin_list_has(list, varve_slice_str(in[i])), "%s", in[i]);
    for (size_t i = 0; i < COUNT_OF(out); i++) {
        ck_assert_msg(!origin_list_has(list, varve_slice_str(out[i])), "%s", out[i]);
        ck_assert(!origin_list_has("", varve_slice_str(out[i])));
    }
    static const char *const bad[] = {
        "",          "null",           "*",           "https://*.example", "https://a/",
        "a.example", "https://a:443",  "http://a:80", "https://a/b",       "https://u@a",
        "://a",      "1http://a",      "https://",    "https://a,",        "https://a?b",
        "https:/a",  "ht tp://a.test",
    };
    for (size_t i = 0; i < COUNT_OF(bad); i++)
        ck_assert_msg(!origin_list_is_valid(bad[i]), "%s", bad[i]);
}
