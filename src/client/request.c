/*
 * libcurl itself repeats a request if a reused connection turns out to be closed. The server may
 * have received the first request, so writes must not be repeated: on_begin aborts the repeat, and
 * the write's outcome is unknown. This file repeats a request only if nothing was done: at the next
 * node at once, and at the same nodes if one of them says when to try again.
 */
#include "client/request.h"

#include <jansson.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include "base/minmax.h"
#include "base/slice.h"
#include "base/utf8.h"
#include "os/pipe_guard.h"
#include "os/process.h"
#include "os/sync.h"
#include "os/system.h"
#include "json/base64.h"

#define CONNECTIONS_MAX 64L                  /* that stay open: there is one for each group */
#define HEADER_BYTES_MAX ((size_t)300 << 10) /* of a response; libcurl 8.3 has the same limit */

enum varve_status request_fail(struct varve_client *client, enum varve_status status,
                               const char *format, ...)
{
    struct varve_client_failure *failure = &client->failure;
    va_list args;
    va_start(args, format);
    vsnprintf(failure->text, sizeof failure->text, format, args);
    va_end(args);
    failure->status = status;
    return status_raise(status);
}

enum varve_status request_no_memory(struct varve_client *client)
{
    return request_fail(client, VARVE_NO_MEMORY, "out of memory");
}

bool url_may_carry_secret(const char *url, bool insecure)
{
    return insecure || strncmp(url, "https://", 8) == 0 || host_is_loopback(strstr(url, "//") + 2);
}

/* Returns what is wrong with a server's address, or NULL. */
static const char *url_check(const struct varve_client *client, const char *url)
{
    if (strncmp(url, "http://", 7) != 0 && strncmp(url, "https://", 8) != 0)
        return "a server's address must begin with http:// or https://";
    if (strchr(":/", *(strstr(url, "//") + 2)) != NULL)
        return "the host is missing";
    if (client->authorization.size > 0 && !url_may_carry_secret(url, client->insecure))
        return "the token would go to another machine unencrypted; use https://, or set insecure";
    return NULL;
}

enum varve_status nodes_add(struct nodes *nodes, const struct varve_client *client,
                            const char *text, struct varve_error *ret_error)
{
    struct buf *urls = &nodes->urls;
    if (strpbrk(text, "?#@") != NULL) /* the text may hold a secret, so the error leaves it out */
        return error_set(ret_error, VARVE_INVALID,
                         "a server's address must not contain a query or a password");
    for (struct varve_slice rest = varve_slice_str(text), part; slice_take_part(&rest, ',', &part);
         nodes->count++) {
        const size_t from = urls->size;
        if (buf_append_slice(urls, part) != VARVE_OK || buf_append_byte(urls, 0) != VARVE_OK)
            return error_no_memory(ret_error);
        const char *url = (const char *)urls->data + from, *wrong = url_check(client, url);
        if (wrong != NULL)
            return error_set_path(ret_error, VARVE_INVALID, url, "%s", wrong);
        while (urls->data[urls->size - 2] == '/')
            urls->data[--urls->size - 1] = 0;
    }
    return VARVE_OK;
}

const char *nodes_url(const struct nodes *nodes)
{
    return (const char *)nodes->urls.data + nodes->at;
}

void nodes_advance(struct nodes *nodes)
{
    nodes->at += strlen(nodes_url(nodes)) + 1;
    nodes->at %= nodes->urls.size;
}

struct attempt {
    struct varve_client *client;
    struct request *request;
    unsigned begun_count;
    curl_off_t moved; /* bytes transferred in both directions, and when that number last changed */
    uint64_t moved_ms;
    char own_error[64]; /* why a callback has ended the request */
    char error[CURL_ERROR_SIZE];
};

static int on_begin(void *context, char *to_ip, char *from_ip, int to_port, int from_port)
{
    struct attempt *attempt = context;
    (void)to_ip, (void)from_ip, (void)to_port, (void)from_port;
    attempt->request->begun = true;
    if (attempt->begun_count++ == 0 || !attempt->request->writes)
        return CURL_PREREQFUNC_OK;
    snprintf(attempt->own_error, sizeof attempt->own_error, "the server closed the connection");
    return CURL_PREREQFUNC_ABORT;
}

