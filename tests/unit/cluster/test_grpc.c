/* What the client makes of a server that fails, lies or falls silent. */
#include <netdb.h>
#include <poll.h>
#include <sys/syscall.h>

#include "cluster/etcd/log.h"
#include "os/sync.h"
#include "script.h"
#include "suite.h"

#define NEVER (UINT64_MAX / 2)
#define HEAD_42 varve_slice_str("\x0a\x02\x18\x2a") /* a RangeResponse at revision 42 */

static struct grpc_channel channel;
static struct buf script;
static int server;

static enum varve_status ask_head(uint64_t until_ms)
{
    uint64_t head = 0;
    server = script_attach(&channel, buf_slice(&script));
    enum varve_status status = log_head(&channel, until_ms, &head);
    ck_assert_uint_eq(head, status == VARVE_OK ? 42 : 0);
    return status;
}

TEST(a_response_arrives)
{
    script_message(&script, 4, HEAD_42);
    script_end(&script, "0", "");
    ck_ok(ask_head(NEVER));
}

TEST(a_response_counts_only_with_its_status)
{
    script_message(&script, 4, HEAD_42);
    script_end(&script, "14", "etcdserver: no leader");
    ck_status(ask_head(NEVER), VARVE_IO);
    ck_assert_str_eq(channel.error, "etcdserver: no leader");
}

TEST_LOOP(only_a_trimmed_revision_is_gone, 0, 2)
{
    script_end(&script, "11",
               _i ? "mvcc: required revision has been compacted"
                  : "mvcc: required revision is a future revision");
    ck_status(ask_head(NEVER), _i ? VARVE_HISTORY_GONE : VARVE_IO);
}

TEST_LOOP(a_malformed_response_is_refused, 0, 4)
{
    static const struct {
        uint32_t size;
        const char *bytes;
    } messages[] = {{5, "\x0a\x02\x18\x2a"}, {UINT32_MAX, "x"}, {2, "\x0a\x7f"}, {0, ""}};
    script_message(&script, messages[_i].size, varve_slice_str(messages[_i].bytes));
    script_end(&script, "0", "");
    ck_status(ask_head(NEVER), VARVE_IO);
}

TEST(silence_ends_at_the_deadline)
{
    ck_status(ask_head(monotonic_ms() + 10), VARVE_BUSY);
}

static bool is_asked_again(void *context)
{
    return ++*(int *)context > 2;
}

TEST(silence_can_be_interrupted)
{
    int count = 0;
    channel = (struct grpc_channel){is_asked_again, &count};
    ck_status(ask_head(NEVER), VARVE_CANCELLED);
}

/* Sends another piece of an endless response whenever the client is about to wait. */
static bool send_more(void *context)
{
    static const uint8_t zeros[8192];
    buf_clear(&script);
    script_frame(&script, NGHTTP2_DATA, 0, 1, varve_slice_of(zeros, sizeof zeros));
    must(write(server, script.data, script.size) == (ssize_t)script.size);
    return (*(size_t *)context += sizeof zeros) > 2 * GRPC_UNARY_BYTES_MAX;
}

TEST(an_endless_response_is_cut)
{
    size_t sent = 0;
    channel = (struct grpc_channel){send_more, &sent};
    ck_status(ask_head(NEVER), VARVE_IO);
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
#define PIECES 15u /* 100 ms apart, so together they take longer than SILENCE_MS_MAX */

struct slow_server {
    size_t piece_bytes;
    unsigned sent;
};

/* Sends another piece of a response whenever the client is about to wait. Interrupts the call once
 * all are sent. */
static bool send_slowly(void *context)
{
    static const uint8_t zeros[8192];
    struct slow_server *slow = context;
    if (slow->sent++ == PIECES)
        return true;
    fake_now_ms += 100;
    buf_clear(&script);
    script_frame(&script, NGHTTP2_DATA, 0, 1, varve_slice_of(zeros, slow->piece_bytes));
    must(write(server, script.data, script.size) == (ssize_t)script.size);
    return false;
}

static enum varve_status ask_head_by_fake_clock(void)
{
    fake_now_ms = monotonic_ms();
    const enum varve_status status = ask_head(fake_now_ms + SILENCE_MS_MAX);
    fake_now_ms = 0;
    return status;
}

TEST(a_response_that_keeps_arriving_outlasts_the_deadline)
{
    struct slow_server slow = {.piece_bytes = 8192};
    channel = (struct grpc_channel){send_slowly, &slow};

    const enum varve_status status = ask_head_by_fake_clock();

    ck_status(status, VARVE_CANCELLED); /* by the server's last piece, not by the deadline */
}

TEST(a_trickle_of_bytes_does_not_move_the_deadline)
{
    struct slow_server slow = {.piece_bytes = 1};
    channel = (struct grpc_channel){send_slowly, &slow};

    const enum varve_status status = ask_head_by_fake_clock();

    ck_status(status, VARVE_BUSY);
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

static int listen_at(struct sockaddr_in *host, int backlog)
{
    socklen_t size = sizeof *host;
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    *host = (struct sockaddr_in){.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK)}};
    must(bind(fd, (struct sockaddr *)host, size) == 0 && listen(fd, backlog) == 0);
    must(getsockname(fd, (struct sockaddr *)host, &size) == 0);
    return fd;
}

TEST(a_slow_name_server_and_a_silent_address_leave_time_for_the_next)
{
    static const struct grpc_address address = {.authority = "etcd:2379"};
    int silent = listen_at(&hosts[0], 0), filler = socket(AF_INET, SOCK_STREAM, 0);
    must(connect(filler, (struct sockaddr *)&hosts[0], sizeof hosts[0]) == 0);
    server = listen_at(&hosts[1], SOMAXCONN);
    struct grpc_sockets sockets = {0};
    ck_assert_ptr_null(grpc_resolve(&address, &sockets));
    enum varve_status status = VARVE_BUSY;
    for (int i = 0; i < 50 && status == VARVE_BUSY; i++) /* a busy machine may need longer */
        status = grpc_connect(&channel, &address, &sockets, NULL, CONNECT_MS);
    ck_status(status, VARVE_OK);
    close(filler);
    close(silent);
}

TEST(addresses)
{
    static const char *const refused[] = {
        "",           "etcd:2379",      "http://etcd",  "http://:2379",
        "http://e:0", "http://e:65536", "http://e:1/x", "http://u:p@e:1",
        "ftp://e:1",  "http://[::1:1"};
    struct grpc_address address;
    for (size_t i = 0; i < COUNT_OF(refused); i++)
        ck_assert_msg(!grpc_address_parse(varve_slice_str(refused[i]), &address), "%s", refused[i]);
    ck_assert(grpc_address_parse(varve_slice_str("https://[::1]:2379/"), &address));
    ck_assert(address.has_tls);
    ck_assert_str_eq(address.host, "::1");
    ck_assert_str_eq(address.port, "2379");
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
