/*
 * Runs an event loop without a store, with a protocol of its own: each byte from the client is a
 * request, which waits until the test thread delivers it.
 */
#include "service/net/event_loop.h"

#include <fcntl.h>
#include <netinet/in.h>
#include <semaphore.h>
#include <stdio.h>
#include <sys/epoll.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <unistd.h>

#include "must.h"
#include "os/clock.h"
#include "service/config/auto_settings.h"
#include "service/http/http.h"
#include "service/net/listener.h"
#include "service/proxy/proxy.h"
#include "service/resp/resp.h"
#include "support.h"

#define TIMEOUT_S 60
#define REQUESTS 200
#define FILES_MAX 256

static struct service_config config;
static struct logger logger;
static struct service service;
static struct event_loop *loop;
static struct sockaddr_in address;
static int client;

/* There is only one connection and one request at a time. */
static struct connection peer;
static bool is_open, is_ready;
static struct varve_write_request request;
static const struct settings *request_settings;
static _Atomic int request_cancel;

static sem_t waits;
static atomic_uint iterations, ticks, deliveries;

static enum varve_status init(struct event_loop *self)
{
    return VARVE_OK;
}

static void deinit(struct event_loop *self)
{
}

static void on_accept(struct event_loop *self, int fd, const struct sockaddr *from, socklen_t size)
{
    peer = (struct connection){0};
    is_open = true;
    must(event_loop_add(self, &peer, fd, from));
    must(event_loop_watch(self, &peer, EPOLLIN));
}

static void on_event(struct event_loop *self, struct connection *connection, uint32_t events)
{
    is_ready = true;
}

static void on_delivered(struct event_loop *self, struct varve_write_request *delivered)
{
    self->offloaded--;
    atomic_fetch_add(&deliveries, 1);
    if (!is_open)
        return;
    peer.cancel = NULL;
    connection_enter(&peer, CONNECTION_IDLE, self->now_ms);
    (void)send(peer.fd, "!", 1, MSG_NOSIGNAL);
}

static bool serve(struct event_loop *self)
{
    char byte = 0;
    atomic_fetch_add(&iterations, 1);
    if (is_ready && recv(peer.fd, &byte, 1, 0) == 1) {
        connection_enter(&peer, CONNECTION_WORK, self->now_ms);
        peer.cancel = &request_cancel;
        request_settings = self->settings;
        self->offloaded++;
        sem_post(&waits);
    } else if (is_ready) {
        event_loop_remove(self, &peer, false);
        close(peer.fd);
        is_open = false;
    }
    is_ready = false;
    return false;
}

static void on_tick(struct event_loop *self, struct connection *connection)
{
    atomic_fetch_add(&ticks, 1);
}

static const struct protocol bytes_protocol = {
    .name = "test",
    .loop_bytes = sizeof(struct event_loop),
    .init = init,
    .deinit = deinit,
    .on_accept = on_accept,
    .on_event = on_event,
    .on_delivered = on_delivered,
    .serve = serve,
    .on_tick = on_tick,
};

static void service_setup(void)
{
    struct settings *settings = NULL;
    config_init(&config);
    auto_settings_resolve(&config, &MACHINE_AMPLE, &(struct log){0});
    logger = (struct logger){.fd = STDERR_FILENO, .level = VARVE_LOG_ERROR};
    service = (struct service){.config = &config, .logger = &logger, .proxy = &proxy_hooks};
    service.extra_connections = auto_settings_extra_connections(&config, &MACHINE_AMPLE);
    service_init(&service);
    must_ok(settings_load(&config, NULL, &settings, NULL));
    service_set_settings(&service, settings);
}

static void service_teardown(void)
{
    service_deinit(&service);
}

static void start_loop_and_connect(void)
{
    socklen_t size = sizeof address;
    struct timeval patience = {.tv_sec = TIMEOUT_S};
    address = (struct sockaddr_in){.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK)}};
    service_setup();
    must(sem_init(&waits, 0, 0) == 0);
    atomic_store(&deliveries, 0);
    atomic_store(&request_cancel, CANCEL_NONE);

    int listener = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    must(bind(listener, (struct sockaddr *)&address, sizeof address) == 0);
    must(listen(listener, 1) == 0);
    must(getsockname(listener, (struct sockaddr *)&address, &size) == 0);
    must_ok(event_loop_new(&bytes_protocol, &service, 0, listener, &loop));
    must_ok(event_loop_start(loop));
    client = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    must(setsockopt(client, SOL_SOCKET, SO_RCVTIMEO, &patience, sizeof patience) == 0);
    must(connect(client, (struct sockaddr *)&address, sizeof address) == 0);
}

/* Begins a shutdown whose deadlines have already passed. */
static void drain_at_once(void)
{
    event_loop_drain(loop, /* interrupt_at_ms */ 0, /* until_ms */ 1);
}

