/*
 * The event loop never blocks: work that can take long runs on a worker while the loop serves other
 * clients.
 *
 * There is one event loop, and a thread pool without threads: the test runs the workers' jobs
 * itself. If the loop processed a request by itself, there would be no job to run. While a job
 * reads from disk, the test sends another request to the same loop and waits for the response,
 * which a blocked loop could not send.
 *
 * The linker replaces the allocator with functions of this file, so that a single allocation of the
 * service can fail.
 */
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#include <varve/varve.h>

#include "must.h"
#include "one_loop.h"
#include "os/sync.h"
#include "service/config/limits.h"
#include "suite.h"

/* State of the replaced allocator. */

static atomic_uint allocations_left; /* counts down to the failing allocation; 0: none fails */
static _Thread_local bool is_spared;

static bool allocation_fails(void)
{
    unsigned left = atomic_load(&allocations_left);
    if (left == 0 || is_spared)
        return false;
    while (!atomic_compare_exchange_weak(&allocations_left, &left, left - 1)) {
        if (left == 0)
            return false;
    }
    return left == 1;
}

void *__real_malloc(size_t size);
void *__real_calloc(size_t count, size_t size);
void *__real_realloc(void *memory, size_t size);
void *__wrap_malloc(size_t size);
void *__wrap_calloc(size_t count, size_t size);
void *__wrap_realloc(void *memory, size_t size);

void *__wrap_malloc(size_t size)
{
    return allocation_fails() ? NULL : __real_malloc(size);
}
void *__wrap_calloc(size_t count, size_t size)
{
    return allocation_fails() ? NULL : __real_calloc(count, size);
}
void *__wrap_realloc(void *memory, size_t size)
{
    return allocation_fails() ? NULL : __real_realloc(memory, size);
}

/* The tests and their helpers. */

/* Empties the simulated page cache, and makes the first read of a table wait until the client
 * `other` has sent a request and received the response. */
static void disk_is_slow(void)
{
    static const struct fault_rule cold = {.operations = FAULT_READ_CACHED,
                                           .nth_call = 1,
                                           .is_permanent = true,
                                           .status = VARVE_WOULD_BLOCK};
    static const struct fault_rule slow = {
        .operations = FAULT_READ, .pattern = "*.sst", .nth_call = 1, .hook = ask_for_other};
    fault_env_set_rule(cache, &cold);
    fault_env_set_rule(disk, &slow);
}

static void put_long(const char *key, size_t bytes)
{
    struct text value = {0};
    text_format(&value, "%0*u%c", (int)bytes, 0, '\0');
    put(key, value.data);
    text_deinit(&value);
}

static uint64_t deferred(enum meter_op op)
{
    return atomic_load(&loop->meter.deferred[op]);
}

/* Requests that must read from disk. */
static const struct cold_request {
    const char *method, *target, *fields, *body;
    enum meter_op op;
    int status;
    const char *part; /* text expected in the response body */
} cold_requests[] = {
    {"GET", "/kv/cold?raw", "", NULL, METER_OP_GET, 200, "ice"},
    {"GET", "/kv/cold", "If-None-Match: W/\"9\"\r\n", NULL, METER_OP_GET, 200, "aWNl"},
    {"GET", "/kv/cole", "", NULL, METER_OP_GET, 404, "not_found"},
    {"POST", "/kv/batch", JSON_FIELD,
     "{\"ops\":[{\"op\":\"get\",\"key\":\"hot\"},{\"op\":\"get\",\"key\":\"cold\"}]}",
     METER_OP_BATCH, 200, "aWNl"},
    {"POST", "/kv/batch", JSON_FIELD,
     "{\"ops\":[{\"op\":\"put\",\"key\":\"new\",\"value\":\"\"},{\"op\":\"get\",\"key\":\"cold\"}]"
     "}",
     METER_OP_BATCH, 200, "aWNl"},
    {"POST", "/kv/batch", JSON_FIELD,
     "{\"ops\":[{\"op\":\"check\",\"key\":\"hot\",\"revision\":0},"
     "{\"op\":\"check\",\"key\":\"cold\",\"revision\":1}]}",
     METER_OP_BATCH, 412, "\"failed_ops\":[{\"index\":0,\"current_revision\":3}]"},
    {"POST", "/kv/batch", JSON_FIELD,
     "{\"ops\":[{\"op\":\"check\",\"key\":\"cold\",\"revision\":1},"
     "{\"op\":\"put\",\"key\":\"cold\",\"value\":\"\"}]}",
     METER_OP_BATCH, 200, "\"revision\":4"},
    {"PUT", "/kv/cold", RAW_FIELD "If-Match: \"1\"\r\n", "melted", METER_OP_PUT, 200,
     "\"revision\":4"},
    {"PUT", "/kv/cold", RAW_FIELD "If-None-Match: *\r\n", "melted", METER_OP_PUT, 412,
     "\"current_revision\":1"},
    {"DELETE", "/kv/cold", "If-Match: \"2\"\r\n", NULL, METER_OP_DELETE, 412,
     "\"current_revision\":1"},
};

