/*
 * Only the usual dotted form of an IPv4 address is accepted, because browsers convert all other
 * forms to it. A trailing dot marks the root of DNS, so `localhost.` is localhost. Origins that
 * differ by a trailing dot are distinct, as they are in browsers.
 */
#include "service/config/host_port.h"

#include <arpa/inet.h>
#include <netinet/in.h>
#include <string.h>
#include <strings.h>

#include "base/slice.h"

#define ADDRESS_BYTES 46u /* the longest IPv6 address and its NUL */
#define PORT_MAX 65535u

static bool same_text(struct varve_slice a, struct varve_slice b)
{
    return a.size == b.size && strncasecmp((const char *)a.data, (const char *)b.data, a.size) == 0;
}

static struct varve_slice without_last_dot(struct varve_slice name)
{
    if (name.size > 1 && name.data[name.size - 1] == '.')
        name.size--;
    return name;
}

static bool is_name(struct varve_slice text)
{
    static const bool in_name[256] = {
        ['0' ... '9'] = true, ['A' ... 'Z'] = true, ['a' ... 'z'] = true, ['-'] = true,
        ['.'] = true,         ['_'] = true,         ['~'] = true,
    };
    for (size_t i = 0; i < text.size; i++) {
        if (!in_name[text.data[i]])
            return false;
    }
    return text.size > 0;
}

/* Parses the ":port" after a host. If `text` is empty or only ":", the port is 0. */
static bool parse_port(struct varve_slice text, uint16_t *ret_port)
{
    uint32_t port = 0;
    if (text.size > 0 && text.data[0] != ':')
        return false;
    for (size_t i = 1; i < text.size; i++) {
        if (text.data[i] < '0' || text.data[i] > '9')
            return false;
        port = port * 10 + (uint32_t)(text.data[i] - '0');
        if (port > PORT_MAX)
            return false;
    }
    *ret_port = (uint16_t)port;
    return true;
}

/* Sets `is_address` and `is_loopback` from `address->host`; both begin as false. `bracketed` says
 * that the host was in brackets, and so has to be an IPv6 address. */
static void classify_host(struct host_port *address, bool bracketed)
{
    char text[ADDRESS_BYTES];
    struct in_addr v4 = {0};
    struct in6_addr v6 = {0};
    if (address->host.size >= sizeof text || address->host.size == 0)
        return; /* too long for an address or localhost, or empty */

    /* Without brackets, only what begins with a digit can be an address. */
    if (!bracketed && (address->host.data[0] < '0' || address->host.data[0] > '9')) {
        address->is_loopback =
            same_text(without_last_dot(address->host), varve_slice_str("localhost"));
        return;
    }
    if (!bracketed && slice_is(address->host, "127.0.0.1")) {
        address->is_address = address->is_loopback = true; /* the usual case needs no parser */
        return;
    }

    memcpy(text, address->host.data, address->host.size);
    text[address->host.size] = '\0';
    if (bracketed) {
        address->is_address = inet_pton(AF_INET6, text, &v6) == 1;
        address->is_loopback = address->is_address &&
                               (IN6_IS_ADDR_LOOPBACK(&v6) ||
                                (IN6_IS_ADDR_V4MAPPED(&v6) && v6.s6_addr[12] == IN_LOOPBACKNET));
    } else {
        address->is_address = inet_pton(AF_INET, text, &v4) == 1;
        address->is_loopback = address->is_address && ntohl(v4.s_addr) >> 24 == IN_LOOPBACKNET;
    }
}

