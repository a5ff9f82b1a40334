/*
 * Both transport_receive and transport_send continue an unfinished TLS handshake, because the
 * handshake may need to read or to write.
 *
 * After the handshake, GnuTLS's writes always succeed: what the socket does not take is kept in
 * `unsent`. GnuTLS cannot resume a blocked write if it has received a request for a key update in
 * the meantime.
 */
#include "service/net/transport.h"

#include <errno.h>
#include <string.h>
#include <sys/socket.h>

enum varve_status transport_init(struct transport *transport, int fd, struct settings *settings,
                                 struct tls_input *input)
{
    *transport = (struct transport){.fd = fd};
    if (settings->tls == NULL)
        return VARVE_OK;
    transport->settings = settings_ref(settings);
    if (gnutls_init(&transport->tls, GNUTLS_SERVER | GNUTLS_NONBLOCK | GNUTLS_NO_SIGNAL) < 0) {
        transport->tls = NULL;
        return status_raise(VARVE_NO_MEMORY);
    }
    if (gnutls_priority_set_direct(transport->tls, TLS_PRIORITIES, NULL) < 0)
        return status_raise(VARVE_NO_MEMORY);
    gnutls_transport_set_int(transport->tls, fd);
    return tls_use(settings->tls, transport->tls, input);
}

void transport_deinit(struct transport *transport)
{
    if (transport->tls != NULL)
        gnutls_deinit(transport->tls);
    buf_deinit(&transport->unsent);
    settings_unref(transport->settings);
    *transport = (struct transport){.fd = -1};
}

static ssize_t result_of_tls(ssize_t result)
{
    if (result >= 0)
        return result;
    return gnutls_error_is_fatal((int)result) ? TRANSPORT_BROKEN : TRANSPORT_AGAIN;
}

static ssize_t result_of_syscall(ssize_t result)
{
    if (result >= 0)
        return result;
    return errno == EAGAIN || errno == EWOULDBLOCK ? TRANSPORT_AGAIN : TRANSPORT_BROKEN;
}

static ssize_t send_plain(const struct transport *transport, const void *data, size_t size)
{
    ssize_t result = 0;
    do {
        result = send(transport->fd, data, size, MSG_NOSIGNAL);
    } while (result < 0 && errno == EINTR);
    return result_of_syscall(result);
}

/* Sends TLS records for GnuTLS, and keeps in `unsent` what the socket does not take. So it returns
 * `size`, or -1 with the reason in errno. */
static ssize_t push(gnutls_transport_ptr_t context, const void *data, size_t size)
{
    struct transport *transport = context;
    ssize_t result = 0;
    if (transport->unsent.size == 0) /* otherwise older bytes have to go first */
        result = send_plain(transport, data, size);
    const size_t sent = result > 0 ? (size_t)result : 0;
    if (result == TRANSPORT_BROKEN)
        return -1;
    if (buf_append(&transport->unsent, (const uint8_t *)data + sent, size - sent) == VARVE_OK)
        return (ssize_t)size;
    errno = ENOMEM;
    return -1;
}

/* Sends the TLS records that are left over. Returns 0 once all are sent, or else TRANSPORT_AGAIN or
 * TRANSPORT_BROKEN. */
static ssize_t send_unsent(struct transport *transport)
{
    struct buf *unsent = &transport->unsent;
    while (unsent->size > 0) {
        ssize_t sent = send_plain(transport, unsent->data, unsent->size);
        if (sent < 0)
            return sent;
        unsent->size -= (size_t)sent;
        memmove(unsent->data, unsent->data + sent, unsent->size);
    }
    buf_deinit(unsent);
    return 0;
}

/* Returns whether a call of GnuTLS has to be repeated, because it has only read a record without
 * data, such as a warning alert. No client needs many of them, and one that sent them without a
 * pause would keep the event loop for itself. So then `*result` becomes an error. */
static bool should_retry(struct transport *transport, ssize_t *result)
{
    if (*result >= 0 || *result == GNUTLS_E_AGAIN || gnutls_error_is_fatal((int)*result))
        return false;
    if (++transport->warnings <= TRANSPORT_WARNINGS_MAX)
        return true;
    *result = GNUTLS_E_UNEXPECTED_PACKET;
    return false;
}

/* Continues the TLS handshake. Returns 0 once it is done, or else TRANSPORT_AGAIN or
 * TRANSPORT_BROKEN. */
static ssize_t handshake_continue(struct transport *transport)
{
    ssize_t result = 0;
    if (transport->is_established)
        return 0;
    do {
        result = gnutls_handshake(transport->tls);
    } while (should_retry(transport, &result));
    transport->is_established = result == 0;

    /* From now on GnuTLS writes through `push`, which never reports a full socket. */
    if (transport->is_established) {
        gnutls_transport_set_ptr2(transport->tls, gnutls_transport_get_ptr(transport->tls),
                                  transport);
        gnutls_transport_set_push_function(transport->tls, push);
    }

    /* GnuTLS wants to read, but may have left data in the socket, for which no new event would
     * come. */
    if (result == GNUTLS_E_AGAIN && gnutls_record_get_direction(transport->tls) == 0)
        tls_signal_unread(transport->fd);
    return result_of_tls(result);
}

ssize_t transport_receive(struct transport *transport, void *ret_data, size_t size)
{
    ssize_t result = 0;
    if (transport->tls != NULL) {
        result = handshake_continue(transport);
        if (result != 0)
            return result;
        do {
            result = gnutls_record_recv(transport->tls, ret_data, size);
        } while (should_retry(transport, &result));
        return result_of_tls(result);
    }
    do {
        result = recv(transport->fd, ret_data, size, 0);
    } while (result < 0 && errno == EINTR);
    return result_of_syscall(result);
}

ssize_t transport_send(struct transport *transport, const void *data, size_t size)
{
    if (transport->tls == NULL)
        return send_plain(transport, data, size);
    ssize_t result = handshake_continue(transport);
    if (result != 0)
        return result;

    /* After TRANSPORT_AGAIN these bytes are encrypted already, and wait in `unsent`. They count as
     * sent only when all of that has gone out. */
    if (transport->encrypted_bytes == 0) {
        result = gnutls_record_send(transport->tls, data, size);
        if (result < 0)
            return TRANSPORT_BROKEN;
        transport->encrypted_bytes = (size_t)result;
    }
    result = send_unsent(transport);
    if (result != 0)
        return result;
    result = (ssize_t)transport->encrypted_bytes;
    transport->encrypted_bytes = 0;
    return result;
}

void transport_end(struct transport *transport)
{
    if (transport->tls != NULL && transport->is_established)
        (void)gnutls_bye(transport->tls, GNUTLS_SHUT_WR);
}
