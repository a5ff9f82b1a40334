/*
 * libcurl's multi interface tells which sockets to watch. They go into an epoll set of this file's
 * own, so the cost of an iteration does not depend on the number of calls that wait.
 */
#include "service/proxy/peer_call.h"

#include <assert.h>
#include <curl/curl.h>
#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <strings.h>
#include <sys/epoll.h>
#include <unistd.h>

#include "base/slice.h"
#include "os/clock.h"
#include "transport/http.h"

#define EVENTS_MAX 64
#define UNSENT_BYTES_MAX (64 << 10) /* in the kernel; a larger body counts as large */

static_assert(sizeof(((struct peer_call *)0)->failure) >= CURL_ERROR_SIZE,
              "libcurl writes its reason into `failure`");

struct peer_calls {
    struct peer_calls_options options;
    struct url own_url;
    CURLM *multi;
    int epoll_fd;
    uint64_t timer_ms; /* when libcurl wants to run without an event; UINT64_MAX: never */
    size_t count;      /* of calls that run */
};

/* The sockets */

/* Updates the epoll set when libcurl wants other events of the socket `fd`
 * (CURLMOPT_SOCKETFUNCTION). Returns 0, or -1 on failure. */
static int on_socket(CURL *curl, curl_socket_t fd, int what, void *context, void *is_watched)
{
    struct peer_calls *calls = context;
    struct epoll_event event = {.data.fd = fd};
    if (what == CURL_POLL_REMOVE) {
        (void)epoll_ctl(calls->epoll_fd, EPOLL_CTL_DEL, fd, NULL); /* it may be closed already */
        return 0;
    }

    if ((what & CURL_POLL_IN) != 0)
        event.events |= EPOLLIN;
    if ((what & CURL_POLL_OUT) != 0)
        event.events |= EPOLLOUT;

    /* libcurl passes the assigned pointer back as `is_watched`, so any but NULL marks the socket as
     * added. If modifying its entry fails, it is added anew. */
    curl_multi_assign(calls->multi, fd, calls);
    if (is_watched != NULL && epoll_ctl(calls->epoll_fd, EPOLL_CTL_MOD, fd, &event) == 0)
        return 0;
    return epoll_ctl(calls->epoll_fd, EPOLL_CTL_ADD, fd, &event);
}

static int on_timer(CURLM *multi, long timeout_ms, void *context)
{
    struct peer_calls *calls = context;
    calls->timer_ms = timeout_ms < 0 ? UINT64_MAX : monotonic_ms() + (uint64_t)timeout_ms;
    return 0;
}

enum varve_status peer_calls_new(const struct peer_calls_options *options,
                                 struct peer_calls **ret_calls)
{
    struct url own_url;
    RETURN_UNLESS_OK(url_parse(varve_slice_str(options->own_url), &own_url, NULL));
    struct peer_calls *calls = calloc(1, sizeof *calls);
    if (calls == NULL || curl_global_init(CURL_GLOBAL_DEFAULT) != CURLE_OK) {
        free(calls);
        return status_raise(VARVE_NO_MEMORY);
    }
    calls->options = *options;
    calls->own_url = own_url;
    calls->timer_ms = UINT64_MAX;
    calls->multi = curl_multi_init();
    calls->epoll_fd = epoll_create1(EPOLL_CLOEXEC);
    if (calls->multi == NULL || calls->epoll_fd < 0) {
        const enum varve_status status = status_of_errno(calls->epoll_fd < 0 ? errno : ENOMEM);
        peer_calls_free(calls);
        return status;
    }

    curl_multi_setopt(calls->multi, CURLMOPT_SOCKETFUNCTION, on_socket);
    curl_multi_setopt(calls->multi, CURLMOPT_SOCKETDATA, calls);
    curl_multi_setopt(calls->multi, CURLMOPT_TIMERFUNCTION, on_timer);
    curl_multi_setopt(calls->multi, CURLMOPT_TIMERDATA, calls);
    *ret_calls = calls;
    return VARVE_OK;
}

void peer_calls_free(struct peer_calls *calls)
{
    if (calls == NULL)
        return;
    curl_multi_cleanup(calls->multi);
    curl_global_cleanup();
    if (calls->epoll_fd >= 0)
        close(calls->epoll_fd);
    free(calls);
}

int peer_calls_fd(const struct peer_calls *calls)
{
    return calls->epoll_fd;
}

/* The end of a call */