TEST_LOOP(read_from_disk_does_not_block_the_loop, 0, COUNT_OF(cold_requests))
{
    const struct cold_request *request = &cold_requests[_i];
    disk_is_slow();
    send_request(request->method, request->target, request->fields, request->body);
    run_job();
    expect_response(request->status, request->part);
    ck_assert_uint_eq(others_answered, 1);
    ck_assert_uint_eq(deferred(request->op), 1);
}

/* Replaces the settings by ones with a single token, "one" or "two". */
static void allow_only(bool is_two)
{
    static const char *const lines[] = {
        "a read,write sha256:7692c3ad3540bb803c020b3aee66cd8887123234ea0c6e7143c0add73ff431ed",
        "a read,write sha256:3fc4ccfe745870e2c0d99f71f30ff0656c8dedd41cc1d7d3d376b0dbe685e2f3"};
    struct settings *settings = NULL;
    must_ok(settings_load(service.config, NULL, &settings, NULL));
    must_ok(token_list_parse(varve_slice_str(lines[is_two]), &settings->tokens, NULL));
    service_set_settings(&service, settings);
}

TEST(queued_batch_ends_when_its_token_is_revoked)
{
    static const struct fault_rule cold = {.operations = FAULT_READ_CACHED,
                                           .nth_call = 1,
                                           .is_permanent = true,
                                           .status = VARVE_WOULD_BLOCK};
    struct http_response response = {0};
    fault_env_set_rule(cache, &cold);
    allow_only(false);
    send_request("POST", "/kv/batch", JSON_FIELD "Authorization: Bearer one\r\n",
                 "{\"ops\":[{\"op\":\"put\",\"key\":\"new\",\"value\":\"\"},"
                 "{\"op\":\"get\",\"key\":\"cold\"}]}");
    while (deferred(METER_OP_BATCH) == 0)
        sleep_us(500);
    allow_only(true);
    while (resource_used(RESOURCE_CONNECTIONS) > 0) /* until the loop has taken up the settings */
        sleep_us(500);
    run_job();
    if (http_client_receive(&asker, &response)) /* or the connection has been cut already */
        ck_assert_int_eq(response.status, 401);
    ck_assert(!is_stored("new", ""));
}

TEST(head_from_disk_does_not_block_the_loop)
{
    char response[2048];
    disk_is_slow();
    send_request("HEAD", "/kv/cold?raw", "", NULL);
    run_job();
    ssize_t size = recv(asker.fd, response, sizeof response - 1, 0);
    ck_assert_int_gt(size, 0);
    response[size] = '\0';
    ck_assert_ptr_nonnull(strstr(response, " 200 "));
    ck_assert_ptr_nonnull(strstr(response, "Content-Length: 3\r\n"));
    ck_assert_uint_eq(others_answered, 1);
    ck_assert_uint_eq(deferred(METER_OP_GET), 1);
}