#define SLOW_LINK_BYTES_PER_MS 32u
#define BUFFERED_BYTES_MAX (8u << 20)

/* Aborts a request that has transferred no data for client->timeout_ms, unless `may_take_long` is
 * set. A fixed limit for the whole request would be too short for large values. */
static int on_progress(void *context, curl_off_t down_total, curl_off_t down, curl_off_t up_total,
                       curl_off_t up)
{
    struct attempt *attempt = context;
    const struct varve_client *client = attempt->client;
    (void)down_total, (void)up_total;
    if (down + up != attempt->moved) {
        attempt->moved = down + up;
        attempt->moved_ms = monotonic_ms();
    }
    const struct request *request = attempt->request;
    uint32_t timeout_ms = request->wait_ms != 0 ? request->wait_ms : client->timeout_ms;

    /* What counts as sent may still be in the buffers of a slow link, where no progress shows. */
    if (down == 0)
        timeout_ms = (uint32_t)min_u64(timeout_ms + min_u64((uint64_t)up, BUFFERED_BYTES_MAX) /
                                                        SLOW_LINK_BYTES_PER_MS,
                                       UINT32_MAX);

    if (request->stop_requested != NULL && atomic_load(request->stop_requested))
        return 1;
    if (request->may_take_long || monotonic_ms() - attempt->moved_ms < timeout_ms)
        return 0;
    snprintf(attempt->own_error, sizeof attempt->own_error, "no data was transferred for %u ms",
             timeout_ms);
    return 1;
}

/* Keeps a line of the response's header. libcurl does that itself only since version 7.84. */
static size_t on_header(char *data, size_t one, size_t size, void *context)
{
    struct attempt *attempt = context;
    struct buf *lines = &attempt->client->header_lines;
    struct varve_slice line = varve_slice_of(data, strnlen(data, size));
    (void)one;

    /* A status line discards what came before: 100 Continue, or a proxy's response to CONNECT. */
    if (slice_begins(line, varve_slice_str("HTTP/")))
        buf_clear(lines);
    if (lines->size + size > HEADER_BYTES_MAX) {
        snprintf(attempt->own_error, sizeof attempt->own_error,
                 "the response's header is too long");
        return 0;
    }

    while (line.size > 0 && strchr(" \t\r\n", line.data[line.size - 1]) != NULL)
        line.size--;
    if (buf_reserve(lines, line.size + 1) != VARVE_OK) {
        snprintf(attempt->own_error, sizeof attempt->own_error, "out of memory");
        return 0;
    }
    *slice_copy(lines->data + lines->size, line) = '\0';
    lines->size += line.size + 1;
    return size;
}

const char *request_header(const struct varve_client *client, const char *name)
{
    const struct buf *lines = &client->header_lines;
    const size_t name_size = strlen(name);
    for (size_t at = 0; at < lines->size;) {
        const char *line = (const char *)lines->data + at;
        if (strncasecmp(line, name, name_size) == 0 && line[name_size] == ':') {
            const char *value = line + name_size + 1;
            return value + strspn(value, " \t");
        }
        at += strlen(line) + 1;
    }
    return NULL;
}

static size_t on_body(char *data, size_t one, size_t size, void *context)
{
    struct attempt *attempt = context;
    struct request *request = attempt->request;
    struct buf *response = &attempt->client->response;
    long http_status = 0;
    (void)one;
    curl_easy_getinfo(attempt->client->curl, CURLINFO_RESPONSE_CODE, &http_status);
    request->has_part = request->part != NULL && http_status == 200;
    if (request->has_part)
        request->part_status = request->part(request->context, varve_slice_of(data, size));
    else if (response->size + size > REQUEST_BODY_BYTES_MAX)
        request->part_status = status_raise(VARVE_TOO_LARGE);
    else
        request->part_status = buf_append(response, data, size);
    return request->part_status == VARVE_OK ? size : 0;
}

static enum varve_status status_of(int http_status, const char *code, bool try_again)
{
    if (strcmp(code, "outcome_unknown") == 0)
        return VARVE_OUTCOME_UNKNOWN;
    if (strcmp(code, "read_only") == 0)
        return VARVE_READ_ONLY;
    if (strcmp(code, "corruption") == 0)
        return VARVE_CORRUPT;
    if (strcmp(code, "not_found") == 0)
        return VARVE_NOT_FOUND;
    if (strcmp(code, "conflict") == 0)
        return VARVE_EXISTS;
    if (strcmp(code, "history_gone") == 0)
        return VARVE_HISTORY_GONE;
    if (strcmp(code, "history_changed") == 0)
        return VARVE_HISTORY_CHANGED;

