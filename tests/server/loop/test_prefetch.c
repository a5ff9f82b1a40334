/*
 * Requests with many keys that are not in memory let their disk reads overlap, on both ports
 * (service/transaction/upcoming_keys.h). The tests count the round trips of a simulated disk.
 */
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>

#include "must.h"
#include "one_loop.h"
#include "os/clock.h"
#include "suite.h"

#define KEYS 1000u

/* The keys are prefetched 128 at a time, which makes eight round trips. */
#define ROUND_TRIPS_MAX 10u

/* Returns a/000 to a/499, and then b/500 to b/999. The text is valid until the next call. */
static const char *key_of(unsigned number)
{
    static char key[16];
    snprintf(key, sizeof key, "%c/%03u", number < KEYS / 2 ? 'a' : 'b', number);
    return key;
}

/* Starts the service with KEYS keys in an open table, each in a block of its own. */
static void set_up(void)
{
    uint64_t value[4096 / sizeof(uint64_t)], counter = 0;
    struct varve_value found;
    service_start();
    struct varve_db *db = service_db(&service);
    for (unsigned n = 0; n < KEYS; n++) {
        for (size_t i = 0; i < ARRAY_COUNT(value); i++) /* so that it does not compress */
            value[i] = http_mix64(counter++);
        must_ok(varve_put(db, varve_slice_str(key_of(n)), varve_slice_of(value, sizeof value),
                          VARVE_SYNC_OFF, NULL));
    }
    must_ok(varve_compact(db, true));
    must_ok(varve_get_with(db, varve_slice_str("cold"), NULL, VARVE_GET_NO_VALUE, &found));
    fault_env_empty_page_cache(disk);
}

/* Sends a batch with one operation for each of the first `count` keys, and then `last`. */
static void send_batch(const char *fields, const char *members, unsigned count, const char *last)
{
    struct text body = {0};
    text_format(&body, "{\"ops\":[");
    for (unsigned n = 0; n < count; n++)
        text_format(&body, "%s{%s,\"key\":\"%s\"}", n > 0 ? "," : "", members, key_of(n));
    text_format(&body, "%s]}", last);
    text_append(&body, "", 1);
    send_request("POST", "/kv/batch", fields, body.data);
    text_deinit(&body);
}

#define GET "\"op\":\"get\""
#define CHECK_ABSENT "\"op\":\"check\",\"revision\":0"

static const struct batch_case {
    const char *name;
    const char *members, *last;
    unsigned count;
    int status;
} batch_cases[] = {
    {"gets, in a batch that begins on the event loop", GET, "", 100, 200},
    {"gets, in a batch that is too large for the event loop", GET, "", KEYS, 200},
    {"checks", CHECK_ABSENT, "", KEYS, 412},
    {"checks of a write", CHECK_ABSENT, ",{\"op\":\"delete\",\"key\":\"hot\"}", KEYS, 412},
};

TEST_EACH(batch_reads_its_keys_from_the_disk_together, batch, batch_cases)
{
    send_batch(JSON_FIELD, batch->members, batch->count, batch->last);
    run_jobs_until_readable(asker.fd);

    expect_response(batch->status, "");
    const struct disk_traffic traffic = fault_env_disk_traffic(disk);
    ck_assert_uint_ge(traffic.bytes, batch->count * 4096);
    ck_assert_uint_le(traffic.round_trips, ROUND_TRIPS_MAX);
}

/* Even a request for a read may wait, for example for the file's extents. */
TEST(event_loop_leaves_the_prefetch_to_a_worker)
{
    send_batch(JSON_FIELD, GET, /* count */ 100, "");
    while (atomic_load(&loop->meter.deferred[METER_OP_BATCH]) == 0)
        sleep_us(POLL_US);

    ck_assert_uint_eq(fault_env_disk_traffic(disk).bytes, 0);
    run_jobs_until_readable(asker.fd);
    expect_response(200, "");
}

/* A line of a token file. The hash is the SHA-256 of "one". */
#define TOKEN_FOR_A                                                                                \
    "a read sha256:7692c3ad3540bb803c020b3aee66cd8887123234ea0c6e7143c0add73ff431ed prefix=a/"

/* Otherwise a client could tell from the timing which keys of others exist. */
TEST(keys_outside_the_prefix_of_the_token_are_not_fetched)
{
    struct settings *settings = NULL;
    must_ok(settings_load(service.config, NULL, &settings, NULL));
    must_ok(token_list_parse(varve_slice_str(TOKEN_FOR_A), &settings->tokens, NULL));
    service_set_settings(&service, settings);

    send_batch(JSON_FIELD "Authorization: Bearer one\r\n", GET, /* count */ 1,
               ",{" GET ",\"key\":\"b/600\"},{" GET ",\"key\":\"b/700\"}");
    run_jobs_until_readable(asker.fd);

    expect_response(403, "");
    ck_assert_uint_le(fault_env_disk_traffic(disk).bytes, 2 * 4096); /* the block of a/000 */
}

static const struct command_case {
    const char *name;
    char reply_type;
} command_cases[] = {{"MGET", '*'}, {"EXISTS", ':'}, {"DEL", ':'}};

TEST_EACH(redis_command_reads_its_keys_from_the_disk_together, command, command_cases)
{
    char reply_type = 0;
    struct http_client client;
    struct text request = {0};
    redis_client_open(&client);
    text_format(&request, "*%u\r\n$%zu\r\n%s\r\n", KEYS + 1, strlen(command->name), command->name);
    for (unsigned n = 0; n < KEYS; n++)
        text_format(&request, "$5\r\n%s\r\n", key_of(n));

    ck_assert(http_client_send(&client, request.data, request.bytes));
    run_jobs_until_readable(client.fd);

    ck_assert_int_eq(recv(client.fd, &reply_type, 1, 0), 1);
    ck_assert_int_eq(reply_type, command->reply_type);
    const struct disk_traffic traffic = fault_env_disk_traffic(disk);
    ck_assert_uint_ge(traffic.bytes, KEYS * 4096);
    ck_assert_uint_le(traffic.round_trips, ROUND_TRIPS_MAX);

    http_client_close(&client);
    text_deinit(&request);
}

int main(void)
{
    return suite_run(set_up, service_stop);
}
