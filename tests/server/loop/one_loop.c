/* Implements one_loop.h. The service's thread pools have no threads: the test runs their jobs. */
#include "one_loop.h"

#include <arpa/inet.h>
#include <check.h>
#include <jansson.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "engine/db.h"
#include "must.h"
#include "os/sync.h"
#include "service/config/budgets.h"
#include "service/config/settings.h"
#include "service/http/http.h"
#include "service/proxy/proxy.h"
#include "service/routes/routes.h"

struct tmpdir dir;
struct fault_env *disk, *cache;
struct service service;
struct event_loop *loop;
struct http_client asker, other;
char loop_address[32];
unsigned others_answered;
bool loop_runs;
size_t block_bytes;
atomic_bool disk_is_blocked, disk_was_accessed;

static struct service_config config;
static struct logger logger;

int listen_anywhere(char ret_address[32])
{
    struct sockaddr_in address = {.sin_family = AF_INET,
                                  .sin_addr = {.s_addr = htonl(INADDR_LOOPBACK)}};
    socklen_t size = sizeof address;
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    must(fd >= 0);
    must(bind(fd, (struct sockaddr *)&address, sizeof address) == 0);
    must(listen(fd, 16) == 0);
    must(getsockname(fd, (struct sockaddr *)&address, &size) == 0);
    snprintf(ret_address, 32, "127.0.0.1:%u", ntohs(address.sin_port));
    return fd;
}

void client_open(struct http_client *client, const char *address)
{
    struct timeval patience = {.tv_sec = DEADLINE_S};
    must(http_client_open(client, address) == 0);
    must(setsockopt(client->fd, SOL_SOCKET, SO_RCVTIMEO, &patience, sizeof patience) == 0);
}

void put(const char *key, const char *value)
{
    ck_assert_int_eq(varve_put(service_db(&service), varve_slice_str(key), varve_slice_str(value),
                               VARVE_SYNC_OFF, NULL),
                     VARVE_OK);
}

/* Opens a store with the keys "cold" and "cool" in a table, and "hot" in the memtable. */
static void store_open(void)
{
    struct varve_db *db = NULL;
    disk = fault_env_new(env_posix());
    /* On a small disk the store flushes early, and tests count on what is in the memtable. */
    fault_env_set_disk_bytes(disk, UINT64_C(100) << 30);
    cache = fault_env_new(fault_env_env(disk));
    config.engine.compaction_workers = 1;
    (void)memory_budget_fit(UINT64_MAX, &config.engine);
    must_ok(db_open(tmpdir_path(&dir, "store"), &config.engine, fault_env_env(cache), false, &db,
                    NULL));
    atomic_store(&db->garbage.is_off, true); /* only requests may run into the hooks on reads */
    service_set_store(&service, db);
    atomic_store(&service.state, SERVICE_READY);
    put("cold", "ice");
    put("cool", "water");
    ck_assert_int_eq(varve_flush(db, true), VARVE_OK);
    put("hot", "steam");
}

size_t resource_used(enum resource resource)
{
    mutex_lock(&service.quotas.mu.lock);
    const size_t used = service.quotas.mu.pools[resource].used;
    mutex_unlock(&service.quotas.mu.lock);
    return used;
}

void service_start(void)
{
    struct settings *settings = NULL;
    json_object_seed(0);
    tmpdir_make(&dir);
    config_init(&config);
    if (block_bytes != 0)
        config.engine.block_bytes = block_bytes;
    logger = (struct logger){.fd = STDERR_FILENO, .level = VARVE_LOG_ERROR};
    service = (struct service){.config = &config, .logger = &logger};
    service.loop_count = 1;
    service.router = &all_routes;
    service.proxy = &proxy_hooks;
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
    others_answered = 0;
}

void loop_drain(void)
{
    uint64_t now_ms = monotonic_ms();
    event_loop_drain(loop, now_ms, now_ms + 2000 * DEADLINE_S);
}

void loop_stop(void)
{
    loop_drain();
    event_loop_join(loop);
    loop_runs = false;
}

void service_stop(void)
{
    atomic_store(&disk_is_blocked, false);
    http_client_close(&asker);
    http_client_close(&other);
    while (thread_pool_step(service.workers) || thread_pool_step(service.scanners)) {
    }
    if (loop_runs)
        loop_stop();
    thread_pool_free(service.workers);
    thread_pool_free(service.scanners);
    ck_assert_int_eq(varve_close(service_db(&service)), VARVE_OK);
    event_loop_free(loop);
    service_deinit(&service);
    fault_env_free(cache);
    fault_env_free(disk);
    tmpdir_remove(&dir);
}

/* Sends a GET for a key in the memtable through the client `other`, and counts a 200 response in
 * others_answered. If called on the event loop's thread, it gets no response and times out. */
void ask_for_other(void *context)
{
    struct http_response response = {0};
    if (http_client_request(&other, "GET", "/kv/hot?raw", &response) && response.status == 200)
        others_answered++;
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

/* Waits until a job is queued in `pool`, and runs it. */
void run_job_of(struct thread_pool *pool)
{
    uint64_t until_ms = monotonic_ms() + DEADLINE_S * 1000;
    while (!thread_pool_step(pool)) {
        ck_assert_msg(monotonic_ms() < until_ms, "nothing was left to a worker");
        sleep_us(500);
    }
}

void run_job(void)
{
    run_job_of(service.workers);
}

/* Reads the next response of the client `asker`. Checks that its status is `status` and that its
 * body contains `part`. */
void expect_response(int status, const char *part)
{
    struct http_response response = {0};
    ck_assert(http_client_receive(&asker, &response));
    ck_assert_int_eq(response.status, status);
    ck_assert_msg(memmem(response.body, response.body_bytes, part, strlen(part)) != NULL,
                  "%s is not in %.*s", part, (int)response.body_bytes, response.body);
}

bool is_stored(const char *key, const char *value)
{
    struct varve_value found = {0};
    enum varve_status status = varve_get(service_db(&service), varve_slice_str(key), NULL, &found);
    bool same = status == VARVE_OK && varve_slice_compare(found.data, varve_slice_str(value)) == 0;
    varve_value_release(&found);
    return same;
}

void wait_for_disk(void *context)
{
    atomic_store(&disk_was_accessed, true);
    while (atomic_load(&disk_is_blocked))
        sleep_us(500);
}