TEST(read_from_memory_runs_on_the_loop)
{
    disk_is_slow();
    send_request("GET", "/kv/hot?raw", "", NULL);
    expect_response(200, "steam");
    send_request("PUT", "/kv/hot", RAW_FIELD "If-Match: \"3\"\r\n", "damp");
    expect_response(200, "\"revision\":4");
    ck_assert(!thread_pool_step(service.workers));
    ck_assert_uint_eq(deferred(METER_OP_GET) + deferred(METER_OP_PUT), 0);
}

TEST(scan_does_not_block_the_loop)
{
    disk_is_slow();
    send_request("GET", "/kv/range", "", NULL);
    run_job_of(service.scanners);
    expect_response(200, "\"count\":3");
    ck_assert_uint_eq(others_answered, 1);
}

#define HIDDEN_STEPS 3u

/* Writes so many tombstones that a scan needs several steps to skip them. */
static void delete_many(void)
{
    struct varve_batch *batch = NULL;
    must_ok(varve_batch_new(&batch));
    for (unsigned i = 0; i < HIDDEN_STEPS * LIMIT_SCAN_STEP_HIDDEN; i++) {
        char key[16];
        snprintf(key, sizeof key, "d%06u", i);
        must_ok(varve_batch_delete(batch, varve_slice_str(key)));
    }
    must_ok(varve_write(service_db(&service), batch, VARVE_SYNC_OFF, NULL));
    varve_batch_free(batch);
}

/* The scan skips the deleted keys in several steps, and the loop serves other requests in between.
 * Each step is a job of service.scanners; service.workers gets no job. */
TEST(page_over_deleted_keys_does_not_block_the_loop)
{
    delete_many();
    send_request("GET", "/kv/range?start=d", "", NULL);
    run_job_of(service.scanners);
    for (unsigned i = 0; i < HIDDEN_STEPS; i++) {
        ask_for_other(NULL);
        ck_assert_uint_eq(resource_used(RESOURCE_SCANS), 1);
        ck_assert(thread_pool_step(service.scanners));
    }
    ck_assert_uint_eq(others_answered, HIDDEN_STEPS);
    ck_assert(!thread_pool_step(service.scanners));
    ck_assert(!thread_pool_step(service.workers));
    expect_response(200, "\"items\":[{\"key\":\"hot\"");
}

/* A page that takes several steps is charged as a response and as a long scan. While it waits in a
 * queue for either, it has no iterator. */
TEST_LOOP(slow_page_waits_in_line, 0, 2)
{
    const enum resource resource = _i == 0 ? RESOURCE_RESPONSES : RESOURCE_SCANS;
    struct reservation others = {0};
    struct varve_stats stats;
    put_long("d", LIMIT_UNCHARGED_BYTES);
    delete_many();
    quota_set(&service.quotas, resource, "", &others, quotas_limit(&service.quotas, resource));
    send_request("GET", "/kv/range?start=d&limit=2", "", NULL);
    run_job_of(service.scanners);
    while (service.quotas.waiting[resource] == 0)
        sleep_us(500);
    varve_stats_read(service_db(&service), &stats);
    ck_assert_uint_eq(stats.iterators, 0);
    ck_assert(!thread_pool_step(service.scanners));

    quota_reduce(&service.quotas, resource, &others, 0);
    run_job_of(service.scanners);
    while (thread_pool_step(service.scanners)) {
    }
    expect_response(200, "\"count\":2");
}

TEST(shutdown_does_not_wait_for_deleted_keys)
{
    char rest[16];
    delete_many();
    send_request("GET", "/kv/range?start=d", "", NULL);
    run_job_of(service.scanners);
    uint64_t now_ms = monotonic_ms();
    event_loop_drain(loop, now_ms, now_ms);
    ck_assert_int_eq(recv(asker.fd, rest, sizeof rest, 0), 0);
    ck_assert(thread_pool_step(service.scanners));
    ck_assert(!thread_pool_step(service.scanners));
    event_loop_join(loop);
    loop_runs = false;
}

