/*
 * MHD_start_daemon requires a certificate, so the PEM texts of the certificate and key are kept for
 * it. The certificate that clients see is set for each connection, so that it can change without a
 * restart.
 */
#include "service/config/tls.h"

#include <arpa/inet.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#include <gnutls/crypto.h>
#include <gnutls/x509.h>

#include "base/buf.h"
#include "base/hash.h"
#include "os/env.h"
#include "os/mutex.h"
#include "os/secret_file.h"
#include "service/config/limits.h"

#define TICKET_KEY_BYTES 64u /* GnuTLS requires this size */
#define TICKET_KEY_S 3600

struct tls {
    _Atomic size_t references;
    gnutls_certificate_credentials_t credentials;
    struct buf certificate, key; /* contents of the files, with a NUL at the end */
    time_t expires_at;

    struct mutex lock; /* a leaf lock */
    uint8_t ticket_key[TICKET_KEY_BYTES] GUARDED;
    uint64_t ticket_key_until_ms GUARDED; /* uptime; 0: there is no key yet */
};

static enum varve_status read_text(const char *path, enum secret_file_rule rule, struct buf *text,
                                   struct varve_error *ret_error)
{
    RETURN_UNLESS_OK(secret_file_read(path, rule, LIMIT_CERTIFICATE_FILE_BYTES, text, ret_error));
    if (buf_append_byte(text, 0) != VARVE_OK)
        return error_no_memory(ret_error);
    return VARVE_OK;
}

static gnutls_datum_t datum_of(const struct buf *text)
{
    return (gnutls_datum_t){.data = text->data, .size = (unsigned)text->size - 1};
}

/* Parses the private key, and adds it to the credentials together with `chain`. Returns a GnuTLS
 * result code, which is negative on failure. */
static int add_key(struct tls *tls, gnutls_x509_crt_t *chain, unsigned count)
{
    gnutls_datum_t text = datum_of(&tls->key);
    gnutls_x509_privkey_t key = NULL;
    int result = gnutls_x509_privkey_init(&key);
    if (result < 0)
        return result;
    result = gnutls_x509_privkey_import2(key, &text, GNUTLS_X509_FMT_PEM, NULL, 0);
    if (result >= 0)
        result = gnutls_certificate_set_x509_key(tls->credentials, chain, (int)count, key);
    gnutls_x509_privkey_deinit(key);
    return result;
}

/* Creates `tls->credentials` from the PEM texts of the certificate chain and the key, and sets
 * `expires_at`. Returns a GnuTLS result code. The chain and the key are imported separately:
 * gnutls_certificate_set_x509_key_mem2 would do both, but leaks memory if a certificate is
 * malformed. */
static int make_credentials(struct tls *tls)
{
    gnutls_datum_t text = datum_of(&tls->certificate);
    gnutls_x509_crt_t *chain = NULL;
    unsigned count = 0;
    int result = gnutls_certificate_allocate_credentials(&tls->credentials);
    if (result < 0)
        return result;
    result = gnutls_x509_crt_list_import2(&chain, &count, &text, GNUTLS_X509_FMT_PEM, 0);
    if (result < 0)
        return result;

    /* An intermediate certificate may expire before the server's own. */
    for (unsigned i = 0; i < count; i++) {
        const time_t expires_at = gnutls_x509_crt_get_expiration_time(chain[i]);
        if (i == 0 || expires_at < tls->expires_at)
            tls->expires_at = expires_at;
    }

    result = add_key(tls, chain, count);
    for (unsigned i = 0; i < count; i++)
        gnutls_x509_crt_deinit(chain[i]);
    gnutls_free(chain);
    return result;
}

