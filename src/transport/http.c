/*
 * libcurl itself repeats a request if a reused connection turns out to be closed. The server may
 * have received the first request, so writes must not be repeated: on_begin aborts the repeat, and
 * the write's outcome is unknown.
 */
#include "transport/http.h"

#include <curl/curl.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include "base/minmax.h"
#include "base/slice.h"
#include "os/clock.h"
#include "os/process/fork_safety.h"
#include "os/process/sigpipe_guard.h"
#include "os/system_info.h"

#define CONNECTIONS_MAX 64L                  /* that stay open: there is one for each group */
#define HEADER_BYTES_MAX ((size_t)300 << 10) /* of a response; libcurl 8.3 has the same limit */
#define STREAM_BUFFER_BYTES (100L << 10)     /* libcurl's default takes a system call per 16 KiB */
#define SLOW_LINK_BYTES_PER_MS 32u
#define BUFFERED_BYTES_MAX (8u << 20)

bool http_init(struct http *http, struct http_options options)
{
    process_watch_forks();
    *http = (struct http){.options = options, .generation = process_generation()};
    if (curl_global_init(CURL_GLOBAL_DEFAULT) != CURLE_OK)
        return false;
    http->curl = curl_easy_init();
    if (http->curl == NULL)
        curl_global_cleanup();
    return http->curl != NULL;
}

void http_deinit(struct http *http)
{
    if (http->curl == NULL)
        return;
    /* A forked child leaves an inherited handle alone: freeing it ends the parent's session. */
    if (http->generation == process_generation())
        curl_easy_cleanup(http->curl);
    curl_global_cleanup();
    buf_deinit(&http->authorization);
    buf_deinit(&http->response.header_lines);
    buf_deinit(&http->response.body);
    buf_deinit(&http->full_url);
}

/* Gives a forked child its own handle, since the inherited connections are shared with the parent.
 * The old handle is not freed: libcurl would end the parent's TLS sessions. Returns false if there
 * is no memory. */
static bool renew_handle_after_fork(struct http *http)
{
    if (http->generation == process_generation())
        return true;

    CURL *curl = curl_easy_init();
    if (curl == NULL)
        return false;
    http->curl = curl;
    http->generation = process_generation();
    return true;
}

