/*
 * libcurl itself repeats a request if a reused connection turns out to be closed. The server may
 * have received the first request, so writes must not be repeated: on_begin aborts the repeat, and
 * the write's outcome is unknown. This file repeats a request only if nothing was done: at the next
 * node at once, and at the same nodes if one of them says when to try again.
 */
#include "client/request.h"

#include <assert.h>
#include <ctype.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include <varve/options.h>

#include "base/minmax.h"
#include "base/slice.h"
#include "base/text/decimal.h"
#include "base/text/percent_encoding.h"
#include "base/text/utf8.h"
#include "os/clock.h"
#include "os/process/fork_safety.h"
#include "os/process/sigpipe_guard.h"
#include "os/system_info.h"
#include "json/base64.h"

#define CONNECTIONS_MAX 64L                  /* that stay open: there is one for each group */
#define HEADER_BYTES_MAX ((size_t)300 << 10) /* of a response; libcurl 8.3 has the same limit */
#define STREAM_BUFFER_BYTES (100L << 10)     /* libcurl's default takes a system call per 16 KiB */
#define TOKEN_FILE_BYTES_MAX 4096u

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

enum varve_status request_unexpected_response(struct varve_client *client)
{
    return request_fail(client, VARVE_CORRUPT, "unexpected response; is this server varved?");
}

enum varve_status client_set_token(struct varve_client *client, struct varve_slice text,
                                   const char *path, struct varve_error *ret_error)
{
    /* The token is a run of printable ASCII. Only white space may follow it in its line. */
    size_t size = 0;
    while (size < text.size && text.data[size] > ' ' && text.data[size] < 0x7f)
        size++;
    size_t end = size;
    while (end < text.size && text.data[end] != '\n' && isspace(text.data[end]))
        end++;
    if (size == 0 || (end < text.size && text.data[end] != '\n'))
        return error_set_path(
            ret_error, VARVE_INVALID, path,
            "the token's line must contain only the token (the server's token_file "
            "cannot be used here)");

    struct buf line = {0};
    if (buf_append_format(&line, "Authorization: Bearer %.*s", (int)size,
                          (const char *)text.data) != VARVE_OK)
        return error_no_memory(ret_error);
    buf_deinit(&client->authorization);
    client->authorization = line;
    return VARVE_OK;
}

enum varve_status client_read_token(struct varve_client *client, struct varve_error *ret_error)
{
    struct buf text = {0};
    enum varve_status status = secret_file_read(client->token_file, client->token_file_rule,
                                                TOKEN_FILE_BYTES_MAX, &text, ret_error);
    if (status == VARVE_OK)
        status = client_set_token(client, buf_slice(&text), client->token_file, ret_error);
    buf_deinit(&text);
    return status;
}

enum varve_status client_set_token_file(struct varve_client *client, const char *path,
                                        enum secret_file_rule rule, struct varve_error *ret_error)
{
    assert(client->token_file == NULL);
    client->token_file = strdup(path);
    client->token_file_rule = rule;
    return client->token_file != NULL ? VARVE_OK : error_no_memory(ret_error);
}

bool url_may_carry_secret(const char *url, bool insecure)
{
    return insecure || strncmp(url, "https://", 8) == 0 || host_is_loopback(strstr(url, "//") + 2);
}

bool url_is_downgrade(const char *from, const char *to)
{
    return strncmp(from, "https://", 8) == 0 && strstr(to, "http://") != NULL;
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

        /* Drop the slashes before the URL's NUL, because each target begins with one. */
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
    assert(nodes->at < nodes->urls.size);
    nodes->at += strlen(nodes_url(nodes)) + 1;
    nodes->at %= nodes->urls.size;
}

/* One transfer with one node. It is the context of libcurl's callbacks. */
struct http_attempt {
    struct varve_client *client;
    struct request *request;
    unsigned begun_count;      /* how often libcurl has been about to send the request */
    curl_off_t transferred;    /* bytes, in both directions */
    uint64_t last_progress_ms; /* when `transferred` last changed */
    char own_error[64];        /* why a callback has ended the request */
    char error[CURL_ERROR_SIZE];
};

/* libcurl calls this each time that it is about to send the request. Notes that the server may
 * receive it, and keeps libcurl from sending a write a second time on a new connection. */
