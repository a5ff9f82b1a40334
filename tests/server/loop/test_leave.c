/*
 * A client resets its connection at each stage of a request. The reset, the completion of the
 * request's job and the start of a shutdown happen in varying order. No resource of the request may
 * remain in use: scan slot, iterator, memory budget, connection or exchange.
 */
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>

#include "budget.h"
#include "must.h"
#include "one_loop.h"
#include "os/sync.h"
#include "suite.h"
#include <varve/stats.h>

#define NDJSON_FIELD "Accept: application/x-ndjson\r\n"
#define BATCH_REQUEST                                                                              \
    "POST /kv/batch HTTP/1.1\r\nHost: localhost\r\nContent-Length: 35\r\n" JSON_FIELD              \
    "\r\n{\"ops\":[{\"op\":\"get\",\"key\":\"cold\"}]}"
#define LONG_VALUES 12
#define LONG_VALUE_BYTES 100000 /* together the values fill several chunks of a stream */

static const struct stage {
    const char *request;
    unsigned jobs; /* jobs that run before the client disconnects */
} stages[] = {
    {"GET /kv/range HTTP/1.1\r\nHost: var", 0},
    {"PUT /kv/new HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100000\r\n" RAW_FIELD "\r\npart",
     0},
    {"PUT /kv/new HTTP/1.1\r\nHost: localhost\r\nContent-Length: 4\r\n" RAW_FIELD "\r\nhole", 0},
    {"GET /kv/cold HTTP/1.1\r\nHost: localhost\r\n\r\n", 0},
    {"GET /kv/cold HTTP/1.1\r\nHost: localhost\r\n\r\n", 1},
    {"DELETE /kv/cold HTTP/1.1\r\nHost: localhost\r\nIf-Match: \"1\"\r\n\r\n", 0},
    {BATCH_REQUEST, 0},
    {BATCH_REQUEST, 1},
    {"GET /kv/range?count_only=true HTTP/1.1\r\nHost: localhost\r\n\r\n", 0},
    {"GET /kv/range?limit=2 HTTP/1.1\r\nHost: localhost\r\n\r\n", 0},
    {"GET /kv/range HTTP/1.1\r\nHost: localhost\r\n" NDJSON_FIELD "\r\n", 0},
    {"GET /kv/range HTTP/1.1\r\nHost: localhost\r\n" NDJSON_FIELD "\r\n", 1},
    {"GET /kv/range HTTP/1.1\r\nHost: localhost\r\n" NDJSON_FIELD "\r\n", 2},
    {"GET /kv/range HTTP/1.1\r\nHost: localhost\r\n" NDJSON_FIELD "\r\n", 5},
};
#define STAGES (int)(sizeof stages / sizeof stages[0])

enum event { LEAVE, DELIVER, DRAIN };
static const enum event orders[][3] = {
    {LEAVE, DELIVER, DRAIN}, {LEAVE, DRAIN, DELIVER}, {DELIVER, LEAVE, DRAIN},
    {DELIVER, DRAIN, LEAVE}, {DRAIN, LEAVE, DELIVER}, {DRAIN, DELIVER, LEAVE},
};
#define ORDERS (int)(sizeof orders / sizeof orders[0])

static void reset_connection(void)
{
    const struct linger at_once = {.l_onoff = 1};
    must(setsockopt(asker.fd, SOL_SOCKET, SO_LINGER, &at_once, sizeof at_once) == 0);
    http_client_close(&asker);
}

static bool run_any_job(void)
{
    return thread_pool_step(service.workers) || thread_pool_step(service.scanners);
}

/* Waits until the event loop submits a job, and runs it. */
static void run_next_job(void)
{
    uint64_t until_ms = monotonic_ms() + DEADLINE_S * 1000;
    while (!run_any_job()) {
        ck_assert_msg(monotonic_ms() < until_ms, "there is no job");
        sleep_us(200);
    }
}

static void happen(enum event event)
{
    if (event == LEAVE)
        reset_connection();
    else if (event == DELIVER)
        (void)run_any_job(); /* incomplete requests have no job */
    else
        loop_drain();
}

static atomic_bool loop_ended;

/* Runs jobs until the event loop ends. The loop cannot end without this, because it submits jobs to
 * close its iterators. */
static void *run_jobs(void *context)
{
    while (!atomic_load(&loop_ended)) {
        if (!run_any_job())
            sleep_us(200);
    }
    return NULL;
}

static void end_loop(void)
{
    pthread_t worker;
    atomic_store(&loop_ended, false);
    must(pthread_create(&worker, NULL, run_jobs, NULL) == 0);
    loop_stop();
    atomic_store(&loop_ended, true);
    must(pthread_join(worker, NULL) == 0);
}

static void expect_no_resources(void)
{
    struct varve_stats stats;
    varve_stats_read(service_db(&service), &stats);
    ck_assert_uint_eq(stats.iterators, 0);
    ck_assert_uint_eq(stats.snapshots, 0);
    ck_assert_uint_eq(atomic_load(&service.connections), 0);
    for (int resource = 0; resource < RESOURCE_COUNT; resource++)
        ck_assert_uint_eq(resource_used((enum resource)resource), 0);
    ck_assert_uint_eq(http_loop_of(loop)->exchanges, 0);
}

static void fill_store(void)
{
    static const struct fault_rule cold = {.operations = FAULT_READ_CACHED,
                                           .nth_call = 1,
                                           .is_permanent = true,
                                           .status = VARVE_WOULD_BLOCK};
    char value[LONG_VALUE_BYTES + 1];
    memset(value, 'v', LONG_VALUE_BYTES);
    value[LONG_VALUE_BYTES] = '\0';
    for (unsigned i = 0; i < LONG_VALUES; i++) {
        char key[16];
        snprintf(key, sizeof key, "long%02u", i);
        put(key, value);
    }
    fault_env_set_rule(cache, &cold);
}

/* Teardown. After a failed test the event loop may still be waiting for jobs, so end it first. */
static void stop_all(void)
{
    if (loop_runs)
        end_loop();
    service_stop();
}

/* The connection's memory is gone when the worker reads the condition. AddressSanitizer tells. */
TEST(worker_reads_the_header_of_a_closed_connection)
{
    fill_store();
    send_request("GET", "/kv/cold", "If-None-Match: \"9\"\r\n", NULL);
    ask_for_other(NULL);
    reset_connection();
    ask_for_other(NULL);
    ask_for_other(NULL);
    run_next_job();
    end_loop();
    expect_no_resources();
}

TEST_LOOP(disconnected_client_releases_all_resources, 0, STAGES *ORDERS)
{
    if (!budget_includes(_i))
        return;
    const struct stage *stage = &stages[_i / ORDERS];
    const enum event *order = orders[_i % ORDERS];
    fill_store();
    ck_assert(http_client_send(&asker, stage->request, strlen(stage->request)));
    ask_for_other(NULL); /* gives the event loop time to see the request of `asker` */
    for (unsigned i = 0; i < stage->jobs; i++)
        run_next_job();
    for (size_t i = 0; i < 3; i++)
        happen(order[i]);
    end_loop();
    expect_no_resources();
}

int main(void)
{
    return suite_run(service_start, stop_all);
}
