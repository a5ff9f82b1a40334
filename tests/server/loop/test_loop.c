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
#include "os/clock.h"
#include "service/config/limits.h"
#include "service/transaction/work_context.h"
#include "suite.h"

/* The replaced allocator */

static atomic_uint allocations_left;     /* counts down to the failing allocation; 0: none fails */
static thread_local bool is_test_thread; /* its allocations neither count nor fail */

static bool allocation_fails(void)
{
    unsigned left = atomic_load(&allocations_left);
    if (left == 0 || is_test_thread)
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

/* Reads from disk */

static bool other_client_was_served_during_read;

static void try_other_client(void *context)
{
    other_client_was_served_during_read = other_client_is_served();
}

/* Empties the page cache. In the middle of the first read of a table, the other client then sends a
 * request and waits for the response. That succeeds only if the read is not on the loop. */
static void try_other_client_during_first_disk_read(void)
{
    other_client_was_served_during_read = false;
    empty_page_cache();
    fault_env_set_rule(disk, &(struct fault_rule){.operations = FAULT_READ,
                                                  .pattern = "*.sst",
                                                  .nth_call = 1,
                                                  .hook = try_other_client});
}

/* The metric of the requests that have moved to a worker because they had to read from disk. */
static uint64_t requests_deferred_for_disk(enum meter_op op)
{
    return atomic_load(&loop->meter.deferred[op]);
}

static void expect_no_request_deferred_for_disk(void)
{
    ck_assert_uint_eq(requests_deferred_for_disk(METER_OP_GET), 0);
    ck_assert_uint_eq(requests_deferred_for_disk(METER_OP_PUT), 0);
    ck_assert_uint_eq(requests_deferred_for_disk(METER_OP_BATCH), 0);
}

#define ICE_BASE64 "aWNl"   /* "ice" */
#define ZEROS_BASE64 "MDAw" /* "000" */

/* Requests that must read the table. It has "cold" at revision 1, with the value "ice". "hot" is at
 * revision 3, so the next commit gets revision 4. */
static const struct cold_request {
    const char *name;
    const char *method, *target, *fields, *body;
    enum meter_op op;
    int status;
    const char *response_part;
} cold_requests[] = {
    {"GET of a raw value", "GET", "/kv/cold?raw", "", NULL, METER_OP_GET, 200, "ice"},
    {"GET with an ETag that does not match", "GET", "/kv/cold", "If-None-Match: W/\"9\"\r\n", NULL,
     METER_OP_GET, 200, ICE_BASE64},
    {"GET of an absent key within the table's range", "GET", "/kv/cole", "", NULL, METER_OP_GET,
     404, "not_found"},
    {"batch that reads the memtable first", "POST", "/kv/batch", JSON_FIELD,
     "{\"ops\":[{\"op\":\"get\",\"key\":\"hot\"},{\"op\":\"get\",\"key\":\"cold\"}]}",
     METER_OP_BATCH, 200, ICE_BASE64},
    {"batch that writes first", "POST", "/kv/batch", JSON_FIELD,
     "{\"ops\":[{\"op\":\"put\",\"key\":\"new\",\"value\":\"\"},"
     "{\"op\":\"get\",\"key\":\"cold\"}]}",
     METER_OP_BATCH, 200, ICE_BASE64},
    {"batch whose check in the memtable fails", "POST", "/kv/batch", JSON_FIELD,
     "{\"ops\":[{\"op\":\"check\",\"key\":\"hot\",\"revision\":0},"
     "{\"op\":\"check\",\"key\":\"cold\",\"revision\":1}]}",
     METER_OP_BATCH, 412, "\"failed_ops\":[{\"index\":0,\"current_revision\":3}]"},
    {"batch whose check holds", "POST", "/kv/batch", JSON_FIELD,
     "{\"ops\":[{\"op\":\"check\",\"key\":\"cold\",\"revision\":1},"
     "{\"op\":\"put\",\"key\":\"cold\",\"value\":\"\"}]}",
     METER_OP_BATCH, 200, "\"revision\":4"},
    {"PUT whose condition holds", "PUT", "/kv/cold", RAW_FIELD "If-Match: \"1\"\r\n", "melted",
     METER_OP_PUT, 200, "\"revision\":4"},
    {"PUT whose condition fails", "PUT", "/kv/cold", RAW_FIELD "If-None-Match: *\r\n", "melted",
     METER_OP_PUT, 412, "\"current_revision\":1"},
    {"DELETE whose condition fails", "DELETE", "/kv/cold", "If-Match: \"2\"\r\n", NULL,
     METER_OP_DELETE, 412, "\"current_revision\":1"},
};

TEST_EACH(read_from_disk_runs_on_a_worker_while_the_loop_serves_others, request, cold_requests)
{
    try_other_client_during_first_disk_read();

    send_request(request->method, request->target, request->fields, request->body);
    run_worker_job();

    expect_response(request->status, request->response_part);
    ck_assert(other_client_was_served_during_read);
    ck_assert_uint_eq(requests_deferred_for_disk(request->op), 1);
}

TEST(head_from_disk_runs_on_a_worker_while_the_loop_serves_others)
{
    try_other_client_during_first_disk_read();

    send_request("HEAD", "/kv/cold?raw", "", NULL); /* in a table, with the value "ice" */
    run_worker_job();

    /* expect_response would wait for a body. */
    char header[2048] = {0};
    ck_assert_int_gt(recv(asker.fd, header, sizeof header - 1, 0), 0);
    ck_assert_ptr_nonnull(strstr(header, " 200 "));
    ck_assert_ptr_nonnull(strstr(header, "Content-Length: 3\r\n"));
    ck_assert(other_client_was_served_during_read);
    ck_assert_uint_eq(requests_deferred_for_disk(METER_OP_GET), 1);
}

/* The test runs no job, so only the loop itself can have sent the responses. */
TEST(key_in_the_memtable_is_read_and_checked_without_a_worker)
{
    empty_page_cache(); /* "hot" needs none: it is in the memtable, as "steam" at revision 3 */

    send_request("GET", "/kv/hot?raw", "", NULL);
    expect_response(200, "steam");
    send_request("PUT", "/kv/hot", RAW_FIELD "If-Match: \"3\"\r\n", "damp");
    expect_committed_at(FIRST_UNUSED_REVISION);

    ck_assert(!try_run_worker_job());
    expect_no_request_deferred_for_disk();
}

/* A second read, for the commit's condition, would find the table's block cached. So this counts
 * the store's lookups in that cache. */
TEST(touch_reads_an_expiring_key_once)
{
    static const char touch[] = "{\"ops\":[{\"op\":\"touch\",\"key\":\"hot\",\"ttl\":3600}]}";
    struct varve_db *db = service_db(&service);
    struct varve_stats before, after;
    send_request("POST", "/kv/batch", JSON_FIELD, touch);
    expect_committed_at(FIRST_UNUSED_REVISION);
    ck_ok(varve_flush(db, /* wait */ true));
    ck_assert(is_stored("hot", "steam")); /* this caches its block */
    varve_stats_read(db, &before);

    send_request("POST", "/kv/batch", JSON_FIELD, touch);
    expect_committed_at(FIRST_UNUSED_REVISION + 1);

    varve_stats_read(db, &after);
    ck_assert_uint_eq(after.cache_lookups - before.cache_lookups, 1);
}

/* Lines of a token file. The hashes are the SHA-256 of "one" and "two". */
#define TOKEN_ONE                                                                                  \
    "a read,write sha256:7692c3ad3540bb803c020b3aee66cd8887123234ea0c6e7143c0add73ff431ed"
#define TOKEN_TWO                                                                                  \
    "a read,write sha256:3fc4ccfe745870e2c0d99f71f30ff0656c8dedd41cc1d7d3d376b0dbe685e2f3"

static void reload_with_only_token(const char *line)
{
    struct settings *settings = NULL;
    must_ok(settings_load(service.config, NULL, &settings, NULL));
    must_ok(token_list_parse(varve_slice_str(line), &settings->tokens, NULL));
    service_set_settings(&service, settings);
}

TEST(batch_that_waits_for_a_worker_writes_nothing_once_its_token_is_revoked)
{
    reload_with_only_token(TOKEN_ONE);
    empty_page_cache(); /* so the get of "cold" needs a worker */
    send_request("POST", "/kv/batch", JSON_FIELD "Authorization: Bearer one\r\n",
                 "{\"ops\":[{\"op\":\"put\",\"key\":\"new\",\"value\":\"\"},"
                 "{\"op\":\"get\",\"key\":\"cold\"}]}");
    while (requests_deferred_for_disk(METER_OP_BATCH) == 0)
        sleep_us(POLL_US);

    /* Once the loop has seen the new list, no connection is charged to a token any more. */
    reload_with_only_token(TOKEN_TWO);
    while (resource_used(RESOURCE_CONNECTIONS) > 0)
        sleep_us(POLL_US);
    run_worker_job();

    /* The loop closes such a connection soon, so on a slow machine there may be no response. */
    struct http_response response = {0};
    if (http_client_receive(&asker, &response))
        ck_assert_int_eq(response.status, 401);
    ck_assert(!is_stored("new", ""));
}

static const struct disconnect {
    const char *name;
    unsigned iterations_before;
} disconnects[] = {
    {"before the connection is suspended", 0},
    {"after the connection is suspended", ITERATIONS_UNTIL_SUSPENDED},
};

/* A hook on a read, which returns when the loop has noticed that `asker` is gone. `context` is a
 * struct disconnect. */
static void disconnect_client(void *context)
{
    const struct disconnect *disconnect = context;
    let_loop_iterate(disconnect->iterations_before);
    reset_connection(&asker);
    let_loop_run_for_ms(loop, TWO_CONNECTION_CHECKS_MS);
    let_loop_iterate(2); /* so the iteration with the last check has ended */
}

/* Nobody waits for the result any more, so the batch ends at its next key, before its commit. */
TEST_EACH(batch_is_abandoned_if_its_client_disconnects_while_it_reads, disconnect, disconnects)
{
    struct disconnect when = *disconnect;
    const struct fault_rule disconnect_during_first_read = {.operations = FAULT_READ,
                                                            .pattern = "*.sst",
                                                            .nth_call = 1,
                                                            .hook = disconnect_client,
                                                            .context = &when};
    empty_page_cache();
    fault_env_set_rule(disk, &disconnect_during_first_read);

    /* Both checks read the table and would hold, so only the disconnect can prevent the put. */
    send_request("POST", "/kv/batch", JSON_FIELD,
                 "{\"ops\":[{\"op\":\"check\",\"key\":\"cold\",\"revision\":1},"
                 "{\"op\":\"check\",\"key\":\"cool\",\"revision\":2},"
                 "{\"op\":\"put\",\"key\":\"new\",\"value\":\"\"}]}");
    run_worker_job();

    /* Commits are in order, so one of the batch would be done when this later one is. */
    store_put("later", "");
    ck_assert(!is_stored("new", ""));
    client_open(&asker, loop_address); /* for the teardown, which closes it */
}

/* Scans */

/* Writes a value of `bytes` times the digit 0. */
static void put_zeros(const char *key, size_t bytes)
{
    struct text value = {0};
    text_format(&value, "%0*u%c", (int)bytes, 0, '\0');
    store_put(key, value.data);
    text_deinit(&value);
}

/* Deletes the keys d000000, d000001 and so on: as many as a scan skips in `steps` steps. They lie
 * between "cool" and "hot". */
static void write_tombstones_for_scan_steps(unsigned steps)
{
    struct varve_batch *batch = NULL;
    must_ok(varve_batch_new(&batch));
    for (unsigned i = 0; i < steps * LIMIT_SCAN_STEP_HIDDEN; i++) {
        char key[16];
        snprintf(key, sizeof key, "d%06u", i);
        must_ok(varve_batch_delete(batch, varve_slice_str(key)));
    }
    must_ok(varve_write(service_db(&service), batch, VARVE_SYNC_OFF, NULL));
    varve_batch_free(batch);
}

TEST(page_from_disk_runs_on_a_scanner_while_the_loop_serves_others)
{
    try_other_client_during_first_disk_read();

    send_request("GET", "/kv/range", "", NULL);
    run_scanner_job();

    expect_response(200, "\"count\":3"); /* "cold", "cool" and "hot" */
    ck_assert(other_client_was_served_during_read);
}

/* The test runs no job for the second request, so only the loop itself can have responded. */
TEST(page_is_served_on_the_loop_once_its_blocks_are_cached)
{
    send_request("GET", "/kv/range", "", NULL);
    run_scanner_job(); /* even though the page cache has the table */
    expect_response(200, "\"count\":3");

    send_request("GET", "/kv/range", "", NULL);

    expect_response(200, "\"count\":3");
    ck_assert(!try_run_any_job());
}

static void write_large_value(void)
{
    put_zeros("i", LIMIT_INLINE_JSON_BYTES);
}

static void write_many_tombstones(void)
{
    for (unsigned i = 0; i <= LIMIT_INLINE_PAGE_HIDDEN; i++) {
        char key[16];
        snprintf(key, sizeof key, "i%06u", i);
        store_delete(key);
    }
    store_put("j", "");
}

/* Each takes a seek, but none counts as a hidden key. */
static void write_many_range_tombstones(void)
{
    struct varve_batch *batch = NULL;
    must_ok(varve_batch_new(&batch));
    for (unsigned i = 0; i < LIMIT_INLINE_PAGE_HIDDEN; i++) {
        char start[16], end[16];
        snprintf(start, sizeof start, "i%06u", i);
        snprintf(end, sizeof end, "i%06u", i + 1);
        varve_batch_clear(batch);
        must_ok(varve_batch_delete_range(batch, varve_slice_str(start), varve_slice_str(end)));
        must_ok(varve_write(service_db(&service), batch, VARVE_SYNC_OFF, NULL));
    }
    varve_batch_free(batch);
    store_put("j", "");
}

static void write_small_value(void)
{
    store_put("j", "");
}

/* Pages from the memtable, with "hot" and one more item. */
static const struct costly_page {
    const char *name;
    void (*write)(void);
    const char *target;
} costly_pages[] = {
    {"large second item", write_large_value, "/kv/range?start=h"},
    {"many tombstones", write_many_tombstones, "/kv/range?start=h"},
    {"many tombstones, in reverse", write_many_tombstones, "/kv/range?start=h&reverse=true"},
    {"many range tombstones", write_many_range_tombstones, "/kv/range?start=h"},
    {"high limit", write_small_value, "/kv/range?start=h&limit=101"},
};

TEST_EACH(costly_page_in_memory_starts_over_on_a_scanner, page, costly_pages)
{
    page->write();

    send_request("GET", page->target, "", NULL);
    run_scanner_job();

    expect_response(200, "\"count\":2");
}

/* Each step is a job of its own, so that a long run of tombstones does not occupy a scanner. */
TEST(page_skips_many_tombstones_in_steps_while_the_loop_serves_others)
{
    const unsigned steps_of_tombstones = 3;
    write_tombstones_for_scan_steps(steps_of_tombstones);

    /* Each step that ends among the tombstones queues another, and keeps its permit to scan. */
    send_request("GET", "/kv/range?start=d", "", NULL);
    run_scanner_job();
    for (unsigned step = 0; step < steps_of_tombstones; step++) {
        ck_assert(other_client_is_served());
        ck_assert_uint_eq(resource_used(RESOURCE_SCANS), 1);
        ck_assert(try_run_scanner_job());
    }

    ck_assert(!try_run_any_job());
    expect_response(200, "\"items\":[{\"key\":\"hot\""); /* the first key after the tombstones */
}

static const struct page_shortage {
    const char *name;
    enum resource resource;
} page_shortages[] = {
    {"memory for responses", RESOURCE_SMALL_RESPONSES},
    {"permits for long scans", RESOURCE_SCANS},
};

/* A page that takes several steps needs a permit, and memory for the items that it has. Any number
 * of pages may wait for those, so they must not pin tables with an iterator meanwhile. */
TEST_EACH(page_that_waits_for_a_resource_holds_no_iterator, shortage, page_shortages)
{
    const enum resource resource = shortage->resource;
    put_zeros("d", LIMIT_UNCHARGED_BYTES); /* the first item: too large to go uncharged */
    write_tombstones_for_scan_steps(3);    /* between it and the second item, "hot" */
    struct reservation held_by_others = {0}, held_by_downloads = {0};
    quota_set(&service.quotas, RESOURCE_RESPONSES, /* token */ "", &held_by_downloads,
              quotas_limit(&service.quotas, RESOURCE_RESPONSES));
    quota_set(&service.quotas, resource, /* token */ "", &held_by_others,
              quotas_limit(&service.quotas, resource));

    send_request("GET", "/kv/range?start=d&limit=2", "", NULL);
    run_scanner_job();
    while (!quota_has_waiters(&service.quotas, resource))
        sleep_us(POLL_US);

    struct varve_stats stats;
    varve_stats_read(service_db(&service), &stats);
    ck_assert_uint_eq(stats.iterators, 0);
    ck_assert(!try_run_scanner_job());

    /* When the others release the resource, the page gets both of its items. */
    quota_reduce(&service.quotas, resource, &held_by_others, 0);
    run_scanner_job();
    while (try_run_scanner_job()) {
    }
    expect_response(200, "\"count\":2");
    quota_reduce(&service.quotas, RESOURCE_RESPONSES, &held_by_downloads, 0);
}

/* Appends what `asker` receives to the string `stream`, and runs jobs, until it contains `part`. */
static void run_jobs_until_received(bool (*try_run_job)(void), const char *part, char *stream,
                                    size_t capacity)
{
    const uint64_t until_ms = monotonic_ms() + DEADLINE_S * 1000;
    for (; strstr(stream, part) == NULL; sleep_us(POLL_US)) {
        ck_assert_msg(monotonic_ms() < until_ms, "%s is not in %s", part, stream);
        (void)try_run_job();
        const size_t size = strlen(stream);
        const ssize_t more = recv(asker.fd, stream + size, capacity - 1 - size, MSG_DONTWAIT);
        if (more > 0)
            stream[size + (size_t)more] = '\0';
    }
}

/* With initial=true, the feed sends a line "start", the keys as of that line's revision, a line
 * "synced", and then the changes. That holds even if the scan of the keys begins late. */
TEST(key_written_after_the_start_line_comes_as_a_change_and_not_as_an_initial_key)
{
    /* Only the workers' jobs run at first, so the scan cannot begin. */
    char stream[4096] = "";
    send_request("GET", "/changes?initial=true&keys_only=true", "", NULL);
    run_jobs_until_received(try_run_worker_job, "\"start\"", stream, sizeof stream);

    store_put("late", "v");
    run_jobs_until_received(try_run_any_job, "\"synced\"", stream, sizeof stream);
    run_jobs_until_received(try_run_any_job, "\"late\"", stream, sizeof stream);

    ck_assert_msg(strstr(stream, "\"late\"") > strstr(stream, "\"synced\""), "%s", stream);
}

/* Large JSON */

/* Sends a PUT of the key "large" as JSON. Its value is `zeros` times the digit 0, and then
 * `suffix`. */
static void send_json_put_of_zeros(size_t zeros, const char *suffix, const char *fields)
{
    struct text body = {0};
    text_format(&body, "{\"value\":\"%0*u%s\",\"encoding\":\"utf8\"}%c", (int)zeros, 0, suffix,
                '\0');
    send_request("PUT", "/kv/large", fields, body.data);
    text_deinit(&body);
}

static const struct large_put {
    const char *name;
    const char *fields, *value_suffix;
    int status;
    const char *response_part;
} large_puts[] = {
    /* The key is absent, and the next commit gets revision 4. */
    {"its condition holds", JSON_FIELD "If-None-Match: *\r\n", "", 200, "\"revision\":4"},
    {"its condition fails", JSON_FIELD "If-Match: \"9\"\r\n", "", 412, "precondition_failed"},
    {"its value ends with an invalid escape", JSON_FIELD, "\\x", 400, "invalid_json"},
};

TEST_EACH(large_json_of_a_put_is_parsed_in_one_job_of_a_worker, put, large_puts)
{
    const size_t value_bytes = LIMIT_INLINE_JSON_BYTES; /* so the whole body is above the limit */

    send_json_put_of_zeros(value_bytes, put->value_suffix, put->fields);
    ck_assert(other_client_is_served());
    run_worker_job();

    expect_response(put->status, put->response_part);
    ck_assert(!try_run_worker_job());
    expect_no_request_deferred_for_disk(); /* it has moved because of its size */
}

/* A value of this size has LIMIT_INLINE_JSON_BYTES in base64, which makes 4 bytes of 3. */
#define BASE64_LIMIT_BYTES (LIMIT_INLINE_JSON_BYTES / 4 * 3)
/* The same for text at worst, when each byte becomes the 6 bytes of an escape like \u0001. */
#define ESCAPED_LIMIT_BYTES (LIMIT_INLINE_JSON_BYTES / 6)

static const struct large_read {
    const char *name;
    const char *method, *target, *fields, *body;
    size_t value_bytes;
    const char *response_part;
} large_reads[] = {
    {"GET in base64", "GET", "/kv/large", "", NULL, BASE64_LIMIT_BYTES, ZEROS_BASE64},
    {"GET as text", "GET", "/kv/large?encoding=utf8", "", NULL, LIMIT_INLINE_JSON_BYTES, "0000"},
    {"GET as text that only escapes could make large", "GET", "/kv/large?encoding=utf8", "", NULL,
     ESCAPED_LIMIT_BYTES, "0000"},
    {"batch with one get", "POST", "/kv/batch", JSON_FIELD,
     "{\"ops\":[{\"op\":\"get\",\"key\":\"large\"}]}", BASE64_LIMIT_BYTES, ZEROS_BASE64},
    /* The large value has got revision 4. */
    {"batch that reaches the limit with its second get, after a put", "POST", "/kv/batch",
     JSON_FIELD,
     "{\"ops\":[{\"op\":\"get\",\"key\":\"large\"},{\"op\":\"put\",\"key\":\"n\",\"value\":\"\"},"
     "{\"op\":\"get\",\"key\":\"large\"}]}",
     BASE64_LIMIT_BYTES / 2, "\"revision\":5"},
};

/* In each case the response may have just more than LIMIT_INLINE_JSON_BYTES. */
TEST_EACH(large_json_of_a_response_is_encoded_in_one_job_of_a_worker, request, large_reads)
{
    put_zeros("large", request->value_bytes);

    send_request(request->method, request->target, request->fields, request->body);
    ck_assert(other_client_is_served());
    run_worker_job();

    expect_response(200, request->response_part);
    ck_assert(!try_run_worker_job());
    expect_no_request_deferred_for_disk(); /* it has moved because of its size */
}

/* The test runs no job, so only the loop itself can have sent the response. */
TEST(batch_of_a_hundred_small_puts_is_parsed_without_a_worker)
{
    struct text body = {0};
    for (unsigned i = 0; i < 100; i++) /* each value has 102 bytes, and 136 in base64 */
        text_format(&body, "{\"op\":\"put\",\"key\":\"item/%03u\",\"value\":\"%0136u\"}\n", i, 0);
    text_format(&body, "%c", '\0');

    send_request("POST", "/kv/batch", "Content-Type: application/x-ndjson\r\n", body.data);

    expect_committed_at(FIRST_UNUSED_REVISION);
    text_deinit(&body);
}

TEST(short_batch_of_many_operations_moves_to_a_worker)
{
    struct text body = {0};
    for (unsigned i = 0; i <= LIMIT_INLINE_BATCH_OPS; i++)
        text_format(&body, "{\"op\":\"add\",\"key\":\"n\"}\n");
    text_format(&body, "%c", '\0');

    send_request("POST", "/kv/batch", "Content-Type: application/x-ndjson\r\n", body.data);
    run_worker_job();

    expect_committed_at(FIRST_UNUSED_REVISION);
    text_deinit(&body);
}

/* A byte of a batch costs more to parse, so its limit is far below LIMIT_INLINE_JSON_BYTES. */
TEST(batch_moves_to_a_worker_at_a_smaller_size_than_a_put)
{
    struct text body = {0};
    text_format(&body, "{\"ops\":[{\"op\":\"put\",\"key\":\"k\",\"value\":\"%0*u\"}]}%c",
                (int)LIMIT_INLINE_BATCH_BYTES, 0, '\0'); /* a value of that many zeros */

    send_request("POST", "/kv/batch", JSON_FIELD, body.data);
    ck_assert(other_client_is_served());
    run_worker_job();

    expect_committed_at(FIRST_UNUSED_REVISION);
    ck_assert(!try_run_worker_job());
    expect_no_request_deferred_for_disk(); /* it has moved because of its size */
    text_deinit(&body);
}

/* The batch reads nothing, but both parsing it and submitting its commit take long. */
TEST(batch_of_many_puts_is_parsed_and_submitted_by_workers)
{
    enum { PUTS = 5000 };
    static_assert(PUTS * WORK_ENTRY_BYTES > WORK_TIME_SLICE_BYTES, "too many keys for the loop");
    struct text body = {0};
    text_format(&body, "{\"ops\":[");
    for (unsigned i = 0; i < PUTS; i++)
        text_format(&body, "%s{\"op\":\"put\",\"key\":\"k%u\",\"value\":\"\"}", i > 0 ? "," : "",
                    i);
    text_format(&body, "]}%c", '\0');

    send_request("POST", "/kv/batch", JSON_FIELD, body.data);
    ck_assert(other_client_is_served());
    run_worker_job(); /* parses and executes it */
    run_worker_job(); /* submits its commit */

    expect_committed_at(FIRST_UNUSED_REVISION);
    text_deinit(&body);
}

/* The test runs no job, so only the loop itself can have sent the responses. */
TEST(small_json_is_parsed_and_encoded_without_a_worker)
{
    const size_t value_bytes = LIMIT_INLINE_JSON_BYTES / 8; /* well below the limit */

    send_json_put_of_zeros(value_bytes, /* suffix */ "", JSON_FIELD); /* to the key "large" */
    expect_committed_at(FIRST_UNUSED_REVISION);
    send_request("GET", "/kv/large", "", NULL);
    expect_response(200, ZEROS_BASE64);
    send_request("POST", "/kv/batch", JSON_FIELD, "{\"ops\":[{\"op\":\"get\",\"key\":\"large\"}]}");
    expect_response(200, ZEROS_BASE64);

    ck_assert(!try_run_worker_job());
}

/* Shutdown */

TEST(shutdown_deadline_ends_a_scan_among_tombstones_at_its_next_step)
{
    write_tombstones_for_scan_steps(3);
    send_request("GET", "/kv/range?start=d", "", NULL);
    run_scanner_job(); /* three more steps would follow */

    const uint64_t now_ms = monotonic_ms();
    event_loop_drain(loop, /* interrupt_at_ms */ now_ms, /* until_ms */ now_ms);

    /* The connection is closed without a response. The step that was queued is the last one. */
    char response[16];
    ck_assert_int_eq(recv(asker.fd, response, sizeof response, 0), 0);
    ck_assert(try_run_scanner_job());
    ck_assert(!try_run_scanner_job());
    event_loop_join(loop);
    loop_runs = false;
}

static void *run_worker_job_in_thread(void *context)
{
    run_worker_job();
    return NULL;
}

TEST(shutdown_interrupts_a_request_that_waits_for_a_hanging_compaction)
{
    /* A second table gives the compaction something to merge, and its output hangs. */
    store_put("cold", "ice");
    ck_ok(varve_flush(service_db(&service), /* wait */ true));
    block_disk((struct fault_rule){
        .operations = FAULT_WRITE, .pattern = "*.sst", .nth_call = 1, .is_permanent = true});
    pthread_t waiting_worker;
    must(pthread_create(&waiting_worker, NULL, run_worker_job_in_thread, NULL) == 0);
    send_request("POST", "/admin/compact?wait=true", "", NULL);
    wait_until_a_disk_call_hangs();

    loop_begin_shutdown();

    /* The request, its worker and the loop all end while the disk still hangs. */
    expect_response(503, "draining");
    must(pthread_join(waiting_worker, NULL) == 0);
    loop_stop();
    unblock_disk();
}

/* Failures of the machine */

/* With these sizes the request, its batch and its response each need more memory than an exchange
 * retains between requests. */
#define LONG_KEY_BYTES 4096
#define LONG_VALUE_BYTES 9000

enum put_response { SAYS_WRITTEN, SAYS_REFUSED, SAYS_OUTCOME_UNKNOWN, CONNECTION_CLOSED };

/* Sends a PUT on a new connection, while the service's `nth` allocation fails. Sets
 * `ret_has_failed` to false if the request has needed fewer allocations than that. */
static enum put_response put_while_allocation_fails(unsigned nth, const char *key,
                                                    const char *value, bool *ret_has_failed)
{
    static const char unknown[] = "outcome_unknown";
    char target[sizeof "/kv/" + LONG_KEY_BYTES];
    snprintf(target, sizeof target, "/kv/%s", key);
    is_test_thread = true;

    http_client_close(&asker);
    atomic_store(&allocations_left, nth); /* first, so that the accept's allocation always counts */
    client_open(&asker, loop_address);
    send_request("PUT", target, RAW_FIELD, value);
    struct http_response response = {0};
    const bool has_response = http_client_receive(&asker, &response);
    *ret_has_failed = atomic_exchange(&allocations_left, 0) == 0;

    if (!has_response)
        return CONNECTION_CLOSED;
    if (memmem(response.body, response.body_bytes, unknown, strlen(unknown)) != NULL)
        return SAYS_OUTCOME_UNKNOWN;
    return response.status == 200 ? SAYS_WRITTEN : SAYS_REFUSED;
}

/* Each allocation of a PUT fails in turn. The response may say that the outcome is unknown, or be
 * missing. But if it says that the value was written, or that it was not, that must be true. */
TEST(response_to_a_put_is_truthful_whichever_allocation_fails)
{
    const unsigned attempts_max = 2000; /* only ends a test that never sees both failures */
    char key[LONG_KEY_BYTES + 1] = {0}, value[LONG_VALUE_BYTES + 1];
    memset(key, '"', LONG_KEY_BYTES); /* escaped in the response, which makes that long too */
    unsigned attempts = 0, refusals = 0, unknown_outcomes = 0;

    /* A request allocates less if the loop has already taken back the previous exchange, so a pass
     * can miss an allocation. Repeat it until one has failed before the commit and one after it. */
    while (refusals == 0 || unknown_outcomes == 0) {
        bool has_failed = true;
        for (unsigned nth = 1; has_failed; nth++, attempts++) {
            ck_assert_uint_lt(attempts, attempts_max);
            snprintf(value, sizeof value, "%0*u", LONG_VALUE_BYTES, attempts); /* a new value */

            const enum put_response said = put_while_allocation_fails(nth, key, value, &has_failed);

            if (said == SAYS_WRITTEN)
                ck_assert_msg(is_stored(key, value), "allocation %u: the write is lost", nth);
            if (said == SAYS_REFUSED)
                ck_assert_msg(!is_stored(key, value), "allocation %u: refused, but written", nth);
            refusals += said == SAYS_REFUSED;
            unknown_outcomes += said == SAYS_OUTCOME_UNKNOWN;
        }
    }
}

static void expect_expiry_within_ms(const char *key, uint64_t ms)
{
    struct varve_db *db = service_db(&service);
    struct varve_value value = {0};
    ck_ok(varve_get(db, varve_slice_str(key), NULL, &value));
    const uint64_t expires_at_ms = value.attributes.expires_at_ms;
    varve_value_release(&value);
    ck_assert_uint_ne(expires_at_ms, 0);
    ck_assert_uint_le(expires_at_ms, varve_store_time_ms(db) + ms);
}

/* The store's own time never goes back, so here it stays an hour ahead of the wall clock. A key
 * with a time to live of a minute must neither expire at once nor live for that hour longer. */
TEST(time_to_live_is_unaffected_by_a_wall_clock_that_was_set_back)
{
    const int64_t minute_ms = 60 * 1000;
    fault_env_set_wall_offset_ms(cache, -60 * minute_ms);

    send_request("PUT", "/kv/one?ttl=60", RAW_FIELD, "a");
    expect_response(200, "revision");
    send_request("POST", "/kv/batch", JSON_FIELD, /* "YQ==" is "a" */
                 "{\"ops\":[{\"op\":\"put\",\"key\":\"two\",\"value\":\"YQ==\",\"ttl\":60}]}");
    expect_response(200, "revision");

    send_request("GET", "/kv/one?raw", "", NULL);
    expect_response(200, "a");
    send_request("GET", "/kv/two?raw", "", NULL);
    expect_response(200, "a");
    expect_expiry_within_ms("one", minute_ms);
    expect_expiry_within_ms("two", minute_ms);
}

int main(void)
{
    return suite_run(service_start, service_stop);
}
