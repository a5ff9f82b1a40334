/*
 * Requests while compactions are behind. The debt is full, but no compaction runs, so a MiB costs
 * 20 ms. src/engine/write/slowdown.c has the rules.
 */
#include <string.h>
#include <sys/socket.h>

#include "engine/db_impl.h"
#include "must.h"
#include "one_loop.h"
#include "os/clock.h"
#include "os/mutex.h"
#include "service/scheduler/hold.h"
#include "suite.h"

/* 60 KB cost more than a millisecond, and the event loop still handles them itself. */
#define LARGE_BYTES 60000u

static const char *large_value(void)
{
    static char value[LARGE_BYTES + 1];
    return memset(value, 'v', LARGE_BYTES);
}

static void ignore_debt(struct version_set *versions, struct compaction_debt debt)
{
}

/* Sets the debt to 100 %. A new version, as after any edit of the manifest, does not reset it. */
static void set_full_debt(void)
{
    struct varve_db *db = service_db(&service);
    mutex_lock(&db->versions.read_state.change);
    db->versions.published = ignore_debt;
    stall_set_debt(&db->stall, (struct compaction_debt){.tiers_percent = 100});
    mutex_unlock(&db->versions.read_state.change);
}

static struct varve_stats store_stats(void)
{
    struct varve_stats stats;
    varve_stats_read(service_db(&service), &stats);
    return stats;
}

/* Sends the request and frees it. Returns once the store has delayed it. The store's clock stands
 * still, so the delay lasts until end_delays. */
static void send_until_delayed(struct http_client *client, struct text *request)
{
    fault_env_set_clock(cache, monotonic_us());
    set_full_debt();
    ck_assert(http_client_send(client, request->data, request->bytes));
    while (store_stats().slowdowns == 0)
        (void)try_run_worker_job();
    text_deinit(request);
}

/* Connects, and sends a PUT of a large value with send_until_delayed. */
static void begin_upload(struct http_client *uploader, const char *target)
{
    struct text upload = {0};
    text_append_request(&upload, "PUT", target, NULL, large_value(), LARGE_BYTES);
    client_open(uploader, loop_address);
    send_until_delayed(uploader, &upload);
}

/* Connects to the Redis port, and sends a SET of a large value with send_until_delayed. */
static void begin_set(struct http_client *client, const char *key)
{
    struct text command = {0};
    text_format(&command, "*3\r\n$3\r\nSET\r\n$%zu\r\n%s\r\n$%u\r\n%s\r\n", strlen(key), key,
                LARGE_BYTES, large_value());
    redis_client_open(client);
    send_until_delayed(client, &command);
}

static void end_delays(void)
{
    fault_env_set_clock(cache, 0);
}

TEST(small_put_passes_the_delayed_upload_of_another_client_on_the_same_loop)
{
    struct http_client uploader;
    struct http_response response;
    begin_upload(&uploader, "/raw/upload");

    send_request("PUT", "/kv/lock", RAW_FIELD, "mine");

    expect_committed_at(FIRST_UNUSED_REVISION);
    end_delays();
    ck_assert(http_client_receive(&uploader, &response));
    ck_assert_uint_eq(response.revision, FIRST_UNUSED_REVISION + 1);
    http_client_close(&uploader);
}

TEST(delayed_upload_of_a_client_that_has_given_up_does_not_overwrite_its_next_write)
{
    struct http_client uploader;
    begin_upload(&uploader, "/raw/file");
    let_loop_iterate(ITERATIONS_UNTIL_SUSPENDED);

    reset_connection(&uploader);
    let_loop_run_for_ms(loop, TWO_CONNECTION_CHECKS_MS);
    send_request("PUT", "/kv/file", RAW_FIELD, "newer");
    expect_committed_at(FIRST_UNUSED_REVISION);
    end_delays();

    while (store_stats().memory_queue_bytes > 0)
        sleep_us(POLL_US);
    ck_assert(is_stored("file", "newer"));
}

static const struct later_write {
    const char *name;
    const char *method, *target, *body;
    int status;
    bool is_flushed; /* true if the write has left the memtables before the delay ends */
} later_writes[] = {
    {"put", "PUT", "/raw/file", "newer", 200, false},
    {"delete", "DELETE", "/raw/file", NULL, 200, false},
    {"delete of a prefix", "DELETE", "/kv?prefix=fi", NULL, 204, false},
    {"flushed delete", "DELETE", "/raw/file", NULL, 200, true},
};

/* Makes the write, then ends the delays and waits until the delayed write has left the store. */
static void write_during_delay(const struct later_write *write)
{
    send_request(write->method, write->target, "", write->body);
    run_jobs_until_readable(asker.fd);
    expect_response(write->status, "");
    if (write->is_flushed)
        must_ok(varve_flush(service_db(&service), /* wait */ true));

    end_delays();
    while (store_stats().memory_queue_bytes > 0)
        sleep_us(POLL_US);
    store_put("after", "the delayed write's group");
}

