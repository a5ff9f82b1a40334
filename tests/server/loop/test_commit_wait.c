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

int main(void)
{
    return suite_run(service_start, service_stop);
}
