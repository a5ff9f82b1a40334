/* Nothing is cached, so a file that appears later is found. */
#include "os/system.h"

#include <arpa/inet.h>
#include <errno.h>
#include <libgen.h>
#include <stdio.h>
#include <string.h>
#include <strings.h>
#include <sys/auxv.h>
#include <unistd.h>

static bool ipv4_is_loopback(const uint8_t address[4])
{
    static const uint8_t wildcard[4];
    return address[0] == IN_LOOPBACKNET || memcmp(address, wildcard, sizeof wildcard) == 0;
}

/* Addresses are parsed and compared by value, because each has many spellings. */
bool host_is_loopback(const char *host)
{
    char text[INET6_ADDRSTRLEN];
    struct in6_addr ipv6;
    struct in_addr ipv4;
    if (host[0] == '[') { /* an IPv6 address, which may have a zone after % */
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

    /* "localhost" and all names below it mean this machine (RFC 6761). */
    const size_t suffix = strlen(".localhost");
    return (size == strlen("localhost") && strncasecmp(host, "localhost", size) == 0) ||
           (size > suffix && strncasecmp(host + size - suffix, ".localhost", suffix) == 0);
}

bool system_find_own_program(char ret_path[PATH_MAX])
{
    /* The archive's launcher starts the dynamic loader as a program, so the kernel has mapped no
     * interpreter, and /proc/self/exe is the loader. The launcher's path is then in argv[0]. */
    if (getauxval(AT_BASE) == 0 && program_invocation_name[0] == '/')
        return snprintf(ret_path, PATH_MAX, "%s", program_invocation_name) < PATH_MAX;

    const ssize_t size = readlink("/proc/self/exe", ret_path, PATH_MAX);
    if (size <= 0 || size == PATH_MAX)
        return false;
    ret_path[size] = '\0';
    return true;
}

bool system_find_sibling(const char *relative_path, char ret_path[PATH_MAX])
{
    char own[PATH_MAX];
    return system_find_own_program(own) &&
           snprintf(ret_path, PATH_MAX, "%s/%s", dirname(own), relative_path) < PATH_MAX &&
           access(ret_path, X_OK) == 0;
}

const char *system_find_cas(void)
{
    static const char *const paths[] = {
        "/etc/ssl/certs/ca-certificates.crt",                /* Debian, Arch, Alpine, NixOS */
        "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem", /* Fedora, RHEL, Amazon Linux */
        "/etc/ssl/ca-bundle.pem",                            /* SUSE */
        "/etc/ssl/cert.pem",                                 /* OpenSSL's own default */
        NULL,
    };

    const char *const *path = paths;
    while (*path != NULL && access(*path, R_OK) != 0)
        path++;
    return *path;
}
