/*
 * A token comes as Bearer (RFC 6750) or as the password of Basic (RFC 7617); any other scheme
 * counts as a missing token. No part of a token is ever written to an error response or to the log.
 */
#include "service/message/access_control.h"

#include <stdio.h>
#include <string.h>
#include <strings.h>

#include "base/minmax.h"
#include "os/utc.h"
#include "service/config/host_port.h"
#include "service/message/request_target.h"
#include "json/base64.h"

/* Returns the WWW-Authenticate value for a 403. It names the missing scope if `scopes` is exactly
 * one of read, write and admin. */
static const char *insufficient_challenge(unsigned scopes)
{
#define INSUFFICIENT(scope) PROBLEM_CHALLENGE ", error=\"insufficient_scope\", scope=\"" scope "\""
    switch (scopes) {
    case TOKEN_READ:
        return INSUFFICIENT("read");
    case TOKEN_WRITE:
        return INSUFFICIENT("write");
    case TOKEN_ADMIN:
        return INSUFFICIENT("admin");
    default:
        return PROBLEM_CHALLENGE ", error=\"insufficient_scope\"";
    }
#undef INSUFFICIENT
}

static enum varve_status refuse(struct problem *ret_problem, enum problem_code code,
                                const char *challenge, const char *detail)
{
    enum varve_status status = problem_set(ret_problem, code, "%s", detail);
    ret_problem->challenge = challenge;
    return status;
}

/* Returns the credentials in an Authorization field of the form "<scheme> <credentials>". The
 * result is empty if `field` is NULL or has another scheme. */
static struct varve_slice find_credentials(const struct header *field, const char *scheme)
{
    if (field == NULL)
        return (struct varve_slice){0};

    const struct varve_slice value = field->value;
    size_t size = strlen(scheme);
    if (value.size < size || strncasecmp((const char *)value.data, scheme, size) != 0 ||
        (value.size > size && value.data[size] != ' ' && value.data[size] != '\t'))
        return (struct varve_slice){0};
    return slice_trim(slice_skip(value, size));
}

/* Returns the password of "user:password", or an empty slice if there is no colon. */
static struct varve_slice find_password(struct varve_slice pair)
{
    const uint8_t *colon = pair.size > 0 ? memchr(pair.data, ':', pair.size) : NULL;
    return colon != NULL ? slice_skip(pair, (size_t)(colon - pair.data) + 1)
                         : (struct varve_slice){0};
}

enum varve_status access_identify(const struct token_list *tokens, const struct fields *fields,
                                  const struct token **ret_token, struct problem *ret_problem)
{
    *ret_token = NULL;
    if (tokens == NULL)
        return VARVE_OK;

    const struct header *field = fields_find(fields, FIELD_AUTHORIZATION);
    struct varve_slice text = find_credentials(field, "Bearer");
    struct buf pair = {0}; /* "user:password" */
    if (text.size == 0) {
        /* Without Bearer, the token may be the password of Basic. Invalid base64 leaves `pair`
         * empty, and so counts as a missing token. */
        if (base64_decode(find_credentials(field, "Basic"), &pair) == VARVE_NO_MEMORY)
            return problem_set_status(ret_problem, VARVE_NO_MEMORY);
        text = find_password(buf_slice(&pair));
    }
    if (text.size > 0)
        *ret_token = token_list_find(tokens, text);
    buf_deinit(&pair);

    if (text.size == 0)
        return access_ask_for_token(ret_problem);
    if (*ret_token == NULL)
        return access_refuse_token(/* expires_at_ms */ 0, ret_problem);
    return VARVE_OK;
}

enum varve_status access_identify_by_query(const struct token_list *tokens, struct varve_slice text,
                                           const struct token **ret_token,
                                           struct problem *ret_problem)
{
    *ret_token = token_list_find(tokens, text);
    if (*ret_token == NULL)
        return access_refuse_token(/* expires_at_ms */ 0, ret_problem);

    /* URLs end up in the history of browsers and in the logs of proxies. */
    if ((*ret_token)->scopes != TOKEN_READ)
        return refuse(ret_problem, PROBLEM_INSUFFICIENT_SCOPE, insufficient_challenge(0),
                      "a token in the query must have only the read scope");
    return VARVE_OK;
}

enum varve_status access_ask_for_token(struct problem *ret_problem)
{
    return refuse(
        ret_problem, PROBLEM_UNAUTHORIZED, PROBLEM_CHALLENGE,
        "send a token in Authorization: Bearer, or as the password in Basic authentication");
}

bool access_may_offer_basic(const struct fields *fields)
{
    const struct header *agent = fields_find(fields, FIELD_USER_AGENT);
    return agent == NULL || !slice_begins(agent->value, varve_slice_str("Mozilla/"));
}