static void stop_loop(void)
{
    drain_at_once();
    event_loop_join(loop);
    event_loop_free(loop);
    close(client);
    ck_assert_uint_eq(atomic_load(&service.connections), 0);
    service_teardown();
}

/* Sends a request and returns once it waits. */
static void send_request_that_waits(void)
{
    must(send(client, "?", 1, MSG_NOSIGNAL) == 1);
    must(sem_wait(&waits) == 0);
}

static void deliver_request(void)
{
    request.next = NULL;
    loop->mailbox.receiver.deliver(&loop->mailbox.receiver, &request);
}

static void expect_response(void)
{
    char byte = 0;
    ck_assert_int_eq(recv(client, &byte, 1, 0), 1);
}

static void expect_connection_closed(void)
{
    char byte = 0;
    ck_assert_int_eq(recv(client, &byte, 1, 0), 0);
}

static void wait_for_more(atomic_uint *counter, unsigned more)
{
    for (const unsigned before = atomic_load(counter); atomic_load(counter) - before < more;)
        sleep_us(500);
}

/* If a delivery did not wake the loop, each response would wait for the loop's next timeout, and
 * this test would run into its time limit. */
TEST(each_request_sees_the_newest_settings_and_its_delivery_wakes_the_loop)
{
    start_loop_and_connect();

    for (int i = 0; i < REQUESTS; i++) {
        struct settings *settings = NULL;
        must_ok(settings_load(&config, NULL, &settings, NULL));
        service_set_settings(&service, settings);

        send_request_that_waits();
        ck_assert_ptr_eq(request_settings, settings);

        deliver_request();
        expect_response();
    }
    stop_loop();
}

/* The loop waits for work that still uses the request's memory, even after the drain timeout. */
TEST(shutdown_cancels_a_waiting_request_but_runs_until_it_is_delivered)
{
    start_loop_and_connect();
    send_request_that_waits();

    drain_at_once();

    expect_connection_closed();
    wait_for_more(&iterations, 3); /* the loop is still running */
    ck_assert_int_eq(cancel_get(&request_cancel), CANCEL_DRAINED);

    deliver_request();
    stop_loop();
    ck_assert_uint_eq(atomic_load(&deliveries), 1);
}

/* Without free descriptors, accept fails and the listener stays readable. Retrying at once would
 * be a busy loop. */
TEST(failed_accept_is_not_retried_at_once)
{
    struct rlimit usual;
    start_loop_and_connect();
    send_request_that_waits();
    const int second = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);

    /* Lower the limit of open files to 0, connect, and count iterations during two ticks. */
    must(getrlimit(RLIMIT_NOFILE, &usual) == 0);
    must(setrlimit(RLIMIT_NOFILE, &(struct rlimit){.rlim_max = usual.rlim_max}) == 0);
    must(connect(second, (struct sockaddr *)&address, sizeof address) == 0);
    const unsigned before = atomic_load(&iterations), ticks_before = atomic_load(&ticks);
    wait_for_more(&ticks, 2);
    const unsigned made = atomic_load(&iterations) - before;
    const unsigned allowed_per_tick = 10; /* generous, but far below a busy loop */
    const unsigned allowed = allowed_per_tick * (atomic_load(&ticks) - ticks_before);

    deliver_request();
    drain_at_once();
    event_loop_join(loop);
    must(setrlimit(RLIMIT_NOFILE, &usual) == 0);

    ck_assert_uint_le(made, allowed);
    close(second);
    stop_loop();
}

static int open_file_count(void)
{
    int count = 0;
    for (int fd = 0; fd < FILES_MAX; fd++)
        count += fcntl(fd, F_GETFD) != -1;
    return count;
}

static enum varve_status create_and_free_loop(const struct protocol *protocol)
{
    char text[LISTENER_ADDRESS_BYTES];
    int fd = -1;
    config.listen_port = 0;
    enum varve_status status = listener_open(&config, 1, &fd, text, NULL);
    if (status == VARVE_OK)
        status = event_loop_new(protocol, &service, 0, fd, &loop);
    if (status == VARVE_OK)
        event_loop_free(loop);
    return status;
}

static const struct port {
    const char *name;
    const struct protocol *protocol;
} ports[] = {{"HTTP", &http_protocol}, {"RESP", &resp_protocol}};

/* Raises the file descriptor limit from 0, so that each step of startup fails in turn. */
TEST_EACH(failed_start_leaks_no_file_descriptor, port, ports)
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
        status = create_and_free_loop(port->protocol);
        must(setrlimit(RLIMIT_NOFILE, &usual) == 0);
        service_teardown();

        ck_assert_int_eq(open_file_count(), before);
    }
}
