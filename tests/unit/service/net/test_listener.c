/* Tests that the address [::] serves IPv4 on any machine, as the container image relies on. */
#include "service/net/listener.h"

#include <errno.h>
#include <stdio.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "support.h"

static int ipv6_error; /* with which sockets of IPv6 fail; 0: they work */

/* Takes the place of the C library's function. A socket of IPv4 stands in for one of IPv6, which
 * this machine may really lack. */
int socket(int domain, int type, int protocol)
{
    if (domain == AF_INET6 && ipv6_error != 0) {
        errno = ipv6_error;
        return -1;
    }
    return (int)syscall(SYS_socket, AF_INET, type, protocol);
}

static const struct fitting {
    const char *name;
    int ipv6_error;
    const char *host, *expected;
} fittings[] = {
    {"the kernel has IPv6", 0, "::", "::"},
    {"the kernel lacks IPv6", EAFNOSUPPORT, "::", "0.0.0.0"},
    {"a certain address of IPv6 is wanted", EAFNOSUPPORT, "::1", "::1"},
    {"no descriptor is free", EMFILE, "::", "::"},
};

TEST_EACH(all_addresses_mean_those_of_ipv4_only_on_a_kernel_without_ipv6, fitting, fittings)
{
    char host[CONFIG_TEXT_BYTES];
    snprintf(host, sizeof host, "%s", fitting->host);
    ipv6_error = fitting->ipv6_error;

    listener_fit_host_to_kernel(host);

    ipv6_error = 0;
    ck_assert_str_eq(host, fitting->expected);
}