static void free_transfer(struct peer_call *call)
{
    if (call->curl != NULL) {
        curl_multi_remove_handle(call->calls->multi, call->curl);
        curl_easy_cleanup(call->curl);
        call->calls->count--;
    }
    curl_slist_free_all(call->header_list);
    call->curl = call->header_list = NULL;
}

void peer_call_give_up(struct peer_call *call, const char *reason)
{
    free_transfer(call);
    call->state = PEER_CALL_FAILED;
    snprintf(call->failure, sizeof call->failure, "%s", reason);
}

void peer_call_cut_short(struct peer_call *call)
{
    free_transfer(call);
    call->state = PEER_CALL_DONE;
}

void peer_call_deinit(struct peer_call *call)
{
    free_transfer(call);
    buf_deinit(&call->fields);
    buf_deinit(&call->body);
}

/* Records how a transfer has ended, frees it, and wakes the request that waits for its call. */
static void finish_call(CURL *curl, CURLcode result)
{
    char *context = NULL;
    curl_easy_getinfo(curl, CURLINFO_PRIVATE, &context);
    struct peer_call *call = (struct peer_call *)(void *)context;

    if (result == CURLE_ABORTED_BY_CALLBACK) {
        /* on_before_request has refused to send a write again on a new connection. */
        peer_call_give_up(call, "the connection was closed");
    } else if (result == CURLE_OK && call->http_status == 0) {
        /* libcurl takes a response that ends before its Content-Length field for an empty one. */
        peer_call_give_up(call, "the response was cut off");
    } else if (result != CURLE_OK && call->failure[0] == '\0') {
        peer_call_give_up(call, curl_easy_strerror(result));
    } else {
        /* A success, or a failure whose reason libcurl has written to `call->failure`. */
        free_transfer(call);
        call->state = result == CURLE_OK ? PEER_CALL_DONE : PEER_CALL_FAILED;
    }
    call->wake(call->context);
}

/* Translates epoll's events for libcurl, which would otherwise poll the socket once more. */
static int readiness_of(const struct epoll_event *event)
{
    return ((event->events & EPOLLIN) != 0 ? CURL_CSELECT_IN : 0) |
           ((event->events & EPOLLOUT) != 0 ? CURL_CSELECT_OUT : 0);
}

bool peer_calls_run(struct peer_calls *calls)
{
    struct epoll_event events[EVENTS_MAX];
    int running = 0;
    if (calls->count == 0)
        return false;

    /* Keep up to `idle_max` idle connections. libcurl's limit also counts those in use. */
    curl_multi_setopt(calls->multi, CURLMOPT_MAXCONNECTS,
                      (long)(calls->count + calls->options.idle_max));

    /* Let libcurl handle the sockets that are ready, and its timer if that is due. */
    const int count = epoll_wait(calls->epoll_fd, events, EVENTS_MAX, 0);
    for (int i = 0; i < count; i++)
        curl_multi_socket_action(calls->multi, events[i].data.fd, readiness_of(&events[i]),
                                 &running);
    if (monotonic_ms() >= calls->timer_ms) {
        calls->timer_ms = UINT64_MAX;
        curl_multi_socket_action(calls->multi, CURL_SOCKET_TIMEOUT, 0, &running);
    }

    for (CURLMsg *message = curl_multi_info_read(calls->multi, &running); message != NULL;
         message = curl_multi_info_read(calls->multi, &running))
        finish_call(message->easy_handle, message->data.result);

    /* Ask to be called again at once if libcurl's timer is due within a millisecond, because the
     * loop would oversleep it. */
    return calls->count > 0 && monotonic_ms() + 1 >= calls->timer_ms;
}

/* The transfer */

/* Runs just before libcurl sends a request, and keeps it from sending a write twice. libcurl
 * retries if a reused connection turns out to be closed, but the node may have received the first
 * request. */
static int on_before_request(void *context, char *to_ip, char *from_ip, int to_port, int from_port)
{
    struct peer_call *call = context;
    if (call->is_sent && call->writes)
        return CURL_PREREQFUNC_ABORT;
    call->is_sent = true;
    return CURL_PREREQFUNC_OK;
}

/* Keeps the kernel from buffering megabytes of a body, so that what libcurl has sent is nearly what
 * the node has received (CURLOPT_SOCKOPTFUNCTION). Without that the call only looks silent
 * sooner. */
static int on_new_socket(void *context, curl_socket_t fd, curlsocktype purpose)
{
    const int bytes = UNSENT_BYTES_MAX;
    (void)setsockopt(fd, IPPROTO_TCP, TCP_NOTSENT_LOWAT, &bytes, sizeof bytes);
    return CURL_SOCKOPT_OK;
}

