/* What the client makes of a server that fails, lies or falls silent. */
#include <netdb.h>
#include <poll.h>
#include <sys/syscall.h>

#include "cluster/etcd/replicated_log.h"
#include "os/clock.h"
#include "script.h"
#include "suite.h"

#define NO_DEADLINE (UINT64_MAX / 2)
#define RESPONSE_AT_42 "\x0a\x02\x18\x2a" /* a RangeResponse at revision 42 */

static struct grpc_channel channel;
static struct buf script; /* what the server sends; each test starts after the response's header */
static int server;        /* the server's socket */
static uint64_t revision; /* the result of ask_for_revision */

/* Asks a server that has sent `script` for its revision. Checks that a failure yields none. */
static enum varve_status ask_for_revision(uint64_t until_ms)
{
    revision = 0;
    server = script_attach(&channel, buf_slice(&script));
    const enum varve_status status = replicated_log_head(&channel, until_ms, &revision);
    ck_assert(status == VARVE_OK || revision == 0);
    return status;
}

TEST(a_complete_response_yields_its_revision)
{
    script_message(&script, strlen(RESPONSE_AT_42), varve_slice_str(RESPONSE_AT_42));
    script_end(&script, SCRIPT_OK, "");

    ck_ok(ask_for_revision(NO_DEADLINE));

    ck_assert_uint_eq(revision, 42);
}

TEST(a_valid_message_that_is_followed_by_an_error_status_fails_the_call)
{
    script_message(&script, strlen(RESPONSE_AT_42), varve_slice_str(RESPONSE_AT_42));
    script_end(&script, SCRIPT_UNAVAILABLE, "etcdserver: no leader");

    ck_status(ask_for_revision(NO_DEADLINE), VARVE_IO);

    ck_assert_str_eq(channel.error, "etcdserver: no leader");
}

static const struct range_error {
    const char *name, *reason;
    enum varve_status status;
} range_errors[] = {
    {"future revision", "mvcc: required revision is a future revision", VARVE_IO},
    {"trimmed revision", "mvcc: required revision has been compacted", VARVE_HISTORY_GONE},
};

/* etcd has one status code for a future and for a trimmed revision, so its text must decide. */
TEST_EACH(only_a_trimmed_revision_is_reported_as_gone, error, range_errors)
{
    script_end(&script, SCRIPT_OUT_OF_RANGE, error->reason);

    ck_status(ask_for_revision(NO_DEADLINE), error->status);
}

static const struct malformed_message {
    const char *name;
    uint32_t claimed_size;
    const char *bytes;
} malformed_messages[] = {
    {"a byte shorter than it claims", sizeof RESPONSE_AT_42, RESPONSE_AT_42},
    {"claims 4 GiB", UINT32_MAX, "x"},
    {"a field that is longer than the message", 2, "\x0a\x7f"},
    {"empty, so without etcd's header", 0, ""},
};

TEST_EACH(a_malformed_response_is_refused, message, malformed_messages)
{
    script_message(&script, message->claimed_size, varve_slice_str(message->bytes));
    script_end(&script, SCRIPT_OK, "");

    ck_status(ask_for_revision(NO_DEADLINE), VARVE_IO);
}

TEST(a_call_to_a_silent_server_fails_as_busy_at_its_deadline)
{
    const uint64_t soon_ms = monotonic_ms() + 10;

    ck_status(ask_for_revision(soon_ms), VARVE_BUSY);

    ck_assert_int_eq(channel.cause, GRPC_CAUSE_TIMEOUT);
}

static bool interrupt_at_the_third_check(void *checks)
{
    return ++*(int *)checks >= 3;
}

TEST(a_call_to_a_silent_server_can_be_interrupted)
{
    int checks = 0;
    channel =
        (struct grpc_channel){.is_interrupted = interrupt_at_the_third_check, .context = &checks};

    ck_status(ask_for_revision(NO_DEADLINE), VARVE_CANCELLED);
}

#define PIECE_BYTES_MAX 8192u