enum varve_status access_refuse_token(uint64_t expires_at_ms, struct problem *ret_problem)
{
    char time[UTC_TEXT_BYTES], detail[32 + sizeof time] = "the token is unknown";
    if (token_expiry_has_passed(expires_at_ms))
        snprintf(detail, sizeof detail, "the token expired at %s", utc_format(expires_at_ms, time));
    return refuse(ret_problem, PROBLEM_INVALID_TOKEN, PROBLEM_CHALLENGE ", error=\"invalid_token\"",
                  detail);
}

enum varve_status access_require(const struct access *access, unsigned scopes,
                                 struct problem *ret_problem)
{
    if ((access->scopes & scopes) != 0)
        return VARVE_OK;

    /* The rest only words the refusal. Where a narrow scope is enough, it is named first, so that
     * nobody hands out admin just for backups, or read just for monitoring. */
    if (scopes == (TOKEN_ADMIN | TOKEN_BACKUP))
        return refuse(ret_problem, PROBLEM_INSUFFICIENT_SCOPE, insufficient_challenge(TOKEN_ADMIN),
                      "token must have the backup or admin scope");
    if (scopes == (TOKEN_READ | TOKEN_METRICS))
        return refuse(ret_problem, PROBLEM_INSUFFICIENT_SCOPE, insufficient_challenge(TOKEN_READ),
                      "token must have the metrics or read scope");

    /* Only varve's own programs use the scopes backup and peer, so leave them out of the message if
     * another scope would do. */
    const unsigned usual = scopes & ~(unsigned)(TOKEN_BACKUP | TOKEN_PEER);
    if (usual != 0)
        scopes = usual;
    char detail[96];
    snprintf(detail, sizeof detail, "token must have the %s scope",
             scopes == (TOKEN_READ | TOKEN_WRITE) ? "read or write" : token_scopes_text(scopes));
    return refuse(ret_problem, PROBLEM_INSUFFICIENT_SCOPE, insufficient_challenge(scopes), detail);
}

/*
 * Requests of web pages. Browsers send the origin of the page in Origin for requests to other
 * origins. They also send Sec-Fetch-Site, which says how the page's origin relates to this server,
 * even where Origin is omitted: for images, scripts, forms and links. Pages cannot change these
 * fields.
 *
 * After DNS rebinding the browser believes that page and server have the same origin. Only Host
 * still has the page's own name. So Host is checked, unless the request needs a token, which such a
 * page does not have. The server cannot tell its own names from an attacker's, so they must be
 * listed in server_names. That includes names without a dot (`http://varve:7070`), because whoever
 * runs the local network may point them anywhere. An IP address cannot be rebound, so it is
 * accepted as Host if `insecure` is set, or if the path needs no token.
 */

#define SHOWN_BYTES 128 /* error messages quote at most this much of a field's value */

static struct varve_slice field_value(const struct browser_request *request, enum field field)
{
    const struct header *header = fields_find(request->fields, field);
    return header != NULL ? slice_trim(header->value) : (struct varve_slice){0};
}

static int shown_size(struct varve_slice text)
{
    return (int)min_u64(text.size, SHOWN_BYTES);
}

/*
 * Sets `ret_host` from the Host field or from an absolute request target. If both are present they
 * must agree (RFC 9112 section 3.2). The host is empty if an HTTP/1.0 request has neither.
 */
static enum varve_status find_host(const struct browser_request *request,
                                   struct host_port *ret_host, struct problem *ret_problem)
{
    struct varve_slice text = field_value(request, FIELD_HOST);
    struct varve_slice target = target_authority(request->target);
    struct host_port host = {0};
    if (text.size > 0 && !host_port_parse(text, &host))
        return problem_set(ret_problem, PROBLEM_BAD_FRAMING, "Host must have the form host[:port]");
    *ret_host = host;
    if (target.data == NULL) /* the usual case: the target is only a path */
        return VARVE_OK;

    if (!host_port_parse(target, ret_host))
        return problem_set(ret_problem, PROBLEM_BAD_FRAMING,
                           "the host in the request target must have the form host[:port]");
    const uint16_t default_port = config_has_tls(request->config) ? 443 : 80;
    if (text.size > 0 && !host_port_equals(ret_host, &host, default_port))
        return problem_set(ret_problem, PROBLEM_BAD_FRAMING,
                           "Host and the request target name different servers");
    return VARVE_OK;
}

/* Returns whether Host goes unchecked. Tokens make the check needless, and a proxy passes on a name
 * that the server need not know. With `insecure`, the operator asks for it by listing names. */
static bool accepts_any_host(const struct browser_request *request)
{
    return request->has_tokens ||
           (request->config->insecure && request->config->server_names[0] == '\0');
}

/* Returns whether the settings give the server this name. Other nodes use the one in peer_url. */
static bool is_own_name(const struct service_config *config, const struct host_port *host)
{
    if (host_list_has(config->server_names, host))
        return true;

    struct host_port own = {0};
    return host_port_parse(target_authority(varve_slice_str(config->peer_url)), &own) &&
           host_port_same_host(&own, host);
}