static int on_begin(void *context, char *to_ip, char *from_ip, int to_port, int from_port)
{
    struct http_attempt *attempt = context;
    (void)to_ip, (void)from_ip, (void)to_port, (void)from_port;
    attempt->request->begun = true;
    attempt->request->sent_count++;
    if (attempt->begun_count++ == 0 || !attempt->request->writes)
        return CURL_PREREQFUNC_OK;
    snprintf(attempt->own_error, sizeof attempt->own_error, "the server closed the connection");
    return CURL_PREREQFUNC_ABORT;
}

#define SLOW_LINK_BYTES_PER_MS 32u
#define BUFFERED_BYTES_MAX (8u << 20)

static bool is_cancelled(const struct request *request)
{
    return request->stop_requested != NULL && atomic_load(request->stop_requested);
}

/* Aborts the request, by returning 1 to libcurl, if it is cancelled or has transferred no data for
 * too long. A fixed limit for the whole request would be too short for large values. */
static int on_progress(void *context, curl_off_t down_total, curl_off_t down, curl_off_t up_total,
                       curl_off_t up)
{
    struct http_attempt *attempt = context;
    const struct request *request = attempt->request;
    (void)down_total, (void)up_total;
    if (down + up != attempt->transferred) {
        attempt->transferred = down + up;
        attempt->last_progress_ms = monotonic_ms();
    }
    if (is_cancelled(request))
        return 1;

    /* Until the response begins, allow extra time for the upload: what libcurl counts as sent may
     * still be in the buffers of a slow link, where no progress shows. */
    uint32_t timeout_ms = request->wait_ms != 0 ? request->wait_ms : attempt->client->timeout_ms;
    if (down == 0) {
        const uint64_t buffered = min_u64((uint64_t)up, BUFFERED_BYTES_MAX);
        timeout_ms = (uint32_t)min_u64(timeout_ms + buffered / SLOW_LINK_BYTES_PER_MS, UINT32_MAX);
    }
    if (request->may_take_long || monotonic_ms() - attempt->last_progress_ms < timeout_ms)
        return 0;
    snprintf(attempt->own_error, sizeof attempt->own_error, "no data was transferred for %u ms",
             timeout_ms);
    return 1;
}

/* Appends a line of the response's header to client->header_lines, without trailing white space.
 * Returning 0 makes libcurl abort. libcurl keeps the header itself only since version 7.84. */
