/* One attempt says whether the server may have received the request. */
#include <arpa/inet.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "suite.h"
#include "transport/http.h"

static struct http http;
static struct url url;
static int listener;

/* Binds `listener` to a free port, without listening yet, and points `url` at it. */
static void begin(void)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK)}};
    socklen_t size = sizeof address;
    listener = socket(AF_INET, SOCK_STREAM, 0);
    ck_assert_int_eq(bind(listener, (struct sockaddr *)&address, size), 0);
    ck_assert_int_eq(getsockname(listener, (struct sockaddr *)&address, &size), 0);

    char text[sizeof "http://127.0.0.1:65535"];
    snprintf(text, sizeof text, "http://127.0.0.1:%u", ntohs(address.sin_port));
    ck_ok(url_parse(varve_slice_str(text), &url, NULL));
    ck_assert(http_init(&http, (struct http_options){.timeout_ms = UINT32_MAX / 2}));
}

static void end(void)
{
    http_deinit(&http);
    close(listener);
}

/* Sends the string `context` to one client after its request has begun, and then hangs up. */
static void *respond_once(void *context)
{
    char request[4096];
    const int peer = accept(listener, NULL, NULL);
    ck_assert_int_gt(read(peer, request, sizeof request), 0);
    ck_assert_int_eq(write(peer, context, strlen(context)), (ssize_t)strlen(context));
    close(peer);
    return NULL;
}

#define CUT_OFF "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nabc"

static const struct {
    const char *name, *response;
    bool writes;
    enum varve_status status;
    int http_status;
    bool is_cut_off;
} exchanges[] = {
    {"error", "HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n", true, VARVE_OK, 503, false},
    {"silent read", "", false, VARVE_UNREACHABLE, 0, false},
    {"silent write", "", true, VARVE_OUTCOME_UNKNOWN, 0, false},
    {"cut-off read", CUT_OFF, false, VARVE_UNREACHABLE, 0, true},
    {"cut-off header", "HTTP/1.1 200 OK\r\nDate: x\r\n", false, VARVE_UNREACHABLE, 0, true},
    {"cut-off header after an interim response", "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\n",
     true, VARVE_OUTCOME_UNKNOWN, 0, false},
    {"cut-off write", CUT_OFF, true, VARVE_OUTCOME_UNKNOWN, 0, false},
};

TEST_EACH(received_request_counts_as_sent, row, exchanges)
{
    begin();
    pthread_t server;
    ck_assert_int_eq(listen(listener, 1), 0);
    ck_assert_int_eq(pthread_create(&server, NULL, respond_once, (void *)row->response), 0);
    struct http_request request = {.method = "DELETE", .writes = row->writes};

    const enum varve_status status = http_send(&http, &url, "/", &request);

    ck_assert_int_eq(pthread_join(server, NULL), 0);
    ck_assert_int_eq(status, row->status);
    ck_assert_uint_eq(request.sent_count, 1);
    ck_assert_int_eq(http.response.status, row->http_status);
    ck_assert_int_eq(http.response.is_cut_off, row->is_cut_off);
    end();
}

TEST(write_without_connection_was_not_sent)
{
    begin();
    struct http_request request = {.method = "DELETE", .writes = true};

    ck_assert_int_eq(http_send(&http, &url, "/", &request), VARVE_UNREACHABLE);

    ck_assert_uint_eq(request.sent_count, 0);
    end();
}

TEST(authorization_is_not_sent_unencrypted_to_another_machine)
{
    /* If the check failed, the connection would still go only to this test's port. */
    begin();
    char rule[sizeof url.authority + sizeof "::"];
    snprintf(rule, sizeof rule, "::%s", url.authority);
    http.options.connect_to = rule;
    http.options.is_direct = true;
    ck_ok(url_parse(varve_slice_str("http://db.example"), &url, NULL));
    ck_ok(buf_append_format(&http.authorization, "Authorization: Bearer secret"));
    struct http_request request = {.method = "GET"};

    ck_assert_int_eq(http_send(&http, &url, "/", &request), VARVE_INVALID);

    ck_assert_ptr_nonnull(strstr(http.response.failure, "unencrypted"));
    end();
}