/* Unlike a reset, an orderly close looks like a client that still waits for its response. */
TEST_EACH(abandoned_upload_does_not_undo_later_write, write, later_writes)
{
    struct http_client uploader;
    begin_upload(&uploader, "/raw/file");

    http_client_close(&uploader);
    write_during_delay(write);

    ck_assert(!is_stored("file", large_value()));
    ck_assert(write->body == NULL || is_stored("file", write->body));
}

TEST_EACH(abandoned_redis_set_does_not_undo_later_write, write, later_writes)
{
    struct http_client client;
    begin_set(&client, "file");

    ck_assert_int_eq(shutdown(client.fd, SHUT_WR), 0);
    write_during_delay(write);

    expect_last_reply(&client, "-");
    ck_assert(!is_stored("file", large_value()));
    ck_assert(write->body == NULL || is_stored("file", write->body));
}

/* The other write is concurrent with this one, so either may come last. */
TEST(delayed_set_of_connected_client_replaces_other_write)
{
    struct http_client client;
    begin_set(&client, "file");

    write_during_delay(&later_writes[0]);

    expect_last_reply(&client, "+OK");
    ck_assert(is_stored("file", large_value()));
}

TEST(delayed_set_of_half_closed_client_commits_if_key_is_untouched)
{
    struct http_client client;
    begin_set(&client, "untouched");

    ck_assert_int_eq(shutdown(client.fd, SHUT_WR), 0);
    write_during_delay(&later_writes[0]);

    expect_last_reply(&client, "+OK");
    ck_assert(is_stored("untouched", large_value()));
}

/* A loop's small writes wait for its delayed batch until their clients hang up. */
TEST(writes_behind_delayed_set_are_dropped_only_if_superseded)
{
    const char *commands[] = {"SET file older\r\n", "SET untouched mine\r\n", "INCR n\r\n"};
    struct http_client uploader, clients[ARRAY_COUNT(commands)], later;
    begin_set(&uploader, "upload");
    for (size_t i = 0; i < ARRAY_COUNT(commands); i++) {
        redis_client_open(&clients[i]);
        ck_assert(http_client_send(&clients[i], commands[i], strlen(commands[i])));
    }
    send_like_netcat(&later, "PING\r\n"); /* its reply shows that the loop has seen the others */
    expect_last_reply(&later, "+PONG");

    store_put("n", "41");
    store_put("file", "newer");
    sleep_us((uint64_t)HOLD_MS * 1000);
    for (size_t i = 0; i < ARRAY_COUNT(commands); i++)
        ck_assert_int_eq(shutdown(clients[i].fd, SHUT_WR), 0);

    expect_last_reply(&clients[0], "-");
    expect_last_reply(&clients[1], "+OK");
    expect_last_reply(&clients[2], ":42");
    ck_assert(is_stored("file", "newer"));
    end_delays();
    expect_last_reply(&uploader, "+OK");
}

/* A command that waits behind a delayed batch has waited only since its own arrival. */
TEST(write_before_arrival_does_not_supersede_waiting_set)
{
    struct http_client uploader, newcomer, later;
    begin_set(&uploader, "upload");
    store_put("file", "older");

    send_like_netcat(&newcomer, "SET file newer\r\n");
    send_like_netcat(&later, "PING\r\n"); /* its reply shows that the loop has seen the SET */
    expect_last_reply(&later, "+PONG");
    end_delays();

    expect_last_reply(&uploader, "+OK");
    expect_last_reply(&newcomer, "+OK");
    ck_assert(is_stored("file", "newer"));
}

/* An attempt that has read a hot key goes straight to its rerun, which the store does not delay. If
 * the key has cooled down meanwhile, the attempt is submitted, and the store delays that. */
TEST(request_on_a_hot_key_is_delayed_once_like_any_other)
{
    struct text body = {0};
    text_format(&body,
                "{\"ops\":[{\"op\":\"get\",\"key\":\"hot\"},"
                "{\"op\":\"put\",\"key\":\"new\",\"value\":\"%s\",\"encoding\":\"utf8\"}]}",
                large_value());
    text_append(&body, "", 1);
    set_full_debt();
    hot_keys_add(&service.hot_keys, varve_slice_str("hot"));

    send_request("POST", "/kv/batch", JSON_FIELD, body.data);
    while (!is_stored("new", large_value()))
        (void)try_run_worker_job();

    expect_committed_at(FIRST_UNUSED_REVISION);
    ck_assert_uint_eq(store_stats().slowdowns, 1);
    text_deinit(&body);
}

int main(void)
{
    return suite_run(service_start, service_stop);
}