/* Makes the server send so many more bytes of its response. */
static void server_sends_zeros(size_t bytes)
{
    static const uint8_t zeros[PIECE_BYTES_MAX];
    buf_clear(&script);
    script_data(&script, varve_slice_of(zeros, bytes));
    must(write(server, script.data, script.size) == (ssize_t)script.size);
}

/* Sends another piece of an endless response whenever the client is about to wait. Interrupts a
 * client that has taken twice its limit. */
static bool send_endlessly(void *sent_bytes)
{
    server_sends_zeros(PIECE_BYTES_MAX);
    return (*(size_t *)sent_bytes += PIECE_BYTES_MAX) > 2 * GRPC_UNARY_BYTES_MAX;
}

/* The client calls is_interrupted before each wait, which lets the test act as the server. */
TEST(an_endless_response_is_refused_as_too_large)
{
    size_t sent_bytes = 0;
    channel = (struct grpc_channel){.is_interrupted = send_endlessly, .context = &sent_bytes};

    ck_status(ask_for_revision(NO_DEADLINE), VARVE_IO);

    ck_assert_str_eq(channel.error, "a response is too large");
}

/* The clock of this program: it stands still at this time, unless that is 0. */
static uint64_t fake_now_ms;

int clock_gettime(clockid_t clock, struct timespec *ret_time)
{
    if (fake_now_ms == 0)
        return (int)syscall(SYS_clock_gettime, clock, ret_time);
    *ret_time =
        (struct timespec){(time_t)(fake_now_ms / 1000), (long)(fake_now_ms % 1000) * 1000000};
    return 0;
}

#define SILENCE_MS_MAX 1000u
#define PIECE_INTERVAL_MS 100u
#define PIECES 15u /* together they take longer than SILENCE_MS_MAX */

struct slow_server {
    size_t piece_bytes;
    unsigned sent;
};

/* Sends another piece of a response whenever the client is about to wait. Interrupts the call once
 * all are sent. */
static bool send_slowly(void *context)
{
    struct slow_server *slow = context;
    if (slow->sent++ == PIECES)
        return true;
    fake_now_ms += PIECE_INTERVAL_MS;
    server_sends_zeros(slow->piece_bytes);
    return false;
}

static enum varve_status ask_with_deadline_on_fake_clock(void)
{
    fake_now_ms = monotonic_ms();
    const enum varve_status status = ask_for_revision(fake_now_ms + SILENCE_MS_MAX);
    fake_now_ms = 0;
    return status;
}

/* The deadline moves on while at least 8 KB arrive in a second. The server sends a piece every
 * 100 ms, for longer than the deadline, and then interrupts the call. */
TEST(a_response_that_keeps_arriving_outlasts_the_deadline)
{
    struct slow_server slow = {.piece_bytes = 8192};
    channel = (struct grpc_channel){.is_interrupted = send_slowly, .context = &slow};

    const enum varve_status status = ask_with_deadline_on_fake_clock();

    ck_status(status, VARVE_CANCELLED); /* by the server's last piece, not by the deadline */
}

/* A byte every 100 ms is far below the 8 KB a second that move the deadline. */
TEST(a_trickle_of_bytes_does_not_move_the_deadline)
{
    struct slow_server slow = {.piece_bytes = 1};
    channel = (struct grpc_channel){.is_interrupted = send_slowly, .context = &slow};

    const enum varve_status status = ask_with_deadline_on_fake_clock();

    ck_status(status, VARVE_BUSY); /* the deadline has passed */
}

/* The name server of this program: it is slow, and every name has the two `hosts`. */
#define CONNECT_MS 20
static struct sockaddr_in hosts[2];

int getaddrinfo(const char *name, const char *port, const struct addrinfo *hints,
                struct addrinfo **ret_found)
{
    static struct addrinfo found[2];
    for (size_t i = 0; i < 2; i++)
        found[i] = (struct addrinfo){.ai_family = AF_INET,
                                     .ai_addr = (struct sockaddr *)&hosts[i],
                                     .ai_addrlen = sizeof hosts[i],
                                     .ai_next = i == 0 ? &found[1] : NULL};
    poll(NULL, 0, 2 * CONNECT_MS);
    *ret_found = found;
    return 0;
}