/* Parses the texts that have been read from these two paths. Fails like tls_load. */
static enum varve_status parse_files(struct tls *tls, const char *certificate_path,
                                     const char *key_path, struct varve_error *ret_error)
{
    const int result = make_credentials(tls);
    if (result >= 0)
        return VARVE_OK;
    return error_set_path(ret_error,
                          result == GNUTLS_E_MEMORY_ERROR ? VARVE_NO_MEMORY : VARVE_INVALID,
                          certificate_path, "is not a certificate for the key in %s: %s", key_path,
                          gnutls_strerror(result));
}

enum varve_status tls_load(const char *certificate_path, const char *key_path, struct tls *known,
                           struct tls **ret_tls, struct varve_error *ret_error)
{
    struct tls *tls = calloc(1, sizeof *tls);
    if (tls == NULL)
        return error_no_memory(ret_error);
    atomic_init(&tls->references, 1);
    mutex_init(&tls->lock);

    enum varve_status status =
        read_text(certificate_path, SECRET_FILE_ANY, &tls->certificate, ret_error);
    if (status == VARVE_OK)
        status = read_text(key_path, SECRET_FILE_PRIVATE, &tls->key, ret_error);

    /* Parsing checks the key with a signature, which is too costly to repeat every few seconds. */
    const bool is_known = status == VARVE_OK && known != NULL && tls_hash(tls) == tls_hash(known);
    if (status == VARVE_OK && !is_known)
        status = parse_files(tls, certificate_path, key_path, ret_error);
    if (status == VARVE_OK)
        *ret_tls = tls_ref(is_known ? known : tls);
    tls_unref(tls);
    return status;
}

uint64_t tls_hash(const struct tls *tls)
{
    return hash_mix(hash_slice(buf_slice(&tls->certificate))) ^ hash_slice(buf_slice(&tls->key));
}

/* Returns the file's first certificate, or NULL. Caller frees with gnutls_x509_crt_deinit. */
static gnutls_x509_crt_t read_certificate(const char *path)
{
    struct buf text = {0};
    gnutls_x509_crt_t certificate = NULL;
    if (read_text(path, SECRET_FILE_ANY, &text, NULL) == VARVE_OK &&
        gnutls_x509_crt_init(&certificate) >= 0) {
        const gnutls_datum_t datum = datum_of(&text);
        if (gnutls_x509_crt_import(certificate, &datum, GNUTLS_X509_FMT_PEM) < 0) {
            gnutls_x509_crt_deinit(certificate);
            certificate = NULL;
        }
    }
    buf_deinit(&text);
    return certificate;
}

bool tls_lacks_host(const char *certificate_path, const char *host)
{
    gnutls_x509_crt_t certificate = read_certificate(certificate_path);
    const bool lacks_it = certificate != NULL && !gnutls_x509_crt_check_hostname(certificate, host);
    gnutls_x509_crt_deinit(certificate);
    return lacks_it;
}

bool tls_find_host(const char *certificate_path, char ret_host[TLS_HOST_BYTES])
{
    gnutls_x509_crt_t certificate = read_certificate(certificate_path);
    ret_host[0] = '\0';
    if (certificate == NULL)
        return false;

    /* Take the first subject alternative name that is a DNS name or an IPv4 address. `type` is
     * negative after the last name, or on an error. */
    int type = 0;
    for (unsigned i = 0; type >= 0 && ret_host[0] == '\0'; i++) {
        char name[TLS_HOST_BYTES] = "";
        size_t size = sizeof name - 1;
        type = gnutls_x509_crt_get_subject_alt_name(certificate, i, name, &size, NULL);
        if (type == GNUTLS_SAN_DNSNAME)
            memcpy(ret_host, name, sizeof name);
        else if (type == GNUTLS_SAN_IPADDRESS && size == sizeof(struct in_addr))
            inet_ntop(AF_INET, name, ret_host, TLS_HOST_BYTES);
    }
    gnutls_x509_crt_deinit(certificate);

    if (ret_host[0] == '*') /* any label matches a wildcard, so choose one */
        ret_host[0] = 'a';
    return ret_host[0] != '\0';
}

