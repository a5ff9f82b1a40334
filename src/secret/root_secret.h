/*
 * secret/root_secret.h: the one secret of a server or a cluster, and what follows from it:
 * certificate authorities (CAs), certificates and tokens. README.md has the scheme. Thread safe.
 */
#ifndef SECRET_ROOT_SECRET_H
#define SECRET_ROOT_SECRET_H

#include "base/buf.h"
#include "base/status.h"

#define SECRET_KEY_BYTES 32u
#define SECRET_LINES_MAX 2u
#define SECRET_PREFIX "varve-secret-" /* of each line */
#define SECRET_TEXT_BYTES 80u         /* of a line or a token, with its NUL */

/* The first key signs, and all are trusted. There are two while the secret is being changed. */
struct secret {
    size_t count;
    uint8_t keys[SECRET_LINES_MAX][SECRET_KEY_BYTES];
};

/* Makes a secret with one random key. VARVE_IO: the system has no random numbers. */
MUST_CHECK enum varve_status secret_generate(struct secret *ret_secret,
                                             struct varve_error *ret_error);

/* Parses the lines of a secret's file. VARVE_INVALID; the error never quotes the text. */
MUST_CHECK enum varve_status secret_parse(struct varve_slice text, struct secret *ret_secret,
                                          struct varve_error *ret_error);
/* Reads and parses a secret's file, which other users must not be able to read. Fails like
 * secret_parse and secret_file_read. */
MUST_CHECK enum varve_status secret_load(const char *path, struct secret *ret_secret,
                                         struct varve_error *ret_error);

/* Appends the lines that secret_parse reads. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status secret_append_text(const struct secret *secret, struct buf *out);

enum secret_token { SECRET_TOKEN_ADMIN, SECRET_TOKEN_PEER };
/* Writes the token that follows from the key `line`. */
void secret_token(const struct secret *secret, size_t line, enum secret_token which,
                  char ret_token[SECRET_TEXT_BYTES]);

/*
 * These append PEM texts. `cluster` selects the CA that the etcd of this cluster trusts; NULL: the
 * one for HTTP, which is the same in all groups of a sharded store. VARVE_NO_MEMORY, VARVE_INVALID.
 */

/* Appends the certificate of each key's CA. Its bytes are the same on all machines. */
MUST_CHECK enum varve_status secret_append_cas(const struct secret *secret, const char *cluster,
                                               struct buf *out, struct varve_error *ret_error);

/* Appends a new private key to `key`, and its certificate to `certificate`. The CA of the secret's
 * first key signs it, for a server and a client. `names` are host names and addresses, separated by
 * commas. It never expires. */
MUST_CHECK enum varve_status secret_issue(const struct secret *secret, const char *cluster,
                                          const char *names, struct buf *certificate,
                                          struct buf *key, struct varve_error *ret_error);

#endif