    switch (http_status) {
    case 412:
        return VARVE_CONFLICT;
    case 413:
        return VARVE_TOO_LARGE;
    case 507:
        return VARVE_NO_SPACE;
    default:
        if (try_again || http_status == 503)
            return VARVE_BUSY;
        return http_status >= 500 ? VARVE_IO : VARVE_INVALID;
    }
}

/* Parses the problem document of an error response (RFC 9457), if there is one. */
static void read_problem(struct varve_client *client)
{
    struct varve_client_failure *failure = &client->failure;
    const char *code = NULL, *title = NULL, *detail = NULL;
    json_int_t revision = 0;
    json_t *problem = json_loadb((const char *)client->response.data, client->response.size,
                                 JSON_ALLOW_NUL, NULL);
    if (problem != NULL &&
        json_unpack(problem, "{s?s, s?s, s?s, s?I}", "code", &code, "title", &title, "detail",
                    &detail, "current_revision", &revision) == 0) {
        snprintf(failure->code, sizeof failure->code, "%s", code != NULL ? code : "");
        if (detail != NULL)
            snprintf(failure->text, sizeof failure->text, "%s", detail);
        else if (title != NULL)
            snprintf(failure->text, sizeof failure->text, "%s", title);
        failure->revision = revision > 0 ? (uint64_t)revision : 0;
    }
    json_decref(problem);
}

/* Whether a server error comes from a proxy, which may have passed the request on before it failed.
 * varved gives each of its errors a code, and never sends 502 or 504. */
static bool is_proxy_error(const struct varve_client_failure *failure)
{
    return failure->http_status == 502 || failure->http_status == 504 ||
           (failure->http_status >= 500 && failure->code[0] == '\0');
}

/* Evaluates the response. Sets `*ret_wait_ms` if the server says that trying again may help. */
static enum varve_status read_response(struct varve_client *client, struct request *request,
                                       uint64_t *ret_wait_ms)
{
    struct varve_client_failure *failure = &client->failure;
    const char *revision = request_header(client, "X-Varve-Revision");
    const char *wait = request_header(client, "Retry-After");
    long http_status = 0;
    curl_easy_getinfo(client->curl, CURLINFO_RESPONSE_CODE, &http_status);
    failure->http_status = (int)http_status;
    request->revision = revision != NULL ? strtoull(revision, NULL, 10) : 0;
    if (http_status >= 200 && http_status < 300)
        return VARVE_OK;

    snprintf(failure->text, sizeof failure->text, "the server responded with HTTP status %ld",
             http_status);
    read_problem(client);
    if (request->writes && is_proxy_error(failure))
        return request_fail(client, VARVE_OUTCOME_UNKNOWN,
                            "%s: HTTP status %ld did not come from varved, so the write may or may "
                            "not have happened",
                            nodes_url(client->nodes), http_status);

    const uint64_t wait_s = wait != NULL ? strtoull(wait, NULL, 10) : 0;
    *ret_wait_ms = (wait_s < UINT32_MAX ? wait_s : UINT32_MAX) * 1000;
    failure->status = status_of(failure->http_status, failure->code, wait != NULL);
    return status_raise(failure->status);
}

/* Returns the most precise text for a failure of libcurl. */
static const char *reason_of(const struct attempt *attempt, CURLcode result)
{
    if (attempt->own_error[0] != '\0')
        return attempt->own_error;
    return attempt->error[0] != '\0' ? attempt->error : curl_easy_strerror(result);
}

/* Returns a hint to append if the failure is typical of a port with another protocol. */
static const char *guess_wrong_port(const char *url, CURLcode result)
{
    if (strncmp(url, "http://", 7) == 0)
        return result == CURLE_GOT_NOTHING ? " (is this an https:// or Redis port?)" : "";
    return result == CURLE_SSL_CONNECT_ERROR ? " (is this an http:// port?)" : "";
}