struct tls *tls_ref(struct tls *tls)
{
    if (tls != NULL)
        atomic_fetch_add(&tls->references, 1);
    return tls;
}

void tls_unref(struct tls *tls)
{
    if (tls == NULL || atomic_fetch_sub(&tls->references, 1) > 1)
        return;
    if (tls->credentials != NULL)
        gnutls_certificate_free_credentials(tls->credentials);
    if (tls->key.size > 0)
        gnutls_memset(tls->key.data, 0, tls->key.size);
    gnutls_memset(tls->ticket_key, 0, sizeof tls->ticket_key);
    mutex_deinit(&tls->lock);
    buf_deinit(&tls->certificate);
    buf_deinit(&tls->key);
    free(tls);
}

/* Setting the low-water mark, even to its default, makes the kernel report unread data to epoll
 * again. If setsockopt fails, the connection waits for more data or for its timeout. */
void tls_signal_unread(int fd)
{
    const int bytes = 1;
    (void)setsockopt(fd, SOL_SOCKET, SO_RCVLOWAT, &bytes, sizeof bytes);
}

static int on_key_update(gnutls_session_t session, unsigned type, unsigned when,
                         unsigned is_incoming, const gnutls_datum_t *message)
{
    const struct tls_input *input = gnutls_transport_get_ptr(session);
    tls_signal_unread(input->fd);
    return 0;
}

/* Reads from the socket for GnuTLS, and counts the bytes. Returns what recv returns. */
static ssize_t receive_and_count(gnutls_transport_ptr_t context, void *data, size_t size)
{
    struct tls_input *input = context;
    const ssize_t result = recv(input->fd, data, size, 0);
    input->read_bytes += result > 0 ? (uint64_t)result : 0;
    return result;
}

/* Lets the client resume `session` with a session ticket. Returns a GnuTLS result code.
 *
 * Whoever gets the ticket key can decrypt the recorded TLS 1.2 sessions that it was used for.
 * GnuTLS only derives its rotating keys from ours, so ours is replaced each hour. That costs each
 * client one full handshake. */
static int enable_tickets(struct tls *tls, gnutls_session_t session)
{
    const uint64_t now_ms = env_uptime_us(env_posix()) / 1000;
    int result = 0;
    mutex_lock(&tls->lock);
    if (now_ms >= tls->ticket_key_until_ms) {
        result = gnutls_rnd(GNUTLS_RND_KEY, tls->ticket_key, sizeof tls->ticket_key);
        tls->ticket_key_until_ms = result == 0 ? now_ms + TICKET_KEY_S * 1000 : 0;
    }

    const gnutls_datum_t key = {tls->ticket_key, sizeof tls->ticket_key};
    gnutls_db_set_cache_expiration(session, TICKET_KEY_S);
    if (result == 0)
        result = gnutls_session_ticket_enable_server(session, &key); /* copies the key */
    mutex_unlock(&tls->lock);
    return result;
}

enum varve_status tls_use(struct tls *tls, gnutls_session_t session, struct tls_input *input)
{
    input->fd = gnutls_transport_get_int(session);
    gnutls_transport_set_ptr2(session, input, /* for sending */ gnutls_transport_get_ptr(session));
    gnutls_transport_set_pull_function(session, receive_and_count);

    gnutls_handshake_set_hook_function(session, GNUTLS_HANDSHAKE_KEY_UPDATE, GNUTLS_HOOK_POST,
                                       on_key_update);
    if (gnutls_credentials_set(session, GNUTLS_CRD_CERTIFICATE, tls->credentials) != 0 ||
        enable_tickets(tls, session) != 0)
        return status_raise(VARVE_NO_MEMORY);
    return VARVE_OK;
}

time_t tls_expires_at(const struct tls *tls)
{
    return tls->expires_at;
}

const char *tls_certificate_text(const struct tls *tls)
{
    return (const char *)tls->certificate.data;
}

const char *tls_key_text(const struct tls *tls)
{
    return (const char *)tls->key.data;
}
