/* Addresses are parsed and compared by value, because each has many spellings. */
#include "os/loopback.h"

#include <arpa/inet.h>
#include <stdio.h>
#include <string.h>
#include <strings.h>

static bool ipv4_is_loopback(const uint8_t address[4])
{
    static const uint8_t wildcard[4];
    return address[0] == IN_LOOPBACKNET || memcmp(address, wildcard, sizeof wildcard) == 0;
}

bool host_is_loopback(const char *host)
{
    char text[INET6_ADDRSTRLEN];
    struct in6_addr ipv6;
    struct in_addr ipv4;
    if (host[0] == '[') {
        snprintf(text, sizeof text, "%.*s", (int)strcspn(host + 1, "]%"), host + 1);
        return inet_pton(AF_INET6, text, &ipv6) == 1 &&
               (IN6_IS_ADDR_LOOPBACK(&ipv6) || IN6_IS_ADDR_UNSPECIFIED(&ipv6) ||
                (IN6_IS_ADDR_V4MAPPED(&ipv6) && ipv4_is_loopback(&ipv6.s6_addr[12])));
    }
    size_t size = strcspn(host, ":/");
    if (size > 0 && host[size - 1] == '.')
        size--; /* ignore the trailing dot of a fully qualified name */
    snprintf(text, sizeof text, "%.*s", (int)size, host);
    /* inet_aton also accepts the short, octal and hexadecimal forms, as libcurl does. */
    if (size < sizeof text && inet_aton(text, &ipv4) != 0)
        return ipv4_is_loopback((const uint8_t *)&ipv4);
    return (size == 9 && strncasecmp(host, "localhost", size) == 0) ||
           (size > 10 && strncasecmp(host + size - 10, ".localhost", 10) == 0); /* RFC 6761 */
}
