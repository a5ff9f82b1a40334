/* Implements one_loop.h. */
#include "one_loop.h"

#include <arpa/inet.h>
#include <check.h>
#include <jansson.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "engine/db.h"
#include "engine/db_impl.h"
#include "must.h"
#include "os/clock.h"
#include "os/mutex.h"
#include "service/config/auto_settings.h"
#include "service/config/current_settings.h"
#include "service/http/http.h"
#include "service/proxy/proxy.h"
#include "service/resp/resp.h"
#include "service/routes/routes.h"
#include "sizes.h"
#include "tmpdir.h"

struct fault_env *disk, *cache;
struct service service;
struct event_loop *loop;
struct http_client asker;
char loop_address[ADDRESS_BYTES];
bool loop_runs;
size_t block_bytes;

static struct tmpdir dir;
static struct http_client other;
static struct event_loop *resp_loop; /* NULL until the first redis_client_open */
static char resp_address[ADDRESS_BYTES];
static struct service_config config;
static struct logger logger;
static atomic_bool disk_is_blocked, disk_call_hangs;

/* The service and its loop */

/* Opens a store with the keys that one_loop.h lists. */
static void store_open(void)
{
    struct varve_db *db = NULL;
    disk = fault_env_new(env_posix());
    /* On a small disk the store flushes early, and tests count on what is in the memtable. */
    fault_env_set_disk_bytes(disk, MIB(100 * 1024));
    cache = fault_env_new(fault_env_env(disk));
    must_ok(db_open(tmpdir_path(&dir, "store"), &config.engine, fault_env_env(cache), false, &db,
                    NULL));
    atomic_store(&db->garbage.is_off, true); /* only requests may run into the hooks on reads */
    service_set_store(&service, db);
    atomic_store(&service.state, SERVICE_READY);

    store_put("cold", "ice");
    store_put("cool", "water");
    ck_assert_int_eq(varve_flush(db, /* wait */ true), VARVE_OK);
    store_put("hot", "steam");

    /* Otherwise a job may still create the next segment, and run into a hook that awaits a commit.
     */
    wal_maintain(&db->wal);
}

void service_start(void)
{
    struct settings *settings = NULL;
    json_object_seed(0);
    tmpdir_make(&dir);
    config_init(&config);
    auto_settings_resolve(&config, &MACHINE_AMPLE, &(struct log){0});
    if (block_bytes != 0)
        config.engine.block_bytes = block_bytes;
    logger = (struct logger){.fd = STDERR_FILENO, .level = VARVE_LOG_ERROR};
    service = (struct service){.config = &config, .logger = &logger};
    service.loop_count = 1;
    service.router = &all_routes;
    service.proxy = &proxy_hooks;
    service.extra_connections = auto_settings_extra_connections(&config, &MACHINE_AMPLE);
    service_init(&service);
    must_ok(settings_load(&config, NULL, &settings, NULL));
    service_set_settings(&service, settings);
    must_ok(thread_pool_new(&(struct thread_pool_options){.name = "work"}, &service.workers));
    must_ok(thread_pool_new(&(struct thread_pool_options){.name = "scan"}, &service.scanners));
    service.writers = service.workers; /* no disk hangs here, so one pool does for both */
    must_ok(event_loop_new(&http_protocol, &service, 0, listen_anywhere(loop_address), &loop));
    static const struct meter *meter;
    meter = &loop->meter;
    service.meters = &meter;
    service.meter_count = 1;
    store_open();
    must_ok(event_loop_start(loop));
    loop_runs = true;
    client_open(&asker, loop_address);
    client_open(&other, loop_address);
}

