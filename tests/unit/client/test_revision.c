/* The client never reports revision 0 because a proxy has removed X-Varve-Revision. */
#include <arpa/inet.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include <varve/client.h>

#include "base/slice.h"
#include "suite.h"

/* A server that sends one response per connection, and a client for it. */
struct scripted_session {
    const char *const *responses; /* ends with NULL */
    int listener;
    pthread_t thread;
    struct varve_client *client;
};

static void *serve(void *context)
{
    const struct scripted_session *session = context;
    for (const char *const *response = session->responses; *response != NULL; response++) {
        const int peer = accept(session->listener, NULL, NULL);
        ck_assert_int_ge(peer, 0);
        ck_assert_int_eq(write(peer, *response, strlen(*response)), (ssize_t)strlen(*response));
        char request[1024];
        while (read(peer, request, sizeof request) > 0)
            continue;
        close(peer);
    }
    return NULL;
}

static void session_begin(struct scripted_session *session, const char *const *responses)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t size = sizeof address;
    *session = (struct scripted_session){responses, socket(AF_INET, SOCK_STREAM, 0)};
    ck_assert_int_eq(bind(session->listener, (struct sockaddr *)&address, size), 0);
    ck_assert_int_eq(listen(session->listener, 1), 0);
    ck_assert_int_eq(getsockname(session->listener, (struct sockaddr *)&address, &size), 0);
    ck_assert_int_eq(pthread_create(&session->thread, NULL, serve, session), 0);

    char url[64];
    snprintf(url, sizeof url, "http://127.0.0.1:%u", ntohs(address.sin_port));
    struct varve_client_options options;
    struct varve_error error = {0};
    varve_client_options_init(&options);
    options.url = url;
    ck_ok(varve_client_open(&options, &session->client, &error));
}

static void session_end(struct scripted_session *session)
{
    varve_client_close(session->client);
    ck_assert_int_eq(pthread_join(session->thread, NULL), 0);
    close(session->listener);
}

#define HEAD(status) "HTTP/1.1 " status "\r\nConnection: close\r\n"

TEST(get_takes_revision_from_json)
{
    static const char *const responses[] = {
        HEAD("200 OK") "Content-Length: 1\r\n\r\nA",
        HEAD(
            "200 OK") "Content-Length: 39\r\n\r\n{\"key\":\"k\",\"value\":\"Qg==\",\"revision\":7}",
        NULL,
    };
    struct scripted_session session;
    session_begin(&session, responses);

    struct varve_slice value = {0};
    uint64_t revision = 0;
    ck_ok(varve_client_get(session.client, varve_slice_str("k"), &value, &revision));

    ck_assert_uint_eq(revision, 7);
    ck_assert(slice_is(value, "B")); /* the key has changed between the two responses */
    session_end(&session);
}

TEST(deletes_fail_if_caller_wants_revision)
{
    static const char deleted[] = HEAD("204 No Content") "\r\n";
    struct scripted_session session;
    session_begin(&session, (const char *const[]){deleted, deleted, NULL});
    const struct varve_client_range range = {.prefix = varve_slice_str("k")};
    uint64_t revision = 0;

    ck_status(varve_client_delete(session.client, range.prefix, NULL, &revision),
              VARVE_OUTCOME_UNKNOWN);
    ck_status(varve_client_delete_range(session.client, &range, VARVE_CLIENT_SYNC_ON, &revision),
              VARVE_OUTCOME_UNKNOWN);

    session_end(&session);
}