/* Reports a request that ended without a complete response. */
static enum varve_status explain_end(struct attempt *attempt, CURLcode result)
{
    struct varve_client *client = attempt->client;
    struct request *request = attempt->request;
    const char *reason = reason_of(attempt, result);

    /* The client itself has ended the request, or could not begin it. */
    if (request->part_status != VARVE_OK)
        return request_fail(client, request->part_status, "%s",
                            varve_status_text(request->part_status));
    if (result == CURLE_OUT_OF_MEMORY)
        return request_no_memory(client);
    if (result == CURLE_URL_MALFORMAT || result == CURLE_UNSUPPORTED_PROTOCOL)
        return request_fail(client, VARVE_INVALID, "%s: %s", nodes_url(client->nodes), reason);

    /* Once a write may have reached the server, its outcome is unknown, whatever the reason. */
    if (request->writes && request->begun)
        return request_fail(client, VARVE_OUTCOME_UNKNOWN,
                            "the request was sent to %s, but there was no response, so the write "
                            "may or may not have happened: %s",
                            nodes_url(client->nodes), reason);
    if (request->stop_requested != NULL && atomic_load(request->stop_requested))
        return request_fail(client, VARVE_CANCELLED, "%s: %s", nodes_url(client->nodes), reason);

    /* A stream that was cut off has told its revision, so that the caller can continue it. */
    const char *revision = request_header(client, "X-Varve-Revision");
    client->failure.revision = revision != NULL ? strtoull(revision, NULL, 10) : 0;
    if (result == CURLE_PARTIAL_FILE || (result == CURLE_RECV_ERROR && revision != NULL))
        return request_fail(
            client, VARVE_UNREACHABLE,
            "%s: the response was cut off, because its reader paused or was too slow, or else the "
            "server stopped or found damaged data: see its /health and its server log",
            nodes_url(client->nodes));
    return request_fail(client, VARVE_UNREACHABLE, "%s: %s%s", nodes_url(client->nodes), reason,
                        guess_wrong_port(nodes_url(client->nodes), result));
}

static struct curl_slist *make_headers(struct varve_client *client, const struct request *request)
{
    struct curl_slist *list = NULL;
    const char *lines[REQUEST_HEADERS_MAX + 1] = {
        client->authorization.size > 0 ? (const char *)client->authorization.data : NULL,
    };
    memcpy(lines + 1, request->headers, sizeof request->headers);

    for (size_t i = 0; i < ARRAY_COUNT(lines); i++) {
        const char *line = lines[i];
        struct curl_slist *longer = line != NULL ? curl_slist_append(list, line) : list;
        if (line != NULL && longer == NULL) {
            curl_slist_free_all(list);
            return NULL;
        }
        list = longer;
    }
    return list;
}

bool tls_set_trust(CURL *curl, const char *ca_file)
{
    if (ca_file == NULL) {
        const char *system_cas = system_find_cas();
        return system_cas == NULL || curl_easy_setopt(curl, CURLOPT_CAINFO, system_cas) == CURLE_OK;
    }

    /* Besides the file, libcurl searches a directory of CAs, by default the system's. Some of its
     * TLS libraries have no such directory. */
    const CURLcode cleared = curl_easy_setopt(curl, CURLOPT_CAPATH, (char *)NULL);
    return (cleared == CURLE_OK || cleared == CURLE_NOT_BUILT_IN) &&
           curl_easy_setopt(curl, CURLOPT_CAINFO, ca_file) == CURLE_OK;
}

