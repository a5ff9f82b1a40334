/* TLS connections whose clients misbehave. A pre-shared key stands in for the certificate. */
#include "service/net/transport.h"

#include <sys/socket.h>
#include <unistd.h>

#include "support.h"

#define TLS_1_2 "NORMAL:-VERS-ALL:+VERS-TLS1.2:+ECDHE-PSK"
#define TLS_1_3 "NORMAL:-VERS-ALL:+VERS-TLS1.3:+ECDHE-PSK"
#define REPLY_BYTES (2u << 20) /* more than a socket holds */

static unsigned char secret[16] = "a key for tests";

static int secret_get(gnutls_session_t session, const char *user, gnutls_datum_t *ret_key)
{
    *ret_key = (gnutls_datum_t){.data = gnutls_malloc(sizeof secret), .size = sizeof secret};
    memcpy(ret_key->data, secret, sizeof secret);
    return 0;
}

static gnutls_session_t session_make(unsigned side, int fd, const char *priorities,
                                     void *credentials)
{
    gnutls_session_t session = NULL;
    ck_assert_int_eq(gnutls_init(&session, side | GNUTLS_NONBLOCK | GNUTLS_NO_TICKETS), 0);
    ck_assert_int_eq(gnutls_priority_set_direct(session, priorities, NULL), 0);
    ck_assert_int_eq(gnutls_credentials_set(session, GNUTLS_CRD_PSK, credentials), 0);
    gnutls_transport_set_int(session, fd);
    return session;
}

static gnutls_psk_server_credentials_t server_keys;
static gnutls_psk_client_credentials_t client_keys;
static int fds[2];
static struct transport server;
static gnutls_session_t client;

static void open_both(const char *priorities)
{
    const gnutls_datum_t key = {.data = secret, .size = sizeof secret};
    ck_assert_int_eq(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, fds), 0);
    ck_assert_int_eq(gnutls_psk_allocate_server_credentials(&server_keys), 0);
    ck_assert_int_eq(gnutls_psk_allocate_client_credentials(&client_keys), 0);
    gnutls_psk_set_server_credentials_function(server_keys, secret_get);
    ck_assert_int_eq(gnutls_psk_set_client_credentials(client_keys, "u", &key, GNUTLS_PSK_KEY_RAW),
                     0);
    server = (struct transport){
        .fd = fds[0], .tls = session_make(GNUTLS_SERVER, fds[0], priorities, server_keys)};
    client = session_make(GNUTLS_CLIENT, fds[1], priorities, client_keys);
}

static void shake_hands(void)
{
    uint8_t byte = 0;
    for (int result = GNUTLS_E_AGAIN; result != 0;) {
        result = gnutls_handshake(client);
        ck_assert(result == 0 || result == GNUTLS_E_AGAIN);
        ck_assert_int_eq(transport_receive(&server, &byte, 1), TRANSPORT_AGAIN);
    }
}

static void close_both(void)
{
    transport_deinit(&server);
    gnutls_deinit(client);
    gnutls_psk_free_server_credentials(server_keys);
    gnutls_psk_free_client_credentials(client_keys);
    close(fds[0]);
    close(fds[1]);
}

/* Sends from `*at` until the reply is complete or the socket is full. */
static void send_some(const uint8_t *reply, size_t *at)
{
    ssize_t size = 0;
    while (*at < REPLY_BYTES &&
           (size = transport_send(&server, reply + *at, REPLY_BYTES - *at)) > 0)
        *at += (size_t)size;
    ck_assert_int_ne(size, TRANSPORT_BROKEN);
}

TEST(key_update_during_a_blocked_send_does_not_damage_the_reply)
{
    static uint8_t reply[REPLY_BYTES], got[REPLY_BYTES];
    open_both(TLS_1_3);
    shake_hands();
    size_t sent = 0, received = 0;
    for (size_t i = 0; i < REPLY_BYTES; i++)
        reply[i] = (uint8_t)(i % 251); /* a prime period shows misplaced blocks */
    send_some(reply, &sent);
    ck_assert_uint_lt(sent, REPLY_BYTES); /* the socket is full */

    /* The client asks the server to change its keys too, and the server reads that request. */
    ck_assert_int_eq(gnutls_session_key_update(client, GNUTLS_KU_PEER), 0);
    ck_assert_int_eq(transport_receive(&server, got, 1), TRANSPORT_AGAIN);

    while (received < REPLY_BYTES) {
        send_some(reply, &sent);
        ssize_t size = gnutls_record_recv(client, got + received, REPLY_BYTES - received);
        ck_assert(size > 0 || size == GNUTLS_E_AGAIN);
        received += size > 0 ? (size_t)size : 0;
    }
    ck_assert(memcmp(got, reply, REPLY_BYTES) == 0);
    close_both();
}

/* Checks that the server tolerates TRANSPORT_WARNINGS_MAX alerts, and breaks off at the next. */
static void expect_alert_to_be_tolerated_up_to_the_limit(unsigned sent_so_far)
{
    uint8_t byte = 0;
    ck_assert_int_eq(transport_receive(&server, &byte, 1),
                     sent_so_far <= TRANSPORT_WARNINGS_MAX ? TRANSPORT_AGAIN : TRANSPORT_BROKEN);
}

/* Otherwise a client could keep an event loop busy for as long as it sends alerts. */
TEST(too_many_warning_alerts_during_the_handshake_break_the_connection)
{
    /* A TLS record: the type "alert", the version 1.2, and the length of what follows. */
    static const uint8_t alert[] = {21, 3, 3, 0, 2, GNUTLS_AL_WARNING, GNUTLS_A_NO_RENEGOTIATION};
    open_both(TLS_1_2);
    ck_assert_int_eq(gnutls_handshake(client), GNUTLS_E_AGAIN); /* sends the hello */

    for (unsigned sent = 1; sent <= TRANSPORT_WARNINGS_MAX + 1; sent++) {
        ck_assert_int_eq(send(fds[1], alert, sizeof alert, 0), sizeof alert);
        expect_alert_to_be_tolerated_up_to_the_limit(sent);
    }
    close_both();
}

TEST(too_many_warning_alerts_after_the_handshake_break_the_connection)
{
    open_both(TLS_1_2);
    shake_hands();

    for (unsigned sent = 1; sent <= TRANSPORT_WARNINGS_MAX + 1; sent++) {
        ck_assert_int_eq(gnutls_alert_send(client, GNUTLS_AL_WARNING, GNUTLS_A_NO_RENEGOTIATION),
                         0);
        expect_alert_to_be_tolerated_up_to_the_limit(sent);
    }
    close_both();
}
