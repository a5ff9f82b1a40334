/*
 * Slow commits, and clients that disconnect before their commit ends: how connections wait for the
 * store (service/http/mhd.c).
 */
#include "one_loop.h"
#include "os/clock.h"
#include "suite.h"

static const struct fault_rule first_wal_sync = {
    .operations = FAULT_SYNC, .pattern = "*.wal", .nth_call = 1};

/* The loop suspends a connection whose commit lasts for many iterations, and has to resume it. */
TEST(client_gets_its_response_after_a_slow_commit)
{
    block_disk(first_wal_sync);
    send_request("PUT", "/kv/late", RAW_FIELD, "steam");
    wait_until_a_disk_call_hangs();

    let_loop_iterate(ITERATIONS_UNTIL_SUSPENDED);
    unblock_disk();

    expect_committed_at(FIRST_UNUSED_REVISION);
}

/* The commit's result arrives when its connection is gone, and must not reach a later client. */
TEST(commit_completes_after_its_client_has_disconnected)
{
    const unsigned abandoned_revision = FIRST_UNUSED_REVISION;
    block_disk(first_wal_sync);
    send_request("PUT", "/kv/abandoned", RAW_FIELD, "steam");
    wait_until_a_disk_call_hangs();

    reset_connection(&asker);
    while (atomic_load(&service.connections) > 1) /* the other client stays connected */
        sleep_us(POLL_US);
    ck_assert(other_client_is_served());
    unblock_disk();

    /* A new client gets the responses to its own three writes. */
    client_open(&asker, loop_address);
    for (unsigned later = 1; later <= 3; later++) {
        send_request("PUT", "/kv/next", RAW_FIELD, "steam");
        expect_committed_at(abandoned_revision + later);
    }
    ck_assert(is_stored("abandoned", "steam"));
}

static const struct kind_of_write {
    const char *name;
    const char *method, *target, *fields, *body;
} writes_of_1[] = {
    {"raw put", "PUT", "/raw/k", RAW_FIELD, "1"},
    {"put in JSON", "PUT", "/kv/k", JSON_FIELD, "{\"value\":\"MQ==\"}"},
    {"batch that only puts", "POST", "/kv/batch", JSON_FIELD,
     "{\"ops\":[{\"op\":\"put\",\"key\":\"k\",\"value\":\"MQ==\"}]}"},
    {"batch in lines", "POST", "/kv/batch", "Content-Type: application/x-ndjson\r\n",
     "{\"op\":\"put\",\"key\":\"k\",\"value\":\"MQ==\"}\n"},
    {"batch that reads", "POST", "/kv/batch", JSON_FIELD,
     "{\"ops\":[{\"op\":\"add\",\"key\":\"k\"}]}"},
};

/* On a crowded server a write needs a permit, and asks for it only when it is ready to commit.
 * After the wait it starts again, so it must still have its input. */
TEST_EACH(write_that_has_waited_for_a_permit_commits, write, writes_of_1)
{
    struct quotas *quotas = &service.quotas;
    struct reservation all_permits = {0};
    atomic_store(&service.uncrowded_connections, 0);
    quota_set(quotas, RESOURCE_WRITES, "", &all_permits, quotas_limit(quotas, RESOURCE_WRITES));
    send_request(write->method, write->target, write->fields, write->body);
    while (!quota_has_waiters(quotas, RESOURCE_WRITES))
        (void)try_run_worker_job();

    quota_reduce(quotas, RESOURCE_WRITES, &all_permits, 0);
    while (!is_stored("k", "1"))
        (void)try_run_worker_job();

    expect_response(200, "");
}

int main(void)
{
    return suite_run(service_start, service_stop);
}
