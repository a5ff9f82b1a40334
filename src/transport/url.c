/* libcurl parses the URL, so the host that we judge is the one that it will connect to. */
#include "transport/url.h"

#include <arpa/inet.h>
#include <curl/curl.h>
#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include "base/slice.h"

static bool ipv4_is_loopback(const uint8_t address[4])
{
    static const uint8_t wildcard[4];
    return address[0] == IN_LOOPBACKNET || memcmp(address, wildcard, sizeof wildcard) == 0;
}

/* Returns whether `host` is this machine. libcurl has already converted the short, octal, and
 * hexadecimal forms of an IPv4 address. What it leaves alone goes to a name server. */
static bool host_is_loopback(const char *host)
{
    struct in6_addr ipv6;
    uint8_t ipv4[4];
    if (inet_pton(AF_INET, host, ipv4) == 1)
        return ipv4_is_loopback(ipv4);
    if (inet_pton(AF_INET6, host, &ipv6) == 1)
        return IN6_IS_ADDR_LOOPBACK(&ipv6) || IN6_IS_ADDR_UNSPECIFIED(&ipv6) ||
               (IN6_IS_ADDR_V4MAPPED(&ipv6) && ipv4_is_loopback(&ipv6.s6_addr[12]));

    /* libcurl itself resolves "localhost", and since 7.85 the names below it (RFC 6761). With a
     * trailing dot, they may go to a name server, which could return any address. */
    const char *dot = strrchr(host, '.');
    const bool knows_subdomains = curl_version_info(CURLVERSION_NOW)->version_num >= 0x075500;
    return strcasecmp(dot != NULL && knows_subdomains ? dot + 1 : host, "localhost") == 0;
}

/* Sets the host and the port of `url` from its text. */
static CURLUcode read_host_and_port(struct url *url)
{
    CURLU *parsed = curl_url();
    if (parsed == NULL)
        return CURLUE_OUT_OF_MEMORY;

    char *host = NULL, *port = NULL;
    CURLUcode code = curl_url_set(parsed, CURLUPART_URL, url->text, 0);
    if (code == CURLUE_OK)
        code = curl_url_get(parsed, CURLUPART_HOST, &host, 0);
    if (code == CURLUE_OK) {
        const char *name = host[0] == '[' ? host + 1 : host;
        snprintf(url->host, sizeof url->host, "%.*s", (int)strcspn(name, "]"), name);
        code = curl_url_get(parsed, CURLUPART_PORT, &port, 0);
    }
    if (code == CURLUE_OK) {
        url->port = (uint16_t)strtoul(port, NULL, 10);
        code = url->port != 0 ? CURLUE_OK : CURLUE_BAD_PORT_NUMBER;
    }
    curl_free(host);
    curl_free(port);
    curl_url_cleanup(parsed);
    return code == CURLUE_NO_PORT ? CURLUE_OK : code;
}

/* Returns what follows the scheme, which the caller has checked. */
static const char *after_scheme(const struct url *url)
{
    return url->text + strlen(url->has_tls ? "https://" : "http://");
}

enum varve_status url_check_no_secret(struct varve_slice text, struct varve_error *ret_error)
{
    for (size_t i = 0; i < text.size; i++)
        if (text.data[i] == '@' || text.data[i] == '?' || text.data[i] == '#')
            return error_set(ret_error, VARVE_INVALID,
                             "a server's address must not contain a query or a password");
    return VARVE_OK;
}

enum varve_status url_parse(struct varve_slice text, struct url *ret_url,
                            struct varve_error *ret_error)
{
    struct url *url = ret_url;
    *url = (struct url){.has_tls = slice_begins(text, varve_slice_str("https://"))};
    snprintf(url->text, sizeof url->text, "%.*s", (int)text.size, (const char *)text.data);
    RETURN_UNLESS_OK(url_check_no_secret(text, ret_error));
    if (strlen(url->text) != text.size)
        return error_set(ret_error, VARVE_INVALID,
                         "a server's address must be a string of at most %u bytes", URL_BYTES - 1);

    /* libcurl would guess a missing scheme, and would take the path of http:///a for the host. */
    if (!url->has_tls && !slice_begins(text, varve_slice_str("http://")))
        return error_set_path(ret_error, VARVE_INVALID, url->text,
                              "a server's address must begin with http:// or https://");
    const char *authority = after_scheme(url);
    const size_t size = strcspn(authority, "/");
    if (size == 0 || authority[0] == ':')
        return error_set_path(ret_error, VARVE_INVALID, url->text, "the host is missing");
    if (size >= sizeof url->host)
        return error_set_path(ret_error, VARVE_INVALID, url->text, "the host is too long");
    memcpy(url->authority, authority, size);

    const CURLUcode code = read_host_and_port(url);
    if (code == CURLUE_OUT_OF_MEMORY)
        return error_no_memory(ret_error);
    if (code != CURLUE_OK)
        return error_set_path(ret_error, VARVE_INVALID, url->text, "invalid address: %s",
                              curl_url_strerror(code));
    url->is_loopback = host_is_loopback(url->host);

    /* Each request target begins with a slash. */
    while (url->text[text.size - 1] == '/')
        url->text[--text.size] = '\0';
    return VARVE_OK;
}

const char *url_path(const struct url *url)
{
    return after_scheme(url) + strlen(url->authority);
}

bool url_may_carry_secret(const struct url *url, const struct url *source, bool insecure)
{
    return insecure || url->has_tls || (url->is_loopback && !source->has_tls);
}