/* Returns false if there is no memory. */
static bool set_options(struct attempt *attempt, struct curl_slist *headers, uint64_t left_ms)
{
    struct varve_client *client = attempt->client;
    struct request *request = attempt->request;
    CURL *curl = client->curl;
    curl_easy_reset(curl); /* keeps the connection open */
    if (!tls_set_trust(curl, client->ca_file))
        return false;

    /* nodes_add admits only http:// and https://, and no redirect is followed. */
    curl_easy_setopt(curl, CURLOPT_URL, (const char *)client->url.data);
    curl_easy_setopt(curl, CURLOPT_CONNECT_TO, client->connect_to);
    if (client->is_direct || host_is_loopback(strstr(nodes_url(client->nodes), "//") + 2))
        curl_easy_setopt(curl, CURLOPT_PROXY, ""); /* overrides http_proxy and the like */
    curl_easy_setopt(curl, CURLOPT_NOSIGNAL, 1L);
    curl_easy_setopt(curl, CURLOPT_TCP_KEEPALIVE, 1L);
    curl_easy_setopt(curl, CURLOPT_MAXCONNECTS, CONNECTIONS_MAX);
    curl_easy_setopt(curl, CURLOPT_HTTP_VERSION, (long)CURL_HTTP_VERSION_1_1);
    curl_easy_setopt(curl, CURLOPT_USERAGENT, "varve/" VARVE_VERSION_TEXT);
    curl_easy_setopt(curl, CURLOPT_HTTPHEADER, headers);
    curl_easy_setopt(curl, CURLOPT_ERRORBUFFER, attempt->error);
    curl_easy_setopt(curl, CURLOPT_CONNECTTIMEOUT_MS, (long)left_ms);
    curl_easy_setopt(curl, CURLOPT_NOPROGRESS, 0L);
    curl_easy_setopt(curl, CURLOPT_XFERINFOFUNCTION, on_progress);
    curl_easy_setopt(curl, CURLOPT_XFERINFODATA, attempt);
    if (client->signing.scope != NULL) {
        curl_easy_setopt(curl, CURLOPT_AWS_SIGV4, client->signing.scope);
        curl_easy_setopt(curl, CURLOPT_USERNAME, client->signing.key_id);
        curl_easy_setopt(curl, CURLOPT_PASSWORD, client->signing.secret);
    } else {
        /* A key may contain "/../". Newer versions of libcurl sign no request with this option. */
        curl_easy_setopt(curl, CURLOPT_PATH_AS_IS, 1L);
    }
    curl_easy_setopt(curl, CURLOPT_PREREQFUNCTION, on_begin);
    curl_easy_setopt(curl, CURLOPT_PREREQDATA, attempt);
    curl_easy_setopt(curl, CURLOPT_HEADERFUNCTION, on_header);
    curl_easy_setopt(curl, CURLOPT_HEADERDATA, attempt);
    curl_easy_setopt(curl, CURLOPT_WRITEFUNCTION, on_body);
    curl_easy_setopt(curl, CURLOPT_WRITEDATA, attempt);
    if (request->has_body) {
        curl_easy_setopt(curl, CURLOPT_POSTFIELDSIZE_LARGE, (curl_off_t)client->body.size);
        curl_easy_setopt(curl, CURLOPT_POSTFIELDS,
                         client->body.size > 0 ? (const char *)client->body.data : "");
    }
    curl_easy_setopt(curl, CURLOPT_CUSTOMREQUEST, request->method);
    return true;
}

static enum varve_status make_url(struct varve_client *client)
{
    const char *target = (const char *)client->target.data;
    buf_clear(&client->url);
    enum varve_status status =
        buf_append_format(&client->url, "%s%s", nodes_url(client->nodes), target);
    if (status == VARVE_OK && client->group != NULL)
        status = buf_append_format(&client->url, "%cgroup=%s",
                                   strchr(target, '?') != NULL ? '&' : '?', client->group);
    return status;
}

/* Gives a forked child a handle of its own, since the inherited connections are shared with the
 * parent. The old handle is not freed: libcurl would end the parent's TLS sessions. Returns false
 * if there is no memory. */
static bool own_handle(struct varve_client *client)
{
    if (client->generation == process_generation())
        return true;

    CURL *curl = curl_easy_init();
    if (curl == NULL)
        return false;
    client->curl = curl;
    client->generation = process_generation();
    return true;
}

