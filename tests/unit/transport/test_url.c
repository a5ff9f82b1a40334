/* Parsing a server's address, and where a secret may go. These tests send no requests. */
#include <string.h>

#include "suite.h"
#include "transport/url.h"

static struct url parsed(const char *text)
{
    struct url url;
    ck_ok(url_parse(varve_slice_str(text), &url, NULL));
    return url;
}

static const struct {
    const char *name, *text, *authority, *host, *path;
    unsigned port;
} addresses[] = {
    {"no port", "http://db", "db", "db", "", 0},
    {"default port", "https://db:443/", "db:443", "db", "", 443},
    {"path", "http://db:7070/a/../b//", "db:7070", "db", "/a/../b", 7070},
    {"IPv6", "https://[::1]:1", "[::1]:1", "::1", "", 1},
    {"short IPv4", "http://127.1:65535", "127.1:65535", "127.0.0.1", "", 65535},
};

TEST_EACH(address_is_split_into_its_parts, row, addresses)
{
    const struct url url = parsed(row->text);

    ck_assert_str_eq(url.authority, row->authority);
    ck_assert_str_eq(url.host, row->host);
    ck_assert_str_eq(url_path(&url), row->path);
    ck_assert_uint_eq(url.port, row->port);
}

static const struct {
    const char *name, *text, *explanation;
} mistakes[] = {
    {"empty", "", "must begin with"},
    {"no scheme", "db:7070", "must begin with"},
    {"other scheme", "ftp://db", "must begin with"},
    {"only a scheme", "http://", "host is missing"},
    {"only a port", "http://:7070", "host is missing"},
    {"only a path", "https:///db", "host is missing"},
    {"port 0", "http://db:0", "invalid address"},
    {"large port", "http://db:65536", "invalid address"},
    {"open bracket", "http://[::1:1", "invalid address"},
    {"text after a loopback address", "http://127.0.0.1 .example", "invalid address"},
    {"password", "http://u:SECRET@db", "password"},
    {"query", "http://db/?token=SECRET", "query"},
};

TEST_EACH(malformed_address_is_explained_without_secrets, row, mistakes)
{
    struct url url;
    struct varve_error error = {0};

    ck_assert_int_eq(url_parse(varve_slice_str(row->text), &url, &error), VARVE_INVALID);

    ck_assert_ptr_nonnull(strstr(error.text, row->explanation));
    ck_assert_ptr_null(strstr(error.path, "SECRET"));
}

TEST(long_address_is_rejected_instead_of_truncated)
{
    char text[URL_BYTES] = "http://db/";
    memset(text + strlen(text), 'a', sizeof text - strlen(text));
    struct url url;

    ck_ok(url_parse(varve_slice_of(text, URL_BYTES - 1), &url, NULL));
    ck_assert_int_eq(url_parse(varve_slice_of(text, URL_BYTES), &url, NULL), VARVE_INVALID);
}

static const struct {
    const char *name;
    bool may_carry_secret;
} destinations[] = {
    {"https://db.example", true},
    {"http://localhost:1", true},
    {"http://LocalHost", true},
    {"http://localhost.", false},
    {"http://localhost%2e", false},
    {"http://app.LocalHost.", false},
    {"http://0x7f.1", true},
    {"http://0.0.0.0", true},
    {"http://[::ffff:127.0.0.1]", true},
    {"http://[::1%25lo]", true},
    {"http://db.example", false},
    {"http://128.0.0.1", false},
    {"http://[::2]", false},
    {"http://not-localhost", false},
    {"http://localhost.example", false},
    {"http://127.0.0.1.example", false},
    {"http://localhost%2eexample", false},
    {"http://db.example/localhost", false},
};

TEST_EACH(secret_goes_only_over_tls_or_to_this_machine, row, destinations)
{
    const struct url url = parsed(row->name);

    ck_assert_int_eq(url_may_carry_secret(&url, &url, /* insecure */ false), row->may_carry_secret);
    ck_assert(url_may_carry_secret(&url, &url, /* insecure */ true));
}

/* Depending on its version, libcurl removes the dot or asks a name server, which may respond with
 * any address. */
TEST(address_with_trailing_dot_is_local_only_if_libcurl_agrees)
{
    const struct url url = parsed("http://127.0.0.1.:7070");

    ck_assert_int_eq(url.is_loopback, strcmp(url.host, "127.0.0.1") == 0);
}

TEST(secret_is_not_downgraded_even_on_this_machine)
{
    const struct url plain = parsed("http://127.0.0.1:1"), tls = parsed("https://127.0.0.1:2");

    ck_assert(!url_may_carry_secret(&plain, &tls, /* insecure */ false));
    ck_assert(url_may_carry_secret(&tls, &plain, /* insecure */ false));
    ck_assert(url_may_carry_secret(&plain, &tls, /* insecure */ true));
}
