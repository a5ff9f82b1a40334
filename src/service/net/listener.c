/*
 * With SO_REUSEPORT several sockets can share an address, one per event loop. But another varved of
 * the same user could then share it too and receive a part of the requests. So the address is first
 * bound without that option, which fails if any other process uses it.
 */
#include "service/net/listener.h"

#include <errno.h>
#include <fcntl.h>
#include <netdb.h>
#include <netinet/in.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

#include "service/net/systemd.h"

struct address {
    struct sockaddr_storage storage;
    socklen_t size;
    const char *text; /* borrowed: the configured address */
};

/* Identifies systemd's socket under any descriptor; 0: there is none. Written only while no event
 * loop runs. */
static ino_t inherited_inode;

static enum varve_status socket_error(struct varve_error *ret_error, const char *address)
{
    enum varve_status status = errno == EADDRINUSE ? VARVE_LOCKED : status_of_errno(errno);
    const char *advice = "";
    if (errno == EADDRINUSE)
        advice = "; ss -ltnp shows which program is using it";
    else if (errno == EADDRNOTAVAIL)
        advice = "; use an address of this machine";
    else if (errno == EACCES)
        advice = "; a port below 1024 needs CAP_NET_BIND_SERVICE";
    return error_set(ret_error, status, "cannot listen on %s: %s%s", address, strerror(errno),
                     advice);
}

/* Resolves the host into `address`. The caller sets address->text first. That text and `setting`,
 * the setting's name, appear in the error message. */
static enum varve_status resolve(const char *setting, const char *host, uint16_t port_number,
                                 struct address *address, struct varve_error *ret_error)
{
    struct addrinfo hints = {
        .ai_socktype = SOCK_STREAM,
        .ai_flags = AI_PASSIVE | AI_NUMERICSERV,
    };
    struct addrinfo *found = NULL;
    char port[8];
    snprintf(port, sizeof port, "%u", port_number);
    int failure = getaddrinfo(host, port, &hints, &found);
    if (failure != 0)
        return error_set(ret_error, VARVE_INVALID, "%s = %s: %s", setting, address->text,
                         gai_strerror(failure));
    memcpy(&address->storage, found->ai_addr, found->ai_addrlen);
    address->size = found->ai_addrlen;
    freeaddrinfo(found);
    return VARVE_OK;
}

void listener_fit_host_to_kernel(char host[CONFIG_TEXT_BYTES])
{
    if (strcmp(host, "::") != 0)
        return;
    const int fd = socket(AF_INET6, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (fd >= 0)
        close(fd);
    else if (errno == EAFNOSUPPORT)
        snprintf(host, CONFIG_TEXT_BYTES, "0.0.0.0");
}

/* Binds a socket, with SO_REUSEPORT if `shared`. Sets the port of `address` if it was 0. */
static enum varve_status bind_socket(struct address *address, bool shared, int *ret_fd,
                                     struct varve_error *ret_error)
{
    const int on = 1, off = 0;
    int fd = socket(address->storage.ss_family, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd < 0)
        return socket_error(ret_error, address->text);

    /* [::] includes the IPv4 addresses, whatever the system's default is. */
    const bool is_ipv6 = address->storage.ss_family == AF_INET6;
    if (setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on) != 0 ||
        (is_ipv6 && setsockopt(fd, IPPROTO_IPV6, IPV6_V6ONLY, &off, sizeof off) != 0) ||
        (shared && setsockopt(fd, SOL_SOCKET, SO_REUSEPORT, &on, sizeof on) != 0) ||
        bind(fd, (struct sockaddr *)&address->storage, address->size) != 0 ||
        getsockname(fd, (struct sockaddr *)&address->storage, &address->size) != 0) {
        enum varve_status status = socket_error(ret_error, address->text);
        close(fd);
        return status;
    }
    *ret_fd = fd;
    return VARVE_OK;
}

/* Opens `count` listening sockets that share `address`. After a failure the caller closes those
 * that are in `ret_fds`. */
static enum varve_status open_sockets(struct address *address, size_t count, int *ret_fds,
                                      struct varve_error *ret_error)
{
    /* First bind without SO_REUSEPORT. That fails if another varved has the address, which would
     * otherwise get a part of the connections. */
    int probe = -1;
    RETURN_UNLESS_OK(bind_socket(address, /* shared */ false, &probe, ret_error));
    close(probe);

    for (size_t i = 0; i < count; i++) {
        RETURN_UNLESS_OK(bind_socket(address, /* shared */ true, &ret_fds[i], ret_error));
        if (listen(ret_fds[i], LISTENER_BACKLOG) != 0)
            return socket_error(ret_error, address->text);
    }
    return VARVE_OK;
}

bool listener_is_exposed(int fd)
{
    struct sockaddr_storage storage = {0};
    socklen_t size = sizeof storage;
    if (getsockname(fd, (struct sockaddr *)&storage, &size) != 0)
        return true; /* unknown, so assume the worst */
    switch (storage.ss_family) {
    case AF_UNIX:
        return false;
    case AF_INET:
        return ntohl(((const struct sockaddr_in *)(const void *)&storage)->sin_addr.s_addr) >> 24 !=
               IN_LOOPBACKNET;
    case AF_INET6:
        return !IN6_IS_ADDR_LOOPBACK(
            &((const struct sockaddr_in6 *)(const void *)&storage)->sin6_addr);
    default:
        return true;
    }
}