const char *http_header(const struct http_response *response, const char *name)
{
    const struct buf *lines = &response->header_lines;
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

uint64_t http_header_number(const struct http_response *response, const char *name)
{
    const char *value = http_header(response, name);
    return value != NULL ? strtoull(value, NULL, 10) : 0;
}

bool http_is_framed(const struct http_response *response)
{
    const char *coding = http_header(response, "Transfer-Encoding");
    return http_header(response, "Content-Length") != NULL ||
           (coding != NULL && strcasestr(coding, "chunked") != NULL);
}

int64_t http_date_s(const struct http_response *response)
{
    const char *date = http_header(response, "Date");
    return date != NULL ? curl_getdate(date, NULL) : -1;
}

/* One transfer. It is the context of libcurl's callbacks. */
struct http_attempt {
    struct http *http;
    const struct url *url;
    struct http_request *request;
    struct curl_slist *headers, connect_to;
    bool was_sent;             /* the server may have received the request */
    bool has_whole_header;     /* the empty line after the final response's fields has arrived */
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
    attempt->request->sent_count++;
    if (attempt->was_sent && attempt->request->writes) {
        snprintf(attempt->own_error, sizeof attempt->own_error, "the server closed the connection");
        return CURL_PREREQFUNC_ABORT;
    }
    attempt->was_sent = true;
    return CURL_PREREQFUNC_OK;
}

static bool is_cancelled(const struct http_attempt *attempt)
{
    const atomic_bool *flag = attempt->request->stop_requested;
    if (flag == NULL)
        flag = attempt->http->options.stop_requested;
    return flag != NULL && atomic_load(flag);
}

/* Aborts the request, by returning 1 to libcurl, if it is cancelled or has transferred no data for
 * too long. A fixed limit for the whole request would be too short for large values. */
static int on_progress(void *context, curl_off_t down_total, curl_off_t down, curl_off_t up_total,
                       curl_off_t up)
{
    struct http_attempt *attempt = context;
    const struct http_request *request = attempt->request;
    if (down + up != attempt->transferred) {
        attempt->transferred = down + up;
        attempt->last_progress_ms = monotonic_ms();
    }
    if (is_cancelled(attempt))
        return 1;

    /* Until the response begins, allow extra time for the upload: what libcurl counts as sent may
     * still be in the buffers of a slow link, where no progress shows. */
    uint32_t timeout_ms =
        request->wait_ms != 0 ? request->wait_ms : attempt->http->options.timeout_ms;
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

/* Returns the HTTP status that has arrived so far, or 0. */
static int status_so_far(const struct http *http)
{
    long status = 0;
    curl_easy_getinfo(http->curl, CURLINFO_RESPONSE_CODE, &status);
    return (int)status;
}

/* Appends a line of the response's header to its header_lines, without trailing white space.
 * Returning 0 makes libcurl abort. libcurl keeps the header itself only since version 7.84. */
static size_t on_header(char *data, size_t one, size_t size, void *context)
{
    struct http_attempt *attempt = context;
    struct buf *lines = &attempt->http->response.header_lines;
    struct varve_slice line = varve_slice_of(data, strnlen(data, size));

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
    attempt->has_whole_header |= line.size == 0 && status_so_far(attempt->http) >= 200;
    if (buf_reserve(lines, line.size + 1) != VARVE_OK) {
        snprintf(attempt->own_error, sizeof attempt->own_error, "out of memory");
        return 0;
    }
    *slice_copy(lines->data + lines->size, line) = '\0';
    lines->size += line.size + 1;
    return size;
}

/* Receives a part of the response's body from libcurl. The body of a 200 is streamed to
 * request->part, if there is one. Any other body, such as an error's, is collected in the response.
 * Returning 0 makes libcurl abort. */
static size_t on_body(char *data, size_t one, size_t size, void *context)
{
    struct http_attempt *attempt = context;
    struct http_request *request = attempt->request;
    struct buf *body = &attempt->http->response.body;
    request->has_part = request->part != NULL && status_so_far(attempt->http) == 200;

    /* This counts as a broken connection, so that the outcome of a write is unknown. */
    if (!request->has_part && body->size + size > HTTP_BODY_BYTES_MAX) {
        snprintf(attempt->own_error, sizeof attempt->own_error,
                 "the response is larger than %zu MiB", HTTP_BODY_BYTES_MAX >> 20);
        return 0;
    }
    if (request->has_part)
        request->part_status = request->part(request->context, varve_slice_of(data, size));
    else
        request->part_status = buf_append(body, data, size);
    return request->part_status == VARVE_OK ? size : 0;
}

static bool set_trust(CURL *curl, const char *ca_file)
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

bool http_prepare_handle(void *curl, const char *ca_file)
{
    curl_easy_setopt(curl, CURLOPT_NOSIGNAL, 1L);
    curl_easy_setopt(curl, CURLOPT_TCP_KEEPALIVE, 1L);
    curl_easy_setopt(curl, CURLOPT_HTTP_VERSION, (long)CURL_HTTP_VERSION_1_1);
    return set_trust(curl, ca_file);
}

/* Adds a line, unless it is NULL, to the attempt's headers. Returns false if there is no memory. */
static bool add_header(struct http_attempt *attempt, const char *line)
{
    if (line == NULL)
        return true;
    struct curl_slist *longer = curl_slist_append(attempt->headers, line);
    if (longer != NULL)
        attempt->headers = longer;
    return longer != NULL;
}

/* Configures libcurl's handle for the attempt. Returns false if there is no memory. */
static bool set_options(struct http_attempt *attempt, const char *target)
{
    struct http *http = attempt->http;
    const struct http_options *options = &http->options;
    const struct http_request *request = attempt->request;
    if (http->authorization.size > 0 && !add_header(attempt, (char *)http->authorization.data))
        return false;
    for (size_t i = 0; i < HTTP_HEADERS_MAX; i++)
        if (!add_header(attempt, request->headers[i]))
            return false;

    CURL *curl = http->curl;
    curl_easy_reset(curl); /* keeps the connection open */
    buf_clear(&http->full_url);
    if (!http_prepare_handle(curl, options->ca_file) ||
        buf_append_format(&http->full_url, "%s%s", attempt->url->text, target) != VARVE_OK)
        return false;

    /* url_parse admits only http:// and https://, and no redirect is followed. */
    curl_easy_setopt(curl, CURLOPT_URL, (const char *)http->full_url.data);
    if (options->connect_to != NULL) {
        attempt->connect_to.data = (char *)options->connect_to;
        curl_easy_setopt(curl, CURLOPT_CONNECT_TO, &attempt->connect_to);
    }
    if (options->cert_file != NULL) {
        curl_easy_setopt(curl, CURLOPT_SSLCERT, options->cert_file);
        curl_easy_setopt(curl, CURLOPT_SSLKEY, options->key_file);
    }
    if (options->is_direct || attempt->url->is_loopback)
        curl_easy_setopt(curl, CURLOPT_PROXY, ""); /* overrides http_proxy and the like */
    curl_easy_setopt(curl, CURLOPT_MAXCONNECTS, CONNECTIONS_MAX);
    curl_easy_setopt(curl, CURLOPT_USERAGENT, "varve/" VARVE_VERSION_TEXT);
    curl_easy_setopt(curl, CURLOPT_HTTPHEADER, attempt->headers);
    curl_easy_setopt(curl, CURLOPT_ERRORBUFFER, attempt->error);
    curl_easy_setopt(curl, CURLOPT_CONNECTTIMEOUT_MS,
                     (long)(request->connect_ms != 0 ? request->connect_ms : options->timeout_ms));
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
        curl_easy_setopt(curl, CURLOPT_POSTFIELDSIZE_LARGE, (curl_off_t)request->body.size);
        curl_easy_setopt(curl, CURLOPT_POSTFIELDS,
                         request->body.size > 0 ? (const char *)request->body.data : "");
    }
    curl_easy_setopt(curl, CURLOPT_CUSTOMREQUEST, request->method);
    return true;
}

PRINTF_LIKE(3, 4)
static enum varve_status fail(struct http *http, enum varve_status status, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    vsnprintf(http->response.failure, sizeof http->response.failure, format, args);
    va_end(args);
    return status_raise(status);
}

/* Returns the most precise text for a failure of libcurl. */
static const char *transfer_error_text(const struct http_attempt *attempt, CURLcode result)
{
    if (attempt->own_error[0] != '\0')
        return attempt->own_error;
    return attempt->error[0] != '\0' ? attempt->error : curl_easy_strerror(result);
}

/* Returns a hint to append if the failure is typical of a port with another protocol. */
static const char *guess_wrong_port(const struct url *url, CURLcode result)
{
    if (!url->has_tls)
        return result == CURLE_GOT_NOTHING ? " (is this an https:// or Redis port?)" : "";
    return result == CURLE_SSL_CONNECT_ERROR ? " (is this an http:// port?)" : "";
}

/* Describes in the response why a transfer ended early, and returns the status for that. `result`
 * is libcurl's error. */
static enum varve_status report_failed_transfer(struct http_attempt *attempt, CURLcode result)
{
    struct http *http = attempt->http;
    const struct http_request *request = attempt->request;
    const char *url = attempt->url->text, *reason = transfer_error_text(attempt, result);

    /* This process has ended the request, or could not begin it. */
    if (request->part_status != VARVE_OK)
        return fail(http, request->part_status, "%s", varve_status_text(request->part_status));
    if (result == CURLE_OUT_OF_MEMORY)
        return fail(http, VARVE_NO_MEMORY, "out of memory");
    if (result == CURLE_URL_MALFORMAT || result == CURLE_UNSUPPORTED_PROTOCOL)
        return fail(http, VARVE_INVALID, "%s: %s", url, reason);

    /* Once a write may have reached the server, its outcome is unknown, whatever the reason. */
    if (request->writes && attempt->was_sent)
        return fail(http, VARVE_OUTCOME_UNKNOWN,
                    "the request was sent to %s, but there was no response, so the write may or "
                    "may not have happened: %s",
                    url, reason);
    if (is_cancelled(attempt))
        return fail(http, VARVE_CANCELLED, "%s: %s", url, reason);

    http->response.is_distrusted =
        result == CURLE_PEER_FAILED_VERIFICATION || result == CURLE_SSL_CACERT_BADFILE;
    http->response.is_cut_off =
        result == CURLE_PARTIAL_FILE || (result == CURLE_RECV_ERROR && status_so_far(http) == 200);
    if (http->response.is_cut_off)
        return fail(http, VARVE_UNREACHABLE,
                    "%s: the response was cut off by the server, a proxy or the network", url);
    return fail(http, VARVE_UNREACHABLE, "%s: %s%s", url, reason,
                guess_wrong_port(attempt->url, result));
}

bool http_may_send_to(const struct http *http, const struct url *url)
{
    return http->authorization.size == 0 || url_may_carry_secret(url, url, http->options.insecure);
}

enum varve_status http_send(struct http *http, const struct url *url, const char *target,
                            struct http_request *request)
{
    /* Forget the previous attempt, but keep its memory. */
    struct http_response *response = &http->response;
    *response =
        (struct http_response){.header_lines = response->header_lines, .body = response->body};
    buf_clear(&response->header_lines);
    buf_clear(&response->body);
    request->part_status = VARVE_OK;
    request->has_part = false;
    if (!http_may_send_to(http, url))
        return fail(http, VARVE_INVALID, "%s: " HTTP_UNENCRYPTED_TOKEN, url->text);

    struct http_attempt attempt = {
        .http = http, .url = url, .request = request, .last_progress_ms = monotonic_ms()};
    if (!renew_handle_after_fork(http) || !set_options(&attempt, target)) {
        curl_slist_free_all(attempt.headers);
        return fail(http, VARVE_NO_MEMORY, "out of memory");
    }

    struct sigpipe_guard guard; /* a broken connection must not raise SIGPIPE in the host program */
    sigpipe_guard_begin(&guard);
    const CURLcode result = curl_easy_perform(http->curl);
    sigpipe_guard_end(&guard);
    curl_easy_setopt(http->curl, CURLOPT_ERRORBUFFER, NULL); /* it points into `attempt` */
    curl_slist_free_all(attempt.headers);
    if (result != CURLE_OK)
        return report_failed_transfer(&attempt, result);

    /* libcurl takes a response that ends before its Content-Length field for an empty one. */
    if (!attempt.has_whole_header)
        return report_failed_transfer(&attempt, CURLE_PARTIAL_FILE);
    response->status = status_so_far(http);
    return VARVE_OK;
}
