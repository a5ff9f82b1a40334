/* Both transport_receive and transport_send continue an unfinished TLS handshake, because the
 * handshake may need to read or to write. */
#include "service/transport.h"

#include <errno.h>
#include <sys/socket.h>

enum varve_status transport_init(struct transport *transport, int fd, struct settings *settings)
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
    return tls_use(settings->tls, transport->tls);
}

void transport_deinit(struct transport *transport)
{
    if (transport->tls != NULL)
        gnutls_deinit(transport->tls);
    settings_unref(transport->settings);
    *transport = (struct transport){.fd = -1};
}

static ssize_t result_of_tls(ssize_t result)
{
    if (result >= 0)
        return result;
    return gnutls_error_is_fatal((int)result) ? TRANSPORT_BROKEN : TRANSPORT_AGAIN;
}

static ssize_t result_of_call(ssize_t result)
{
    if (result >= 0)
        return result;
    return errno == EAGAIN || errno == EWOULDBLOCK ? TRANSPORT_AGAIN : TRANSPORT_BROKEN;
}

/* Continues the handshake, and returns 0 once it is done. Warning alerts from the client do not
 * abort the handshake. */
static ssize_t greet(struct transport *transport)
{
    int result = GNUTLS_E_WARNING_ALERT_RECEIVED;
    while (result == GNUTLS_E_WARNING_ALERT_RECEIVED || result == GNUTLS_E_INTERRUPTED)
        result = transport->has_greeted ? 0 : gnutls_handshake(transport->tls);
    transport->has_greeted = result == 0;
    if (result == GNUTLS_E_AGAIN && gnutls_record_get_direction(transport->tls) == 0)
        tls_signal_unread(transport->tls);
    return result_of_tls(result);
}

ssize_t transport_receive(struct transport *transport, void *ret_data, size_t size)
{
    ssize_t result = 0;
    if (transport->tls != NULL) {
        result = greet(transport);
        if (result != 0)
            return result;
        do {
            result = gnutls_record_recv(transport->tls, ret_data, size);
        } while (result < 0 && result != GNUTLS_E_AGAIN && !gnutls_error_is_fatal((int)result));
        return result_of_tls(result);
    }
    do {
        result = recv(transport->fd, ret_data, size, 0);
    } while (result < 0 && errno == EINTR);
    return result_of_call(result);
}

ssize_t transport_send(struct transport *transport, const void *data, size_t size)
{
    ssize_t result = 0;
    if (transport->tls != NULL) {
        result = greet(transport);
        if (result != 0)
            return result;
        do {
            result = transport->is_sending ? gnutls_record_send(transport->tls, NULL, 0)
                                           : gnutls_record_send(transport->tls, data, size);
            transport->is_sending = result == GNUTLS_E_AGAIN || result == GNUTLS_E_INTERRUPTED;
        } while (result == GNUTLS_E_INTERRUPTED);
        return result_of_tls(result);
    }
    do {
        result = send(transport->fd, data, size, MSG_NOSIGNAL);
    } while (result < 0 && errno == EINTR);
    return result_of_call(result);
}

void transport_end(struct transport *transport)
{
    if (transport->tls != NULL && transport->has_greeted)
        (void)gnutls_bye(transport->tls, GNUTLS_SHUT_WR);
}