bool listener_is_local(int fd)
{
    struct sockaddr_storage storage = {0};
    socklen_t size = sizeof storage;
    return getsockname(fd, (struct sockaddr *)&storage, &size) == 0 && storage.ss_family == AF_UNIX;
}

/* Checks the socket that systemd has passed, makes it non-blocking, and returns `count` descriptors
 * for it, one for each event loop. */
static enum varve_status share_inherited(const struct service_config *config, int inherited_count,
                                         size_t count, int *ret_fds, struct varve_error *ret_error)
{
    int inherited = SYSTEMD_FIRST_FD;
    if (inherited_count > 1)
        return error_set(ret_error, VARVE_INVALID,
                         "systemd passed %d sockets, but varved can use only one", inherited_count);
    if (!config_allows_others(config) && listener_is_exposed(inherited))
        return error_set(
            ret_error, VARVE_INVALID,
            "the inherited socket is not on a loopback address: set token_file, tls_cert_file and "
            "tls_key_file, or set insecure to listen without protection");

    struct stat info;
    int flags = fcntl(inherited, F_GETFL);
    if (flags < 0 || fcntl(inherited, F_SETFL, flags | O_NONBLOCK) != 0 ||
        fstat(inherited, &info) != 0)
        return socket_error(ret_error, "the inherited socket");
    inherited_inode = info.st_ino;

    for (size_t i = 0; i < count; i++) {
        /* A node keeps the original descriptor open, for listener_hand_on. */
        const bool uses_original = i == 0 && !config_is_node(config);
        ret_fds[i] = inherited;
        if (!uses_original)
            ret_fds[i] = fcntl(inherited, F_DUPFD_CLOEXEC, 0);
        if (ret_fds[i] < 0)
            return socket_error(ret_error, "the inherited socket");
    }
    return VARVE_OK;
}

/* Writes the socket's host and port for log messages, or a placeholder if it has none. */
static void describe_address(int fd, char ret_address[LISTENER_ADDRESS_BYTES])
{
    struct address address = {.size = sizeof address.storage};
    char host[LISTENER_ADDRESS_BYTES - 16] = "";
    char port[8] = "";
    if (getsockname(fd, (struct sockaddr *)&address.storage, &address.size) != 0 ||
        getnameinfo((struct sockaddr *)&address.storage, address.size, host, sizeof host, port,
                    sizeof port, NI_NUMERICHOST | NI_NUMERICSERV) != 0) {
        snprintf(ret_address, LISTENER_ADDRESS_BYTES, "an inherited socket");
        return;
    }
    bool brackets = address.storage.ss_family == AF_INET6;
    snprintf(ret_address, LISTENER_ADDRESS_BYTES, brackets ? "[%s]:%s" : "%s:%s", host, port);
}

/* If `status` is VARVE_OK, writes the sockets' address to `ret_address`; otherwise closes the
 * sockets. Returns `status`. */
static enum varve_status end_opening(enum varve_status status, size_t count, const int *fds,
                                     char ret_address[LISTENER_ADDRESS_BYTES])
{
    if (status == VARVE_OK)
        describe_address(fds[0], ret_address);
    for (size_t i = 0; status != VARVE_OK && i < count; i++) {
        if (fds[i] >= 0)
            close(fds[i]);
    }
    return status;
}

static enum varve_status open_address(const char *setting, const char *host, uint16_t port,
                                      const char *text, size_t count, int *ret_fds,
                                      struct varve_error *ret_error)
{
    struct address address = {.text = text};
    RETURN_UNLESS_OK(resolve(setting, host, port, &address, ret_error));
    return open_sockets(&address, count, ret_fds, ret_error);
}

enum varve_status listener_open(const struct service_config *config, size_t count, int *ret_fds,
                                char ret_address[LISTENER_ADDRESS_BYTES],
                                struct varve_error *ret_error)
{
    for (size_t i = 0; i < count; i++)
        ret_fds[i] = -1;

    /* A node keeps systemd's variables, because it may execute itself again (listener_hand_on). */
    const int inherited_count =
        systemd_socket_count(/* unset_environment */ !config_is_node(config));
    enum varve_status status;
    if (inherited_count > 0)
        status = share_inherited(config, inherited_count, count, ret_fds, ret_error);
    else
        status = open_address("listen", config->listen_host, config->listen_port, config->listen,
                              count, ret_fds, ret_error);
    return end_opening(status, count, ret_fds, ret_address);
}

bool listener_is_inherited(int fd)
{
    struct stat info;
    return fstat(fd, &info) == 0 && info.st_ino == inherited_inode;
}

void listener_close(int fd)
{
    /* A child has copies of all descriptors between fork and exec, which would keep listening. */
    if (!listener_is_inherited(fd))
        (void)shutdown(fd, SHUT_RDWR); /* cannot fail for a socket that listens */
    close(fd);
}

void listener_hand_on(void)
{
    if (systemd_socket_count(/* unset_environment */ false) > 0)
        (void)fcntl(SYSTEMD_FIRST_FD, F_SETFD, 0); /* cannot fail for an open descriptor */
}

enum varve_status listener_open_resp(const struct service_config *config, size_t count,
                                     int *ret_fds, char ret_address[LISTENER_ADDRESS_BYTES],
                                     struct varve_error *ret_error)
{
    for (size_t i = 0; i < count; i++)
        ret_fds[i] = -1;
    enum varve_status status = open_address("resp_listen", config->resp_host, config->resp_port,
                                            config->resp_listen, count, ret_fds, ret_error);
    return end_opening(status, count, ret_fds, ret_address);
}
