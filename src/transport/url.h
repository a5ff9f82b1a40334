/*
 * transport/url.h: the address of an HTTP server, and the rule for where a credential may go.
 * Thread safe.
 */
#ifndef TRANSPORT_URL_H
#define TRANSPORT_URL_H

#include <stdint.h>

#include <varve/slice.h>

#include "base/status.h"

#define URL_BYTES 1024u
#define URL_HOST_BYTES 256u

/* http[s]://HOST[:PORT][/PATH]. It contains no pointers, so assignment copies it. */
struct url {
    char text[URL_BYTES];                             /* as written, without trailing slashes */
    char authority[URL_HOST_BYTES + sizeof ":65535"]; /* HOST[:PORT], as written */
    char host[URL_HOST_BYTES]; /* the host that libcurl connects to, without brackets */
    uint16_t port;             /* 0 if the URL has none */
    bool has_tls;
    bool is_loopback; /* `host` is this machine; that includes 0.0.0.0 and [::] */
};

/* Returns VARVE_INVALID, without quoting `text`, if it has a password, a query, or a fragment. */
MUST_CHECK enum varve_status url_check_no_secret(struct varve_slice text,
                                                 struct varve_error *ret_error);

/* Parses a server's address. Returns VARVE_INVALID if it is malformed or fails url_check_no_secret,
 * or VARVE_NO_MEMORY. `ret_error` may be NULL. */
MUST_CHECK enum varve_status url_parse(struct varve_slice text, struct url *ret_url,
                                       struct varve_error *ret_error);

/* Returns the path as written, which is empty or begins with a slash. */
const char *url_path(const struct url *url);

/* Returns whether a secret may be sent to `url`: if it is encrypted, if it stays on this machine,
 * or if the user has set `insecure`. `source` is the URL that the user configured and that led to
 * `url`, for example through a slot map, or else `url` itself. If `source` is encrypted, plain HTTP
 * is not allowed even on this machine, where any user may be listening. */
bool url_may_carry_secret(const struct url *url, const struct url *source, bool insecure);

#endif