void service_stop(void)
{
    unblock_disk();
    http_client_close(&asker);
    http_client_close(&other);
    while (try_run_any_job()) {
    }
    if (resp_loop != NULL) {
        const uint64_t long_ago_ms = 1; /* 0 would mean no shutdown */
        event_loop_drain(resp_loop, long_ago_ms, long_ago_ms);
        event_loop_join(resp_loop);
    }
    if (loop_runs)
        loop_stop();
    thread_pool_free(service.workers);
    thread_pool_free(service.scanners);
    ck_assert_int_eq(varve_close(service_db(&service)), VARVE_OK);
    event_loop_free(loop); /* only now, since the commit thread may still be waking it */
    event_loop_free(resp_loop);
    resp_loop = NULL;
    service_deinit(&service);
    fault_env_free(cache);
    fault_env_free(disk);
    tmpdir_remove(&dir);
}

void loop_begin_shutdown(void)
{
    /* A client gives up first, so a response that is missing fails its test. */
    const uint64_t now_ms = monotonic_ms();
    event_loop_drain(loop, /* interrupt_at_ms */ now_ms,
                     /* until_ms */ now_ms + 2 * DEADLINE_S * 1000);
}

void loop_stop(void)
{
    loop_begin_shutdown();
    event_loop_join(loop);
    loop_runs = false;
}

void let_loop_iterate(unsigned count)
{
    /* Each request is sent after the response to the one before, so it needs a new iteration. */
    for (unsigned i = 0; i < count; i++)
        ck_assert_msg(other_client_is_served(), "the event loop is blocked");
}

void let_loop_run_for_ms(const struct event_loop *event_loop, uint64_t ms)
{
    const uint64_t until_ms = monotonic_ms() + ms;
    while (atomic_load(&event_loop->heartbeat_ms) < until_ms)
        sleep_us(POLL_US);
}

size_t resource_used(enum resource resource)
{
    mutex_lock(&service.quotas.mu.lock);
    const size_t used = service.quotas.mu.pools[resource].used;
    mutex_unlock(&service.quotas.mu.lock);
    return used;
}

/* The store and its disk */

void store_put(const char *key, const char *value)
{
    ck_assert_int_eq(varve_put(service_db(&service), varve_slice_str(key), varve_slice_str(value),
                               VARVE_SYNC_OFF, NULL),
                     VARVE_OK);
}

void store_delete(const char *key)
{
    must_ok(varve_delete(service_db(&service), varve_slice_str(key), VARVE_SYNC_OFF, NULL));
}

bool is_stored(const char *key, const char *value)
{
    struct varve_value found = {0};
    enum varve_status status = varve_get(service_db(&service), varve_slice_str(key), NULL, &found);
    bool same = status == VARVE_OK && varve_slice_compare(found.data, varve_slice_str(value)) == 0;
    varve_value_release(&found);
    return same;
}

void empty_page_cache(void)
{
    fault_env_set_rule(cache, &(struct fault_rule){.operations = FAULT_READ_CACHED,
                                                   .nth_call = 1,
                                                   .is_permanent = true,
                                                   .status = VARVE_WOULD_BLOCK});
}

static void hang_while_disk_is_blocked(void *context)
{
    atomic_store(&disk_call_hangs, true);
    while (atomic_load(&disk_is_blocked))
        sleep_us(POLL_US);
}

void block_disk(struct fault_rule rule)
{
    atomic_store(&disk_call_hangs, false);
    atomic_store(&disk_is_blocked, true);
    rule.hook = hang_while_disk_is_blocked;
    fault_env_set_rule(disk, &rule);
}

void wait_until_a_disk_call_hangs(void)
{
    while (!atomic_load(&disk_call_hangs))
        sleep_us(POLL_US);
}

void unblock_disk(void)
{
    atomic_store(&disk_is_blocked, false);
}

/* Clients */

int listen_anywhere(char ret_address[ADDRESS_BYTES])
{
    struct sockaddr_in address = {.sin_family = AF_INET,
                                  .sin_addr = {.s_addr = htonl(INADDR_LOOPBACK)}};
    socklen_t size = sizeof address;
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    must(fd >= 0);
    must(bind(fd, (struct sockaddr *)&address, sizeof address) == 0);
    must(listen(fd, /* backlog */ 16) == 0);
    must(getsockname(fd, (struct sockaddr *)&address, &size) == 0);
    snprintf(ret_address, ADDRESS_BYTES, "127.0.0.1:%u", ntohs(address.sin_port));
    return fd;
}