/* Refuses a Host that is not known to mean this server. That defeats DNS rebinding, where a foreign
 * web page has its own name resolve to this server's address. */
static enum varve_status check_host(const struct browser_request *request,
                                    const struct host_port *host, struct problem *ret_problem)
{
    if (host->is_loopback || host->host.size == 0 || request->is_local_socket ||
        accepts_any_host(request) || is_own_name(request->config, host))
        return VARVE_OK;

    /* An IP address cannot be rebound. It is accepted wherever requests from other machines are
     * expected: with `insecure`, or for a path that needs no token. */
    if (host->is_address && (request->config->insecure || request->is_open))
        return VARVE_OK;
    return problem_set(ret_problem, PROBLEM_UNKNOWN_HOST,
                       "\"%.*s\" is not a known name of this server; if it should be, add it to "
                       "the server_names setting",
                       shown_size(host->host), (const char *)host->host.data);
}

/* Returns whether the origin is this server itself, or a proxy in front of it. */
static bool is_own_origin(const struct browser_request *request, struct varve_slice text,
                          const struct host_port *host)
{
    struct origin origin = {0};
    return origin_parse(text, &origin) && origin.default_port != 0 &&
           (!config_has_tls(request->config) || origin.default_port == 443) &&
           host_port_equals(&origin.address, host, origin.default_port);
}

/* Returns whether Referer names a page whose origin is listed. A page can leave that field out, but
 * cannot name another origin in it. */
static bool has_listed_referer(const struct browser_request *request)
{
    const struct varve_slice url = field_value(request, FIELD_REFERER);
    const struct varve_slice host = target_authority(url);
    if (host.size == 0)
        return false;
    const struct varve_slice origin =
        varve_slice_of(url.data, (size_t)(host.data - url.data) + host.size);
    return origin_list_has(request->config->cors_origins, origin);
}

/* Refuses a request that a browser sends for a web page of another origin, unless the setting
 * cors_origins lists that origin, or the path may be linked to. `host` is the request's Host. */
static enum varve_status check_origin(const struct browser_request *request,
                                      const struct host_port *host, struct problem *ret_problem)
{
    struct varve_slice origin = field_value(request, FIELD_ORIGIN);
    struct varve_slice site = field_value(request, FIELD_SEC_FETCH_SITE);
    if (field_set_has(request->fields->set, FIELD_ORIGIN)) {
        if (origin_list_has(request->config->cors_origins, origin))
            return VARVE_OK;
        if (!is_own_origin(request, origin, host))
            return problem_set(ret_problem, PROBLEM_FOREIGN_ORIGIN,
                               "origin \"%.*s\" is not listed in the cors_origins setting",
                               shown_size(origin), (const char *)origin.data);
    }

    /* Images and links send no Origin, so the page is known only by its Referer. */
    if (request->may_be_embedded && has_listed_referer(request))
        return VARVE_OK;

    /* The user has followed a link, and the response becomes a whole page, not a frame. */
    if (request->may_be_linked &&
        slice_is_any_case(field_value(request, FIELD_SEC_FETCH_MODE), "navigate") &&
        slice_is_any_case(field_value(request, FIELD_SEC_FETCH_DEST), "document"))
        return VARVE_OK;

    /* Sec-Fetch-Site reveals a foreign page even without Origin. "same-site" is foreign too: it
     * means another subdomain or port. */
    if (slice_is_any_case(site, "cross-site") || slice_is_any_case(site, "same-site"))
        return problem_set(ret_problem, PROBLEM_FOREIGN_ORIGIN,
                           "the request comes from a web page on a different origin; to allow it, "
                           "add that origin to the cors_origins setting");
    return VARVE_OK;
}

enum varve_status browser_check(const struct browser_request *request, struct problem *ret_problem)
{
    struct host_port host = {0};
    RETURN_UNLESS_OK(find_host(request, &host, ret_problem));
    RETURN_UNLESS_OK(check_host(request, &host, ret_problem));

    /* Without these two fields, nothing shows that a web page has sent the request. */
    if ((request->fields->set & (FIELD_BIT(FIELD_ORIGIN) | FIELD_BIT(FIELD_SEC_FETCH_SITE))) == 0)
        return VARVE_OK;
    return check_origin(request, &host, ret_problem);
}

enum varve_status browser_check_anonymous(const struct browser_request *request,
                                          struct problem *ret_problem)
{
    /* Check again as if there were no tokens, because with them any Host has been accepted.
     * `is_open` keeps IP addresses allowed. */
    struct browser_request without_tokens = *request;
    without_tokens.has_tokens = false;
    without_tokens.is_open = true;
    if (browser_check(&without_tokens, ret_problem) == VARVE_OK)
        return VARVE_OK;

    /* Respond with 401 instead of 421: a client that has a password sends it only after a 401. */
    return refuse(
        ret_problem, PROBLEM_UNAUTHORIZED, PROBLEM_CHALLENGE,
        "send a token; for anonymous reads, the server_names setting must list this Host");
}
