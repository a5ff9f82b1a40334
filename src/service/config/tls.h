/*
 * service/config/tls.h: the server's TLS certificate and private key, loaded once and shared by its
 * connections. Thread safe.
 */
#ifndef SERVICE_CONFIG_TLS_H
#define SERVICE_CONFIG_TLS_H

#include <time.h>

#include <gnutls/gnutls.h>

#include "base/status.h"

/* TLS 1.2 and 1.3, only with authenticated encryption and a key exchange on elliptic curves, which
 * has forward secrecy. X25519 comes first, because most clients send a key share for it, and asking
 * for another one costs a round trip. The server's order counts, since the larger curves cost
 * several times as much. */
#define TLS_PRIORITIES                                                                             \
    "NORMAL:-VERS-ALL:+VERS-TLS1.3:+VERS-TLS1.2:-RSA:-DHE-RSA:-AES-256-CBC:-AES-128-CBC:"          \
    "-GROUP-ALL:+GROUP-X25519:+GROUP-SECP256R1:+GROUP-SECP384R1:+GROUP-SECP521R1:"                 \
    "%SERVER_PRECEDENCE"

struct tls;

/* Reads both files, in PEM. The certificate file may contain a chain, with the server's own
 * certificate first. Errors: VARVE_INVALID (a file is malformed, the key does not match the
 * certificate, or other users have access to the key), VARVE_NOT_FOUND, VARVE_IO, VARVE_NO_MEMORY,
 * each with `ret_error`. If the files still have the contents of `known`, which may be NULL, the
 * result is `known` itself. The caller gets a reference. */
MUST_CHECK enum varve_status tls_load(const char *certificate_path, const char *key_path,
                                      struct tls *known, struct tls **ret_tls,
                                      struct varve_error *ret_error);
/* Add and drop a reference. Both accept NULL, and tls_ref returns its argument. */
struct tls *tls_ref(struct tls *tls);
void tls_unref(struct tls *tls);

/* Returns a hash of the contents of both files. */
uint64_t tls_hash(const struct tls *tls);

/* True if clients would refuse the certificate in this file for `host`, a name or an IP address
 * without brackets. False also if the file cannot be read, which tls_load reports. */
bool tls_lacks_host(const char *certificate_path, const char *host);

/* Writes a host for which the certificate in this file is valid, as a URL has it. Returns false if
 * the file cannot be read, or names no host. */
#define TLS_HOST_BYTES 256u
bool tls_find_host(const char *certificate_path, char ret_host[TLS_HOST_BYTES]);

/* The socket from which a GnuTLS session reads, and how much it has read. */
struct tls_input {
    int fd;
    uint64_t read_bytes;
};

/* Sets the certificate of a GnuTLS session before its handshake, and lets the client resume with
 * a session ticket of this `tls`. The session must have a non-blocking socket, and counts in
 * `input` what it reads from that. `tls` and `input` must outlive its use. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status tls_use(struct tls *tls, gnutls_session_t session,
                                     struct tls_input *input);

/* Makes edge-triggered epoll report a session's socket again if it has unread data. GnuTLS may
 * return GNUTLS_E_AGAIN before the socket is empty: amid a handshake message of many records, and
 * after a key update. tls_use installs a hook that calls this function after a key update. */
void tls_signal_unread(int fd);

time_t tls_expires_at(const struct tls *tls); /* the earliest in the chain */

/* The contents of the two files. Borrowed until `tls` is freed. */
const char *tls_certificate_text(const struct tls *tls);
const char *tls_key_text(const struct tls *tls);

#endif