/* The batch reads nothing, but takes long to parse. */
TEST(large_batch_does_not_block_the_loop)
{
    struct text body = {0};
    text_format(&body, "{\"ops\":[");
    for (unsigned i = 0; i < 5000; i++)
        text_format(&body, "%s{\"op\":\"put\",\"key\":\"k%u\",\"value\":\"\"}", i > 0 ? "," : "",
                    i);
    text_format(&body, "]}%c", '\0');
    send_request("POST", "/kv/batch", JSON_FIELD, body.data);
    text_deinit(&body);
    ask_for_other(NULL);
    ck_assert_uint_eq(others_answered, 1);
    run_job();
    run_job(); /* submits it */
    expect_response(200, "\"revision\":4");
}

/* The next test makes each allocation of a PUT fail in turn. The response must report the result of
 * the write correctly, or say that it is unknown. Key and value are so long that the request, the
 * batch and the response need more memory than an exchange retains between requests. */

#define LONG_KEY_BYTES 4096
#define LONG_VALUE_BYTES 9000

/* Sends a PUT during which allocation number `at` fails. Returns the HTTP status, or 0 if the
 * connection closed without a response. */
static int ask_with_failure(unsigned at, const char *key, const char *value, bool *ret_unsure)
{
    static const char unsure[] = "outcome_unknown";
    char target[LONG_KEY_BYTES + 16];
    struct http_response response = {0};
    snprintf(target, sizeof target, "/kv/%s", key);
    http_client_close(&asker);
    atomic_store(&allocations_left, at); /* first, so that the accept's allocation always counts */
    client_open(&asker, loop_address);
    send_request("PUT", target, RAW_FIELD, value);
    bool answered = http_client_receive(&asker, &response);
    *ret_unsure = !answered || memmem(response.body, response.body_bytes, unsure, strlen(unsure));
    return answered ? response.status : 0;
}

TEST(response_is_correct_without_memory)
{
    char key[LONG_KEY_BYTES + 1];
    unsigned refused = 0, unsure = 0;
    memset(key, '"', LONG_KEY_BYTES);
    key[LONG_KEY_BYTES] = '\0';
    is_spared = true;
    /* A request allocates less if the loop has already taken back the previous exchange. So a pass
     * over all allocations can miss one, and is repeated until both outcomes have been seen. */
    for (unsigned at = 1, count = 0; at > 1 || refused == 0 || unsure == 0; count++) {
        char value[LONG_VALUE_BYTES + 1];
        bool is_unsure = false;
        ck_assert_uint_lt(count, 2000);
        snprintf(value, sizeof value, "%0*u", LONG_VALUE_BYTES, count);
        int status = ask_with_failure(at, key, value, &is_unsure);
        bool failed = atomic_exchange(&allocations_left, 0) == 0;
        if (!is_unsure)
            ck_assert_msg(is_stored(key, value) == (status == 200), "allocation %u: %d", at,
                          status);
        refused += !is_unsure && status != 200;
        unsure += is_unsure && status != 0;
        at = failed ? at + 1 : 1;
    }
    is_spared = false;
}

static void expect_work(int status, const char *part)
{
    ask_for_other(NULL);
    ck_assert_uint_eq(others_answered, 1);
    run_job();
    expect_response(status, part);
    ck_assert(!thread_pool_step(service.workers));
    ck_assert_uint_eq(deferred(METER_OP_GET) + deferred(METER_OP_PUT) + deferred(METER_OP_BATCH),
                      0);
}

static void send_put(size_t bytes, const char *end, const char *fields)
{
    struct text body = {0};
    text_format(&body, "{\"value\":\"%0*u%s\",\"encoding\":\"utf8\"}%c", (int)bytes, 0, end, '\0');
    send_request("PUT", "/kv/large", fields, body.data);
    text_deinit(&body);
}

static const struct large_put {
    const char *fields, *end;
    int status;
    const char *part;
} large_puts[] = {
    {JSON_FIELD "If-None-Match: *\r\n", "", 200, "\"revision\":4"},
    {JSON_FIELD "If-Match: \"9\"\r\n", "", 412, "precondition_failed"},
    {JSON_FIELD, "\\x", 400, "invalid_json"},
};