/* Counts the progress of a large body as a sign of life (CURLOPT_XFERINFOFUNCTION). */
static int on_progress(void *context, curl_off_t down_total, curl_off_t down, curl_off_t up_total,
                       curl_off_t up)
{
    struct peer_call *call = context;
    if ((uint64_t)up != call->sent_bytes)
        call->heard_ms = monotonic_ms();
    call->sent_bytes = (uint64_t)up;
    return 0;
}

/* Records the status and length of a response whose header is complete, and wakes the request that
 * waits for the call. */
static void end_header(struct peer_call *call)
{
    long http_status = 0;
    curl_easy_getinfo(call->curl, CURLINFO_RESPONSE_CODE, &http_status);
    if (http_status < 200) { /* an interim response; the final header follows */
        buf_clear(&call->fields);
        return;
    }

    const char *length = peer_call_field(call, "Content-Length");
    call->length = length != NULL ? strtoull(length, NULL, 10) : PEER_CALL_LENGTH_UNKNOWN;
    call->http_status = (unsigned)http_status;
    call->heard_ms = monotonic_ms();
    call->wake(call->context);
}

/* Receives one line of the response's header from libcurl, and appends it to `call->fields` as
 * name, NUL, value, NUL. Returns `size`, or 0 to fail the transfer. libcurl bounds the size of the
 * header, and refuses a NUL in it. */
static size_t on_header(char *data, size_t one, size_t size, void *context)
{
    struct peer_call *call = context;
    struct varve_slice line = varve_slice_of(data, size);
    while (line.size > 0 && (data[line.size - 1] == '\n' || data[line.size - 1] == '\r'))
        line.size--;
    if (line.size == 0) /* the empty line after the fields */
        end_header(call);

    const char *colon = memchr(data, ':', line.size);
    if (colon == NULL) /* the status line, or the empty line */
        return size;
    const struct varve_slice name = varve_slice_of(data, (size_t)(colon - data));
    const struct varve_slice value = slice_trim(slice_skip(line, name.size + 1));
    if (buf_reserve(&call->fields, name.size + value.size + 2) != VARVE_OK)
        return 0;

    uint8_t *end = slice_copy(call->fields.data + call->fields.size, name);
    *end++ = '\0';
    *slice_copy(end, value) = '\0';
    call->fields.size += name.size + value.size + 2;
    return size;
}

/* Receives a piece of the response's body from libcurl. Pauses the transfer while the buffer is
 * full; libcurl then delivers the same piece again later. */
static size_t on_body(char *data, size_t one, size_t size, void *context)
{
    struct peer_call *call = context;
    call->is_paused = call->body.size >= call->body_limit;
    if (call->is_paused)
        return CURL_WRITEFUNC_PAUSE;

    call->heard_ms = monotonic_ms();
    call->wake(call->context);
    if (buf_append(&call->body, data, size) != VARVE_OK)
        return 0; /* fails the transfer */
    return size;
}

void peer_call_consume(struct peer_call *call, size_t size)
{
    assert(size <= call->body.size);
    call->body.size -= size;
    if (size > 0)
        memmove(call->body.data, call->body.data + size, call->body.size);
    if (call->state != PEER_CALL_RUNS || !call->is_paused || call->body.size >= call->body_limit)
        return;

    /* The buffer has room again, so resume. The pause does not count as the node's silence. */
    call->is_paused = false;
    call->heard_ms = monotonic_ms();
    const CURLcode result = curl_easy_pause(call->curl, CURLPAUSE_CONT);
    if (result != CURLE_OK) {
        peer_call_give_up(call, curl_easy_strerror(result));
        call->wake(call->context);
    }
}

const char *peer_call_field(const struct peer_call *call, const char *name)
{
    for (size_t at = 0; at < call->fields.size;) {
        const char *found = (const char *)call->fields.data + at;
        const char *value = found + strlen(found) + 1;
        if (strcasecmp(found, name) == 0)
            return value;
        at += strlen(found) + strlen(value) + 2;
    }
    return NULL;
}

/* The start of a call */

static bool set_fields(struct peer_call *call, struct varve_slice fields)
{
    for (size_t at = 0; at < fields.size; at += strlen((const char *)fields.data + at) + 1) {
        struct curl_slist *longer =
            curl_slist_append(call->header_list, (const char *)fields.data + at);
        if (longer == NULL)
            return false;
        call->header_list = longer;
    }
    return curl_easy_setopt(call->curl, CURLOPT_HTTPHEADER, call->header_list) == CURLE_OK;
}