static enum varve_status try_once(struct varve_client *client, struct request *request,
                                  uint64_t left_ms, uint64_t *ret_wait_ms)
{
    struct attempt attempt = {.client = client, .request = request, .moved_ms = monotonic_ms()};
    struct curl_slist *headers = make_headers(client, request);
    struct pipe_guard guard;
    client->failure = (struct varve_client_failure){0};
    buf_clear(&client->header_lines);
    buf_clear(&client->response);
    request->part_status = VARVE_OK;
    request->begun = request->has_part = false;
    if (client->is_confined && strcmp(nodes_url(client->nodes), nodes_url(&client->named)) != 0) {
        curl_slist_free_all(headers);
        return request_fail(client, VARVE_UNREACHABLE,
                            "the token from this machine's secret does not go to %s; give a token "
                            "with --token-file or VARVE_CLIENT_TOKEN",
                            nodes_url(client->nodes));
    }
    if (headers == NULL || make_url(client) != VARVE_OK || !own_handle(client) ||
        !set_options(&attempt, headers, left_ms)) {
        curl_slist_free_all(headers);
        return request_no_memory(client);
    }

    pipe_guard_begin(&guard);
    CURLcode result = curl_easy_perform(client->curl);
    pipe_guard_end(&guard);
    enum varve_status status = result == CURLE_OK ? read_response(client, request, ret_wait_ms)
                                                  : explain_end(&attempt, result);
    curl_easy_setopt(client->curl, CURLOPT_ERRORBUFFER, NULL);
    curl_slist_free_all(headers);
    return status;
}

/* Whether the failure lies with this node, so that the next request goes to another. A node that
 * has fetched its store lacks changes that the others may have. */
static bool is_of_node(const struct varve_client_failure *failure)
{
    static const char *const codes[] = {"recovering", "draining", "no_quorum", "history_gone"};
    for (size_t i = 0; i < ARRAY_COUNT(codes); i++)
        if (strcmp(failure->code, codes[i]) == 0)
            return true;
    return failure->status == VARVE_UNREACHABLE || failure->status == VARVE_OUTCOME_UNKNOWN;
}

/* Tries each node at most once. If all fail, a node's refusal says more than another's absence. */
static enum varve_status try_nodes(struct varve_client *client, struct request *request,
                                   uint64_t left_ms, uint64_t *ret_wait_ms)
{
    struct varve_client_failure refusal = {0};
    const size_t count = client->nodes->count;
    for (size_t tried = 1;; tried++) {
        enum varve_status status =
            try_once(client, request, max_u64(left_ms / count, 1), ret_wait_ms);
        if (status == VARVE_OK || request->part_status != VARVE_OK || !is_of_node(&client->failure))
            return status;

        /* The next request avoids this node, even if this one must not be sent again. */
        nodes_advance(client->nodes);
        if (status == VARVE_OUTCOME_UNKNOWN || request->has_part)
            return status;

        if (client->failure.http_status != 0)
            refusal = client->failure;
        if (tried == count && refusal.http_status != 0)
            client->failure = refusal;
        if (tried == count)
            return client->failure.status;
    }
}

enum varve_status request_perform(struct varve_client *client, struct request *request)
{
    uint64_t end_ms = monotonic_ms() + client->timeout_ms;
    if (request->stop_requested == NULL)
        request->stop_requested = client->stop_requested;
    for (;;) {
        uint64_t begun_ms = monotonic_ms(), wait_ms = 0;
        uint64_t left_ms = end_ms > begun_ms ? end_ms - begun_ms : 1;
        enum varve_status status = try_nodes(client, request, left_ms, &wait_ms);
        if (status == VARVE_OK || status == VARVE_OUTCOME_UNKNOWN || request->has_part ||
            wait_ms == 0 || !client->retry || monotonic_ms() + wait_ms >= end_ms)
            return status;
        sleep_us(wait_ms * 1000);
    }
}

enum varve_status request_perform_in_turn(struct varve_client *client, struct request *request)
{
    struct nodes one = client->named;
    one.count = 1;
    client->nodes = &one;
    const enum varve_status status = request_perform(client, request);
    client->nodes = &client->named;
    nodes_advance(&client->named);
    return status;
}

enum varve_status request_split_lines(void *context, struct varve_slice part)
{
    struct request_lines *lines = context;
    while (part.size > 0) {
        const uint8_t *feed = memchr(part.data, '\n', part.size);
        size_t size = feed != NULL ? (size_t)(feed - part.data) : part.size;
        struct varve_slice line = varve_slice_of(part.data, size);
        if (lines->rest.size + size > REQUEST_BODY_BYTES_MAX)
            return status_raise(VARVE_CORRUPT);
        if (feed == NULL || lines->rest.size > 0) {
            enum varve_status status = buf_append_slice(&lines->rest, line);
            if (status != VARVE_OK || feed == NULL)
                return status;
            line = buf_slice(&lines->rest);
        }
        enum varve_status status = lines->each(lines->context, line);
        if (status != VARVE_OK)
            return status;
        buf_clear(&lines->rest);
        part = varve_slice_of(feed + 1, part.size - size - 1);
    }
    return VARVE_OK;
}

