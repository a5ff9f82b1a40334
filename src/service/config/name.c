/*
 * Kubernetes sets these variables for a Service, with its name in upper case and _ for -:
 *
 *   NAME_SERVICE_HOST            address
 *   NAME_SERVICE_PORT[_PORTNAME] port
 *   NAME_PORT                    tcp://address:port, also udp and sctp
 *   NAME_PORT_port_TCP           tcp://address:port
 *   NAME_PORT_port_TCP_PROTO     tcp
 *   NAME_PORT_port_TCP_PORT      port
 *   NAME_PORT_port_TCP_ADDR      address
 */
#include "service/config/name.h"

#include <arpa/inet.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include "service/config/table.h"

#define NAME_BYTES 64u /* longer than any setting's name */
#define EDITS_MAX 2u   /* swapping two letters counts as two edits */
#define HOST_KEY "_SERVICE_HOST"
#define PORT_KEY "_SERVICE_PORT"

/* Similar names. */

/* Converts LOG-LEVEL, VARVE_LOG_LEVEL and --log-level to log_level. Returns false if the name is
 * too long. */
static bool normalize(const char *name, char *ret_name)
{
    name += strspn(name, "-");
    size_t size = strlen(name);
    if (size >= NAME_BYTES)
        return false;
    for (size_t i = 0; i <= size; i++) {
        char c = name[i] == '-' ? '_' : name[i];
        ret_name[i] = (char)(c >= 'A' && c <= 'Z' ? c - 'A' + 'a' : c);
    }
    if (strncmp(ret_name, "varve_", 6) == 0)
        memmove(ret_name, ret_name + 6, size - 6 + 1);
    return true;
}

static unsigned least_of(unsigned a, unsigned b, unsigned c)
{
    unsigned least = a < b ? a : b;
    return least < c ? least : c;
}

/* Returns the edit distance: how many letters must be inserted, deleted or replaced. */
static unsigned count_edits(const char *from, const char *to)
{
    unsigned row[NAME_BYTES + 1] = {0};
    size_t width = strlen(to);
    for (unsigned i = 0; i <= width; i++)
        row[i] = i;
    for (unsigned line = 1; from[line - 1] != '\0'; line++) {
        unsigned diagonal = row[0];
        row[0] = line;
        for (size_t i = 1; i <= width; i++) {
            unsigned above = row[i];
            row[i] = least_of(above + 1, row[i - 1] + 1, diagonal + (from[line - 1] != to[i - 1]));
            diagonal = above;
        }
    }
    return row[width];
}

const char *config_name_resembling(const char *name)
{
    char wanted[NAME_BYTES];
    const char *nearest = NULL;
    unsigned least = EDITS_MAX + 1;
    if (!normalize(name, wanted) || strlen(wanted) <= EDITS_MAX)
        return NULL;
    for (size_t i = 0; i < CONFIG_FIELD_COUNT; i++) {
        const char *known = config_fields[i].name;
        size_t size = strlen(wanted);
        /* A name without its last words, such as idle_timeout for idle_timeout_ms, counts as one
         * edit. */
        bool is_begun = strncmp(known, wanted, size) == 0 && known[size] == '_';
        unsigned edits = is_begun ? 1 : count_edits(wanted, known);
        if (edits < least) {
            least = edits;
            nearest = known;
        }
    }
    return nearest;
}

/* Variables of Kubernetes. */

static bool is_address(const char *text, size_t size)
{
    char host[INET6_ADDRSTRLEN];
    unsigned char bytes[sizeof(struct in6_addr)];
    if (size > 2 && text[0] == '[' && text[size - 1] == ']') {
        text++;
        size -= 2;
    }
    if (size >= sizeof host)
        return false;
    memcpy(host, text, size);
    host[size] = '\0';
    return inet_pton(AF_INET, host, bytes) == 1 || inet_pton(AF_INET6, host, bytes) == 1;
}

static bool is_port(const char *text)
{
    size_t digits = strspn(text, "0123456789");
    return digits >= 1 && digits <= 5 && text[digits] == '\0';
}

static const char *const protocols[][2] = {{"TCP", "tcp"}, {"UDP", "udp"}, {"SCTP", "sctp"}};
#define PROTOCOL_COUNT ARRAY_COUNT(protocols)

/* Returns whether the text has the form tcp://10.96.0.17:7070. */
static bool is_endpoint(const char *text)
{
    const char *host = strstr(text, "://"), *colon = strrchr(text, ':');
    bool is_known = false;
    for (size_t i = 0; host != NULL && i < PROTOCOL_COUNT; i++)
        is_known = is_known || (strlen(protocols[i][1]) == (size_t)(host - text) &&
                                strncmp(text, protocols[i][1], (size_t)(host - text)) == 0);
    return is_known && colon > host + 3 && is_address(host + 3, (size_t)(colon - host) - 3) &&
           is_port(colon + 1);
}

/* Returns the text after `prefix`, or NULL if `text` does not begin with it. */
static const char *skip(const char *text, const char *prefix)
{
    size_t size = strlen(prefix);
    return strncmp(text, prefix, size) == 0 ? text + size : NULL;
}

/* `rest` is the part of the variable after NAME_PORT: =value, or _7070_TCP_ADDR=value. */
static bool is_port_variable(const char *rest, const char *value)
{
    if (rest[0] == '=')
        return is_endpoint(value);
    size_t digits = rest[0] == '_' ? strspn(rest + 1, "0123456789") : 0;
    const char *protocol = digits > 0 ? skip(rest + 1 + digits, "_") : NULL;
    for (size_t i = 0; protocol != NULL && i < PROTOCOL_COUNT; i++) {
        const char *part = skip(protocol, protocols[i][0]);
        if (part == NULL)
            continue;
        if (part[0] == '=')
            return is_endpoint(value);
        if (skip(part, "_PROTO=") != NULL)
            return strcmp(value, protocols[i][1]) == 0;
        if (skip(part, "_PORT=") != NULL)
            return is_port(value);
        return skip(part, "_ADDR=") != NULL && is_address(value, strlen(value));
    }
    return false;
}

/*
 * Returns whether `environment` has an address in NAME_SERVICE_HOST, where NAME is the first `size`
 * bytes of `variable`.
 */
static bool has_host(const char *variable, size_t size, char *const *environment)
{
    for (; *environment != NULL; environment++) {
        const char *value = strncmp(*environment, variable, size) == 0
                                ? skip(*environment + size, HOST_KEY "=")
                                : NULL;
        if (value != NULL && is_address(value, strlen(value)))
            return true;
    }
    return false;
}

/* The name of a Service may itself contain words such as _PORT, so every position is tried. */
bool config_name_is_service_link(const char *variable, char *const *environment)
{
    const char *equals = strchr(variable, '=');
    for (const char *at = variable; equals != NULL && at < equals; at++) {
        const char *rest = NULL, *value = equals + 1;
        if (skip(at, HOST_KEY "=") != NULL && is_address(value, strlen(value)))
            return true;
        if ((rest = skip(at, PORT_KEY)) != NULL && (rest[0] == '=' || rest[0] == '_') &&
            is_port(value) && has_host(variable, (size_t)(at - variable), environment))
            return true;
        if ((rest = skip(at, "_PORT")) != NULL && is_port_variable(rest, value))
            return true;
    }
    return false;
}
