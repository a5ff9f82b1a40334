/*
 * Runs an event loop on its own, without a store and without the service's request handlers. The
 * callbacks here let each request wait until the test thread reports its write as complete.
 */
#include "service/http/event_loop.h"

#include <fcntl.h>
#include <netinet/in.h>
#include <semaphore.h>
#include <stdio.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <unistd.h>

#include "must.h"
#include "os/sync.h"
#include "service/config/settings.h"
#include "service/net/listener.h"
#include "service/resp/loops.h"
#include "support.h"
#include <varve/async.h>

#define TIMEOUT_S 60
#define REQUESTS 200
#define FILES_MAX 256

static struct service_config config;
static struct logger logger;
static struct service service;
static struct event_loop *loop;
static int client;

/* The state of the request; there is only one at a time. */
static struct event_loop_wait request_wait;
static bool request_lingers;
static unsigned request_calls;
static const struct settings *request_settings;

static sem_t waits, drains;
static atomic_bool is_delivered, ended_early;

static void on_connection(void *context, struct MHD_Connection *connection, void **socket_context,
                          enum MHD_ConnectionNotificationCode code)
{
}

static void *on_target(void *context, const char *target, struct MHD_Connection *connection)
{
    event_loop_note_progress(loop);
    request_settings = loop->settings;
    request_wait = (struct event_loop_wait){.connection = connection};
    lifecycle_begin(&request_wait.life);
    request_calls = 0;
    return &request_wait;
}

static enum MHD_Result respond(struct MHD_Connection *connection)
{
    static char body[] = "done";
    struct MHD_Response *response =
        MHD_create_response_from_buffer(4, body, MHD_RESPMEM_PERSISTENT);
    must(response != NULL);
    enum MHD_Result result = MHD_queue_response(connection, MHD_HTTP_OK, response);
    MHD_destroy_response(response);
    return result;
}

/* libmicrohttpd calls this when the header has arrived, when the whole request has arrived, and
 * after the wait for the write. Extra calls while the request lingers are not counted. */
static enum MHD_Result on_request(void *context, struct MHD_Connection *connection, const char *url,
                                  const char *method, const char *version, const char *data,
                                  size_t *size, void **context_of_request)
{
    if (request_wait.life.peer == LIFECYCLE_LINGERS) {
        event_loop_linger_on(loop, &request_wait);
        return MHD_YES;
    }
    event_loop_note_progress(loop);
    if (++request_calls == 1)
        return MHD_YES;
    if (request_calls == 3)
        return respond(connection);
    event_loop_offload(loop, &request_wait);
    if (request_lingers)
        event_loop_linger(loop, &request_wait);
    else
        event_loop_suspend(&request_wait);
    sem_post(&waits);
    return MHD_YES;
}

static void on_completed(void *context, struct MHD_Connection *connection, void **request,
                         enum MHD_RequestTerminationCode reason)
{
    event_loop_note_progress(loop);
    (void)event_loop_close(loop, &request_wait, false);
}

static enum lifecycle_step on_delivered(struct event_loop_wait *wait)
{
    ck_assert_ptr_eq(wait, &request_wait);
    return lifecycle_deliver(&wait->life, false);
}

static void on_tick(struct event_loop *ticked)
{
}

static size_t on_drain(struct event_loop *drained, bool is_over)
{
    sem_post(&drains);
    return 1;
}

static void on_end(struct event_loop *ended)
{
    atomic_store(&ended_early, !atomic_load(&is_delivered));
    for (int i = 0; i < 3; i++)
        sem_post(&drains);
}

static const struct event_loop_calls calls = {
    .on_connection = on_connection,
    .on_target = on_target,
    .on_request = on_request,
    .on_completed = on_completed,
    .on_delivered = on_delivered,
    .on_tick = on_tick,
    .on_drain = on_drain,
    .on_end = on_end,
};

static void service_setup(void)
{
    struct settings *settings = NULL;
    config_init(&config);
    logger = (struct logger){.fd = STDERR_FILENO, .level = VARVE_LOG_ERROR};
    service = (struct service){.config = &config, .logger = &logger};
    mutex_init(&service.mu.lock);
    must_ok(settings_load(&config, &settings, NULL));
    service_set_settings(&service, settings);
}

static void service_teardown(void)
{
    settings_unref(service.mu.settings);
    mutex_deinit(&service.mu.lock);
}

/* Starts a loop and connects to it. */
static void start(void)
{
    struct sockaddr_in address = {.sin_family = AF_INET,
                                  .sin_addr = {.s_addr = htonl(INADDR_LOOPBACK)}};
    socklen_t size = sizeof address;
    struct timeval patience = {.tv_sec = TIMEOUT_S};
    service_setup();
    must(sem_init(&waits, 0, 0) == 0 && sem_init(&drains, 0, 0) == 0);
    atomic_store(&is_delivered, false);

    int listener = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    must(bind(listener, (struct sockaddr *)&address, sizeof address) == 0);
    must(listen(listener, 1) == 0);
    must(getsockname(listener, (struct sockaddr *)&address, &size) == 0);
    must_ok(event_loop_new(&calls, &service, 0, listener, &loop));
    must_ok(event_loop_start(loop));
    client = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    must(setsockopt(client, SOL_SOCKET, SO_RCVTIMEO, &patience, sizeof patience) == 0);
    must(connect(client, (struct sockaddr *)&address, sizeof address) == 0);
}

