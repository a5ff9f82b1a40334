/*
 * Slow commits, and clients that disconnect before their commit ends: how connections wait for the
 * store (service/http/daemon.c).
 */
#include <stdio.h>
#include <sys/socket.h>

#include "must.h"
#include "one_loop.h"
#include "os/sync.h"
#include "suite.h"

/* Starts a PUT whose commit blocks in its sync. */
static void begin_blocked_put(const char *target)
{
    static const struct fault_rule stuck = {
        .operations = FAULT_SYNC, .pattern = "*.wal", .nth_call = 1, .hook = wait_for_disk};
    atomic_store(&disk_was_accessed, false);
    atomic_store(&disk_is_blocked, true);
    fault_env_set_rule(disk, &stuck);
    send_request("PUT", target, RAW_FIELD, "steam");
    while (!atomic_load(&disk_was_accessed))
        sleep_us(500);
}

/* The commit lasts more than LINGER_ITERATIONS iterations of the event loop, so the loop suspends
 * the connection. The client must still get its response. */
TEST(slow_commit_is_answered)
{
    begin_blocked_put("/kv/late");
    for (unsigned i = 0; i < 100; i++)
        ask_for_other(NULL);
    ck_assert_uint_eq(others_answered, 100);
    atomic_store(&disk_is_blocked, false);
    expect_response(200, "\"revision\":4");
}

TEST(client_disconnects_during_its_commit)
{
    const struct linger at_once = {.l_onoff = 1};
    begin_blocked_put("/kv/left");
    must(setsockopt(asker.fd, SOL_SOCKET, SO_LINGER, &at_once, sizeof at_once) == 0);
    http_client_close(&asker);
    while (atomic_load(&service.connections) > 1)
        sleep_us(500);
    ask_for_other(NULL);
    ck_assert_uint_eq(others_answered, 1);
    atomic_store(&disk_is_blocked, false);
    client_open(&asker, loop_address);
    for (int revision = 5; revision < 8; revision++) {
        char part[32];
        snprintf(part, sizeof part, "\"revision\":%d", revision);
        send_request("PUT", "/kv/next", RAW_FIELD, "steam");
        expect_response(200, part);
    }
    ck_assert(is_stored("left", "steam"));
}

int main(void)
{
    return suite_run(service_start, service_stop);
}