/* Sets the URL, the method and the request target, and returns false if there is no memory. The
 * target is set separately, because libcurl's URL parser would change some keys. */
static bool set_target(CURL *curl, const struct url *url, const struct peer_request *request)
{
    /* If the node's URL has a path, that goes before the target. */
    struct buf target = {0};
    const bool is_set = buf_append_slice(&target, varve_slice_str(url_path(url))) == VARVE_OK &&
                        buf_append_slice(&target, request->target) == VARVE_OK &&
                        buf_append_byte(&target, '\0') == VARVE_OK &&
                        curl_easy_setopt(curl, CURLOPT_URL, url->text) == CURLE_OK &&
                        curl_easy_setopt(curl, CURLOPT_REQUEST_TARGET, target.data) == CURLE_OK &&
                        curl_easy_setopt(curl, CURLOPT_CUSTOMREQUEST, request->method) == CURLE_OK;
    buf_deinit(&target);
    return is_set;
}

/* Configures the call's libcurl handle for `request`. Returns false if there is no memory. */
static bool set_options(struct peer_call *call, const struct url *url,
                        const struct peer_request *request)
{
    const struct peer_calls_options *options = &call->calls->options;
    CURL *curl = call->curl;
    curl_easy_setopt(curl, CURLOPT_PRIVATE, call);
    curl_easy_setopt(curl, CURLOPT_ERRORBUFFER, call->failure);
    curl_easy_setopt(curl, CURLOPT_PREREQFUNCTION, on_before_request);
    curl_easy_setopt(curl, CURLOPT_PREREQDATA, call);
    curl_easy_setopt(curl, CURLOPT_HEADERFUNCTION, on_header);
    curl_easy_setopt(curl, CURLOPT_HEADERDATA, call);
    curl_easy_setopt(curl, CURLOPT_WRITEFUNCTION, on_body);
    curl_easy_setopt(curl, CURLOPT_WRITEDATA, call);

    curl_easy_setopt(curl, CURLOPT_SOCKOPTFUNCTION, on_new_socket);
    curl_easy_setopt(curl, CURLOPT_MAXAGE_CONN, (long)(options->idle_ms / 1000));
#if LIBCURL_VERSION_NUM >= 0x075700
    curl_easy_setopt(curl, CURLOPT_QUICK_EXIT, 1L); /* giving up does not wait for a name server */
#endif

    if (request->body.data != NULL) {
        curl_easy_setopt(curl, CURLOPT_POSTFIELDSIZE_LARGE, (curl_off_t)request->body.size);
        curl_easy_setopt(curl, CURLOPT_POSTFIELDS, request->body.data);
    }
    if (call->has_large_body) {
        curl_easy_setopt(curl, CURLOPT_NOPROGRESS, 0L);
        curl_easy_setopt(curl, CURLOPT_XFERINFOFUNCTION, on_progress);
        curl_easy_setopt(curl, CURLOPT_XFERINFODATA, call);
    }
    if (strcmp(request->method, "HEAD") == 0)
        curl_easy_setopt(curl, CURLOPT_NOBODY, 1L);

    /* These options copy strings, and so can fail. "" ignores any proxy in the environment. */
    return curl_easy_setopt(curl, CURLOPT_PROXY, "") == CURLE_OK &&
           http_prepare_handle(curl, options->ca_file[0] != '\0' ? options->ca_file : NULL) &&
           set_target(curl, url, request) && set_fields(call, request->fields);
}

void peer_call_start(struct peer_calls *calls, const struct peer_request *request,
                     struct peer_call *call)
{
    call->calls = calls;
    call->writes = request->writes;
    call->has_large_body = request->body.size > UNSENT_BYTES_MAX;
    call->heard_ms = monotonic_ms();

    struct url url;
    if (url_parse(varve_slice_str(request->url), &url, NULL) != VARVE_OK) {
        peer_call_give_up(call, "cannot parse the node's URL");
        return;
    }

    /* The request may carry the client's token. */
    if (!url_may_carry_secret(&url, &calls->own_url, calls->options.insecure)) {
        peer_call_give_up(call,
                          "the request would be sent unencrypted; use https://, or set insecure");
        return;
    }

    call->curl = curl_easy_init();
    if (call->curl != NULL)
        calls->count++; /* peer_call_give_up takes this back */
    if (call->curl == NULL || !set_options(call, &url, request) ||
        curl_multi_add_handle(calls->multi, call->curl) != CURLM_OK)
        peer_call_give_up(call, "out of memory");
}
