/*
 * Clients that give up on a write during a slow sync, and then send a newer one on another
 * connection, and clients that only close their sending side. See service/scheduler/hold.h.
 */
#include <string.h>
#include <sys/socket.h>

#include "one_loop.h"
#include "os/clock.h"
#include "service/config/limits.h"
#include "suite.h"

#define CLIENT_TIMEOUT_US 50000u /* longer than HOLD_MS */

static void send_text(struct http_client *client, const char *text)
{
    ck_assert(http_client_send(client, text, strlen(text)));
}

/* Returns once the Redis loop has seen everything that was sent to it. */
static void let_redis_loop_catch_up(void)
{
    struct http_client client;
    send_like_netcat(&client, "PING\r\n");
    expect_last_reply(&client, "+PONG");
}

/* Makes the client send `request`, and returns once the sync of its commit hangs. */
static void begin_slow_commit(struct http_client *client, const char *request)
{
    block_disk((struct fault_rule){.operations = FAULT_SYNC, .pattern = "*.wal", .nth_call = 1});
    send_text(client, request);
    wait_until_a_disk_call_hangs();
}

/* The client keeps its receiving side open only so that the test can wait for the server. */
static void give_up(struct http_client *client)
{
    sleep_us(CLIENT_TIMEOUT_US);
    ck_assert_int_eq(shutdown(client->fd, SHUT_WR), 0);
}

/* Queues a put of "newer" at the key "file", ends the slow sync, and waits for the response. */
static void put_newer_value(void)
{
    send_request("PUT", "/raw/file", "", "newer");
    let_loop_iterate(ITERATIONS_UNTIL_SUSPENDED);
    unblock_disk();
    expect_response(200, "");
}

/* Returns all that the server sends until it closes the connection, and closes the client. */
static const char *read_to_end(struct http_client *client)
{
    static char text[4000];
    size_t size = 0;
    for (ssize_t got = 1; got > 0; size += (size_t)got) {
        run_jobs_until_readable(client->fd);
        got = recv(client->fd, text + size, sizeof text - 1 - size, 0);
        ck_assert_int_ge(got, 0);
    }
    text[size] = '\0';
    http_client_close(client);
    return text;
}

static const struct {
    const char *name, *text;
} old_commands[] = {
    {"set", "SET file older\r\n"},
    {"delete", "DEL file\r\n"},
    {"set that reads", "GETSET file older\r\n"},
    {"transaction", "MULTI\r\nSET file older\r\nEXEC\r\n"},
    {"set behind a transaction", "MULTI\r\nSET other 1\r\nEXEC\r\nSET file older\r\n"},
    {"flush", "FLUSHDB\r\n"},
};

TEST_EACH(command_behind_other_clients_commit_does_not_undo_later_write, old, old_commands)
{
    struct http_client other, client;
    redis_client_open(&other);
    redis_client_open(&client);
    store_put("file", "first");
    begin_slow_commit(&other, "SET unrelated 1\r\n");
    send_text(&client, "PING\r\n"); /* selects RESP instead of the line protocol */
    send_text(&client, old->text);
    let_redis_loop_catch_up();

    give_up(&client);
    put_newer_value();

    (void)read_to_end(&client);
    ck_assert(is_stored("file", "newer"));
    expect_last_reply(&other, "+OK");
}

TEST_EACH(command_behind_own_commit_does_not_undo_later_write, old, old_commands)
{
    struct http_client client;
    redis_client_open(&client);
    store_put("file", "first");
    begin_slow_commit(&client, "SET unrelated 1\r\n");
    send_text(&client, old->text);

    give_up(&client);
    put_newer_value();

    (void)read_to_end(&client);
    ck_assert(is_stored("file", "newer"));
}

/* Both connections belong to one loop, which usually commits its clients' writes as one batch. */
TEST(command_does_not_undo_later_write_on_same_port)
{
    struct http_client client, again;
    redis_client_open(&client);
    redis_client_open(&again);
    begin_slow_commit(&client, "SET unrelated 1\r\n");
    send_text(&client, "SET file older\r\n");

    give_up(&client);
    send_text(&again, "SET file newer\r\n");
    let_redis_loop_catch_up();
    unblock_disk();

    expect_last_reply(&again, "+OK");
    (void)read_to_end(&client);
    ck_assert(is_stored("file", "newer"));
}