bool host_port_parse(struct varve_slice text, struct host_port *ret_address)
{
    struct host_port address = {0};
    bool bracketed = text.size > 0 && text.data[0] == '[';
    const char after_host = bracketed ? ']' : ':';
    const uint8_t *end = text.size > 0 ? memchr(text.data, after_host, text.size) : NULL;
    size_t size = end != NULL ? (size_t)(end - text.data) : text.size;
    if (bracketed && end == NULL)
        return false;

    /* The brackets around an IPv6 address belong neither to the host nor to the port. */
    const size_t bracket_bytes = bracketed ? 1 : 0;
    address.host = varve_slice_of(text.data + bracket_bytes, size - bracket_bytes);
    size += bracket_bytes;
    if (!parse_port(varve_slice_of(text.data + size, text.size - size), &address.port))
        return false;

    /* The host has to be an IP address, or a name without brackets. */
    classify_host(&address, bracketed);
    if (!address.is_address && (bracketed || !is_name(address.host)))
        return false;
    *ret_address = address;
    return true;
}

bool host_port_equals(const struct host_port *a, const struct host_port *b, uint16_t default_port)
{
    uint16_t port_a = a->port != 0 ? a->port : default_port;
    uint16_t port_b = b->port != 0 ? b->port : default_port;
    return port_a == port_b && same_text(a->host, b->host);
}

bool host_port_same_host(const struct host_port *a, const struct host_port *b)
{
    return same_text(without_last_dot(a->host), without_last_dot(b->host));
}

/* Returns whether `text` is the scheme of a URL (RFC 3986). */
static bool is_scheme(struct varve_slice text)
{
    for (size_t i = 0; i < text.size; i++) {
        const uint8_t c = text.data[i];
        const bool is_letter = (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z');
        const bool may_follow_letter = c == '+' || c == '-' || c == '.' || (c >= '0' && c <= '9');
        if (!is_letter && (i == 0 || !may_follow_letter))
            return false;
    }
    return text.size > 0;
}

bool origin_parse(struct varve_slice text, struct origin *ret_origin)
{
    static const char mark[] = "://";
    const uint8_t *at = text.size > 0 ? memmem(text.data, text.size, mark, strlen(mark)) : NULL;
    if (at == NULL)
        return false;
    size_t size = (size_t)(at - text.data);
    struct origin origin = {.scheme = varve_slice_of(text.data, size)};
    if (same_text(origin.scheme, varve_slice_str("http")))
        origin.default_port = 80;
    else if (same_text(origin.scheme, varve_slice_str("https")))
        origin.default_port = 443;
    size += strlen(mark);
    if (!is_scheme(origin.scheme) ||
        !host_port_parse(varve_slice_of(text.data + size, text.size - size), &origin.address))
        return false;
    *ret_origin = origin;
    return true;
}

bool host_list_is_valid(const char *list)
{
    struct varve_slice rest = varve_slice_str(list), part = {0};
    while (slice_take_part(&rest, HOST_PORT_LIST_SEPARATOR, &part)) {
        struct host_port address = {0};
        if (!host_port_parse(part, &address) || address.port != 0)
            return false;
    }
    return true;
}

bool host_list_has(const char *list, const struct host_port *address)
{
    struct varve_slice rest = varve_slice_str(list), part = {0};
    while (slice_take_part(&rest, HOST_PORT_LIST_SEPARATOR, &part)) {
        struct host_port listed = {0};
        if (host_port_parse(part, &listed) && host_port_same_host(&listed, address))
            return true;
    }
    return false;
}

/* An origin with the default port of its scheme is invalid: browsers omit that port, so it would
 * never match. */
bool origin_list_is_valid(const char *list)
{
    struct varve_slice rest = varve_slice_str(list), part = {0};
    while (slice_take_part(&rest, HOST_PORT_LIST_SEPARATOR, &part)) {
        struct origin origin = {0};
        if (!origin_parse(part, &origin) ||
            (origin.address.port != 0 && origin.address.port == origin.default_port))
            return false;
    }
    return true;
}

bool origin_list_has(const char *list, struct varve_slice origin)
{
    struct varve_slice rest = varve_slice_str(list), part = {0};
    while (slice_take_part(&rest, HOST_PORT_LIST_SEPARATOR, &part)) {
        if (part.size > 0 && same_text(part, origin))
            return true;
    }
    return false;
}