/* Short text is percent-encoded, so that it is readable in the server's log. Everything else is
 * sent as base64url, which is shorter: even two bounds of 4 KiB fit into a request target. */

#define PERCENT_BYTES_MAX 1024u

static enum varve_status checked(struct varve_client *client, enum varve_status status)
{
    return status == VARVE_OK ? VARVE_OK : request_no_memory(client);
}

enum varve_status target_begin(struct varve_client *client, const char *path)
{
    buf_clear(&client->target);
    return checked(client, buf_append_format(&client->target, "%s", path));
}

enum varve_status target_begin_range(struct varve_client *client, const char *path,
                                     const struct varve_client_range *range)
{
    if (range->prefix.size > 0 && (range->start.size > 0 || range->end.size > 0))
        return request_fail(client, VARVE_INVALID,
                            "a range can have a prefix or bounds, but not both");
    enum varve_status status = target_begin(client, path);
    if (status == VARVE_OK)
        status = target_add_bytes(client, "prefix", range->prefix);
    if (status == VARVE_OK)
        status = target_add_bytes(client, "start", range->start);
    if (status == VARVE_OK && range->group != NULL)
        status = range->group[0] != '\0'
                     ? target_add_bytes(client, "group", varve_slice_str(range->group))
                     : request_fail(client, VARVE_INVALID, "the group's name is empty");
    if (status == VARVE_OK && range->stale)
        status = target_add_bytes(client, "consistency", varve_slice_str("stale"));
    return status == VARVE_OK ? target_add_bytes(client, "end", range->end) : status;
}

static enum varve_status add_name(struct varve_client *client, const char *name)
{
    struct buf *target = &client->target;
    bool has_query = memchr(target->data, '?', target->size) != NULL;
    return buf_append_format(target, "%c%s=", has_query ? '&' : '?', name);
}

static enum varve_status append_percent(struct buf *out, struct varve_slice bytes)
{
    static const uint8_t hex[] = "0123456789ABCDEF";
    enum varve_status status = buf_reserve(out, 3 * bytes.size);
    for (size_t i = 0; status == VARVE_OK && i < bytes.size; i++) {
        uint8_t byte = bytes.data[i];
        bool is_plain = (byte >= '0' && byte <= '9') || (byte >= 'A' && byte <= 'Z') ||
                        (byte >= 'a' && byte <= 'z') || (byte != 0 && strchr("-._~/:", byte));
        const uint8_t escape[] = {'%', hex[byte >> 4], hex[byte & 0xf]};
        status = is_plain ? buf_append_byte(out, byte) : buf_append(out, escape, sizeof escape);
    }
    return status;
}

enum varve_status target_add_bytes(struct varve_client *client, const char *name,
                                   struct varve_slice bytes)
{
    if (bytes.size == 0)
        return VARVE_OK;
    char name64[32];
    bool is_short = bytes.size <= PERCENT_BYTES_MAX && utf8_is_text(bytes);
    snprintf(name64, sizeof name64, "%s64", name);
    enum varve_status status = add_name(client, is_short ? name : name64);
    if (status == VARVE_OK)
        status = is_short ? append_percent(&client->target, bytes)
                          : base64url_encode(bytes, &client->target);
    if (status == VARVE_OK)
        status = buf_append_format(&client->target, "%s", ""); /* adds a NUL */
    return checked(client, status);
}

enum varve_status target_add_uint(struct varve_client *client, const char *name, uint64_t number)
{
    enum varve_status status = add_name(client, name);
    if (status == VARVE_OK)
        status = buf_append_format(&client->target, "%" PRIu64, number);
    return checked(client, status);
}

enum varve_status target_add_sync(struct varve_client *client, enum varve_client_sync sync)
{
    if (sync == VARVE_CLIENT_SYNC_DEFAULT)
        return VARVE_OK;
    enum varve_status status = add_name(client, "sync");
    if (status == VARVE_OK)
        status = buf_append_format(&client->target, "%s",
                                   sync == VARVE_CLIENT_SYNC_ON ? "true" : "false");
    return checked(client, status);
}