#define PUT_OF_5_BYTES(key, value)                                                                 \
    "PUT /raw/" key " HTTP/1.1\r\nHost: localhost\r\nContent-Length: 5\r\n\r\n" value

TEST(pipelined_put_does_not_undo_later_write)
{
    struct http_client client;
    client_open(&client, loop_address);
    begin_slow_commit(&client,
                      PUT_OF_5_BYTES("unrelated", "first") PUT_OF_5_BYTES("file", "older"));

    give_up(&client);
    put_newer_value();

    (void)read_to_end(&client);
    ck_assert(is_stored("file", "newer"));
}

/* The batch reaches the store in time, but loses to the slow commit and runs again afterward. */
TEST(batch_that_lost_conflict_does_not_undo_later_write)
{
    struct http_client other, client;
    client_open(&other, loop_address);
    client_open(&client, loop_address);
    begin_slow_commit(&other, PUT_OF_5_BYTES("hot", "other"));
    const char *body = "{\"ops\":[{\"op\":\"get\",\"key\":\"hot\"},"
                       "{\"op\":\"put\",\"key\":\"file\",\"value\":\"b2xkZXI=\"}]}";
    struct text batch = {0};
    text_append_request(&batch, "POST", "/kv/batch", "application/json", body, strlen(body));
    ck_assert(http_client_send(&client, batch.data, batch.bytes));
    let_loop_iterate(ITERATIONS_UNTIL_SUSPENDED);

    give_up(&client);
    put_newer_value();

    ck_assert_ptr_nonnull(strstr(read_to_end(&client), "HTTP/1.1 503"));
    ck_assert(is_stored("file", "newer"));
    http_client_close(&other);
    text_deinit(&batch);
}

TEST(own_earlier_commits_do_not_supersede_command)
{
    struct http_client client;
    redis_client_open(&client);
    begin_slow_commit(&client, "SET file first\r\n");
    send_text(&client, "MULTI\r\nSET file second\r\nEXEC\r\nSET file third\r\n");

    give_up(&client);
    unblock_disk();

    ck_assert_str_eq(read_to_end(&client), "+OK\r\n+OK\r\n+QUEUED\r\n*1\r\n+OK\r\n+OK\r\n");
    ck_assert(is_stored("file", "third"));
}

/* Another client's commit comes between the client's own, which then form no unbroken series. */
TEST(own_commits_after_unrelated_write_do_not_supersede_command)
{
    struct http_client client;
    redis_client_open(&client);
    begin_slow_commit(&client, "SET own first\r\n");
    send_text(&client, "MULTI\r\nSET own second\r\nEXEC\r\nSET own third\r\n");

    give_up(&client);
    put_newer_value();

    ck_assert_ptr_null(strstr(read_to_end(&client), "BUSY"));
    ck_assert(is_stored("own", "third"));
}

TEST(own_commits_after_unrelated_write_do_not_supersede_pipelined_put)
{
    struct http_client client;
    client_open(&client, loop_address);
    begin_slow_commit(&client, PUT_OF_5_BYTES("own", "first") PUT_OF_5_BYTES("own", "again")
                                   PUT_OF_5_BYTES("own", "third"));

    give_up(&client);
    put_newer_value();

    ck_assert_ptr_null(strstr(read_to_end(&client), "HTTP/1.1 503"));
    ck_assert(is_stored("own", "third"));
}

/* The batch is so large that it waits for a worker, which counts as being held back. */
TEST(half_closed_batch_of_adds_commits_after_other_write)
{
    struct text body = {0}, batch = {0};
    text_format(&body, "{\"ops\":[{\"op\":\"add\",\"key\":\"n\"}%*s]}",
                (int)LIMIT_INLINE_JSON_BYTES, "");
    text_append_request(&batch, "POST", "/kv/batch", "application/json", body.data, body.bytes);
    ck_assert(http_client_send(&asker, batch.data, batch.bytes));
    ck_assert_int_eq(shutdown(asker.fd, SHUT_WR), 0);
    let_loop_iterate(ITERATIONS_UNTIL_SUSPENDED);

    store_put("n", "41");
    run_jobs_until_readable(asker.fd);

    expect_response(200, "");
    ck_assert(is_stored("n", "42"));
    text_deinit(&body);
    text_deinit(&batch);
}

int main(void)
{
    return suite_run(service_start, service_stop);
}