TEST_LOOP(large_put_does_not_block_the_loop, 0, COUNT_OF(large_puts))
{
    send_put(LIMIT_INLINE_JSON_BYTES, large_puts[_i].end, large_puts[_i].fields);
    expect_work(large_puts[_i].status, large_puts[_i].part);
}

static const struct large_get {
    const char *method, *target, *body;
    size_t bytes; /* size of the value */
    const char *part;
} large_gets[] = {
    {"GET", "/kv/large", NULL, LIMIT_INLINE_JSON_BYTES / 4 * 3, "MDAw"},
    {"GET", "/kv/large?encoding=utf8", NULL, LIMIT_INLINE_JSON_BYTES, "0000"},
    {"GET", "/kv/large?encoding=utf8", NULL, LIMIT_INLINE_JSON_BYTES / 6, "0000"},
    {"POST", "/kv/batch", "{\"ops\":[{\"op\":\"get\",\"key\":\"large\"}]}",
     LIMIT_INLINE_JSON_BYTES / 4 * 3, "MDAw"},
    {"POST", "/kv/batch",
     "{\"ops\":[{\"op\":\"get\",\"key\":\"large\"},{\"op\":\"put\",\"key\":\"n\",\"value\":\"\"},"
     "{\"op\":\"get\",\"key\":\"large\"}]}",
     LIMIT_INLINE_JSON_BYTES / 8 * 3, "\"revision\":5"},
};

TEST_LOOP(large_response_does_not_block_the_loop, 0, COUNT_OF(large_gets))
{
    const struct large_get *request = &large_gets[_i];
    put_long("large", request->bytes);
    send_request(request->method, request->target, request->body != NULL ? JSON_FIELD : "",
                 request->body);
    expect_work(200, request->part);
}

TEST(batch_leaves_the_loop_earlier_than_a_put)
{
    struct text body = {0};
    text_format(&body, "{\"ops\":[{\"op\":\"put\",\"key\":\"k\",\"value\":\"%0*u\"}]}%c",
                (int)LIMIT_INLINE_BATCH_BYTES, 0, '\0');
    send_request("POST", "/kv/batch", JSON_FIELD, body.data);
    text_deinit(&body);
    expect_work(200, "\"revision\":4");
}

TEST(small_json_runs_on_the_loop)
{
    send_put(LIMIT_INLINE_JSON_BYTES / 8, "", JSON_FIELD);
    expect_response(200, "\"revision\":4");
    send_request("GET", "/kv/large", "", NULL);
    expect_response(200, "MDAw");
    send_request("POST", "/kv/batch", JSON_FIELD, "{\"ops\":[{\"op\":\"get\",\"key\":\"large\"}]}");
    expect_response(200, "MDAw");
    ck_assert(!thread_pool_step(service.workers));
}

/* A thread's main function: runs one worker job. In the next test that job waits for a compaction
 * that is blocked on disk. */
static void *run_job_elsewhere(void *context)
{
    run_job();
    return NULL;
}

TEST(shutdown_does_not_wait_for_a_compaction)
{
    static const struct fault_rule stuck = {.operations = FAULT_WRITE,
                                            .pattern = "*.sst",
                                            .nth_call = 1,
                                            .is_permanent = true,
                                            .hook = wait_for_disk};
    struct varve_db *db = service_db(&service);
    pthread_t worker;
    put("cold", "ice");
    ck_assert_int_eq(varve_flush(db, true), VARVE_OK);
    atomic_store(&disk_was_accessed, false);
    atomic_store(&disk_is_blocked, true);
    fault_env_set_rule(disk, &stuck);
    must(pthread_create(&worker, NULL, run_job_elsewhere, NULL) == 0);
    send_request("POST", "/admin/compact?wait=true", "", NULL);
    while (!atomic_load(&disk_was_accessed))
        sleep_us(500);
    loop_drain();
    expect_response(503, "draining");
    must(pthread_join(worker, NULL) == 0);
    loop_stop();
    atomic_store(&disk_is_blocked, false);
}