void freeaddrinfo(struct addrinfo *found)
{
}

/* Binds a socket to a free port of the loopback interface, and stores that address in `host`. */
static int bind_to_free_port(struct sockaddr_in *host)
{
    socklen_t size = sizeof *host;
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    *host = (struct sockaddr_in){.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK)}};
    must(bind(fd, (struct sockaddr *)host, size) == 0);
    must(getsockname(fd, (struct sockaddr *)host, &size) == 0);
    return fd;
}

static int listen_at(struct sockaddr_in *host, int backlog)
{
    const int fd = bind_to_free_port(host);
    must(listen(fd, backlog) == 0);
    return fd;
}

/* Each address of a host gets the whole timeout. The name server of this program takes twice that
 * time, and then returns both `hosts`. */
TEST(a_slow_name_server_and_a_silent_address_leave_time_for_the_next_address)
{
    /* The first address does not respond, because another connection fills its backlog. */
    static const struct url address = {.authority = "etcd:2379"};
    const int silent = listen_at(&hosts[0], /* backlog */ 0);
    const int filler = socket(AF_INET, SOCK_STREAM, 0);
    must(connect(filler, (struct sockaddr *)&hosts[0], sizeof hosts[0]) == 0);
    server = listen_at(&hosts[1], SOMAXCONN);

    struct grpc_sockets sockets = {0};
    ck_assert_ptr_null(grpc_resolve(&address, &sockets)); /* NULL: no error */
    enum varve_status status = VARVE_BUSY;
    for (int i = 0; i < 50 && status == VARVE_BUSY; i++) /* a busy machine may need longer */
        status = grpc_connect(&channel, &address, &sockets, NULL, CONNECT_MS);

    ck_ok(status);
    close(filler);
    close(silent);
}

/* The watchdog restarts a member whose port refuses connections, but not after other failures. */
TEST(cause_is_that_of_the_last_failure)
{
    /* The socket holds a port, but doesn't listen. */
    static const struct url address = {.authority = "etcd:2379"};
    server = bind_to_free_port(&hosts[0]);
    struct grpc_sockets sockets = {.count = 1, .at[0].size = sizeof hosts[0]};
    memcpy(&sockets.at[0].address, &hosts[0], sizeof hosts[0]);

    ck_status(grpc_connect(&channel, &address, &sockets, NULL, NO_DEADLINE), VARVE_IO);
    ck_assert_int_eq(channel.cause, GRPC_CAUSE_REFUSED);

    ck_status(replicated_log_head(&channel, NO_DEADLINE, &revision), VARVE_IO); /* not connected */
    ck_assert_int_eq(channel.cause, GRPC_CAUSE_OTHER);
}

TEST(an_address_must_have_exactly_an_http_scheme_a_host_and_a_valid_port)
{
    static const char *const refused[] = {
        "",           "etcd:2379",      "http://etcd",  "http://:2379",
        "http://e:0", "http://e:65536", "http://e:1/x", "http://u:p@e:1",
        "ftp://e:1",  "http://[::1:1",  "http://e:1//"};
    struct url address;

    for (size_t i = 0; i < COUNT_OF(refused); i++)
        ck_assert_msg(!grpc_address_parse(varve_slice_str(refused[i]), &address), "%s", refused[i]);
}

TEST(an_https_address_with_an_ipv6_host_is_split_into_its_parts)
{
    struct url address;

    ck_assert(grpc_address_parse(varve_slice_str("https://[::1]:2379/"), &address));

    ck_assert(address.has_tls);
    ck_assert_str_eq(address.host, "::1");
    ck_assert_uint_eq(address.port, 2379);
    ck_assert_str_eq(address.authority, "[::1]:2379");
}

static void setup(void)
{
    channel = (struct grpc_channel){0};
    server = -1;
    script_begin(&script);
}

static void teardown(void)
{
    grpc_close(&channel);
    buf_deinit(&script);
    if (server >= 0)
        close(server);
}

int main(void)
{
    return suite_run(setup, teardown);
}