static size_t on_header(char *data, size_t one, size_t size, void *context)
{
    struct http_attempt *attempt = context;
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

json_t *request_parse_response(const struct varve_client *client, size_t flags)
{
    return json_loadb((const char *)client->response.data, client->response.size, flags, NULL);
}

uint64_t request_header_number(const struct varve_client *client, const char *name)
{
    const char *value = request_header(client, name);
    return value != NULL ? strtoull(value, NULL, 10) : 0;
}

/* Receives a part of the response's body from libcurl. The body of a 200 is streamed to
 * request->part, if there is one. Any other body, such as an error's, is collected in
 * client->response. Returning 0 makes libcurl abort. */
static size_t on_body(char *data, size_t one, size_t size, void *context)
{
    struct http_attempt *attempt = context;
    struct request *request = attempt->request;
    struct buf *response = &attempt->client->response;
    long http_status = 0;
    (void)one;
    curl_easy_getinfo(attempt->client->curl, CURLINFO_RESPONSE_CODE, &http_status);
    request->has_part = request->part != NULL && http_status == 200;

    /* This counts as a broken connection, so that the outcome of a write is unknown. */
    if (!request->has_part && response->size + size > REQUEST_BODY_BYTES_MAX) {
        snprintf(attempt->own_error, sizeof attempt->own_error,
                 "the response is larger than %zu MiB", REQUEST_BODY_BYTES_MAX >> 20);
        return 0;
    }
    if (request->has_part)
        request->part_status = request->part(request->context, varve_slice_of(data, size));
    else
        request->part_status = buf_append(response, data, size);
    return request->part_status == VARVE_OK ? size : 0;
}

/* Maps an error response to a status: by varved's error `code` if that has a status of its own, and
 * otherwise by the HTTP status. */
static enum varve_status status_of_response(int http_status, const char *code, bool has_retry_after)
{
    static const struct {
        const char *code;
        enum varve_status status;
    } by_code[] = {
        {"outcome_unknown", VARVE_OUTCOME_UNKNOWN},
        {"read_only", VARVE_READ_ONLY},
        {"corruption", VARVE_CORRUPT},
        {"not_found", VARVE_NOT_FOUND},
        {"conflict", VARVE_EXISTS},
        {"history_gone", VARVE_HISTORY_GONE},
        {"history_changed", VARVE_HISTORY_CHANGED},
    };
    for (size_t i = 0; i < ARRAY_COUNT(by_code); i++)
        if (strcmp(code, by_code[i].code) == 0)
            return by_code[i].status;

    if (http_status == 412) /* Precondition Failed */
        return VARVE_CONFLICT;
    if (http_status == 413) /* Content Too Large */
        return VARVE_TOO_LARGE;
    if (http_status == 507) /* Insufficient Storage */
        return VARVE_NO_SPACE;
    if (http_status == 503 || has_retry_after) /* Service Unavailable */
        return VARVE_BUSY;
    return http_status >= 500 ? VARVE_IO : VARVE_INVALID;
}

/* Copies the code, message and revision from the JSON body of an error response (RFC 9457) into
 * client->failure. Changes nothing if the body is something else, such as a proxy's page. */
static void read_problem(struct varve_client *client)
{
    struct varve_client_failure *failure = &client->failure;
    const char *code = NULL, *title = NULL, *detail = NULL;
    json_int_t revision = 0;
    json_t *problem = request_parse_response(client, JSON_ALLOW_NUL);
    if (json_unpack(problem, "{s?s, s?s, s?s, s?I}", "code", &code, "title", &title, "detail",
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

/* Evaluates a complete response. Returns VARVE_OK for 2xx, and otherwise stores the failure in the
 * client. `*ret_wait_ms` then receives the server's Retry-After, or 0 if there is none. */
static enum varve_status read_response(struct varve_client *client, struct request *request,
                                       uint64_t *ret_wait_ms)
{
    struct varve_client_failure *failure = &client->failure;
    long http_status = 0;
    curl_easy_getinfo(client->curl, CURLINFO_RESPONSE_CODE, &http_status);
    failure->http_status = (int)http_status;
    request->revision = request_header_number(client, "X-Varve-Revision");
    if (http_status >= 200 && http_status < 300)
        return VARVE_OK;

    /* This text stays only if the body has no better one. */
    snprintf(failure->text, sizeof failure->text, "the server responded with HTTP status %ld",
             http_status);
    read_problem(client);
    if (request->writes && is_proxy_error(failure))
        return request_fail(client, VARVE_OUTCOME_UNKNOWN,
                            "%s: HTTP status %ld did not come from varved, so the write may or may "
                            "not have happened",
                            nodes_url(client->nodes), http_status);

    const bool has_retry_after = request_header(client, "Retry-After") != NULL;
    *ret_wait_ms = min_u64(request_header_number(client, "Retry-After"), UINT32_MAX) * 1000;
    failure->status = status_of_response(failure->http_status, failure->code, has_retry_after);
    return status_raise(failure->status);
}

/* Returns the most precise text for a failure of libcurl. */
static const char *transfer_error_text(const struct http_attempt *attempt, CURLcode result)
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

/* Stores in the client why a transfer ended without a complete response, and returns the status for
 * that. `result` is libcurl's error. */
static enum varve_status report_failed_transfer(struct http_attempt *attempt, CURLcode result)
{
    struct varve_client *client = attempt->client;
    struct request *request = attempt->request;
    const char *url = nodes_url(client->nodes);
    const char *reason = transfer_error_text(attempt, result);

    /* The client itself has ended the request, or could not begin it. */
    if (request->part_status != VARVE_OK)
        return request_fail(client, request->part_status, "%s",
                            varve_status_text(request->part_status));
    if (result == CURLE_OUT_OF_MEMORY)
        return request_no_memory(client);
    if (result == CURLE_URL_MALFORMAT || result == CURLE_UNSUPPORTED_PROTOCOL)
        return request_fail(client, VARVE_INVALID, "%s: %s", url, reason);

    /* Once a write may have reached the server, its outcome is unknown, whatever the reason. */
    if (request->writes && request->begun)
        return request_fail(client, VARVE_OUTCOME_UNKNOWN,
                            "the request was sent to %s, but there was no response, so the write "
                            "may or may not have happened: %s",
                            url, reason);
    if (is_cancelled(request))
        return request_fail(client, VARVE_CANCELLED, "%s: %s", url, reason);

    /* If the header has a revision, varved had begun to respond before the connection broke. The
     * caller needs that revision to continue a stream. */
    const bool has_revision = request_header(client, "X-Varve-Revision") != NULL;
    client->failure.revision = request_header_number(client, "X-Varve-Revision");
    if (result == CURLE_PARTIAL_FILE && client->is_for_s3)
        return request_fail(client, VARVE_UNREACHABLE,
                            "%s: the response was cut off by the server, a proxy or the network",
                            url);
    if (result == CURLE_PARTIAL_FILE || (result == CURLE_RECV_ERROR && has_revision))
        return request_fail(
            client, VARVE_UNREACHABLE,
            "%s: the response was cut off, because its reader paused or was too slow, its token "
            "is no longer valid, or else the server stopped or found damaged data: see its /health "
            "and its server log",
            url);
    return request_fail(client, VARVE_UNREACHABLE, "%s: %s%s", url, reason,
                        guess_wrong_port(url, result));
}

/* Returns libcurl's list of the request's header lines, after the token's line if there is one.
 * NULL means that there is no memory, because each request has at least one line. */
static struct curl_slist *make_headers(struct varve_client *client, const struct request *request)
{
    struct curl_slist *list = NULL;
    const char *lines[REQUEST_HEADERS_MAX + 1] = {
        client->authorization.size > 0 ? (const char *)client->authorization.data : NULL,
    };
    memcpy(lines + 1, request->headers, sizeof request->headers);

    for (size_t i = 0; i < ARRAY_COUNT(lines); i++) {
        if (lines[i] == NULL)
            continue;
        struct curl_slist *longer = curl_slist_append(list, lines[i]);
        if (longer == NULL) {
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

    /* libcurl would keep the file's content for a day. A backup that is running would then stop at
     * a renewed certificate, although its CA had been added to the file in time. */
#if LIBCURL_VERSION_NUM >= 0x075700
    curl_easy_setopt(curl, CURLOPT_CA_CACHE_TIMEOUT, 0L);
#endif

    /* Besides the file, libcurl searches a directory of CAs, by default the system's. Some of its
     * TLS libraries have no such directory. */
    const CURLcode cleared = curl_easy_setopt(curl, CURLOPT_CAPATH, (char *)NULL);
    return (cleared == CURLE_OK || cleared == CURLE_NOT_BUILT_IN) &&
           curl_easy_setopt(curl, CURLOPT_CAINFO, ca_file) == CURLE_OK;
}

/* Configures the client's libcurl handle for one attempt, which has `connect_ms` to connect.
 * Returns false if libcurl refuses the CAs, which the caller reports as a lack of memory. */
static bool set_options(struct http_attempt *attempt, struct curl_slist *headers,
                        uint64_t connect_ms)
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
    if (client->cert_file != NULL) {
        curl_easy_setopt(curl, CURLOPT_SSLCERT, client->cert_file);
        curl_easy_setopt(curl, CURLOPT_SSLKEY, client->key_file);
    }
    if (client->is_direct || host_is_loopback(strstr(nodes_url(client->nodes), "//") + 2))
        curl_easy_setopt(curl, CURLOPT_PROXY, ""); /* overrides http_proxy and the like */
    curl_easy_setopt(curl, CURLOPT_NOSIGNAL, 1L);
    curl_easy_setopt(curl, CURLOPT_TCP_KEEPALIVE, 1L);
    curl_easy_setopt(curl, CURLOPT_MAXCONNECTS, CONNECTIONS_MAX);
    curl_easy_setopt(curl, CURLOPT_HTTP_VERSION, (long)CURL_HTTP_VERSION_1_1);
    curl_easy_setopt(curl, CURLOPT_USERAGENT, "varve/" VARVE_VERSION_TEXT);
    curl_easy_setopt(curl, CURLOPT_HTTPHEADER, headers);
    curl_easy_setopt(curl, CURLOPT_ERRORBUFFER, attempt->error);
    curl_easy_setopt(curl, CURLOPT_CONNECTTIMEOUT_MS, (long)connect_ms);
    curl_easy_setopt(curl, CURLOPT_NOPROGRESS, 0L);
    curl_easy_setopt(curl, CURLOPT_XFERINFOFUNCTION, on_progress);
    curl_easy_setopt(curl, CURLOPT_XFERINFODATA, attempt);
    curl_easy_setopt(curl, CURLOPT_PATH_AS_IS, 1L); /* a key may contain "/../" */
    curl_easy_setopt(curl, CURLOPT_PREREQFUNCTION, on_begin);
    curl_easy_setopt(curl, CURLOPT_PREREQDATA, attempt);
    curl_easy_setopt(curl, CURLOPT_HEADERFUNCTION, on_header);
    curl_easy_setopt(curl, CURLOPT_HEADERDATA, attempt);
    curl_easy_setopt(curl, CURLOPT_WRITEFUNCTION, on_body);
    curl_easy_setopt(curl, CURLOPT_WRITEDATA, attempt);
    if (request->part != NULL)
        curl_easy_setopt(curl, CURLOPT_BUFFERSIZE, STREAM_BUFFER_BYTES);
    if (request->has_body) {
        curl_easy_setopt(curl, CURLOPT_POSTFIELDSIZE_LARGE, (curl_off_t)client->body.size);
        curl_easy_setopt(curl, CURLOPT_POSTFIELDS,
                         client->body.size > 0 ? (const char *)client->body.data : "");
    }
    curl_easy_setopt(curl, CURLOPT_CUSTOMREQUEST, request->method);
    return true;
}

/* Returns the character that has to precede the next parameter of `target`. */
static char query_separator(const struct buf *target)
{
    return memchr(target->data, '?', target->size) != NULL ? '&' : '?';
}

/* Builds client->url from the node in use, the target, and the group if the client names one. */
static enum varve_status make_url(struct varve_client *client)
{
    const char *target = (const char *)client->target.data;
    buf_clear(&client->url);
    RETURN_UNLESS_OK(buf_append_format(&client->url, "%s%s", nodes_url(client->nodes), target));
    if (client->group == NULL)
        return VARVE_OK;
    return buf_append_format(&client->url, "%cgroup=%s", query_separator(&client->target),
                             client->group);
}

/* Gives a forked child a handle of its own, since the inherited connections are shared with the
 * parent. The old handle is not freed: libcurl would end the parent's TLS sessions. Returns false
 * if there is no memory. */
static bool renew_handle_after_fork(struct varve_client *client)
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

/* Sends the request once, to the node in use, and evaluates the result. An error response sets
 * `*ret_wait_ms` to its Retry-After. */
static enum varve_status try_once(struct varve_client *client, struct request *request,
                                  uint64_t connect_ms, uint64_t *ret_wait_ms)
{
    struct http_attempt attempt = {
        .client = client, .request = request, .last_progress_ms = monotonic_ms()};
    /* Forget the results of the previous attempt. */
    client->failure = (struct varve_client_failure){0};
    buf_clear(&client->header_lines);
    buf_clear(&client->response);
    request->part_status = VARVE_OK;
    request->begun = request->has_part = false;

    /* Keep a restricted token from any other URL, whether a map or an operand has named it. */
    if (client->only_url != NULL && strcmp(nodes_url(client->nodes), client->only_url) != 0)
        return request_fail(client, VARVE_UNREACHABLE,
                            "the token from this machine's secret is not sent to %s; give a token "
                            "with --token-file or VARVE_CLIENT_TOKEN",
                            nodes_url(client->nodes));

    struct curl_slist *headers = make_headers(client, request);
    if (headers == NULL || make_url(client) != VARVE_OK || !renew_handle_after_fork(client) ||
        !set_options(&attempt, headers, connect_ms)) {
        curl_slist_free_all(headers);
        return request_no_memory(client);
    }

    struct sigpipe_guard guard; /* a broken connection must not raise SIGPIPE in the host program */
    sigpipe_guard_begin(&guard);
    const CURLcode result = curl_easy_perform(client->curl);
    sigpipe_guard_end(&guard);

    enum varve_status status;
    if (result == CURLE_OK)
        status = read_response(client, request, ret_wait_ms);
    else
        status = report_failed_transfer(&attempt, result);
    curl_easy_setopt(client->curl, CURLOPT_ERRORBUFFER, NULL); /* it points into `attempt` */
    curl_slist_free_all(headers);
    return status;
}

/* Reads the token file again, after the server has refused the client's token. Returns true if it
 * has another token. Otherwise adds to the server's reason, in client->failure, why it has none. */
static bool renew_token(struct varve_client *client)
{
    struct varve_error error = {0};
    struct buf refused = {0};
    if (buf_assign(&refused, buf_slice(&client->authorization)) != VARVE_OK)
        return false;
    const enum varve_status status = client_read_token(client, &error);
    const bool is_new =
        varve_slice_compare(buf_slice(&refused), buf_slice(&client->authorization)) != 0;
    buf_deinit(&refused);
    if (is_new)
        return true;

    char *text = client->failure.text;
    const size_t used = strlen(text);
    snprintf(text + used, sizeof client->failure.text - used,
             "; the token file has no new token%s%.400s", status != VARVE_OK ? ": " : "",
             error.text);
    return false;
}

/* Sends the request to the node in use. After a 401, sends it once more if the token file has a new
 * token. That is safe for a write too, because the server has refused it. */
static enum varve_status try_node(struct varve_client *client, struct request *request,
                                  uint64_t connect_ms, uint64_t *ret_wait_ms)
{
    const enum varve_status status = try_once(client, request, connect_ms, ret_wait_ms);
    if (client->failure.http_status != 401 || client->token_file == NULL || !renew_token(client))
        return status;
    return try_once(client, request, connect_ms, ret_wait_ms);
}

/* Returns whether the failure concerns only this node, so that another may succeed. That includes
 * "history_gone": a node that has fetched its store from a peer lacks older changes. */
static bool is_node_failure(const struct varve_client_failure *failure)
{
    static const char *const codes[] = {"recovering", "draining", "no_quorum", "history_gone"};
    for (size_t i = 0; i < ARRAY_COUNT(codes); i++)
        if (strcmp(failure->code, codes[i]) == 0)
            return true;
    return failure->status == VARVE_UNREACHABLE || failure->status == VARVE_OUTCOME_UNKNOWN;
}

/* Sends the request to one node after the other, each at most once, until it succeeds or fails in a
 * way that another node cannot help with. The nodes share `left_ms` for connecting. */
static enum varve_status try_nodes(struct varve_client *client, struct request *request,
                                   uint64_t left_ms, uint64_t *ret_wait_ms)
{
    struct varve_client_failure refusal = {0};
    const size_t count = client->nodes->count;
    assert(count > 0);
    for (size_t i = 0; i < count; i++) {
        const enum varve_status status =
            try_node(client, request, max_u64(left_ms / count, 1), ret_wait_ms);
        if (status == VARVE_OK || request->part_status != VARVE_OK ||
            !is_node_failure(&client->failure))
            return status;

        /* Later requests avoid this node in any case. But this request must not be repeated if it
         * may have written, or if the caller has got a part of its response. */
        nodes_advance(client->nodes);
        if (status == VARVE_OUTCOME_UNKNOWN || request->has_part)
            return status;
        if (client->failure.http_status != 0)
            refusal = client->failure;
    }

    /* All nodes have failed. An error response says more than a failed connection. */
    if (refusal.http_status != 0)
        client->failure = refusal;
    return client->failure.status;
}

enum varve_status request_perform(struct varve_client *client, struct request *request)
{
    const uint64_t end_ms = monotonic_ms() + client->timeout_ms;
    if (request->stop_requested == NULL)
        request->stop_requested = client->stop_requested;
    for (;;) {
        uint64_t wait_ms = 0;
        const enum varve_status status =
            try_nodes(client, request, left_of(end_ms, monotonic_ms()), &wait_ms);

        /* A repeat could write twice, or give the caller a part of the response twice. */
        if (status == VARVE_OK || status == VARVE_OUTCOME_UNKNOWN || request->has_part)
            return status;

        /* Retry only if a server has sent Retry-After, and that wait ends before the timeout. */
        if (wait_ms == 0 || !client->retry || monotonic_ms() + wait_ms >= end_ms)
            return status;
        sleep_us(wait_ms * 1000);
    }
}

enum varve_status request_perform_round_robin(struct varve_client *client, struct request *request)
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
        if (feed == NULL) { /* the line continues in the next part */
            if (lines->rest.size == 0)
                lines->gauge = (struct size_gauge){0};
            size_gauge_add(&lines->gauge, line);
            if (size_gauge_bytes(&lines->gauge) > VARVE_VALUE_BYTES_MAX)
                return status_raise(VARVE_CORRUPT);
            return buf_append_slice(&lines->rest, line);
        }
        if (lines->rest.size > 0) { /* the line began in an earlier part */
            RETURN_UNLESS_OK(buf_append_slice(&lines->rest, line));
            line = buf_slice(&lines->rest);
        }
        RETURN_UNLESS_OK(lines->each(lines->context, line));
        buf_clear(&lines->rest);
        part = varve_slice_of(feed + 1, part.size - size - 1);
    }
    return VARVE_OK;
}

/* The target */

#define PERCENT_BYTES_MAX 1024u

enum varve_status target_begin(struct varve_client *client, const char *path)
{
    buf_clear(&client->target);
    if (buf_append_format(&client->target, "%s", path) != VARVE_OK)
        return request_no_memory(client);
    return VARVE_OK;
}

enum varve_status target_begin_range(struct varve_client *client, const char *path,
                                     const struct varve_client_range *range)
{
    if (range->group != NULL && range->group[0] == '\0')
        return request_fail(client, VARVE_INVALID, "the group's name is empty");

    RETURN_UNLESS_OK(target_begin(client, path));
    RETURN_UNLESS_OK(target_add_bytes(client, "prefix", range->prefix));
    RETURN_UNLESS_OK(target_add_bytes(client, "start", range->start));
    if (range->group != NULL)
        RETURN_UNLESS_OK(target_add_bytes(client, "group", varve_slice_str(range->group)));
    if (range->stale)
        RETURN_UNLESS_OK(target_add_bytes(client, "consistency", varve_slice_str("stale")));
    return target_add_bytes(client, "end", range->end);
}

/* Returns whether the byte needs no escape in a query. Slashes and colons are legal there. */
static bool is_plain(uint8_t byte)
{
    return (byte >= '0' && byte <= '9') || (byte >= 'A' && byte <= 'Z') ||
           (byte >= 'a' && byte <= 'z') || (byte != 0 && strchr("-._~/:", byte));
}

static bool needs_escapes(struct varve_slice bytes)
{
    size_t plain = 0;
    while (plain < bytes.size && is_plain(bytes.data[plain]))
        plain++;
    return plain < bytes.size;
}

/* Appends a parameter to the query. Short text is percent-encoded, so that it is readable in the
 * server's log. So is long text without escapes, such as a cursor, which has no other form.
 * Everything else is sent as NAME64 in base64url, which is shorter: even two bounds of 4 KiB fit
 * into a request target. */
static enum varve_status append_parameter(struct buf *target, const char *name,
                                          struct varve_slice bytes)
{
    if (!needs_escapes(bytes) || (bytes.size <= PERCENT_BYTES_MAX && utf8_is_text(bytes))) {
        RETURN_UNLESS_OK(buf_append_format(target, "%c%s=", query_separator(target), name));
        RETURN_UNLESS_OK(percent_encode(bytes, is_plain, target));
    } else {
        RETURN_UNLESS_OK(buf_append_format(target, "%c%s64=", query_separator(target), name));
        RETURN_UNLESS_OK(base64url_encode(bytes, target));
    }
    return buf_append_format(target, "%s", ""); /* adds a NUL */
}

enum varve_status target_add_bytes(struct varve_client *client, const char *name,
                                   struct varve_slice bytes)
{
    if (bytes.size > 0 && append_parameter(&client->target, name, bytes) != VARVE_OK)
        return request_no_memory(client);
    return VARVE_OK;
}

enum varve_status target_add_uint(struct varve_client *client, const char *name, uint64_t number)
{
    char digits[DIGITS_MAX];
    return target_add_bytes(client, name, varve_slice_of(digits, digits_write(number, digits)));
}

enum varve_status target_add_sync(struct varve_client *client, enum varve_client_sync sync)
{
    if (sync == VARVE_CLIENT_SYNC_DEFAULT)
        return VARVE_OK;
    const char *value = sync == VARVE_CLIENT_SYNC_ON ? "true" : "false";
    return target_add_bytes(client, "sync", varve_slice_str(value));
}