void client_open(struct http_client *client, const char *address)
{
    struct timeval timeout = {.tv_sec = DEADLINE_S};
    must(http_client_open(client, address) == 0);
    must(setsockopt(client->fd, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout) == 0);
}

void redis_client_open(struct http_client *client)
{
    if (resp_loop == NULL) {
        const int listen_fd = listen_anywhere(resp_address);
        must_ok(event_loop_new(&resp_protocol, &service, 0, listen_fd, &resp_loop));
        must_ok(event_loop_start(resp_loop));
    }
    client_open(client, resp_address);
}

void reset_connection(struct http_client *client)
{
    const struct linger no_linger_time = {.l_onoff = 1, .l_linger = 0};
    must(setsockopt(client->fd, SOL_SOCKET, SO_LINGER, &no_linger_time, sizeof no_linger_time) ==
         0);
    http_client_close(client);
}

void send_request(const char *method, const char *target, const char *fields, const char *body)
{
    struct text request = {0};
    text_format(&request, "%s %s HTTP/1.1\r\nHost: localhost\r\n%s", method, target, fields);
    if (body != NULL)
        text_format(&request, "Content-Length: %zu\r\n", strlen(body));
    text_format(&request, "\r\n%s", body != NULL ? body : "");
    ck_assert(http_client_send(&asker, request.data, request.bytes));
    text_deinit(&request);
}

void expect_response(int status, const char *part)
{
    struct http_response response = {0};
    ck_assert(http_client_receive(&asker, &response));
    ck_assert_int_eq(response.status, status);
    ck_assert_msg(memmem(response.body, response.body_bytes, part, strlen(part)) != NULL,
                  "%s is not in %.*s", part, (int)response.body_bytes, response.body);
}

void expect_committed_at(unsigned revision)
{
    char part[32];
    snprintf(part, sizeof part, "\"revision\":%u", revision);
    expect_response(200, part);
}

bool other_client_is_served(void)
{
    struct http_response response = {0};
    return http_client_request(&other, "GET", "/kv/hot?raw", &response) && response.status == 200;
}

/* Jobs */

bool try_run_worker_job(void)
{
    return thread_pool_step(service.workers);
}

bool try_run_scanner_job(void)
{
    return thread_pool_step(service.scanners);
}

bool try_run_any_job(void)
{
    return try_run_worker_job() || try_run_scanner_job();
}

static void wait_for_job_and_run_it(bool (*try_run_job)(void))
{
    const uint64_t until_ms = monotonic_ms() + DEADLINE_S * 1000;
    while (!try_run_job()) {
        ck_assert_msg(monotonic_ms() < until_ms, "the event loop has not queued the expected job");
        sleep_us(POLL_US);
    }
}

void run_worker_job(void)
{
    wait_for_job_and_run_it(try_run_worker_job);
}

void run_scanner_job(void)
{
    wait_for_job_and_run_it(try_run_scanner_job);
}

void run_any_job(void)
{
    wait_for_job_and_run_it(try_run_any_job);
}

void run_jobs_until_readable(int fd)
{
    while (poll(&(struct pollfd){.fd = fd, .events = POLLIN}, 1, /* timeout */ 0) == 0)
        if (!try_run_any_job())
            sleep_us(POLL_US);
}

void send_like_netcat(struct http_client *client, const char *command)
{
    redis_client_open(client);
    ck_assert(http_client_send(client, command, strlen(command)));
    ck_assert_int_eq(shutdown(client->fd, SHUT_WR), 0);
}

void expect_last_reply(struct http_client *client, const char *start)
{
    char reply[200] = "";
    run_jobs_until_readable(client->fd);
    ck_assert_int_gt(recv(client->fd, reply, sizeof reply - 1, 0), 0);
    ck_assert_msg(strncmp(reply, start, strlen(start)) == 0, "the reply is %s", reply);
    http_client_close(client);
}
