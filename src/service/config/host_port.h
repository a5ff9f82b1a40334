/*
 * service/config/host_port.h: parses host[:port] as in Host, Origin and absolute request targets,
 * and the lists of hosts and origins in settings. Comparisons ignore case; no name is resolved.
 * Thread safe.
 */
#ifndef SERVICE_CONFIG_HOST_PORT_H
#define SERVICE_CONFIG_HOST_PORT_H

#include <stdint.h>

#include <varve/slice.h>

struct host_port {
    struct varve_slice host; /* borrowed; an IPv6 address without its brackets */
    uint16_t port;           /* 0: not given */
    bool is_address;         /* IPv4 or IPv6, not a name */
    bool is_loopback;        /* a loopback address or localhost */
};

/*
 * Parses host[:port]. Returns false if the text is malformed, for example if it is empty, begins
 * with "user@" or continues after the port.
 */
bool host_port_parse(struct varve_slice text, struct host_port *ret_address);

/* Returns whether both have the same host and port. `default_port` is the port if none is given. */
bool host_port_equals(const struct host_port *a, const struct host_port *b, uint16_t default_port);

/* Returns whether both have the same host, whatever their ports. A final dot is ignored. */
bool host_port_same_host(const struct host_port *a, const struct host_port *b);

/* "http://host[:port]", as browsers send it: scheme and host, and the port only if it is not the
 * default port of the scheme. */
struct origin {
    struct varve_slice scheme;
    struct host_port address;
    uint16_t default_port; /* the scheme's default port; 0 if unknown */
};
/* Parses scheme://host[:port]. Returns false if the text is malformed, which includes the origin
 * "null". */
bool origin_parse(struct varve_slice text, struct origin *ret_origin);

/* Comma-separated lists in settings. */
#define HOST_PORT_LIST_SEPARATOR ','
bool host_list_is_valid(const char *list);
bool host_list_has(const char *list, const struct host_port *address);
bool origin_list_is_valid(const char *list);
bool origin_list_has(const char *list, struct varve_slice origin);

#endif