/* A key with a time to live of one minute lives for one minute, even if the wall clock was set back
 * by an hour. */
TEST(time_to_live_counts_from_store_time)
{
    static const char batch[] = "{\"ops\":[{\"op\":\"put\",\"key\":\"two\",\"value\":\"YQ==\","
                                "\"ttl\":60}]}";
    fault_env_set_wall_offset_ms(cache, 3600 * 1000);
    put("later", "the store has gone by this time");
    fault_env_set_wall_offset_ms(cache, 0);
    send_request("PUT", "/kv/one?ttl=60", "Content-Type: application/octet-stream\r\n", "a");
    expect_response(200, "revision");
    send_request("POST", "/kv/batch", JSON_FIELD, batch);
    expect_response(200, "revision");
    send_request("GET", "/kv/one?raw", "", NULL);
    expect_response(200, "a");
    send_request("GET", "/kv/two?raw", "", NULL);
    expect_response(200, "a");
}

/* A read hook: disconnects the client and blocks until the event loop has noticed. */
static void leave_during_read(void *context)
{
    const struct linger at_once = {.l_onoff = 1};
    must(setsockopt(asker.fd, SOL_SOCKET, SO_LINGER, &at_once, sizeof at_once) == 0);
    http_client_close(&asker);

    /* The loop checks for disconnected clients twice a second. */
    const uint64_t seen_ms = monotonic_ms() + 1100;
    while (atomic_load(&loop->heartbeat_ms) < seen_ms)
        sleep_us(1000);
    ask_for_other(NULL);
    ask_for_other(NULL);
}

/* Like leave_during_read, but after so many iterations that the connection has been suspended. */
static void leave_when_suspended(void *context)
{
    for (unsigned i = 0; i < 100; i++)
        ask_for_other(NULL);
    leave_during_read(context);
}

static void expect_batch_to_stop(void (*leave)(void *context))
{
    const struct fault_rule leaves = {
        .operations = FAULT_READ, .pattern = "*.sst", .nth_call = 1, .hook = leave};
    disk_is_slow();
    fault_env_set_rule(disk, &leaves);
    send_request("POST", "/kv/batch", JSON_FIELD,
                 "{\"ops\":[{\"op\":\"check\",\"key\":\"cold\",\"revision\":1},"
                 "{\"op\":\"check\",\"key\":\"cool\",\"revision\":2},"
                 "{\"op\":\"put\",\"key\":\"new\",\"value\":\"\"}]}");
    run_job();
    put("later", "commits are in order, so the batch's would be done after this one");
    ck_assert(!is_stored("new", ""));
    client_open(&asker, loop_address);
}

TEST(batch_stops_reading_when_its_client_disconnects)
{
    expect_batch_to_stop(leave_during_read);
}

TEST(suspended_batch_stops_reading_when_its_client_disconnects)
{
    expect_batch_to_stop(leave_when_suspended);
}

/* The scan begins only after a later commit, which must come as a change and not among the keys. */
TEST(initial_keys_are_those_of_the_start_line)
{
    char text[4096] = "";
    size_t size = 0;
    bool has_begun = false;
    send_request("GET", "/changes?initial=true&keys_only=true", "", NULL);
    for (const uint64_t until_ms = monotonic_ms() + DEADLINE_S * 1000;
         strstr(text, "\"synced\"") == NULL || strstr(text, "\"late\"") == NULL; sleep_us(200)) {
        ck_assert_msg(monotonic_ms() < until_ms, "%s", text);
        const ssize_t more = recv(asker.fd, text + size, sizeof text - 1 - size, MSG_DONTWAIT);
        size += more > 0 ? (size_t)more : 0;
        if (!has_begun && (has_begun = strstr(text, "\"start\"") != NULL))
            put("late", "v");
        if (!thread_pool_step(service.workers) && has_begun)
            (void)thread_pool_step(service.scanners);
    }
    ck_assert_msg(strstr(text, "\"late\"") > strstr(text, "\"synced\""), "%s", text);
}

int main(void)
{
    return suite_run(service_start, service_stop);
}
