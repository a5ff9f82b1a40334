/*
 * Tests when a stream is cancelled, with times that the test chooses. The connection has no socket,
 * so its client counts as having received all of `sent_bytes`.
 */
#include "service/net/connection_state.h"

#include <sys/socket.h>
#include <unistd.h>

#include "support.h"

#define IDLE_MS 200u
#define MIN_RATE 1000u /* one byte per millisecond */

static const struct service_config config = {
    .stream_timeout_ms = 3600000,
    .stream_idle_ms = IDLE_MS,
    .body_min_rate = MIN_RATE,
};
static struct connection connection;
static uint64_t now_ms;

/* Lets time pass, in which the client receives bytes, and checks the stream. */
static enum cancel_reason check_after_ms_and_bytes(uint64_t passed_ms, uint64_t bytes)
{
    now_ms += passed_ms;
    connection.sent_bytes += bytes;
    return connection_check_work(&connection, &config, now_ms, &(struct shortage){0});
}

static void begin_stream(void)
{
    static _Atomic int cancel;
    connection = (struct connection){.fd = -1, .cancel = &cancel};
    connection_enter(&connection, CONNECTION_STREAM, now_ms);
    ck_assert_int_eq(check_after_ms_and_bytes(1, 0), CANCEL_NONE);
}

/* The minimum rate is one byte per millisecond. A late check must credit all bytes since the
 * last one, even if it comes long after the idle timeout. */
TEST(client_at_the_minimum_rate_stays_however_late_the_checks_are)
{
    const uint64_t intervals_ms[] = {IDLE_MS / 2, CONNECTION_CHECK_MS, 100 * IDLE_MS};
    for (size_t i = 0; i < COUNT_OF(intervals_ms); i++) {
        begin_stream();

        for (int check = 0; check < 10; check++)
            ck_assert_int_eq(check_after_ms_and_bytes(intervals_ms[i], intervals_ms[i]),
                             CANCEL_NONE);

        /* A client that then receives nothing is still detected. */
        ck_assert_int_eq(check_after_ms_and_bytes(IDLE_MS + 1, 0), CANCEL_STUCK);
    }
}

/* A stream is cancelled when its client lags more than IDLE_MS behind the minimum rate. */
TEST(burst_puts_a_slow_client_ahead_by_at_most_the_idle_time)
{
    begin_stream();
    ck_assert_int_eq(check_after_ms_and_bytes(1, 1u << 30), CANCEL_NONE); /* a burst of 1 GiB */

    /* Each check adds IDLE_MS / 2 to the lag. Four take it from -IDLE_MS to just IDLE_MS. */
    for (int check = 0; check < 4; check++)
        ck_assert_int_eq(check_after_ms_and_bytes(IDLE_MS / 2 + 1, 1), CANCEL_NONE);
    ck_assert_int_eq(check_after_ms_and_bytes(IDLE_MS / 2 + 1, 1), CANCEL_SLOW);
}

/* The client sends 64 KiB and then nothing. No byte is credited to its body, and there is no
 * grace time, so any time that counts against it makes it too slow. But the time in which its
 * bytes wait in the socket is the server's fault. */
TEST(an_upload_is_not_cut_off_for_what_the_server_has_not_read)
{
    static char bytes[64u << 10]; /* more than BACKLOG_BYTES in net/connection_state.c */
    const struct service_config limits = {.request_timeout_ms = 60000, .body_min_rate = MIN_RATE};
    const struct shortage none = {0};
    int fds[2];
    ck_assert_int_eq(socketpair(AF_UNIX, SOCK_STREAM, 0, fds), 0);
    connection = (struct connection){.fd = fds[0]};
    connection_enter(&connection, CONNECTION_BODY, /* now_ms */ 0);

    ck_assert_int_eq(write(fds[1], bytes, sizeof bytes), sizeof bytes);
    for (uint64_t at_ms = 1000; at_ms < 5000; at_ms += 1000)
        ck_assert_int_eq(connection_check(&connection, &limits, at_ms, &none), CONNECTION_STAYS);

    /* TCP may keep the client waiting until the last byte has been read. */
    ck_assert_int_eq(recv(fds[0], bytes, sizeof bytes - 1, MSG_WAITALL), sizeof bytes - 1);
    for (uint64_t at_ms = 5000; at_ms <= 8000; at_ms += 1000)
        ck_assert_int_eq(connection_check(&connection, &limits, at_ms, &none), CONNECTION_STAYS);

    /* Once the socket is empty, the client's time runs, and a second of silence is too long. */
    ck_assert_int_eq(read(fds[0], bytes, 1), 1);
    ck_assert_int_eq(connection_check(&connection, &limits, 8000, &none), CONNECTION_STAYS);
    ck_assert_int_eq(connection_check(&connection, &limits, 9000, &none), CONNECTION_OVERDUE);
    close(fds[0]);
    close(fds[1]);
}

/* `printf 'INCR n' | nc` closes its sending side at once, and still expects the reply. */
TEST(half_close_cancels_long_work_but_not_a_short_command_that_waits_for_other_writes)
{
    static _Atomic int cancel;
    const uint64_t long_wait_ms = 5000; /* HALF_CLOSED_WORK_MS is a second */
    int fds[2];
    ck_assert_int_eq(socketpair(AF_UNIX, SOCK_STREAM, 0, fds), 0);
    ck_assert_int_eq(shutdown(fds[1], SHUT_WR), 0);
    connection = (struct connection){.fd = fds[0], .cancel = &cancel};
    connection_enter(&connection, CONNECTION_WORK, now_ms);

    ck_assert_int_eq(check_after_ms_and_bytes(long_wait_ms, 0), CANCEL_CLIENT_GONE);
    connection.is_short = true;
    ck_assert_int_eq(check_after_ms_and_bytes(long_wait_ms, 0), CANCEL_NONE);

    close(fds[0]);
    close(fds[1]);
}