static void stop(void)
{
    event_loop_join(loop);
    event_loop_free(loop);
    close(client);
    service_teardown();
}

/* Sends a request and returns once the server has made it wait for its write. */
static void ask(void)
{
    static const char request[] = "GET / HTTP/1.1\r\nHost: here\r\n\r\n";
    must(send(client, request, sizeof request - 1, MSG_NOSIGNAL) == sizeof request - 1);
    must(sem_wait(&waits) == 0);
}

static void deliver(void)
{
    struct varve_write_request *write = &request_wait.write;
    write->next = NULL;
    atomic_store(&is_delivered, true);
    write->receiver->deliver(write->receiver, write);
}

/* Reads until the end of the response's body. */
static void expect_response(void)
{
    char text[1024] = "";
    size_t size = 0;
    while (size < 4 || memcmp(text + size - 4, "done", 4) != 0) {
        ssize_t bytes = recv(client, text + size, sizeof text - 1 - size, 0);
        ck_assert_int_gt(bytes, 0);
        size += (size_t)bytes;
    }
    ck_assert(strncmp(text, "HTTP/1.1 200 ", 13) == 0);
}

static void serve(bool lingers)
{
    request_lingers = lingers;
    start();
    for (int i = 0; i < REQUESTS; i++) {
        ask();
        deliver();
        expect_response();
    }
    event_loop_drain(loop, 0, 1);
    stop();
}

TEST(test_suspended_request_continues)
{
    serve(false);
}

TEST(test_delayed_request_continues)
{
    serve(true);
}

/* After a response the loop sleeps inside libmicrohttpd. The next request should see settings that
 * changed meanwhile. A few requests may miss them, if the loop has just woken up for another
 * reason. */
TEST(test_request_sees_settings_changed_during_sleep)
{
    int seen = 0;
    request_lingers = true;
    start();
    for (int i = 0; i < REQUESTS; i++) {
        struct settings *settings = NULL;
        usleep(1000);
        must_ok(settings_load(&config, &settings, NULL));
        service_set_settings(&service, settings);
        ask();
        seen += request_settings == settings;
        deliver();
        expect_response();
    }
    event_loop_drain(loop, 0, 1);
    stop();
    ck_assert_int_gt(seen, REQUESTS / 2);
}

/* The loop waits for a write that still uses the request's memory, even after the drain timeout. */
TEST(test_end_waits_for_delivery)
{
    request_lingers = false;
    start();
    ask();
    event_loop_drain(loop, 0, 1);
    for (int i = 0; i < 3; i++)
        must(sem_wait(&drains) == 0);
    deliver();
    stop();
    ck_assert(!atomic_load(&ended_early));
}

static int open_file_count(void)
{
    int count = 0;
    for (int fd = 0; fd < FILES_MAX; fd++)
        count += fcntl(fd, F_GETFD) != -1;
    return count;
}

static enum varve_status try_http_loop(void)
{
    char address[LISTENER_ADDRESS_BYTES];
    int fd = -1;
    config.listen_port = 0;
    enum varve_status status = listener_open(&config, 1, &fd, address, NULL);
    if (status == VARVE_OK)
        status = event_loop_new(&calls, &service, 0, fd, &loop);
    if (status == VARVE_OK)
        event_loop_free(loop);
    return status;
}

static enum varve_status try_command_loops(void)
{
    snprintf(config.resp_listen, sizeof config.resp_listen, "127.0.0.1:0");
    snprintf(config.resp_host, sizeof config.resp_host, "127.0.0.1");
    enum varve_status status = command_loops_open(&service, 3, NULL);
    command_loops_free(&service);
    return status;
}

/* Raises the file descriptor limit from 0, so that each step of startup fails in turn. */
TEST_LOOP(test_failed_start_closes_its_listeners, 0, 2)
{
    struct rlimit usual;
    must(getrlimit(RLIMIT_NOFILE, &usual) == 0);
    enum varve_status status = VARVE_NO_FILES;
    for (rlim_t limit = 0; status != VARVE_OK; limit++) {
        ck_assert_uint_lt(limit, FILES_MAX);
        const struct rlimit low = {.rlim_cur = limit, .rlim_max = usual.rlim_max};
        const int before = open_file_count();
        service_setup();
        must(setrlimit(RLIMIT_NOFILE, &low) == 0);
        status = _i == 0 ? try_http_loop() : try_command_loops();
        must(setrlimit(RLIMIT_NOFILE, &usual) == 0);
        service_teardown();
        ck_assert_int_eq(open_file_count(), before);
    }
}
