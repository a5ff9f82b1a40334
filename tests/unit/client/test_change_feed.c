/* The client holds the changes of a commit back until its last one has arrived. That must neither
 * alter them nor cost much, because a backup has to keep up with an import. */
#include <arpa/inet.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include <jansson.h>

#include <varve/client.h>

#include "base/buf.h"
#include "suite.h"

#define HEAD                                                                                       \
    "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n"                                                 \
    "{\"op\":\"start\",\"history\":\"0123456789abcdef\",\"revision\":5}\n"
#define HEARTBEAT "{\"op\":\"progress\",\"revision\":9}\n"

struct scripted_server {
    int listener;
    const char *response;
};

/* Sends the response to one client, and reads until that has closed the connection. */
static void *serve_once(void *context)
{
    const struct scripted_server *server = context;
    const int peer = accept(server->listener, NULL, NULL);
    ck_assert_int_ge(peer, 0);
    const size_t size = strlen(server->response);
    ck_assert_int_eq(write(peer, server->response, size), (ssize_t)size);
    char request[1024];
    while (read(peer, request, sizeof request) > 0)
        continue;
    close(peer);
    return NULL;
}

/* Appends "KEY=VALUE..END;" to a buffer for each change, and ends the feed at a heartbeat. */
static enum varve_status describe_change(void *context, const struct varve_client_change *change)
{
    if (change->kind == VARVE_CLIENT_CHANGE_START)
        return VARVE_OK;
    if (change->kind == VARVE_CLIENT_CHANGE_PROGRESS)
        return VARVE_END;
    ck_ok(buf_append_slice(context, change->item.key));
    ck_ok(buf_append_byte(context, '='));
    ck_ok(buf_append_slice(context, change->item.value));
    ck_ok(buf_append_slice(context, varve_slice_str("..")));
    ck_ok(buf_append_slice(context, change->end));
    ck_ok(buf_append_byte(context, ';'));
    return VARVE_OK;
}

static size_t json_allocations;

static void *counting_malloc(size_t size)
{
    json_allocations++;
    return malloc(size);
}

/* Follows a server that sends `response`, and checks the changes against `expected`, which is in
 * the form of describe_change. Returns how often the JSON parser has allocated memory. */
static size_t follow_and_check(const char *response, const char *expected)
{
    struct scripted_server server = {socket(AF_INET, SOCK_STREAM, 0), response};
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t size = sizeof address;
    ck_assert_int_eq(bind(server.listener, (struct sockaddr *)&address, size), 0);
    ck_assert_int_eq(listen(server.listener, 1), 0);
    ck_assert_int_eq(getsockname(server.listener, (struct sockaddr *)&address, &size), 0);
    pthread_t thread;
    ck_assert_int_eq(pthread_create(&thread, NULL, serve_once, &server), 0);

    char url[64];
    snprintf(url, sizeof url, "http://127.0.0.1:%d", ntohs(address.sin_port));
    struct varve_client *client = NULL;
    ck_ok(varve_client_open(&(struct varve_client_options){.url = url}, &client, NULL));
    struct buf changes = {0};
    json_allocations = 0;
    json_set_alloc_funcs(counting_malloc, free);
    const enum varve_status status =
        varve_client_follow(client, &(struct varve_client_follow){0}, describe_change, &changes);
    json_set_alloc_funcs(malloc, free);
    varve_client_close(client);
    ck_assert_int_eq(pthread_join(thread, NULL), 0);
    close(server.listener);

    ck_assert_int_eq(status, VARVE_END);
    ck_slice_eq(buf_slice(&changes), varve_slice_str(expected));
    buf_deinit(&changes);
    return json_allocations;
}

/* While a line is parsed, these lie in the line itself or in one of the reader's buffers. */
TEST(held_changes_keep_their_keys_values_and_bounds)
{
    follow_and_check(
        HEAD "{\"op\":\"put\",\"key\":\"a\",\"value\":\"1\",\"encoding\":\"utf8\",\"more\":true}\n"
             "{\"op\":\"put\",\"key64\":\"Yg\",\"value\":\"Mg==\",\"more\":true}\n"
             "{\"op\":\"put\",\"key\":\"c\",\"value\":\"\",\"more\":true}\n"
             "{\"op\":\"delete_range\",\"start\":\"d\",\"end64\":\"ZQ\",\"more\":true}\n"
             "{\"op\":\"delete\",\"key\":\"f\",\"revision\":6}\n" HEARTBEAT,
        "a=1..;b=2..;c=..;d=..e;f=..;");
}

TEST(changes_are_read_without_building_trees)
{
    const size_t allocations = follow_and_check(
        HEAD "{\"op\":\"put\",\"key\":\"a\",\"value\":\"\\\"\",\"encoding\":\"utf8\","
             "\"revision\":6,\"more\":true}\n"
             "{\"op\":\"delete\",\"key\":\"b\",\"revision\":6}\n" HEARTBEAT,
        "a=\"..;b=..;");

    ck_assert_uint_eq(allocations, 0);
}
